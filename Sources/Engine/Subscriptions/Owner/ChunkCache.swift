// Chunks that a subscription fetched lately, so that delivering them, and delivering them again, needs no read.
import Storage
import Synchronization
import Wire

/// Bytes that all shelves of a node hold together.
final class CacheBudget: Sendable {
  static let bytesMax = 256 << 20
  private let bytes = Atomic<Int>(0)
  func add(_ count: Int) { bytes.wrappingAdd(count, ordering: .relaxed) }
  var isExceeded: Bool { bytes.load(ordering: .relaxed) > Self.bytesMax }
}

/// A few chunks of each shard, by offset; the ones put there longest ago go first. What was delivered holds its own
/// chunks, so that anything may leave at any time.
struct ChunkCache {
  private struct Entry {
    var chunk: FrameChunk
    /// When it came, in puts.
    var serial: UInt64
  }
  private struct Row {
    /// By start; they do not overlap.
    var entries: [Entry] = []
  }

  private let budget: CacheBudget
  private let bytesMax: Int
  private var rows: [Row]
  /// The order in which chunks came; those that are gone are passed over.
  private var insertions: [(shard: Int, start: Offset, serial: UInt64)] = []
  private var arrivalsDone = 0
  private var lastSerial: UInt64 = 0
  private var entryCount = 0
  private(set) var byteCount = 0

  init(shardCount: Int, bytesMax: Int, budget: CacheBudget) {
    rows = Array(repeating: Row(), count: shardCount)
    self.bytesMax = bytesMax
    self.budget = budget
  }

  /// The chunk that holds the record at `offset`.
  func chunk(_ shard: Int, at offset: Offset) -> FrameChunk? {
    let entries = rows[shard].entries
    let index = entries.partitionPoint { $0.chunk.end <= offset }
    guard index < entries.count, entries[index].chunk.start <= offset else { return nil }
    return entries[index].chunk
  }

  mutating func put(_ chunk: FrameChunk, _ shard: Int) {
    guard !chunk.isEmpty else { return }
    let entries = rows[shard].entries
    // One that overlaps others takes their place: reads of the same records may cut them otherwise.
    let first = entries.partitionPoint { $0.chunk.end <= chunk.start }
    var last = first
    while last < entries.count, entries[last].chunk.start < chunk.end { last += 1 }
    for entry in entries[first..<last] { count(-entry.chunk.byteCount) }
    entryCount += 1 - (last - first)
    lastSerial += 1
    rows[shard].entries.replaceSubrange(
      first..<last, with: CollectionOfOne(Entry(chunk: chunk, serial: lastSerial)))
    insertions.append((shard, chunk.start, lastSerial))
    count(chunk.byteCount)
    while byteCount > bytesMax || budget.isExceeded && byteCount > chunk.byteCount {
      guard dropOldest(but: lastSerial) else { break }
    }
    if insertions.count > 2 * entryCount + 64 { compactInsertions() }
  }

  /// Gives everything back if all shelves together hold too much: what is needed is read again.
  mutating func yieldToOthers() {
    if byteCount > 0, budget.isExceeded { clear() }
  }

  /// Another `bytes` would push out what may still be needed.
  func isFull(for bytes: Int) -> Bool { byteCount + bytes > bytesMax }

  /// Lets everything below `offset` go.
  mutating func drop(_ shard: Int, below offset: Offset) {
    let expired = rows[shard].entries.partitionPoint { $0.chunk.end <= offset }
    guard expired > 0 else { return }
    for entry in rows[shard].entries[..<expired] { count(-entry.chunk.byteCount) }
    rows[shard].entries.removeFirst(expired)
    entryCount -= expired
  }

  mutating func clear() {
    for index in rows.indices { rows[index].entries = [] }
    insertions = []
    arrivalsDone = 0
    entryCount = 0
    count(-byteCount)
  }

  private mutating func dropOldest(but newest: UInt64) -> Bool {
    while arrivalsDone < insertions.count {
      let (shard, start, serial) = insertions[arrivalsDone]
      guard serial != newest else { return false }
      arrivalsDone += 1
      if arrivalsDone > 64, arrivalsDone * 2 > insertions.count {
        insertions.removeFirst(arrivalsDone)
        arrivalsDone = 0
      }
      let entries = rows[shard].entries
      let index = entries.partitionPoint { $0.chunk.start < start }
      guard index < entries.count, entries[index].serial == serial else { continue }
      count(-entries[index].chunk.byteCount)
      rows[shard].entries.remove(at: index)
      entryCount -= 1
      return true
    }
    return false
  }

  /// Arrivals of what is there no more, once they are the most.
  private mutating func compactInsertions() {
    insertions.removeFirst(arrivalsDone)
    arrivalsDone = 0
    insertions.removeAll { [rows] insertion in
      let entries = rows[insertion.shard].entries
      let index = entries.partitionPoint { $0.chunk.start < insertion.start }
      return index == entries.count || entries[index].serial != insertion.serial
    }
  }

  private mutating func count(_ bytes: Int) {
    byteCount += bytes
    budget.add(bytes)
  }
}

extension FrameChunk {
  /// The XXH64 of the keys of these records, all of them in the chunk; 0 for a record without one.
  func keyHashes(of offsets: Range<Offset>) -> [UInt64] {
    var hashes: [UInt64] = []
    hashes.reserveCapacity(offsets.upperBound.distance(from: offsets.lowerBound))
    forEachFrame { header, frame in
      let part = offsets.clamped(to: header.baseOffset..<header.endOffset)
      guard !part.isEmpty else { return }
      guard !header.flags.contains(.plain) else {
        let count = part.upperBound.distance(from: part.lowerBound)
        return hashes.append(contentsOf: repeatElement(0, count: count))
      }
      _ = header.forEachRecord(in: frame, from: part.lowerBound) { record in
        guard record.offset < part.upperBound else { return false }
        // 0 stands for no key: the one key in 2^64 that has this hash shares another's line.
        hashes.append(record.key.map { max(1, KeyHash.xxh64($0)) } ?? 0)
        return true
      }
    }
    return hashes
  }
}
