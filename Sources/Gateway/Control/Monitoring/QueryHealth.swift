// Finds the problems of the continuous queries, views and tables that run on this node.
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
    of statuses: [(query: ContinuousQuery, status: QueryStatus)], _ engine: Engine, now: Duration,
    wall: Timestamp
  ) -> [HealthProblem] {
    let earlier = marks
    marks = [:]
    return statuses.flatMap { query, status -> [HealthProblem] in
      let subject = QueryProblemBuilder(query: query, status: status, engine: engine, now: wall)
      switch status.state {
      case .paused: return [subject.erasureLoss].compactMap { $0 }
      case .failed, .backoff:
        let isStopped = status.changedColumns.contains { $0.change != .widened }
        let error = isStopped ? subject.changedColumn : subject.error
        return [error, subject.rejections, subject.erasureLoss].compactMap { $0 }
      case .starting, .running:
        let wait = oldestWait(of: query, status, earlier: earlier, now: now)
        return [
          wait.flatMap { $0 < Self.waitMax ? nil : subject.lag(waitingFor: $0) },
          subject.rejections, subject.pausedLookup, subject.changedColumn, subject.missingRows,
          subject.erasureLoss,
        ].compactMap { $0 }
      }
    }
  }

  /// Returns how long the oldest unprocessed record has waited at least, or nil if there is none.
  private mutating func oldestWait(
    of query: ContinuousQuery, _ status: QueryStatus,
    earlier: [Run: [(records: Int, at: Duration)]], now: Duration
  ) -> Duration? {
    let run = Run(incarnation: query.incarnation, generation: query.spec.generation)
    guard let lag = status.lag, lag > 0 else { return nil }
    var pending = (earlier[run] ?? []).filter { $0.records > status.counts.recordsIn }
    if pending.count < Self.marksMax, pending.last.map({ now - $0.at >= Self.markInterval }) ?? true
    {
      pending.append((status.counts.recordsIn + lag, now))
    }
    marks[run] = pending
    return pending.first.map { now - $0.at }
  }
}

/// Describes the problems of one query or view.
private struct QueryProblemBuilder {
  private static let rejectedShareMin = 0.1
  private static let rejectedRecordsMin = 5.0
  /// How long rejections that lose no record are reported after the last one.
  private static let reportingTime = Duration.seconds(86_400)

  let query: ContinuousQuery
  let status: QueryStatus
  let engine: Engine
  let now: Timestamp

  private var noun: String { query.kind.rawValue }

  private func command(_ name: String, _ flags: String = "") -> String {
    "`millrace \(query.kind.collection) \(name) \(query.name)\(flags)`"
  }

  private func problem(
    _ kind: HealthProblem.Kind, _ severity: HealthProblem.Severity, _ message: String, next: String
  ) -> HealthProblem {
    HealthProblem(
      kind: kind, severity: severity, resource: .init(query), since: now, message: message,
      nextStep: next)
  }

  var error: HealthProblem {
    let hasFailed = status.state == .failed
    let summary = hasFailed ? "The \(noun) has stopped." : "The \(noun) is retrying after an error."
    let (next, action) = remedy
    var problem = problem(
      hasFailed ? .queryFailed : .queryRetrying,
      hasFailed || status.remedy == .freeSpace || query.kind == .table ? .critical : .warning,
      summary, next: next)
    problem.action = action
    guard let error = status.lastError else { return problem }
    let inputs = query.inputs
    problem.since = error.at
    problem.message += " " + HealthProblem.sentence(error.redactedMessage)
    problem.quoting = (
      "\(summary) \(HealthProblem.sentence(error.message))",
      { scopes in inputs.allSatisfy { scopes.allow(.readStreams, on: $0) } }
    )
    return problem
  }

