// The current and recent consumers of a subscription.
import EngineCore
import Wire

/// One attached consumer, or all pull requests that use the same consumer name. Confined to the journal's executor.
final class RegisteredConsumer {
  /// Increases in the order of registration.
  let number: UInt64
  let name: String
  let since: Timestamp
  var lastSeen: Timestamp
  var lastSeenMonotonic: Duration
  /// The consumer's ID in the dispatcher, or nil while the subscription is not active.
  fileprivate(set) var id: ConsumerID?
  var pullsWaiting = 0
  /// The connection of an attached consumer, or nil for a pull consumer.
  let push: Push?
  /// The number of leases that have not been sent yet, because they are being read or journaled.
  var pendingDeliveries = 0
  /// The time until which an incomplete batch waits for more records.
  var lingersUntil: Duration?
  var isRemoved = false

  /// A class, so that queue entries stay small.
  final class Push: Sendable {
    let options: ConsumerOptions
    let executor: any Executor
    let deliver: @Sendable (ConsumerEvent) -> Void

    init(
      options: ConsumerOptions, executor: any Executor,
      deliver: @escaping @Sendable (ConsumerEvent) -> Void
    ) {
      self.options = options
      self.executor = executor
      self.deliver = deliver
    }
  }
  /// The number of deliveries that an attached consumer accepts in addition to the pending ones. The value is negative
  /// if the consumer lowered its credit below the number of pending deliveries.
  var credit: Int
  /// Whether the consumer prefers records that were never delivered to redeliveries.
  var wantsNewFirst = false
  /// Whether the consumer has already waited for new records to be fetched since it last set its credit.
  var hasWaitedForNew = false

  init(number: UInt64, name: String, push: Push?, now: Instants) {
    self.number = number
    self.name = name
    self.push = push
    since = now.wall
    lastSeen = now.wall
    lastSeenMonotonic = now.monotonic
    credit = push?.options.credit ?? 0
  }

  var kind: ConsumerOptions.Kind { push?.options.kind ?? .pull }
  var share: Int? { push?.options.share }
  /// Whether the consumer can accept a delivery now.
  var isWaiting: Bool { push == nil ? pullsWaiting > 0 : credit > 0 }
}

/// Finds consumers by name and by dispatcher ID. Confined to the journal's executor.
package struct ConsumerRegistry {
  /// The consumers in the order of registration.
  private(set) var all: [RegisteredConsumer] = []
  private var byName: [String: RegisteredConsumer] = [:]
  private var byID: [ConsumerID: RegisteredConsumer] = [:]
  private var lastNumber: UInt64 = 0

  var isEmpty: Bool { all.isEmpty }
  package var count: Int { all.count }
  var hasPullers: Bool { !byName.isEmpty }

  func puller(named name: String) -> RegisteredConsumer? { byName[name] }

  func consumer(_ id: ConsumerID) -> RegisteredConsumer? { byID[id] }

  mutating func add(_ name: String, push: RegisteredConsumer.Push?, now: Instants)
    -> RegisteredConsumer
  {
    lastNumber += 1
    let consumer = RegisteredConsumer(number: lastNumber, name: name, push: push, now: now)
    all.append(consumer)
    if push == nil { byName[name] = consumer }
    return consumer
  }

  mutating func assign(_ id: ConsumerID, to consumer: RegisteredConsumer) {
    consumer.id = id
    byID[id] = consumer
  }

  mutating func remove(_ consumer: RegisteredConsumer) {
    let index = all.partitionPoint { $0.number < consumer.number }
    guard index < all.count, all[index] === consumer else { return }
    all.remove(at: index)
    if consumer.push == nil { byName[consumer.name] = nil }
    if let id = consumer.id { byID[id] = nil }
  }

  mutating func clearIDs() {
    for consumer in all { consumer.id = nil }
    byID = [:]
  }
}
