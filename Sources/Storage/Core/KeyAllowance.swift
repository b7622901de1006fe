// How many idempotency keys a shard keeps beyond their minimum time.
import Synchronization
import Wire

/// A shard keeps its latest `perShard` keys for `keptMax`. The shards of a process share one budget, because they share
/// its memory, and every layer that stores keys applies the same number.
package enum KeyAllowance {
  package static let keptMax = Duration.seconds(86_400)
  /// A shard with more keys than this has a share of the budget. No share is smaller.
  package static let freeKeys = 100
  private static let perShardMax = 100_000
  /// About 320 MB.
  private static let totalMax = 2_000_000

  package static let sharingShards = Atomic(0)

  package static var perShard: Int {
    let share = totalMax / max(1, sharingShards.load(ordering: .relaxed))
    return max(freeKeys, min(perShardMax, share))
  }
}
