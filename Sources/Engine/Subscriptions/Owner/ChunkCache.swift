// Caches the chunks that a subscription fetched recently, so that deliveries and redeliveries need no further read.
import DequeModule
import EngineCore
import Synchronization
import Wire

/// Holds chunks by shard and offset, and evicts the oldest first. A delivery retains its own chunks, so any entry can
/// be evicted at any time.
final class ChunkCache {
  private typealias Insertion = (shard: Int, start: Offset, serial: UInt64)
  private struct Entry {
    var chunk: FrameChunk
    /// The value of `lastSerial` when the chunk was inserted.
    var serial: UInt64
    /// The filter's result for some or all of the chunk's records.
    var evaluation: Evaluation?
    /// The parts of `chunk`, which share its buffers. Empty until `narrow` needs them.
    var pieces: [FrameChunk] = []
    var byteCount: Int { chunk.byteCount + (evaluation?.byteCount ?? 0) }
  }

  private let budget: CacheBudget
  private let bytesMax: Int
  /// The entries of each shard, which are sorted by offset and do not overlap.
  private var rows: [[Entry]]
  /// The eviction order. Items whose entry was already removed are skipped.
  private var insertions = Deque<Insertion>()
  private var lastSerial: UInt64 = 0
  private var entryCount = 0
  private(set) var byteCount = 0
  /// No chunk has a record that this erasure or an earlier one removed.
  private(set) var erasureGeneration: UInt64 = 0

  init(shardCount: Int, bytesMax: Int, budget: CacheBudget) {
    rows = Array(repeating: [], count: shardCount)
    self.bytesMax = bytesMax
    self.budget = budget
  }

  /// Returns the chunk that contains the record at `offset`.
  func chunk(_ shard: Int, at offset: Offset) -> FrameChunk? {
    let entries = rows[shard]
    let index = entries.partitionPoint { $0.chunk.end <= offset }
    guard index < entries.count, entries[index].chunk.start <= offset else { return nil }
    return entries[index].chunk
  }

  /// Returns a part of the cached `chunk` that contains `offsets` and few records before them.
  func narrow(_ chunk: FrameChunk, _ shard: Int, to offsets: Range<Offset>) -> FrameChunk {
    let (first, end) = (offsets.lowerBound, offsets.upperBound)
    guard first.distance(from: chunk.start) > 256 + 16 * end.distance(from: first),
      case let index = rows[shard].partitionPoint({ $0.chunk.end <= first }),
      index < rows[shard].count, rows[shard][index].chunk.hasSameRecords(as: chunk)
    else { return chunk }
    if rows[shard][index].pieces.isEmpty {
      let pieces = chunk.pieces()
      let joined = FrameChunk(joining: pieces[...])
      count(joined.byteCount - rows[shard][index].chunk.byteCount)
      (rows[shard][index].chunk, rows[shard][index].pieces) = (joined, pieces)
    }
    let pieces = rows[shard][index].pieces
    return FrameChunk(
      joining: pieces[pieces.partitionPoint { $0.end <= first }...].prefix { $0.start < end })
  }

  /// Returns the evaluation that includes the record at `offset`.
  func evaluation(_ shard: Int, at offset: Offset) -> Evaluation? {
    let index = rows[shard].partitionPoint { $0.chunk.end <= offset }
    guard index < rows[shard].count, let evaluation = rows[shard][index].evaluation,
      evaluation.range.contains(offset)
    else { return nil }
    return evaluation
  }

  /// Removes the chunk that contains the record at `offset`.
  func remove(_ shard: Int, at offset: Offset) {
    let index = rows[shard].partitionPoint { $0.chunk.end <= offset }
    guard index < rows[shard].count, rows[shard][index].chunk.start <= offset else { return }
    count(-rows[shard].remove(at: index).byteCount)
    entryCount -= 1
  }

