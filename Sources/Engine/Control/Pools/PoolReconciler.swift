// Purges the pooled shards that the catalog lacks, which a crash during a creation or deletion leaves behind.
import Wire

/// The first node of the cluster checks one pool per interval. Confined to the executor of the pools.
final class PoolReconciler {
  private weak var engine: Engine?
  private let pools: any LogPools
  private var lastChecked: PoolID?
  /// When each shard was first found to be absent from the catalog.
  private var absentSince: [PoolID: [ShardID: Duration]] = [:]

  init(_ engine: Engine, _ pools: any LogPools) {
    self.engine = engine
    self.pools = pools
  }

  func schedule() {
    let reconciler = Confined(self, to: pools.executor)
    pools.executor.schedule(after: pools.options.surveyEvery) { reconciler.value.checkNextPool() }
  }

  private func checkNextPool() {
    guard let engine, !engine.hasStopped, let cluster = engine.services.cluster else { return }
    let all = pools.all
    guard cluster.ownerNodes.first == cluster.node,
      let pool = lastChecked.flatMap({ last in all.first { $0 > last } }) ?? all.first
    else { return schedule() }
    lastChecked = pool
    let reconciler = Confined(self, to: pools.executor)
    pools.shards(in: pool) { shards in
      guard let shards else { return reconciler.value.schedule() }
      let now = engine.services.time.monotonic
      Self.checkCatalog(of: engine, covers: shards, on: reconciler.executor) { isReliable in
        let absent = isReliable ? shards.filter { cluster.shards[$0] == nil } : []
        reconciler.value.found(absent, in: pool, at: now)
        reconciler.value.schedule()
      }
    }
  }

  /// Replies on `executor` with false if this node might misread the catalog: it is not serving, an entry cannot be
  /// loaded, or the catalog has been lost or rewound and therefore never allocated one of `shards`.
  private static func checkCatalog(
    of engine: Engine, covers shards: [ShardID], on executor: any Executor,
    reply: @escaping @Sendable (Bool) -> Void
  ) {
    engine.catalog.catchUp(on: executor) { error in
      engine.meta.get(ShardIDBlock.bucket, ShardIDBlock.key, on: executor) { counter in
        let end =
          (try? counter.get()).flatMap { UInt64(String(decoding: $0.value, as: UTF8.self)) } ?? 0
        let isServing = engine.unready == nil && engine.catalog.features.refusal == nil
        reply(error == nil && isServing && shards.allSatisfy { $0.rawValue < end })
      }
    }
  }

  /// - Parameter time: a time before the catalog was read.
  private func found(_ absent: [ShardID], in pool: PoolID, at time: Duration) {
    let known = absentSince.removeValue(forKey: pool) ?? [:]
    for shard in absent {
      if let since = known[shard], time - since >= pools.options.orphanAfter {
        engine?.services.notice(
          "purging shard \(shard) from pool \(pool.number), because no resource uses it")
        pools.removeOrphan(shard, from: pool)
      } else {
        absentSince[pool, default: [:]][shard] = known[shard] ?? time
      }
    }
  }
}
