// Sends filter jobs to a worker, enforces their deadlines and validates the results.
import NIOCore
import Synchronization
import Wire

/// Deadlines count the worker's CPU time, so a busy machine makes a filter slower but never makes it fail. A worker
/// that reaches the time limit between records returns a partial result. It is killed only if it is stuck in one call.
final class FilterSupervisor: Sendable {
  /// A job fails when this many workers have died while running it.
  private static let crashesMax = 3
  /// A worker that gets no CPU time for this long is suspended or blocked.
  private static let stallTime = Duration.seconds(5)
  /// For decoding, compiling and encoding, which the worker does not count towards the time limit.
  private static let overheadTime = Duration.milliseconds(100)
  private static let checkInterval = Duration.milliseconds(20)
  private static let warningInterval = Duration.seconds(60)

  private enum Response {
    case result(Result<FilterResult, SQLError>, cost: Duration, pinnedFailures: Int)
    case lost(WorkerKillReason)
  }

  let statistics = Mutex(FilterPool.Statistics())
  private let timeout: Duration
  private let warn: @Sendable (String) -> Void
  private let nextWarning = Mutex(Duration.zero)

  init(timeout: Duration, warn: @escaping @Sendable (String) -> Void) {
    self.timeout = timeout
    self.warn = warn
  }

  var limitText: String {
    "\(DurationText.format(timeout)) of CPU time per MiB of records (--filter-timeout)"
  }

  /// Replies to each job or returns it to the queue.
  func perform(
    _ work: FilterQueue.Work, on worker: WorkerSupervisor, in pool: WorkerPool<FilterQueue>
  ) {
    var unanswered = work.jobs[...]
    defer { pool.withQueue { $0.finish(.init(tier: work.tier, jobs: Array(unanswered))) } }
    do {
      try worker.start()
    } catch {
      while let job = unanswered.popFirst() { job.reply(.failure(error)) }
      return
    }
    for job in unanswered {
      let request = WorkerMessage(job.kind) {
        $0.put(job.spec)
        $0.put(timeLimit(of: job))
        job.batch?.write(to: &$0)
      }
      worker.send(request, attachments: job.batch?.chunk.buffers ?? [])
    }
    while var job = unanswered.popFirst() {
      switch awaitResponse(to: job, from: worker) {
      case .result(let outcome, let cost, let pinnedFailures):
        // A quick check says nothing about the cost of evaluating records.
        let isCheap = cost <= Self.cheapTime(of: job)
        if !isCheap || job.kind != .check {
          pool.withQueue { $0.record(isCheap ? .low : .high, of: job.key) }
        }
        count(outcome, of: job)
        if pinnedFailures > 0 { report(pinnedFailures: pinnedFailures) }
        job.reply(outcome)
      case .lost(let reason):
        worker.kill(reason)
        job.crashes += 1
        if reason == .timeout || job.crashes == Self.crashesMax {
          pool.withQueue { $0.record(.fatal, of: job.key) }
          job.reply(.failure(error(for: reason)))
        } else {
          unanswered.insert(job, at: unanswered.startIndex)
        }
        return
      }
    }
  }

  /// About twenty times what a simple comparison needs.
  private static func cheapTime(of job: FilterJob) -> Duration {
    .milliseconds(5) + .nanoseconds(50) * job.byteCount
  }

  private func timeLimit(of job: FilterJob) -> Duration {
    timeout * max(1, Double(job.byteCount) / Double(1 << 20))
  }

  private func awaitResponse(to job: FilterJob, from worker: WorkerSupervisor) -> Response {
    var used = worker.cpuTime
    // A record that starts just before the batch's limit has a limit of its own.
    let deadline = used + timeLimit(of: job) * 2 + Self.overheadTime
    var lastProgress = Duration.monotonicNow
    while true {
      // `used` was measured before this read, so it cannot include the time of a later job unless this job's response
      // has arrived.
      let isOverdue = used > deadline
      do throws(MessageFailure) {
        if var message = try worker.receive(within: isOverdue ? .zero : Self.checkInterval) {
          guard message.kind == .filtered else { throw .malformed }
          let cost: Duration = try message.body.take()
          let outcome: Result<FilterResult, SQLError> = try message.body.take()
          if case .success(let result) = outcome, !Self.isValid(result, for: job) {
            throw .malformed
          }
          let pinnedFailures: Int = try message.body.take()
          let records = job.batch.map { $0.range.upperBound.distance(from: $0.range.lowerBound) }
          guard pinnedFailures <= records ?? 0 else { throw .malformed }
          return .result(outcome, cost: cost, pinnedFailures: pinnedFailures)
        }
      } catch {
        return .lost(WorkerKillReason(error))
      }
      if isOverdue { return .lost(.timeout) }
      let (cpuTime, now) = (worker.cpuTime, Duration.monotonicNow)
      if cpuTime > used { (used, lastProgress) = (cpuTime, now) }
      if now - lastProgress > Self.stallTime { return .lost(.stalled) }
    }
  }

  /// Checks everything that callers rely on, because a worker that SQL has compromised could send anything.
  static func isValid(_ result: FilterResult, for job: FilterJob) -> Bool {
    guard let range = job.batch?.range else { return true }
    guard result.end > range.lowerBound, result.end <= range.upperBound else { return false }
    var failures = result.failures[...]
    var earliest = range.lowerBound
    func advance(to offset: Offset) -> Bool {
      guard offset >= earliest, offset < result.end else { return false }
      earliest = offset + 1
      return true
    }
    for match in result.matches {
      while let failure = failures.first, failure.offset < match.offset {
        guard advance(to: failures.removeFirst().offset) else { return false }
      }
      guard advance(to: match.offset), (match.value != nil) == job.hasProjection,
        match.value?.isOneLine ?? true
      else { return false }
    }
    return failures.allSatisfy { advance(to: $0.offset) }
  }

  private func count(_ outcome: Result<FilterResult, SQLError>, of job: FilterJob) {
    guard let batch = job.batch, case .success(let result) = outcome else { return }
    statistics.withLock {
      $0.batches += 1
      $0.records += result.end.distance(from: batch.range.lowerBound)
      $0.matches += result.matches.count
    }
  }

  /// The warning omits the condition and the error, because both can contain personal data.
  private func report(pinnedFailures: Int) {
    statistics.withLock { $0.pinnedFailures += pinnedFailures }
    let now = Duration.monotonicNow
    let isDue = nextWarning.withLock { next in
      guard now >= next else { return false }
      next = now + Self.warningInterval
      return true
    }
    guard isDue else { return }
    warn(
      "the condition of a ticket raised an error, so records or rows were hidden from the ticket's "
        + "holder. To see the error, read with a token and pass the condition as `where`")
  }

  private func error(for reason: WorkerKillReason) -> SQLError {
    guard reason == .timeout else {
      return SQLError(
        .unavailable,
        "The SQL worker exited \(Self.crashesMax) times while it evaluated the filter. Retry, and "
          + "check the server's log if this continues.")
    }
    return SQLError(
      .limitExceeded,
      "The filter exceeded the time limit of \(limitText). Simplify its expressions.")
  }
}
