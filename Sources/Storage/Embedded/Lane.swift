// A lane: the shards that share a write-ahead log, and how their frames are queued for it.
//
// Everything here belongs to the lane's executor. What blocks is sent to the committer, the checkpointer and the
// readers, and comes back as a job.
import NIOCore
import Synchronization
import Wire

final class Lane {
  /// What a lane is given.
  struct Parts {
    var number: Int
    var salt: UInt64
    var options: StoreOptions
    var disk: any Disk
    var time: any TimeSource
    var executor: any Executor
    var committer: any Executor
    var checkpointExecutor: any Executor
    var checkpointer: Checkpointer
    var reader: SegmentReader
    var readers: [any Executor]
    /// What is to stay free on the disk.
    var reserveBytes: Int
    var corruption: CorruptionLog
    /// Called on the lane's executor.
    var news: @Sendable (StoreNews) -> Void
  }

  let parts: Parts
  let counters = LaneCounters()
  var options: StoreOptions { parts.options }
  var executor: any Executor { parts.executor }

  // Shards. Never walked in dictionary order where anything is written.
  var shards: [ShardID: ShardLog] = [:]
  /// Shards that a checkpoint has something to say about, in the order in which they changed.
  var dirty: [ShardLog] = []
  /// Shards whose files and rows are to go.
  var removed: [ShardLog] = []

  // Staging.
  var staged: [Frame] = []
  var stagedShards: [ShardLog] = []
  var stagedBytes = 0
  var flight: Flight?
  var isFlushQueued = false
  /// Shards whose clients wait to hear of refused frames.
  var refused: [ShardLog] = []

  // The log.
  var log: LaneLog
  var cache: GroupCache
  /// Nothing can be committed until a checkpoint or a new file makes room.
  var isStalled = false
  var isFull = false

  // Checkpoints.
  var checkpointing: Checkpointing
  /// When a failed commit was last told of.
  var failureTold: Duration?

  var backup = BackupState()
  var erasure = Erasure()

  // The end.
  var closing = Closing()
  var isClosed = false
  var isClosing: Bool { closing.reply != nil || isClosed }

  init(_ parts: Parts, log: LaneLog) {
    self.parts = parts
    self.log = log
    checkpointing = Checkpointing(trouble: CheckpointTrouble(lane: parts.number))
    cache = GroupCache(bytesMax: parts.options.cacheBytes)
  }

  /// For jobs that come back from elsewhere.
  var confined: Confined<Lane> { Confined(self, to: parts.executor) }

  /// Takes over what recovery found; called once, as the first job.
  func start() {
    prepareSpareFile()
    let mayGrow = log.files.count < options.walFilesPerLane
    if log.free == nil, log.active == nil || !mayGrow { requestCheckpoint() }
    if !dirty.isEmpty || !removed.isEmpty { armCheckpoint() }
    // The previous process may have stopped before it erased the records of a deleted shard.
    scheduleErasure()
    guard isFull else { return }
    parts.news(.full(lane: parts.number))
    removeSpareFiles()
    watchSpace()
  }

