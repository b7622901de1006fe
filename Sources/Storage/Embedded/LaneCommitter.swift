// Group commit: writes a lane's staged frames to its write-ahead log with one write and one sync.
import NIOCore
import StorageCore
import Wire

/// Queues frames, commits them in groups and notifies their owners. At most one group is in flight. Its frames become
/// visible only after the sync has succeeded, and a failed sync is never retried.
///
/// Invariants, where the queue is the group in flight followed by `staged`:
/// - `stagedShards[i]` is the shard of `staged[i]`, and `stagedBytes` is the size of the queue.
/// - A shard's `queued` is the number of its frames in the queue.
/// - A shard's records in the queue are contiguous from its `tail` to its `stagedTail`, unless it was removed.
/// - The group in flight starts at the end of the active log file.
final class LaneCommitter {
  private struct Group {
    var frames: [Frame]
    var shards: [ShardLog]
    var bytes: Int
    var start: WALAddress
    /// Identifies the log file. Its index in `LaneLog.files` can change while the group is in flight.
    var slot: Int
  }

  private enum CommitResult: Sendable {
    /// Carries the encoded group, which is cached for readers near the tail.
    case durable(ByteBuffer)
    case notWritten(DiskError)
    case notSynced(DiskError)
  }

  private unowned let lane: Lane
  private let counters: LaneCounters
  private var staged: [Frame] = []
  private var stagedShards: [ShardLog] = []
  private var stagedBytes = 0
  private var inFlight: Group?
  /// Shards whose owners have yet to be notified of a rejection.
  private var rejected: [ShardLog] = []
  private var failureReportedAt: Duration?
  private(set) var isFlushQueued = false
  /// No log file has space for the next group, so commits wait for a checkpoint or a new file.
  private(set) var isStalled = false

  init(_ lane: Lane) {
    self.lane = lane
    counters = lane.counters
  }

  var isCommitting: Bool { inFlight != nil }
  var hasStagedFrames: Bool { !staged.isEmpty }
  var hasOnlyStagedTrims: Bool { !staged.isEmpty && staged.allSatisfy { $0.kind == .trim } }

  /// The result of `LogStore.room(for:)`.
  var queueCapacity: Int {
    let lane = lane
    let remaining = lane.options.stagedBytesMax - stagedBytes
    if lane.space.isFull { return max(1, remaining) }
    // A stall is brief while checkpoints succeed, so it applies backpressure only while they fail.
    return isStalled && lane.checkpoints.isFailing ? min(0, -stagedBytes) : remaining
  }

  func stage(_ frame: Frame, of shard: ShardLog) {
    shard.queued += 1
    staged.append(frame)
    stagedShards.append(shard)
    stagedBytes += frame.byteCount
    if inFlight == nil { queueFlush() }
  }

  /// Defers the commit, so that all frames staged in the same event-loop iteration share it.
  func queueFlush() {
    guard !isFlushQueued else { return }
    isFlushQueued = true
    let lane = lane.confined
    lane.executor.execute { lane.value.committer.flush() }
  }

  private func flush() {
    isFlushQueued = false
    startCommit()
    let shards = rejected
    rejected = []
    for shard in shards { settle(shard) }
    lane.continueClosing()
    checkInvariants()
  }

  /// Rejects a frame and all later frames of its shard, until the owner has been notified. The notification follows
  /// the outcome of the shard's earlier frames.
  func reject(_ shard: ShardLog, _ error: LogError) {
    shard.rejection = error
    guard shard.queued == 0 else { return }
    rejected.append(shard)
    queueFlush()
  }

  /// Once the shard has no queued frames, reports a pending rejection and runs the jobs that waited for that.
  private func settle(_ shard: ShardLog) {
    guard shard.queued == 0 else { return }
    if let error = shard.rejection {
      shard.rejection = nil
      shard.resetStaged()
      shard.client?.log(shard.id, undecided: error)
    }
    guard !shard.whenSettled.isEmpty, shard.queued == 0, shard.rejection == nil else { return }
    let waiting = shard.whenSettled
    shard.whenSettled = []
    for job in waiting { job() }
  }

