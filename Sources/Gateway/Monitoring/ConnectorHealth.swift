// Finds the problems of a connector.
import IO
import Wire

extension HealthProblem {
  /// How long a loss is reported.
  private static let reportingTime = Duration.seconds(86_400)

  static func all(of connector: Connector, _ view: ConnectorView?, _ engine: Engine, now: Timestamp)
    -> [HealthProblem]
  {
    func loss(_ kind: Kind, at time: Timestamp?, _ message: String, next: String) -> HealthProblem?
    {
      guard let time, now - time < reportingTime else { return nil }
      return HealthProblem(
        kind: kind, severity: .critical, resource: .init(kind: .connector, name: connector.name),
        since: time, message: message,
        nextStep: "See their offsets with `millrace connectors logs \(connector.name)`. \(next)")
    }
    let missed = loss(
      .recordsMissed, at: view?.sinkPosition?.missedAt,
      "Retention or a trim deleted records before the destination received them.",
      next: "Increase the retention of the stream, and have the producer send them again.")
    var dropped = loss(
      .recordsDropped, at: view?.sinkPosition?.droppedAt,
      "The destination lacks records for which its filter raised an error.",
      next: "Correct the filter, and then reset the connector.")
    if let message = dropped?.message, let error = view?.filterError {
      dropped?.quoting = ("\(message) \(sentence(error))", mayQuote(connector))
    }
    return [HealthProblem(view, of: connector, engine, now: now), missed, dropped].compactMap { $0 }
  }

  private static func mayQuote(_ connector: Connector) -> @Sendable (Scopes) -> Bool {
    { [inputs = connector.inputs] scopes in inputs.allSatisfy { scopes.allow(.readStreams, on: $0) }
    }
  }

  /// Returns nil unless the connector has failed or is retrying after a failure.
  private init?(
    _ view: ConnectorView?, of connector: Connector, _ engine: Engine, now: Timestamp
  ) {
    guard let view, view.state == "failed" || view.state == "backoff" else { return nil }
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
    let isBroken = connector.streamReferences.contains { reference in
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
    } else if hasFailed {
      nextStep = logs + ", and then correct its configuration, or fix the cause and restart it."
      action = .restart(connector: name)
    }
  }
}