  private var remedy: (next: String, action: ProblemAction?) {
    guard query.kind != .table else {
      let step =
        status.remedy == .raiseLimit
        ? "Raise the reported limit, and restart the server."
        : [nil, .retry, .freeSpace].contains(status.remedy)
          ? "Fix the reported cause. The table then continues automatically."
          : "Restore a backup, or delete the stream and load it again."
      return (step + " Until then, retention keeps its records.", nil)
    }
    let outputs = query.streamReferences.filter { $0.access == .write }
    // No reset helps once a view has taken the name of an output.
    let isDisplaced = outputs.contains { engine.stream(named: $0.name)?.view != nil }
    if query.spec.settings["replacement"] != nil,
      [.replace, .raiseLimit, .skip].contains(status.remedy)
    {
      return (
        "If the pending statement is the cause, cancel it with \(command("change", " --rebuild")). "
          + "To abandon the current statement instead, run \(command("reset")).",
        .cancelRebuild(of: query)
      )
    }
    switch isDisplaced ? .replace : status.remedy {
    case nil, .retry:
      if let pausedLookup { return (pausedLookup.nextStep, pausedLookup.action) }
      return ("If this continues, see \(command("show")) and the server's log.", nil)
    case .freeSpace:
      let place = engine.services.cluster.map { " in NATS or on the node \($0.node)" } ?? ""
      return ("Free storage space\(place). The \(noun) then continues automatically.", nil)
    case .createStream(let name):
      guard engine.stream(named: name).map(engine.hasExpired) ?? true else {
        return ("Run \(command("resume")).", .resume(query.resourceKind, query.name))
      }
      return (
        "Run `millrace streams create \(name)`, and then \(command("resume")).",
        .resume(query, creating: name)
      )
    case .freeQuota(let rejection):
      return (
        "Trim streams or delete views, or raise limits.stored_bytes with PATCH "
          + "\(rejection.path). The \(noun) "
          + "then continues automatically.", nil
      )
    case .skip:
      return (
        "To continue without these records, run \(command("resume", " --skip")).", .skip(query)
      )
    case .reset: return resetRemedy
    case .raiseLimit:
      return (
        "Raise the reported limit. The \(noun) continues after a restart or "
          + "\(command("resume")). Otherwise "
          + "replace it with one that needs less.", nil
      )
    case .replace:
      return (
        "Delete the \(noun) with \(command("delete")), correct the cause, and create it again.",
        .delete(query.resourceKind, query.name)
      )
    }
  }

  private var resetRemedy: (next: String, action: ProblemAction?) {
    let missing = Set(query.inputs).filter {
      engine.stream(named: $0).map(engine.hasExpired) ?? true
    }.sorted()
    if let view = query.spec.inputs.first(where: { $0.isView && missing.contains($0.stream.name) })
    {
      return ("Create the view \(view.stream.name) again, and then run \(command("reset")).", nil)
    }
    let tables = query.spec.inputs.filter(\.isTable).map(\.stream.name)
    let creations = missing.map {
      "`millrace streams create \($0)\(tables.contains($0) ? " --table" : "")`, "
    }.joined()
    return (
      "To start over with an empty state, run "
        + "\(creations)\(missing.isEmpty ? "" : "and then ")\(command("reset")).",
      .reset(query, creating: missing)
    )
  }

  /// A joined view that has failed is listed itself, but a paused one is not.
  var pausedLookup: HealthProblem? {
    let joined = query.spec.inputs.dropFirst(query.kind == .view ? 0 : 1).compactMap {
      engine.stream(of: $0.stream)?.view
    }
    guard let view = joined.first(where: \.spec.isPaused) else { return pausedUpstream }
    var problem = problem(
      .queryInputPaused, .warning,
      "The \(noun) reads the view \(view.name), which is paused, so it uses outdated rows.",
      next: "Resume that view with `millrace views resume \(view.name)`.")
    problem.action = .resume(.view, view.name)
    return problem
  }

  private var pausedUpstream: HealthProblem? {
    guard query.spec.settings["time"] != nil,
      let paused = Pipeline(engine: engine).upstream(of: query.drivingInputs).first(
        where: \.spec.isPaused)
    else { return nil }
    var problem = problem(
      .queryInputPaused, .warning,
      "The \(paused.kind.rawValue) \(paused.name), which feeds this \(noun), is paused. Windows "
        + "and intervals stay open while it has unprocessed records.",
      next: "Run `millrace \(paused.kind.collection) resume \(paused.name)`.")
    problem.action = .resume(paused.resourceKind, paused.name)
    return problem
  }

