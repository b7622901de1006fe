// Counts the idempotency keys in a checkpoint database, to find those that exceed a shard's allowance without a scan.
import DequeModule
import StorageCore
import Wire

/// Knows only the keys of this process. Earlier ones are deleted with its first surplus, or when they expire.
struct KeySurplus {
  private struct Run {
    var count: Int
    var end: Offset
    var newest: Timestamp
  }

  /// Smaller runs are extended, which bounds the memory of a shard.
  private static let runKeysMin = 100

  private var shards: [ShardID: (runs: Deque<Run>, count: Int)] = [:]

  mutating func add(_ log: KeyLog, of shard: ShardID) {
    guard let last = log.last else { return }
    var known = shards.removeValue(forKey: shard) ?? ([], 0)
    var run = Run(count: log.count, end: last.offsets.upperBound, newest: log.newest)
    if let previous = known.runs.last, previous.count < Self.runKeysMin {
      run.count += known.runs.removeLast().count
    }
    known.runs.append(run)
    shards[shard] = (known.runs, known.count + log.count)
  }

  /// Returns the offsets before which keys are older than `horizon` and are not in the allowance, and forgets them.
  mutating func take(before horizon: Timestamp) -> [(shard: ShardID, end: Offset)] {
    let (allowance, expiry) = (KeyAllowance.perShard, horizon.earlier(by: KeyAllowance.keptMax))
    var ends: [ShardID: Offset] = [:]
    for shard in Array(shards.keys) {
      while let known = shards[shard].map({ (first: $0.runs[0], count: $0.count) }),
        known.first.newest < (known.count - known.first.count >= allowance ? horizon : expiry)
      {
        ends[shard] = known.first.end
        shards[shard]?.runs.removeFirst()
        shards[shard]?.count -= known.first.count
        if known.count == known.first.count { shards[shard] = nil }
      }
    }
    return ends.map { ($0, $1) }
  }
}
