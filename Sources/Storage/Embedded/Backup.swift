// A backup of a running store: all of it as it was at one moment, as an archive that is made while it is read.
//
// For some milliseconds no lane begins a commit and the catalog stands still: that is the moment. What the checkpoints
// say then, and what is in logs alone, is copied below `backup/` at once. Segments only grow at their end, so they are
// read where they lie; those that are removed meanwhile are put aside until the backup is over.
import NIOCore
import Synchronization
import Wire

public enum BackupFailure: Error, Sendable, Equatable {
  /// Another one is being taken.
  case isRunning
  case stopping
  /// The disk was never done with all that was written to it.
  case noQuiet
  /// The disk fills up, and what was removed since the backup began would make room.
  case noSpace
  case failed(String)

  init(_ error: DiskError) { self = error.kind == .full ? .noSpace : .failed("\(error)") }
}

enum BackupFiles {
  /// Nothing in it outlives the backup: a start removes what a killed process left.
  static let root = "backup"
  static let catalog = "\(root)/catalog.db"
  static func directory(_ lane: Int) -> String { "\(root)/\(lane)" }
  static func checkpoint(_ lane: Int) -> String { "\(directory(lane))/checkpoint.db" }
  static func log(_ lane: Int, slot: Int) -> String { "\(directory(lane))/wal-\(slot).log" }
}

/// Takes backups of one store, one at a time.
public final class Backups: Sendable {
  /// Appends wait so long at most, and as often, until the disk is done with what is on its way to it.
  private static let quietMax = Duration.milliseconds(200)
  private static let attemptsMax = 40
  private static let pause = Duration.milliseconds(100)

  private let lanes: [Confined<Lane>]
  private let catalog: SQLiteMeta
  private let disk: any Disk
  private let directory: String
  private let time: any TimeSource
  private let executor: any Executor
  private let isRunning = Atomic<Bool>(false)

  /// - Parameters:
  ///   - directory: the path of `disk`, which holds the store and its catalog.
  ///   - executor: may block; used by nobody else.
  public init(
    of store: EmbeddedStore, _ catalog: SQLiteMeta, disk: any Disk, directory: String,
    time: any TimeSource, on executor: any Executor
  ) {
    lanes = store.lanes
    self.catalog = catalog
    self.disk = disk
    self.directory = directory
    self.time = time
    self.executor = executor
  }

  /// Everything that was acknowledged before the call is in it.
  /// - Parameter lost: called, on any thread, when the backup has to be given up; it is still to be ended.
  public func begin(lost: @escaping @Sendable (BackupFailure) -> Void) async throws(BackupFailure)
    -> Backup
  {
    guard !isRunning.exchange(true, ordering: .acquiring) else { throw .isRunning }
    do throws(BackupFailure) {
      return try await take(lost)
    } catch {
      await withCheckedContinuation { continuation in end { continuation.resume() } }
      throw error
    }
  }