  // MARK: Owners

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
      // Frames carry their epoch, so the first one says it durably; without any, the next checkpoint does.
      shard.epoch = epoch
      markDirty(shard)
    }
    guard shard.queued == 0, shard.refusal == nil else {
      // The former owner's frames are settled first; it can queue no more.
      shard.whenSettled.append { [unowned self] in
        open(id, epoch: epoch, client: client, reply: reply)
      }
      return
    }
    if let former = shard.client, former !== client {
      former.log(id, undecided: .fenced(by: epoch))
    }
    shard.client = client
    recall(shard, reply)
  }

  /// Hands over the shard with its stamps: those in the checkpoint store, then those in the log.
  private func recall(
    _ shard: ShardLog, _ reply: @escaping @Sendable (Result<ShardRecovery, LogError>) -> Void
  ) {
    let stamped = shard.stamped
    let summary = shard.summary
    let lastTimestamp = shard.lastTimestamp
    guard shard.hasStoredStamps || !stamped.isEmpty else {
      let recovery = ShardRecovery(summary: summary, lastTimestamp: lastTimestamp, stamps: [])
      return executor.execute { reply(.success(recovery)) }
    }
    let id = shard.id
    let firstInLog = stamped.first?.base
    let reader = log.pin()
    let store = parts.checkpointer.store
    let lane = confined
    parts.checkpointExecutor.execute {
      let result: Result<ShardRecovery, LogError>
      do throws(LogError) {
        let stored: [StampedRange]
        do { stored = try store.stamps(of: id) } catch { throw .device("\(error)") }
        // A checkpoint may have stored meanwhile what the log has as well.
        let older = firstInLog.map { first in stored.filter { $0.offsets.lowerBound < first } }
        result = .success(
          ShardRecovery(
            summary: summary, lastTimestamp: lastTimestamp,
            stamps: (older ?? stored) + (try reader.stamps(stamped))))
      } catch {
        result = .failure(error)
      }
      lane.executor.execute {
        lane.value.unpin(reader)
        if case .failure(let error) = result {
          lane.value.report(error, reading: id, at: summary.tail)
        }
        reply(result)
      }
    }
  }

  func remove(_ id: ShardID) {
    guard let shard = shards.removeValue(forKey: id) else { return }
    counters.shards.set(shards.count)
    shard.isRemoved = true
    shard.client = nil
    shard.refusal = nil
    for segment in shard.segments + shard.doomed { parts.reader.forget(segment) }
    removed.append(shard)
    armCheckpoint()
    checkpointNowIfSpaceIsLow()
    scheduleErasure()
    parts.corruption.forget { $0.shard == id }
  }

  // MARK: Queueing

  func append(_ frame: Frame) {
    guard let shard = shards[frame.shard] else {
      preconditionFailure("shard \(frame.shard) was not opened")
    }
    // Frames behind a dropped one are dropped with it; frames of a former owner, who was told, as well.
    guard shard.refusal == nil, frame.epoch >= shard.epoch else { return }
    precondition(frame.epoch == shard.epoch, "the owner of \(shard.epoch) wrote \(frame.epoch)")
    precondition(frame.kind == .records && frame.byteCount <= options.frameBytesMax)
    precondition(
      frame.baseOffset == shard.stagedTail,
      "shard \(shard.id): frame at \(frame.baseOffset), tail \(shard.stagedTail)")
    if isClosing { return refuse(shard, .gone) }
    if isFull { return refuse(shard, .full) }
    shard.stagedTail = frame.endOffset
    shard.stagedTimestamp = frame.timestamp
    stage(frame, of: shard)
  }

  /// Trims are taken while the disk is full: they are the way out.
  func trim(_ id: ShardID, before: Offset, epoch: Epoch) {
    guard let shard = shards[id] else { preconditionFailure("shard \(id) was not opened") }
    precondition(before <= shard.tail, "shard \(id): trim to \(before), tail \(shard.tail)")
    guard shard.refusal == nil, epoch >= shard.epoch else { return }
    if isClosing { return refuse(shard, .gone) }
    let time = max(shard.stagedTimestamp, Timestamp(milliseconds: 0))
    stage(
      FrameDraft.control(.trim).seal(
        shard: id, baseOffset: before, epoch: epoch, timestamp: time), of: shard)
  }

  func room() -> Int {
    if isFull { return max(1, options.stagedBytesMax - stagedBytes) }
    // A full log that is being emptied is a matter of moments; one that cannot be emptied is not.
    let isStuck = isStalled && checkpointing.hasFailed
    return isStuck ? min(0, -stagedBytes) : options.stagedBytesMax - stagedBytes
  }

  private func stage(_ frame: Frame, of shard: ShardLog) {
    shard.queued += 1
    staged.append(frame)
    stagedShards.append(shard)
    stagedBytes += frame.byteCount
    if flight == nil { queueFlush() }
  }

  /// Once a tick: whatever comes in the same tick shares the commit.
  func queueFlush() {
    guard !isFlushQueued else { return }
    isFlushQueued = true
    let lane = confined
    executor.execute { lane.value.flush() }
  }

  private func flush() {
    isFlushQueued = false
    startCommit()
    tellRefusals()
    goOnClosing()
  }

  // MARK: Refusals

  /// Drops a frame, and all that follow it until the client has heard.
  func refuse(_ shard: ShardLog, _ error: LogError) {
    shard.refusal = error
    guard shard.queued == 0 else { return }  // told when what is before it is settled
    refused.append(shard)
    queueFlush()
  }

  private func tellRefusals() {
    let shards = refused
    refused = []
    for shard in shards { settle(shard) }
  }

  /// Tells what is left to tell when nothing of the shard is queued any more.
  func settle(_ shard: ShardLog) {
    guard shard.queued == 0 else { return }
    if let refusal = shard.refusal {
      shard.refusal = nil
      shard.unwind()
      shard.client?.log(shard.id, undecided: refusal)
    }
    guard !shard.whenSettled.isEmpty, shard.queued == 0, shard.refusal == nil else { return }
    let waiting = shard.whenSettled
    shard.whenSettled = []
    for job in waiting { job() }
  }
}

// MARK: - Commits
//
// Group commit: what is staged goes to the log in one write and one sync, and then takes effect all at once.

extension Lane {
  /// The group on its way to disk.
  struct Flight {
    var frames: [Frame]
    var shards: [ShardLog]
    var bytes: Int
    var start: WALAddress
    /// Of the file it goes to: files come and go while it is on its way, so their places in the list move.
    var slot: Int
  }

  /// How a commit went, as the committer tells it.
  enum CommitResult: Sendable {
    /// The group as it was written, for readers near the tail.
    case durable(ByteBuffer)
    case notWritten(DiskError)
    case notSynced(DiskError)
  }

  /// Sends what is staged to disk, unless a group is on its way already.
  func startCommit() {
    guard flight == nil, !isClosed, !backup.isHalted else { return }
    let block = options.walBlockBytes
    guard let first = staged.first else {
      // Those who waited for room were told that there is none.
      if isStalled, log.hasRoom(forGroupOf: block) { stall(false) }
      return
    }
    let least = GroupHeader.groupBytes(payloadBytes: first.byteCount, block: block)
    guard let file = log.file(forGroupOf: least) else {
      stall(true)
      makeRoom()
      return
    }
    stall(false)
    let position = log.files[file].position
    if position == 0 { beganFile() }
    let payloadMax = min(options.groupBytesMax, log.fileBytes - position - block)
    let (frames, shards, bytes) = dequeueStaged(bytesMax: payloadMax)
    let header = GroupHeader(
      generation: log.files[file].generation, sequence: log.nextSequence, payloadBytes: bytes,
      frameCount: frames.count, lane: parts.number)
    flight = Flight(
      frames: frames, shards: shards, bytes: bytes,
      start: WALAddress(generation: header.generation, position: position),
      slot: log.files[file].slot)
    let (handle, salt, time) = (log.files[file].handle, parts.salt, parts.time)
    let lane = confined
    // Only trims are accepted while the disk is full, and only an emergency file needs space for them.
    let reserve = isFull && log.files[file].isEmergency ? options.emergencyReserve : nil
    parts.committer.execute {
      let start = time.monotonic
      let result = Self.write(header, frames, to: handle.file, at: position, block, salt, reserve)
      let spent = time.monotonic - start
      lane.executor.execute { lane.value.landed(result, spent) }
    }
  }

  private func stall(_ stalled: Bool) {
    isStalled = stalled
    counters.isStuck.set(stalled && checkpointing.hasFailed ? 1 : 0)
  }

  /// Blocks; on the committer.
  private static func write(
    _ header: GroupHeader, _ frames: [Frame], to file: any DiskFile, at position: Int,
    _ block: Int, _ salt: UInt64, _ reserve: DiskReserve?
  ) -> CommitResult {
    let group = header.group(of: frames.lazy.map(\.bytes), block: block, salt: salt)
    do throws(DiskError) {
      try reserve.writeFile { () throws(DiskError) in try file.write([group], at: position) }
    } catch {
      return .notWritten(error)
    }
    do throws(DiskError) {
      try file.sync()
    } catch {
      return .notSynced(error)
    }
    return .durable(group)
  }

