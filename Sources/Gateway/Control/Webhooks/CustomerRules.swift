// Limits what the receiver of a webhook can see and change with the scope `webhooks:operate`.
import Engine
import Wire

extension Rights {
  static let manageOrOperate: Rights = [.manageSubscriptions, .operateWebhooks]
  static let inspectOrOperate: Rights = [.anyOfSubscriptions, .operateWebhooks]
}

enum CustomerRules {
  /// Members that are added later stay hidden until they are listed here.
  private static let visible: Set = [
    "name", "incarnation", "stream", "stream_incarnation", "start", "ordering", "delay",
    "max_in_flight", "state", "disabled", "created_at", "webhook",
  ]
  private static let visibleInDelivery: Set = [
    "type", "url", "format", "secret", "timeout", "concurrency", "rate_limit", "batch", "retry",
    "disable_after", "secret_url", "public_only",
  ]

  /// Removes the operator's settings, and the status, which describes the whole stream.
  static func redacted(_ subscription: JSONObject) -> JSONObject {
    func members(_ names: Set<String>, of object: JSONObject?) -> JSONObject {
      var kept = JSONObject()
      for (name, value) in object ?? [:] where names.contains(name) { kept[name] = value }
      return kept
    }
    var delivery = members(visibleInDelivery, of: subscription["delivery"]?.asObject)
    delivery["headers"] = .object([:])
    var document = members(visible, of: subscription)
    document["dead_letter"] = .some(.null)
    document["delivery"] = .object(delivery)
    return document
  }

  /// Rejects every change except that of the URL, and restricts a new URL to public addresses.
  static func restrict(_ fields: inout SubscriptionFields, of webhook: WebhookSpec) throws(Problem)
  {
    var delivery = DeliveryFields()
    if case .set(let wanted) = fields.delivery {
      delivery.webhook.url = wanted.webhook.url
      if wanted.kind == .set(.webhook) { delivery.kind = wanted.kind }
    }
    var allowed = SubscriptionFields()
    allowed.delivery = .set(delivery)
    guard fields == allowed, case .set(let url) = delivery.webhook.url else {
      throw Problem(.forbidden, "The scope webhooks:operate can change only delivery.url.")
    }
    guard url != webhook.shownURL else { return }
    guard webhook.headers.isEmpty, webhook.credentials.auth == nil,
      webhook.credentials.tls?.certificate == nil
    else {
      throw Problem(
        .forbidden,
        "This webhook sends headers or credentials that its operator has set for the current URL. "
          + "Ask the operator to change the URL.")
    }
    delivery.webhook.isPublicOnly = .set(true)
    fields.delivery = .set(delivery)
  }

  /// Rejects a URL that `public_only` would always block. Host names are checked on each connection.
  static func checkPublicURL(_ fields: SubscriptionFields, of stored: WebhookSpec?) throws(Problem)
  {
    guard case .set(let delivery) = fields.delivery, delivery.kind != .set(.pull) else { return }
    var (url, isPublicOnly) = (stored?.url ?? "", stored?.isPublicOnly ?? false)
    delivery.webhook.url.patch(&url)
    delivery.webhook.isPublicOnly.patch(&isPublicOnly)
    guard isPublicOnly, !url.isEmpty, (try? EgressPolicy().check(url: url)) == nil else { return }
    throw JSONFields.badValue(
      "/delivery/url",
      "the URL must have a public address. Only the operator can set another URL, together with "
        + "\"public_only\":false.")
  }
}
