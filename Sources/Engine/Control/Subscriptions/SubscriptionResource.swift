// Creates, changes, pauses and deletes subscriptions.
import Wire

extension Engine {
  package enum SubscriptionOutcome: Sendable {
    case created(Subscription)
    case exists(Subscription)
  }

  /// Creates the subscription, or verifies that the existing one matches the fields that are present.
  /// - Parameters:
  ///   - createOnly: Whether an existing subscription causes `.alreadyExists` instead of being compared.
  ///   - freshSecret: The signing key for a webhook if `fields` contains none.
  package func ensureSubscription(
    _ name: String, _ fields: SubscriptionFields, createOnly: Bool, freshSecret: SigningSecret,
    on executor: any Executor,
    reply: @escaping @Sendable (Result<SubscriptionOutcome, CatalogError>) -> Void
  ) {
    let change = ResourceChange(.subscription, name, self, on: executor)
    change.ensure(
      in: catalog.subscriptions, createOnly: createOnly,
      reply: {
        reply($0.map { $0.convert(SubscriptionOutcome.created, SubscriptionOutcome.exists) })
      },
      differences: { [self] subscription throws(CatalogError) in
        try checkSource(of: subscription)
        return fields.differences(from: subscription.spec)
      },
      draft: { reply throws(CatalogError) in
        try change.draftSubscription(fields, freshSecret: freshSecret, reply: reply)
      })
  }

  /// Applies `fields` as a merge patch. The call fails if `ifRevision` is not the current revision.
  package func changeSubscription(
    _ name: String, _ fields: SubscriptionFields, ifRevision: Revision?, freshSecret: SigningSecret,
    on executor: any Executor,
    reply: @escaping @Sendable (Result<Subscription, CatalogError>) -> Void
  ) {
    let change = ResourceChange(.subscription, name, self, on: executor)
    change.update(in: catalog.subscriptions, ifRevision: ifRevision, reply: reply) {
      [self] subscription, reply throws(CatalogError) in
      try checkSource(of: subscription)
      var document = subscription.document
      try fields.patch(&document.spec, freshSecret: freshSecret, now: catalog.time.now)
      if document.spec.delay != subscription.spec.delay {
        try source(of: subscription)?.checkKeepsRecords(for: document.spec.delay, field: "delay")
      }
      let known = subscription.streamReferences
      change.claimAll(document.spec.streamReferences.filter { !known.contains($0) }) {
        [document] claimed in reply(claimed.map { _ in document })
      }
    }
  }

  /// Pauses, resumes or disables the subscription. Fails with `.notFound` if another subscription has replaced it.
  /// Setting the current state again has no effect.
  package func setState(
    of subscription: Subscription, to state: SubscriptionSpec.State, by client: String? = nil,
    on executor: any Executor,
    reply: @escaping @Sendable (Result<Subscription, CatalogError>) -> Void
  ) {
    edit(subscription, ifRevision: nil, on: executor, reply: reply) { spec in
      // A delivery that was in flight must not turn the pause into a state that the receiver can end.
      guard state == .active || spec.configurers.revoked == nil else { return }
      spec.state = state
      if state == .active { spec.noteResumed(by: client) }
    }
  }

  /// Makes `key` the newest signing key. The previous key also stays in use until the next rotation or until
  /// `expireAfter` has passed. Rotating to the newest key again has no effect.
  package func rotateSecret(
    of subscription: Subscription, to key: SigningSecret, expireAfter: Duration?,
    ifRevision: Revision?, on executor: any Executor,
    reply: @escaping @Sendable (Result<Subscription, CatalogError>) -> Void
  ) {
    let now = services.time.now
    edit(subscription, ifRevision: ifRevision, on: executor, reply: reply) {
      spec throws(CatalogError) in
      guard case .webhook(var webhook) = spec.delivery else { throw .notWebhook }
      guard var previous = webhook.secrets.first, previous.key != key else { return }
      previous.expiresAt = expireAfter.map {
        Timestamp(milliseconds: now.milliseconds + $0.milliseconds)
      }
      webhook.secrets = [WebhookSecret(key: key, createdAt: now), previous]
      spec.delivery = .webhook(webhook)
    }
  }

  /// Deletes the subscription and its journal. The stream's records are not affected.
  package func deleteSubscription(
    _ name: String, ifRevision: Revision?, on executor: any Executor,
    reply: @escaping @Sendable (Result<Void, CatalogError>) -> Void
  ) {
    ResourceChange(.subscription, name, self, on: executor)
      .delete(from: catalog.subscriptions, ifRevision: ifRevision, reply: reply)
  }

  private func checkSource(of subscription: Subscription) throws(CatalogError) {
    guard source(of: subscription) != nil else { throw .streamReplaced(subscription.spec.stream) }
  }

  /// Applies `rule` to this incarnation of the subscription. Fails with `.notFound` if the name has been reused.
  private func edit(
    _ subscription: Subscription, ifRevision: Revision?, on executor: any Executor,
    reply: @escaping CatalogReply<Subscription>,
    by rule: @escaping @Sendable (inout SubscriptionSpec) throws(CatalogError) -> Void
  ) {
    ResourceChange(.subscription, subscription.name, self, on: executor).edit(
      in: catalog.subscriptions, incarnation: subscription.incarnation, ifRevision: ifRevision,
      reply: reply
    ) { [self] current, document throws(CatalogError) in
      try checkSource(of: current)
      try rule(&document.spec)
    }
  }
}

extension ResourceName {
  /// The view that feeds a subscription which starts with the current rows.
  package static func rowsView(of subscription: String) -> String { subscription + ".rows" }
}

extension ResourceChange {
  fileprivate func draftSubscription(
    _ fields: SubscriptionFields, freshSecret: SigningSecret,
    reply: @escaping Reply<StoredSubscription>
  ) throws(CatalogError) {
    try checkLimit(
      catalog.subscriptions.count, of: .subscription, below: catalog.limits.subscriptionsMax,
      flag: "subscriptions-max")
    guard case .set(let stream) = fields.stream else { throw .missing(field: "stream") }
    var spec = SubscriptionSpec(
      stream: stream, streamIncarnation: 0, start: .earliest, startPlaces: [])
    spec.createdBy = fields.createdBy
    if fields.startsWithRows {
      (spec.stream, spec.rowsOf) = (ResourceName.rowsView(of: name), stream)
    }
    if case .set(let start) = fields.start { spec.start = start }
    if case .set(let ordering) = fields.ordering { spec.ordering = ordering }
    try fields.patch(&spec, freshSecret: freshSecret, now: catalog.time.now)
    spec.hasTimeInIDs = fields.hasTimeInIDs && spec.webhook != nil
    let bind: Reply<[Stream]> = onSuccess(else: reply) {
      [self, spec] streams throws(CatalogError) in
      try streams[0].checkKeepsRecords(for: spec.delay, field: "delay")
      let store: Reply<[Offset]> = onSuccess(else: reply) { [self] start in
        assert(start.count == streams[0].shards.count, "each shard needs a start offset")
        allocateShards(1, reply: reply) { [name] ids, now in
          var spec = spec
          (spec.streamIncarnation, spec.startPlaces) = (streams[0].incarnation, start)
          return StoredSubscription(name: name, spec: spec, createdAt: now, journal: ids[0])
        }
      }
      engine.findOffsets(of: spec.start, in: streams[0], on: executor, reply: store)
    }
    claimAll(spec.streamReferences, reply: bind)
  }
}
