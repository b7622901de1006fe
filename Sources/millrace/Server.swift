// Creates, connects and stops the server's components. This is the only place that wires the modules together.
import BucketControl
import Engine
import Gateway
import Glibc
import IO
import Logging
import NIOCore
import NIOPosix
import SQL
import Wire

final class Server: Sendable {
  private let configuration: Configuration
  private let logger: Logger
  private let group: MultiThreadedEventLoopGroup
  private let lanes: [EventLoopExecutor]
  private let engine: Engine
  private let gateway: Gateway
  private let webhooks: Webhooks
  private let connectors: Connectors
  private let queries: Queries
  private let sql: SQLPools
  private let http: HTTPServer
  private let store: OpenedStore
  /// Both are nil if no bucket is configured.
  private let tier: OpenedTier?
  private let snapshots: SnapshotService?
  private let tokens: TokenImporter
  /// Nil if no JWT issuer is configured.
  private let signedTokens: SignedTokens?
  /// Nil for a single server.
  private let cluster: ClusterParticipant?

  /// The server's base URL, with the port that it actually listens on.
  var url: String {
    let address = ListenAddress(host: configuration.listen.host, port: http.port)
    return (configuration.tlsCert == nil ? "http://" : "https://") + address.description
  }

  /// Whether a newer process uses this node's name.
  var isSuperseded: Bool { cluster?.isSuperseded ?? false }
  /// The reason that a node had to stop after it had joined its cluster.
  var failure: StartFailure? { cluster?.failure }

  /// Opens and recovers the store, and starts listening.
  /// - Parameter stop: Called when the server must stop. `isSuperseded` or `failure` then has the reason.
  init(
    _ configuration: Configuration, logger: Logger, stop: @escaping @Sendable () -> Void
  ) async throws(StartFailure) {
    self.configuration = configuration
    self.logger = logger
    let descriptors = DescriptorBudget(configuration)
    descriptors.warnIfTooLow(logger)
    let loopWatch = StallMonitor { logger.notice("\($0)") }
    group = MultiThreadedEventLoopGroup(
      numberOfThreads: configuration.loops ?? Cores.allowed, metricsDelegate: loopWatch)
    let lanes = group.makeIterator().map { EventLoopExecutor($0, watch: loopWatch) }
    self.lanes = lanes
    let clock = SystemTime()
    let bucket = try OpenedTier.Access(configuration.tier)
    let store: OpenedStore
    switch configuration.storeLocation {
    case .file:
      cluster = nil
      store = try await OpenedStore(
        directoryOf: configuration, lanes: lanes, clock: clock, logger: logger)
    case .nats(let location):
      // This comes first because it locks the data directory, which two nodes must not share.
      cluster = try ClusterParticipant(
        configuration, location, lanes: lanes, clock: clock, logger: logger)
      store = try await OpenedStore(
        serversOf: configuration, location, lanes: lanes, clock: clock, logger: logger)
    }
    self.store = store
    if let report = store.recovery { Self.logRecovery(report, store.catalog.shardNames, logger) }
    tier = try await .open(bucket, over: store, configuration, on: lanes[0], logger: logger)
    sql = SQLPools(configuration, lanes: lanes, logger: logger)
    engine = try await Self.openEngine(
      store, tier, configuration, cluster: cluster?.engineConfiguration(upgrade: store.upgrade),
      filters: sql.filters,
      lanes: lanes, clock: clock, logger: logger)
    if let upgrade = store.upgrade { cluster?.start(upgrade, in: engine, stop: stop) }
    try await Self.checkOrigin(of: store, engine, configuration, on: lanes[0], logger)
    let erasureList = await Self.attach(tier, to: engine, configuration, logger)
    let queries = Queries(engine: engine, runner: sql.continuous, clock: clock) {
      logger.warning("\($0)")
    }
    self.queries = queries
    let gateway = Gateway(
      engine: engine, configuration: configuration.gateway(sql, tier), clock: clock,
      logger: logger, loopWatch: loopWatch,
      otherMetrics: { [sql] in
        ProcessMetrics.samples + loopWatch.samples + sql.samples + queries.metrics
      })
    self.gateway = gateway
    if let backups = store.backupSource { gateway.attach(backupsFrom: backups) }
    signedTokens = try configuration.signedTokens(clock: clock, logger: logger)
    if let signedTokens { gateway.attach(signedTokens) }
    tokens = TokenImporter(of: configuration, engine, logger: logger) { gateway.noteToken($0) }
    try await tokens.open()
    webhooks = try Self.makeWebhooks(engine, configuration, clock: clock, logger: logger)
    gateway.attach(webhooks)
    connectors = try Self.makeConnectors(engine, configuration, clock: clock, logger: logger)
    connectors.readViews(through: queries)
    connectors.reportPendingWork(to: engine)
    queries.reportPendingWork(to: engine)
    gateway.attach(connectors)
    gateway.attach(queries)
    cluster?.attach(to: gateway, engine)
    gateway.startMonitoring(on: lanes[0])
    HeapTrimmer(engine).start()
    gateway.setStarting(true)
    await queries.startAndMeasureStates()
    await erasureList.waitForRetractions()
    http = try await Self.listen(configuration, for: gateway, descriptors, on: group, lanes)
    snapshots = try tier?.startSnapshots(of: engine, store.meta, configuration, logger: logger)
    gateway.attach(http)
    webhooks.start(on: lanes[0])
    connectors.start()
    gateway.startCleaningJournals()
    gateway.engine.deletionSweeper.start()
    gateway.setStarting(false)
    try await cluster?.join(engine, queries, port: http.port, superseded: stop)
    erasureList.start()
  }