  /// At least the first frame; more as long as they fit.
  private func dequeueStaged(bytesMax: Int) -> ([Frame], [ShardLog], Int) {
    var count = 1
    var bytes = staged[0].byteCount
    while count < staged.count, bytes + staged[count].byteCount <= bytesMax {
      bytes += staged[count].byteCount
      count += 1
    }
    defer { counters.stagedBytes.set(stagedBytes) }
    if count == staged.count {
      let taken = (staged, stagedShards)
      staged = []
      stagedShards = []
      staged.reserveCapacity(count)
      stagedShards.reserveCapacity(count)
      return (taken.0, taken.1, bytes)
    }
    defer {
      staged.removeFirst(count)
      stagedShards.removeFirst(count)
    }
    return (Array(staged[..<count]), Array(stagedShards[..<count]), bytes)
  }

  private func landed(_ result: CommitResult, _ spent: Duration) {
    guard let flight else { preconditionFailure("a commit came back twice") }
    self.flight = nil
    stagedBytes -= flight.bytes
    counters.stagedBytes.set(stagedBytes)
    counters.commitNanoseconds.add(Int(spent.nanoseconds))
    counters.commitLatency.withLock { $0.record(spent) }
    switch result {
    case .durable(let group): committed(flight, group)
    case .notWritten(let error):
      // A group cut short has no trailer: recovery will not find it.
      failed(flight, error.kind == .full ? .full : LogError(error), isFull: error.kind == .full)
    case .notSynced(let error):
      let reason = "\(error.operation) \(error.path): errno \(error.code)"
      failed(flight, .device(reason), isFull: error.kind == .full)
    }
    if self.flight == nil { tellQuiet(true) }
    goOnClosing()
  }

  // MARK: Success

  private func committed(_ flight: Flight, _ group: ByteBuffer) {
    counters.commits.add(1)
    counters.frames.add(flight.frames.count)
    counters.bytes.add(flight.bytes)
    log.committed(bytes: group.readableBytes, slot: flight.slot)
    counters.logBytesInUse.set(log.bytesInUse)
    cache.insert(group, at: flight.start)
    counters.cachedBytes.set(cache.byteCount)
    var address = flight.start + GroupHeader.bytes
    var touched: [ShardLog] = []
    for (frame, shard) in zip(flight.frames, flight.shards) {
      if !shard.isTouched {
        shard.isTouched = true
        shard.delivery.reserveCapacity(min(shard.queued, flight.frames.count))
        touched.append(shard)
      }
      apply(frame, to: shard, at: address)
      address = address + frame.byteCount
    }
    if erasure.sealsAfterCommit { sealForErasure() }
    // The next group is on its way while clients answer for this one.
    startCommit()
    for shard in touched { deliver(shard) }
  }

  private func apply(_ frame: Frame, to shard: ShardLog, at address: WALAddress) {
    shard.queued -= 1
    guard !shard.isRemoved else { return }
    switch frame.kind {
    case .records:
      shard.commitRecords(
        FrameEntry(
          base: frame.baseOffset, timestamp: frame.timestamp, flags: frame.flags,
          address: address, byteCount: frame.byteCount), end: frame.endOffset)
      shard.delivery.append(frame)
    case .trim:
      forgetTrimmed(shard) { shard.commitTrim(before: frame.baseOffset) }
      shard.isTrimmedNow = true
    case .epoch:
      preconditionFailure("this store writes no epoch frames")
    }
    markDirty(shard)
  }

  private func forgetTrimmed(_ shard: ShardLog, _ trim: () -> Void) {
    let (before, earliest) = (shard.doomed.count, shard.earliest)
    trim()
    guard shard.earliest > earliest else { return }
    for segment in shard.doomed[before...] { parts.reader.forget(segment) }
    if shard.doomed.count > before { checkpointNowIfSpaceIsLow() }
    scheduleErasure(delayFactor: Self.trimErasureDelayFactor)
    parts.corruption.forget { $0.shard == shard.id && $0.offset < shard.earliest }
  }

  private func deliver(_ shard: ShardLog) {
    shard.isTouched = false
    let frames = shard.delivery
    shard.delivery = []
    let isTrimmed = shard.isTrimmedNow
    shard.isTrimmedNow = false
    if !frames.isEmpty { shard.client?.log(shard.id, committed: frames) }
    if isTrimmed {
      shard.client?.log(shard.id, trimmed: shard.earliest, bytes: shard.bytes)
    }
    settle(shard)
  }

  // MARK: Failure

  /// Nobody knows what became of the group, and what was staged behind it continues offsets that may not exist.
  private func failed(_ flight: Flight, _ error: LogError, isFull: Bool) {
    counters.failedCommits.add(1)
    let now = parts.time.monotonic
    if !isFull, failureTold.map({ now - $0 >= CheckpointTrouble.toldAnewAfter }) ?? true {
      failureTold = now
      parts.news(.commitFailed(lane: parts.number, error))
    }
    log.abandonActive()
    if isFull { becomeFull() }
    staged = flight.frames + staged
    stagedShards = flight.shards + stagedShards
    dropStaged(error)
    // The former file waits for a checkpoint now.
    requestCheckpoint()
  }

  /// Drops everything that is queued, and tells whom it concerns.
  func dropStaged(_ error: LogError) {
    var touched: [ShardLog] = []
    for shard in stagedShards where !shard.isTouched {
      shard.isTouched = true
      touched.append(shard)
    }
    staged = []
    stagedShards = []
    stagedBytes = 0
    counters.stagedBytes.set(0)
    for shard in touched {
      shard.isTouched = false
      shard.unwind()
      // One answer for all, also for what was refused behind it. Whoever hears it may append at once to a shard whose
      // owner has not heard yet, and so goes on behind what was dropped: that is dropped too.
      shard.refusal = error
    }
    for shard in touched {
      shard.refusal = nil
      shard.client?.log(shard.id, undecided: error)
      settle(shard)
    }
  }
}