  private func take(_ lost: @escaping @Sendable (BackupFailure) -> Void)
    async throws(BackupFailure) -> Backup
  {
    let numbers: [Int] = await withCheckedContinuation { continuation in
      ask {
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
    // So that little is in logs alone, and to be copied.
    await withCheckedContinuation { continuation in
      ask {
        $0.backup.checkpoint(then: $1)
      } then: { (_: [Void]) in
        continuation.resume()
      }
    }
    var attempts = 1
    while true {
      do throws(BackupFailure) {
        let moment = try await seize(lost)
        return try await onExecutor { [self] () throws(BackupFailure) in try copy(moment) }
      } catch .noQuiet where attempts < Self.attemptsMax {
        attempts += 1
        await withCheckedContinuation { continuation in
          executor.schedule(after: Self.pause) { continuation.resume() }
        }
      }
    }
  }

  /// The store at one moment: everything in it stays readable until the backup ends.
  private struct Moment: Sendable {
    var time: Timestamp
    var catalog: SQLiteDatabase
    var lanes: [LaneMoment]
  }

  /// Nothing may come between these steps but what they wait for: appends wait, too.
  private func seize(_ lost: @escaping @Sendable (BackupFailure) -> Void)
    async throws(BackupFailure) -> Moment
  {
    try await withCheckedContinuation {
      (continuation: CheckedContinuation<Result<Moment, BackupFailure>, Never>) in
      ask {
        $0.backup.pauseCommits(within: Self.quietMax, then: $1)
      } then: { [self] (areQuiet: [Bool?]) in
        guard areQuiet.allSatisfy({ $0 == true }) else {
          let isClosed = areQuiet.contains(nil)
          return ask {
            $1($0.backup.resumeCommits())
          } then: { (_: [Void]) in
            continuation.resume(returning: .failure(isClosed ? .stopping : .noQuiet))
          }
        }
        catalog.view { [self] view in
          let now = time.now
          ask {
            $1($0.backup.snapshot(lost))
          } then: { (lanes: [LaneMoment?]) in
            let known = lanes.compactMap(\.self)
            guard known.count == lanes.count else {
              return continuation.resume(returning: .failure(.stopping))
            }
            continuation.resume(
              returning: view.map { Moment(time: now, catalog: $0, lanes: known) }
                .mapError { .failed("catalog.db: \($0)") })
          }
        }
      }
    }.get()
  }

  // MARK: Copies

  private func copy(_ moment: Moment) throws(BackupFailure) -> Backup {
    defer { moment.catalog.close() }
    var views: [SQLiteDatabase] = []
    defer { for view in views { view.close() } }
    do {
      for lane in moment.lanes {
        views.append(
          try SQLiteDatabase.view(
            of: "\(directory)/\(LaneFiles.directory(lane.number))/checkpoint.db"))
      }
      // From now on checkpoints may go on to change what those say.
      for lane in lanes { lane.executor.execute { lane.value.backup.resumeCheckpoints() } }
      try moment.catalog.copy(to: "\(directory)/\(BackupFiles.catalog)")
      for (lane, view) in zip(moment.lanes, views) {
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
    var copies: [ArchiveMaker.Lane] = []
    do throws(DiskError) {
      for (lane, view) in zip(moment.lanes, views) {
        let checkpointed = try Self.logSequence(view)
        copies.append(
          ArchiveMaker.Lane(number: lane.number, slots: try copyLogs(of: lane, after: checkpointed))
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
    let maker = ArchiveMaker(copies, at: moment.time, disk: disk, directory: directory) {
      [lanes] corruption in
      let lane = lanes[Int((corruption.shard?.rawValue ?? 0) % UInt64(lanes.count))]
      lane.executor.execute { lane.value.reader.report(corruption) }
    }
    maker.note(found)
    return Backup(maker, on: executor) { [self] in end($0) }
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

  /// Copies of each log file the groups that it had at the moment, if they are not all in segments.
  private func copyLogs(of lane: LaneMoment, after checkpointed: UInt64) throws(DiskError) -> [Int]
  {
    var slots: [Int] = []
    for log in lane.logs where log.last > checkpointed {
      let target = try disk.open(BackupFiles.log(lane.number, slot: log.slot), create: true)
      defer { target.close() }
      let bytes = if let known = log.bytes { known } else { try log.handle.file.size() }
      var position = 0
      while position < bytes {
        var piece = ByteBuffer()
        let count = try log.handle.file.read(
          at: position, count: min(bytes - position, 1 << 20), into: &piece)
        guard count > 0 else { break }
        try target.writePaced(piece, at: position)
        position += count
      }
      slots.append(log.slot)
    }
    return slots
  }

  // MARK: The end

  /// Lets go of all that was kept for the backup.
  private func end(_ reply: @escaping @Sendable () -> Void) {
    ask {
      $0.backup.end(then: $1)
    } then: { [self] (_: [Void]) in
      executor.execute { [self] in
        // If something stays, the next backup removes it, or the next start.
        try? disk.remove(BackupFiles.root)
        isRunning.store(false, ordering: .releasing)
        reply()
      }
    }
  }

  // MARK: Asking

  /// Asks all lanes at once; the last one that answers goes on with what they said, in their order.
  private func ask<Value: Sendable>(
    _ question: @escaping @Sendable (Lane, @escaping @Sendable (Value) -> Void) -> Void,
    then proceed: @escaping @Sendable ([Value]) -> Void
  ) {
    let results = JoinAll(lanes.count, then: proceed)
    for (index, lane) in lanes.enumerated() {
      lane.executor.execute { question(lane.value) { results.finish(index, $0) } }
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

/// An archive that is made as it is read.
public final class Backup: Sendable {
  /// Where `read` is called; it blocks.
  public let executor: any Executor
  private let maker: Confined<ArchiveMaker>
  private let isOver = Atomic<Bool>(false)
  private let release: @Sendable (@escaping @Sendable () -> Void) -> Void

  init(
    _ maker: ArchiveMaker, on executor: any Executor,
    release: @escaping @Sendable (@escaping @Sendable () -> Void) -> Void
  ) {
    self.executor = executor
    self.maker = Confined(maker, to: executor)
    self.release = release
  }

  /// Adds about `bytesMax` bytes to `buffer`; nothing at the end.
  public func read(into buffer: inout ByteBuffer, bytesMax: Int) throws(BackupFailure) {
    try maker.value.write(into: &buffer, bytesMax: bytesMax)
  }

  /// Files that could not be read as their checkpoints say, and are damaged in the archive as they are here. On
  /// `executor`.
  public var damaged: [String] { maker.value.damaged }

  /// The first corruption in the data that has been read so far. On `executor`.
  public var firstCorruption: Corruption? { maker.value.firstCorruption }

  /// Lets go of everything; has to be called once it is no more read. From any thread.
  /// - Parameter reply: called when another backup may begin, on any thread; not if it was ended before.
  public func end(then reply: @escaping @Sendable () -> Void = {}) {
    guard !isOver.exchange(true, ordering: .relaxed) else { return }
    let (maker, release) = (maker, release)
    executor.execute {
      maker.value.close()
      release(reply)
    }
  }
}

// MARK: - Databases

extension SQLiteDatabase {
  /// A connection that shows what the file holds now for as long as it is open; others may write on.
  static func view(of path: String) throws(MetaError) -> SQLiteDatabase {
    let database = try SQLiteDatabase(path: path, readOnly: true)
    try database.run("BEGIN; SELECT count(*) FROM sqlite_schema")
    return database
  }
}

extension SQLiteMeta {
  /// What is stored now. Replies where changes are made: until it returns there is none.
  func view(reply: @escaping @Sendable (Result<SQLiteDatabase, MetaError>) -> Void) {
    executor.execute { [self] in
      reply(Result { () throws(MetaError) in try SQLiteDatabase.view(of: path) })
    }
  }
}

extension SQLiteCheckpoint {
  /// Takes out what says that there are files of these segments, and of these shards.
  fileprivate static func forget(
    _ segments: [SegmentCheckpoint], of shards: [ShardID], in path: String
  ) throws(MetaError) {
    guard !segments.isEmpty || !shards.isEmpty else { return }
    let database = try SQLiteDatabase(path: path)
    defer { database.close() }
    try database.transaction { () throws(MetaError) in
      let one = try database.prepare("DELETE FROM segments WHERE shard = ? AND base_offset = ?")
      for segment in segments {
        try one.bind(.unsigned(segment.shard.rawValue), .unsigned(segment.baseOffset.rawValue))
        try one.run()
      }
      // The rows of the shards stay: the log may go on behind them.
      let all = try database.prepare("DELETE FROM segments WHERE shard = ?")
      for shard in shards {
        try all.bind(.unsigned(shard.rawValue))
        try all.run()
      }
    }
  }
}
