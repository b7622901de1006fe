// The Engine's control of subscriptions: looked up, made, changed, paused, deleted.
import Storage
import Wire

extension Engine {
  /// The subscription of this name, as of now. Cheap; from any thread.
  public func subscription(named name: String) -> Subscription? {
    catalog.subscriptions.entry(named: name)
  }

  /// Up to `limit` subscriptions in name order that start with `prefix` and come after the name `after`.
  public func subscriptions(prefix: String, after: String?, limit: Int) -> [Subscription] {
    catalog.subscriptions.entries(prefix: prefix, after: after, limit: limit)
  }

  /// Of those only such as read from the stream of this name, or have it for dead letters.
  public func subscriptions(
    using stream: String, prefix: String, after: String?, limit: Int
  ) -> [Subscription] {
    catalog.ledger.users(of: stream, .subscription, prefix: prefix, after: after, limit: limit)
      .compactMap { catalog.subscriptions.entry(named: $0) }
  }

  /// The stream that the subscription reads; nil once it is gone, whatever has its name since.
  public func source(of subscription: Subscription) -> Stream? { catalog.source(of: subscription) }

  public enum SubscriptionOutcome: Sendable {
    case created(Subscription)
    case exists(Subscription)
  }

  /// Creates the subscription, or finds that it is as `fields` say (only those present are compared).
  /// - Parameters:
  ///   - createOnly: refuse with `.alreadyExists` instead of comparing.
  ///   - freshSecret: what a webhook is signed with that was given no secret.
  public func ensureSubscription(
    _ name: String, _ fields: SubscriptionFields, createOnly: Bool, freshSecret: SigningSecret,
    on executor: any Executor,
    reply: @escaping @Sendable (Result<SubscriptionOutcome, CatalogError>) -> Void
  ) {
    catalog.ensureSubscription(
      name, fields, createOnly: createOnly, freshSecret: freshSecret,
      findPlaces: { [self] stream, start, reply in
        findOffsets(of: start, in: stream, on: executor, reply: reply)
      }, on: executor
    ) { [self] result in
      let outcome: Result<SubscriptionOutcome, CatalogError> = result.map {
        switch $0 {
        case .created(let subscription): .created(subscription)
        case .exists(let subscription): .exists(subscription)
        }
      }
      guard case .success(.created) = result else {
        return services.mailboxes.post(to: executor) { reply(outcome) }
      }
      answer(outcome, to: CatalogNews(.subscription, name), on: executor, reply: reply)
    }
  }

  /// Changes the subscription as a merge patch would; `ifRevision` refuses a lost race.
  public func changeSubscription(
    _ name: String, _ fields: SubscriptionFields, ifRevision: Revision?, freshSecret: SigningSecret,
    on executor: any Executor,
    reply: @escaping @Sendable (Result<Subscription, CatalogError>) -> Void
  ) {
    catalog.changeSubscription(
      name, fields, ifRevision: ifRevision, freshSecret: freshSecret, on: executor
    ) { [self] result in
      answer(result, to: CatalogNews(.subscription, name), on: executor, reply: reply)
    }
  }

  /// Pauses, resumes or disables this very subscription: `.notFound` if another has its name since. Setting the state
  /// that it has changes nothing.
  public func setState(
    of subscription: Subscription, to state: SubscriptionSpec.State, on executor: any Executor,
    reply: @escaping @Sendable (Result<Subscription, CatalogError>) -> Void
  ) {
    catalog.edit(subscription, ifRevision: nil, on: executor) {
      $0.state = state
    } reply: { [self] result in
      answer(result, to: CatalogNews(.subscription, subscription.name), on: executor, reply: reply)
    }
  }