  /// Gives a restored store the retention settings and the erasures of its former store.
  private static func attach(
    _ tier: OpenedTier?, to engine: Engine, _ configuration: Configuration, _ logger: Logger
  ) async -> ErasureListKeeper {
    let isFirstStart = tier?.retention.isPending == true
    await tier?.attach(engine)
    let keeper = ErasureListKeeper(
      engine, archive: tier?.erasures, age: configuration.erasureListAge, logger: logger)
    // Other starts must not depend on the bucket, and `attach` has already waited for an unreachable one.
    let needsBucket = isFirstStart && (configuration.rehearse || tier?.retention.isPending == false)
    await keeper.prepare(bucketWait: .seconds(needsBucket ? 10 : 2))
    return keeper
  }

  private static func listen(
    _ configuration: Configuration, for gateway: Gateway, _ descriptors: DescriptorBudget,
    on group: MultiThreadedEventLoopGroup, _ lanes: [EventLoopExecutor]
  ) async throws(StartFailure) -> HTTPServer {
    let executors = Dictionary(
      uniqueKeysWithValues: lanes.map { (ObjectIdentifier($0.eventLoop), $0) })
    do {
      var transport = configuration.transport(gateway.logger)
      transport.limits.connectionsMax = descriptors.connections
      transport.limits.rejectedConnectionsMax = descriptors.rejectedConnections
      transport.admit = { gateway.admit($0, contentLength: $1, origin: $2) }
      transport.awaitsBody = { gateway.pendingBody(of: $0) }
      transport.rejectedBody = { gateway.noteRejectedBody(of: $0, $1, from: $2) }
      transport.isBulk = { gateway.isBulk($0) }
      transport.takesOpenBody = { gateway.takesOpenBody($0) }
      return try await HTTPServer.start(transport, on: group) { loop in
        guard let executor = executors[ObjectIdentifier(loop)] else {
          preconditionFailure("a connection arrived on an unknown event loop")
        }
        return gateway.handler(on: loop, executor: executor)
      }
    } catch let error as TLSError {
      throw StartFailure(error)
    } catch {
      throw .listening(on: configuration.listen, error)
    }
  }