  func put(_ chunk: FrameChunk, _ shard: Int, evaluation: Evaluation? = nil) {
    guard !chunk.isEmpty else { return }
    // The chunk replaces all chunks that it overlaps, because two reads can split the same records differently.
    let first = rows[shard].partitionPoint { $0.chunk.end <= chunk.start }
    var last = first
    while last < rows[shard].count, rows[shard][last].chunk.start < chunk.end { last += 1 }
    for entry in rows[shard][first..<last] { count(-entry.byteCount) }
    entryCount += 1 - (last - first)
    lastSerial += 1
    var entry = Entry(chunk: chunk, serial: lastSerial, evaluation: evaluation)
    if first < last, rows[shard][first].chunk.hasSameRecords(as: chunk) {
      (entry.chunk, entry.pieces) = (rows[shard][first].chunk, rows[shard][first].pieces)
    }
    rows[shard].replaceSubrange(first..<last, with: CollectionOfOne(entry))
    insertions.append((shard, chunk.start, lastSerial))
    count(entry.byteCount)
    while byteCount > bytesMax || budget.isExceeded && byteCount > entry.byteCount {
      guard dropOldest(but: lastSerial) else { break }
    }
    if insertions.count > 2 * entryCount + 64 { insertions.removeAll { index(of: $0) == nil } }
  }

  /// Empties the cache if the node's budget is exceeded. Chunks that are still needed are read again.
  func yieldToOthers() {
    if byteCount > 0, budget.isExceeded { clear() }
  }

  /// Returns whether inserting `bytes` more bytes would evict a chunk.
  func isFull(for bytes: Int) -> Bool { byteCount + bytes > bytesMax }

  /// Removes the chunks that end at or below `offset`.
  func drop(_ shard: Int, below offset: Offset) {
    let expired = rows[shard].partitionPoint { $0.chunk.end <= offset }
    guard expired > 0 else { return }
    for entry in rows[shard][..<expired] { count(-entry.byteCount) }
    rows[shard].removeFirst(expired)
    entryCount -= expired
  }

  /// Empties the cache and returns true if the stream has had an erasure since the last call. A chunk that was read
  /// before such a call must not be inserted after it.
  @discardableResult
  func advance(toErasure generation: UInt64) -> Bool {
    guard generation != erasureGeneration else { return false }
    erasureGeneration = generation
    clear()
    return true
  }

  func clear() {
    for index in rows.indices { rows[index] = [] }
    insertions = []
    entryCount = 0
    count(-byteCount)
  }

  private func dropOldest(but newest: UInt64) -> Bool {
    while let insertion = insertions.first, insertion.serial != newest {
      insertions.removeFirst()
      guard let index = index(of: insertion) else { continue }
      count(-rows[insertion.shard].remove(at: index).byteCount)
      entryCount -= 1
      return true
    }
    return false
  }

  /// Returns the index of the inserted entry, or nil if it no longer exists.
  private func index(of insertion: Insertion) -> Int? {
    let entries = rows[insertion.shard]
    let index = entries.partitionPoint { $0.chunk.start < insertion.start }
    return index < entries.count && entries[index].serial == insertion.serial ? index : nil
  }

  private func count(_ bytes: Int) {
    byteCount += bytes
    budget.add(bytes)
  }
}

extension FrameChunk {
  fileprivate init(joining pieces: ArraySlice<FrameChunk>) {
    self = pieces[pieces.startIndex]
    for piece in pieces.dropFirst() { append(piece) }
  }

  fileprivate func hasSameRecords(as other: FrameChunk) -> Bool {
    start == other.start && end == other.end
  }

  /// Returns those of `offsets` that are not erased, or nil if none is erased.
  func offsetsExcludingErased(_ offsets: Range<Offset>) -> [Offset]? {
    guard !erasedOffsets(in: offsets).isEmpty else { return nil }
    var kept: [Offset] = []
    forEachRecord(from: offsets.lowerBound) { record in
      guard record.offset < offsets.upperBound else { return false }
      kept.append(record.offset)
      return true
    }
    return kept
  }

  /// Returns the XXH64 hash of each record's key, or 0 if it has none or is erased. The chunk must contain `offsets`.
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
      _ = header.forEachOffset(in: frame, from: part.lowerBound) { offset, record in
        guard offset < part.upperBound else { return false }
        // Zero means no key, so a key that hashes to 0 shares the queue of the keys that hash to 1.
        hashes.append(record?.key.map { max(1, KeyHash.xxh64($0)) } ?? 0)
        return true
      }
    }
    return hashes
  }
}
