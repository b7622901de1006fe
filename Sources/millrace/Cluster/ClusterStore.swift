// Opens a cluster's store: the connections to NATS, the shared catalog and the shard logs.
import Engine
import Logging
import Wire

extension Configuration {
  /// Blocks for at most a few seconds.
  func connect(to location: NATSLocation) throws(StartFailure) -> JetStreamLogs {
    do throws(JetStreamStartError) {
      return try JetStreamLogs.connect(jetStream(location))
    } catch {
      throw StartFailure(
        reason: "--store: \(error)", hint: "See docs/cluster.md for how to set up NATS.")
    }
  }
}

extension OpenedStore {
  /// Connects to NATS, verifies that it syncs acknowledged writes, and reads the catalog. Blocks.
  init(
    serversOf configuration: Configuration, _ location: NATSLocation, lanes: [any Executor],
    clock: any TimeSource, logger: Logger
  ) async throws(StartFailure) {
    let logs = try configuration.connect(to: location)
    for remark in logs.remarks { logger.warning("\(remark)") }
    logs.whenServersChange { absent in
      guard !absent.isEmpty else {
        return logger.notice("all NATS servers that store the records are available again")
      }
      logger.warning(
        "some NATS servers are unavailable; writes will fail if quorum is lost",
        metadata: ["servers": "\(absent.joined(separator: ", "))"])
    }
    Self.logLimits(of: logs, configuration, logger)
    let catalogThread = ThreadExecutor(name: "catalog")
    // The seed generates message IDs, which must be unique across all processes.
    var random = SystemRandomNumberGenerator()
    let metaSeed = random.next()
    // List the logs before reading the catalog, so that the catalog includes any listed shard that another node just
    // created.
    let known = await Self.retrying { logs.names(prefix: "", on: catalogThread, reply: $0) }
    if case .success(let found) = known, found.allSatisfy({ $0 == JetStreamLogs.healthLog }) {
      let remark = await withCheckedContinuation { continuation in
        logs.lookForNeighbours(on: catalogThread) { continuation.resume(returning: $0) }
      }
      if let remark { logger.notice("\(remark)") }
    }
    let highestPooled = await Self.retrying {
      logs.highestPooledShard(among: (try? known.get()) ?? [], on: catalogThread, reply: $0)
    }
    let opened = await withCheckedContinuation { continuation in
      JetStreamMeta.open(logs, on: catalogThread, random: Random(seed: metaSeed)) {
        continuation.resume(returning: $0)
      }
    }
    let meta: JetStreamMeta
    var catalog: CatalogContents
    var upgrade: ClusterUpgrade?
    do {
      meta = try opened.get()
      let migrations = try Migrations(for: meta)
      try await Self.checkMigrationIsComplete(meta, location)
      catalog = try migrations.loadCatalog(meta.list)
      try Self.checkCatalog(catalog, covers: known, highestPooled, location, logger)
      let report: @Sendable (String) -> Void = { logger.notice("\($0)") }
      if catalog.hasEpoch, catalog.format != StoreFormat(StoreFormat.latest) {
        upgrade = ClusterUpgrade(
          migrations, of: meta, on: catalogThread, time: clock, report: report)
      } else if !migrations.isEmpty {
        // No node has used the store, so there is none to wait for.
        try await CatalogMigration(meta, on: catalogThread, time: clock, report: report).run()
        catalog = try CatalogContents.load(meta)
      }
    } catch let failure as StartFailure {
      logs.close()
      throw failure
    } catch {
      logs.close()
      if case CatalogLoadError.newerFormat(let version) = error { throw .newerFormat(version) }
      throw StartFailure(
        reason: "--store: cannot read the catalog at \(location.description): \(error)",
        hint:
          "Check the logs of the NATS servers. Run `nats stream report` to see whether the "
          + "streams have a leader.")
    }
    self.init(
      logs, upgrade?.meta ?? meta, on: catalogThread, catalog, configuration, lanes: lanes,
      clock: clock)
    self.upgrade = upgrade
  }

  private init(
    _ logs: JetStreamLogs, _ meta: any MetaStore, on catalogThread: ThreadExecutor,
    _ catalog: CatalogContents, _ configuration: Configuration, lanes: [any Executor],
    clock: any TimeSource
  ) {
    var random = SystemRandomNumberGenerator()
    let readers = lanes.indices.map { ThreadExecutor(name: "history-\($0)") }
    let backups = ClusterBackups(
      of: logs, meta, on: catalogThread, buckets: Migration.buckets,
      plan: BackupPlan.init(ofCluster:),
      node: configuration.nodeName, directory: configuration.data, time: clock,
      random: Random(seed: random.next()))
    var options = JetStreamOptions()
    options.frameBytesMax = logs.frameBytesMax
    options.pools = configuration.pools.options
    self.init(
      log: JetStreamStore(
        backups.logs, options: options, loops: lanes, readers: readers, time: clock,
        random: Random(seed: random.next())),
      meta: meta, catalog: catalog, threads: backups.threads + readers + [catalogThread],
      release: {
        backups.cancel()
        logs.close()
      })
    clusterBackups = backups
  }
}

