// Counts the records that have one of several keys, and finds their delete records, before an erasure.
import EngineCore
import Wire

package struct KeyCount: Sendable {
  package var records = 0
  /// False if the count stopped at a limit, and is therefore a lower bound.
  package var isComplete = true
  /// By shard, the offset after the last record that deletes one of the keys, or that may do so if it was not read.
  package var deleteEnds: [Int: Offset] = [:]
}

extension Engine {
  /// Replies on `executor` with the number of records that `erase` would hide. Reads at most 1 GiB or for 10 seconds.
  /// - Parameter starts: The first offset to read in each shard, or nil to read all records.
  package func countRecords(
    withKeys keys: [[UInt8]], in stream: Stream, from starts: [Offset]? = nil,
    on executor: any Executor, reply: @escaping Catalog.Reply<KeyCount>
  ) {
    refresh(stream.shards, on: executor) { [self] error in
      if let error { return reply(.failure(.failed("\(error)", applied: .no))) }
      executor.execute {
        KeyCounter(keys, stream, from: starts, self, on: executor, reply: reply).advance()
      }
    }
  }
}

/// Confined to `executor`.
private final class KeyCounter {
  private static let bytesMax = 1 << 30
  private static let timeMax = Duration.seconds(10)
  private static let readBytes = 512 << 10

  private let keysByHash: [UInt64: [[UInt8]]]
  /// Set if there is only one key, because key filters are searched for one key at a time.
  private let onlyKey: KeyDigest?
  private let countsEveryKey: Bool
  private let engine: Engine
  private let executor: any Executor
  private let deadline: Duration
  private let reply: Catalog.Reply<KeyCount>
  private var remaining: ArraySlice<(shard: Shard, start: Offset, end: Offset)>
  private var position = Offset.zero
  /// The range of the current shard that must be read before the next search of the key filters.
  private var run = KeyRun(offsets: Offset.zero..<Offset.zero)
  private var bytes = 0
  private var count = KeyCount()

  init(
    _ keys: [[UInt8]], _ stream: Stream, from starts: [Offset]?, _ engine: Engine,
    on executor: any Executor, reply: @escaping Catalog.Reply<KeyCount>
  ) {
    keysByHash = Dictionary(grouping: keys) { KeyDigest($0).hash }
    countsEveryKey = keys == [ErasedKey.everyKey]
    onlyKey = keys.count == 1 && !countsEveryKey ? KeyDigest(keys[0]) : nil
    self.engine = engine
    self.executor = executor
    self.reply = reply
    deadline = engine.services.time.monotonic + Self.timeMax
    // The keys' own shards come first, so that an incomplete count includes most of the records.
    let own = Set(keysByHash.keys.map { stream.shard(forKeyHash: $0).index })
    let first = stream.shards.filter { own.contains($0.index) }
    let shards = first + stream.shards.filter { !own.contains($0.index) }
    remaining = ArraySlice(
      shards.map { (shard: $0, start: starts?[$0.index] ?? .zero, end: $0.tail) })
  }

  func advance() {
    while let (shard, start, end) = remaining.first, max(position, start, shard.earliest) >= end {
      remaining.removeFirst()
      (position, run.offsets) = (.zero, Offset.zero..<Offset.zero)
    }
    guard let (shard, start, end) = remaining.first else { return reply(.success(count)) }
    guard bytes < Self.bytesMax, engine.services.time.monotonic < deadline else {
      count.isComplete = false
      for unread in remaining where unread.start < unread.end {
        count.deleteEnds[unread.shard.index] = unread.end
      }
      return reply(.success(count))
    }
    position = max(position, start, shard.earliest)
    let counter = Confined(self, to: executor)
    if let onlyKey, position >= run.offsets.upperBound {
      return engine.seek(onlyKey, in: shard, from: position, on: executor) {
        counter.value.found($0)
      }
    }
    engine.read(shard, from: position, bytesMax: min(run.bytes, Self.readBytes), on: executor) {
      counter.value.read($0, before: end)
    }
  }

  private func found(_ run: KeyRun) {
    self.run = run
    position = max(position, run.offsets.lowerBound)
    bytes += run.scannedBytes
    advance()
  }

  private func read(_ outcome: ReadOutcome, before end: Offset) {
    do throws(LogError) {
      if let chunk = try outcome.chunk() { add(chunk, before: end) }
    } catch {
      return reply(.failure(error == .gone ? .notFound : .failed(error.reason, applied: .no)))
    }
    position = outcome.nextOffset ?? end
    advance()
  }

  private func add(_ chunk: FrameChunk, before end: Offset) {
    chunk.forEachRecord(from: position) { record in
      if record.offset < end, let key = record.key,
        countsEveryKey || keysByHash[KeyHash.xxh64(key)]?.contains(Array(key)) == true
      {
        count.records += 1
        if record.deletesKey, let shard = remaining.first?.shard {
          count.deleteEnds[shard.index] = record.offset + 1
        }
      }
      return true
    }
    bytes += chunk.byteCount
  }
}
