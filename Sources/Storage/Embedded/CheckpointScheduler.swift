// Decides when a lane runs a checkpoint, plans it and applies its outcome. `Checkpointer` does the disk I/O.
import StorageCore
import Synchronization
import Wire

/// Runs at most one checkpoint at a time, and retries a failed one after `StoreOptions.retryDelay`.
///
/// Creating and deleting a shard's files costs more than everything else in the life of a short stream. While many
/// shards are removed before their first checkpoint, a checkpoint is therefore *postponed*: it is planned as usual, but
/// runs `StoreOptions.checkpointDelay` later and skips the shards that are gone by then. Meanwhile it counts as
/// running.
///
/// Invariants: `attempt` exists while a checkpoint is running or its outcome is unrecorded, and at no other time.
/// Every shard in `dirty` has `isDirty` set and appears once. Every shard in `removed` has `isRemoved` set.
final class CheckpointScheduler {
  /// A checkpoint that has been planned but not yet applied or undone.
  private struct Attempt {
    var shards: [ShardLog]
    var removedShards: [ShardLog]
    /// The segments that the checkpoint deletes, for each of `shards`.
    var removedSegments: [[SegmentCheckpoint]]
    /// The end of the log at the time of planning.
    var logEnd: WALAddress
    var obsolete: CheckpointPlan.Obsolete
    /// The segments are written, but recording them failed. That must be retried before the next checkpoint.
    var unrecorded: CheckpointOutcome?
  }

  /// Up to this many shards, the number of files adds little to the cost of a checkpoint.
  private static let fewShards = 64

  private unowned let lane: Lane
  private let counters: LaneCounters
  /// Shards that changed since the last plan, in the order of their first change.
  private var dirty: [ShardLog] = []
  /// Removed shards whose files and rows have yet to be deleted.
  private var removed: [ShardLog] = []
  private var attempt: Attempt?
  /// A checkpoint was requested while another was running or a backup had paused them.
  private var isRequested = false
  /// The requested checkpoint must not be postponed.
  private var isUrgent = false
  private var postponed: (job: @Sendable () -> Void, timer: ScheduledJob)?
  private var timer: ScheduledJob?
  private var failures: CheckpointFailureTracker
  private(set) var isRunning = false

  init(_ lane: Lane) {
    self.lane = lane
    counters = lane.counters
    failures = CheckpointFailureTracker(lane: lane.context.number)
  }

  var isFailing: Bool { failures.isFailing }
  var hasWork: Bool { !dirty.isEmpty || !removed.isEmpty }
  var hasQueuedFramesOfRemovedShards: Bool { removed.contains { $0.queued > 0 } }

  /// The trimmed segments and removed shards that the checkpoint store still lists. Their files may be gone already.
  var pendingDeletions: (segments: [SegmentCheckpoint], shards: [ShardID]) {
    let segments = (dirty + (attempt?.shards ?? [])).flatMap(\.trimmedSegments)
    return (segments, (removed + (attempt?.removedShards ?? [])).map(\.id))
  }

  /// Adopts the work that recovery left for the first checkpoint.
  func restore(_ recovered: RecoveredLane) {
    dirty = recovered.dirty
    removed = recovered.removed
    for shard in recovered.order where !shard.trimmedSegments.isEmpty { addDirty(shard) }
  }

  func markDirty(_ shard: ShardLog) {
    if addDirty(shard) { schedule() }
  }

  @discardableResult
  private func addDirty(_ shard: ShardLog) -> Bool {
    guard !shard.isDirty, !shard.isRemoved else { return false }
    shard.isDirty = true
    dirty.append(shard)
    return true
  }

  func markRemoved(_ shard: ShardLog) {
    removed.append(shard)
    // Later frames in the log must continue from the shard's row, and a backup's catalog may still have the shard.
    if !shard.isDirty, shard.queued == 0, !lane.backup.isTakingSnapshot {
      _ = attempt?.obsolete.shards.withLock { $0.insert(shard.id) }
    }
    schedule()
  }

  /// Requests a checkpoint after the usual delay, or after the shorter retry delay if the disk is full or failing.
  func schedule() {
    guard timer == nil, !isRunning, !lane.isClosed else { return }
    let delay =
      isFailing || lane.space.isFull ? lane.options.retryDelay : lane.options.checkpointDelay
    timer = lane.executor.schedule(after: delay) { [lane = lane.confined] in
      lane.value.checkpoints.timer = nil
      lane.value.checkpoints.request(mayPostpone: true)
    }
  }

