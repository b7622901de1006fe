// The Engine's API for managing subscriptions: look up, create, change, pause and delete.
import Storage
import Wire

extension Engine {
  /// Returns the current subscription with this name. The call is cheap and safe on any thread.
  public func subscription(named name: String) -> Subscription? {
    catalog.subscriptions.entry(named: name)
  }

  /// Returns up to `limit` subscriptions, in name order, whose names start with `prefix` and sort after `after`.
  public func subscriptions(prefix: String, after: String?, limit: Int) -> [Subscription] {
    catalog.subscriptions.entries(prefix: prefix, after: after, limit: limit)
  }

  /// Lists only the subscriptions that use `stream` as their source or dead-letter stream.
  public func subscriptions(
    using stream: String, prefix: String, after: String?, limit: Int
  ) -> [Subscription] {
    catalog.ledger.users(of: stream, .subscription, prefix: prefix, after: after, limit: limit)
      .compactMap { catalog.subscriptions.entry(named: $0) }
  }

  /// Returns the subscription's source stream, or nil if it was deleted, even if a new stream has the same name.
  public func source(of subscription: Subscription) -> Stream? { catalog.source(of: subscription) }

  public enum SubscriptionOutcome: Sendable {
    case created(Subscription)
    case exists(Subscription)
  }

  /// Creates the subscription, or verifies that the existing one matches the fields that are present.
  /// - Parameters:
  ///   - createOnly: Whether an existing subscription causes `.alreadyExists` instead of being compared.
  ///   - freshSecret: The signing key for a webhook if `fields` contains none.
  public func ensureSubscription(
    _ name: String, _ fields: SubscriptionFields, createOnly: Bool, freshSecret: SigningSecret,
    on executor: any Executor,
    reply: @escaping @Sendable (Result<SubscriptionOutcome, CatalogError>) -> Void
  ) {
    catalog.ensureSubscription(
      name, fields, createOnly: createOnly, freshSecret: freshSecret,
      resolveStart: { [self] stream, start, reply in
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
      propagate(outcome, of: CatalogNotification(.subscription, name), on: executor, reply: reply)
    }
  }

  /// Applies `fields` as a merge patch. The call fails if `ifRevision` is not the current revision.
  public func changeSubscription(
    _ name: String, _ fields: SubscriptionFields, ifRevision: Revision?, freshSecret: SigningSecret,
    on executor: any Executor,
    reply: @escaping @Sendable (Result<Subscription, CatalogError>) -> Void
  ) {
    catalog.changeSubscription(
      name, fields, ifRevision: ifRevision, freshSecret: freshSecret, on: executor
    ) { [self] result in
      propagate(result, of: CatalogNotification(.subscription, name), on: executor, reply: reply)
    }
  }

  /// Pauses, resumes or disables the subscription. Fails with `.notFound` if another subscription has replaced it.
  /// Setting the current state again has no effect.
  public func setState(
    of subscription: Subscription, to state: SubscriptionSpec.State, on executor: any Executor,
    reply: @escaping @Sendable (Result<Subscription, CatalogError>) -> Void
  ) {
    catalog.edit(subscription, ifRevision: nil, on: executor) {
      $0.state = state
    } reply: { [self] result in
      propagate(
        result, of: CatalogNotification(.subscription, subscription.name), on: executor,
        reply: reply)
    }
  }

  /// Makes `key` the newest signing key. The previous key also stays in use until the next rotation or until
  /// `expireAfter` has passed. Rotating to the newest key again has no effect.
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
      propagate(
        result, of: CatalogNotification(.subscription, subscription.name), on: executor,
        reply: reply)
    }
  }

  /// Deletes the subscription and its journal. The stream's records are not affected.
  public func deleteSubscription(
    _ name: String, ifRevision: Revision?, on executor: any Executor,
    reply: @escaping @Sendable (Result<Void, CatalogError>) -> Void
  ) {
    catalog.deleteSubscription(name, ifRevision: ifRevision, on: executor) { [self] result in
      propagate(result, of: CatalogNotification(.subscription, name), on: executor, reply: reply)
    }
  }

  package func findOffsets(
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
