// The subscription fields of a request. PUT creates or compares with them, and PATCH applies them.
import Wire

package struct SubscriptionFields: Sendable, Equatable {
  package var stream: Field<String> = .absent
  package var start: Field<SubscriptionStart> = .absent
  package var ordering: Field<SubscriptionSpec.Ordering> = .absent
  package var ackDeadline: Field<Duration> = .absent
  package var maxInFlight: Field<Int> = .absent
  package var maxDeliveries: Field<Int> = .absent
  package var backoff: Field<[Duration]> = .absent
  package var deadLetter: Field<String?> = .absent
  package var delivery: Field<DeliveryFields> = .absent
  package var filter = FilterFields()
  package var delay: Field<Duration?> = .absent
  package var isDeletedWithStream: Field<Bool> = .absent
  /// Whether `start` is `rows`. A new subscription then reads the view `ResourceName.rowsView`, which must exist.
  package var startsWithRows = false
  /// The client that sends the request.
  package var createdBy: String?
  /// Applies only to a new webhook.
  package var hasTimeInIDs = false
  package init() {}
}

/// The `delivery` object of a request. If `kind` is absent, the type is unchanged, or is `pull` for a new subscription.
package struct DeliveryFields: Sendable, Equatable {
  package enum Kind: String, Sendable, CaseIterable { case pull, webhook }
  package var kind: Field<Kind> = .absent
  package var webhook = WebhookFields()
  package init() {}
}

package struct WebhookFields: Sendable, Equatable {
  package var url: Field<String> = .absent
  package var format: Field<WebhookSpec.Format> = .absent
  /// A new key, or nil to keep the existing one (`"****"` in the request).
  package var secret: Field<SigningSecret?> = .absent
  package var timeout: Field<Duration> = .absent
  package var concurrency: Field<Int> = .absent
  package var rateLimit: Field<Int?> = .absent
  package var batchRecordsMax: Field<Int> = .absent
  package var batchLinger: Field<Duration> = .absent
  package var retry: Field<[Duration]> = .absent
  package var disableAfter: Field<Duration?> = .absent
  /// All headers for PUT, and only the headers to change for PATCH.
  package var headers: Field<[String: HeaderChange]> = .absent
  package var credentials = CredentialFields()
  package var forwardedHeaders: Field<[String]> = .absent
  package var isPublicOnly: Field<Bool> = .absent
  package init() {}
}

// MARK: Patching and comparing

extension SubscriptionFields {
  /// Applies the fields to `spec` as a merge patch.
  /// - Parameter freshSecret: The key for a new webhook if the request contains none.
  func patch(
    _ spec: inout SubscriptionSpec, freshSecret: SigningSecret, now: Timestamp
  ) throws(CatalogError) {
    if let field = originDifferences(from: spec).first { throw .fixed(field: field) }
    if case .set(let wanted) = ordering, wanted != spec.ordering {
      throw .fixed(field: "ordering")
    }
    maxInFlight.patch(&spec.maxInFlight)
    filter.patch(&spec.filter)
    delay.patch(&spec.delay)
    isDeletedWithStream.patch(&spec.isDeletedWithStream)
    guard spec.rowsOf == nil || !spec.isDeletedWithStream else {
      throw .invalid(
        field: "delete_with_stream", reason: "this field cannot be combined with the start rows.")
    }
    if case .set(let wanted) = deadLetter {
      guard wanted != spec.stream, wanted == nil || wanted != spec.rowsOf else {
        throw .invalid(
          field: "dead_letter.stream",
          reason:
            "the dead-letter stream must differ from the subscription's own stream, or records "
            + "would be redelivered in a loop.")
      }
      spec.deadLetter = wanted
    }
    if case .set(let wanted) = delivery {
      let url = spec.webhook?.url
      try wanted.patch(&spec.delivery, freshSecret: freshSecret, now: now)
      if spec.webhook?.url != url { spec.addConfigurer(createdBy) }
    }
    try patchRedelivery(&spec)
  }

  /// Applies the redelivery settings. They are rejected for webhooks, which have their own.
  private func patchRedelivery(_ spec: inout SubscriptionSpec) throws(CatalogError) {
    func check(_ field: String) throws(CatalogError) {
      guard spec.webhook == nil else {
        throw .invalid(
          field: field,
          reason: "this field does not apply to webhooks. Use delivery.retry and delivery.timeout "
            + "instead.")
      }
    }
    if case .set(let wanted) = ackDeadline {
      try check("ack_deadline")
      spec.ackDeadline = wanted
    }
    if case .set(let wanted) = maxDeliveries {
      try check("max_deliveries")
      spec.maxDeliveries = wanted
    }
    if case .set(let wanted) = backoff {
      try check("backoff")
      spec.backoff = wanted
    }
  }

