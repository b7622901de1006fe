// Handles the routes that create, list, change and delete subscriptions, and that rotate their secrets.
import Engine
import NIOCore
import Wire

enum SubscriptionHandlers {
  // MARK: One subscription

  nonisolated(nonsending) static func ensure(_ request: Request) async throws(Problem) {
    _ = try request.query([])
    let name = try request.name()
    let createOnly = try request.createsOnly()
    let egress = request.loop.configuration.egressPolicy
    var fields = try await request.document(bytesMax: request.limits.documentBytesMax) {
      body throws(Problem) in
      try SubscriptionDocument.fields(of: body, isPatch: false, egress)
    }
    fields.createdBy = request.access.holder
    fields.hasTimeInIDs = true
    try CustomerRules.checkPublicURL(fields, of: nil)
    try request.requireStreams(of: fields)
    var stream = ""
    fields.stream.patch(&stream)
    try await request.check(fields.filter, reading: stream)
    if fields.stream == .set(ResourceName.webhookEventsStream) {
      // Operators subscribe before the first event, which would otherwise create the stream.
      _ = try await request.change(.stream) {
        WebhookEventReporter.findStream(in: request.engine, on: request.executor, reply: $0)
      }
    }
    let newView = try await RowsView.prepare(for: name, fields, request)
    let result = await request.wait {
      request.engine.ensureSubscription(
        name, fields, createOnly: createOnly, freshSecret: .generate(), on: request.executor,
        reply: $0)
    }
    if result.failure != nil, let newView {
      await request.wait {
        RowsView.delete(newView, request.engine, on: request.executor, then: $0)
      }
    }
    switch try result.mapError(ResourceKind.subscription.problem).get() {
    case .created(let subscription):
      show(
        subscription, isCreated: true, secret: subscription.spec.webhook?.secrets[0].key, request)
    case .exists(let subscription): show(subscription, request)
    }
  }

  /// - Parameter secret: A new webhook secret, which only this response reveals.
  static func show(
    _ subscription: Subscription, isCreated: Bool = false, secret: SigningSecret? = nil,
    _ request: Request, extraMembers: JSONObject = [:]
  ) {
    let isReplaced = request.engine.source(of: subscription) == nil
    var document = SubscriptionDocument.value(
      subscription, isReplaced: isReplaced, secret: secret, for: request.access.scopes)
    for (name, value) in extraMembers { document[name] = value }
    if request.isCustomer(of: subscription) { document = CustomerRules.redacted(document) }
    request.show(
      document, of: .subscription, subscription.name, subscription.version, isCreated: isCreated,
      caching: secret == nil ? Request.noCache : Request.noStore)
  }

  nonisolated(nonsending) static func change(_ request: Request) async throws(Problem) {
    _ = try request.query([])
    let subscription = try request.subscription()
    let egress = request.loop.configuration.egressPolicy
    var fields = try await request.document(
      types: Request.patchTypes, bytesMax: request.limits.documentBytesMax
    ) { body throws(Problem) in
      try SubscriptionDocument.fields(of: body, isPatch: true, egress)
    }
    try request.requireStreams(of: fields)
    var revision = try request.expectedRevision(of: subscription.version, .subscription)
    if request.isCustomer(of: subscription), let webhook = subscription.spec.webhook {
      try CustomerRules.restrict(&fields, of: webhook)
      // The check holds only for this revision, because the operator may be adding credentials.
      revision = subscription.revision
    }
    fields.createdBy = request.access.holder
    try CustomerRules.checkPublicURL(fields, of: subscription.spec.webhook)
    try await request.check(fields.filter, reading: subscription.spec.stream)
    let fresh = SigningSecret.generate()
    let changed = try await request.change(.subscription) {
      request.engine.changeSubscription(
        subscription.name, fields, ifRevision: revision, freshSecret: fresh, on: request.executor,
        reply: $0)
    }
    // Reveal the secret only if this request created it by turning the subscription into a webhook.
    show(changed, secret: changed.spec.webhook?.secrets[0].key == fresh ? fresh : nil, request)
  }