// MARK: - Checkpoints
//
// When a lane's frames go into segments, and how log files and disk space come free again.

extension Lane {
  struct Checkpointing {
    var isRunning = false
    /// Another one is to follow the running one at once.
    var isWanted = false
    var timer: ScheduledJob?
    var spaceTimer: ScheduledJob?
    /// `checkpointNowIfSpaceIsLow` is waiting for the amount of free space.
    var isCheckingSpace = false
    /// The shards of the plan that is being carried out, and those it removes.
    var shards: [ShardLog] = []
    var removing: [ShardLog] = []
    var removedSegments: [[SegmentCheckpoint]] = []
    /// Where the log's next group was to go when the plan was made.
    var end = WALAddress(generation: 0, position: 0)
    /// Written, but maybe not recorded: to be recorded before anything else.
    var unrecorded: CheckpointOutcome?
    var trouble: CheckpointTrouble
    /// The last one failed.
    var hasFailed: Bool { trouble.isThere }
  }

  func markDirty(_ shard: ShardLog) {
    guard !shard.isDirty, !shard.isRemoved else { return }
    shard.isDirty = true
    dirty.append(shard)
    armCheckpoint()
  }

  /// Sees to a checkpoint after the usual delay.
  func armCheckpoint() {
    guard checkpointing.timer == nil, !checkpointing.isRunning, !isClosed else { return }
    // While the disk is full, what was trimmed or deleted should make room soon.
    let isUrgent = checkpointing.hasFailed || isFull
    let delay = isUrgent ? options.retryDelay : options.checkpointDelay
    let lane = confined
    checkpointing.timer = executor.schedule(after: delay) {
      lane.value.checkpointing.timer = nil
      lane.value.requestCheckpoint()
    }
  }

  func requestCheckpoint() {
    guard !isClosed else { return }
    if checkpointing.isRunning {
      checkpointing.isWanted = true
      return
    }
    // A disk that fails is not asked again and again: the next attempt has its time.
    let waitsAfterFailure = checkpointing.hasFailed && checkpointing.timer != nil
    if !waitsAfterFailure { startCheckpoint() }
  }

  func startCheckpoint() {
    guard !backup.holdsCheckpoints else {
      checkpointing.isWanted = true
      return
    }
    checkpointing.timer?.cancel()
    checkpointing.timer = nil
    let (checkpointer, time, lane) = (parts.checkpointer, parts.time, confined)
    let work: @Sendable () throws(CheckpointFailure) -> CheckpointOutcome
    if let unrecorded = checkpointing.unrecorded {
      // On a full disk, recording may need the space of shards removed since. A backup still needs their files.
      let deleted = isFull && backup.spared == nil ? removed.map(\.id) : []
      work = { () throws(CheckpointFailure) in
        checkpointer.deleteFiles(of: deleted)
        return try checkpointer.record(unrecorded)
      }
    } else if let plan = makePlan() {
      work = { () throws(CheckpointFailure) in try checkpointer.run(plan) }
    } else {
      return
    }
    checkpointing.isRunning = true
    inBackground {
      let start = time.monotonic
      let result: Result<CheckpointOutcome, CheckpointFailure>
      do throws(CheckpointFailure) {
        result = .success(try work())
      } catch {
        result = .failure(error)
      }
      let spent = time.monotonic - start
      lane.executor.execute { lane.value.checkpointed(result, spent) }
    }
  }

  /// Appends come first where processors are short, unless that would end with a full log: with the tenth of a core
  /// that is left then, a checkpoint of thousands of shards takes half a minute.
  private func inBackground(_ job: @escaping @Sendable () -> Void) {
    let shards = max(dirty.count, checkpointing.shards.count + checkpointing.removing.count)
    if shards <= Self.fewShards, log.bytesInUse <= options.walFilesPerLane * log.fileBytes / 2 {
      parts.checkpointExecutor.executeGivingWay(job)
    } else {
      parts.checkpointExecutor.execute(job)
    }
  }

  /// Everything committed so far that is not in segments; nil if that is nothing.
  func makePlan() -> CheckpointPlan? {
    // Frames of a removed shard may still be on their way; its files go when none can follow.
    checkpointing.removing = removed.filter { $0.queued == 0 }
    removed.removeAll { $0.queued == 0 }
    checkpointing.shards = dirty.filter { !$0.isRemoved }
    dirty = []
    guard
      !checkpointing.shards.isEmpty || !checkpointing.removing.isEmpty
        || log.durable > log.checkpointed
    else { return nil }
    var plan = CheckpointPlan(logSequence: log.durable, log: log.reader, now: parts.time.now)
    plan.spared = backup.spared
    plan.removedShards = checkpointing.removing.map(\.id)
    for shard in checkpointing.shards {
      shard.isDirty = false
      plan.shards.append(shard.beginFlush(options))
    }
    checkpointing.removedSegments = plan.shards.map(\.removed)
    checkpointing.end = log.end
    return plan
  }

  private func checkpointed(
    _ result: Result<CheckpointOutcome, CheckpointFailure>, _ spent: Duration
  ) {
    checkpointing.isRunning = false
    counters.checkpointNanoseconds.add(Int(spent.nanoseconds))
    switch result {
    case .success(let outcome):
      endTrouble()
      adopt(outcome)
      counters.freeBytes.set(outcome.freeBytes)
      // Before anybody is refused for what is kept for a backup.
      if outcome.freeBytes < parts.reserveBytes / 4 * 5 { backup.spared?.use.giveUp() }
      if outcome.freeBytes < parts.reserveBytes {
        // Spare log files go before anybody is refused: else there would be room again a moment later.
        let spare = log.spareBytes
        removeSpareFiles(isShort: true)
        if outcome.freeBytes + spare < parts.reserveBytes { becomeFull() }
      }
    case .failure(.files(let error)):
      undoPlan()
      failedCheckpoint(error, isFull: error == .full)
    case .failure(.record(let error, let outcome)):
      checkpointing.unrecorded = outcome
      failedCheckpoint(
        .device("lanes/\(parts.number)/checkpoint.db: \(error)"),
        isFull: outcome.freeBytes < parts.reserveBytes)
    }
    counters.isStuck.set(isStalled && checkpointing.hasFailed ? 1 : 0)
    let waiting = backup.whenCheckpointed
    backup.whenCheckpointed = []
    for reply in waiting { reply() }
    let again = checkpointing.isWanted && !checkpointing.hasFailed
    checkpointing.isWanted = false
    if again {
      startCheckpoint()
    } else if checkpointing.hasFailed || !dirty.isEmpty || !removed.isEmpty {
      armCheckpoint()
    }
    if isStalled, !checkpointing.hasFailed { startCommit() }
    goOnClosing()
  }

