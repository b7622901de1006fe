// The statistics and problems of a subscription, derived from its summary and its webhook's status.
import Engine
import Wire

struct SubscriptionHealth: Sendable {
  /// The age from which a backlog can be a problem.
  static let lagMin = Duration.seconds(60)
  /// The age from which it is critical, as in the alert rule `MillraceConsumersBehind`.
  private static let criticalLag = Duration.seconds(3600)

  let subscription: Subscription
  let isStreamDeleted: Bool
  /// Nil if the stream was deleted or the values are unknown.
  let summary: SubscriptionSummary?
  var webhook: WebhookStatus?
  /// The name of the dead-letter stream if no stream has that name.
  var missingDeadLetterStream: String?
  /// Whether another store has taken over, which stops all webhooks and is a problem of its own.
  var isStoreReplaced = false

  /// Replies on any thread with those of `subscriptions` that this node owns.
  static func collect(
    _ subscriptions: [Subscription], _ gateway: Gateway, on executor: any Executor,
    reply: @escaping @Sendable ([SubscriptionHealth]) -> Void
  ) {
    let engine = gateway.engine
    let owned = subscriptions.filter { engine.home(of: $0.journal) == .here }
    engine.summaries(of: owned, on: executor) { summaries in
      gateway.webhookStatuses(of: owned) { webhooks in
        reply(
          zip(owned, summaries).map {
            SubscriptionHealth(
              subscription: $0, isStreamDeleted: engine.source(of: $0) == nil, summary: $1,
              webhook: webhooks[$0.incarnation],
              missingDeadLetterStream: $0.spec.deadLetter.flatMap {
                engine.stream(named: $0) == nil ? $0 : nil
              }, isStoreReplaced: engine.replacement.hasHappened)
          })
      }
    }
  }

  /// The field `stats` in a list of subscriptions.
  var document: JSONValue? {
    guard let summary else { return .none }
    let blockedBy: JSONValue? =
      summary.filterFailure != nil
      ? .string("filter")
      : summary.blockedBy.flatMap { SubscriptionStatusDocument.block($0)["reason"] }
    var document: JSONObject = [
      "backlog": SubscriptionStatusDocument.backlog(summary.backlog),
      "in_flight": .int(summary.inFlight), "consumers": .int(summary.consumers),
      "blocked_by": blockedBy ?? .null,
      "dead_letters": "\(summary.counts.deadLetters)", "dropped": "\(summary.counts.dropped)",
      "missed": "\(summary.counts.missed)",
    ]
    if let webhook { document["webhook"] = webhook.document }
    return .some(.object(document))
  }

  // MARK: Problems

  func problems(now: Timestamp) -> [HealthProblem] {
    [delivery(now), failedRecords(), missedRecords(now), filterMistake(now)].compactMap { $0 }
  }

  private var resource: HealthProblem.Resource {
    .init(kind: .subscription, name: subscription.name)
  }

  private func problem(
    _ kind: HealthProblem.Kind, _ severity: HealthProblem.Severity, since: Timestamp,
    _ message: String, next: String, action: ProblemAction? = nil
  ) -> HealthProblem {
    HealthProblem(
      kind: kind, severity: severity, resource: resource, since: since,
      message: message, nextStep: next, action: action,
      stream: ResourceName.systemStreams.first { $0 == subscription.spec.stream })
  }

  private func command(_ name: String, _ flags: String = "") -> String {
    "`millrace subscriptions \(name) \(subscription.name)\(flags)`"
  }

