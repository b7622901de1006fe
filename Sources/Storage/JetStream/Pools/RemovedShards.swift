// Remembers the shards whose deletion this node has seen.
import Synchronization
import Wire

/// A write that was in flight can follow the purge of a deleted shard. Shard IDs are never reused, so the messages of
/// these shards cannot belong to a creation, and need not wait for `orphanAfter`.
///
/// Thread-safe. Keeps at least the latest `generationSize` shards, and at most twice as many.
final class RemovedShards: Sendable {
  private static let generationSize = 100_000

  private let generations = Mutex<(newer: Set<ShardID>, older: Set<ShardID>)>(([], []))

  func insert(_ shard: ShardID) {
    generations.withLock { generations in
      if generations.newer.count >= Self.generationSize { generations = ([], generations.newer) }
      generations.newer.insert(shard)
    }
  }

  func contains(_ shard: ShardID) -> Bool {
    generations.withLock { $0.newer.contains(shard) || $0.older.contains(shard) }
  }
}
