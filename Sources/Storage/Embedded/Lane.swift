// A lane: a write-ahead log that many shards share, and the components that operate on it.
import NIOCore
import StorageCore
import Wire

/// Opens and removes shards, validates their frames and coordinates shutdown. Each component does one other job.
///
/// The lane and its components are confined to the lane's executor. Blocking work runs on other executors, which post
/// the result back. Components do not retain the lane, so such jobs capture `confined` to keep all of them alive.
package final class Lane {
  /// The configuration and dependencies of a lane.
  package struct Context {
    package var number: Int
    var salt: UInt64
    var options: StoreOptions
    var disk: any Disk
    var time: any TimeSource
    var executor: any Executor
    var commitExecutor: any Executor
    var checkpointExecutor: any Executor
    /// Paces the jobs of `checkpointExecutor`.
    var pacer: Pacer?
    var checkpointer: Checkpointer
    var segmentReader: SegmentReader
    var readExecutors: [any Executor]
    /// Appends are rejected while less disk space than this is free.
    var reserveBytes: Int
    var corruption: CorruptionLog
    /// Called on the lane's executor.
    var notify: @Sendable (StoreEvent) -> Void
  }

  private enum Phase {
    case running
    case closing(reply: @Sendable () -> Void, hasTriedCheckpoint: Bool)
    case closed
  }

  package let context: Context
  let counters = LaneCounters()
  let deleter: LaneFileDeleter
  var log: LaneLog
  /// Dictionary order is not deterministic, so nothing that writes to disk may iterate over this.
  private(set) var shards: [ShardID: ShardLog]
  private var phase = Phase.running

  private(set) lazy var committer = LaneCommitter(self)
  private(set) lazy var checkpoints = CheckpointScheduler(self)
  private(set) lazy var filePool = WALFilePool(self)
  private(set) lazy var space = DiskSpaceMonitor(self)
  package private(set) lazy var reader = LaneReader(self)
  private(set) lazy var eraser = WALEraser(self)
  private(set) lazy var scrubber = LaneScrubber(self)
  package private(set) lazy var backup = LaneBackup(self)

  var options: StoreOptions { context.options }
  var executor: any Executor { context.executor }
  var confined: Confined<Lane> { Confined(self, to: context.executor) }
  /// True from the call to `close` on, including after the lane has closed.
  var isClosing: Bool { if case .running = phase { false } else { true } }
  var isClosed: Bool { if case .closed = phase { true } else { false } }

  /// Blocks to measure the free disk space.
  init(_ context: Context, recovered: RecoveredLane) {
    self.context = context
    deleter = LaneFileDeleter(lane: context.number, disk: context.disk)
    log = recovered.log
    shards = recovered.shards
    checkpoints.restore(recovered)
    counters.shards.set(shards.count)
    counters.logFiles.set(log.files.count)
    counters.logBytesInUse.set(log.bytesInUse)
    space.measureAtStartup()
  }

  /// Must be the first job on the lane's executor.
  func start() {
    filePool.prepareSpareFile()
    let mayGrow = log.files.count < options.walFilesPerLane
    if log.free == nil, log.active == nil || !mayGrow { checkpoints.request() }
    if checkpoints.hasWork { checkpoints.schedule() }
    // The previous process may have stopped before it erased the records of a deleted shard.
    eraser.schedule()
    space.start()
  }

  func open(
    _ id: ShardID, epoch: Epoch, client: any LogClient,
    reply: @escaping @Sendable (Result<ShardRecovery, LogError>) -> Void
  ) {
    guard !isClosing else { return executor.execute { reply(.failure(.gone)) } }
    let shard = shards[id] ?? ShardLog(new: id)
    guard epoch >= shard.epoch else {
      let owner = shard.epoch
      return executor.execute { reply(.failure(.fenced(by: owner))) }
    }
    shards[id] = shard
    counters.shards.set(shards.count)
    if epoch > shard.epoch {
      // The new epoch becomes durable with the shard's next frame or the next checkpoint, whichever is first.
      shard.epoch = epoch
      checkpoints.markDirty(shard)
    }
    guard shard.queued == 0, shard.rejection == nil else {
      // Wait for the outcome of the previous owner's frames. The new epoch keeps it from queueing more.
      shard.whenSettled.append { [unowned self] in
        open(id, epoch: epoch, client: client, reply: reply)
      }
      return
    }
    if let former = shard.client, former !== client {
      former.log(id, undecided: .fenced(by: epoch))
    }
    shard.client = client
    shard.retention = client.retention
    reader.loadRecovery(of: shard, reply)
  }

  func remove(_ id: ShardID) {
    guard let shard = shards.removeValue(forKey: id) else { return }
    shards.shrinkIfSparse()
    counters.shards.set(shards.count)
    shard.isRemoved = true
    shard.client = nil
    shard.rejection = nil
    // The shard stays in memory until a checkpoint has recorded its removal.
    shard.recent = []
    for segment in shard.segments + shard.trimmedSegments { context.segmentReader.forget(segment) }
    checkpoints.markRemoved(shard)
    scrubber.forget(id)
    space.checkpointIfLow()
    eraser.schedule()
    context.corruption.forget { $0.shard == id }
  }

  func append(_ frame: Frame) {
    guard let shard = shards[frame.shard] else {
      preconditionFailure("shard \(frame.shard) was not opened")
    }
    // Drop frames that follow a rejected frame or belong to a fenced owner. One notification covers all of them.
    guard shard.rejection == nil, frame.epoch >= shard.epoch else { return }
    precondition(frame.epoch == shard.epoch, "the owner of \(shard.epoch) wrote \(frame.epoch)")
    precondition(frame.kind == .records && frame.byteCount <= options.frameBytesMax)
    precondition(
      frame.baseOffset == shard.stagedTail,
      "shard \(shard.id): frame at \(frame.baseOffset), tail \(shard.stagedTail)")
    if isClosing { return committer.reject(shard, .gone) }
    if space.isFull { return committer.reject(shard, .full) }
    shard.stagedTail = frame.endOffset
    shard.stagedTimestamp = frame.timestamp
    committer.stage(frame, of: shard)
  }

  /// Trims are accepted on a full disk, because they free space.
  func trim(_ id: ShardID, before: Offset, epoch: Epoch) {
    guard let shard = shards[id] else { preconditionFailure("shard \(id) was not opened") }
    precondition(before <= shard.tail, "shard \(id): trim to \(before), tail \(shard.tail)")
    guard shard.rejection == nil, epoch >= shard.epoch else { return }
    if isClosing { return committer.reject(shard, .gone) }
    let time = max(shard.stagedTimestamp, Timestamp(milliseconds: 0))
    committer.stage(
      FrameDraft.control(.trim).seal(
        shard: id, baseOffset: before, epoch: epoch, timestamp: time), of: shard)
  }

  /// Applies a committed trim, and schedules the removal of the trimmed records from disk.
  func applyTrim(to shard: ShardLog, before offset: Offset) {
    let (before, earliest) = (shard.trimmedSegments.count, shard.earliest)
    shard.commitTrim(before: offset)
    guard shard.earliest > earliest else { return }
    for segment in shard.trimmedSegments[before...] { context.segmentReader.forget(segment) }
    if shard.trimmedSegments.count > before { space.checkpointIfLow() }
    eraser.schedule(delayFactor: WALEraser.trimDelayFactor)
    context.corruption.forget { $0.shard == shard.id && $0.offset < shard.earliest }
  }

  /// Stops pacing the background jobs that are running or queued, because a request waits for them.
  func hurryBackgroundJobs() { context.pacer?.hurry(context.checkpointExecutor) }

  /// Releases the files that `reader` pinned, which a stalled commit may be waiting for.
  func unpin(_ reader: WALReader) {
    log.unpin(reader)
    committer.resumeIfStalled()
  }

  /// Commits the queued frames, attempts a final checkpoint and closes all files.
  func close(_ reply: @escaping @Sendable () -> Void) {
    precondition(!isClosing, "a store is closed once")
    backup.detach()
    checkpoints.runPostponed()
    phase = .closing(reply: reply, hasTriedCheckpoint: false)
    scrubber.advance()
    committer.queueFlush()
  }

  /// Takes the next step of `close`, if it was called. Components call this whenever background work completes.
  func continueClosing() {
    guard case .closing(let reply, let hasTriedCheckpoint) = phase, !committer.isFlushQueued
    else { return }
    if committer.hasStagedFrames { committer.startCommit() }
    guard !committer.isCommitting, !checkpoints.isRunning, !filePool.isCreatingFile else { return }
    if committer.hasStagedFrames {
      committer.dropStaged(.device("the write-ahead log is full and its space cannot be reclaimed"))
    }
    if !hasTriedCheckpoint {
      phase = .closing(reply: reply, hasTriedCheckpoint: true)
      checkpoints.start()
      if checkpoints.isRunning { return }
    }
    phase = .closed
    checkpoints.cancelTimer()
    space.cancelTimer()
    eraser.cancelTimers()
    log.files = []
    let store = context.checkpointer.store
    context.checkpointExecutor.execute {
      store.close()
      reply()
    }
  }
}
