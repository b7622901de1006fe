// A subscription as it stands in the catalog: what it is meant to be, its journal, and where its owner sits.
import Storage
import Wire

/// Immutable; a change makes a new one that shares the journal and the local state.
public final class Subscription: Sendable {
  public let name: String
  public let spec: SubscriptionSpec
  public let createdAt: Timestamp
  /// Of its catalog entry: the ETag.
  public let revision: Revision
  /// A shard of its own, of no stream: what was acknowledged. It goes with the subscription.
  public let journal: Shard
  let local: SubscriptionLocalState

  /// - Parameter local: of the same subscription before a change; nil for one that is new here.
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

  /// Differs from every other subscription that had or will have this name.
  public var incarnation: UInt64 { journal.id.rawValue }
  public var version: EntryVersion {
    EntryVersion(incarnation: incarnation, revision: revision)
  }
}

// MARK: - What it is meant to be
//
// What a subscription is meant to be: its stream, where it began, how it delivers, and whether it does now.

public struct SubscriptionSpec: Sendable, Equatable {
  /// Which records wait for one another.
  public enum Ordering: String, Sendable, CaseIterable {
    /// Those of one key; records without a key wait for nobody.
    case key
    /// All of one shard.
    case shard
    case none
  }

  /// How records leave.
  public enum Delivery: Sendable, Equatable {
    /// Consumers ask for them, or listen to events.
    case pull
    case webhook(WebhookSpec)
  }

  public enum State: Sendable, Equatable {
    case active
    case paused
    /// Stopped by the server; `reason` is for people.
    case disabled(reason: String, at: Timestamp)
  }

  /// The stream that it reads, and which of those that ever had the name.
  public var stream: String
  public var streamIncarnation: UInt64
  /// As it was asked for.
  public var start: SubscriptionStart
  /// What `start` meant when the subscription was made: the first record of each shard.
  public var startPlaces: [Offset]
  public var ordering = Ordering.key
  /// Webhooks have none: their own `timeout` and `retry` take the place of this, `maxDeliveries` and `backoff`.
  public var ackDeadline = Duration.seconds(30)
  /// Records delivered and not settled, of all consumers together.
  public var maxInFlight = 1000
  /// Failed deliveries after which a record is a dead letter.
  public var maxDeliveries = 16
  /// The n-th failure waits for the n-th of these, later ones for the last; empty: no wait.
  public var backoff: [Duration] = [.seconds(1), .seconds(5), .seconds(30)]
  /// The stream that takes what could not be delivered; nil: it is dropped and counted.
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

/// Where in its stream a subscription begins.
public enum SubscriptionStart: Sendable, Equatable, CustomStringConvertible {
  case earliest
  case tail
  case time(Timestamp)

  /// `earliest`, `tail`, or `@` and a time; nil for anything else.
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

/// What a subscription may ask for.
public enum SubscriptionLimits {
  public static let ackDeadline = Duration.milliseconds(100)...Duration.seconds(12 * 3600)
  public static let maxInFlight = 1...1_000_000
  public static let maxDeliveries = 1...1000
  public static let backoff = Duration.zero...Duration.seconds(7 * 86_400)
  public static let backoffCountMax = 32
}

/// What `/metrics` says of subscriptions.
public enum SubscriptionSeries {
  /// The first by name have series of their own, the others one together, `_other`: ten thousand subscriptions do not
  /// make a page of ten thousand lines.
  public static let namedMax = 200
}

// MARK: - Webhooks
//
// What a webhook is meant to be: where it goes, in which form, signed by whom, and how often it is tried.

public struct WebhookSpec: Sendable, Equatable {
  public enum Format: String, Sendable, CaseIterable {
    /// The value's bytes with their own type.
    case record
    /// A structured CloudEvent.
    case cloudevents
    /// An array of records.
    case batch
  }

  /// http or https, checked by whoever takes it from a client.
  public var url: String
  public var format = Format.record
  /// Newest first: one, or two while they are being rotated. Needed in clear to sign, and never shown again.
  public var secrets: [WebhookSecret]
  /// Of one attempt.
  public var timeout = Duration.seconds(15)
  /// Attempts at once, at most.
  public var concurrency = 8
  /// Attempts a second, at most; nil: no limit.
  public var rateLimit: Int?
  public var batchRecordsMax = 100
  /// How long a batch that is not full waits for more.
  public var batchLinger = Duration.milliseconds(100)
  /// The n-th failure waits for the n-th of these, give or take a fifth; after the last the record is a dead letter.
  public var retry = Self.retryDefault
  /// Failing for so long without one success disables the subscription; nil: never.
  public var disableAfter: Duration? = .seconds(120 * 3600)
  /// Sent along, by name in lower case.
  public var headers: [String: String] = [:]

  public init(url: String, secrets: [WebhookSecret]) {
    self.url = url
    self.secrets = secrets
  }

