// Waits until the queries of a pipeline have processed everything that was appended before the wait began.
import EngineCore
import Wire

/// Confined to one executor. It asks each query's node in turn, and keeps itself alive until it has replied.
final class UpstreamWait {
  struct Outcome {
    /// The summary of each query at a time when it had caught up.
    var summaries: [QuerySummary] = []
    /// Whether a query is paused or has failed. The wait passes over it.
    var hasStoppedQuery = false
    /// Whether such a query has unprocessed records.
    var hasBacklog = false
    /// Whether a query will never process the records of a stream with its input's name, because that was deleted.
    var hasDeletedInput = false
    var isTimedOut = false

    var isBlocked: Bool { hasBacklog || hasDeletedInput }
  }

  private let queries: Queries
  private let executor: any Executor
  private let isWanted: () -> Bool
  private let reply: (Outcome) -> Void
  private var remaining: ArraySlice<ContinuousQuery>
  private var outcome = Outcome()

  /// - Parameter isWanted: Returns false to end the wait as timed out.
  init(
    for upstream: [ContinuousQuery], _ queries: Queries, on executor: any Executor,
    while isWanted: @escaping () -> Bool, reply: @escaping (Outcome) -> Void
  ) {
    (remaining, self.queries, self.executor, self.isWanted, self.reply) = (
      upstream[...], queries, executor, isWanted, reply
    )
  }

  func start() {
    guard let query = remaining.first else { return reply(outcome) }
    let shards = query.drivingInputs.map { $0.flatMap(queries.engine.stream(of:))?.shards ?? [] }
    if zip(query.drivingInputs, shards).contains(where: { $0 != nil && $1.isEmpty }) {
      outcome.hasDeletedInput = true
    }
    queries.engine.refresh(
      shards.flatMap { $0 }, on: executor,
      then: executor.confine { [self] error in
        guard error == nil else { return retry(after: .milliseconds(100), start) }
        poll(query, until: shards.map { $0.map(\.tail) }, delay: .milliseconds(1))
      })
  }

  private func poll(_ query: ContinuousQuery, until tails: [[Offset]], delay: Duration) {
    let current = queries.engine.query(query.kind, named: query.name)
    guard let current, current.incarnation == query.incarnation else {
      remaining.removeFirst()
      return start()
    }
    // A reset or a new statement can change the inputs.
    guard current.drivingInputs == query.drivingInputs else {
      remaining[remaining.startIndex] = current
      return start()
    }
    queries.positions(
      of: query, on: executor,
      reply: executor.confine { [self] (summary: QuerySummary?) in
        let hasCaughtUp = summary?.position?.hasReached(tails) == true
        let isStopped =
          current.spec.isPaused && summary?.isLoading == false || summary?.state == .failed
          || summary?.state == .backoff && delay > .milliseconds(50)
          || !hasCaughtUp && outcome.isBlocked && queries.engine.waitsForMarks(current)
        guard let summary, hasCaughtUp || isStopped else {
          return retry(after: delay) { [self] in
            poll(query, until: tails, delay: min(delay * 1.5, .milliseconds(100)))
          }
        }
        guard current.hasStagesOrRefresh, hasCaughtUp, summary.state != .backoff else {
          return pass(summary, isStopped: isStopped, hasBacklog: !hasCaughtUp)
        }
        awaitRows(of: current, summary, isStopped: isStopped)
      })
  }

  /// The rows of a view with `refresh` or `now()` can be behind its position until a fresh read asks for them.
  private func awaitRows(of view: ContinuousQuery, _ summary: QuerySummary, isStopped: Bool) {
    queries.placement.rows(
      of: view, RowsRequest(.page(after: nil, rowsMax: 1, bytesMax: 1)), isFresh: true,
      on: executor,
      reply: executor.confine { [self] (result: Result<ViewRows, RowsFailure>) in
        switch result {
        case .success: pass(summary, isStopped: isStopped, hasBacklog: false)
        case .failure(.stopped): pass(summary, isStopped: true, hasBacklog: true)
        case .failure: retry(after: .milliseconds(100), start)
        }
      })
  }

  private func pass(_ summary: QuerySummary, isStopped: Bool, hasBacklog: Bool) {
    outcome.summaries.append(summary)
    outcome.hasStoppedQuery = outcome.hasStoppedQuery || isStopped
    outcome.hasBacklog = outcome.hasBacklog || hasBacklog
    remaining.removeFirst()
    start()
  }

  private func retry(after delay: Duration, _ body: @escaping () -> Void) {
    guard isWanted() else {
      outcome.isTimedOut = true
      return reply(outcome)
    }
    let run = executor.confine { (_: Void) in body() }
    executor.schedule(after: delay) { run(()) }
  }
}
