// Handles the routes that create, list, change and delete subscriptions, and that rotate their secrets.
import Engine
import NIOCore
import Wire

enum SubscriptionHandlers {
  // MARK: One subscription

  static func ensure(_ request: Request) throws(Problem) {
    _ = try request.query([])
    let name = try request.name()
    let createOnly = try request.createsOnly()
    let egress = request.loop.configuration.egressPolicy
    try request.withDocument(bytesMax: request.limits.documentBytesMax) { body throws(Problem) in
      try SubscriptionDocument.fields(of: body, isPatch: false, egress)
    } then: { request, fields throws(Problem) in
      try request.requireStreams(of: fields)
      try request.afterChecking(fields.filter) { request in
        guard fields.stream == .set(ResourceName.webhookEventsStream) else {
          return create(name, fields, createOnly: createOnly, request)
        }
        // Operators subscribe before the first event, which would otherwise create the stream.
        let confined = request.confined
        WebhookEventReporter.findStream(in: request.engine, on: request.executor) {
          switch $0 {
          case .success: create(name, fields, createOnly: createOnly, confined.value)
          case .failure(let error): confined.value.fail(Problem(error, of: .stream))
          }
        }
      }
    }
  }

  private static func create(
    _ name: String, _ fields: SubscriptionFields, createOnly: Bool, _ request: Request
  ) {
    let confined = request.confined
    request.engine.ensureSubscription(
      name, fields, createOnly: createOnly, freshSecret: .generate(), on: request.executor
    ) {
      let request = confined.value
      switch $0 {
      case .success(.created(let subscription)):
        show(
          subscription, status: 201, headers: [("location", "/v1/subscriptions/\(name)")],
          secret: subscription.spec.webhook?.secrets[0].key, request)
      case .success(.exists(let subscription)): show(subscription, request)
      case .failure(let error): request.fail(Problem(error, of: .subscription))
      }
    }
  }

  /// - Parameter secret: A new webhook secret, which only this response reveals.
  static func show(
    _ subscription: Subscription, status: Int = 200,
    headers: [(name: String, value: String)] = [], secret: SigningSecret? = nil,
    _ request: Request, extraMembers: JSONObject = [:]
  ) {
    let tag = EntityTags.tag(of: subscription.version)
    let cache = secret == nil ? "no-cache" : "no-store"
    let isReplaced = request.engine.source(of: subscription) == nil
    var document = SubscriptionDocument.value(subscription, isReplaced: isReplaced, secret: secret)
    for (name, value) in extraMembers { document[name] = value }
    request.respond(
      document, status: status, headers: headers + [("etag", tag), ("cache-control", cache)])
  }

  static func change(_ request: Request) throws(Problem) {
    _ = try request.query([])
    let subscription = try request.subscription()
    let egress = request.loop.configuration.egressPolicy
    try request.withDocument(
      types: Request.patchTypes, bytesMax: request.limits.documentBytesMax
    ) { body throws(Problem) in
      try SubscriptionDocument.fields(of: body, isPatch: true, egress)
    } then: { request, fields throws(Problem) in
      try request.requireStreams(of: fields)
      let revision = try request.expectedRevision(of: subscription.version, .subscription)
      try request.afterChecking(fields.filter) { request in
        let fresh = SigningSecret.generate()
        let confined = request.confined
        request.engine.changeSubscription(
          subscription.name, fields, ifRevision: revision, freshSecret: fresh, on: request.executor
        ) {
          switch $0 {
          case .success(let changed):
            // Reveal the secret only if this request created it by turning the subscription into a webhook.
            let isFresh = changed.spec.webhook?.secrets[0].key == fresh
            show(changed, secret: isFresh ? fresh : nil, confined.value)
          case .failure(let error): confined.value.fail(Problem(error, of: .subscription))
          }
        }
      }
    }
  }

  static func delete(_ request: Request) throws(Problem) {
    _ = try request.query([])
    let subscription = try request.subscription()
    let revision = try request.expectedRevision(of: subscription.version, .subscription)
    let confined = request.confined
    request.engine.deleteSubscription(
      subscription.name, ifRevision: revision, on: request.executor
    ) {
      switch $0 {
      case .success: confined.value.respond(204, Headers(), nil)
      case .failure(let error): confined.value.fail(Problem(error, of: .subscription))
      }
    }
  }