  private func failedCheckpoint(_ error: LogError, isFull: Bool) {
    let now = parts.time.monotonic
    let news = checkpointing.trouble.failed(error, at: now)
    let reason = error.reason
    counters.failedCheckpoints.add(1)
    counters.checkpointsFail.set(1)
    counters.lastCheckpointFailure.withLock { $0 = reason }
    if checkpointing.trouble.goesOn(at: now) { counters.checkpointsGoOnFailing.set(1) }
    if let news { parts.news(.checkpoints(news)) }
    if isFull { becomeFull() }
    // Whoever waits for room in the log would wait for ever: none of it was written.
    guard isStalled, flight == nil, !staged.isEmpty else { return }
    if needsEmergencyFile { return prepareSpareFile() }
    dropStaged(
      isFull
        ? .full : .device("the write-ahead log is full because checkpoints are failing: \(reason)"))
  }

  private func endTrouble() {
    let news = checkpointing.trouble.succeeded(at: parts.time.monotonic)
    counters.checkpointsFail.set(0)
    counters.checkpointsGoOnFailing.set(0)
    if let news { parts.news(.checkpoints(news)) }
  }

  /// The plan was carried out and recorded.
  func adopt(_ outcome: CheckpointOutcome) {
    counters.checkpoints.add(1)
    counters.checkpointBytes.add(outcome.bytesWritten)
    checkpointing.unrecorded = nil
    backup.spared?.younger.formUnion(outcome.begun)
    for (index, shard) in checkpointing.shards.enumerated() {
      let removed = checkpointing.removedSegments[index]
      shard.endFlush(written: outcome.written[index], removed: removed)
      if outcome.stamped[index] { shard.hasStoredStamps = true }
      for segment in removed + shard.doomed { parts.reader.forget(segment) }
      if !shard.doomed.isEmpty { markDirty(shard) }
    }
    checkpointing.shards = []
    checkpointing.removing = []
    checkpointing.removedSegments = []
    log.checkpointed(upTo: outcome.change.logSequence)
    removeSpareFiles()
    continueErasure()
    // The checkpoint has read and verified everything in the log that is still needed.
    parts.corruption.forget { $0.file.hasPrefix("\(LaneFiles.directory(parts.number))/wal-") }
    cache.drop(before: checkpointing.end)
    counters.logBytesInUse.set(log.bytesInUse)
    counters.cachedBytes.set(cache.byteCount)
  }

  private func undoPlan() {
    for shard in checkpointing.shards {
      shard.undoFlush()
      if !shard.isRemoved, !shard.isDirty {
        shard.isDirty = true
        dirty.append(shard)
      }
    }
    removed = checkpointing.removing + removed
    checkpointing.shards = []
    checkpointing.removing = []
    checkpointing.removedSegments = []
  }

  // MARK: Log files

  /// The log is full: a checkpoint frees files, or another one is made.
  func makeRoom() {
    prepareSpareFile()
    requestCheckpoint()
  }

  /// Of so few shards a checkpoint is as cheap as it gets.
  private static let fewShards = 64

  /// A file was begun: the next one is made in good time, and there is a checkpoint. Each opens a file for every shard
  /// it finds records of. So with thousands of shards few and large ones pay, once half of the log waits, while the
  /// other half takes what comes meanwhile. With few shards each file is emptied at once: a log of three or four files
  /// does, and the disk gets less in one go.
  func beganFile() {
    prepareSpareFile()
    let sealed = log.files.count { $0.state != .free && $0.state != .active }
    let enough = dirty.count <= Self.fewShards ? 1 : max(1, options.walFilesPerLane / 2)
    if sealed >= enough { requestCheckpoint() }
  }

  /// Whether trims wait for room in the log that no checkpoint can make, because the disk is full. The limit on
  /// emergency files matters only on a failing disk, where each failed commit ends a file.
  private var needsEmergencyFile: Bool {
    isFull && isStalled && !staged.isEmpty && staged.allSatisfy { $0.kind == .trim }
      && log.files.count(where: \.isEmergency) < options.walFilesPerLane
  }

  func prepareSpareFile() {
    guard log.free == nil, !log.isMakingFile, !isClosing else { return }
    let isEmergency = needsEmergencyFile
    guard isEmergency || log.files.count < options.walFilesPerLane else { return }
    log.isMakingFile = true
    let (slot, options) = (log.unusedSlot, options)
    let (disk, number, bytes, lane) = (parts.disk, parts.number, log.fileBytes, confined)
    inBackground {
      let result: Result<SharedFile, DiskError>
      do throws(DiskError) {
        result = .success(
          isEmergency
            ? try LaneLog.makeEmergencyFile(disk, lane: number, slot: slot, options)
            : try LaneLog.makeFile(disk, lane: number, slot: slot, bytes: bytes))
      } catch {
        result = .failure(error)
      }
      lane.executor.execute { lane.value.madeFile(slot, result, isEmergency: isEmergency) }
    }
  }

  private func madeFile(_ slot: Int, _ result: Result<SharedFile, DiskError>, isEmergency: Bool) {
    log.isMakingFile = false
    switch result {
    case .success(let file):
      log.addFile(lane: parts.number, slot: slot, file, isEmergency: isEmergency)
      counters.logFiles.set(log.files.count)
    case .failure(let error):
      // The files that there are must do; the next one that is begun asks again.
      if error.kind == .full { becomeFull() }
      if isEmergency, isStalled, flight == nil { dropStaged(LogError(error)) }
    }
    if isStalled { startCommit() }
    goOnClosing()
  }

