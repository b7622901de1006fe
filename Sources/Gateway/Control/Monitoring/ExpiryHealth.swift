// The problems that report records which expired before they were processed.
import Engine
import Wire

extension HealthProblem {
  init(_ loss: ExpiryLoss, isSubscriptionKept: Bool) {
    self.init(
      kind: isSubscriptionKept ? .subscriptionStreamDeleted : .recordsMissed, severity: .critical,
      resource: .init(kind: .init(rawValue: loss.kind.rawValue) ?? .subscription, name: loss.name),
      since: loss.at,
      message: "The stream \(loss.stream) expired with up to \(Self.count(loss.records, "record")) "
        + "that the \(loss.kind.rawValue) had not processed.",
      nextStep: "Give such streams a later expiry, and find out why the records were not processed."
        + (isSubscriptionKept
          ? " Then run `millrace subscriptions delete \(loss.name)`." : ""),
      action: isSubscriptionKept ? .delete(.subscription, loss.name) : nil)
  }

  /// The losses in the last day that no subscription's entry reports.
  static func expiryLosses(in engine: Engine, now: Timestamp) -> [HealthProblem] {
    engine.expiryLosses.recent.filter { now - $0.at < .seconds(86_400) }
      .map { HealthProblem($0, isSubscriptionKept: false) }
  }
}