  func cancelTimer() { timer?.cancel() }

  /// Starts a checkpoint now or after the running one. After a failure, it waits for the scheduled retry instead.
  func request(mayPostpone: Bool = false) {
    guard !lane.isClosed else { return }
    if !mayPostpone {
      if postponed == nil { isUrgent = true } else { runPostponed() }
    }
    if isRunning {
      isRequested = true
    } else if !isFailing || timer == nil {
      start()
    }
  }

  /// Hands a postponed checkpoint to the checkpoint executor now, if there is one.
  func runPostponed() {
    guard let (job, timer) = postponed.take() else { return }
    timer.cancel()
    lane.context.checkpointExecutor.execute(job)
  }

  /// Starts the checkpoint that was requested while a backup had paused them, if any.
  func resume() {
    guard isRequested, !isRunning else { return }
    isRequested = false
    request()
  }

  /// Called when the log starts a new file. A checkpoint opens a file per shard, so with many shards it waits until
  /// half of the log is sealed. With few shards it runs for each file, which keeps the log and each write burst small.
  func requestIfEnoughFilesAreSealed() {
    let sealed = lane.log.files.count { $0.state != .free && $0.state != .active }
    let enough = dirty.count <= Self.fewShards ? 1 : max(1, lane.options.walFilesPerLane / 2)
    if sealed >= enough { request() }
  }

  /// Starts a checkpoint even if a retry is scheduled. Does nothing if there is nothing to write.
  func start() {
    assert(!isRunning, "a checkpoint is already running")
    guard !lane.backup.pausesCheckpoints else {
      isRequested = true
      return
    }
    timer?.cancel()
    timer = nil
    let mayPostpone = !isUrgent && !isFailing && !lane.space.isFull && !lane.isClosing
    isUrgent = false
    let (checkpointer, time) = (lane.context.checkpointer, lane.context.time)
    let work: @Sendable () throws(CheckpointerFailure) -> CheckpointOutcome
    if let unrecorded = attempt?.unrecorded {
      // On a full disk, recording may need the space of shards removed since. A backup still needs their files.
      let deleted = lane.space.isFull && lane.backup.retained == nil ? removed.map(\.id) : []
      work = { () throws(CheckpointerFailure) in
        checkpointer.deleteFiles(of: deleted)
        return try checkpointer.record(unrecorded)
      }
    } else if let plan = makePlan() {
      work = { () throws(CheckpointerFailure) in try checkpointer.run(plan) }
    } else {
      return
    }
    isRunning = true
    let job: @Sendable () -> Void = { [lane = lane.confined] in
      let start = time.monotonic
      let result = Result(catching: work)
      let elapsed = time.monotonic - start
      lane.executor.execute { lane.value.checkpoints.completed(result, elapsed) }
    }
    if mayPostpone, hasManyShortLivedShards {
      postpone(job)
    } else {
      lane.context.checkpointExecutor.execute(job)
    }
  }

  /// Whether the planned checkpoint writes many shards, and many others were removed before they had a segment.
  private var hasManyShortLivedShards: Bool {
    guard let attempt, attempt.shards.count > Self.fewShards else { return false }
    return attempt.removedShards.count(where: \.segments.isEmpty) > Self.fewShards
  }

  private func postpone(_ job: @escaping @Sendable () -> Void) {
    // The next checkpoint is planned as soon as this one ends, so that the log holds no more than two delays of frames.
    isRequested = true
    let confined = lane.confined
    let timer = lane.executor.schedule(after: lane.options.checkpointDelay) {
      confined.value.checkpoints.runPostponed()
    }
    postponed = (job, timer)
  }

  /// Plans a checkpoint of everything that is committed but not yet in segments. Returns nil if there is nothing.
  private func makePlan() -> CheckpointPlan? {
    // A removed shard's files are deleted only once none of its frames is queued.
    let removing = removed.filter { $0.queued == 0 }
    removed.removeAll { $0.queued == 0 }
    let shards = dirty.filter { !$0.isRemoved }
    dirty = []
    let log = lane.log
    guard !shards.isEmpty || !removing.isEmpty || log.durable > log.checkpointed else { return nil }
    var plan = CheckpointPlan(logSequence: log.durable, log: log.reader, now: lane.context.time.now)
    plan.pacer = lane.context.pacer
    plan.retained = lane.backup.retained
    plan.removedShards = removing.map(\.id)
    for shard in shards {
      shard.isDirty = false
      plan.shards.append(shard.beginFlush(lane.options))
    }
    attempt = Attempt(
      shards: shards, removedShards: removing, removedSegments: plan.shards.map(\.removed),
      logEnd: log.end, obsolete: plan.obsolete)
    return plan
  }

