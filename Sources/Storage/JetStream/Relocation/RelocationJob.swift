// The lifetime of one attempt to relocate a shard: its retries, its timers, its callers and what it must undo.
import StorageCore
import Wire

/// Confined to the shard's executor.
///
/// Invariant: the job ends when the writer for which it was started ends or is released, and none of its steps runs
/// afterwards. A step therefore knows that the shard's log and epoch are those of an open writer.
final class RelocationJob {
  enum Goal: Equatable, Sendable {
    case erase(ErasureMask)
    case removeTrimmed(before: Offset)
    /// The shard must have no messages in this retired pool.
    case leave(PoolID)
  }
  typealias Reply = @Sendable (ScrubOutcome) -> Void

  /// A shard up to this size does not wait for the node's other copies.
  private static let smallBytesMax = 1 << 20

  let shard: ReplicatedShard
  let loop: StoreLoop
  let goal: Goal
  var status = RelocationStatus.starting
  /// Deletes a copy that can never be committed. Idempotent.
  var discardCopy: (() -> Void)?
  private var hasEnded = false
  private var hasTurn = false
  private var callers: [(number: Int, reply: Reply)] = []
  private var callerCount = 0

  private init(_ shard: ReplicatedShard, _ goal: Goal) {
    self.shard = shard
    self.goal = goal
    loop = shard.loop
  }

  /// Starts or joins the shard's job. Replies when it ends, or with its status after a few seconds.
  static func run(_ goal: Goal, in shard: ReplicatedShard?, reply: @escaping Reply) {
    guard let shard, shard.isWritable else { return reply(.waiting(.shardReopening)) }
    if let running = shard.job {
      guard running.goal == goal else { return reply(.waiting(.relocation(running.status))) }
      return running.add(reply, earlierFailure: nil)
    }
    // A new job would delete the copy as abandoned.
    guard !shard.isCommittingCopy else { return reply(.waiting(.shardReopening)) }
    let job = RelocationJob(shard, goal)
    shard.job = job
    job.add(reply, earlierFailure: shard.unreportedFailure.take())
    ShardRelocator(job).start()
  }

  /// The longest time for which a caller or an append waits for a step.
  var patience: Duration { loop.options.lostAfter / 4 }
  var pollInterval: Duration { loop.options.lookEvery / 8 }
  var state: ShardLogState { shard.writer!.state }
  var epoch: Epoch { shard.writer!.epoch }

  private func add(_ reply: @escaping Reply, earlierFailure: ScrubFailure?) {
    callerCount += 1
    let number = callerCount
    callers.append((number, reply))
    after(patience) { [self] in
      callers.removeAll { $0.number == number }
      reply(.waiting(earlierFailure ?? .relocation(status)))
    }
  }

  // MARK: Ending

  func fail(_ status: RelocationStatus) { finish(.waiting(.relocation(status))) }

  func finish(_ outcome: ScrubOutcome) {
    guard !hasEnded else { return }
    hasEnded = true
    shard.job = nil
    shard.holdAppends(false)
    endTurn()
    discardCopy?()
    if callers.isEmpty, case .waiting(let failure) = outcome { shard.unreportedFailure = failure }
    for reply in callers.map(\.reply) { loop.executor.execute { reply(outcome) } }
    callers = []
  }

  // MARK: Steps

  /// Returns a callback for any thread that calls `next` on the shard's executor, unless the job has ended.
  func step<Value: Sendable>(_ next: @escaping (Value) -> Void) -> @Sendable (Value) -> Void {
    loop.executor.confine { [self] (value: Value) in if !hasEnded { next(value) } }
  }

  @discardableResult
  func after(_ delay: Duration, _ next: @escaping () -> Void) -> ScheduledJob {
    let run = step { (_: Bool) in next() }
    return loop.executor.schedule(after: delay) { run(true) }
  }

  /// Repeats an idempotent request while its outcome is unknown, and ends the job if it fails.
  /// - Parameter action: completes the sentence "The last attempt to ... failed".
  func request<Value>(
    _ action: String, failures: Int = 0, since: Duration? = nil,
    _ send: @escaping (@escaping LogCallback<Value>) -> Void, then next: @escaping (Value) -> Void
  ) {
    let since = since ?? loop.time.monotonic
    send { [self] result in
      // The request may have created the copy after it was discarded.
      guard !hasEnded else { return discardCopy?() ?? () }
      let error: ReplicatedLogError
      switch result {
      case .success(let value): return next(value)
      case .failure(let failure): error = failure
      }
      switch error {
      case .undecided, .sequenceMoved:
        guard loop.time.monotonic - since < loop.options.lostAfter else { break }
        let delay = Backoff(from: .milliseconds(2), upTo: .seconds(1))
          .delay(afterFailures: failures + 1)
        after(delay) { [self] in
          request(action, failures: failures + 1, since: since, send, then: next)
        }
        return
      case .full, .noLog, .refused: break
      }
      fail(.failed(action: action, reason: "\(error)"))
    }
  }

  /// Reads frames from `offset`, which must be retained. Passes nil if it was trimmed meanwhile.
  func read(from offset: Offset, then next: @escaping (FrameChunk?) -> Void) {
    let received = step { [self] (outcome: ReadOutcome) in
      guard offset >= state.earliest else { return next(nil) }
      switch outcome {
      case .frames(let chunk): next(chunk)
      case .trimmed(let end): fail(.missingRecords(before: end))
      case .failed(let error): fail(.failed(action: "read the shard", reason: "\(error)"))
      case .atTail, .beyondTail: preconditionFailure("offset \(offset) is below the tail")
      }
    }
    let bytesMax = min(loop.options.messageBytes, loop.options.frameBytesMax)
    shard.reader.read(from: offset, bytesMax: bytesMax, on: loop.executor, reply: received)
  }

  /// Calls `next` once `bytes` are allowed by the rate limit, for work that began at `start`.
  func pace(_ bytes: Int, since start: Duration, then next: @escaping () -> Void) {
    let due = start + Duration.seconds(bytes) / loop.options.relocationBytesPerSecond
    after(max(.zero, due - loop.time.monotonic), next)
  }

  /// Calls `next` once no other large shard of this node is being searched or copied.
  func takeTurn(then next: @escaping () -> Void) {
    if hasTurn || state.summary.bytes <= Self.smallBytesMax { return next() }
    hasTurn = loop.context.relocations.takeTurn()
    if hasTurn { return next() }
    status = .queued
    after(pollInterval) { [self] in takeTurn(then: next) }
  }

  func endTurn() {
    if hasTurn { loop.context.relocations.endTurn() }
    hasTurn = false
  }

  /// Ends the job and returns false if `bytes` more would bring NATS close to rejecting appends.
  func checkRoom(for bytes: Int) -> Bool {
    guard let capacity = loop.logs.capacity, !capacity.hasRoom(for: bytes) else { return true }
    fail(.noSpace(bytes: state.summary.bytes, limit: capacity.explanation))
    return false
  }
}
