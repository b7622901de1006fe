// Parses and validates the settings of an inbox, and supplies the defaults of each provider.
import GatewayCore
import Wire

/// How a sender proves its identity.
package enum InboxScheme: String, CaseIterable, Sendable {
  case standardWebhooks = "standard_webhooks"
  case svix, github, stripe, slack, shopify, gitlab, hmac, url

  /// Whether only the provider can choose the secret.
  var providerIssuesSecret: Bool { [.svix, .stripe, .slack, .shopify].contains(self) }

  /// Where the delivery ID is. The first source that has a value applies.
  fileprivate var deliveryID: [FieldSource] {
    switch self {
    case .standardWebhooks, .svix: [.header("webhook-id"), .header("svix-id")]
    case .github: [.header("x-github-delivery")]
    case .stripe: [.member("id")]
    case .slack: [.member("event_id"), .member("trigger_id")]
    case .shopify: [.header("x-shopify-webhook-id"), .header("x-shopify-event-id")]
    case .gitlab:
      [.header("idempotency-key"), .header("webhook-id"), .header("x-gitlab-event-uuid")]
    case .hmac, .url: [.header("idempotency-key")]
    }
  }

  fileprivate var eventType: [FieldSource] {
    switch self {
    case .standardWebhooks: [.member("type")]
    case .svix: [.member("type"), .member("event_type"), .member("eventType")]
    case .github: [.header("x-github-event")]
    case .stripe: [.member("type")]
    case .slack: [.member("event", "type"), .member("type"), .member("command")]
    case .shopify: [.header("x-shopify-topic")]
    case .gitlab: [.header("x-gitlab-event")]
    case .hmac, .url: []
    }
  }
}

/// A request header, or a value in the body.
enum FieldSource: Sendable {
  case header(String)
  case pointer(JSONPointer)

  fileprivate static func member(_ path: String...) -> FieldSource {
    .pointer(JSONPointer(tokens: path))
  }
}

/// A signature that is an HMAC of the body, optionally preceded by a timestamp.
struct HMACSettings: Sendable {
  enum Algorithm: String, CaseIterable { case sha1, sha256, sha512 }
  enum Encoding: String, CaseIterable { case hex, base64 }
  enum SecretEncoding: String, CaseIterable { case text, hex, base64 }

  var header: String
  var algorithm = Algorithm.sha256
  var encoding = Encoding.hex
  var prefix = ""
  var secretEncoding = SecretEncoding.text
  var timestampHeader: String?
  /// The signed text before and after the timestamp. The body follows.
  var aroundTimestamp = (before: "", after: ".")
}

