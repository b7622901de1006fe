// A subscription's catalog entry and settings.
import Storage
import Wire

/// An immutable catalog entry. A change creates a new instance that shares the journal and the local state.
public final class Subscription: Sendable {
  public let name: String
  public let spec: SubscriptionSpec
  public let createdAt: Timestamp
  /// The revision of the catalog entry, which is used as the ETag.
  public let revision: Revision
  /// The shard that stores the delivery state. It belongs to no stream and is deleted with the subscription.
  public let journal: Shard
  let local: SubscriptionLocalState

  /// - Parameter local: The state of the previous revision, or nil if the subscription is new on this node.
  init(
    name: String, spec: SubscriptionSpec, createdAt: Timestamp, revision: Revision, journal: Shard,
    local: SubscriptionLocalState?
  ) {
    self.name = name
    self.spec = spec
    self.createdAt = createdAt
    self.revision = revision
    self.journal = journal
    self.local = local ?? SubscriptionLocalState(on: journal.executor)
  }

  /// Distinguishes this subscription from all earlier and later ones with the same name.
  public var incarnation: UInt64 { journal.id.rawValue }
  public var version: EntryVersion {
    EntryVersion(incarnation: incarnation, revision: revision)
  }
}

// MARK: - Settings

public struct SubscriptionSpec: Sendable, Equatable {
  /// Determines which records are delivered in order.
  public enum Ordering: String, Sendable, CaseIterable {
    /// Records with the same key are ordered. Records without a key are unordered.
    case key
    /// All records of a shard are ordered.
    case shard
    case none
  }

  public enum Delivery: Sendable, Equatable {
    /// Consumers pull records or receive them as server-sent events.
    case pull
    case webhook(WebhookSpec)
  }

  public enum State: Sendable, Equatable {
    case active
    case paused
    /// The server stopped delivery. `reason` is a human-readable message.
    case disabled(reason: String, at: Timestamp)
  }

  /// The name of the source stream. `streamIncarnation` distinguishes it from other streams that had this name.
  public var stream: String
  public var streamIncarnation: UInt64
  /// The start position as requested.
  public var start: SubscriptionStart
  /// The start offset of each shard, resolved from `start` when the subscription was created.
  public var startPlaces: [Offset]
  public var ordering = Ordering.key
  /// Webhooks ignore this setting, `maxDeliveries` and `backoff`, and use their own `timeout` and `retry`.
  public var ackDeadline = Duration.seconds(30)
  /// The maximum number of delivered but unsettled records, across all consumers.
  public var maxInFlight = 1000
  /// The number of failed deliveries after which a record is dead-lettered.
  public var maxDeliveries = 16
  /// The delay after the first, second and later failures. The last value repeats, and an empty list means no delay.
  public var backoff: [Duration] = [.seconds(1), .seconds(5), .seconds(30)]
  /// The dead-letter stream. If it is nil, undeliverable records are dropped and counted.
  public var deadLetter: String?
  public var delivery = Delivery.pull
  public var state = State.active

  public init(
    stream: String, streamIncarnation: UInt64, start: SubscriptionStart, startPlaces: [Offset]
  ) {
    self.stream = stream
    self.streamIncarnation = streamIncarnation
    self.start = start
    self.startPlaces = startPlaces
  }

  public var webhook: WebhookSpec? {
    if case .webhook(let webhook) = delivery { webhook } else { nil }
  }
}

/// The position in the stream at which a subscription starts.
public enum SubscriptionStart: Sendable, Equatable, CustomStringConvertible {
  case earliest
  case tail
  case time(Timestamp)

  /// Parses `earliest`, `tail`, or `@` followed by an RFC 3339 time. Returns nil for any other text.
  public init?(_ text: String) {
    switch text {
    case "earliest": self = .earliest
    case "tail": self = .tail
    default:
      guard text.hasPrefix("@"), let time = RFC3339.parse(String(text.dropFirst())) else {
        return nil
      }
      self = .time(time)
    }
  }

  public var description: String {
    switch self {
    case .earliest: "earliest"
    case .tail: "tail"
    case .time(let time): "@" + RFC3339.text(time)
    }
  }
}

/// The valid ranges of subscription settings.
public enum SubscriptionLimits {
  public static let ackDeadline = Duration.milliseconds(100)...Duration.seconds(12 * 3600)
  public static let maxInFlight = 1...1_000_000
  public static let maxDeliveries = 1...1000
  public static let backoff = Duration.zero...Duration.seconds(7 * 86_400)
  public static let backoffCountMax = 32
}

/// The limits of the subscription series in `/metrics`.
public enum SubscriptionSeries {
  /// This many subscriptions, in name order, have their own series. The others are summed under `_other`, which bounds
  /// the size of the response.
  public static let namedMax = 200
}

// MARK: - Webhooks
//
// The settings of a webhook: endpoint, format, signing keys and retry schedule.

