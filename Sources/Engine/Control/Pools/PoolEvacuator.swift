// Moves this node's shards out of the pools that erasures have retired (docs/design/erasure.md#relocation).
import Wire

/// Every node has one. It sends no requests until the cluster has relocated a shard.
struct PoolEvacuator: Sendable {
  private typealias Entry = (shard: Shard, pool: PoolID)
  private static let shardsAtOnce = 4
  private static let purgesPerRound = 32

  weak let engine: Engine?
  let interval: Duration
  /// The reasons that the previous round has logged.
  var reported: Set<String> = []
  /// The deleted shards that the previous round found in retired pools.
  var deleted: Set<ShardID> = []

  func schedule() {
    guard let engine, !engine.hasStopped else { return }
    engine.lanes[0].schedule(after: interval) { runRound() }
  }

  private func runRound() {
    guard let engine, !engine.hasStopped, let store = engine.relocatingStore,
      let index = engine.services.cluster?.shards
    else { return }
    guard engine.catalog.layout.has(.relocations) else { return schedule() }
    store.surveyRetiredPools { remaining in
      let deleted = purgeDeleted(among: remaining.filter { index[$0.shard] == nil })
      let owned: [Entry] = remaining.compactMap { id, pool in
        guard let shard = index[id]?.shard, engine.home(of: shard) == .here else { return nil }
        return (shard, pool)
      }
      gatherInBatches(
        owned, of: Self.shardsAtOnce, on: { $0.shard.executor },
        each: { (entry: Entry, reply: @escaping @Sendable (String?) -> Void) in
          entry.shard.executor.execute { Self.evacuate(entry, engine, store, reply: reply) }
        }, then: { finishRound($0, deleted: deleted) })
    }
  }

  /// Returns the deleted shards. They are purged in their second round, because the usual purge may still be queued.
  private func purgeDeleted(among absent: [(shard: ShardID, pool: PoolID)]) -> Set<ShardID> {
    guard let pools = engine?.pools else { return [] }
    let found = absent.filter { pools.wasRemoved($0.shard) }
    for (shard, pool) in found.filter({ deleted.contains($0.shard) }).prefix(Self.purgesPerRound) {
      pools.executor.execute { pools.removeOrphan(shard, from: pool) }
    }
    return Set(found.map(\.shard))
  }

  /// Replies with the reason that the shard is still in the pool, or with nil.
  private static func evacuate(
    _ entry: Entry, _ engine: Engine, _ store: any RelocatingStore,
    reply: @escaping @Sendable (String?) -> Void
  ) {
    let (shard, pool) = entry
    let finish: @Sendable (ScrubOutcome) -> Void = { outcome in
      guard case .waiting(let failure) = outcome else { return reply(nil) }
      reply("shard \(shard.id) has not left the retired pool \(pool.number) yet. \(failure)")
    }
    guard !shard.isRemoved, engine.home(of: shard) == .here else { return reply(nil) }
    engine.owner(of: shard).whenOpen { opened in
      if let error = opened.failure { return finish(.waiting(.openFailed(error))) }
      store.evacuate(shard.id, from: pool, reply: finish)
    }
  }

  private func finishRound(_ reasons: [String?], deleted: Set<ShardID>) {
    var next = self
    next.deleted = deleted
    next.reported = Set(reasons.compactMap { $0 })
    if let reason = next.reported.subtracting(reported).min() { engine?.services.notice(reason) }
    next.schedule()
  }
}

extension Engine {
  fileprivate var relocatingStore: (any RelocatingStore)? {
    services.log.base as? any RelocatingStore
  }

  /// Call this before any shard is opened.
  func startRelocations(every interval: Duration) {
    let layout = catalog.layout
    let policy = RelocationPolicy(
      isEnabled: { layout.has(.relocations) },
      enable: { layout.set(.relocations, on: $0, reply: $1) })
    relocatingStore?.startRelocations(policy)
    PoolEvacuator(engine: self, interval: interval).schedule()
  }
}
