// Orders the removal of erased or trimmed records from a lane's files among its checkpoints and backups.
//
// A pass of `WALEraser` comes first, and leaves the records only in segments. `SegmentScrubber` then handles one
// segment per job, so that checkpoints can run in between.
import NIOCore
import StorageCore
import Wire

/// Invariants:
/// - A job is queued only while no checkpoint is planned, so the segment sizes that it receives stay true until it
///   ends. Later checkpoints follow it on the same executor.
/// - While there are requests, either a job is running or the timer is set. Otherwise, neither is the case.
final class LaneScrubber {
  private struct Request {
    var shard: ShardID
    var removal: Removal
    var progress: Progress
    var reply: @Sendable (ScrubOutcome) -> Void
  }

  /// Lets a repeated call continue where the last one had to wait.
  private final class Progress {
    let removal: Removal.ID
    /// The pass of `WALEraser` to wait for.
    let pass: Int
    /// The segments before this offset hold nothing to remove, except those that `failure` describes.
    var next = Offset.zero
    /// The first segment that could not be rewritten in this call. The later ones are rewritten regardless.
    var failure: (offset: Offset, reason: ScrubFailure)?
    var isDone = false

    init(_ removal: Removal.ID, pass: Int) { (self.removal, self.pass) = (removal, pass) }
  }

  private unowned let lane: Lane
  private var requests = CircularBuffer<Request>()
  /// The progress of each shard's latest removal.
  private var progress: [ShardID: Progress] = [:]
  private var isRunning = false
  private var timer: ScheduledJob?

  init(_ lane: Lane) { self.lane = lane }

  func scrub(
    _ shard: ShardID, _ removal: Removal, reply: @escaping @Sendable (ScrubOutcome) -> Void
  ) {
    guard lane.shards[shard] != nil else {
      return lane.executor.execute { reply(.waiting(.shardRemoved)) }
    }
    if progress[shard]?.removal != removal.id {
      progress[shard] = Progress(removal.id, pass: lane.eraser.requestPass())
    }
    requests.append(
      Request(shard: shard, removal: removal, progress: progress[shard]!, reply: reply))
    advance()
  }

  func removeTrimmed(
    _ shard: ShardID, before end: Offset, reply: @escaping @Sendable (ScrubOutcome) -> Void
  ) {
    if lane.isClosing { return lane.executor.execute { reply(.waiting(.storeClosing)) } }
    // The trim is not durable yet, or it has failed and its owner reopens the shard.
    if let earliest = lane.shards[shard]?.earliest, earliest < end {
      return lane.executor.execute { reply(.waiting(.shardReopening)) }
    }
    // A read that began before the trim would return the zeros as records.
    lane.reader.afterSegmentReads(of: shard) { [lane = lane.confined] in
      lane.value.scrubber.scrub(shard, .trimmed(before: end), reply: reply)
    }
  }

  func forget(_ shard: ShardID) { progress[shard] = nil }

  var obstacle: ScrubFailure? {
    if lane.isClosing { return .storeClosing }
    if lane.backup.retained != nil || lane.backup.isTakingSnapshot {
      return .backupRunning
    }
    guard lane.checkpoints.isFailing else { return nil }
    return .checkpointsFailing(lastFailure: lane.counters.lastCheckpointFailure.withLock { $0 })
  }

  /// Takes the next step, if one is possible.
  func advance() {
    defer { if Invariants.isEnabled { checkInvariants() } }
    timer.take()?.cancel()
    while !isRunning, let request = requests.first {
      guard let shard = lane.shards[request.shard] else {
        finish(.waiting(.shardRemoved))
        continue
      }
      let state = request.progress
      if state.isDone {
        finish(.done)
      } else if let obstacle {
        finish(.waiting(obstacle))
      } else if lane.eraser.completedPasses < state.pass, lane.eraser.isFailing {
        finish(.waiting(.walNotOverwritten))
      } else if lane.eraser.completedPasses < state.pass || lane.checkpoints.isRunning {
        timer = lane.executor.schedule(after: lane.options.retryDelay / 10) {
          [lane = lane.confined] in
          lane.value.scrubber.advance()
        }
        return
      } else {
        startJob(request.removal, of: shard, from: state.next)
      }
    }
  }

  private func checkInvariants() {
    precondition(!isRunning || timer == nil, "the timer is set while a job is running")
    precondition(
      requests.isEmpty != (isRunning || timer != nil),
      "a request is stalled, or a job has no request")
  }

  private func finish(_ outcome: ScrubOutcome) {
    let reply = requests.removeFirst().reply
    lane.executor.execute { reply(outcome) }
  }

  /// Rewrites the next segment or, after the last one, deletes the files that belong to no segment.
  private func startJob(_ removal: Removal, of shard: ShardLog, from next: Offset) {
    isRunning = true
    let (id, segments, scrubber) = (shard.id, shard.segments, SegmentScrubber(lane))
    let segment = segments.first { $0.endOffset > next && max(next, $0.baseOffset) < removal.end }
    lane.context.checkpointExecutor.execute { [lane = lane.confined] in
      let failure = Result { () throws(ScrubFailure) in
        guard let segment else { return try scrubber.removeFiles(of: id, except: segments) }
        try scrubber.scrub(segment, removal)
      }.failure
      lane.executor.execute { lane.value.scrubber.completed(segment, failure: failure) }
    }
  }

  private func completed(_ segment: SegmentCheckpoint?, failure: ScrubFailure?) {
    isRunning = false
    defer { advance() }
    let state = requests.first!.progress
    if let failure, state.failure == nil { state.failure = (state.next, failure) }
    if let segment {
      state.next = segment.endOffset
    } else if let failed = state.failure.take() {
      state.next = failed.offset
      finish(.waiting(failed.reason))
    } else {
      state.isDone = true
    }
  }
}
