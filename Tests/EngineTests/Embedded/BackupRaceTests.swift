// Tests that a backup stays complete when a deletion or a checkpoint coincides with its snapshot.
import Engine
import Glibc
import NIOCore
import Synchronization
import Testing
import Wire

@Suite struct `The snapshot of a backup` {
  @Test func `contains a shard that is deleted before its lane has been captured`() async throws {
    let source = try DelayedStore(in: TemporaryDirectory())
    let shard = try await Session.open(source.store, 1).session
    await shard.append(["a", "b"])
    source.lane.delayJobs(from: source.catalog.executor)
    async let backup = source.backups.begin { _ in }
    await source.lane.waitForDelayedJob()
    // The removal overtakes the delayed snapshot, as it can in a mailbox's batch.
    source.catalog.delete("streams", "s", if: .always, on: source.lane.thread) { _ in
      source.store.remove(shard.shard)
    }
    for executor in [source.catalog.executor, source.catalog.executor, source.lane] {
      await executor.drain()
    }
    source.lane.resume()
    #expect(try await restoredValues(backup) == ["a", "b"])
    await source.close()
  }

  @Test func `contains the records that a checkpoint adds to a trimmed segment`() async throws {
    let source = try DelayedStore(in: TemporaryDirectory())
    let shard = try await Session.open(source.store, 1).session
    await shard.append(["trimmed"])
    // The backup's own checkpoint creates the segment, and a second one extends it.
    source.checkpoints.delayJobs()
    async let backup = source.backups.begin { _ in }
    await source.checkpoints.waitForDelayedJob()
    source.copier.delayJobs()
    await shard.append(["kept"])
    await shard.on { _ in source.store.lanes[0].value.backup.checkpoint { _ in } }
    // The trim is committed after the second checkpoint is planned, and before the snapshot.
    source.commits.delayJobs()
    async let trimError = shard.trim(before: 1)
    await source.commits.waitForDelayedJob()
    source.checkpoints.runDelayedJobs()
    await source.checkpoints.waitForDelayedJob()
    source.commits.resume()
    #expect(await trimError == nil)
    // The second checkpoint is recorded after the snapshot, and before the databases are copied.
    await source.copier.waitForDelayedJob()
    source.checkpoints.resume()
    await source.checkpoints.drain()
    source.copier.resume()
    #expect(try await restoredValues(backup) == ["kept"])
    await source.close()
  }

  /// Restores the backup into a new directory, and returns the untrimmed values of shard 1.
  private func restoredValues(_ backup: Backup) async throws -> [String] {
    let archive: ByteBuffer = try await withCheckedThrowingContinuation { done in
      backup.executor.execute {
        var bytes = ByteBuffer()
        let result = Result { try backup.read(into: &bytes, bytesMax: 1 << 24) }.map { bytes }
        backup.end { done.resume(with: result) }
      }
    }
    let (file, directory) = (tmpfile()!, TemporaryDirectory())
    defer { fclose(file) }
    _ = archive.withUnsafeReadableBytes { pwrite(fileno(file), $0.baseAddress, $0.count, 0) }
    do {
      var restorer = try BackupRestorer(fileno(file), to: directory.path) { _ in }
      try restorer.run()
    }
    let copy = try DelayedStore(in: directory)
    let (shard, recovery) = try await Session.open(copy.store, 1)
    let values = try await shard.values(from: recovery.summary.earliest.rawValue)
    await copy.close()
    return values
  }
}

/// A store with one lane, whose executors can delay their jobs.
private struct DelayedStore {
  let lane = DelayingExecutor()
  let commits = DelayingExecutor()
  let checkpoints = DelayingExecutor()
  let copier = DelayingExecutor()
  let other = DelayingExecutor()
  let directory: TemporaryDirectory
  let disk: PosixDisk
  let store: EmbeddedStore
  let catalog: SQLiteMeta
  let backups: Backups

  init(in directory: TemporaryDirectory) throws {
    self.directory = directory
    var options = StoreOptions(salt: 1)
    options.walFileBytes = 1 << 20
    options.checkpointDelay = .seconds(3600)
    let named = ["commit-0": commits, "checkpoint-0": checkpoints]
    disk = try PosixDisk(directory.path, access: .exclusive)
    store = try EmbeddedStore.open(
      options: options, disk: disk, lanes: [lane], blocking: { [other] in named[$0] ?? other },
      time: SystemTime(),
      checkpoints: { lane throws(MetaError) in
        try SQLiteCheckpoint(path: "\(directory.path)/lanes/\(lane)/checkpoint.db")
      }, liveShards: nil)
    catalog = try SQLiteMeta(path: "\(directory.path)/catalog.db", on: other)
    backups = Backups(
      of: store, catalog, disk: disk, directory: directory.path, time: SystemTime(), on: copier)
  }

  func close() async {
    await withCheckedContinuation { done in catalog.close { store.close { done.resume() } } }
    for executor in [lane, commits, checkpoints, copier, other] { executor.thread.stop() }
    disk.unlock()
  }
}

private final class DelayingExecutor: Executor {
  private struct State {
    var isDelaying = false
    var sender: (any Executor)?
    var delayed: [@Sendable () -> Void] = []
    var waiter: CheckedContinuation<Void, Never>?
  }

  let thread = ThreadExecutor(name: "delaying")
  private let state = Mutex(State())

  var isCurrent: Bool { thread.isCurrent }

  func execute(_ job: @escaping @Sendable () -> Void) {
    state.withLock {
      guard $0.isDelaying, $0.sender?.isCurrent ?? true else { return thread.execute(job) }
      $0.delayed.append(job)
      $0.waiter.take()?.resume()
    }
  }

  func schedule(after delay: Duration, _ job: @escaping @Sendable () -> Void) -> ScheduledJob {
    thread.schedule(after: delay, job)
  }

  /// Delays all new jobs, or only those that `sender` submits.
  func delayJobs(from sender: (any Executor)? = nil) {
    state.withLock { ($0.isDelaying, $0.sender) = (true, sender) }
  }

  func waitForDelayedJob() async {
    await withCheckedContinuation { waiter in
      state.withLock { if $0.delayed.isEmpty { $0.waiter = waiter } else { waiter.resume() } }
    }
  }

  func runDelayedJobs() {
    state.withLock { for job in exchange(&$0.delayed, with: []) { thread.execute(job) } }
  }

  func resume() {
    state.withLock { for job in exchange(&$0, with: State()).delayed { thread.execute(job) } }
  }
}

extension Executor {
  /// Waits for the jobs that are already queued.
  fileprivate func drain() async {
    await withCheckedContinuation { done in execute { done.resume() } }
  }
}