  func resumeIfStalled() {
    if isStalled { startCommit() }
  }

  /// Starts to write the next group, unless one is in flight.
  func startCommit() {
    let lane = lane
    guard inFlight == nil, !lane.isClosed, !lane.backup.pausesCommits else { return }
    let block = lane.options.walBlockBytes
    guard let first = staged.first else {
      // The frames that were stalled have been dropped.
      if isStalled, lane.log.hasRoom(forGroupOf: block) { setStalled(false) }
      return
    }
    let least = GroupHeader.groupBytes(payloadBytes: first.byteCount, block: block)
    guard let file = lane.log.file(forGroupOf: least) else {
      setStalled(true)
      lane.filePool.prepareSpareFile()
      lane.checkpoints.request()
      return lane.hurryBackgroundJobs()
    }
    setStalled(false)
    let position = lane.log.files[file].position
    if position == 0 {
      lane.filePool.prepareSpareFile()
      lane.checkpoints.requestIfEnoughFilesAreSealed()
    }
    let payloadMax = min(lane.options.groupBytesMax, lane.log.fileBytes - position - block)
    let (frames, shards, bytes) = dequeueStaged(bytesMax: payloadMax)
    let header = GroupHeader(
      generation: lane.log.files[file].generation, sequence: lane.log.nextSequence,
      payloadBytes: bytes, frameCount: frames.count, lane: lane.context.number)
    inFlight = Group(
      frames: frames, shards: shards, bytes: bytes,
      start: WALAddress(generation: header.generation, position: position),
      slot: lane.log.files[file].slot)
    let (handle, salt, time) = (lane.log.files[file].handle, lane.context.salt, lane.context.time)
    // Only trims are accepted while the disk is full, and only an emergency file needs space for them.
    let usesReserve = lane.space.isFull && lane.log.files[file].isEmergency
    let reserve = usesReserve ? lane.options.emergencyReserve : nil
    lane.context.commitExecutor.execute { [lane = lane.confined] in
      let start = time.monotonic
      let result = Self.write(header, frames, to: handle.file, at: position, block, salt, reserve)
      let elapsed = time.monotonic - start
      lane.executor.execute { lane.value.committer.completed(result, elapsed) }
    }
  }

  private func setStalled(_ stalled: Bool) {
    isStalled = stalled
    counters.isStuck.set(stalled && lane.checkpoints.isFailing ? 1 : 0)
  }

  /// Blocks. Runs on the commit executor.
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

  /// Removes the frames that fit into `bytesMax` from `staged`, and always at least one.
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

  private func completed(_ result: CommitResult, _ elapsed: Duration) {
    guard let group = inFlight else { preconditionFailure("a commit came back twice") }
    inFlight = nil
    stagedBytes -= group.bytes
    counters.stagedBytes.set(stagedBytes)
    counters.commitNanoseconds.add(Int(elapsed.nanoseconds))
    counters.commitLatency.withLock { $0.record(elapsed) }
    switch result {
    case .durable(let encoded): committed(group, encoded)
    case .notWritten(let error):
      // A partially written group has no trailer, so recovery ignores it.
      failed(group, LogError(error), isFull: error.kind == .full)
    case .notSynced(let error):
      let reason = "\(error.operation) \(error.path): errno \(error.code)"
      failed(group, .device(reason), isFull: error.kind == .full)
    }
    if inFlight == nil { lane.backup.commitsDrained() }
    lane.continueClosing()
    checkInvariants()
  }