  private func completed(
    _ result: Result<CheckpointOutcome, CheckpointerFailure>, _ elapsed: Duration
  ) {
    guard let attempt else { preconditionFailure("no checkpoint was running") }
    isRunning = false
    counters.checkpointNanoseconds.add(Int(elapsed.nanoseconds))
    switch result {
    case .success(let outcome):
      let event = failures.succeeded(at: lane.context.time.monotonic)
      counters.checkpointsFailing.set(0)
      counters.checkpointFailuresPersist.set(0)
      if let event { lane.context.notify(.checkpoints(event)) }
      apply(outcome, of: attempt)
      lane.space.checkpointMeasured(freeBytes: outcome.freeBytes)
    case .failure(.files(let error)):
      for shard in attempt.shards {
        shard.undoFlush()
        addDirty(shard)
      }
      removed = attempt.removedShards + removed
      self.attempt = nil
      failed(error, isFull: error == .full)
    case .failure(.record(let error, let outcome)):
      self.attempt?.unrecorded = outcome
      failed(
        .device("lanes/\(lane.context.number)/checkpoint.db: \(error)"),
        isFull: outcome.freeBytes < lane.context.reserveBytes)
    }
    counters.isStuck.set(lane.committer.isStalled && isFailing ? 1 : 0)
    lane.backup.checkpointEnded()
    lane.scrubber.advance()
    let again = isRequested && !isFailing
    isRequested = false
    if again {
      start()
    } else if isFailing || hasWork {
      schedule()
    }
    if !isFailing { lane.committer.resumeIfStalled() }
    lane.continueClosing()
    checkInvariants()
  }

  private func failed(_ error: LogError, isFull: Bool) {
    let now = lane.context.time.monotonic
    let event = failures.failed(error, at: now)
    let reason = error.reason
    counters.failedCheckpoints.add(1)
    counters.checkpointsFailing.set(1)
    counters.lastCheckpointFailure.withLock { $0 = reason }
    if failures.isPersistent(at: now) { counters.checkpointFailuresPersist.set(1) }
    if let event { lane.context.notify(.checkpoints(event)) }
    if isFull { lane.space.markFull() }
    // Frames that wait for log space would wait indefinitely. None of them was written, so they can be rejected.
    let committer = lane.committer
    guard committer.isStalled, !committer.isCommitting, committer.hasStagedFrames else { return }
    if lane.filePool.needsEmergencyFile { return lane.filePool.prepareSpareFile() }
    committer.dropStaged(
      isFull
        ? .full : .device("the write-ahead log is full because checkpoints are failing: \(reason)"))
  }

  private func apply(_ outcome: CheckpointOutcome, of attempt: Attempt) {
    counters.checkpoints.add(1)
    counters.checkpointBytes.add(outcome.bytesWritten)
    lane.backup.exclude(newSegments: outcome.createdPaths)
    for (index, shard) in attempt.shards.enumerated() {
      let removed = attempt.removedSegments[index]
      shard.endFlush(written: outcome.written[index], removed: removed)
      if outcome.stamped[index] { shard.hasStoredStamps = true }
      for segment in removed + shard.trimmedSegments { lane.context.segmentReader.forget(segment) }
      if !shard.trimmedSegments.isEmpty { markDirty(shard) }
    }
    self.attempt = nil
    lane.log.checkpointed(upTo: outcome.change.logSequence)
    lane.filePool.removeSpareFiles()
    lane.eraser.advance()
    // The checkpoint has read and verified everything in the log that is still needed.
    let logPrefix = "\(LaneFiles.directory(lane.context.number))/wal-"
    lane.context.corruption.forget { $0.file.hasPrefix(logPrefix) }
    lane.reader.evictGroups(before: attempt.logEnd)
    counters.logBytesInUse.set(lane.log.bytesInUse)
  }

  private func checkInvariants() {
    guard Invariants.isEnabled else { return }
    lane.log.checkInvariants()
    precondition((attempt != nil) == (isRunning || attempt?.unrecorded != nil), "a plan was lost")
    precondition(postponed == nil || isRunning, "a postponed checkpoint must count as running")
    precondition(dirty.allSatisfy(\.isDirty) && removed.allSatisfy(\.isRemoved), "a flag is wrong")
    precondition(Set(dirty.map(ObjectIdentifier.init)).count == dirty.count, "listed twice")
  }
}
