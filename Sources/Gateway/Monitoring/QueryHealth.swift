// Finds the problems of the continuous queries and views that run on this node.
import IO
import Wire

/// Detects lag by noting how many records a query must process to catch up, and checking later whether it has.
struct QueryHealth: Sendable {
  private static let waitMax = Duration.seconds(60)
  /// With `marksMax`, this bounds the memory for a query that has stalled.
  private static let markInterval = Duration.seconds(10)
  private static let marksMax = 64

  private struct Run: Hashable {
    var incarnation: UInt64
    var generation: UInt64
  }

  /// For each run, the values of `recordsIn` that it has not reached yet and when they were noted, oldest first.
  private var marks: [Run: [(records: Int, at: Duration)]] = [:]

  /// - Parameter now: The monotonic time.
  mutating func problems(
    of statuses: [(query: ContinuousQuery, status: QueryStatus)], now: Duration, wall: Timestamp
  ) -> [HealthProblem] {
    let earlier = marks
    marks = [:]
    return statuses.compactMap { query, status in
      let (noun, command) = (query.kind.rawValue, "millrace \(query.kind.collection)")
      let resource = HealthProblem.Resource(
        kind: query.kind == .view ? .view : .query, name: query.name)
      let reason = status.lastError.map { " " + HealthProblem.sentence($0.message) } ?? ""
      switch status.state {
      case .paused: return nil
      case .failed:
        return HealthProblem(
          kind: .queryFailed, severity: .critical, resource: resource,
          since: status.lastError?.at ?? wall, message: "The \(noun) has stopped.\(reason)",
          nextStep: "Correct the cause, and then run `\(command) resume \(query.name)`.")
      case .backoff:
        return HealthProblem(
          kind: .queryRetrying, severity: .warning, resource: resource,
          since: status.lastError?.at ?? wall,
          message: "The \(noun) is retrying after an error.\(reason)",
          nextStep: "If this continues, see `\(command) show \(query.name)` and the server's log.")
      case .starting, .running:
        let run = Run(incarnation: query.incarnation, generation: query.spec.generation)
        guard let lag = status.lag, lag > 0 else { return nil }
        var pending = (earlier[run] ?? []).filter { $0.records > status.counts.recordsIn }
        if pending.count < Self.marksMax,
          pending.last.map({ now - $0.at >= Self.markInterval }) ?? true
        {
          pending.append((status.counts.recordsIn + lag, now))
        }
        marks[run] = pending
        guard let oldest = pending.first, now - oldest.at >= Self.waitMax else { return nil }
        return HealthProblem(
          kind: .queryLagging, severity: .warning, resource: resource, since: wall,
          message: "The \(noun) is \(HealthProblem.count(lag, "record")) behind its input, and the "
            + "oldest has waited for at least \(HealthProblem.text(now - oldest.at)).",
          nextStep:
            "Check with `\(command) show \(query.name)` whether the lag is falling. If it is "
            + "not, simplify the statement or split its input."
        )
      }
    }
  }
}
