// Takes a consistent backup of a running store, as an archive that is generated while it is read.
//
// Commits and catalog changes pause for a few milliseconds to take a snapshot. The databases and the log files are then
// copied to `backup/`. Segments are append-only, so they are read in place, and kept until the backup ends.
import NIOCore
import Synchronization
import Wire

/// Takes backups of a single server or of a cluster.
package protocol BackupSource: Sendable {
  /// Starts a backup that contains everything acknowledged before this call.
  /// - Parameter lost: called on any thread if the backup must be aborted. The caller must still end it.
  func begin(lost: @escaping @Sendable (BackupFailure) -> Void) async throws(BackupFailure)
    -> Backup
}

/// Takes backups of one embedded store, one at a time.
package final class Backups: BackupSource, Sendable {
  /// The longest time that one attempt pauses appends while it waits for the commits in flight.
  private static let pauseMax = Duration.milliseconds(200)
  private static let attemptsMax = 40
  private static let retryDelay = Duration.milliseconds(100)

  private let lanes: [Confined<Lane>]
  private let catalog: SQLiteMeta
  private let disk: any Disk
  private let directory: String
  private let time: any TimeSource
  private let executor: any Executor
  private let archiver: any Executor
  private let isRunning = Atomic<Bool>(false)
  private let tier = Mutex<TieredStore?>(nil)

  /// - Parameter directory: the path of `disk`, which contains the store and its catalog.
  /// - Parameter executor: a dedicated executor that may block.
  package convenience init(
    of store: EmbeddedStore, _ catalog: SQLiteMeta, disk: any Disk, directory: String,
    time: any TimeSource, on executor: any Executor
  ) {
    self.init(
      of: store, catalog, disk: disk, directory: directory, time: time, on: executor,
      archivingOn: executor)
  }

  /// - Parameter archiver: writes the archive instead of `executor`. Unlike the snapshot, that work does not pin the
  ///   log, so it may have a low priority.
  package init(
    of store: EmbeddedStore, _ catalog: SQLiteMeta, disk: any Disk, directory: String,
    time: any TimeSource, on executor: any Executor, archivingOn archiver: any Executor
  ) {
    lanes = store.lanes
    self.catalog = catalog
    self.disk = disk
    self.directory = directory
    self.time = time
    self.executor = executor
    self.archiver = archiver
  }

  /// Makes each backup pause eviction while it copies the catalog and the checkpoints, so that its catalog refers to
  /// every record that has left its segments.
  package func pauseEviction(of store: TieredStore) { tier.withLock { $0 = store } }

  /// Starts a backup that contains everything acknowledged before this call.
  /// - Parameter lost: called on any thread if the backup must be aborted. The caller must still end it.
  package func begin(lost: @escaping @Sendable (BackupFailure) -> Void) async throws(BackupFailure)
    -> Backup
  {
    guard !isRunning.exchange(true, ordering: .acquiring) else { throw .isRunning }
    let pause = tier.withLock { $0 }?.pauseEviction()
    defer { withExtendedLifetime(pause) {} }
    do throws(BackupFailure) {
      return try await start(lost)
    } catch {
      await withCheckedContinuation { continuation in end { continuation.resume() } }
      throw error
    }
  }

  private func start(_ lost: @escaping @Sendable (BackupFailure) -> Void)
    async throws(BackupFailure) -> Backup
  {
    let numbers: [Int] = await withCheckedContinuation { continuation in
      onAllLanes {
        $1($0.context.number)
      } then: {
        continuation.resume(returning: $0)
      }
    }
    try await onExecutor { [self] () throws(BackupFailure) in
      do throws(DiskError) {
        try disk.remove(BackupFiles.root)
        for number in numbers { try disk.createDirectory(BackupFiles.directory(number)) }
      } catch {
        throw BackupFailure(error)
      }
    }
    // A checkpoint first reduces the amount of log data to copy.
    await withCheckedContinuation { continuation in
      onAllLanes {
        $0.backup.checkpoint(then: $1)
      } then: { (_: [Void]) in
        continuation.resume()
      }
    }
    var attempts = 1
    while true {
      do throws(BackupFailure) {
        let snapshot = try await takeSnapshot(lost)
        return try await onExecutor { [self] () throws(BackupFailure) in try copy(snapshot) }
      } catch .noQuiet where attempts < Self.attemptsMax {
        attempts += 1
        await withCheckedContinuation { continuation in
          executor.schedule(after: Self.retryDelay) { continuation.resume() }
        }
      }
    }
  }

  /// A consistent view of the store, which stays readable until the backup ends.
  private struct Snapshot: Sendable {
    var time: Timestamp
    var catalog: SQLiteDatabase
    var lanes: [LaneSnapshot]
  }

  /// Appends are paused during these steps, so they are chained with callbacks instead of `await`.
  private func takeSnapshot(_ lost: @escaping @Sendable (BackupFailure) -> Void)
    async throws(BackupFailure) -> Snapshot
  {
    try await withCheckedContinuation {
      (continuation: CheckedContinuation<Result<Snapshot, BackupFailure>, Never>) in
      onAllLanes {
        $0.backup.pauseCommits(within: Self.pauseMax, then: $1)
      } then: { [self] (areDrained: [Bool?]) in
        guard areDrained.allSatisfy({ $0 == true }) else {
          let isClosed = areDrained.contains(nil)
          return onAllLanes {
            $1($0.backup.resumeCommits())
          } then: { (_: [Void]) in
            continuation.resume(returning: .failure(isClosed ? .stopping : .noQuiet))
          }
        }
        // The catalog stays paused until every lane has its snapshot. Otherwise, the removal of a shard that is in the
        // view could reach its lane first, as part of a batch of jobs that was queued earlier.
        catalog.pauseChanges { [self] in
          let view = Result { () throws(MetaError) in try SQLiteDatabase.view(of: catalog.path) }
          let now = time.now
          onAllLanes {
            $1($0.backup.snapshot(lost))
          } then: { [self] (lanes: [LaneSnapshot?]) in
            catalog.resumeChanges()
            let known = lanes.compactMap(\.self)
            guard known.count == lanes.count else {
              return continuation.resume(returning: .failure(.stopping))
            }
            continuation.resume(
              returning: view.map { Snapshot(time: now, catalog: $0, lanes: known) }
                .mapError { .failed("catalog.db: \($0)") })
          }
        }
      }
    }.get()
  }

  private func copy(_ snapshot: Snapshot) throws(BackupFailure) -> Backup {
    defer { snapshot.catalog.close() }
    var views: [SQLiteDatabase] = []
    defer { for view in views { view.close() } }
    do {
      for lane in snapshot.lanes {
        views.append(
          try SQLiteDatabase.view(
            of: "\(directory)/\(LaneFiles.directory(lane.number))/checkpoint.db"))
      }
      // The open read transactions keep their view, so checkpoints can resume.
      for lane in lanes { lane.executor.execute { lane.value.backup.resumeCheckpoints() } }
      try snapshot.catalog.copy(to: "\(directory)/\(BackupFiles.catalog)")
      for (lane, view) in zip(snapshot.lanes, views) {
        let path = "\(directory)/\(BackupFiles.checkpoint(lane.number))"
        try view.copy(to: path)
        try SQLiteCheckpoint.forget(lane.trimmed, of: lane.removed, in: path)
      }
    } catch {
      throw .failed("the databases cannot be copied: \(error)")
    }
    var found = BackupChecks.checkManifest(on: disk)
    found += BackupChecks.check(
      database: "\(directory)/\(BackupFiles.catalog)", copyOf: "catalog.db")
    var copies: [DirectoryContents.Lane] = []
    do throws(DiskError) {
      for (lane, view) in zip(snapshot.lanes, views) {
        let checkpointed = try Self.logSequence(view)
        copies.append(
          DirectoryContents.Lane(
            number: lane.number, slots: try copyLogs(of: lane, after: checkpointed))
        )
        found += try BackupChecks.checkLogs(of: lane, after: checkpointed, on: disk)
        found += BackupChecks.check(
          database: "\(directory)/\(BackupFiles.checkpoint(lane.number))",
          copyOf: "\(LaneFiles.directory(lane.number))/checkpoint.db")
      }
    } catch {
      throw BackupFailure(error)
    }
    for lane in lanes { lane.executor.execute { lane.value.backup.unpinLog() } }
    let contents = DirectoryContents(
      copies, at: snapshot.time, disk: disk, directory: directory,
      pacer: snapshot.lanes[0].pacer?.sibling())
    let writer = ArchiveWriter(contents, at: snapshot.time) { [lanes] corruption in
      let lane = lanes[Int((corruption.shard?.rawValue ?? 0) % UInt64(lanes.count))]
      lane.executor.execute { lane.value.reader.report(corruption) }
    }
    writer.recordCorruption(found)
    return Backup(writer, on: archiver) { [self] in end($0) }
  }

  private static func logSequence(_ view: SQLiteDatabase) throws(DiskError) -> UInt64 {
    do {
      let row = try view.prepare("SELECT log_sequence FROM lane")
      defer { row.reset() }
      return try row.step() ? row.unsigned(0) : 0
    } catch {
      throw DiskError(.other, operation: "read", path: "checkpoint.db")
    }
  }

  /// Copies the log files that have groups after `checkpointed`, up to their length at the snapshot.
  private func copyLogs(of lane: LaneSnapshot, after checkpointed: UInt64) throws(DiskError)
    -> [Int]
  {
    var slots: [Int] = []
    for log in lane.logs where log.last > checkpointed {
      let target = try disk.open(BackupFiles.log(lane.number, slot: log.slot), create: true)
        .paced(by: lane.pacer)
      defer { target.close() }
      let bytes = if let known = log.bytes { known } else { try log.handle.file.size() }
      var position = 0
      while position < bytes {
        var chunk = ByteBuffer()
        let count = try log.handle.file.read(
          at: position, count: min(bytes - position, 1 << 20), into: &chunk)
        guard count > 0 else { break }
        try target.writePaced(chunk, at: position)
        position += count
      }
      slots.append(log.slot)
    }
    return slots
  }

  /// Releases everything that was kept for the backup.
  private func end(_ reply: @escaping @Sendable () -> Void) {
    onAllLanes {
      $0.backup.end(then: $1)
    } then: { [self] (_: [Void]) in
      executor.execute { [self] in
        // If this fails, the next backup or startup removes the directory.
        try? disk.remove(BackupFiles.root)
        isRunning.store(false, ordering: .releasing)
        reply()
      }
    }
  }

  /// Runs `operation` on all lanes. The last lane to finish calls `proceed` with the results in lane order.
  private func onAllLanes<Value: Sendable>(
    _ operation: @escaping @Sendable (Lane, @escaping @Sendable (Value) -> Void) -> Void,
    then proceed: @escaping @Sendable ([Value]) -> Void
  ) {
    let results = JoinAll(lanes.count, then: proceed)
    for (index, lane) in lanes.enumerated() {
      lane.executor.execute { operation(lane.value) { results.finish(index, $0) } }
    }
  }

  private func onExecutor<Value: Sendable>(
    _ work: @escaping @Sendable () throws(BackupFailure) -> Value
  ) async throws(BackupFailure) -> Value {
    try await withCheckedContinuation {
      (continuation: CheckedContinuation<Result<Value, BackupFailure>, Never>) in
      executor.execute {
        continuation.resume(returning: Result { () throws(BackupFailure) in try work() })
      }
    }.get()
  }
}