  var changedColumn: HealthProblem? {
    guard let column = status.changedColumns.first else { return nil }
    let change =
      query.kind == .view
      ? "Change the statement with \(command("change", " --rebuild")), and then run "
        + "\(command("reset"))."
      : "Create a query with the new column."
    var problem = problem(
      .queryColumnChanged, .critical, "A source has changed a column that the \(noun) uses.",
      next: column.change == .removed ? change : "Run \(command("reset")).")
    problem.quoting = (column.message, { $0.allow(.readStreams, on: column.stream) })
    if column.change != .removed { problem.action = .reset(query, creating: []) }
    return problem
  }

  /// Without a source, the rows are gone permanently, and only the table's readers are warned.
  var missingRows: HealthProblem? {
    guard query.kind == .table, !query.spec.isCompleteTable, !query.spec.hasPartialSnapshot,
      let stream = engine.output(of: query),
      engine.connectors(that: .write, stream).contains(where: {
        $0.spec.streams.contains(stream.use)
      })
    else { return nil }
    return problem(
      .tableIncomplete, .critical,
      "The table began after records had been trimmed or lost, so it lacks their rows.",
      next:
        "Reset the source that writes it with `millrace connectors reset NAME`, so that it sends "
        + "all rows again.")
  }

  var erasureLoss: HealthProblem? {
    guard let time = query.spec.erasures.lostRecordsAt else { return nil }
    var problem = problem(
      .recordsMissed, .critical,
      "The \(noun) can lack records of erased keys that were appended after the erasure, because "
        + "its input was trimmed before it applied that erasure. Other keys are not affected.",
      next: "If those keys have received records since the erasure, append the trimmed ones again. "
        + HealthProblem.dismissal(of: query.name))
    problem.since = time
    problem.action = .dismissLoss(
      of: .init(kind: query.kind == .query ? .query : .view, name: query.name))
    return problem
  }

  func lag(waitingFor wait: Duration) -> HealthProblem {
    problem(
      .queryLagging, .warning,
      "The \(noun) is \(HealthProblem.count(status.lag ?? 0, "record")) behind its input, and the "
        + "oldest has waited for at least \(HealthProblem.text(wait)).",
      next: "Check with \(command("show")) whether the lag is falling. If it is "
        + "not, simplify the statement or split its input.")
  }

  var rejections: HealthProblem? {
    let recent = status.recentRejections
    // A result that lacks a record stays wrong, so only a dismissal ends the report.
    let isLoss = query.kind != .table && (query.spec.deadLetter == nil || query.usesEventTime)
    let undismissed = status.counts.rejected - query.spec.dismissedRejections
    guard let last = recent.lastRejectionAt,
      isLoss ? undismissed > 0 : now - last < Self.reportingTime,
      // One rejected record is a row that stays missing or outdated.
      isLoss || query.kind == .table
        || zip(query.currentInputs, query.drivingInputs).contains(where: { $0.isTable && $1 != nil }
        )
        || recent.rejected >= max(Self.rejectedRecordsMin, recent.records * Self.rejectedShareMin)
    else { return nil }
    let percent = Int((100 * recent.rejected / max(recent.records, 1)).rounded())
    let share = percent > 0 ? "\(percent)%" : "less than 1%"
    let fate =
      query.spec.deadLetter.map { "The stream \($0.name) has them." }
      ?? (isLoss ? "It has no dead-letter stream." : "They lack a key or are not JSON.")
    let isLate = 2 * status.counts.rejected(as: .late) > status.counts.rejected
    var problem = problem(
      .queryRejecting, .warning,
      isLoss
        ? "The \(noun) rejected \(HealthProblem.count(undismissed, "record")). \(fate)"
        : "The \(noun) rejected \(share) of its last "
          + "\(HealthProblem.count(Int(recent.records.rounded()), "record")). \(fate)",
      next: query.kind == .table
        ? "Make the resources that write the stream append JSON records with keys."
        : "See the last reason with \(command("show")). Then correct the producer, or "
          + (isLate
            ? "run \(command("change", " --lateness DURATION"))."
            : "use a statement that accepts these records."))
    guard isLoss else { return problem }
    problem.nextStep += " " + HealthProblem.dismissal(of: query.name)
    problem.action = .dismissLoss(of: .init(query), total: ("failed", status.counts.rejected))
    return problem
  }
}

extension HealthProblem.Resource {
  init(_ query: ContinuousQuery) {
    self.init(
      kind: query.kind == .query ? .query : query.kind == .view ? .view : .stream, name: query.name)
  }
}