  /// Rejects a cluster's incomplete migration, or records the restore of a data directory.
  private static func checkOrigin(
    of store: OpenedStore, _ engine: Engine, _ configuration: Configuration, on lane: any Executor,
    _ logger: Logger
  ) async throws(StartFailure) {
    if case .nats(let location) = configuration.storeLocation {
      return try await OpenedStore.checkMigrationIsComplete(store.meta, location)
    }
    let directory = configuration.data
    do {
      try await RestoreDetection.run(in: directory, engine, store.meta, on: lane, logger: logger)
    } catch {
      throw StartFailure(error, data: directory)
    }
    StartsFile.recordStart(in: directory, engine, logger: logger)
  }

  private static func makeConnectors(
    _ engine: Engine, _ configuration: Configuration, clock: any TimeSource, logger: Logger
  ) throws(StartFailure) -> Connectors {
    var random = SystemRandomNumberGenerator()
    return Connectors(
      try configuration.connectorSetup(), engine: engine, clock: clock, logger: logger,
      seed: random.next()
    ) { executor in
      guard let executor = executor as? EventLoopExecutor else {
        preconditionFailure("the Engine's lanes are event loops")
      }
      return executor.eventLoop
    }
  }

  private static func makeWebhooks(
    _ engine: Engine, _ configuration: Configuration, clock: any TimeSource, logger: Logger
  ) throws(StartFailure) -> Webhooks {
    let trust: TrustStore
    do {
      trust = try TrustStore(adding: configuration.webhookCA)
    } catch {
      throw StartFailure(error)
    }
    var random = SystemRandomNumberGenerator()
    return Webhooks(
      engine: engine, client: OutboundClient(configuration.outbound, trust: trust), clock: clock,
      logger: logger, seed: random.next())
  }

  private static func openEngine(
    _ store: OpenedStore, _ tier: OpenedTier?, _ configuration: Configuration,
    cluster: ClusterConfiguration?,
    filters: any FilterEvaluator, lanes: [EventLoopExecutor], clock: any TimeSource, logger: Logger
  ) async throws(StartFailure) -> Engine {
    var settings = configuration.engine(logger)
    settings.filters = filters
    if let retention = tier?.retention { settings.keepsExpiredTiers = { retention.isPending } }
    if let archive = tier?.erasures, !configuration.rehearse {
      settings.uploadErasure = { archive.upload($0, reply: $1) }
    }
    let catalog = try await store.preparedCatalog(
      isRehearsal: configuration.rehearse, on: lanes[0], logger)
    let opened = await withCheckedContinuation { continuation in
      Engine.open(
        catalog, meta: store.meta, log: tier?.log ?? store.log, time: clock, lanes: lanes,
        settings: settings, cluster: cluster, on: lanes[0]
      ) { continuation.resume(returning: $0) }
    }
    do {
      return try opened.get()
    } catch {
      guard cluster == nil else {
        throw StartFailure(
          reason: "--store: cannot write the catalog in NATS: \(error)",
          hint: "Check the limits and logs of the NATS servers, then start the node again.")
      }
      throw StartFailure(error, data: configuration.data)
    }
  }

  /// Reloads the TLS certificate and key for new connections, the admin token file and the JWT key files.
  func reload() {
    http.reloadCertificates()
    tokens.reload()
    do throws(StartFailure) {
      try signedTokens?.configure(byIssuer: configuration.signed.fileKeys())
    } catch {
      logger.error("\(error)")
    }
  }