public struct WebhookSpec: Sendable, Equatable {
  public enum Format: String, Sendable, CaseIterable {
    /// The record's value, sent with its own content type.
    case record
    /// A structured CloudEvent.
    case cloudevents
    /// An array of records.
    case batch
  }

  /// The HTTP or HTTPS endpoint. The code that accepts it from a client must validate it.
  public var url: String
  public var format = Format.record
  /// One key, or two during a rotation, newest first. They are stored in plain text for signing, and never shown again.
  public var secrets: [WebhookSecret]
  /// The timeout of one attempt.
  public var timeout = Duration.seconds(15)
  /// The maximum number of concurrent attempts.
  public var concurrency = 8
  /// The maximum number of attempts per second, or nil for no limit.
  public var rateLimit: Int?
  public var batchRecordsMax = 100
  /// How long an incomplete batch waits for more records.
  public var batchLinger = Duration.milliseconds(100)
  /// The delay after each failure, with 20% jitter. When the list is exhausted, the record is dead-lettered.
  public var retry = Self.retryDefault
  /// The subscription is disabled after failing continuously for this long. If it is nil, it is never disabled.
  public var disableAfter: Duration? = .seconds(120 * 3600)
  /// Additional request headers, keyed by lowercase name.
  public var headers: [String: String] = [:]

  public init(url: String, secrets: [WebhookSecret]) {
    self.url = url
    self.secrets = secrets
  }

  /// Svix's schedule, which receivers of Standard Webhooks expect, extended to about three days.
  public static let retryDefault: [Duration] =
    [.seconds(5), .seconds(300), .seconds(1800)]
    + [2, 5, 10, 14, 20, 24].map { .seconds($0 * 3600) }

  /// Returns the keys to sign with at the given time, newest first. The result is never empty.
  public func keys(at now: Timestamp) -> [SigningSecret] {
    secrets.enumerated()
      .filter { index, secret in index == 0 || secret.expiresAt.map { now < $0 } ?? true }
      .map(\.element.key)
  }
}

/// A webhook signing key.
public struct WebhookSecret: Sendable, Equatable {
  public var key: SigningSecret
  public var createdAt: Timestamp
  /// The expiry of a replaced key. If it is nil, the key is used until the next rotation.
  public var expiresAt: Timestamp?

  public init(key: SigningSecret, createdAt: Timestamp, expiresAt: Timestamp? = nil) {
    self.key = key
    self.createdAt = createdAt
    self.expiresAt = expiresAt
  }
}

extension SubscriptionLimits {
  public static let webhookTimeout = Duration.milliseconds(100)...Duration.seconds(120)
  public static let webhookConcurrency = 1...256
  public static let webhookRate = 1...1_000_000
  public static let batchRecords = 1...1000
  public static let batchLinger = Duration.zero...Duration.seconds(60)
  public static let retryCountMax = 32
  public static let retry = Duration.zero...Duration.seconds(7 * 86_400)
  public static let disableAfter = Duration.seconds(60)...Duration.seconds(365 * 86_400)
  public static let headersMax = 32
  public static let headerNameBytesMax = 128
  public static let headerValueBytesMax = 4096
}

// MARK: - Local state
//
// The state that a node keeps for a subscription outside the catalog.

/// Shared by all revisions of a subscription.
final class SubscriptionLocalState: Sendable {
  private final class Holder {
    var owner: (any SubscriptionService)?
  }
  private let holder: Confined<Holder>
  /// The statistics that the owner last published. They can be read from any thread.
  let stats = SubscriptionStats()

  init(on executor: any Executor) { holder = Confined(Holder(), to: executor) }

  /// The owner, which is created on first use. Must be accessed on the journal's executor.
  var owner: (any SubscriptionService)? {
    get { holder.value.owner }
    set { holder.value.owner = newValue }
  }
}

/// The notifications that the catalog and the cluster send to a subscription's owner, on the journal's executor.
protocol SubscriptionService: StoppableOwner {
  /// Applies new settings of the same subscription. A revision that is not newer than the current one is ignored.
  func changed(to subscription: Subscription)
  /// Fails all waiting and future requests, because the subscription was deleted. The journal is deleted next.
  func delete()
  /// Disconnects all consumers and discards the state in memory, because another node now owns the subscription.
  func moveAway()
}

// MARK: - Tuning

/// Internal timeouts and sizes of subscription owners. Only tests and the simulator change them.
public struct SubscriptionTuning: Sendable {
  /// The initial and the maximum retry delay after a failure of the journal, the log or the dead-letter stream.
  public var restMin = Duration.seconds(1)
  public var restMax = Duration.seconds(30)
  /// A snapshot is written when the changes since the last one exceed both this size and twice that snapshot's size.
  public var snapshotAfterBytes = 256 << 10
  /// The maximum number of records between a shard's floor and its newest fetched record.
  public var windowMax = 1_000_000
  /// An owner that is unused for this long releases its memory, and an idle pull consumer is removed.
  public var idleMax = Duration.seconds(60)
  /// The owner stops following the live tails when no consumer has requested records for this long.
  public var followingIdleMax = Duration.seconds(5)
  /// The size of one subscription's chunk cache. The caches of a node also share a total budget.
  public var shelfBytes = 32 << 20
  public init() {}