  /// The most specific reason why records are not being processed. A paused subscription has none.
  private func delivery(_ now: Timestamp) -> HealthProblem? {
    if isStreamDeleted, subscription.spec.expiredRecords > 0 {
      return HealthProblem(ExpiryLoss(subscription, at: now), isSubscriptionKept: true)
    }
    if isStreamDeleted {
      return problem(
        .subscriptionStreamDeleted, .warning, since: now,
        "The stream \(subscription.spec.stream) was deleted, so nothing more will be delivered.",
        next: "Delete the subscription with \(command("delete")).",
        action: .delete(.subscription, subscription.name))
    }
    let configurers = subscription.spec.configurers
    if let paused = HealthProblem.revocation(of: configurers, resource, .subscription, now: now) {
      return paused
    }
    if case .disabled(let reason, let at) = subscription.spec.state {
      return problem(
        .subscriptionDisabled, .critical, since: at,
        "The server has stopped delivery. " + HealthProblem.sentence(reason),
        next: "Fix the cause, and then run \(command("resume")).",
        action: .resume(.subscription, subscription.name))
    }
    guard subscription.spec.state == .active, let summary else { return nil }
    if let failure = summary.filterFailure {
      return problem(
        .subscriptionBlocked, .critical, since: now,
        "Delivery is blocked, because the SQL filter cannot be evaluated. "
          + HealthProblem.sentence(failure),
        next: "If the filter is at fault, run \(command("change", " --where CONDITION")). "
          + "Otherwise check the server's log for failing SQL workers. Delivery then resumes.")
    }
    if let block = summary.blockedBy {
      let detail = SubscriptionStatusDocument.block(block)["detail"]?.asString ?? ""
      if case .deadLetter = block, let stream = missingDeadLetterStream {
        return problem(
          .subscriptionBlocked, .critical, since: now,
          "Delivery is blocked. " + HealthProblem.sentence(detail),
          next: "Create the dead-letter stream with `millrace streams create \(stream)`.",
          action: .create(stream: stream))
      }
      let isWindow = if case .window = block { true } else { false }
      return problem(
        .subscriptionBlocked, .critical, since: now,
        "Delivery is blocked. " + HealthProblem.sentence(detail),
        next: isWindow
          ? "Find the oldest unsettled record with \(command("in-flight")), and settle it."
          : "Fix the reported cause. Delivery then resumes automatically.")
    }
    if isStoreReplaced, subscription.spec.webhook != nil { return nil }
    return failingWebhook(summary, now) ?? lag(summary, now)
  }

  private func failingWebhook(_ summary: SubscriptionSummary, _ now: Timestamp) -> HealthProblem? {
    guard let webhook else { return nil }
    let isDown = webhook.circuit != .closed
    let failures = webhook.consecutiveFailures
    guard isDown || (failures > 0 && summary.backlog.records > 0) else { return nil }
    let requests = failures == 1 ? "request" : "\(failures) requests"
    let state =
      isDown
      ? "The webhook endpoint is down, and only probes are sent."
      : "The last \(requests) to the webhook endpoint failed."
    return problem(
      .webhookFailing, isDown ? .critical : .warning, since: webhook.failingSince ?? now,
      state + (webhook.lastFailure?.error.map { " " + HealthProblem.sentence($0) } ?? ""),
      next: "See the responses of the endpoint with \(command("attempts")). After a repair, "
        + "\(command("retry")) delivers the waiting records ahead of their schedule.",
      action: .retry(subscription: subscription.name))
  }

  private func lag(_ summary: SubscriptionSummary, _ now: Timestamp) -> HealthProblem? {
    guard let age = summary.backlog.oldestAge, age >= Self.lagMin else { return nil }
    let severity: HealthProblem.Severity = age >= Self.criticalLag ? .critical : .warning
    let backlog =
      "The lag is \(HealthProblem.count(summary.backlog.records, "record")), and the oldest has "
      + "waited for \(HealthProblem.text(age))."
    let isWebhook = subscription.spec.webhook != nil
    // A consumer may hold a record until its deadline.
    let patience = max(
      Self.lagMin, subscription.spec.webhook?.timeout ?? subscription.spec.ackDeadline)
    if let since = summary.stalledSince, now - since >= patience {
      let isUnused = summary.consumers == 0 && summary.inFlight == 0 && !isWebhook
      return problem(
        .subscriptionStuck, severity, since: since,
        (isUnused ? "No consumer is connected. " : "The oldest record is not being settled. ")
          + backlog,
        next: isUnused
          ? "Start a consumer, or pause or delete the subscription if it is not needed now."
          : "Look for a stuck or repeatedly failing record with "
            + "\(command(isWebhook ? "retries" : "in-flight")).")
    }
    guard summary.isLagGrowing else { return nil }
    return problem(
      .lagGrowing, severity, since: now,
      "Records arrive faster than they are processed. " + backlog,
      next: isWebhook
        ? "Raise the concurrency or the rate limit of the webhook, or deliver in batches."
        : "Start more consumers, or raise max_in_flight.")
  }

