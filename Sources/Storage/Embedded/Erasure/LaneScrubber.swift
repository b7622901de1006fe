// Orders the removal of erased records from a lane's files among its checkpoints and backups.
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
    var mask: ErasureMask
    var reply: @Sendable (ScrubOutcome) -> Void
  }

  /// Lets a repeated call continue where the last one had to wait.
  private struct Progress {
    var generation: UInt64
    /// The pass of `WALEraser` to wait for.
    var pass: Int
    /// The segments before this offset hold no erased record, except those that `failure` describes.
    var next = Offset.zero
    /// The first segment that could not be rewritten in this call. The later ones are rewritten regardless.
    var failure: (offset: Offset, reason: ScrubFailure)?
    var isDone = false
  }

  private unowned let lane: Lane
  private var requests = CircularBuffer<Request>()
  private var progress: [ShardID: Progress] = [:]
  private var isRunning = false
  private var timer: ScheduledJob?

  init(_ lane: Lane) { self.lane = lane }

  func scrub(_ shard: ShardID, mask: ErasureMask, reply: @escaping @Sendable (ScrubOutcome) -> Void)
  {
    if lane.shards[shard] != nil, progress[shard]?.generation != mask.generation {
      progress[shard] = Progress(generation: mask.generation, pass: lane.eraser.requestPass())
    }
    requests.append(Request(shard: shard, mask: mask, reply: reply))
    advance()
  }

  func forget(_ shard: ShardID) { progress[shard] = nil }

  private var obstacle: ScrubFailure? {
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
      guard let shard = lane.shards[request.shard], let state = progress[request.shard] else {
        finish(.waiting(.shardRemoved))
        continue
      }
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
        startJob(request.mask, of: shard, from: state.next)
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
  private func startJob(_ mask: ErasureMask, of shard: ShardLog, from next: Offset) {
    isRunning = true
    let (id, segments, scrubber) = (shard.id, shard.segments, SegmentScrubber(lane.context))
    let segment = segments.first { $0.endOffset > next && max(next, $0.baseOffset) < mask.end }
    lane.checkpoints.runInBackground { [lane = lane.confined] in
      let failure = Result { () throws(ScrubFailure) in
        guard let segment else { return try scrubber.removeFiles(of: id, except: segments) }
        try scrubber.scrub(segment, mask)
      }.failure
      lane.executor.execute { lane.value.scrubber.completed(segment, of: id, failure: failure) }
    }
  }

  private func completed(_ segment: SegmentCheckpoint?, of shard: ShardID, failure: ScrubFailure?) {
    isRunning = false
    defer { advance() }
    guard var state = progress[shard] else { return }
    if let failure, state.failure == nil { state.failure = (state.next, failure) }
    if let segment {
      state.next = segment.endOffset
    } else if let failed = state.failure.take() {
      state.next = failed.offset
      finish(.waiting(failed.reason))
    } else {
      state.isDone = true
    }
    progress[shard] = state
  }
}
