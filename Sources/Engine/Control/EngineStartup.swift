// Opens an Engine and starts its background work.
import Wire

extension Engine {
  /// Claims a new epoch in `meta`, which fences earlier owners, and starts the Engine.
  /// - Parameters:
  ///   - contents: The result of `CatalogContents.load` for the same `meta`.
  ///   - log: A log store that was opened with `contents.liveShards`.
  ///   - lanes: Every executor that `log` assigns to a shard.
  ///   - cluster: The configuration if several nodes share `meta` and `log`.
  package static func open(
    _ contents: CatalogContents, meta: any MetaStore, log: any LogStore, time: any TimeSource,
    lanes: [any Executor], settings: EngineSettings, cluster: ClusterConfiguration? = nil,
    on executor: any Executor, reply: @escaping @Sendable (Result<Engine, CatalogError>) -> Void
  ) {
    let proceed: CatalogReply<CatalogContents> = onSuccess(else: reply) { contents in
      start(
        contents, meta: meta, log: log, time: time, lanes: lanes, settings: settings,
        cluster: cluster, on: executor, reply: reply)
    }
    contents.enablingPoolsIfNew(meta, log, isCluster: cluster != nil, on: executor, reply: proceed)
  }

  private static func start(
    _ contents: CatalogContents, meta: any MetaStore, log: any LogStore, time: any TimeSource,
    lanes: [any Executor], settings: EngineSettings, cluster: ClusterConfiguration?,
    on executor: any Executor, reply: @escaping @Sendable (Result<Engine, CatalogError>) -> Void
  ) {
    let clock = ClockMonitor(time, meta: meta, isCluster: cluster != nil, notice: settings.notice)
    let claimed: CatalogReply<Epoch> = onSuccess(else: reply) { epoch in
      clock.load(on: executor) { error in
        if let error { return reply(.failure(.unreadable(error))) }
        let engine = Engine(
          contents, meta: meta, log: log, time: time, lanes: lanes, settings: settings,
          epoch: epoch, cluster: cluster, clock: clock)
        engine.services.sharedSequences.attach(engine)
        engine.startPools()
        clock.start(every: settings.retentionInterval, on: lanes[0])
        for lane in lanes { RetentionSweeper(engine, on: lane).schedule() }
        if let cluster = engine.services.cluster {
          engine.followCatalog()
          engine.catalog.layout.follow()
          PlacementMonitor(engine: engine, cluster: cluster).start()
          for lane in lanes { lane.execute { IdleShardOpener(engine, on: lane).schedule() } }
        }
        engine.startTiering()
        if !settings.keepsExpiredData { ExpirySweeper.start(in: engine) }
        ErasureDriver.start(in: engine)
        SubscriptionCleanup(engine).start()
        engine.startPurgingTombstones()
        reply(.success(engine))
      }
    }
    CatalogContents.claimEpoch(meta, on: executor, reply: claimed)
  }
}
