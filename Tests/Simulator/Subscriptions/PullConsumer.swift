// A simulated consumer that long-polls, sometimes concurrently, and sometimes cancels a pull.
import Engine
import Wire

final class PullConsumer: Consumer {
  private final class Pull {
    let subscription: SubscriptionModel
    let context: SubscriptionModel.RequestContext
    var isCancelled = false
    var hasReply = false
    init(_ subscription: SubscriptionModel, _ context: SubscriptionModel.RequestContext) {
      self.subscription = subscription
      self.context = context
    }
  }
  private var pulls = 0

  override func start() { act() }

  override func dropped() {
    super.dropped()
    pulls = 0
  }

  private func act() {
    defer { later(pause()) { self.act() } }
    if !held.isEmpty || random.oneIn(6) { settleSome() }
    guard pulls < 2, held.count < 60 else { return }
    guard let subscription = simulation.subscriptionAdmin?.pick(&random, webhooks: false) else {
      return
    }
    pull(from: subscription)
  }

  private func pull(from subscription: SubscriptionModel) {
    guard let handle = handle(of: subscription) else { return }
    let pull = Pull(subscription, subscription.requestContext())
    pulls += 1
    let ticket = process!.engine.pull(
      handle, consumer: name, max: 1 + random.below(20), bytesMax: 1 + random.below(8000),
      wait: .milliseconds(random.below(4) == 0 ? 0 : random.below(12)), on: executor,
      reply: reply { (result: Result<Pulled, SubscriptionError>) in
        if pull.isCancelled { return self.giveBack(result, handle) }
        pull.hasReply = true
        self.pulls -= 1
        switch result {
        case .success(let pulled): self.received(pulled, pull, handle)
        case .failure(let error):
          self.note("cannot pull from \(subscription.label): \(error)")
          subscription.justify(error)
        }
      })
    guard !isWindingDown, random.oneIn(10) else { return }
    later(.microseconds(random.below(4000))) {
      // Cancelling after the reply has no effect.
      ticket.cancel()
      guard !pull.hasReply else { return }
      pull.isCancelled = true
      self.pulls -= 1
      self.model.counts.cancelled += 1
    }
  }

  /// Returns the records of a cancelled pull to the subscription.
  private func giveBack(_ result: Result<Pulled, SubscriptionError>, _ handle: Subscription) {
    guard case .success(let pulled) = result, let delivery = pulled.delivery else { return }
    process?.engine.giveBack(handle, delivery.lease)
  }

  private func received(_ pulled: Pulled, _ pull: Pull, _ handle: Subscription) {
    let subscription = pull.subscription
    guard let delivery = pulled.delivery else { return }
    note("receives \(delivery.recordCount) of \(subscription.label) as \(delivery.lease.text)")
    if pull.context.isPaused && pull.context.pauses == subscription.pauses {
      violate("a paused subscription delivers nothing", subscription.label)
    }
    if !isWindingDown && random.oneIn(12) {
      model.counts.returned += 1
      return process!.engine.giveBack(handle, delivery.lease)
    }
    // A pull that overlaps a seek may hold records from before or after it, so let its lease expire.
    guard subscription.holds(pull.context) else { return }
    hold(delivery, of: subscription, context: pull.context)
  }
}
