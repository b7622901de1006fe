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
      let fresh = SigningSecret.generate()
      let confined = request.confined
      request.engine.ensureSubscription(
        name, fields, createOnly: createOnly, freshSecret: fresh, on: request.executor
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
  }

  /// - Parameter secret: A new webhook secret, which only this response reveals.
  static func show(
    _ subscription: Subscription, status: Int = 200,
    headers: [(name: String, value: String)] = [], secret: SigningSecret? = nil,
    _ request: Request, live: (inout ByteBuffer) -> Void = { _ in }
  ) {
    let tag = EntityTags.tag(of: subscription.version)
    let cache = secret == nil ? "no-cache" : "no-store"
    let isReplaced = request.engine.source(of: subscription) == nil
    request.respondJSON(
      status, headers: headers + [("etag", tag), ("cache-control", cache)], bytesHint: 768
    ) {
      SubscriptionDocument.write(
        subscription, isReplaced: isReplaced, secret: secret, into: &$0, live: live)
    }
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
    let query = try request.query(["page_size", "page_token", "prefix", "stream"])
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
    request.respondJSON(bytesHint: 512 * shown.count + 64) { buffer in
      page.write(
        shown, next: found.count > page.size ? shown.last?.name : nil, into: &buffer
      ) { subscription, buffer in
        SubscriptionDocument.write(
          subscription, isReplaced: engine.source(of: subscription) == nil, into: &buffer)
      }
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
    // Every use of a subscription to the audit stream requires a scope that names that stream.
    let stream = subscription.spec.stream
    if stream == ResourceName.auditStream || route?.traits.contains(.usesStreams) == true {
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
    request.respondJSON(headers: [("etag", tag), ("cache-control", "no-store")]) { buffer in
      buffer.writeString("{\"secret\":\"\(secrets[0].key.text)\",\"created_at\":\"")
      RFC3339.write(secrets[0].createdAt, into: &buffer)
      buffer.writeString("\",\"previous\":")
      guard secrets.count > 1 else { return _ = buffer.writeString("null}") }
      buffer.writeString("{\"created_at\":\"")
      RFC3339.write(secrets[1].createdAt, into: &buffer)
      buffer.writeString("\",\"expires_at\":")
      if let expiresAt = secrets[1].expiresAt {
        buffer.writeString("\"\(RFC3339.text(expiresAt))\"")
      } else {
        buffer.writeString("null")
      }
      buffer.writeString("}}")
    }
  }
}

enum SubscriptionDocument {
  /// The placeholder for secrets in responses.
  static let redacted = "****"

  // MARK: Responses

  static func write(
    _ subscription: Subscription, isReplaced: Bool, secret: SigningSecret? = nil,
    into buffer: inout ByteBuffer, live: (inout ByteBuffer) -> Void = { _ in }
  ) {
    let spec = subscription.spec
    buffer.writeString("{\"name\":\"\(subscription.name)\"")
    buffer.writeString(",\"incarnation\":\"\(subscription.incarnation)\"")
    buffer.writeString(",\"stream\":\"\(spec.stream)\"")
    buffer.writeString(",\"stream_incarnation\":\"\(spec.streamIncarnation)\"")
    buffer.writeString(",\"start\":\"\(spec.start)\",\"ordering\":\"\(spec.ordering.rawValue)\"")
    if spec.webhook == nil {
      buffer.writeString(",\"ack_deadline\":\(text(spec.ackDeadline))")
      buffer.writeString(",\"max_deliveries\":\(spec.maxDeliveries)")
      buffer.writeString(",\"backoff\":\(text(spec.backoff))")
    }
    buffer.writeString(",\"max_in_flight\":\(spec.maxInFlight),\"dead_letter\":")
    buffer.writeString(spec.deadLetter.map { "{\"stream\":\"\($0)\"}" } ?? "null")
    buffer.writeString(",\"delivery\":")
    write(spec.delivery, secret, into: &buffer)
    write(spec.state, isReplaced: isReplaced, into: &buffer)
    buffer.writeString(",\"created_at\":\"")
    RFC3339.write(subscription.createdAt, into: &buffer)
    buffer.writeString("\"")
    live(&buffer)
    buffer.writeString("}")
  }

  private static func write(
    _ state: SubscriptionSpec.State, isReplaced: Bool, into buffer: inout ByteBuffer
  ) {
    switch state {
    case _ where isReplaced: buffer.writeString(",\"state\":\"stream_replaced\"")
    case .active: buffer.writeString(",\"state\":\"active\"")
    case .paused: buffer.writeString(",\"state\":\"paused\"")
    case .disabled(let reason, let at):
      buffer.writeString(",\"state\":\"disabled\",\"disabled\":{\"reason\":")
      JSONText.writeEscapedString(reason, into: &buffer)
      buffer.writeString(",\"at\":\"")
      RFC3339.write(at, into: &buffer)
      buffer.writeString("\"}")
    }
  }

  private static func write(
    _ delivery: SubscriptionSpec.Delivery, _ secret: SigningSecret?, into buffer: inout ByteBuffer
  ) {
    guard case .webhook(let webhook) = delivery else {
      return _ = buffer.writeString("{\"type\":\"pull\"}")
    }
    buffer.writeString("{\"type\":\"webhook\",\"url\":")
    JSONText.writeEscapedString(webhook.url, into: &buffer)
    buffer.writeString(",\"format\":\"\(webhook.format.rawValue)\"")
    buffer.writeString(",\"secret\":\"\(secret?.text ?? redacted)\"")
    buffer.writeString(",\"timeout\":\(text(webhook.timeout))")
    buffer.writeString(",\"concurrency\":\(webhook.concurrency)")
    buffer.writeString(",\"rate_limit\":\(webhook.rateLimit.map(String.init) ?? "null")")
    buffer.writeString(",\"batch\":{\"max_records\":\(webhook.batchRecordsMax)")
    buffer.writeString(",\"linger\":\(text(webhook.batchLinger))}")
    buffer.writeString(",\"retry\":\(text(webhook.retry))")
    buffer.writeString(",\"disable_after\":\(webhook.disableAfter.map(text) ?? "null")")
    buffer.writeString(",\"headers\":{")
    var separator = ""
    for (name, value) in webhook.headers.sorted(by: { $0.key < $1.key }) {
      buffer.writeString("\(separator)\"\(name)\":")
      JSONText.writeEscapedString(
        WebhookHeaders.isCredential(name) ? redacted : value, into: &buffer)
      separator = ","
    }
    buffer.writeString("}}")
  }

  private static func text(_ duration: Duration) -> String {
    "\"\(DurationText.format(duration))\""
  }

  private static func text(_ durations: [Duration]) -> String {
    "[" + durations.map(text).joined(separator: ",") + "]"
  }

  // MARK: Requests

  private static let known = [
    "stream", "start", "ordering", "ack_deadline", "max_in_flight", "max_deliveries", "backoff",
    "dead_letter", "delivery",
  ]

  /// Parses the body of a PUT or PATCH.
  /// - Parameter policy: Rejects a webhook URL that the server would never be allowed to call.
  static func fields(
    of body: JSONValue?, isPatch: Bool, _ policy: EgressPolicy
  ) throws(Problem) -> SubscriptionFields {
    var fields = SubscriptionFields()
    guard let body else { return fields }
    let object = try JSONFields(body, known: known)
    if let stream = try object.name("stream", allowsSystemStream: true) {
      fields.stream = .set(stream)
    }
    if let text = try object.text("start") {
      guard let start = SubscriptionStart(text) else {
        throw JSONFields.badValue(
          "/start",
          "the value must be earliest, tail or a time such as \"@2026-01-01T00:00:00Z\"."
            + TimeZoneHint.text(text))
      }
      fields.start = .set(start)
    }
    if let ordering = try object.choice("ordering", of: SubscriptionSpec.Ordering.self) {
      fields.ordering = .set(ordering)
    }
    if let deadline = try object.duration("ack_deadline", in: SubscriptionLimits.ackDeadline) {
      fields.ackDeadline = .set(deadline)
    }
    if let count = try object.integer("max_in_flight", in: SubscriptionLimits.maxInFlight) {
      fields.maxInFlight = .set(count)
    }
    if let count = try object.integer("max_deliveries", in: SubscriptionLimits.maxDeliveries) {
      fields.maxDeliveries = .set(count)
    }
    if let backoff = try object.durations(
      "backoff", in: SubscriptionLimits.backoff, countMax: SubscriptionLimits.backoffCountMax)
    {
      fields.backoff = .set(backoff)
    }
    fields.deadLetter = try deadLetter(object)
    if let delivery = try object.object("delivery", known: DeliveryParser.known) {
      fields.delivery = .set(try DeliveryParser.fields(of: delivery, isPatch: isPatch, policy))
    }
    return fields
  }

  private static func deadLetter(_ object: JSONFields) throws(Problem) -> Field<String?> {
    if object["dead_letter"] == .null { return .set(nil) }
    guard let deadLetter = try object.object("dead_letter", known: ["stream"]) else {
      return .absent
    }
    guard let stream = try deadLetter.name("stream") else {
      throw Problem(
        .missingField, "The field \"dead_letter.stream\" is required.",
        facts: [("pointer", .text("/dead_letter/stream"))])
    }
    return .set(stream)
  }
}

enum DeliveryParser {
  static let known = [
    "type", "url", "format", "secret", "timeout", "concurrency", "rate_limit", "batch", "retry",
    "disable_after", "headers",
  ]

  /// - Parameter policy: Rejects a URL that the server would never be allowed to call.
  static func fields(
    of object: JSONFields, isPatch: Bool, _ policy: EgressPolicy
  ) throws(Problem) -> DeliveryFields {
    var fields = DeliveryFields()
    if let kind = try object.choice("type", of: DeliveryFields.Kind.self) {
      fields.kind = .set(kind)
    } else if !isPatch {
      throw Problem(
        .missingField, "The field \"delivery.type\" is required. Set it to pull or webhook.",
        facts: [("pointer", .text("/delivery/type"))])
    }
    fields.webhook = try webhook(object, isPatch: isPatch, policy)
    return fields
  }

  private static func webhook(
    _ object: JSONFields, isPatch: Bool, _ policy: EgressPolicy
  ) throws(Problem) -> WebhookFields {
    var fields = WebhookFields()
    if let url = try object.text("url") {
      do throws(OutboundURLFault) {
        try policy.check(url: url)
      } catch {
        throw JSONFields.badValue("/delivery/url", "\(error.reason).")
      }
      fields.url = .set(url)
    }
    if let format = try object.choice("format", of: WebhookSpec.Format.self) {
      fields.format = .set(format)
    }
    if let text = try object.text("secret") {
      fields.secret = .set(try secret(text, allowsPlaceholder: true))
    }
    if let timeout = try object.duration("timeout", in: SubscriptionLimits.webhookTimeout) {
      fields.timeout = .set(timeout)
    }
    if let count = try object.integer("concurrency", in: SubscriptionLimits.webhookConcurrency) {
      fields.concurrency = .set(count)
    }
    if object["rate_limit"] == .null {
      fields.rateLimit = .set(nil)
    } else if let rate = try object.integer("rate_limit", in: SubscriptionLimits.webhookRate) {
      fields.rateLimit = .set(rate)
    }
    if let batch = try object.object("batch", known: ["max_records", "linger"]) {
      if let count = try batch.integer("max_records", in: SubscriptionLimits.batchRecords) {
        fields.batchRecordsMax = .set(count)
      }
      if let linger = try batch.duration("linger", in: SubscriptionLimits.batchLinger) {
        fields.batchLinger = .set(linger)
      }
    }
    if let retry = try object.durations(
      "retry", in: SubscriptionLimits.retry, countMax: SubscriptionLimits.retryCountMax)
    {
      fields.retry = .set(retry)
    }
    if object["disable_after"] == .null {
      fields.disableAfter = .set(nil)
    } else if let after = try object.duration("disable_after", in: SubscriptionLimits.disableAfter)
    {
      fields.disableAfter = .set(after)
    }
    if let headers = try object.object("headers", known: nil) {
      fields.headers = .set(try WebhookHeaders.read(headers, allowsRemoval: isPatch))
    }
    return fields
  }

  /// - Parameter allowsPlaceholder: Returns nil for `"****"`, as shown by GET, which means "keep the current secret".
  static func secret(
    _ text: String, at pointer: String = "/delivery/secret", allowsPlaceholder: Bool
  ) throws(Problem) -> SigningSecret? {
    if allowsPlaceholder, text == SubscriptionDocument.redacted { return nil }
    guard let secret = SigningSecret(text) else {
      throw JSONFields.badValue(
        pointer,
        "the secret must be \"whsec_\" followed by 24 to 64 bytes in base64, as specified by "
          + "Standard Webhooks.")
    }
    return secret
  }
}

/// Validates the custom headers of a webhook.
enum WebhookHeaders {
  /// Headers that the server sets itself for the connection, the message or its signature.
  private static let reserved: Set = [
    "connection", "content-encoding", "content-length", "content-type", "expect", "host",
    "keep-alive", "proxy-authenticate", "proxy-authorization", "proxy-connection", "te",
    "traceparent", "tracestate", "trailer", "transfer-encoding", "upgrade",
  ]
  private static let reservedPrefixes = ["webhook-", "ce-", "millrace-", "record-header-", ":"]

  /// Substrings of header names that suggest a credential. The values of such headers are never shown.
  private static let credentialWords = [
    "auth", "cookie", "credential", "key", "pass", "secret", "session", "signature", "token",
  ]

  static func isCredential(_ name: String) -> Bool {
    credentialWords.contains { name.contains($0) }
  }

  /// - Parameter allowsRemoval: Accepts null, which removes a header.
  static func read(
    _ object: JSONFields, allowsRemoval: Bool
  ) throws(Problem) -> [String: HeaderChange] {
    var headers: [String: HeaderChange] = [:]
    try object.forEach { written, value, pointer throws(Problem) in
      let name = written.lowercased()
      try checkName(name, pointer)
      guard headers[name] == nil else {
        throw JSONFields.badValue(
          pointer, "the header appears twice. Header names are case-insensitive.")
      }
      switch value {
      case .string(SubscriptionDocument.redacted) where isCredential(name): headers[name] = .kept
      case .string(let text):
        try checkValue(text, pointer)
        headers[name] = .value(text)
      case .null where allowsRemoval: headers[name] = .removed
      default: throw JSONFields.wrongType(pointer, "a string", isNull: value == .null)
      }
    }
    let countMax = SubscriptionLimits.headersMax
    guard headers.count <= 2 * countMax, allowsRemoval || headers.count <= countMax else {
      throw JSONFields.badValue(object.pointer, "a webhook can have at most \(countMax) headers.")
    }
    return headers
  }

  private static func checkName(_ name: String, _ pointer: String) throws(Problem) {
    guard (1...SubscriptionLimits.headerNameBytesMax).contains(name.utf8.count),
      name.utf8.allSatisfy(HeaderSyntax.isToken)
    else {
      throw JSONFields.badValue(
        pointer,
        "a header name must be a valid HTTP token of at most "
          + "\(SubscriptionLimits.headerNameBytesMax) bytes.")
    }
    guard !reserved.contains(name), !reservedPrefixes.contains(where: name.hasPrefix) else {
      throw JSONFields.badValue(pointer, "the header \(name) is reserved for the server.")
    }
  }

  private static func checkValue(_ value: String, _ pointer: String) throws(Problem) {
    let isText = value.utf8.allSatisfy { $0 == 0x09 || (0x20...0x7e).contains($0) }
    guard isText, value.utf8.count <= SubscriptionLimits.headerValueBytesMax,
      value == value.trimmed()
    else {
      throw JSONFields.badValue(
        pointer,
        "a header value must be at most \(SubscriptionLimits.headerValueBytesMax) bytes of "
          + "printable ASCII, without leading or trailing whitespace.")
    }
  }
}
