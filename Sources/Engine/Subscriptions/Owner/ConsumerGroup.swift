// Manages the consumers of one subscription: pull requests, attached consumers, their credit and their responses.
import EngineCore
import Wire

/// Consumers stay registered across reloads and seeks, and join each new dispatcher.
package final class ConsumerGroup {
  private static let consumersMax = 10_000
  private static let pullsMax = 10_000

  private unowned let owner: SubscriptionOwner
  private(set) var queue = ConsumerQueue()
  package private(set) var registry = ConsumerRegistry()
  /// The owner's current session, if it is active.
  private var session: DispatchSession?
  private var hasCancelledPulls = false

  init(_ owner: SubscriptionOwner) { self.owner = owner }

  var isEmpty: Bool { queue.isEmpty && registry.isEmpty }

  // MARK: Membership

  func joinAll(_ session: DispatchSession) {
    self.session = session
    for consumer in registry.all { join(consumer) }
  }

  func dispatcherClosed() {
    session = nil
    registry.clearIDs()
  }

  private func register(_ name: String, push: RegisteredConsumer.Push?, _ now: Instants)
    -> RegisteredConsumer?
  {
    guard registry.count < Self.consumersMax else { return nil }
    let consumer = registry.add(name, push: push, now: now)
    join(consumer)
    return consumer
  }

  private func join(_ consumer: RegisteredConsumer) {
    guard let session else { return }
    registry.assign(
      session.dispatcher.join(share: consumer.share, isConnection: consumer.kind == .sse),
      to: consumer)
    reportWaiting(consumer)
  }

  private func reportWaiting(_ consumer: RegisteredConsumer) {
    if let id = consumer.id { session?.dispatcher.setWaiting(consumer.isWaiting, id) }
  }

  private func accepts(_ kind: ConsumerOptions.Kind) -> Bool {
    (kind == .webhook) == (owner.subscription.spec.webhook != nil)
  }

  /// Removes a consumer and releases its records.
  private func remove(_ consumer: RegisteredConsumer) {
    guard !consumer.isRemoved else { return }
    consumer.isRemoved = true
    if consumer.push != nil { queue.remove(consumer) }
    if let id = consumer.id {
      // A record may have caused the disconnect, so that counts as a failure. A webhook runner reports its own.
      session?.dispatcher.leave(id, countsAsFailure: consumer.kind != .webhook, now: owner.now)
    }
    registry.remove(consumer)
    owner.schedulePass()
  }

  /// Removes the pull consumers that hold no records and were last seen at or before `time`.
  func removeIdleConsumers(lastSeenBy time: Duration) {
    let idle = registry.all.filter { consumer in
      consumer.push == nil && consumer.pullsWaiting == 0 && consumer.pendingDeliveries == 0
        && consumer.lastSeenMonotonic <= time && inFlight(of: consumer) == 0
    }
    for consumer in idle { remove(consumer) }
  }

  func inFlight(of consumer: RegisteredConsumer) -> Int {
    consumer.id.flatMap { session?.dispatcher.inFlight(of: $0) } ?? 0
  }

  /// Disconnects the consumers that do not match the subscription's new delivery type.
  func disconnectWrongKinds() {
    for consumer in registry.all where !accepts(consumer.kind) {
      disconnect(consumer, .wrongDelivery)
    }
    failPulls(.wrongDelivery) { !accepts($0.consumer.kind) }
  }

  func disconnectAll(_ error: SubscriptionError) {
    failPulls(error) { _ in true }
    // Clearing the queue and removing from the end avoids quadratic time for thousands of consumers.
    queue = ConsumerQueue()
    for consumer in registry.all.reversed() { disconnect(consumer, ConsumerEnd(error)) }
  }

  /// Ends the pull requests and event streams, because no records remain. A webhook stays attached for replays.
  func endAtClose() {
    for pull in queue.remove(where: { _ in true }) {
      stoppedWaiting(pull)
      respond(to: pull, with: nil, isFinished: true)
    }
    for consumer in registry.all.reversed() where consumer.kind == .sse {
      disconnect(consumer, .closed)
    }
  }

  private func disconnect(_ consumer: RegisteredConsumer, _ reason: ConsumerEnd) {
    guard !consumer.isRemoved, let push = consumer.push else { return }
    remove(consumer)
    owner.services.mailboxes.post(to: push.executor) { [deliver = push.deliver] in
      deliver(.ended(reason))
    }
  }

  // MARK: Serving

  /// Takes the next recipient from the queue, which the caller must pass to `skip` or `served`. Returns nil if the
  /// next entry was a cancelled pull request.
  func next() -> ConsumerQueue.Entry? {
    let entry = queue.next()
    guard case .pull(let pull) = entry, pull.ticket.isDecided else { return entry }
    stoppedWaiting(pull)
    return nil
  }

  func skip(_ recipient: ConsumerQueue.Entry) { queue.append(recipient) }

  /// Records that a lease was granted to the recipient. A call of `deliver` or `requeue` must follow.
  func served(_ recipient: ConsumerQueue.Entry) {
    recipient.consumer.pendingDeliveries += 1
    switch recipient {
    case .pull(let pull): stoppedWaiting(pull)
    case .push(let consumer, _):
      consumer.credit -= 1
      if consumer.isWaiting { queue.append(recipient) } else { reportWaiting(consumer) }
    }
  }

  func deliver(_ delivery: Delivery, to recipient: ConsumerQueue.Entry) {
    recipient.consumer.pendingDeliveries -= 1
    switch recipient {
    case .pull(let pull): respond(to: pull, with: delivery)
    case .push(let consumer, let push):
      guard !consumer.isRemoved else { return }
      owner.services.mailboxes.post(to: push.executor) { [deliver = push.deliver] in
        deliver(.delivery(delivery))
      }
    }
  }

  /// Undoes `served`: a pull request returns to the front of the queue, and a push consumer gets its credit back.
  func requeue(_ recipient: ConsumerQueue.Entry) {
    recipient.consumer.pendingDeliveries -= 1
    switch recipient {
    case .push(let consumer, _): setCredit(consumer.credit + 1, of: consumer)
    case .pull(let pull):
      guard !pull.ticket.isDecided else { return }
      if let error = owner.rejection { return respond(to: pull, .failure(error)) }
      queue.prepend(pull)
      startedWaiting(pull)
      owner.schedulePass()
    }
  }

  // MARK: Pull consumers

  func pull(
    named name: String, countMax: Int, bytesMax: Int, wait: Duration, on executor: any Executor,
    ticket: PullState, reply: @escaping @Sendable (Result<Pulled, SubscriptionError>) -> Void
  ) {
    func reject(_ error: SubscriptionError) {
      if ticket.decide() { owner.services.mailboxes.post(to: executor) { reply(.failure(error)) } }
    }
    if let error = owner.rejection { return reject(error) }
    guard owner.isOwnedLocally else { return reject(.fenced) }
    guard accepts(.pull) else { return reject(.wrongDelivery) }
    guard queue.pullCount < Self.pullsMax else {
      return reject(.busy("too many pull requests are waiting on this subscription"))
    }
    let now = owner.now
    guard let consumer = registry.puller(named: name) ?? register(name, push: nil, now) else {
      return reject(.tooManyConsumers(max: Self.consumersMax))
    }
    consumer.lastSeen = now.wall
    consumer.lastSeenMonotonic = now.monotonic
    let pull = WaitingPull(
      consumer, countMax: countMax, bytesMax: bytesMax, expiry: now.monotonic + wait,
      executor: executor, ticket: ticket, reply: reply)
    queue.append(.pull(pull))
    startedWaiting(pull)
    owner.load()
    owner.schedulePass()
  }

  private func startedWaiting(_ pull: WaitingPull) {
    pull.consumer.pullsWaiting += 1
    reportWaiting(pull.consumer)
  }

  private func stoppedWaiting(_ pull: WaitingPull) {
    pull.consumer.pullsWaiting -= 1
    reportWaiting(pull.consumer)
  }

  /// Defers the removal to the next pass, so that thousands of simultaneous cancellations scan the queue only once.
  func pullCancelled() {
    hasCancelledPulls = true
    owner.schedulePass()
  }

  func removeCancelledPulls() {
    guard hasCancelledPulls else { return }
    hasCancelledPulls = false
    for pull in queue.remove(where: { $0.ticket.isDecided }) { stoppedWaiting(pull) }
  }

  /// Sends each expired pull request an empty response, or the journal's error during a backoff.
  func expirePulls(at time: Duration, grace: PullGrace) {
    for pull in queue.remove(where: { grace.deadline(for: $0.expiry) <= time }) {
      stoppedWaiting(pull)
      if let error = owner.backoff?.error {
        respond(to: pull, .failure(error))
      } else {
        respond(to: pull, with: nil)
      }
    }
  }

  private func failPulls(_ error: SubscriptionError, where matches: (WaitingPull) -> Bool) {
    for pull in queue.remove(where: matches) {
      stoppedWaiting(pull)
      respond(to: pull, .failure(error))
    }
  }

  private func respond(to pull: WaitingPull, with delivery: Delivery?, isFinished: Bool = false) {
    var pulled = Pulled(
      delivery: delivery, backlog: owner.stats.backlog, state: owner.subscription.spec.state)
    pulled.isFinished = isFinished
    respond(to: pull, .success(pulled))
  }

  /// Replies on the request's executor. If the request is cancelled before that, its lease is released.
  private func respond(to pull: WaitingPull, _ result: Result<Pulled, SubscriptionError>) {
    let (ticket, reply, mailboxes, owner) = (
      pull.ticket, pull.reply, owner.services.mailboxes, owner.confined
    )
    mailboxes.post(to: pull.executor) {
      if ticket.decide() { return reply(result) }
      guard case .success(let pulled) = result, let lease = pulled.delivery?.lease else { return }
      mailboxes.post(to: owner.executor) { owner.value.settlements.giveBack(lease) }
    }
  }

  // MARK: Push consumers

  func attach(_ push: RegisteredConsumer.Push, reply: SubscriptionReply<Attachment>) {
    owner.whenActive(orFail: reply) { [self, owner] active in
      guard accepts(push.options.kind) else { return reply(.failure(.wrongDelivery)) }
      guard let consumer = register(push.options.name, push: push, owner.now) else {
        return reply(.failure(.tooManyConsumers(max: Self.consumersMax)))
      }
      if consumer.isWaiting { queue.append(.push(consumer, push)) }
      let (state, mailboxes) = (
        Confined((owner: owner, consumer: consumer), to: owner.executor), reply.mailboxes
      )
      var attachment = Attachment { command in
        mailboxes.post(to: state.executor) {
          state.value.owner.consumers.handle(command, from: state.value.consumer, on: push.executor)
        }
      }
      attachment.isFinished = active.isFinished
      reply(.success(attachment))
      owner.schedulePass()
    }
  }

  private func handle(
    _ command: Attachment.Command, from consumer: RegisteredConsumer, on executor: any Executor
  ) {
    switch command {
    case .credit(let deliveries, let newFirst):
      consumer.wantsNewFirst = newFirst
      consumer.hasWaitedForNew = false
      // Pending deliveries count against the new credit.
      setCredit(max(0, deliveries) - consumer.pendingDeliveries, of: consumer)
    case .more(let deliveries): setCredit(consumer.credit + deliveries, of: consumer)
    case .close: remove(consumer)
    case .settle(let lease, let verdict, let reply):
      let reply = SubscriptionReply<[SettleStatus]>(
        mailboxes: owner.services.mailboxes, executor: executor
      ) {
        reply($0.map { $0[0] })
      }
      owner.settlements.settle(lease, verdict, reply: reply)
    }
  }

  private func setCredit(_ deliveries: Int, of consumer: RegisteredConsumer) {
    guard !consumer.isRemoved, let push = consumer.push else { return }
    let wasWaiting = consumer.isWaiting
    consumer.credit = deliveries
    consumer.lastSeen = owner.services.time.now
    guard consumer.isWaiting != wasWaiting else { return }
    reportWaiting(consumer)
    guard consumer.isWaiting else { return queue.remove(consumer) }
    queue.append(.push(consumer, push))
    owner.schedulePass()
  }
}