  // MARK: Listing

  static func list(_ request: Request) throws(Problem) {
    let query = try request.query(["page_size", "page_token", "prefix", "stream", "stats"])
    let includesStats = try query.flag("stats") ?? false
    let page = try Page(query)
    let after = page.after
    guard after.map(ResourceName.isValid) ?? true else { throw Page.invalidToken }
    let engine = request.engine
    let prefix = query["prefix"] ?? ""
    let stream = query["stream"]
    let found = request.access.scopes.visible(
      .anyOfSubscriptions, prefix: prefix, after: after, limit: page.size + 1, name: \.name
    ) { prefix, after, limit in
      if let stream {
        engine.subscriptions(using: stream, prefix: prefix, after: after, limit: limit)
      } else {
        engine.subscriptions(prefix: prefix, after: after, limit: limit)
      }
    }
    let shown = found.prefix(page.size)
    let next = found.count > page.size ? shown.last?.name : nil
    if includesStats { return StatsHandlers.list(Array(shown), page, next: next, request) }
    request.respond(page, shown, next: next, headers: Request.noCache) {
      SubscriptionDocument.value($0, isReplaced: engine.source(of: $0) == nil)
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

  /// Returns the subscription named by the first path parameter.
  func subscription() throws(Problem) -> Subscription {
    let name = try name()
    guard let subscription = engine.subscription(named: name) else {
      throw Problem(missing: .subscription, name)
    }
    // Every use of a subscription to a system stream requires a scope that names that stream.
    let stream = subscription.spec.stream
    if ResourceName.isSystemStream(stream) || route?.traits.contains(.usesStreams) == true {
      try require(.readStreams, on: stream)
    }
    return subscription
  }
}

enum SecretHandlers {
  private static let expireAfter = Duration.zero...Duration.seconds(365 * 86_400)

  /// `POST /v1/subscriptions/{subscription}/secrets:rotate {"secret":"whsec_…","expire_after":"24h"}`, both optional.
  static func rotate(_ request: Request) throws(Problem) {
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
    let confined = request.confined
    request.engine.rotateSecret(
      of: subscription, to: key, expireAfter: expireAfter, ifRevision: revision,
      on: request.executor
    ) {
      switch $0 {
      case .success(let rotated): show(rotated, confined.value)
      case .failure(let error): confined.value.fail(Problem(error, of: .subscription))
      }
    }
  }

  private static func show(_ subscription: Subscription, _ request: Request) {
    guard let secrets = subscription.spec.webhook?.secrets else {
      preconditionFailure("only webhooks have secrets")
    }
    let tag = EntityTags.tag(of: subscription.version)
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

extension Problem {
  init(_ error: SubscriptionError) {
    switch error {
    case .notFound:
      self.init(.subscriptionNotFound, "The subscription was deleted.")
    case .streamReplaced:
      self.init(
        .streamReplaced,
        "The subscription's stream was deleted. A new stream with the same name is a different "
          + "stream, so delete and recreate the subscription."
      )
    case .stopping:
      self.init(.stopping, "The server is shutting down. The request was not applied.")
    case .busy(let reason):
      self.init(.overloaded, reason)
    case .tooManyConsumers(let max):
      self.init(
        .tooManyConsumers, "The subscription has reached its limit of \(max) concurrent consumers.",
        facts: Self.limit("consumers_max", max))
    case .wrongDelivery:
      self.init(
        .wrongDelivery,
        "This request requires a subscription with the delivery type pull."
      )
    case .fenced:
      self.init(
        .ownerMoved, "The subscription has moved to another node. The request was not applied.")
    case .diskFull:
      self.init(.diskFull, "No space is left in the data directory. The request was not applied.")
    case .storage(let reason, let applied):
      self.init(.storageFailed, reason, applied: applied)
    case .badPlace(let shard, let tail):
      guard let tail else {
        self.init(
          .shardNotFound, "The stream has no shard \(shard).",
          facts: [("shard", .text(String(shard)))])
        return
      }
      self.init(
        .beyondTail, "The offset is beyond the tail of shard \(shard), which is \(tail).",
        facts: [("shard", .text(String(shard))), ("tail", .long(tail.rawValue))])
    }
  }
}
