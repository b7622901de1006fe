// Adds the tier in object storage to an opened store, and stops it.
import BucketControl
import Engine
import Glibc
import Logging
import S3
import Wire

struct OpenedTier: Sendable {
  /// The parts that depend only on the settings, so that mistakes in those are found before the store is opened.
  struct Access: Sendable {
    let client: S3Client
    let key: SnapshotKey

    /// Returns nil if no bucket is configured.
    init?(_ settings: TierSettings) throws(StartFailure) {
      guard let client = try settings.connect() else { return nil }
      self.client = client
      do { key = try SnapshotKey.load(settings.keyFile) } catch { throw StartFailure(tier: error) }
    }
  }

  let log: TieredStore
  let retention: FormerRetention
  let erasures: ErasureArchive
  private let access: Access
  private let owner: BucketOwner

  /// Returns nil if no bucket is configured.
  static func open(
    _ access: Access?, over store: OpenedStore, _ configuration: Configuration,
    on executor: any Executor, logger: Logger
  ) async throws(StartFailure) -> OpenedTier? {
    if access == nil { try requireNoTiering(in: store) }
    let isCluster = configuration.storeLocation.isCluster
    if access == nil, isCluster { return nil }
    let context = store.bucketContext(
      on: access == nil ? executor : ThreadExecutor(name: "bucket"), logger)
    let marker = "\(configuration.data)/\(BackupRestorer.restoredMarker)"
    var settings = configuration.bucketOwnership
    settings.isRestored = Glibc.access(marker, F_OK) == 0
    do {
      // Even a start without a bucket consumes the signs of a restore, and a later one may have a bucket.
      let stored = try await context.loadIdentity(settings)
      // On a single server, `RestoreDetection` still needs the marker.
      if isCluster { unlink(marker) }
      guard let access else { return nil }
      access.client.reportRenewalFailures { logger.warning("\($0)") }
      settings.location = "\(access.client.url) at \(access.client.endpoint)"
      let owner = try await BucketOwner.open(access.client, as: stored, settings, context)
      logOwnership(owner.identity, configuration, logger)
      return try OpenedTier(access, owner, over: store, configuration)
    } catch {
      throw StartFailure(tier: error)
    }
  }

  private init(
    _ access: Access, _ owner: BucketOwner, over store: OpenedStore, _ configuration: Configuration
  ) throws(MetaError) {
    self.access = access
    self.owner = owner
    retention = FormerRetention(
      owner, key: access.key, discarding: configuration.tier.discardedStores)
    erasures = ErasureArchive(owner, key: access.key)
    var options = configuration.tier.options(
      for: owner.identity, isCluster: configuration.storeLocation.isCluster)
    options.isReadOnly = configuration.rehearse
    options.hasAdopted = { owner.identity.adopted.contains($0) }
    options.listRelatedStores = owner.relatedStores(among: access.client.listFolders)
    let compressor = ThreadExecutor(name: "tier-compress")
    compressor.lowerPriority()
    log = try TieredStore(
      inner: store.log, meta: store.meta, objects: owner.objects, time: SystemTime(),
      options: options, compressor: compressor,
      decompressor: ThreadExecutor(name: "tier-decompress"))
    store.backups?.pauseEviction(of: log)
  }

  var failure: (reason: String, since: Timestamp)? { owner.failure }

  /// Call this before the Engine serves requests. A rehearsal is never fenced, and has no retention.
  func attach(_ engine: Engine) async {
    guard !log.options.isReadOnly else { return }
    engine.bucketNotices.add { [owner] in owner.notice }
    engine.bucketNotices.add { [retention] in retention.notice }
    owner.whenFenced { [replacement = engine.replacement] in replacement.announce() }
    owner.observeActivity { [meters = engine.services.meters] in
      meters.records.load(ordering: .relaxed) &+ meters.deliveredRecords.load(ordering: .relaxed)
    }
    await retention.adopt(in: engine)
  }