  private func originDifferences(from spec: SubscriptionSpec) -> [String] {
    var different = FieldDifferences()
    if stream != spec.rowsOf.map(Field.set) {
      different.compare(stream, with: spec.stream, "stream")
    }
    if spec.rowsOf == nil ? startsWithRows : start != .absent {
      different.names.append("start")
    } else {
      different.compare(start, with: spec.start, "start")
    }
    return different.names
  }

  /// Returns the JSON names of the fields that are present and differ from `spec`.
  func differences(from spec: SubscriptionSpec) -> [String] {
    var different = FieldDifferences()
    different.names = originDifferences(from: spec)
    different.compare(ordering, with: spec.ordering, "ordering")
    different.compare(ackDeadline, with: spec.ackDeadline, "ack_deadline")
    different.compare(maxInFlight, with: spec.maxInFlight, "max_in_flight")
    different.compare(maxDeliveries, with: spec.maxDeliveries, "max_deliveries")
    different.compare(backoff, with: spec.backoff, "backoff")
    different.compare(deadLetter, with: spec.deadLetter, "dead_letter")
    different.compare(isDeletedWithStream, with: spec.isDeletedWithStream, "delete_with_stream")
    different.compare(delay, with: spec.delay, "delay")
    different.names += filter.differences(from: spec.filter)
    if case .set(let wanted) = delivery {
      different.names += wanted.differences(from: spec.delivery)
    }
    return different.names
  }
}

extension DeliveryFields {
  func patch(
    _ delivery: inout SubscriptionSpec.Delivery, freshSecret: SigningSecret, now: Timestamp
  ) throws(CatalogError) {
    var wanted = delivery.kind
    if case .set(let kind) = kind { wanted = kind }
    switch (wanted, delivery) {
    case (.pull, _):
      guard let field = webhook.firstPresent else { return delivery = .pull }
      throw .invalid(
        field: "delivery.\(field)", reason: "this field applies only to the delivery type webhook.")
    case (.webhook, .webhook(var spec)):
      try webhook.patch(&spec, now: now)
      delivery = .webhook(spec)
    case (.webhook, .pull):
      guard case .set(let url) = webhook.url else { throw .missing(field: "delivery.url") }
      if case .set(nil) = webhook.secret {
        throw .invalid(
          field: "delivery.secret",
          reason: "there is no existing secret to keep. Provide a secret or omit the field.")
      }
      var spec = WebhookSpec(
        url: url, secrets: [WebhookSecret(key: freshSecret, createdAt: now)])
      try webhook.patch(&spec, now: now)
      delivery = .webhook(spec)
    }
  }

  func differences(from delivery: SubscriptionSpec.Delivery) -> [String] {
    if case .set(let kind) = kind, kind != delivery.kind { return ["delivery.type"] }
    guard case .webhook(let spec) = delivery else {
      return webhook.firstPresent.map { ["delivery.\($0)"] } ?? []
    }
    return webhook.differences(from: spec).map { "delivery.\($0)" }
  }
}

extension SubscriptionSpec.Delivery {
  package var kind: DeliveryFields.Kind {
    switch self {
    case .pull: .pull
    case .webhook: .webhook
    }
  }
}

extension WebhookFields {
  func patch(_ spec: inout WebhookSpec, now: Timestamp) throws(CatalogError) {
    let previous = spec
    try patchURL(&spec)
    format.patch(&spec.format)
    if case .set(let key?) = secret, key != spec.secrets[0].key {
      spec.secrets = [WebhookSecret(key: key, createdAt: now)]
    }
    timeout.patch(&spec.timeout)
    concurrency.patch(&spec.concurrency)
    rateLimit.patch(&spec.rateLimit)
    batchRecordsMax.patch(&spec.batchRecordsMax)
    batchLinger.patch(&spec.batchLinger)
    retry.patch(&spec.retry)
    disableAfter.patch(&spec.disableAfter)
    if case .set(let changes) = headers {
      for (name, change) in changes {
        switch change {
        case .value(let value): spec.headers[name] = value
        case .removed: spec.headers[name] = nil
        case .kept where spec.headers[name] == nil:
          throw .invalid(
            field: "delivery.headers",
            reason: "the header \(name) has no existing value to keep. Provide its value.")
        case .kept: break
        }
      }
      guard spec.headers.count <= SubscriptionLimits.headersMax else {
        throw .invalid(
          field: "delivery.headers",
          reason: "a webhook can have at most \(SubscriptionLimits.headersMax) custom headers.")
      }
    }
    try checkKeptHeaders(spec, previous: previous)
    try credentials.patch(&spec, previous: previous)
    isPublicOnly.patch(&spec.isPublicOnly)
    try patchForwardedHeaders(&spec)
  }