  /// Returns the delay after the given number of consecutive failures.
  func retryDelay(afterFailures failures: Int) -> Duration {
    min(restMin * (1 << min(failures - 1, 20)), restMax)
  }
}

// MARK: - Subscription fields
//
// The subscription fields of a request. PUT creates or compares with them, and PATCH applies them.

public struct SubscriptionFields: Sendable, Equatable {
  public var stream: Field<String> = .absent
  public var start: Field<SubscriptionStart> = .absent
  public var ordering: Field<SubscriptionSpec.Ordering> = .absent
  public var ackDeadline: Field<Duration> = .absent
  public var maxInFlight: Field<Int> = .absent
  public var maxDeliveries: Field<Int> = .absent
  public var backoff: Field<[Duration]> = .absent
  public var deadLetter: Field<String?> = .absent
  public var delivery: Field<DeliveryFields> = .absent
  public init() {}
}

/// The `delivery` object of a request. If `kind` is absent, the type is unchanged, or is `pull` for a new subscription.
public struct DeliveryFields: Sendable, Equatable {
  public enum Kind: String, Sendable, CaseIterable { case pull, webhook }
  public var kind: Field<Kind> = .absent
  public var webhook = WebhookFields()
  public init() {}
}

public struct WebhookFields: Sendable, Equatable {
  public var url: Field<String> = .absent
  public var format: Field<WebhookSpec.Format> = .absent
  /// A new key, or nil to keep the existing one (`"****"` in the request).
  public var secret: Field<SigningSecret?> = .absent
  public var timeout: Field<Duration> = .absent
  public var concurrency: Field<Int> = .absent
  public var rateLimit: Field<Int?> = .absent
  public var batchRecordsMax: Field<Int> = .absent
  public var batchLinger: Field<Duration> = .absent
  public var retry: Field<[Duration]> = .absent
  public var disableAfter: Field<Duration?> = .absent
  /// All headers for PUT, and only the headers to change for PATCH.
  public var headers: Field<[String: HeaderChange]> = .absent
  public init() {}
}

// MARK: Patching and comparing

extension SubscriptionFields {
  /// Applies the fields to `spec` as a merge patch.
  /// - Parameter freshSecret: The key for a new webhook if the request contains none.
  func patch(
    _ spec: inout SubscriptionSpec, freshSecret: SigningSecret, now: Timestamp
  ) throws(CatalogError) {
    if case .set(let wanted) = stream, wanted != spec.stream { throw .fixed(field: "stream") }
    if case .set(let wanted) = start, wanted != spec.start { throw .fixed(field: "start") }
    if case .set(let wanted) = ordering, wanted != spec.ordering {
      throw .fixed(field: "ordering")
    }
    maxInFlight.patch(&spec.maxInFlight)
    if case .set(let wanted) = deadLetter {
      guard wanted != spec.stream else {
        throw .invalid(
          field: "dead_letter.stream",
          reason:
            "the dead-letter stream must differ from the subscription's own stream, or records "
            + "would be redelivered in a loop.")
      }
      spec.deadLetter = wanted
    }
    if case .set(let wanted) = delivery {
      try wanted.patch(&spec.delivery, freshSecret: freshSecret, now: now)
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

  /// Returns the JSON names of the fields that are present and differ from `spec`.
  func differences(from spec: SubscriptionSpec) -> [String] {
    var different = FieldDifferences()
    different.compare(stream, with: spec.stream, "stream")
    different.compare(start, with: spec.start, "start")
    different.compare(ordering, with: spec.ordering, "ordering")
    different.compare(ackDeadline, with: spec.ackDeadline, "ack_deadline")
    different.compare(maxInFlight, with: spec.maxInFlight, "max_in_flight")
    different.compare(maxDeliveries, with: spec.maxDeliveries, "max_deliveries")
    different.compare(backoff, with: spec.backoff, "backoff")
    different.compare(deadLetter, with: spec.deadLetter, "dead_letter")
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
  public var kind: DeliveryFields.Kind {
    switch self {
    case .pull: .pull
    case .webhook: .webhook
    }
  }
}

extension WebhookFields {
  func patch(_ spec: inout WebhookSpec, now: Timestamp) throws(CatalogError) {
    url.patch(&spec.url)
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
  }

  func differences(from spec: WebhookSpec) -> [String] {
    var different = FieldDifferences()
    different.compare(url, with: spec.url, "url")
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
    if case .set(let wanted) = headers, isDifferent(wanted, from: spec.headers) {
      different.names.append("headers")
    }
    return different.names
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
    ]
    return names.compactMap { $0 }.first
  }
}

/// The change to one webhook header.
public enum HeaderChange: Sendable, Equatable {
  case value(String)
  /// Removes the header. Only PATCH allows this.
  case removed
  /// Keeps the existing value, which responses redact as `"****"`.
  case kept
}
