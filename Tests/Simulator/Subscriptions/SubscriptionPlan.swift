// The settings of a simulated subscription. They are tiny, so that leases expire and limits are reached frequently.
import Engine
import Wire

struct SubscriptionPlan {
  var ordering: SubscriptionSpec.Ordering
  var start: SubscriptionStart
  var isWebhook: Bool
  var hasDeadLetters: Bool
  var backoff: [Duration]
  /// The settings that can be updated, followed by the extremes of all values that were ever requested.
  private(set) var ackDeadline: Duration
  private(set) var maxDeliveries: Int
  private(set) var maxInFlight: Int
  private(set) var ackDeadlineMin: Duration
  private(set) var maxDeliveriesMax: Int
  private(set) var maxDeliveriesMin: Int
  private(set) var maxInFlightMax: Int
  /// The maximum size of a webhook batch, or nil if records are delivered individually.
  var batchRecordsMax: Int?

  init(drawing random: inout Random) {
    ordering = [.key, .key, .shard, .none][random.below(4)]
    start = [.earliest, .earliest, .tail][random.below(3)]
    isWebhook = random.oneIn(4)
    hasDeadLetters = random.oneIn(2)
    backoff = (0..<random.below(3)).map { _ in .milliseconds(random.below(20)) }
    ackDeadline = Self.drawDeadline(&random)
    maxDeliveries = Self.drawDeliveries(&random)
    maxInFlight = Self.drawInFlight(&random)
    ackDeadlineMin = ackDeadline
    maxDeliveriesMin = maxDeliveries
    maxDeliveriesMax = maxDeliveries
    maxInFlightMax = maxInFlight
    batchRecordsMax = random.oneIn(2) ? 1 + random.below(8) : nil
  }

  private static func drawDeadline(_ random: inout Random) -> Duration {
    .milliseconds(2 << random.below(6))
  }
  private static func drawDeliveries(_ random: inout Random) -> Int {
    random.oneIn(3) ? 1 + random.below(4) : 1000
  }
  private static func drawInFlight(_ random: inout Random) -> Int {
    [1 + random.below(8), 1 + random.below(60), 1000][random.below(3)]
  }

  /// Whether records may reach `max_deliveries` and be dropped or dead-lettered without a `term`.
  var mayExhaust: Bool { !isWebhook && maxDeliveriesMin < 100 }

  /// - Parameter bug: Ordering has no interface to wrap, so `orderForgotten` is planted in these settings.
  func fields(stream: String, deadLetter: String, _ bug: PlantedBug?) -> SubscriptionFields {
    var fields = SubscriptionFields()
    fields.stream = .set(stream)
    fields.start = .set(start)
    fields.ordering = .set(bug == .orderForgotten ? .none : ordering)
    fields.maxInFlight = .set(maxInFlight)
    if hasDeadLetters { fields.deadLetter = .set(deadLetter) }
    if isWebhook {
      var delivery = DeliveryFields()
      delivery.kind = .set(.webhook)
      delivery.webhook.url = .set("https://svc.example/hook")
      fields.delivery = .set(delivery)
    } else {
      fields.ackDeadline = .set(ackDeadline)
      fields.maxDeliveries = .set(maxDeliveries)
      fields.backoff = .set(backoff)
    }
    return fields
  }

  /// Draws new values for the settings that can be updated.
  mutating func change(_ random: inout Random) -> SubscriptionFields {
    var fields = SubscriptionFields()
    maxInFlight = Self.drawInFlight(&random)
    maxInFlightMax = max(maxInFlightMax, maxInFlight)
    fields.maxInFlight = .set(maxInFlight)
    guard !isWebhook else { return fields }
    ackDeadline = Self.drawDeadline(&random)
    ackDeadlineMin = min(ackDeadlineMin, ackDeadline)
    fields.ackDeadline = .set(ackDeadline)
    maxDeliveries = Self.drawDeliveries(&random)
    maxDeliveriesMin = min(maxDeliveriesMin, maxDeliveries)
    maxDeliveriesMax = max(maxDeliveriesMax, maxDeliveries)
    fields.maxDeliveries = .set(maxDeliveries)
    return fields
  }
}
