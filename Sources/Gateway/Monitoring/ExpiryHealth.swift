// The problems that report records which expired before a subscription had processed them.
import Engine
import Wire

extension HealthProblem {
  init(_ loss: ExpiryLoss, isSubscriptionKept: Bool) {
    self.init(
      kind: isSubscriptionKept ? .subscriptionStreamDeleted : .recordsMissed, severity: .critical,
      resource: .init(kind: .subscription, name: loss.subscription), since: loss.at,
      message: "The stream \(loss.stream) expired with up to \(Self.count(loss.records, "record")) "
        + "that the subscription had not processed.",
      nextStep: "Give such streams a later expiry, and find out why the records were not processed."
        + (isSubscriptionKept
          ? " Then run `millrace subscriptions delete \(loss.subscription)`." : ""),
      action: isSubscriptionKept ? .delete(.subscription, loss.subscription) : nil)
  }

  /// The losses in the last day of subscriptions that were deleted with their stream.
  static func expiryLosses(in engine: Engine, now: Timestamp) -> [HealthProblem] {
    engine.expiryLosses.recent.filter { now - $0.at < .seconds(86_400) }
      .map { HealthProblem($0, isSubscriptionKept: false) }
  }
}
