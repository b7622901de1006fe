// The Engine's API for consuming from subscriptions: pull, settle, attach, status, seek and replay.
import EngineCore
import Wire

extension Engine {
  // MARK: Consuming

  /// Requests up to `max` records and about `bytesMax` bytes, and waits up to `wait` for the first record. One record
  /// is returned even if it is larger. Replies once on `executor`, unless the ticket is cancelled first.
  @discardableResult
  package func pull(
    _ subscription: Subscription, consumer: String, max countMax: Int, bytesMax: Int,
    wait: Duration, on executor: any Executor,
    reply: @escaping @Sendable (Result<Pulled, SubscriptionError>) -> Void
  ) -> PullTicket {
    let ticket = PullState()
    let pull: @Sendable () -> Void = { [self] in
      use(subscription) { owner in
        owner.consumers.pull(
          named: consumer, countMax: countMax, bytesMax: bytesMax, wait: wait, on: executor,
          ticket: ticket, reply: reply)
      }
    }
    if services.cluster != nil, wait < .seconds(1), let stream = source(of: subscription) {
      // A request with a short wait must see all records that any node acknowledged before it.
      refresh(stream.shards, within: .seconds(1), on: subscription.journal.executor) { _ in pull() }
    } else {
      pull()
    }
    return PullTicket { [self] in
      guard ticket.decide() else { return }
      use(subscription) { $0.consumers.pullCancelled() }
    }
  }

  /// Settles deliveries. Replies on `executor` when the result is durable, in the order ack, nak, extend, term.
  package func settle(
    _ subscription: Subscription, _ settlement: Settlement, on executor: any Executor,
    reply: @escaping @Sendable (Result<[SettleStatus], SubscriptionError>) -> Void
  ) {
    use(subscription, executor, reply) { $0.settlements.settle(settlement, reply: $1) }
  }

  /// Releases a delivery that never reached its consumer. Its records are available at once, and it is not counted.
  package func giveBack(_ subscription: Subscription, _ lease: LeaseID) {
    use(subscription) { $0.settlements.giveBack(lease) }
  }

  /// Adds a push consumer. `deliver` runs on `executor`, in order, and never before `reply`.
  package func attach(
    _ subscription: Subscription, _ options: ConsumerOptions, on executor: any Executor,
    deliver: @escaping @Sendable (ConsumerEvent) -> Void,
    reply: @escaping @Sendable (Result<Attachment, SubscriptionError>) -> Void
  ) {
    use(subscription, executor, reply) {
      $0.consumers.attach(.init(options: options, executor: executor, deliver: deliver), reply: $1)
    }
  }

  // MARK: Status

  package func status(
    of subscription: Subscription, on executor: any Executor,
    reply: @escaping @Sendable (Result<SubscriptionStatus, SubscriptionError>) -> Void
  ) {
    use(subscription, executor, reply) { SubscriptionInspector(owner: $0).status(reply: $1) }
  }

  /// Lists the consumers in the order of registration. `after` is the `next` value of the previous page.
  package func consumers(
    of subscription: Subscription, after: String?, limit: Int, on executor: any Executor,
    reply: @escaping @Sendable (Result<ListPage<ConsumerInfo, String>, SubscriptionError>) -> Void
  ) {
    use(subscription, executor, reply) {
      SubscriptionInspector(owner: $0).consumers(after: after, limit: limit, reply: $1)
    }
  }

  /// Lists the leased records by shard and offset, followed by those of replays.
  package func inFlight(
    of subscription: Subscription, after: String?, limit: Int, on executor: any Executor,
    reply:
      @escaping @Sendable (Result<ListPage<MessageInFlight, String>, SubscriptionError>)
      -> Void
  ) {
    use(subscription, executor, reply) {
      SubscriptionInspector(owner: $0).inFlight(after: after, limit: limit, reply: $1)
    }
  }

  /// Lists the most recent dead letters and dropped records, oldest first.
  package func deadLetters(
    of subscription: Subscription, after: String?, limit: Int, on executor: any Executor,
    reply: @escaping @Sendable (Result<ListPage<DeadLetter, String>, SubscriptionError>) -> Void
  ) {
    use(subscription, executor, reply) {
      SubscriptionInspector(owner: $0).deadLetters(after: after, limit: limit, reply: $1)
    }
  }

