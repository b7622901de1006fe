// Enables pooled logs, starts their background work and enforces their limit.
import Wire

extension Engine {
  /// Nil on a single server.
  var pools: (any LogPools)? { isClustered ? (services.log.base as? any PoolingStore)?.pools : nil }

  /// Nil on a single server.
  package var poolStatus: PoolStatus? {
    guard var status = pools?.status else { return nil }
    // The limit also counts the shards that have no messages yet.
    if status.isEnabled { status.shards = services.cluster?.shards.counts.single ?? 0 }
    status.isFull = (try? checkRoomInPools(for: 1)) == nil
    return status
  }

  var usesPools: Bool { catalog.layout.has(.pools) }

  /// Places new small shards in pools from now on. This cannot be undone.
  package func enablePools(
    on executor: any Executor, reply: @escaping @Sendable (Result<Void, CatalogError>) -> Void
  ) {
    guard pools != nil else {
      return reply(.failure(.invalid(field: "pools", reason: "only a cluster has pools.")))
    }
    catalog.layout.set(.pools, on: executor) { error in
      reply(error.map { .failure(CatalogError($0)) } ?? .success(()))
    }
  }

  func startPools() {
    guard let pools, let shards = services.cluster?.shards else { return }
    if let hazard = logServers?.poolHazard {
      services.notice(
        "pools are \(usesPools ? "in use, but" : "not enabled, because") \(hazard). "
          + "See `millrace cluster status`")
    }
    startRelocations(every: pools.options.surveyEvery / 5)
    pools.start(
      PoolPolicy(
        isEnabled: { [layout = catalog.layout] in layout.has(.pools) },
        // A shard that gets initial content is not in the catalog yet.
        isEligible: { [weak shards] in shards?[$0]?.shard.shardCount ?? 1 == 1 }))
    for lane in lanes { IdleShardCloser(engine: self, pools: pools, lane: lane).schedule() }
    pools.executor.execute { PoolReconciler(self, pools).schedule() }
  }

  /// Call this after all watches of the catalog are registered.
  func startPurgingTombstones() {
    guard let pools else { return }
    let interval = min(pools.options.idleAfter * 5, .seconds(300))
    (meta as? any PurgingMetaStore)?.purgeTombstones(every: interval) { [weak self] in
      guard let self, let cluster = services.cluster else { return false }
      return usesPools && cluster.ownerNodes.first == cluster.node
    }
  }

  /// - Throws: `.limit` if the pools cannot take `count` more shards.
  func checkRoomInPools(for count: Int) throws(CatalogError) {
    guard usesPools, let pools, let shards = services.cluster?.shards else { return }
    let options = pools.options
    let limit = options.poolsMax * options.shardsPerPool
    if shards.counts.single + count > limit {
      throw .limit(
        "The cluster has reached its limit of \(limit) pooled logs. Each single-shard stream, "
          + "subscription and query needs one, and each connector needs two. Delete some of "
          + "them, or raise --pools-max on every node.")
    }
    if pools.isOutOfSpace {
      throw .limit(
        "Each of the cluster's \(options.poolsMax) pools has reached \(options.bytesPerPool) "
          + "bytes. Delete or trim streams, or raise --pools-max on every node.")
    }
  }
}

extension CatalogContents {
  /// Enables pools if no node has ever started on the store, and replies with the resulting contents.
  func enablingPoolsIfNew(
    _ meta: any MetaStore, _ log: any LogStore, isCluster: Bool, on executor: any Executor,
    reply: @escaping Catalog.Reply<CatalogContents>
  ) {
    guard isCluster, !hasEpoch,
      (log.base as? any PoolingStore)?.pools.options.isEnabledInNewCluster == true,
      log.servers?.poolHazard == nil
    else { return reply(.success(self)) }
    typealias Flag = StoreLayout.Flag
    meta.put(Flag.bucket, Flag.pools.rawValue, Flag.value, if: .always, on: executor) { result in
      var contents = self
      contents.flags.insert(.pools)
      reply(result.map { _ in contents }.mapError { .failed("\($0)", applied: .maybe) })
    }
  }
}