  /// Rejects new work, finishes in-flight requests within `--stop-timeout`, syncs, and releases all resources.
  ///
  /// Connections are closed before the Engine stops, because their pending responses and reads need it.
  func stop() async {
    let logger = logger
    let watchdog = lanes[0].schedule(after: configuration.stopTimeout + Self.closingTime) {
      // All acknowledged data is durable, and the next start recovers the rest.
      logger.error("timed out while closing the store; exiting anyway")
      _exit(EXIT_FAILURE)
    }
    defer { watchdog.cancel() }
    let end = SystemTime().monotonic + configuration.stopTimeout
    gateway.leave()
    if cluster != nil { await lanes[0].pause(Self.readinessGraceTime) }
    if let cluster, await !cluster.handOver(engine, within: configuration.stopTimeout / 2) {
      logger.warning(
        "some shards were not handed over in time; other nodes will take them over by failover")
    }
    tier?.drain(on: lanes[0])
    await gateway.drain()
    async let atRest: Void = connectors.drain()
    async let queriesStopped: Void = queries.drain()
    async let delivered: Void = webhooks.drain(
      within: min(configuration.stopTimeout, Self.deliveryTime), on: lanes[0])
    // Subtract the time that the handover took, because both share one deadline.
    await drain(within: max(.zero, end - SystemTime().monotonic))
    await delivered
    await atRest
    await queriesStopped
    await snapshots?.stop()
    await tier?.stop()
    await withCheckedContinuation { continuation in
      engine.stop(on: lanes[0]) { continuation.resume() }
    }
    await cluster?.leave()
    tokens.close()
    signedTokens?.stop()
    sql.statements.removeDirectories()
    sql.continuous.removeTemporaryStates()
    store.release()
    for thread in store.threads { thread.stop() }
  }

  /// How long the Engine can take to sync and close after the last connection.
  private static let closingTime = Duration.seconds(10)

  /// How long to wait for in-flight webhook requests. Unfinished ones are redelivered after the next start.
  private static let deliveryTime = Duration.seconds(5)

  /// How long a node keeps serving after /readyz starts to fail, so that load balancers can notice.
  private static let readinessGraceTime = Duration.seconds(1)

  private func drain(within time: Duration) async {
    do {
      try await http.drain(within: time)
    } catch {
      logger.warning("could not close all connections gracefully", metadata: ["error": "\(error)"])
    }
  }

  /// Logs anything unusual that recovery found.
  private static func logRecovery(
    _ report: RecoveryReport, _ names: [ShardID: ShardName], _ logger: Logger
  ) {
    for damage in report.dropped {
      for line in damage.words(names) { logger.error("discarded: \(line)") }
    }
    if report.replayedFrames > 0 {
      logger.notice(
        "recovered from the write-ahead log",
        metadata: ["frames": "\(report.replayedFrames)", "bytes": "\(report.replayedBytes)"])
    }
    if let before = report.lanesBefore {
      logger.notice(
        "the number of lanes (write-ahead log partitions) changed",
        metadata: ["before": "\(before)"])
    }
    if !report.removedShards.isEmpty {
      logger.notice(
        "removed leftover data of deleted streams",
        metadata: ["shards": "\(report.removedShards.count)"])
    }
  }
}

extension Configuration {
  var store: StoreOptions {
    var random = SystemRandomNumberGenerator()
    var store = StoreOptions(salt: random.next())
    // A body normally becomes one frame, which can be twice as large if keys are copied out of the values.
    let mebibytes = (2 * bodyBytesMax + (1 << 20) - 1) >> 20
    store.walFileBytes = max(store.walFileBytes, mebibytes << 20)
    // Larger files are fewer, so that the log and its reserve keep their size.
    store.walFilesPerLane = max(4, store.reserveBytes / store.walFileBytes)
    store.reserveBytes = max(store.reserveBytes, store.walFileBytes * store.walFilesPerLane)
    // docs/retention.md promises one minute, which leaves time for a checkpoint and for the writes.
    store.erasureDelay = .seconds(15)
    store.sleep = { _ = usleep(UInt32($0.nanoseconds / 1000)) }
    let descriptors = DescriptorBudget(self)
    store.openFilesMax = descriptors.segmentFiles
    store.checkpointFilesMax = descriptors.checkpointFiles
    return store
  }

