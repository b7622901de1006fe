// Holds the storage that the Engine runs on, and opens it from a data directory.
import Engine
import Logging
import Wire

struct OpenedStore {
  let log: any LogStore
  let meta: any MetaStore
  let catalog: CatalogContents
  /// The threads for blocking work. Stop them after the Engine has stopped.
  let threads: [ThreadExecutor]
  /// The result of recovering the data directory. Nil in a cluster.
  var recovery: RecoveryReport?
  /// Creates backups of the data directory. Nil in a cluster.
  var backups: Backups?
  var clusterBackups: ClusterBackups?
  /// Nil unless this is a node that has opened a store of an earlier format.
  var upgrade: ClusterUpgrade?
  var backupSource: (any BackupSource)? { backups ?? clusterBackups }
  /// Releases the store's resources. Call this after the Engine has stopped.
  var release: @Sendable () -> Void = {}

  init(
    log: any LogStore, meta: any MetaStore, catalog: CatalogContents, threads: [ThreadExecutor],
    release: @escaping @Sendable () -> Void
  ) {
    self.log = log
    self.meta = meta
    self.catalog = catalog
    self.threads = threads
    self.release = release
  }

  /// Locks, recovers and migrates the data directory. Blocks.
  init(
    directoryOf configuration: Configuration, lanes: [any Executor], clock: any TimeSource,
    logger: Logger
  ) async throws(StartFailure) {
    let data = configuration.data
    var threads: [ThreadExecutor] = []
    func makeThread(_ name: String) -> ThreadExecutor {
      let thread = ThreadExecutor(name: name)
      threads.append(thread)
      return thread
    }
    let disk: PosixDisk
    do {
      disk = try PosixDisk(data, access: .exclusive)
    } catch {
      throw StartFailure(error, data: data)
    }
    guard !RestoredDirectory.isUnfinished(data) else {
      throw StartFailure(
        reason: "the restore to \(data) was interrupted, so it can still have erased records",
        hint: "Run `millrace restore` again with the same arguments.")
    }
    let reserve = DiskReserve(on: disk)
    let (meta, migrations, catalog) = try Self.openCatalog(
      in: data, reserve, on: makeThread("catalog"))
    self.meta = meta
    var options = configuration.store
    options.emergencyReserve = reserve
    options.shardsBelow = catalog.shardsBelow
    let liveShards = catalog.liveShards
    let names = catalog.shardNames
    let lines = StorageEventLogger(logger, data: data)
    let log: EmbeddedStore
    func open() throws(StoreOpenError) -> EmbeddedStore {
      try EmbeddedStore.open(
        options: options, disk: disk, lanes: lanes, blocking: makeThread, time: clock,
        checkpoints: { number throws(MetaError) in
          try migrations.openCheckpoint(at: "\(data)/lanes/\(number)/checkpoint.db")
        },
        liveShards: liveShards, news: { lines.write($0) })
    }
    do throws(StoreOpenError) {
      log = try open()
    } catch .damaged(let damages) where configuration.truncateDamaged {
      // Log the loss before truncating, because no record of it remains afterwards.
      for damage in damages { Self.logDiscarded(damage, in: data, names, logger) }
      // New records will reuse the discarded offsets, so cursors and webhook IDs must change as after a restore.
      do throws(MetaError) {
        try await RestoreDetection.expectLostRecords(meta, on: lanes[0])
      } catch {
        throw StartFailure(error, data: data)
      }
      options.truncatesDamaged = true
      do throws(StoreOpenError) {
        log = try open()
      } catch {
        throw StartFailure(error, data: data, names: names)
      }
    } catch .checkpoint(let lane, let error) where reserve.isDiskFull {
      throw .diskFull(data, "lanes/\(lane)/checkpoint.db: \(error)")
    } catch {
      throw StartFailure(error, data: data, names: names)
    }
    // A store that fails its recovery keeps its format, so that the version that wrote it can still open it.
    self.catalog =
      migrations.isEmpty ? catalog : try await Self.migrate(meta, in: data, reserve, clock, logger)
    self.log = log
    log.corruption.observe { lines.write($0) }
    // Closing the databases deletes their temporary files, and the next start needs that space again.
    release = { reserve.refill() }
    recovery = log.report
    let archiver = makeThread("backup-archive")
    archiver.lowerPriority()
    backups = Backups(
      of: log, meta, disk: disk, directory: data, time: clock, on: makeThread("backup"),
      archivingOn: archiver)
    self.threads = threads
  }

  /// Reads the catalog without migrating it.
  private static func openCatalog(in data: String, _ reserve: DiskReserve, on thread: any Executor)
    throws(StartFailure) -> (SQLiteMeta, Migrations, CatalogContents)
  {
    let meta: SQLiteMeta
    do {
      meta = try SQLiteMeta(path: "\(data)/catalog.db", on: thread, reserve: reserve)
    } catch {
      throw reserve.isDiskFull
        ? .diskFull(data, "catalog.db: \(error)") : StartFailure(error, data: data)
    }
    do {
      let migrations = try Migrations(for: meta)
      return (meta, migrations, try migrations.loadCatalog(meta.list))
    } catch {
      throw StartFailure(error, data: data)
    }
  }

  /// Returns the catalog with the revisions that the migration gave its entries.
  private static func migrate(
    _ meta: SQLiteMeta, in data: String, _ reserve: DiskReserve, _ clock: any TimeSource,
    _ logger: Logger
  ) async throws(StartFailure) -> CatalogContents {
    do {
      try await CatalogMigration(meta, on: meta.executor, time: clock) { logger.notice("\($0)") }
        .run()
      return try CatalogContents.load(meta)
    } catch {
      throw StartFailure(
        reason: "cannot migrate \(data) to format \(StoreFormat.latest)"
          + (reserve.isDiskFull ? " because the disk is full (\(error))" : ": \(error)"),
        hint: """
          No data was lost. Check that the disk is writable and has free space, but do not delete \
          files in \(data). Then start this version again, which continues the migration.
          """)
    }
  }

  private static func logDiscarded(
    _ damage: LogDamage, in data: String, _ names: [ShardID: ShardName], _ logger: Logger
  ) {
    logger.warning(
      "--truncate-damaged: truncating the write-ahead log at the corruption",
      metadata: [
        "file": "\(data)/\(damage.file)", "byte": "\(damage.position)",
        "reason": "\(damage.reason)",
      ])
    for line in damage.words(names) { logger.warning("about to discard: \(line)") }
  }
}