/// A backup archive that is generated as it is read.
package final class Backup: Sendable {
  /// The executor on which `read`, which blocks, must be called.
  package let executor: any Executor
  private let writer: Confined<ArchiveWriter>
  private let hasEnded = Atomic<Bool>(false)
  private let release: @Sendable (@escaping @Sendable () -> Void) -> Void

  init(
    _ writer: ArchiveWriter, on executor: any Executor,
    release: @escaping @Sendable (@escaping @Sendable () -> Void) -> Void
  ) {
    self.executor = executor
    self.writer = Confined(writer, to: executor)
    self.release = release
  }

  /// Appends about `bytesMax` bytes to `buffer`, or nothing at the end of the archive.
  package func read(into buffer: inout ByteBuffer, bytesMax: Int) throws(BackupFailure) {
    try writer.value.write(into: &buffer, bytesMax: bytesMax)
  }

  /// The corrupt files found so far, which are also corrupt in the archive. Must be read on `executor`.
  package var damaged: [String] { writer.value.damaged }

  /// The first corruption in the data that has been read so far. On `executor`.
  package var firstCorruption: Corruption? { writer.value.firstCorruption }

  /// Releases the backup's resources. Must be called after reading, from any thread. Later calls do nothing.
  /// - Parameter reply: called on any thread once another backup may begin.
  package func end(then reply: @escaping @Sendable () -> Void = {}) {
    guard !hasEnded.exchange(true, ordering: .relaxed) else { return }
    let (writer, release) = (writer, release)
    executor.execute {
      writer.value.close()
      release(reply)
    }
  }
}

