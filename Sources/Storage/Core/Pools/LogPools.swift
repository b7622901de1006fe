// The Engine's interface to pools, the logs that small shards share (docs/design/cluster.md#pools).
import Wire

/// A store that can keep shards in pools.
package protocol PoolingStore {
  var pools: any LogPools { get }
}

/// Thread-safe, except where an executor is named.
package protocol LogPools: Sendable {
  var options: PoolOptions { get }
  var status: PoolStatus { get }
  /// Whether no more pools may be created and each has reached `bytesPerPool`.
  var isOutOfSpace: Bool { get }
  /// Sorted.
  var all: [PoolID] { get }
  var executor: any Executor { get }

  /// Call it once, before any shard is opened. Until then, the store creates only dedicated logs.
  func start(_ policy: PoolPolicy)
  /// Ends the background work. Closing the store does that too.
  func stop()

  /// Whether the shard is open, in a pool and unused for `idleAfter`. *(shard's executor)*
  func isIdle(_ id: ShardID) -> Bool
  /// Returns the shards of `lane` for which `isIdle` is true, in order. *(that lane)*
  func idleShards(on lane: any Executor) -> [ShardID]
  func countIdleClose()

  /// Replies on `executor` with the shards that have messages in `pool`, or with nil if it does not respond.
  /// - Parameter pool: Nil stands for the dedicated logs.
  func shards(in pool: PoolID?, reply: @escaping @Sendable ([ShardID]?) -> Void)
  /// Whether this node has recently seen the shard's deletion.
  func wasRemoved(_ shard: ShardID) -> Bool
  /// Deletes the dedicated logs of a shard that the catalog lacks, and its messages in `pool`. *(`executor`)*
  func removeOrphan(_ shard: ShardID, from pool: PoolID?)
}

package struct PoolOptions: Sendable {
  package var isEnabledInNewCluster = true
  /// A pool above either size gets new shards only while no other pool has room. NATS loads whole blocks, so reading
  /// or purging one shard takes about 1 ms per MB of its pool.
  package var shardsPerPool = 400
  package var bytesPerPool = 64 << 20
  package var poolsMax = 512
  /// A shard that retains this much continues in a dedicated log. In a pool above `bytesPerPool`, a quarter is enough.
  package var moveBytes = 4 << 20
  /// No shard moves while the cluster has this many dedicated logs.
  package var dedicatedLogsMax = 2000
  /// A pooled shard is closed after this long without a read or write.
  package var idleAfter = Duration.seconds(60)
  /// The interval at which the pools are listed and some of them are measured.
  package var surveyEvery = Duration.seconds(10)
  /// A shard that is absent from the catalog for this long is purged, even if this node has not seen its deletion.
  /// A stream's initial content precedes its entry.
  package var orphanAfter = Duration.seconds(3600)
  /// The number of pools with room that are created ahead of need.
  package static let sparePools = 2

  package init() {}
}

/// The pools as one node last measured them, and that node's counters.
package struct PoolStatus: Sendable {
  package var isEnabled = false
  package var pools = 0
  package var poolsMax = 0
  package var shards = 0
  package var shardsMax = 0
  package var bytes = 0
  package var largestBytes = 0
  package var dedicatedLogs = 0
  package var dedicatedLogsMax = 0
  /// The names of the pools that were created and no longer exist.
  package var missing: [String] = []
  /// Whether resources that need a pooled log are rejected.
  package var isFull = false
  /// Why pools cannot be listed or created, once that has lasted for two surveys, or why a shard cannot move.
  package var failure: String?
  /// A dedicated log with messages that do not continue its shard.
  package var strayLog: String?
  package var moves = 0
  package var failedMoves = 0
  package var idleCloses = 0
  package var purges = 0
  package var orphansRemoved = 0
  package var pendingPurges = 0

  package init() {}
}

/// Tells a store which shards belong in pools. Both functions are called on any thread.
package struct PoolPolicy: Sendable {
  /// Whether new shards may be placed in pools. Another node may learn of this earlier.
  package var isEnabled: @Sendable () -> Bool
  /// If false, the dedicated log is tried without a lookup, so the shard must never have moved.
  package var isEligible: @Sendable (ShardID) -> Bool

  package init(
    isEnabled: @escaping @Sendable () -> Bool, isEligible: @escaping @Sendable (ShardID) -> Bool
  ) {
    self.isEnabled = isEnabled
    self.isEligible = isEligible
  }
}

package struct PoolID: Hashable, Comparable, Sendable {
  package let number: UInt64

  package init(_ number: UInt64) { self.number = number }

  package static func < (left: Self, right: Self) -> Bool { left.number < right.number }
}