  func engine(_ logger: Logger) -> EngineSettings {
    var settings = EngineSettings()
    settings.notice = { logger.warning("\($0)") }
    var random = SystemRandomNumberGenerator()
    settings.ackNonce = random.next()
    settings.background = { job in NIOThreadPool.singleton.submit { _ in job() } }
    settings.keyLoading = { job in keyLoadingThreads.submit { _ in job() } }
    settings.catalogLimits.streamsMax = streamsMax
    settings.catalogLimits.shardsMax = shardsMax
    settings.catalogLimits.shortStreamShardsMax = shortStreamShardsMax
    settings.catalogLimits.subscriptionsMax = subscriptionsMax
    settings.catalogLimits.queriesPerNodeMax = sql.queriesMax
    settings.catalogLimits.tablesMax = sql.tablesMax
    if let idempotencyKeysMax {
      settings.shardLimits.idempotencyKeysMax = idempotencyKeysMax
    } else {
      // This allows 25,000 keys per second, unless they would take more than a third of the memory at 200 bytes each.
      settings.shardLimits.sharedKeysMax = min(15_000_000, MemoryLimit.bytes / 3 / 200)
    }
    settings.shardLimits.deliveryIDsMax = deliveryIDsMax
    settings.shardLimits.producersMax = producersMax
    settings.eraseInterval = eraseInterval
    settings.eraseReaderTimeout = eraseReaderTimeout
    settings.keepsExpiredData = rehearse
    return settings
  }

  var outbound: OutboundSettings {
    var outbound = OutboundSettings(userAgent: "millrace/\(Version.number)")
    outbound.policy = egressPolicy
    outbound.proxy = webhookProxy
    outbound.requestsMax = DescriptorBudget(self).webhookRequests
    // One slow endpoint must not occupy all of them.
    outbound.requestsPerOriginMax = min(outbound.requestsPerOriginMax, outbound.requestsMax / 2)
    return outbound
  }

  var gateway: GatewayConfiguration {
    var gateway = GatewayConfiguration()
    gateway.limits.recordBytesMax = recordBytesMax
    gateway.limits.bodyBytesMax = bodyBytesMax
    gateway.limits.batchRecordsMax = batchRecordsMax
    gateway.limits.headerBytesMax = headerBytesMax
    gateway.allowedOrigins = corsOrigins
    gateway.heartbeatInterval = heartbeat
    gateway.compression = compression
    gateway.longPollTimeout = longPollTimeout
    // Compression may use half of the cores, which leaves the rest to the event loops.
    gateway.compressionThreads = max(1, Cores.allowed / 2)
    // A web page cannot present a client certificate to a server that has another name.
    gateway.checksHost = tlsClientCA == nil || !insecure
    (gateway.allowedHosts, gateway.allowsAddressesAsHost) = (allowedHosts, insecure)
    gateway.alwaysRequiresAuthentication = needsTokens || signed.isOn
    gateway.alwaysAudits = audit
    gateway.metricsAreOpen = openMetrics
    gateway.certificatesAreTokens = tlsClientTokens
    gateway.egressPolicy = egressPolicy
    gateway.nodeName = nodeName
    gateway.version = Version.number
    return gateway
  }

  func gateway(_ pools: SQLPools, _ tier: OpenedTier?) -> GatewayConfiguration {
    var gateway = self.gateway
    gateway.filters = pools.filters
    gateway.statements = pools.statements
    gateway.bucketFailure = { tier?.failure }
    return gateway
  }

  var egressPolicy: EgressPolicy {
    EgressPolicy(allowing: webhookAllow.compactMap { AddressRange($0) })
  }

  func transport(_ logger: Logger) -> HTTPServer.Configuration {
    var transport = HTTPServer.Configuration(
      host: listen.host, port: listen.port, logger: logger)
    transport.limits.connectionsMax = connectionsMax
    transport.limits.bodyBytesMax = bodyBytesMax
    transport.limits.headBytesMax = headerBytesMax
    transport.limits.headTime = headTimeout
    transport.limits.bodyStallTime = bodyTimeout
    transport.limits.writeStallTime = writeTimeout
    transport.limits.idleTime = idleTimeout
    if let tlsCert, let tlsKey {
      transport.tls = TLSConfiguration(
        certificateFile: tlsCert, keyFile: tlsKey, clientAuthorityFile: tlsClientCA)
    }
    return transport
  }
}

/// Started on first use. The shared pool can have a single thread, for which other requests would then wait.
private let keyLoadingThreads = {
  let pool = NIOThreadPool(numberOfThreads: max(1, System.coreCount / 2))
  pool.start()
  return pool
}()