  /// Signs with `key` from now on, and with the newest key before it as well, until it is rotated again or
  /// `expireAfter` is over. The key that is the newest already changes nothing.
  public func rotateSecret(
    of subscription: Subscription, to key: SigningSecret, expireAfter: Duration?,
    ifRevision: Revision?, on executor: any Executor,
    reply: @escaping @Sendable (Result<Subscription, CatalogError>) -> Void
  ) {
    let now = services.time.now
    catalog.edit(subscription, ifRevision: ifRevision, on: executor) { spec throws(CatalogError) in
      guard case .webhook(var webhook) = spec.delivery else { throw .notWebhook }
      guard var previous = webhook.secrets.first, previous.key != key else { return }
      previous.expiresAt = expireAfter.map {
        Timestamp(milliseconds: now.milliseconds + $0.milliseconds)
      }
      webhook.secrets = [WebhookSecret(key: key, createdAt: now), previous]
      spec.delivery = .webhook(webhook)
    } reply: { [self] result in
      answer(result, to: CatalogNews(.subscription, subscription.name), on: executor, reply: reply)
    }
  }

  /// Deletes the subscription and what it knows of its place; the records stay.
  public func deleteSubscription(
    _ name: String, ifRevision: Revision?, on executor: any Executor,
    reply: @escaping @Sendable (Result<Void, CatalogError>) -> Void
  ) {
    catalog.deleteSubscription(name, ifRevision: ifRevision, on: executor) { [self] result in
      answer(result, to: CatalogNews(.subscription, name), on: executor, reply: reply)
    }
  }

  private func findOffsets(
    of start: SubscriptionStart, in stream: Stream, on executor: any Executor,
    reply: @escaping @Sendable (Result<[Offset], CatalogError>) -> Void
  ) {
    refresh(stream.shards, on: executor) { [self] error in
      if let error { return reply(.failure(.failed("\(error)", applied: .no))) }
      switch start {
      case .earliest: reply(.success(stream.shards.map(\.earliest)))
      case .tail: reply(.success(stream.shards.map(\.tail)))
      case .time(let time):
        find(time, in: stream.shards, on: executor) { found in
          reply(
            Result { () throws(LogError) in
              try found.map { offset throws(LogError) in try offset.get() }
            }
            .mapError { error in
              error == .gone
                ? .noStream(stream.name, field: "stream") : .failed("\(error)", applied: .no)
            })
        }
      }
    }
  }
}

// MARK: - Who hears of changes
//
// Who hears that a subscription was made, changed or deleted: its owner, its journal, and one who watches them all.

public enum SubscriptionChange: Sendable {
  case created(Subscription)
  case changed(Subscription)
  case deleted(Subscription)

  init?(_ before: Subscription?, _ now: Subscription?) {
    switch (before, now) {
    case (nil, let now?): self = .created(now)
    case (_?, let now?): self = .changed(now)
    case (let before?, nil): self = .deleted(before)
    case (nil, nil): return nil
    }
  }
}

final class SubscriptionChanges: Sendable {
  typealias Watcher = @Sendable (SubscriptionChange) -> Void
  private let services: OwnerServices
  private let box = WatcherBox<Watcher>()

  init(_ services: OwnerServices) { self.services = services }

  func watch(_ watcher: @escaping Watcher) { box.watcher = watcher }

  /// To be called once the change is durable; those of one subscription in order. From any thread.
  func announce(_ change: SubscriptionChange) {
    switch change {
    case .created: break
    case .changed(let subscription):
      // The owner minds the revision: two changes from different threads may come the other way round.
      services.mailboxes.queue(to: subscription.journal.executor) {
        subscription.local.owner?.changed(to: subscription)
      }
    case .deleted(let subscription):
      let journal = subscription.journal
      journal.publishRemoved()
      services.mailboxes.queue(to: journal.executor) { [services] in
        subscription.local.owner?.delete()
        subscription.local.owner = nil
        services.end(journal)
      }
    }
    box.watcher?(change)
  }
}

extension Engine {
  /// Calls `watcher`, from any thread, with every subscription that is created, changed or deleted from now on, after
  /// it is; those of one name in order. One watcher: a later one takes the place of the earlier.
  public func watchSubscriptions(_ watcher: @escaping @Sendable (SubscriptionChange) -> Void) {
    subscriptionChanges.watch(watcher)
  }
}
