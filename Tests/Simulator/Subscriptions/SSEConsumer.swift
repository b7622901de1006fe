// A simulated server-sent events consumer, which has a limit on records in flight and may disconnect at any time.
import Engine
import Wire

final class SSEConsumer: Consumer {
  private final class Connection {
    let subscription: SubscriptionModel
    let context: SubscriptionModel.RequestContext
    let share: Int?
    /// The number of deliveries that the server may still send.
    var credit: Int
    /// The number of deliveries received since credit was last granted.
    var taken = 0
    var attachment: Attachment?
    var isOver = false
    var leases: [LeaseID] = []
    init(
      _ subscription: SubscriptionModel, _ context: SubscriptionModel.RequestContext, share: Int?,
      credit: Int
    ) {
      self.subscription = subscription
      self.context = context
      self.share = share
      self.credit = credit
    }
  }
  private var connection: Connection?

  override func start() { act() }

  override func dropped() {
    super.dropped()
    connection = nil
  }

  private func act() {
    defer { later(pause()) { self.act() } }
    if !held.isEmpty || random.oneIn(6) { settleSome() }
    guard let connection else {
      guard let subscription = simulation.subscriptionAdmin?.pick(&random, webhooks: false) else {
        return
      }
      return connect(to: subscription)
    }
    guard let attachment = connection.attachment else { return }
    // Deliveries from before and after a seek cannot be distinguished, so reconnect.
    let isStale = !connection.subscription.holds(connection.context)
    if isStale || random.oneIn(isWindingDown ? 400 : 40) { return close(connection, attachment) }
    guard connection.taken > 0, isWindingDown || random.oneIn(3) else { return }
    connection.credit += connection.taken
    attachment.more(connection.taken)
    connection.taken = 0
  }

  private func connect(to subscription: SubscriptionModel) {
    let context = subscription.requestContext()
    guard !context.isUncertain, let handle = handle(of: subscription) else { return }
    let share = random.oneIn(2) ? 1 + random.below(20) : nil
    let created = Connection(subscription, context, share: share, credit: 1 + random.below(8))
    connection = created
    var options = ConsumerOptions(name: name, kind: .sse, share: share, credit: created.credit)
    options.recordsMax = 1 + random.below(20)
    options.bytesMax = 1 + random.below(8000)
    note("listens to \(subscription.label), share \(share.map(String.init) ?? "fair")")
    process!.engine.attach(
      handle, options, on: executor,
      deliver: reply { self.received($0, created) },
      reply: reply { (result: Result<Attachment, SubscriptionError>) in
        switch result {
        case .success(let attachment): created.attachment = attachment
        case .failure(let error):
          self.note("cannot listen to \(subscription.label): \(error)")
          self.connection = nil
          subscription.justify(error)
        }
      })
  }

  private func received(_ event: ConsumerEvent, _ connection: Connection) {
    // Ignore events that were in flight when the connection closed.
    guard !connection.isOver else { return }
    let subscription = connection.subscription
    switch event {
    case .delivery(let delivery):
      if connection.attachment == nil {
        violate("the response precedes deliveries", subscription.label)
      }
      connection.taken += 1
      connection.credit -= 1
      if connection.credit < 0 { violate("credit is not exceeded", subscription.label) }
      note("is sent \(delivery.recordCount) of \(subscription.label) as \(delivery.lease.text)")
      if let share = connection.share, delivery.recordCount > share {
        violate("a share is not exceeded", "\(delivery.recordCount) of \(share)")
      }
      guard subscription.holds(connection.context) else { return }
      connection.leases.append(delivery.lease)
      hold(delivery, of: subscription, context: connection.context)
    case .ended(let end):
      note("learns that \(subscription.label) ended: \(end)")
      over(connection)
      subscription.justify(end)
    }
  }

  private func close(_ connection: Connection, _ attachment: Attachment) {
    note("closes its connection to \(connection.subscription.label)")
    model.counts.closed += 1
    attachment.close()
    over(connection)
  }

  private func over(_ connection: Connection) {
    connection.isOver = true
    self.connection = nil
    // This includes the leases of records that the consumer has already dropped.
    for lease in connection.leases { connection.subscription.loosen(lease) }
    lose { $0.subscription === connection.subscription }
  }
}