  /// Starts the work that needs the Engine and the connector key. A rehearsal has none.
  func startSnapshots(
    of engine: Engine, _ meta: any MetaStore, _ configuration: Configuration, logger: Logger
  ) throws(StartFailure) -> SnapshotService? {
    guard !configuration.rehearse else { return nil }
    let path = configuration.connectorKey ?? "\(configuration.data)/connector.key"
    guard let connectorKey = try? SmallFile.read(path, bytesMax: 4096) else {
      throw StartFailure(
        reason: "--connector-key: cannot read \(path)", hint: "Check the path and its permissions.")
    }
    if let file = configuration.tier.keyFile,
      SmallFile.absolutePath(file).hasPrefix(SmallFile.absolutePath(configuration.data) + "/")
    {
      logger.warning(
        "--tier-key-file is in the data directory and would be lost with it; keep a copy elsewhere")
    }
    let uploads = FormerUploads(
      owner, engine, log, url: access.client.url.description,
      discarding: configuration.tier.discardedStores)
    engine.bucketNotices.add { [weak uploads] in uploads?.notice }
    return SnapshotService(
      owner, uploads, engine: engine, meta: meta, key: access.key,
      connectorKey: String(decoding: connectorKey, as: UTF8.self),
      interval: configuration.tier.snapshotInterval)
  }

  /// Gives requests that read from the bucket two seconds to finish, so that they cannot delay a shutdown.
  func drain(on executor: any Executor) {
    owner.stop()
    executor.schedule(after: .seconds(2)) { access.client.stopReads() }
  }

  /// Fails all requests to the bucket. Interrupted uploads are repeated after the next start.
  func stop() async {
    if !log.options.isShared { await owner.release() }
    access.client.stop()
  }

  private static func requireNoTiering(in store: OpenedStore) throws(StartFailure) {
    let entries: [MetaRecord]
    do {
      entries = try store.meta.list(TierIdentity.bucket)
    } catch {
      throw StartFailure(tier: error)
    }
    guard
      store.catalog.hasTieredStreams || entries.contains(where: { UInt64($0.key) != nil })
    else { return }
    throw StartFailure(
      reason: "this store keeps records in a bucket, but --tier-url is not set",
      hint: """
        Start with the store's --tier-… settings, even if the bucket is unavailable. To stop using \
        the bucket, delete the tiered streams and wait for --tier-delete-after.
        """, code: EX_CONFIG)
  }

  private static func logOwnership(
    _ identity: TierIdentity, _ configuration: Configuration, _ logger: Logger
  ) {
    let settings = configuration.tier
    logger.info(
      "using a bucket",
      metadata: ["bucket": "\(settings.url?.description ?? "")", "store_id": "\(identity.id)"])
    for store in settings.discardedStores where !identity.predecessors.contains(store) {
      logger.warning("--tier-discard-uploads: \(store) is not a former store of this one")
    }
    if settings.takeOver || settings.takeOverByForce {
      logger.warning(
        """
        --tier-take-over is needed for one start only. Remove it now, because a copy of this store \
        that starts with it could fence this store
        """)
    } else if identity.isRehearsal, !identity.isTakingOver, !configuration.rehearse {
      logger.warning(
        """
        this store was restored or copied, so retention and erasure leave the original's objects \
        in the bucket. If the original will never run again, start once with --tier-take-over
        """)
    }
  }
}

extension Configuration {
  fileprivate var bucketOwnership: BucketOwner.Settings {
    var settings = BucketOwner.Settings()
    if tier.takeOver { settings.intent = .takeOver }
    if tier.takeOverByForce { settings.intent = .takeOverByForce }
    if rehearse { settings.intent = .rehearse }
    if !storeLocation.isCluster {
      settings.catalogFile = String(PosixDisk.creationTime(ofFile: "\(data)/catalog.db"))
      // A renewal takes two requests, so this is 720 requests a day.
      settings.idleClaimInterval = min(.seconds(240), tier.uploadInterval)
    }
    settings.claimInterval = min(
      settings.claimInterval, max(.milliseconds(500), tier.uploadInterval))
    settings.repairInterval = min(
      settings.repairInterval, max(.seconds(2), tier.uploadInterval * 10))
    return settings
  }
}

extension StartFailure {
  fileprivate init(tier error: any Error) {
    let failure = error as? BucketFailure
    reason = failure?.reason ?? "cannot access the catalog's entries for the bucket: \(error)"
    hint =
      failure?.hint
      ?? "Check the disk, or the NATS servers of a cluster, then start the server again."
  }
}