  /// A client that can change a webhook but cannot read a header must not be able to redirect it.
  private func checkKeptHeaders(_ spec: WebhookSpec, previous: WebhookSpec) throws(CatalogError) {
    guard WebhookSpec.origin(of: spec.url) != WebhookSpec.origin(of: previous.url) else { return }
    for name in spec.headers.keys.sorted() where WebhookSpec.isSecret(header: name) {
      if case .set(let changes) = headers, case .value = changes[name] { continue }
      throw .invalid(
        field: "delivery.headers",
        reason: "the stored value of \(name) cannot be kept when the scheme, host or port of "
          + "delivery.url changes. Provide it again in the same request, or set it to null.")
    }
  }

  private func patchForwardedHeaders(_ spec: inout WebhookSpec) throws(CatalogError) {
    forwardedHeaders.patch(&spec.forwardedHeaders)
    let field = "delivery.forward_headers"
    guard spec.format == .record || spec.forwardedHeaders.isEmpty else {
      throw .invalid(field: field, reason: "this field requires the format record.")
    }
    for name in spec.forwardedHeaders
    where spec.headers[name] != nil || name == "authorization" && spec.credentials.auth != nil {
      throw .invalid(
        field: field, reason: "the webhook sets the header \(name) itself. Remove one of the two.")
    }
  }

  /// A secret URL is kept if the request repeats its redacted form, and is revealed only to a client that knows it.
  private func patchURL(_ spec: inout WebhookSpec) throws(CatalogError) {
    if case .set(let wanted) = url, wanted != WebhookSpec.redacted(url: wanted) {
      spec.url = wanted
    } else if url != .absent, !spec.credentials.isURLSecret || url != .set(spec.shownURL) {
      throw .invalid(
        field: "delivery.url", reason: "the URL is redacted. Provide the complete URL.")
    } else if spec.credentials.isURLSecret, credentials.isURLSecret == .set(false) {
      throw .invalid(
        field: "delivery.secret_url",
        reason: "to stop hiding the URL, provide the complete URL in the same request.")
    }
  }

  func differences(from spec: WebhookSpec) -> [String] {
    var different = FieldDifferences()
    if url != .set(spec.shownURL) { different.compare(url, with: spec.url, "url") }
    different.compare(format, with: spec.format, "format")
    if case .set(let key?) = secret, key != spec.secrets[0].key {
      different.names.append("secret")
    }
    different.compare(timeout, with: spec.timeout, "timeout")
    different.compare(concurrency, with: spec.concurrency, "concurrency")
    different.compare(rateLimit, with: spec.rateLimit, "rate_limit")
    different.compare(batchRecordsMax, with: spec.batchRecordsMax, "batch.max_records")
    different.compare(batchLinger, with: spec.batchLinger, "batch.linger")
    different.compare(retry, with: spec.retry, "retry")
    different.compare(disableAfter, with: spec.disableAfter, "disable_after")
    different.compare(forwardedHeaders, with: spec.forwardedHeaders, "forward_headers")
    different.compare(isPublicOnly, with: spec.isPublicOnly, "public_only")
    if case .set(let wanted) = headers, isDifferent(wanted, from: spec.headers) {
      different.names.append("headers")
    }
    return different.names + credentials.differences(from: spec.credentials)
  }

  private func isDifferent(
    _ wanted: [String: HeaderChange], from headers: [String: String]
  ) -> Bool {
    wanted.count != headers.count
      || wanted.contains { name, change in
        change != .kept && headers[name].map(HeaderChange.value) != change
          || headers[name] == nil
      }
  }

  /// The JSON name of the first field that is present.
  var firstPresent: String? {
    func name<Value>(_ field: Field<Value>, _ name: String) -> String? {
      field == .absent ? nil : name
    }
    let names: [String?] = [
      name(url, "url"), name(format, "format"), name(secret, "secret"), name(timeout, "timeout"),
      name(concurrency, "concurrency"), name(rateLimit, "rate_limit"),
      name(batchRecordsMax, "batch.max_records"), name(batchLinger, "batch.linger"),
      name(retry, "retry"), name(disableAfter, "disable_after"), name(headers, "headers"),
      name(forwardedHeaders, "forward_headers"), name(isPublicOnly, "public_only"),
    ]
    return names.compactMap { $0 }.first ?? credentials.firstPresent
  }
}
