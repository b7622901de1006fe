// Finds the problems of a connector.
import IO
import Wire

extension HealthProblem {
  static func all(of connector: Connector, _ view: ConnectorView?, _ engine: Engine, now: Timestamp)
    -> [HealthProblem]
  {
    guard let view,
      let repair = CopyRepair(connector, engine, sourceResendsRows: view.sourceResendsRows)
    else { return [] }
    let resource = Resource(kind: .connector, name: connector.name)
    let logs = "See the details with \(repair.command("logs"))."
    func isListed(_ time: Timestamp) -> Bool {
      repair.settings.dismissedAt.map { $0 < time } ?? true
    }
    func loss(
      _ kind: Kind, at time: Timestamp?, _ message: String, _ detail: String?,
      _ advice: () -> CopyRepair.Advice
    ) -> HealthProblem? {
      guard let time, isListed(time) else { return nil }
      let (next, action) = advice()
      return HealthProblem(
        kind: kind, severity: .critical, resource: resource, since: time, message: message,
        nextStep: next, action: action,
        quoting: detail.map { ("\(message) \($0)", mayQuote(connector)) })
    }
    let missed = loss(
      .recordsMissed, at: view.sinkPosition?.missedAt,
      "Retention or a trim deleted records before the destination received them.", nil
    ) { repair.advice(for: nil) }
    let dropped = loss(
      .recordsDropped, at: view.sinkPosition?.droppedAt,
      "The destination lacks records that it rejected, or for which its filter raised an error.",
      view.filterError.map(sentence)
    ) {
      let place = connector.spec.deadLetter.map { "The stream \($0) has them." } ?? logs
      return (
        "\(place) Correct the cause, and then reset the connector. \(repair.dismissal.next)",
        repair.dismissal.action
      )
    }
    // A dismissal accepts all differences, so the problem names them together and prefers a repair.
    let differences = view.differences.filter { isListed($0.at) }
    let differs = loss(
      .copyDiffers, at: differences.map(\.at).min(), "The copy differs from its input.",
      summary(of: differences)
    ) {
      let causes = differences.map(\.cause)
      let advice = (causes.filter(\.needsReplacement) + causes).lazy.map { repair.advice(for: $0) }
      return advice.first { !$0.action.isDismissal } ?? advice.first ?? repair.dismissal
    }
    let lagging = HealthProblem(
      kind: .connectorLagging, severity: .warning, resource: resource, since: now,
      message: connector.isSource
        ? "The source has sent nothing for over 15 minutes."
        : "The destination is \(count(view.lag ?? 0, "record")) behind, and has confirmed none "
          + "for over a minute.",
      nextStep: connector.isSource
        ? "\(logs) If it is waiting for a rate limit, let it continue. Otherwise restart it."
        : "\(logs) Check that its database is reachable and the table is not locked.",
      action: .restart(connector: connector.name))
    let unmatched = view.filterWarning.map {
      HealthProblem(
        kind: .filterMatchesNothing, severity: .warning, resource: resource, since: now,
        message: "The filter has selected no usable record.",
        nextStep: "Correct it with \(repair.command("change")).",
        quoting: ("The filter has selected no usable record. \(sentence($0))", mayQuote(connector)))
    }
    let blocked = view.filterObstacle.map {
      HealthProblem(
        kind: .connectorBlocked, severity: .critical, resource: resource, since: now, message: $0,
        nextStep: "Change `where` or `select` with \(repair.command("change")).")
    }
    return [
      HealthProblem(view, repair, now: now), differs, missed, dropped, unmatched,
      blocked ?? (view.isStalled ? lagging : nil),
      revocation(of: connector.spec.configurers, resource, .connector, now: now),
    ].compactMap { $0 }
  }

  private static let namedDifferencesMax = 5

  private static func summary(of differences: [CopyDifference]) -> String {
    var seen: Set<String> = []
    let messages = differences.map { sentence($0.message) }.filter { seen.insert($0).inserted }
    let omitted = messages.count - namedDifferencesMax
    return messages.prefix(namedDifferencesMax).joined(separator: " ")
      + (omitted > 0 ? " The connector's state lists \(omitted) more." : "")
  }

  private static func mayQuote(_ connector: Connector) -> @Sendable (Scopes) -> Bool {
    { [inputs = connector.inputs] scopes in inputs.allSatisfy { scopes.allow(.readStreams, on: $0) }
    }
  }

  /// Returns nil unless the connector has failed or is retrying after a failure.
  private init?(
    _ view: ConnectorView, _ repair: CopyRepair, now: Timestamp
  ) {
    let (connector, engine) = (repair.connector, repair.engine)
    guard view.state == "failed" || view.state == "backoff" else { return nil }
    let (name, hasFailed) = (connector.name, view.state == "failed")
    let summary =
      hasFailed
      ? "The connector has failed and will not be retried."
      : "The last run of the connector failed, and it will be retried."
    let logs = "See its output with `millrace connectors logs \(name)`"
    self.init(
      kind: hasFailed ? .connectorFailed : .connectorRetrying,
      severity: hasFailed ? .critical : .warning, resource: .init(kind: .connector, name: name),
      since: view.lastFailure?.at ?? now, message: summary, nextStep: logs + ".")
    if let reason = view.lastFailure?.failure.message {
      quoting = ("\(summary) \(Self.sentence(reason))", Self.mayQuote(connector))
    }
    let isBroken = connector.streamReferences.prefix(connector.spec.streams.count).contains {
      reference in
      guard let stream = engine.stream(named: reference.name), reference.refers(to: stream) else {
        return true
      }
      return reference.access == .write && stream.isClosed
    }
    // In a cluster, this node may not have learned that the stream is closed.
    if isBroken || view.lastFailure?.failure == .closedStream {
      nextStep =
        "A stream of the connector was deleted or closed. Delete the connector with "
        + "`millrace connectors delete \(name)`, and create it again."
      action = .delete(.connector, name)
    } else if let stream = connector.spec.deadLetter, engine.stream(named: stream) == nil {
      nextStep = "Create the dead-letter stream with `millrace streams create \(stream)`."
      action = .create(stream: stream).followed(by: .restart(connector: name))
    } else if hasFailed, view.lastFailure?.failure.remedy == .refresh,
      let refresh = repair.refresh
    {
      (nextStep, action) = (refresh.next, refresh.action)
    } else if hasFailed, !connector.isSource, connector.spec.deadLetter == nil,
      view.lastFailure?.failure.remedy == .deadLetter
    {
      let stream = "\(name.prefix(200)).dead"
      nextStep =
        "Correct the settings or the table, and restart the connector. To set such records "
        + "aside instead, create the stream \(stream) and run "
        + "\(repair.command("change", " --dead-letter \(stream)"))."
      action = .deadLetter(ofConnector: name, to: stream)
    } else if hasFailed {
      nextStep = logs + ", and then correct its configuration, or fix the cause and restart it."
      action = .restart(connector: name)
    }
  }
}
