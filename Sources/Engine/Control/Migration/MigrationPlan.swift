// The plan, progress and errors of a migration.
import NIOCore
import Synchronization
import Wire

/// The reason that a migration cannot start or continue, and a suggested fix for the operator.
package struct MigrationFailure: Error, Sendable, Equatable {
  package var reason: String
  package var remedy: String
  package init(_ reason: String, _ remedy: String) {
    self.reason = reason
    self.remedy = remedy
  }
}

package struct MigrationPlan: Sendable {
  /// A shard that has had at least one record, or is closed.
  package struct Shard: Sendable {
    package var id: ShardID
    package var earliest: Offset
    package var tail: Offset
    /// The size of the retained frames.
    package var bytes: Int
    var lastTimestamp: Timestamp
    var writeState = WriteState()
  }

  package var streams = 0
  package var subscriptions = 0
  package var connectors = 0
  /// The number of continuous queries and views.
  package var queries = 0
  /// Whether the store uses a bucket. Its objects stay where they are, and are not counted here.
  package var hasTier = false
  /// Ordered by descending size, so that no large shard is left to run alone at the end.
  package var shards: [Shard] = []
  package var names: [ShardID: ShardName] = [:]

  package var records: Int { shards.reduce(0) { $0 + $1.tail.distance(from: $1.earliest) } }
  package var bytes: Int { shards.reduce(0) { $0 + $1.bytes } }

  /// The shards that belong to multi-shard streams, and therefore never to a pool.
  var partitioned: Set<ShardID> {
    let streams = Set(names.values.filter { $0.index == 1 }.compactMap(\.stream))
    return Set(names.filter { $0.value.stream.map(streams.contains) ?? false }.keys)
  }

  /// About how many logs the shards take in the target.
  package func logCount(with options: PoolOptions) -> Int {
    guard options.isEnabledInNewCluster else { return shards.count }
    let partitioned = partitioned
    let pooled = shards.filter { !partitioned.contains($0.id) }
    let bytes = pooled.reduce(0) { $0 + min($1.bytes, options.moveBytes) }
    let pools = max(pooled.count / options.shardsPerPool, bytes / options.bytesPerPool) * 4 / 3
    return shards.count - pooled.count { $0.bytes < options.moveBytes }
      + min(pools + PoolOptions.sparePools, options.poolsMax)
  }
}

/// The progress of a migration. Thread-safe.
package final class MigrationProgress: Sendable {
  package enum Stage: Sendable { case copying, checking, finishing }
  package struct Figures: Sendable {
    package var stage = Stage.copying
    /// The number of streams whose shards are all complete.
    package var streams = 0
    package var shards = 0
    /// The records in the target, including those from earlier runs.
    package var records = 0
    package var bytes = 0
    /// The bytes that this run has written.
    package var written = 0
  }
  private struct State {
    var figures = Figures()
    /// Each shard's contribution to `figures`.
    var copied: [ShardID: (records: Int, bytes: Int)] = [:]
    /// The number of unfinished shards of each stream.
    var left: [String: Int]
  }
  private let state: Mutex<State>
  private let names: [ShardID: ShardName]

  init(_ plan: MigrationPlan) {
    names = plan.names
    var left: [String: Int] = [:]
    for shard in plan.shards {
      if let stream = plan.names[shard.id]?.stream { left[stream, default: 0] += 1 }
    }
    var state = State(left: left)
    state.figures.streams = plan.streams - left.count
    self.state = Mutex(state)
  }

  package var figures: Figures { state.withLock { $0.figures } }

  /// Records how much of the shard the target already contains.
  func found(_ shard: ShardID, records: Int, bytes: Int) {
    state.withLock { state in
      let before = state.copied[shard] ?? (0, 0)
      state.copied[shard] = (records, bytes)
      state.figures.records += records - before.records
      state.figures.bytes += bytes - before.bytes
    }
  }

  func wrote(_ shard: ShardID, records: Int, bytes: Int) {
    state.withLock { state in
      let before = state.copied[shard] ?? (0, 0)
      state.copied[shard] = (before.records + records, before.bytes + bytes)
      state.figures.records += records
      state.figures.bytes += bytes
      state.figures.written += bytes
    }
  }

  func finished(_ shard: ShardID) {
    state.withLock { state in
      state.figures.shards += 1
      guard let stream = names[shard]?.stream, let left = state.left[stream] else { return }
      state.left[stream] = left - 1
      if left == 1 { state.figures.streams += 1 }
    }
  }

  func enter(_ stage: Stage) {
    state.withLock { state in
      state.figures.stage = stage
      if stage == .checking { state.figures.shards = 0 }
    }
  }
}