  /// Removes free files of another size than the options ask for, and those that are too many: a start with a full log
  /// makes one more than it may have, and on a full disk all but the next one are space that records need.
  func removeSpareFiles(isShort: Bool = false) {
    let idle = log.files.filter { $0.state == .free && $0.pins == 0 }
    let odd = idle.filter(\.isOdd)
    let usual = idle.filter { !$0.isOdd }
    let surplus = log.files.count - odd.count - options.walFilesPerLane
    let files = odd + usual.prefix(max(0, isFull || isShort ? usual.count - 1 : surplus))
    guard !files.isEmpty else { return }
    log.files.removeAll { file in files.contains { $0.slot == file.slot } }
    counters.logFiles.set(log.files.count)
    let (disk, number, lane) = (parts.disk, parts.number, confined)
    parts.checkpointExecutor.execute {
      // If one stays, the next start finds it and tries again.
      let slots = files.map(\.slot)
      if (try? LogFileList.forget(slots, disk, lane: number)) != nil {
        for file in files { try? disk.remove(file.path) }
      }
      lane.executor.execute { lane.value.prepareSpareFile() }
    }
  }

  func unpin(_ reader: WALReader) {
    log.unpin(reader)
    if isStalled { startCommit() }
  }

  // MARK: Disk space

  func becomeFull() {
    guard !isFull else { return }
    isFull = true
    counters.isFull.set(1)
    parts.news(.full(lane: parts.number))
    backup.spared?.use.giveUp()
    removeSpareFiles()
    watchSpace()
  }

  /// Skips the usual checkpoint delay if files are waiting to be deleted and space is low. An idle lane does not notice
  /// by itself that another program has filled the disk.
  private func checkpointNowIfSpaceIsLow() {
    guard !checkpointing.isCheckingSpace, !isClosing else { return }
    checkpointing.isCheckingSpace = true
    let (disk, reserveBytes, lane) = (parts.disk, parts.reserveBytes, confined)
    parts.checkpointExecutor.execute {
      let isLow = ((try? disk.freeBytes()) ?? .max) < reserveBytes
      lane.executor.execute {
        lane.value.checkpointing.isCheckingSpace = false
        if isLow, !lane.value.isClosing { lane.value.requestCheckpoint() }
      }
    }
  }

  /// Looks for free space from time to time until there is enough; trims and others make it.
  func watchSpace() {
    guard isFull, checkpointing.spaceTimer == nil, !isClosing else { return }
    let (disk, lane) = (parts.disk, confined)
    let (checkpointExecutor, reserve) = (parts.checkpointExecutor, options.emergencyReserve)
    checkpointing.spaceTimer = executor.schedule(after: options.retryDelay) {
      checkpointExecutor.execute {
        reserve?.refill()
        let free = (try? disk.freeBytes()) ?? 0
        lane.executor.execute { lane.value.sawSpace(free) }
      }
    }
  }

  private func sawSpace(_ freeBytes: Int) {
    checkpointing.spaceTimer = nil
    counters.freeBytes.set(freeBytes)
    // A little more than what makes it full, so that it does not go to and fro.
    guard freeBytes >= parts.reserveBytes + parts.reserveBytes / 8 else { return watchSpace() }
    isFull = false
    counters.isFull.set(0)
    parts.news(.room(lane: parts.number))
    prepareSpareFile()
    if !dirty.isEmpty || !removed.isEmpty { requestCheckpoint() }
    startCommit()
  }
}

// MARK: - Reads
//
// Reading a lane's shards: from memory if the frames are there, else from the log's files or from segments.

extension Lane {
  func read(
    _ id: ShardID, from: Offset, bytesMax: Int, on target: any Executor,
    reply: @escaping @Sendable (ReadOutcome) -> Void
  ) {
    switch place(of: from, in: id) {
    case .outcome(let outcome): target.execute { reply(outcome) }
    case .entries(let entries, let end):
      if let chunk = cache.chunk(entries, end: end, bytesMax: bytesMax) {
        counters.readsFromMemory.add(1)
        return target.execute { reply(.frames(chunk)) }
      }
      readLog(entries, of: id, bytesMax: bytesMax, on: target, reply: reply)
    case .segment(let segment):
      counters.readsFromSegments.add(1)
      let (reader, lane) = (parts.reader, confined)
      nextReader(segment.shard).execute {
        do throws(SegmentReadError) {
          let chunk = try reader.read(segment, from: from, bytesMax: bytesMax)
          target.execute { reply(.frames(chunk)) }
        } catch {
          lane.executor.execute {
            let outcome = lane.value.readFailed(error, in: segment, at: from)
            target.execute { reply(outcome) }
          }
        }
      }
    }
  }

  /// So many segments are looked through in one job of a reader, and no more once that took so long.
  private static let soughtMax = 64
  private static let soughtBytesMax = 16 << 20

  func seek(
    _ key: KeyDigest, in id: ShardID, from: Offset, on target: any Executor,
    reply: @escaping @Sendable (KeyRun) -> Void
  ) {
    let everything = KeyRun(offsets: from..<Offset(.max))
    guard !isClosed, let shard = shards[id], from >= shard.earliest,
      case let first = shard.segments.partitionIndex(where: { $0.endOffset > from }),
      first < shard.segments.count
    else { return target.execute { reply(everything) } }
    let segments = Array(shard.segments[first...].prefix(Self.soughtMax))
    let (last, reader) = (shard.segments.last!.baseOffset, parts.reader)
    nextReader(id).execute {
      var run = KeyRun(offsets: from..<from)
      for segment in segments where run.offsets.isEmpty && run.scannedBytes < Self.soughtBytesMax {
        let (next, scanned) = (run.offsets.upperBound, run.scannedBytes)
        do throws(SegmentReadError) {
          run = try reader.seek(
            key, in: segment, from: next, isClosed: segment.baseOffset != last)
          run.scannedBytes += scanned
        } catch {
          // Whoever reads there hears what is wrong.
          run = KeyRun(offsets: next..<segment.endOffset)
        }
      }
      let found = run
      target.execute { reply(found) }
    }
  }