extension OpenedStore {
  /// Fails if NATS has records of a shard whose ID the catalog has not assigned yet.
  private static func checkCatalog(
    _ catalog: CatalogContents, covers known: Result<[ReplicatedLogName], ReplicatedLogError>,
    _ highestPooled: Result<ShardID?, ReplicatedLogError>, _ location: NATSLocation,
    _ logger: Logger
  ) throws {
    switch known {
    case .success(let logs):
      if let log = catalog.stranger(among: logs) {
        throw StartFailure(lostCatalogOf: log.text, location, shardsBelow: catalog.shardsBelow)
      }
    case .failure(let error):
      // A cluster without pools also runs without this permission.
      logger.warning(
        """
        could not check whether NATS has logs that are missing from the catalog; the node's NATS \
        user needs permission to publish to $JS.API.STREAM.NAMES
        """, metadata: ["error": "\(error)"])
    }
    switch highestPooled {
    case .success(let shard?) where shard >= catalog.shardsBelow:
      throw StartFailure(
        lostCatalogOf: "pooled shard \(shard)", location, shardsBelow: catalog.shardsBelow)
    case .success: break
    case .failure(let error):
      // An election must not prevent a restart, but a catalog that no node has used may replace a lost one.
      guard catalog.hasEpoch else { throw error }
      logger.warning(
        "could not check whether the pools have shards that are missing from the catalog",
        metadata: ["error": "\(error)"])
    }
  }

  /// Warns if NATS cannot store large requests atomically, and whenever its storage becomes low.
  private static func logLimits(
    of logs: JetStreamLogs, _ configuration: Configuration, _ logger: Logger
  ) {
    // Keys that are copied out of the values can double the size of a body.
    // The default is meant for log shippers, whose batches can be stored in parts.
    let isDefault = configuration.bodyBytesMax == Configuration().bodyBytesMax
    let neededBytes = isDefault ? 8 << 20 : min(2 * configuration.bodyBytesMax, 64 << 20)
    if neededBytes > logs.messageBytesMax {
      logger.warning(
        """
        NATS max_payload is too small for --body-bytes-max, so large appends are stored in parts \
        or rejected with 413; set max_payload: \((neededBytes + (1 << 20) - 1) >> 20)MB on \
        every NATS server
        """,
        metadata: [
          "max_payload": "\(logs.messageBytesMax)",
          "body_bytes_max": "\(configuration.bodyBytesMax)",
        ])
    }
    logs.capacity?.whenStorageChanges { limit in
      guard let limit else { return logger.notice("NATS has free storage again") }
      logger.warning("NATS storage is full or nearly full: \(limit)")
    }
  }

  private static func retrying<Value: Sendable>(
    _ request: (@escaping @Sendable (Result<Value, ReplicatedLogError>) -> Void) -> Void
  ) async -> Result<Value, ReplicatedLogError> {
    var triesLeft = 3
    while true {
      triesLeft -= 1
      let found = await withCheckedContinuation { continuation in
        request { continuation.resume(returning: $0) }
      }
      // NATS servers that have just started may still be electing a leader.
      if case .failure(.undecided) = found, triesLeft > 0 { continue }
      return found
    }
  }

  /// Fails if a migration into this store is incomplete. Call this again after the node has claimed an epoch, because
  /// no migration can start from then on.
  static func checkMigrationIsComplete(_ meta: any MetaStore, _ location: NATSLocation)
    async throws(StartFailure)
  {
    let executor = ThreadExecutor(name: "migration")
    defer { executor.stop() }
    let found = await withCheckedContinuation { continuation in
      MigrationMark.unfinished(in: meta, on: executor) { continuation.resume(returning: $0) }
    }
    let mark: MigrationMark?
    do {
      mark = try found.get()
    } catch {
      throw StartFailure(
        reason: "--store: cannot read the catalog at \(location.description): \(error)",
        hint:
          "Check the logs of the NATS servers. Run `nats stream report` to see whether the "
          + "streams have a leader.")
    }
    guard let mark else { return }
    throw StartFailure(
      reason: """
        --store: \(location.description) is incomplete: the migration from \(mark.origin) that \
        started at \(RFC3339.text(mark.begunAt)) is still running or was interrupted
        """,
      hint: """
        Wait for `millrace migrate` or `millrace restore` to finish. If it is no longer running, \
        run the same command again to resume it. To start without that data, use a different NAME \
        in the store URL.
        """)
  }
}

extension StartFailure {
  /// If the node treated this catalog as new, new streams would reuse old shard IDs and expose their records.
  fileprivate init(
    lostCatalogOf log: String, _ location: NATSLocation, shardsBelow: ShardID
  ) {
    reason = """
      --store: the catalog at \(location.description) is missing or outdated: NATS has records in \
      \(log), but the catalog has no entry for that log
      """
    hint = """
      Stop all nodes and replace the NATS stream millrace_\(location.name)_meta with its latest \
      backup. Or, to continue without those records, delete the NATS stream \
      millrace_\(location.name)_made and every stream millrace_\(location.name)_shard_N, and purge \
      every subject millrace.\(location.name).pool.*.N from the pools, where N is \
      \(shardsBelow) or greater.
      """
  }
}

extension Configuration {
  func jetStream(_ location: NATSLocation) -> JetStreamSettings {
    var address = NatsAddress(servers: location.servers.map { "nats://\($0)" })
    address.user = location.user.map { ($0, location.password?.text ?? "") }
    address.credentialsFile = cluster.storeCredentials
    address.authorityFile = cluster.storeCA
    var settings = JetStreamSettings(address: address, name: location.name)
    settings.replicas = cluster.storeReplicas
    settings.allowsUnsynced = cluster.allowUnsynced
    return settings
  }
}
