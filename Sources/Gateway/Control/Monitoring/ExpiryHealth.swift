// The problems that report records which expired before they were processed.
import Engine
import Wire

extension HealthProblem {
  init(_ loss: ExpiryLoss, isSubscriptionKept: Bool) {
    let resource = Resource(
      kind: .init(rawValue: loss.kind.rawValue) ?? .subscription, name: loss.name)
    let others = loss.omitted > 0 ? " The list is full, and omits \(loss.omitted) more." : ""
    self.init(
      kind: isSubscriptionKept ? .subscriptionStreamDeleted : .recordsMissed, severity: .critical,
      resource: resource, since: loss.at,
      message: "The stream \(loss.stream) expired with up to \(Self.count(loss.records, "record")) "
        + "that the \(loss.kind.rawValue) had not processed." + others,
      nextStep:
        "Give such streams a later expiry, and find out why the records were not processed. "
        + (isSubscriptionKept
          ? "Then run `millrace subscriptions delete \(loss.name)`."
          : Self.dismissal(of: loss.name)),
      action: isSubscriptionKept ? .delete(.subscription, loss.name) : .dismissLoss(of: resource))
  }

  /// The last step for a problem that reports a loss.
  static func dismissal(of name: String) -> String {
    "To accept the loss, run `millrace problems --dismiss \(name)`."
  }
}