  private func committed(_ group: Group, _ encoded: ByteBuffer) {
    let lane = lane
    counters.commits.add(1)
    counters.frames.add(group.frames.count)
    counters.bytes.add(group.bytes)
    lane.log.committed(bytes: encoded.readableBytes, slot: group.slot)
    counters.logBytesInUse.set(lane.log.bytesInUse)
    lane.context.pacer?.committed(
      bytes: encoded.readableBytes,
      isLogShort: lane.log.isShort(filesMax: lane.options.walFilesPerLane))
    lane.reader.cacheGroup(encoded, at: group.start)
    var address = group.start + GroupHeader.bytes
    var touched: [ShardLog] = []
    for (frame, shard) in zip(group.frames, group.shards) {
      if !shard.isTouched {
        shard.isTouched = true
        shard.justCommitted.reserveCapacity(min(shard.queued, group.frames.count))
        touched.append(shard)
      }
      apply(frame, to: shard, at: address)
      address = address + frame.byteCount
    }
    lane.eraser.commitSucceeded()
    // Start the next group first, so that its write overlaps with the responses for this one.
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
      if frame.flags.changesWriteState { shard.writeState.apply(frame.writeState) }
      shard.justCommitted.append(frame)
    case .trim:
      lane.applyTrim(to: shard, before: frame.baseOffset)
      shard.wasJustTrimmed = true
    case .epoch:
      preconditionFailure("this store writes no epoch frames")
    }
    if !shard.isDirty { lane.checkpoints.markDirty(shard) }
  }

  private func deliver(_ shard: ShardLog) {
    shard.isTouched = false
    let frames = shard.justCommitted
    shard.justCommitted = []
    let isTrimmed = shard.wasJustTrimmed
    shard.wasJustTrimmed = false
    if !frames.isEmpty { shard.client?.log(shard.id, committed: frames) }
    if isTrimmed {
      shard.client?.log(shard.id, trimmed: shard.earliest, bytes: shard.bytes)
    }
    settle(shard)
  }

  /// Drops the group and all staged frames, because those continue from offsets that may not exist.
  private func failed(_ group: Group, _ error: LogError, isFull: Bool) {
    counters.failedCommits.add(1)
    let now = lane.context.time.monotonic
    if !isFull,
      failureReportedAt.map({ now - $0 >= CheckpointFailureTracker.newFailureInterval }) ?? true
    {
      failureReportedAt = now
      lane.context.notify(.commitFailed(lane: lane.context.number, error))
    }
    lane.log.abandonActive()
    if isFull { lane.space.markFull() }
    staged = group.frames + staged
    stagedShards = group.shards + stagedShards
    dropStaged(error)
    // Only a checkpoint can free the abandoned file.
    lane.checkpoints.request()
  }

  /// Drops all staged frames and reports `error` to their owners.
  func dropStaged(_ error: LogError) {
    assert(inFlight == nil, "a commit is in flight")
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
      shard.resetStaged()
      // This error replaces any pending rejection. A notified owner may immediately append to a shard whose owner has
      // not been notified yet. Such a frame would follow dropped frames, so it must be dropped too.
      shard.rejection = error
    }
    for shard in touched {
      shard.rejection = nil
      shard.client?.log(shard.id, undecided: error)
      settle(shard)
    }
  }

  private func checkInvariants() {
    guard Invariants.isEnabled else { return }
    lane.log.checkInvariants()
    precondition(inFlight == nil || inFlight?.start == lane.log.end, "the log moved under a commit")
    let frames = (inFlight?.frames ?? []) + staged
    let shards = (inFlight?.shards ?? []) + stagedShards
    precondition(frames.map(\.shard) == shards.map(\.id), "frames and shards are misaligned")
    precondition(stagedBytes == frames.reduce(0) { $0 + $1.byteCount }, "stagedBytes is wrong")
    let byShard = Dictionary(grouping: zip(frames, shards)) { ObjectIdentifier($0.1) }
    for queue in byShard.values {
      let shard = queue[0].1
      precondition(shard.queued == queue.count, "shard \(shard.id): queued is wrong")
      let end = queue.lazy.map(\.0).endOfContiguousRecords(from: shard.tail)
      precondition(shard.isRemoved || end == shard.stagedTail, "shard \(shard.id) has a gap")
    }
  }
}
