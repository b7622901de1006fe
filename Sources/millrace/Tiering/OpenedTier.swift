// Adds the tier in object storage to an opened store, and stops it.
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
      key = try SnapshotKey.load(settings.keyFile)
    }
  }

  let log: TieredStore
  private let monitor: BucketMonitor
  private let access: Access
  private let objects: ClaimedBucket
  private let identity: TierIdentity

  /// Returns nil if no bucket is configured. Waits for the bucket only if the store has never used it.
  static func open(
    _ access: Access?, over store: OpenedStore, _ configuration: Configuration,
    on executor: any Executor, logger: Logger
  ) async throws(StartFailure) -> OpenedTier? {
    let identification = StoreIdentification(
      meta: store.meta, configuration: configuration, executor: executor)
    let isCluster = configuration.storeLocation.isCluster
    guard let access else {
      try requireNoTiering(in: store)
      // This start consumes the signs of a restore, and a later one may have a bucket.
      if !isCluster { _ = try await identification.load() }
      return nil
    }
    let identity: TierIdentity
    if let stored = try await identification.load() {
      identity = try await identification.renewIfSuperseded(stored, in: access.client)
    } else {
      identity = try await identification.create(in: access.client)
    }
    logOwnership(identity, configuration.tier, logger)
    let marked = MarkedBucket(access.client, markedBy: identity.marked)
    let objects = ClaimedBucket(
      marked, ClaimKeeper(marked, storeID: identity.id, identification, logger: logger))
    var options = configuration.tier.options(for: identity, isCluster: isCluster)
    options.listRelatedStores = RelatedStores(objects: marked, identity: identity).list
    let compressor = ThreadExecutor(name: "tier-compress")
    // Appends take precedence. On Linux the priority is per thread, and 0 selects the calling thread.
    compressor.execute { _ = setpriority(__priority_which_t(PRIO_PROCESS.rawValue), 0, 10) }
    let log: TieredStore
    do {
      log = try TieredStore(
        inner: store.log, meta: store.meta, objects: objects, time: SystemTime(),
        options: options, compressor: compressor,
        decompressor: ThreadExecutor(name: "tier-decompress"))
    } catch {
      throw StartFailure(tierCatalog: error)
    }
    store.backups?.pauseEviction(of: log)
    let monitor = BucketMonitor(marked, identity, identification, logger: logger)
    monitor.start()
    return OpenedTier(
      log: log, monitor: monitor, access: access, objects: objects, identity: identity)
  }

  var failure: (reason: String, since: Timestamp)? { objects.claim.conflict ?? monitor.failure }

  func startSnapshots(
    of engine: Engine, _ meta: any MetaStore, _ configuration: Configuration, logger: Logger
  ) throws(StartFailure) -> SnapshotService {
    try SnapshotService(
      configuration, engine: engine, meta: meta, objects: objects, storeID: identity.id,
      key: access.key, interval: configuration.tier.snapshotInterval,
      logger: logger)
  }

  /// Gives requests that read from the bucket two seconds to finish, so that they cannot delay a shutdown.
  func drain(on executor: any Executor) {
    monitor.stop()
    objects.claim.stop()
    executor.schedule(after: .seconds(2)) { access.client.stopReads() }
  }

  /// Fails all requests to the bucket. Interrupted uploads are repeated after the next start.
  func stop() { access.client.stop() }

  private static func requireNoTiering(in store: OpenedStore) throws(StartFailure) {
    let entries: [MetaRecord]
    do {
      entries = try store.meta.list(TierIdentity.bucket)
    } catch {
      throw StartFailure(tierCatalog: error)
    }
    guard
      store.catalog.features[.tiering] != nil || entries.contains(where: { UInt64($0.key) != nil })
    else { return }
    throw StartFailure(
      reason: "this store keeps records in a bucket, but --tier-url is not set",
      hint: """
        Start with the store's --tier-… settings, even if the bucket is unavailable. To stop using \
        the bucket, delete the tiered streams and wait for --tier-delete-after.
        """, code: EX_CONFIG)
  }

  private static func logOwnership(
    _ identity: TierIdentity, _ settings: TierSettings, _ logger: Logger
  ) {
    logger.info(
      "using a bucket",
      metadata: ["bucket": "\(settings.url?.description ?? "")", "store_id": "\(identity.id)"])
    if settings.takeOver {
      logger.warning(
        """
        --tier-take-over has been applied. Remove it now, because a copy of this store that starts \
        with it would delete this store's objects
        """)
    } else if identity.isRehearsal {
      logger.warning(
        """
        this store was restored or copied, so retention and erasure leave the original's objects \
        in the bucket. If the original will never run again, start once with --tier-take-over
        """)
    }
  }
}