  func find(
    _ time: Timestamp, in id: ShardID, on target: any Executor,
    reply: @escaping @Sendable (Result<Offset, LogError>) -> Void
  ) {
    find(TimeSearch(for: time, now: parts.time.now), from: .zero, in: id, on: target, reply: reply)
  }

  /// Continues `search` at `start`. Timestamps never decrease within a segment.
  private func find(
    _ search: TimeSearch, from start: Offset, in id: ShardID, on target: any Executor,
    reply: @escaping @Sendable (Result<Offset, LogError>) -> Void
  ) {
    guard !isClosed else { return target.execute { reply(.failure(.gone)) } }
    guard let shard = shards[id] else { return target.execute { reply(.success(.zero)) } }
    let (earliest, time) = (shard.earliest, search.time)
    let finish: @Sendable (Offset) -> Void = { offset in
      target.execute { reply(.success(max(offset, earliest))) }
    }
    var progress = search
    var spanning: SegmentCheckpoint?
    for segment in shard.segments where segment.endOffset > start {
      if let found = progress.visit(segment.baseOffset, stamped: segment.firstTimestamp) {
        return finish(found)
      }
      guard segment.firstTimestamp < time, segment.lastTimestamp >= time else { continue }
      spanning = segment
      break
    }
    guard let segment = spanning else {
      for entry in shard.flushing + shard.recent {
        if let found = progress.visit(entry.base, stamped: entry.timestamp) { return finish(found) }
      }
      return finish(progress.candidate ?? shard.tail)
    }
    let (reader, lane, before) = (parts.reader, confined, progress)
    nextReader(id).execute {
      do throws(SegmentReadError) {
        let frame = try reader.find(time, in: segment)
        var progress = before
        if let found = progress.visit(frame.offset, stamped: frame.timestamp) {
          return finish(found)
        }
        lane.executor.execute { [progress] in
          lane.value.find(progress, from: segment.endOffset, in: id, on: target, reply: reply)
        }
      } catch {
        lane.executor.execute {
          let last = Offset(segment.endOffset.rawValue - 1)
          if case .failed(let error) = lane.value.readFailed(error, in: segment, at: last) {
            target.execute { reply(.failure(error)) }
          } else {
            lane.value.find(time, in: id, on: target, reply: reply)
          }
        }
      }
    }
  }

  // MARK: Where records are

  private enum Place {
    case outcome(ReadOutcome)
    /// Not in segments; the last entry ends at `end`.
    case entries(ArraySlice<FrameEntry>, end: Offset)
    case segment(SegmentCheckpoint)
  }

  private func place(of from: Offset, in id: ShardID) -> Place {
    if isClosed { return .outcome(.failed(.gone)) }
    guard let shard = shards[id] else {
      return .outcome(from == .zero ? .atTail : .beyondTail(.zero))
    }
    if from > shard.tail { return .outcome(.beyondTail(shard.tail)) }
    if from == shard.tail { return .outcome(.atTail) }
    if from < shard.earliest { return .outcome(.trimmed(earliest: shard.earliest)) }
    if let first = shard.recent.first, from >= first.base {
      return .entries(Self.entries(shard.recent, from: from), end: shard.tail)
    }
    if let first = shard.flushing.first, from >= first.base {
      let end = shard.recent.first?.base ?? shard.tail
      return .entries(Self.entries(shard.flushing, from: from), end: end)
    }
    let index = shard.segments.partitionIndex { $0.endOffset > from }
    precondition(
      index < shard.segments.count && shard.segments[index].baseOffset <= from,
      "shard \(id): offset \(from) is nowhere")
    return .segment(shard.segments[index])
  }

  private static func entries(_ entries: [FrameEntry], from: Offset) -> ArraySlice<FrameEntry> {
    entries[(entries.partitionIndex { $0.base > from } - 1)...]
  }

  private func readLog(
    _ entries: ArraySlice<FrameEntry>, of id: ShardID, bytesMax: Int, on target: any Executor,
    reply: @escaping @Sendable (ReadOutcome) -> Void
  ) {
    counters.readsFromLog.add(1)
    var bytes = 0
    let wanted = entries.prefix { entry in
      defer { bytes += Int(entry.byteCount) }
      return bytes == 0 || bytes + Int(entry.byteCount) <= bytesMax
    }
    let reader = log.pin()
    let lane = confined
    nextReader(ShardID(UInt64(parts.number))).execute {
      let outcome: ReadOutcome
      do throws(LogError) {
        outcome = .frames(try reader.chunk(wanted))
      } catch {
        outcome = .failed(error)
      }
      lane.executor.execute {
        lane.value.unpin(reader)
        if case .failed(let error) = outcome {
          lane.value.report(error, reading: id, at: wanted.last!.base)
        }
      }
      target.execute { reply(outcome) }
    }
  }

  /// Reports any corruption, and returns the outcome for the reader.
  private func readFailed(
    _ error: SegmentReadError, in segment: SegmentCheckpoint, at offset: Offset
  )
    -> ReadOutcome
  {
    let outcome: ReadOutcome =
      switch error {
      case .failed(let error): .failed(error)
      case .gone: whyMissing(segment, offset)
      }
    if case .failed(let error) = outcome { report(error, reading: segment.shard, at: offset) }
    return outcome
  }

  /// What to say to one who wanted `from` of a segment whose file is not there.
  private func whyMissing(_ segment: SegmentCheckpoint, _ from: Offset) -> ReadOutcome {
    guard !isClosed, let shard = shards[segment.shard] else { return .failed(.gone) }
    if from < shard.earliest { return .trimmed(earliest: shard.earliest) }
    return .failed(
      .damaged(
        file: SegmentFiles.records(segment.shard, segment.baseOffset), position: 0,
        "the file is missing"))
  }

