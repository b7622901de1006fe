// Recognizes sequential readers, and divides the memory for reading ahead among them.
import StorageCore
import Synchronization
import Wire

/// Bytes that are fetched too early leave the cache before their turn, and are then downloaded again. A reader's window
/// is therefore limited by its share of the budget, both by number of readers and by speed.
///
/// Time is measured in the bytes that all readers have consumed, because the cache ages in the same way.
final class ReadAhead: Sendable {
  /// The start of the block that a reader will need next.
  private struct Position: Hashable {
    var shard: ShardID
    var offset: Offset
  }

  private struct Reader {
    /// The bytes that this reader has consumed since the time `since`.
    var bytes = 0
    var since: Int
    var lastRead: Int
  }

  private struct State {
    var readers: [Position: Reader] = [:]
    var now = 0
    var prunedAt = 0
  }

  /// Each block advances the time by at least this fraction of `lifetime`, which bounds the number of readers.
  private static let readersMax = 400

  private let state = Mutex(State())
  private let lifetime: Int

  /// - Parameter lifetime: The number of bytes that the cache can accept before it drops an unused value.
  init(lifetime: Int) { self.lifetime = lifetime }

  /// Notes that a reader has arrived at the start of a block. Returns how many bytes to fetch beyond that block, which
  /// is 0 unless the reader has just finished the previous one.
  func window(entering offsets: Range<Offset>, of shard: ShardID, bytes: Int, isLast: Bool) -> Int {
    let bytes = max(bytes, lifetime / Self.readersMax, 1)
    let start = Position(shard: shard, offset: offsets.lowerBound)
    let end = Position(shard: shard, offset: offsets.upperBound)
    return state.withLock { state in
      let now = state.now
      if now - state.prunedAt > lifetime / 8 {
        state.readers = state.readers.filter { now - $0.value.lastRead <= lifetime }
        state.prunedAt = now
      }
      let known = state.readers.removeValue(forKey: start)
      if isLast || (known == nil && state.readers[end] != nil) { return 0 }
      var reader = known ?? Reader(since: now, lastRead: now)
      // The cache must hold the windows, what is consumed while they wait, and each reader's current block.
      let budget = Double(lifetime / 3)
      let share = min(
        1 / Double(state.readers.count + 1),
        Double(reader.bytes) / Double(max(1, now - reader.since)))
      let window = min(Int(budget * share), 2 * reader.bytes)
      // Halving both values lets the share follow a change of speed.
      if now - reader.since > lifetime {
        (reader.bytes, reader.since) = (reader.bytes / 2, now - (now - reader.since) / 2)
      }
      (reader.bytes, reader.lastRead) = (reader.bytes + bytes, now)
      state.readers[end] = reader
      state.now += bytes
      return window
    }
  }
}
