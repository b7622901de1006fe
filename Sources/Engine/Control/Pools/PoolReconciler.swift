// Purges the shards that the catalog lacks. A crash during a creation or deletion leaves them behind, and so does a
// write that overlaps the deletion.
import Wire

/// The first node of the cluster checks one pool per interval. It checks the dedicated logs only while a cascade waits,
/// because they block nothing else, and an operator may still want their records. Confined to the pools' executor.
final class PoolReconciler {
  private weak var engine: Engine?
  private let pools: any LogPools
  private var lastChecked: PoolID?
  /// When each shard was first found to be absent from the catalog. Nil stands for the dedicated logs.
  private var absentSince: [PoolID?: [ShardID: Duration]] = [:]

  init(_ engine: Engine, _ pools: any LogPools) {
    self.engine = engine
    self.pools = pools
  }

  func schedule() {
    let reconciler = Confined(self, to: pools.executor)
    pools.executor.schedule(after: pools.options.surveyEvery) { reconciler.value.runRound() }
  }

  private func runRound() {
    guard let engine, !engine.hasStopped, let cluster = engine.services.cluster else { return }
    guard cluster.ownerNodes.first == cluster.node else { return schedule() }
    let reconciler = Confined(self, to: pools.executor)
    engine.meta.get(PendingSweeps.bucket, PendingSweeps.obstacleKey, on: pools.executor) {
      guard case .success(.some) = $0 else { return reconciler.value.checkNextPool() }
      reconciler.value.check(nil) { reconciler.value.checkNextPool() }
    }
  }

  private func checkNextPool() {
    let all = pools.all
    guard let pool = lastChecked.flatMap({ last in all.first { $0 > last } }) ?? all.first
    else { return schedule() }
    lastChecked = pool
    let reconciler = Confined(self, to: pools.executor)
    check(pool) { reconciler.value.schedule() }
  }

  private func check(_ pool: PoolID?, then: @escaping @Sendable () -> Void) {
    guard let engine, !engine.hasStopped, let cluster = engine.services.cluster else { return }
    let reconciler = Confined(self, to: pools.executor)
    pools.shards(in: pool) { shards in
      guard let shards else { return then() }
      let now = engine.services.time.monotonic
      Self.checkCatalog(of: engine, covers: shards, on: reconciler.executor) { isReliable in
        let absent = isReliable ? shards.filter { cluster.shards[$0] == nil } : []
        reconciler.value.found(absent, in: pool, at: now)
        then()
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
        let isServing = engine.unready == nil && engine.catalog.layout.refusal == nil
        reply(error == nil && isServing && shards.allSatisfy { $0.rawValue < end })
      }
    }
  }

  /// - Parameter time: a time before the catalog was read.
  private func found(_ absent: [ShardID], in pool: PoolID?, at time: Duration) {
    let known = absentSince.removeValue(forKey: pool) ?? [:]
    for shard in absent {
      let patience = pools.wasRemoved(shard) ? .zero : pools.options.orphanAfter
      if let since = known[shard], time - since >= patience {
        let place = pool.map { "pool \($0.number)" } ?? "NATS"
        engine?.services.notice("purging shard \(shard) from \(place), because no resource uses it")
        pools.removeOrphan(shard, from: pool)
      } else {
        absentSince[pool, default: [:]][shard] = known[shard] ?? time
      }
    }
  }
}