  private func failedRecords() -> HealthProblem? {
    guard let summary, let failures = summary.failures,
      case let total = summary.counts.deadLetters + summary.counts.dropped,
      total != subscription.spec.dismissed.failed
    else { return nil }
    let records = HealthProblem.count(failures.count, "record")
    return problem(
      failures.wasLastDropped ? .recordsDropped : .deadLetters, .warning, since: failures.lastAt,
      failures.wasLastDropped
        ? "The subscription dropped \(records) that failed, because it has no dead-letter stream."
        : "The subscription dead-lettered \(records) after delivery failed.",
      next: "See the reasons with \(command("dead-letters")), fix the cause, and run "
        + "\(command("replay", " --failed")). " + HealthProblem.dismissal(of: subscription.name),
      action: .dismissLoss(of: resource, total: ("failed", total)))
  }

  private func filterMistake(_ now: Timestamp) -> HealthProblem? {
    guard let mistake = summary?.filterMistake else { return nil }
    let message = "The SQL filter has skipped every record so far."
    var problem = problem(
      .filterMatchesNothing, .warning, since: now, message,
      next: "Correct the filter with \(command("change", " --where CONDITION")), and then run "
        + "\(command("seek", " --to earliest")) to read the stream again.")
    problem.quoting = (
      "\(message) \(mistake)", { [subscription] in subscription.mayBeQuoted(to: $0) }
    )
    return problem
  }

  private func missedRecords(_ now: Timestamp) -> HealthProblem? {
    guard let summary, summary.counts.missed > 0,
      summary.counts.missed != subscription.spec.dismissed.missed
    else { return nil }
    return problem(
      .recordsMissed, .critical, since: summary.missedAt ?? now,
      "Retention or a trim deleted \(HealthProblem.count(summary.counts.missed, "record")) that "
        + "the subscription had not processed.",
      next: "Increase the retention of the stream, and find out why the consumers are lagging. "
        + HealthProblem.dismissal(of: subscription.name),
      action: .dismissLoss(of: resource, total: ("missed", summary.counts.missed)))
  }
}

extension Gateway {
  /// Replies on any thread with the status of each running webhook among `subscriptions`, by incarnation.
  fileprivate func webhookStatuses(
    of subscriptions: [Subscription], reply: @escaping @Sendable ([UInt64: WebhookStatus]) -> Void
  ) {
    let webhooks = subscriptions.filter { $0.spec.webhook != nil }
    gatherInBatches(
      webhooks, on: { $0.journal.executor },
      each: { [self] subscription, reply in withRunner(of: subscription) { reply($0?.status) } },
      then: { (statuses: [WebhookStatus?]) in
        var found: [UInt64: WebhookStatus] = [:]
        for (webhook, status) in zip(webhooks, statuses) { found[webhook.incarnation] = status }
        reply(found)
      })
  }
}

extension Subscription {
  /// Whether a client with `scopes` can get the subscription's records anyway.
  func mayBeQuoted(to scopes: Scopes) -> Bool {
    scopes.allow(.readStreams, on: spec.stream) || scopes.allow(.consumeSubscriptions, on: name)
  }
}
