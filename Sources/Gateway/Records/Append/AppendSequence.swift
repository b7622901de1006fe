// Stores the batches of one request one after another: the parts of its records, and then its dead letters.
import GatewayCore
import NIOCore
import Wire

/// Responds with success only after every batch is durable. The records go first, because only their batch can be
/// rejected for the request's own fault, such as a reused idempotency key. Confined to the request's event loop.
final class AppendSequence {
  private struct Step {
    let appender: Appender
    let batch: AppendBatch
    let isDeadLetters: Bool
    /// Set if the batch is sent only to find out whether it is a duplicate.
    var quotaProblem: Problem?
  }

  /// A full write queue fails the first batch at once. A later batch waits, because a sender without an idempotency key
  /// would otherwise store the earlier batches twice.
  private static let retriesMax = 200
  private static let retryDelay = Duration.milliseconds(50)
  private static let reportedShareDivisor = 10

  private let request: Request
  private let deadLetters: DeadLetters?
  private let memory: BatchMemory.Reservation?
  private var steps: [Step] = []
  private var quotaHolds: [Quota.Hold?] = []
  /// The index of the step in progress.
  private var current = 0
  private var retries = 0
  private var ranges: [(shard: Int, offsets: Range<Offset>)] = []
  private var isDuplicate = true

  /// Checks the limits of both streams before anything is stored.
  /// - Throws: `rate_limited`, `quota_full`, or `bad_value` for a table.
  init(
    _ parsed: ParsedAppend, to appender: Appender, deadLetterStream: Stream?, for request: Request
  ) throws(Problem) {
    self.request = request
    memory = parsed.memory
    deadLetters = parsed.deadLetters
    try add((parsed.batch.map { [$0] } ?? []) + parsed.laterParts, appender, isDeadLetters: false)
    guard let stream = deadLetterStream, let frames = parsed.deadLetters?.frames, !frames.isEmpty
    else { return }
    let letters = try Appender(request, to: stream, shard: nil)
    // One shard keeps the parts of an oversized record in order.
    let shard = stream.shard(
      forKey: nil, frames[0].extras, rotation: letters.target(advancesRotation: true).rotation)
    let batches = frames.map { AppendBatch($0, to: shard, deadline: request.deadline) }
    try add(batches, letters, isDeadLetters: true)
    // If the dead letters do not fit, new records must not be stored either.
    steps[0].quotaProblem = steps[0].quotaProblem ?? steps[steps.count - 1].quotaProblem
  }

  private func add(_ batches: [AppendBatch], _ appender: Appender, isDeadLetters: Bool)
    throws(Problem)
  {
    guard !batches.isEmpty else { return }
    let quotaProblem = try appender.admit(batches)
    quotaHolds.append(request.quotaHold.take())
    steps += batches.map {
      Step(appender: appender, batch: $0, isDeadLetters: isDeadLetters, quotaProblem: quotaProblem)
    }
  }

  func start() {
    let step = steps[current]
    // Appending seals a frame, so a batch that may be retried is copied.
    let batch =
      current == 0
      ? step.batch
      : AppendBatch(
        step.batch.drafts[0].draft.reopened(), to: step.batch.drafts[0].shard,
        deadline: request.deadline)
    let confined = Confined(self, to: request.executor)
    step.appender.send(batch, quotaProblem: step.quotaProblem) { confined.value.finishStep($1) }
  }

  private func finishStep(_ result: Result<AppendReceipt, Problem>) {
    let stored: [(shard: Int, appended: Appended)]
    switch result {
    case .failure(let problem): return fail(problem)
    case .success(.shard(let index, let appended)): stored = [(index, appended)]
    case .success(.shards(let shards)): stored = shards
    }
    isDuplicate = isDuplicate && stored.allSatisfy(\.appended.isDuplicate)
    if !steps[current].isDeadLetters { ranges += stored.map { ($0.shard, $0.appended.offsets) } }
    current += 1
    guard current == steps.count else { return start() }
    let hasNewLetters = steps[current - 1].isDeadLetters && !stored[0].appended.isDuplicate
    let count = ranges.reduce(0) {
      $0 + $1.offsets.upperBound.distance(from: $1.offsets.lowerBound)
    }
    if hasNewLetters, let deadLetters { report(deadLetters, besides: count) }
    quotaHolds = []
    let response = AppendResponse.text(
      count: count, isDuplicate: isDuplicate, AppendResponse.merged(ranges),
      deadLettered: deadLetters?.count,
      request.loop.allocator)
    request.respond(200, Request.json, response)
  }

  /// A sender with a wrong setting gets 200 for every request, so a large share of dead letters counts as a rejection.
  private func report(_ letters: DeadLetters, besides storedCount: Int) {
    request.loop.metrics.countDeadLetters(letters.count)
    let total = letters.count + storedCount
    guard letters.count * Self.reportedShareDivisor >= total, var problem = letters.firstProblem
    else { return }
    problem.detail =
      "\(letters.count) of \(total) records went to the dead-letter stream \"\(letters.stream)\". "
      + "The first one had this error: \(problem.detail)"
    request.noteRejection(problem)
  }

  private func fail(_ problem: Problem) {
    if current > 0, problem.errorCode == .overloaded, retries < Self.retriesMax {
      retries += 1
      let confined = Confined(self, to: request.executor)
      _ = request.executor.schedule(after: Self.retryDelay) { confined.value.start() }
      return
    }
    quotaHolds = []
    guard current > 0 else { return request.fail(problem) }
    let missing = steps[current].isDeadLetters ? "the dead letters" : "the remaining records"
    var partial = Problem(
      .partlyApplied,
      "The request is partly stored, but \(missing) could not be appended: \(problem.detail) Retry "
        + "the same request. With an idempotency key, that creates no duplicates.", applied: .maybe)
    partial.retryAfter = problem.retryAfter
    request.fail(partial)
  }
}
