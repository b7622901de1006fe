// Parses a subscription's `delivery` object, which selects pull or webhook delivery and holds the webhook settings.
import Engine
import Wire

enum DeliveryParser {
  static let known =
    [
      "type", "url", "format", "secret", "timeout", "concurrency", "rate_limit", "batch", "retry",
      "disable_after", "headers", "forward_headers", "public_only",
    ] + CredentialParser.known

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
      do throws(OutboundURLError) {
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
    if let names = object["forward_headers"] {
      fields.forwardedHeaders = .set(try WebhookHeaders.forwarded(names))
    }
    if let isPublicOnly = try object.flag("public_only") {
      fields.isPublicOnly = .set(isPublicOnly)
    }
    fields.credentials = try CredentialParser.fields(of: object, policy)
    return fields
  }

  /// - Parameter allowsPlaceholder: Returns nil for `"****"`, as shown by GET, which means "keep the current secret".
  static func secret(
    _ text: String, at pointer: String = "/delivery/secret", allowsPlaceholder: Bool
  ) throws(Problem) -> SigningSecret? {
    if allowsPlaceholder, text == WebhookSpec.redacted { return nil }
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
      case .string(WebhookSpec.redacted) where WebhookSpec.isSecret(header: name):
        headers[name] = .kept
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

  static func forwarded(_ value: JSONValue) throws(Problem) -> [String] {
    let (pointer, countMax) = ("/delivery/forward_headers", SubscriptionLimits.headersMax)
    guard let names = value.isNull ? [] : value.asTexts?.map({ $0.lowercased() }) else {
      throw JSONFields.wrongType(pointer, "an array of header names")
    }
    guard names.count <= countMax else {
      throw JSONFields.badValue(pointer, "a webhook can forward at most \(countMax) headers.")
    }
    // The encoding describes the stored body, which is sent unchanged.
    for (index, name) in names.enumerated() where name != "content-encoding" {
      try checkName(name, "\(pointer)/\(index)")
    }
    return names
  }

  private static func checkName(_ name: String, _ pointer: String) throws(Problem) {
    guard (1...SubscriptionLimits.headerNameBytesMax).contains(name.utf8.count),
      name.utf8.allSatisfy(\.isHTTPToken)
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