  // MARK: Seeking and replaying

  /// Moves the subscription to `target`, which makes all earlier deliveries stale. Replies with the new offset of each
  /// shard when the change is durable.
  package func seek(
    _ subscription: Subscription, to target: SeekTarget, on executor: any Executor,
    reply: @escaping @Sendable (Result<[Offset], SubscriptionError>) -> Void
  ) {
    use(subscription, executor, reply) { SubscriptionSeeker(owner: $0).seek(to: target, reply: $1) }
  }

  /// Replies with the effect that `seek` would have on each shard, and changes nothing.
  package func previewSeek(
    _ subscription: Subscription, to target: SeekTarget, on executor: any Executor,
    reply: @escaping @Sendable (Result<[SeekPreview], SubscriptionError>) -> Void
  ) {
    use(subscription, executor, reply) { SubscriptionSeeker(owner: $0).preview(target, reply: $1) }
  }

  /// Starts to redeliver records in addition to normal delivery. Replies when that is durable, with one replay for each
  /// shard that has matching records. `status` reports their progress.
  package func replay(
    _ subscription: Subscription, _ request: ReplayRequest, on executor: any Executor,
    reply: @escaping @Sendable (Result<[SubscriptionStatus.Replay], SubscriptionError>) -> Void
  ) {
    use(subscription, executor, reply) { SubscriptionSeeker(owner: $0).replay(request, reply: $1) }
  }

  // MARK: Owners

  /// Calls `body` with the subscription's owner, on its executor.
  func use(
    _ subscription: Subscription, _ body: @escaping @Sendable (SubscriptionOwner) -> Void
  ) {
    services.mailboxes.post(to: subscription.journal.executor) { [self] in
      body(owner(of: subscription))
    }
  }

  func use<Value>(
    _ subscription: Subscription, _ executor: any Executor,
    _ reply: @escaping @Sendable (Result<Value, SubscriptionError>) -> Void,
    _ body: @escaping @Sendable (SubscriptionOwner, SubscriptionReply<Value>) -> Void
  ) {
    let reply = SubscriptionReply(mailboxes: services.mailboxes, executor: executor, reply: reply)
    services.mailboxes.post(to: subscription.journal.executor) { [self] in
      body(owner(of: subscription), reply)
    }
  }

  /// Loads the subscription if it is idle, so that its statistics become available and reflect recent trims.
  package func wake(_ subscription: Subscription) {
    services.mailboxes.queue(to: subscription.journal.executor) { [self] in
      owner(of: subscription).whenActive { try? $0.get().fetcher.applyTrims() }
    }
  }

  /// Ends all subscriptions of a deleted stream, including idle ones.
  package func endSubscriptions(of name: String) {
    for subscription in subscriptions(using: name, prefix: "", after: nil, limit: .max)
    where source(of: subscription) == nil {
      services.mailboxes.post(to: subscription.journal.executor) {
        (subscription.local.owner as? SubscriptionOwner)?.streamRemoved()
      }
    }
  }

  /// Returns the subscription's owner, and creates it if necessary. Must be called on the journal's executor.
  private func owner(of subscription: Subscription) -> SubscriptionOwner {
    if let owner = subscription.local.owner as? SubscriptionOwner {
      // A request with the new revision may arrive before the notification of the change.
      owner.changed(to: subscription)
      return owner
    }
    // The caller's value may predate a change that happened while there was no owner to notify.
    let latest = self.subscription(named: subscription.name)
    let owner = SubscriptionOwner(
      latest.flatMap { $0.incarnation == subscription.incarnation ? $0 : nil } ?? subscription,
      self)
    if subscription.journal.isRemoved {
      // The owner is not stored, because nothing would break the reference cycle afterwards.
      owner.delete()
      return owner
    }
    subscription.local.owner = owner
    if hasStopped {
      owner.refuse()
      owner.stop()
    }
    return owner
  }
}