  nonisolated(nonsending) static func delete(_ request: Request) async throws(Problem) {
    _ = try request.query([])
    let subscription = try request.subscription()
    let (engine, executor) = (request.engine, request.executor)
    let view = subscription.spec.rowsOf == nil ? nil : engine.source(of: subscription)?.view
    try await request.delete(.subscription, subscription.version) { revision, reply in
      engine.deleteSubscription(subscription.name, ifRevision: revision, on: executor) { result in
        guard result.failure == nil, let view else { return reply(result) }
        RowsView.delete(view, engine, on: executor) { reply(result) }
      }
    }
  }

  // MARK: Listing

  nonisolated(nonsending) static func list(_ request: Request) async throws(Problem) {
    let query = try request.query(["page_size", "page_token", "prefix", "stream", "stats"])
    let includesStats = try query.flag("stats") ?? false
    let page = try Page(ofNames: query)
    let engine = request.engine
    let prefix = query["prefix"] ?? ""
    let stream = query["stream"]
    let found = request.access.scopes.visible(
      .anyOfSubscriptions, prefix: prefix, after: page.after, limit: page.size + 1, name: \.name
    ) { prefix, after, limit in
      if let stream {
        engine.subscriptions(using: stream, prefix: prefix, after: after, limit: limit)
      } else {
        engine.subscriptions(prefix: prefix, after: after, limit: limit)
      }
    }
    let (shown, next) = page.cut(found) { $0.name }
    if includesStats { return await StatsHandlers.list(shown, page, next: next, request) }
    request.respond(page, shown, next: next, headers: Request.noCache) {
      SubscriptionDocument.value(
        $0, isReplaced: engine.source(of: $0) == nil, for: request.access.scopes)
    }
  }
}

extension Request {
  /// Checks that the client may access the source and dead-letter streams that it assigns to the subscription.
  /// - Throws: `forbidden`.
  fileprivate func requireStreams(of fields: SubscriptionFields) throws(Problem) {
    if case .set(let stream) = fields.stream { try require(.readStreams, on: stream) }
    if case .set(let deadLetter?) = fields.deadLetter {
      try require(.appendToStreams, on: deadLetter)
    }
  }
}

enum SecretHandlers {
  private static let expireAfter = Duration.zero...Duration.seconds(365 * 86_400)

  /// `POST /v1/subscriptions/{subscription}/secrets:rotate {"secret":"whsec_…","expire_after":"24h"}`, both optional.
  nonisolated(nonsending) static func rotate(_ request: Request) async throws(Problem) {
    _ = try request.query([])
    let subscription = try request.subscription()
    var key = SigningSecret.generate()
    var expireAfter: Duration?
    if let body = try request.jsonBody() {
      let object = try JSONFields(body, known: ["secret", "expire_after"])
      if let text = try object.text("secret"),
        let given = try DeliveryParser.secret(text, at: "/secret", allowsPlaceholder: false)
      {
        key = given
      }
      expireAfter = try object.duration("expire_after", in: Self.expireAfter)
    }
    let revision = try request.expectedRevision(of: subscription.version, .subscription)
    let rotated = try await request.change(.subscription) {
      request.engine.rotateSecret(
        of: subscription, to: key, expireAfter: expireAfter, ifRevision: revision,
        on: request.executor, reply: $0)
    }
    guard let secrets = rotated.spec.webhook?.secrets else {
      preconditionFailure("only webhooks have secrets")
    }
    let tag = EntityTags.tag(of: rotated.version)
    let previous = secrets.dropFirst().first.map { secret -> JSONValue in
      [
        "created_at": .time(secret.createdAt),
        "expires_at": secret.expiresAt.map(JSONValue.time) ?? .null,
      ]
    }
    request.respond(
      [
        "secret": .string(secrets[0].key.text), "created_at": .time(secrets[0].createdAt),
        "previous": previous ?? .null,
      ], headers: [("etag", tag)] + Request.noStore)
  }
}