extension SQLiteDatabase {
  /// Opens a read-only connection that keeps seeing the current contents while other connections write.
  static func view(of path: String) throws(MetaError) -> SQLiteDatabase {
    let database = try SQLiteDatabase(path: path, readOnly: true)
    try database.run("BEGIN; SELECT count(*) FROM sqlite_schema")
    return database
  }
}

extension SQLiteCheckpoint {
  /// Deletes the rows of `segments`, and of all segments of `shards`, from the database at `path`.
  fileprivate static func forget(
    _ segments: [SegmentCheckpoint], of shards: [ShardID], in path: String
  ) throws(MetaError) {
    guard !segments.isEmpty || !shards.isEmpty else { return }
    let database = try SQLiteDatabase(path: path)
    defer { database.close() }
    try database.transaction { () throws(MetaError) in
      // A checkpoint that was running at the snapshot may have added records to a trimmed segment, which then stays.
      let one = try database.prepare(
        "DELETE FROM segments WHERE shard = ? AND base_offset = ? AND end_offset = ?")
      let trim = try database.prepare(
        "UPDATE shards SET earliest = max(earliest, ?) WHERE shard = ?")
      for segment in segments {
        let (shard, end) = (segment.shard.rawValue, segment.endOffset.rawValue)
        try one.bind(.unsigned(shard), .unsigned(segment.baseOffset.rawValue), .unsigned(end))
        try one.run()
        try trim.bind(.unsigned(end), .unsigned(shard))
        try trim.run()
      }
      // The shards' own rows stay, because the log may contain frames that continue them.
      let all = try database.prepare("DELETE FROM segments WHERE shard = ?")
      for shard in shards {
        try all.bind(.unsigned(shard.rawValue))
        try all.run()
      }
    }
  }
}