  /// Svix's schedule, which receivers of Standard Webhooks are used to, and three days more.
  public static let retryDefault: [Duration] =
    [.seconds(5), .seconds(300), .seconds(1800)]
    + [2, 5, 10, 14, 20, 24].map { .seconds($0 * 3600) }

  /// The keys to sign with at this time, newest first; never none.
  public func keys(at now: Timestamp) -> [SigningSecret] {
    secrets.enumerated()
      .filter { index, secret in index == 0 || secret.expiresAt.map { now < $0 } ?? true }
      .map(\.element.key)
  }
}

/// A key that webhooks are signed with.
public struct WebhookSecret: Sendable, Equatable {
  public var key: SigningSecret
  public var createdAt: Timestamp
  /// Of one that was replaced; nil: until the next one comes.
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

// MARK: - Where its owner sits
//
// A subscription's owner, once somebody uses it here, and what the catalog and a stopping Engine ask of it.

/// Shared by a subscription and what it is after each change.
final class SubscriptionLocalState: Sendable {
  /// On the journal's executor.
  private final class Holder {
    var owner: (any SubscriptionService)?
  }
  private let holder: Confined<Holder>
  /// What its owner last said of its numbers; from any thread.
  let stats = SubscriptionStats()

  init(on executor: any Executor) { holder = Confined(Holder(), to: executor) }

  /// On the journal's executor.
  var owner: (any SubscriptionService)? {
    get { holder.value.owner }
    set { holder.value.owner = newValue }
  }
}

/// The one that serves a subscription, as the catalog sees it. On the journal's executor.
protocol SubscriptionService: StoppableOwner {
  /// It has other settings now; `subscription` is the same one as before. One of a lower revision than the last comes
  /// too late and means nothing.
  func changed(to subscription: Subscription)
  /// It was deleted: whoever waits is told so, and nothing is taken from now on. The journal goes right after.
  func delete()
  /// It is served by another node from now on: whoever consumes here is sent away, and nothing is kept.
  func moveAway()
}

// MARK: - Tuning
//
// The times and sizes that owners of subscriptions go by, which nobody outside needs to know but a simulator.

public struct SubscriptionTuning: Sendable {
  /// After a failure of the journal, the log or the dead-letter stream: how long the first rest is, and the longest.
  public var restMin = Duration.seconds(1)
  public var restMax = Duration.seconds(30)
  /// A journal is snapshotted once it is longer than this, and than twice the last snapshot.
  public var snapshotAfterBytes = 256 << 10
  /// The most records of a shard between the floor and the newest fetched.
  public var windowMax = 1_000_000
  /// An owner that nobody used for so long gives its memory back; one who did not pull for so long is forgotten.
  public var idleMax = Duration.seconds(60)
  /// Live tails that nobody asks for are let go after this.
  public var followingIdleMax = Duration.seconds(5)
  /// What a subscription keeps at hand of what was fetched; all of a node share a budget beside.
  public var shelfBytes = 32 << 20
  public init() {}

  /// The rest after so many failures in a row.
  func retryDelay(afterFailures failures: Int) -> Duration {
    min(restMin * (1 << min(failures - 1, 20)), restMax)
  }
}

// MARK: - Subscription fields
//
// The fields of a subscription that a request names. PUT compares or creates with them, PATCH changes by them.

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

/// How records are to leave. Without a type it is as it was; a new subscription is pulled from.
public struct DeliveryFields: Sendable, Equatable {
  public enum Kind: String, Sendable, CaseIterable { case pull, webhook }
  public var kind: Field<Kind> = .absent
  public var webhook = WebhookFields()
  public init() {}
}

public struct WebhookFields: Sendable, Equatable {
  public var url: Field<String> = .absent
  public var format: Field<WebhookSpec.Format> = .absent
  /// A key; nil for the one there is (`"****"`).
  public var secret: Field<SigningSecret?> = .absent
  public var timeout: Field<Duration> = .absent
  public var concurrency: Field<Int> = .absent
  public var rateLimit: Field<Int?> = .absent
  public var batchRecordsMax: Field<Int> = .absent
  public var batchLinger: Field<Duration> = .absent
  public var retry: Field<[Duration]> = .absent
  public var disableAfter: Field<Duration?> = .absent
  /// PUT: the headers. PATCH: only those to change.
  public var headers: Field<[String: HeaderChange]> = .absent
  public init() {}
}

// MARK: Against what there is

extension SubscriptionFields {
  /// Changes `spec` as a merge patch does.
  /// - Parameter freshSecret: for a webhook that had none and is given none.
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

  /// What a webhook says with words of its own.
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

  /// The fields present here that `spec` has otherwise, by their names in requests.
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

  /// The name of a field that is set here, if any is.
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

/// What becomes of one header.
public enum HeaderChange: Sendable, Equatable {
  case value(String)
  /// PATCH only.
  case removed
  /// The value that there is stays: it is one that is not shown (`"****"`).
  case kept
}