package struct InboxSettings: Sendable {
  package static let fields = [
    "scheme", "hmac", "tolerance", "delivery_id", "event_type", "headers", "key_pointer", "raw",
    "limits",
  ]
  private static let headersMax = 32
  private static let textBytesMax = 256
  /// These carry credentials, which readers of the stream must not get.
  private static let secretHeaders = [
    "authorization", "proxy-authorization", "cookie", "x-gitlab-token",
  ]

  let scheme: InboxScheme
  /// Set for the scheme `hmac`, and for the presets that are instances of it.
  let hmac: HMACSettings?
  let tolerance: Duration
  let deliveryID: [FieldSource]
  let hasCustomDeliveryID: Bool
  let eventType: [FieldSource]
  /// The request headers that become record headers, in lower case.
  let headers: [String]
  let keyPointer: JSONPointer?
  let isRaw: Bool
  let bodyBytesMax: Int?
  let requestsPerSecond: Int?

  package init(_ document: JSONValue) throws(Problem) {
    let object = try JSONFields(document, known: Self.fields)
    guard let scheme = try object.choice("scheme", of: InboxScheme.self) else {
      throw Problem(inbox: .missing(field: "scheme"))
    }
    self.scheme = scheme
    let hmac = try Self.hmac(object, scheme)
    self.hmac = hmac
    let tolerance = try object.duration("tolerance", in: .seconds(1)...DeliveryKey.extraRetention)
    guard
      tolerance == nil || hmac?.timestampHeader != nil
        || [.standardWebhooks, .svix, .stripe].contains(scheme)
    else {
      throw JSONFields.badValue("/tolerance", "this inbox's signatures have no timestamp.")
    }
    self.tolerance = tolerance ?? .seconds(300)
    let customID = try Self.source("delivery_id", in: object)
    hasCustomDeliveryID = customID != nil
    deliveryID = customID ?? scheme.deliveryID
    eventType = try Self.source("event_type", in: object) ?? scheme.eventType
    headers = try Self.headers(object)
    keyPointer = try Self.pointer("key_pointer", in: object)
    guard let isRaw = (object["raw"] ?? .bool(false)).asBool else {
      throw JSONFields.wrongType("/raw", "true or false")
    }
    self.isRaw = isRaw
    let limits = try object.object("limits", known: ["body_bytes", "requests_per_second"])
    var bodyBytesMax: Int?
    if case .set(let bytes)? = try limits?.bytesOrNull("body_bytes") { bodyBytesMax = bytes }
    self.bodyBytesMax = bodyBytesMax
    requestsPerSecond = try limits?.integer("requests_per_second", in: 1...1_000_000_000)
  }

  private static func hmac(
    _ object: JSONFields, _ scheme: InboxScheme
  ) throws(Problem) -> HMACSettings? {
    let known = [
      "header", "algorithm", "encoding", "prefix", "secret_encoding", "timestamp_header",
      "signed_content",
    ]
    guard let fields = try object.object("hmac", known: known) else {
      switch scheme {
      case .hmac: throw Problem(inbox: .missing(field: "hmac.header"))
      case .github: return HMACSettings(header: "x-hub-signature-256", prefix: "sha256=")
      case .shopify: return HMACSettings(header: "x-shopify-hmac-sha256", encoding: .base64)
      case .slack:
        return HMACSettings(
          header: "x-slack-signature", prefix: "v0=", timestampHeader: "x-slack-request-timestamp",
          aroundTimestamp: ("v0:", ":"))
      case .standardWebhooks, .svix, .stripe, .gitlab, .url: return nil
      }
    }
    guard scheme == .hmac else {
      throw JSONFields.badValue("/hmac", "this field applies only to the scheme hmac.")
    }
    guard let header = try fields.text("header") else {
      throw Problem(inbox: .missing(field: "hmac.header"))
    }
    var hmac = HMACSettings(header: try headerName(header, at: "/hmac/header", isStored: false))
    hmac.algorithm = try fields.choice("algorithm", of: HMACSettings.Algorithm.self) ?? .sha256
    hmac.encoding = try fields.choice("encoding", of: HMACSettings.Encoding.self) ?? .hex
    hmac.secretEncoding =
      try fields.choice("secret_encoding", of: HMACSettings.SecretEncoding.self) ?? .text
    hmac.prefix = try shortText("prefix", in: fields) ?? ""
    if let name = try fields.text("timestamp_header") {
      hmac.timestampHeader = try headerName(name, at: "/hmac/timestamp_header")
    }
    guard let content = try shortText("signed_content", in: fields) else { return hmac }
    let parts = content.dropLast("{body}".count)
      .split(omittingEmptySubsequences: false) { $0 == "{" || $0 == "}" }
    guard hmac.timestampHeader != nil, content.hasSuffix("{body}"), parts.count == 3,
      content == "\(parts[0]){timestamp}\(parts[2]){body}"
    else {
      throw JSONFields.badValue(
        "/hmac/signed_content",
        "the value must contain {timestamp} once and end with {body}, as in "
          + "\"v0:{timestamp}:{body}\", and it requires timestamp_header.")
    }
    hmac.aroundTimestamp = (String(parts[0]), String(parts[2]))
    return hmac
  }

  private static func source(
    _ name: String, in object: JSONFields
  ) throws(Problem) -> [FieldSource]? {
    guard let fields = try object.object(name, known: ["header", "pointer"]) else { return nil }
    switch (try fields.text("header"), try pointer("pointer", in: fields)) {
    case (let header?, nil): return [.header(try headerName(header, at: "/\(name)/header"))]
    case (nil, let pointer?): return [.pointer(pointer)]
    default: throw JSONFields.badValue("/\(name)", "give either header or pointer.")
    }
  }

  private static func headers(_ object: JSONFields) throws(Problem) -> [String] {
    guard let value = object["headers"] else { return [] }
    guard let texts = value.asTexts, texts.count <= headersMax else {
      throw JSONFields.wrongType("/headers", "an array of at most \(headersMax) header names")
    }
    var names: [String] = []
    for (index, text) in texts.enumerated() {
      let name = try headerName(text, at: "/headers/\(index)")
      guard name != InboxEvent.idHeader, name != InboxEvent.typeHeader else {
        throw JSONFields.badValue(
          "/headers/\(index)",
          "the inbox sets the record header \(name) itself. Use delivery_id or event_type.")
      }
      if !names.contains(name) { names.append(name) }
    }
    return names
  }

  private static func headerName(
    _ text: String, at pointer: String, isStored: Bool = true
  ) throws(Problem) -> String {
    guard (1...textBytesMax).contains(text.utf8.count), text.utf8.allSatisfy(\.isHTTPToken)
    else {
      throw JSONFields.badValue(
        pointer, "the value must be an HTTP header name of at most \(textBytesMax) bytes.")
    }
    let name = text.lowercased()
    guard !isStored || !secretHeaders.contains(name) else {
      throw JSONFields.badValue(pointer, "\(name) carries a credential and cannot be stored.")
    }
    return name
  }

  private static func shortText(_ name: String, in object: JSONFields) throws(Problem) -> String? {
    guard let text = try object.text(name) else { return nil }
    guard text.utf8.count <= textBytesMax else {
      throw JSONFields.badValue(
        JSONFields.pointer(object.pointer, name), "the limit is \(textBytesMax) bytes.")
    }
    return text
  }

  private static func pointer(
    _ name: String, in object: JSONFields
  ) throws(Problem) -> JSONPointer? {
    guard let text = try shortText(name, in: object) else { return nil }
    guard let pointer = JSONPointer(text) else {
      throw JSONFields.badValue(
        JSONFields.pointer(object.pointer, name),
        "the value must be a JSON pointer (RFC 6901) such as /user/id.")
    }
    return pointer
  }
}