  /// A shard's reads follow one another, so that one who reads on finds the place where he stopped.
  private func nextReader(_ shard: ShardID) -> any Executor {
    parts.readers[Int(shard.rawValue / 7 % UInt64(parts.readers.count))]
  }
}

// MARK: The end

extension Lane {
  struct Closing {
    var reply: (@Sendable () -> Void)?
    var hasTriedCheckpoint = false
  }

  /// Commits what is queued, makes a last checkpoint and lets go of everything.
  func close(_ reply: @escaping @Sendable () -> Void) {
    precondition(!isClosing, "a store is closed once")
    leaveBackup()
    closing.reply = reply
    queueFlush()
  }

  func goOnClosing() {
    guard isClosing, !isClosed, !isFlushQueued else { return }
    if !staged.isEmpty { startCommit() }
    guard flight == nil, !checkpointing.isRunning, !log.isMakingFile else { return }
    if !staged.isEmpty {
      // The log is full and the checkpoint that should make room has failed.
      dropStaged(.device("the write-ahead log is full and its space cannot be reclaimed"))
    }
    if !closing.hasTriedCheckpoint {
      closing.hasTriedCheckpoint = true
      startCheckpoint()
      if checkpointing.isRunning { return }
    }
    isClosed = true
    checkpointing.timer?.cancel()
    checkpointing.spaceTimer?.cancel()
    erasure.next?.timer.cancel()
    erasure.stepTimer?.cancel()
    log.files = []
    let (store, reply) = (parts.checkpointer.store, closing.reply!)
    closing.reply = nil
    parts.checkpointExecutor.execute {
      store.close()
      reply()
    }
  }
}

// MARK: - Counters
//
// What a lane counts for /metrics; written on the lane, read from any thread.

final class LaneCounters: Sendable {
  let frames = Atomic<Int>(0)
  let bytes = Atomic<Int>(0)
  let commits = Atomic<Int>(0)
  let commitNanoseconds = Atomic<Int>(0)
  let commitLatency = Mutex(LatencyHistogram())
  let failedCommits = Atomic<Int>(0)
  let logBytesInUse = Atomic<Int>(0)
  let logFiles = Atomic<Int>(0)
  let stagedBytes = Atomic<Int>(0)
  let cachedBytes = Atomic<Int>(0)
  let checkpoints = Atomic<Int>(0)
  let checkpointNanoseconds = Atomic<Int>(0)
  let checkpointBytes = Atomic<Int>(0)
  let failedCheckpoints = Atomic<Int>(0)
  /// 1 while the last checkpoint failed, and while that has gone on for a while.
  let checkpointsFail = Atomic<Int>(0)
  let checkpointsGoOnFailing = Atomic<Int>(0)
  let readsFromMemory = Atomic<Int>(0)
  let readsFromLog = Atomic<Int>(0)
  let readsFromSegments = Atomic<Int>(0)
  let isFull = Atomic<Int>(0)
  /// As the last checkpoint found it.
  let freeBytes = Atomic<Int>(0)
  /// 1 while nothing can be committed because checkpoints fail.
  let isStuck = Atomic<Int>(0)
  let shards = Atomic<Int>(0)
  /// Why the last checkpoint that failed did.
  let lastCheckpointFailure = Mutex("")

  func samples(lane: Int) -> [MetricSample] {
    let labels = [(name: "lane", value: String(lane))]
    func counter(_ name: String, _ help: String, _ value: Double) -> MetricSample {
      MetricSample("millrace_store_" + name, .counter, help, labels: labels, value: value)
    }
    func gauge(_ name: String, _ help: String, _ value: Double) -> MetricSample {
      MetricSample("millrace_store_" + name, .gauge, help, labels: labels, value: value)
    }
    func read(_ atomic: borrowing Atomic<Int>) -> Double { Double(atomic.load(ordering: .relaxed)) }
    return [
      counter("frames_total", "Frames written durably.", read(frames)),
      counter("bytes_total", "Bytes of frames written durably.", read(bytes)),
      counter("commits_total", "Group commits. Each performs one sync.", read(commits)),
      counter(
        "commit_seconds_total", "Time spent writing and syncing group commits.",
        read(commitNanoseconds) / 1e9),
      counter("failed_commits_total", "Failed group commits.", read(failedCommits)),
      gauge(
        "log_bytes", "Bytes in the write-ahead log awaiting a checkpoint.", read(logBytesInUse)),
      gauge("log_files", "Write-ahead log files, including free ones.", read(logFiles)),
      gauge("staged_bytes", "Bytes of frames awaiting a commit.", read(stagedBytes)),
      gauge("cached_bytes", "Bytes of recent frames cached in memory.", read(cachedBytes)),
      counter("checkpoints_total", "Completed checkpoints.", read(checkpoints)),
      counter(
        "checkpoint_seconds_total", "Time spent on checkpoints.",
        read(checkpointNanoseconds) / 1e9),
      counter(
        "checkpoint_bytes_total", "Bytes written to segments by checkpoints.", read(checkpointBytes)
      ),
      counter("failed_checkpoints_total", "Failed checkpoints.", read(failedCheckpoints)),
      gauge(
        "checkpoints_failing",
        "1 if the last checkpoint failed, so write-ahead log space is not being reclaimed.",
        read(checkpointsFail)),
      counter("reads_from_memory_total", "Reads served from memory.", read(readsFromMemory)),
      counter(
        "reads_from_log_total", "Reads served from write-ahead log files.", read(readsFromLog)),
      counter(
        "reads_from_segments_total", "Reads served from segments.", read(readsFromSegments)),
      gauge("free_bytes", "Free disk space at the last checkpoint.", read(freeBytes)),
      gauge("full", "1 while appends are rejected because the disk is full.", read(isFull)),
      gauge("shards", "Number of known shards.", read(shards)),
    ]
  }
}

extension Atomic<Int> {
  func add(_ count: Int) { wrappingAdd(count, ordering: .relaxed) }
  func set(_ value: Int) { store(value, ordering: .relaxed) }
}
