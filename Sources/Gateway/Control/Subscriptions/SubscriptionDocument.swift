// Parses and builds the JSON representation of a subscription.
import Engine
import NIOCore
import Wire

enum SubscriptionDocument {
  // MARK: Responses

  /// - Parameters:
  ///   - isReplaced: Whether the subscription's stream was deleted.
  ///   - secret: A new webhook secret to reveal.
  static func value(
    _ subscription: Subscription, isReplaced: Bool, secret: SigningSecret? = nil, for scopes: Scopes
  ) -> JSONObject {
    let spec = subscription.spec
    var document: JSONObject = [
      "name": .string(subscription.name), "incarnation": "\(subscription.incarnation)",
      "stream": .string(spec.stream), "stream_incarnation": "\(spec.streamIncarnation)",
      "start": "\(spec.start)", "ordering": .string(spec.ordering.rawValue),
    ]
    if let table = spec.rowsOf {
      (document["start"], document["rows_of"]) = ("rows", .string(table))
    }
    spec.filter?.write(into: &document)
    if let delay = spec.delay { document["delay"] = .duration(delay) }
    if spec.isDeletedWithStream { document["delete_with_stream"] = true }
    if isReplaced, spec.expiredRecords > 0 {
      document["expired_records"] = "\(spec.expiredRecords)"
    }
    if spec.webhook == nil {
      document["ack_deadline"] = .duration(spec.ackDeadline)
      document["max_deliveries"] = .int(spec.maxDeliveries)
      document["backoff"] = .array(spec.backoff.map(JSONValue.duration))
    }
    document["max_in_flight"] = .int(spec.maxInFlight)
    document["dead_letter"] = spec.deadLetter.map { ["stream": .string($0)] } ?? JSONValue.null
    let mayConfigure = scopes.allow(.manageOrOperate, on: subscription.name)
    document["delivery"] = delivery(spec.delivery, secret, mayConfigure: mayConfigure)
    document["state"] = isReplaced ? "stream_replaced" : "\(spec.state.name)"
    if !isReplaced, case .disabled(let reason, let at) = spec.state {
      document["disabled"] = ["reason": .string(reason), "at": .time(at)]
    }
    document.storeCreator(spec.createdBy)
    document["revoked_token"] = spec.configurers.revoked.map(JSONValue.string)
    document["created_at"] = .time(subscription.createdAt)
    return document
  }

  /// - Parameter mayConfigure: False hides the URL's path and all headers, because any of them can be a credential.
  private static func delivery(
    _ delivery: SubscriptionSpec.Delivery, _ secret: SigningSecret?, mayConfigure: Bool
  )
    -> JSONValue
  {
    guard case .webhook(let webhook) = delivery else { return ["type": "pull"] }
    let headers = webhook.headers.map { name, value in
      let isShown = mayConfigure && !WebhookSpec.isSecret(header: name)
      return (key: name, value: isShown ? value : WebhookSpec.redacted)
    }
    let url = mayConfigure ? webhook.shownURL : WebhookSpec.redacted(url: webhook.url)
    var document: JSONObject = [
      "type": "webhook", "url": .string(url),
      "format": .string(webhook.format.rawValue),
      "secret": .string(secret?.text ?? WebhookSpec.redacted),
      "timeout": .duration(webhook.timeout),
      "concurrency": .int(webhook.concurrency),
      "rate_limit": webhook.rateLimit.map(JSONValue.int) ?? .null,
      "batch": [
        "max_records": .int(webhook.batchRecordsMax), "linger": .duration(webhook.batchLinger),
      ],
      "retry": .array(webhook.retry.map(JSONValue.duration)),
      "disable_after": webhook.disableAfter.map(JSONValue.duration) ?? .null,
      "headers": .strings(headers),
    ]
    webhook.credentials.write(into: &document, placeholder: WebhookSpec.redacted)
    webhook.writeEndpointSettings(into: &document)
    return .object(document)
  }

  // MARK: Requests

  private static let known = [
    "stream", "start", "ordering", "ack_deadline", "max_in_flight", "max_deliveries", "backoff",
    "dead_letter", "delay", "delivery", "where", "select", "delete_with_stream",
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
    fields.startsWithRows = object["start"] == "rows"
    if !fields.startsWithRows, let text = try object.text("start") {
      guard let start = SubscriptionStart(text) else {
        throw JSONFields.badValue(
          "/start",
          "the value must be earliest, tail, rows or a time such as \"@2026-01-01T00:00:00Z\"."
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
    if object["delay"] == .null {
      fields.delay = .set(nil)
    } else if let delay = try object.duration("delay", in: SubscriptionLimits.delay) {
      fields.delay = .set(delay == .zero ? nil : delay)
    }
    if let flag = try object.flag("delete_with_stream") { fields.isDeletedWithStream = .set(flag) }
    fields.filter = try FilterFields(object)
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
