// A simulated webhook consumer, which reports one result for each delivery of a single record or a batch.
import Engine
import Wire

final class WebhookConsumer: Client {
  private final class Endpoint {
    let subscription: SubscriptionModel
    let context: SubscriptionModel.RequestContext
    var attachment: Attachment?
    var isOver = false
    var held: [Delivery] = []
    var outcomesInFlight = 0
    init(_ subscription: SubscriptionModel, _ context: SubscriptionModel.RequestContext) {
      self.subscription = subscription
      self.context = context
    }
  }
  private var endpoints: [Endpoint] = []

  override func start() { act() }
  override func dropped() { endpoints = [] }
  override var isSettled: Bool {
    endpoints.allSatisfy { $0.held.isEmpty && $0.outcomesInFlight == 0 }
  }
  override var waitsFor: String { "\(endpoints.map(\.held.count)) attempts" }

  private func act() {
    defer { later(pause()) { self.act() } }
    guard let subscriptionAdmin = simulation.subscriptionAdmin else { return }
    for subscription in subscriptionAdmin.subscriptions where subscription.plan.isWebhook {
      if !endpoints.contains(where: { $0.subscription === subscription }) {
        attach(to: subscription)
      }
    }
    guard !endpoints.isEmpty else { return }
    let endpoint = endpoints[random.below(endpoints.count)]
    guard let attachment = endpoint.attachment else { return }
    let isStale = !endpoint.subscription.holds(endpoint.context)
    if isStale || random.oneIn(isWindingDown ? 1000 : 60) {
      note("leaves \(endpoint.subscription.label)")
      model.counts.closed += 1
      attachment.close()
      return over(endpoint)
    }
    if random.oneIn(3) || isWindingDown {
      // The new credit replaces the remaining credit.
      attachment.credit(random.oneIn(6) && !isWindingDown ? 0 : 1 + random.below(6))
    }
    if !endpoint.held.isEmpty { reportOutcome(endpoint, attachment) }
  }

  private func attach(to subscription: SubscriptionModel) {
    let context = subscription.requestContext()
    guard !context.isUncertain, let handle = handle(of: subscription) else { return }
    let endpoint = Endpoint(subscription, context)
    endpoints.append(endpoint)
    var options = ConsumerOptions(name: name, kind: .webhook, credit: random.below(3))
    options.recordsMax = 1
    if let recordsMax = subscription.plan.batchRecordsMax {
      options.recordsMax = recordsMax
      options.units = ConsumerOptions.Units(
        recordsMax: recordsMax, linger: .milliseconds(random.below(6)))
    }
    note("attends to \(subscription.label)")
    process!.engine.attach(
      handle, options, on: executor,
      deliver: reply { self.received($0, endpoint) },
      reply: reply { (result: Result<Attachment, SubscriptionError>) in
        switch result {
        case .success(let attachment): endpoint.attachment = attachment
        case .failure(let error):
          self.note("cannot attend to \(subscription.label): \(error)")
          self.over(endpoint)
          subscription.justify(error)
        }
      })
  }

  private func received(_ event: ConsumerEvent, _ endpoint: Endpoint) {
    guard !endpoint.isOver else { return }
    switch event {
    case .delivery(let delivery):
      note(
        "attempts \(delivery.recordCount) of \(endpoint.subscription.label) "
          + "as \(delivery.lease.text)"
      )
      guard endpoint.subscription.holds(endpoint.context) else { return }
      let recordsMax = endpoint.subscription.plan.batchRecordsMax ?? 1
      if delivery.recordCount > recordsMax {
        violate(
          "a webhook batch is within its limit", "\(delivery.recordCount), at most \(recordsMax)")
      }
      endpoint.subscription.handleResult(delivery, context: endpoint.context, by: name)
      model.counts.attempts += 1
      endpoint.held.append(delivery)
      simulation.occurred(.shown)
    case .ended(let end):
      note("learns that \(endpoint.subscription.label) ended: \(end)")
      over(endpoint)
      endpoint.subscription.justify(end)
    }
  }

  private func over(_ endpoint: Endpoint) {
    endpoint.isOver = true
    for delivery in endpoint.held { endpoint.subscription.loosen(delivery.lease) }
    endpoints.removeAll { $0 === endpoint }
  }

  // MARK: Delivery results

  private func reportOutcome(_ endpoint: Endpoint, _ attachment: Attachment) {
    guard isWindingDown || random.oneIn(2) else { return }
    let delivery = endpoint.held.remove(at: random.below(endpoint.held.count))
    let lease = delivery.lease
    let subscription = endpoint.subscription
    let context = subscription.requestContext()
    let verdict = drawOutcome()
    let ids = subscription.members(of: lease)
    var reason: String?
    switch verdict {
    case .delivered:
      for id in ids { subscription.willSettle(id) }
    case .exhausted(let text):
      // An exhausted batch is split, so no record is settled yet.
      guard ids.count == 1 else {
        subscription.mayBeSplit(lease)
        break
      }
      reason = text
      for id in ids { subscription.willSettle(id) }
    case .split: subscription.mayBeSplit(lease)
    case .retry: break
    }
    subscription.loosen(lease)
    note("reports \(verdict) of \(lease.text)")
    endpoint.outcomesInFlight += 1
    attachment.settle(
      lease, verdict,
      reply: reply { (result: Result<SettleStatus, SubscriptionError>) in
        endpoint.outcomesInFlight -= 1
        self.handleResult(result, verdict, ids, subscription, context, reason)
      })
  }

  private func drawOutcome() -> DeliveryOutcome {
    switch isWindingDown ? 0 : random.below(20) {
    case 0..<13: .delivered
    case 13...16:
      .retry(after: .milliseconds(random.below(20)), countsAsFailure: random.oneIn(2))
    case 17, 18: .exhausted(reason: "\(name) rejects it")
    default: .split
    }
  }

  private func handleResult(
    _ result: Result<SettleStatus, SubscriptionError>, _ verdict: DeliveryOutcome, _ ids: [AckID],
    _ subscription: SubscriptionModel, _ context: SubscriptionModel.RequestContext,
    _ reason: String?
  ) {
    var end = SubscriptionModel.SettleEnd.refused
    switch result {
    case .success(.ok):
      note("receives + of \(subscription.label)")
      end = .ok
      model.counts.settled += 1
      simulation.occurred(.acknowledged)
    case .success(.stale):
      note("receives - of \(subscription.label)")
      model.counts.stale += 1
    case .failure(let error):
      note("cannot settle: \(error)")
      if !error.hadNoEffect { end = .unknown }
      subscription.justify(error)
    }
    if case .delivered = verdict {
      for id in ids { subscription.settled(id, end, context: context) }
    } else if let reason {
      for id in ids { subscription.settled(id, end, context: context, exhaustedBy: reason) }
    }
  }
}
