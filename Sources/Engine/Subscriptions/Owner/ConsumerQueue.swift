// The round-robin queue of consumers that are waiting for records.
import Storage
import Synchronization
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
  var id: ConsumerID?
  var pullsWaiting = 0
  /// The connection of an attached consumer, or nil for a pull consumer.
  let push: Push?
  /// The number of leases that have not been sent yet, because they are being read or journaled.
  var pendingDeliveries = 0
  /// The time until which an incomplete batch waits for more records.
  var lingersUntil: Duration?
  var isRemoved = false

  struct Push {
    var options: ConsumerOptions
    var executor: any Executor
    var deliver: @Sendable (ConsumerEvent) -> Void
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

/// A pull request that has no response yet. Except for `ticket`, it is confined to the journal's executor.
final class WaitingPull {
  let consumer: RegisteredConsumer
  let countMax: Int
  let bytesMax: Int
  let expiry: Duration
  let executor: any Executor
  let ticket: PullState
  let reply: @Sendable (Result<Pulled, SubscriptionError>) -> Void
  /// Whether the request has already waited once for a read in progress instead of accepting fewer records.
  var hasWaited = false

  init(
    _ consumer: RegisteredConsumer, countMax: Int, bytesMax: Int, expiry: Duration,
    executor: any Executor, ticket: PullState,
    reply: @escaping @Sendable (Result<Pulled, SubscriptionError>) -> Void
  ) {
    self.consumer = consumer
    self.countMax = countMax
    self.bytesMax = bytesMax
    self.expiry = expiry
    self.executor = executor
    self.ticket = ticket
    self.reply = reply
  }
}

/// Decides the race between the response to a pull request and its cancellation.
final class PullState: Sendable {
  private let decided = Atomic<Bool>(false)
  /// Returns true for the first caller only.
  func decide() -> Bool {
    decided.compareExchange(expected: false, desired: true, ordering: .acquiringAndReleasing)
      .exchanged
  }
  var isDecided: Bool { decided.load(ordering: .acquiring) }
}

/// Holds each pull request until it is served, and each attached consumer while it has credit. An attached consumer
/// moves to the back after each delivery.
struct ConsumerQueue {
  enum Entry {
    case pull(WaitingPull)
    case push(RegisteredConsumer)
  }
  private var entries: [Entry?] = []
  private var first = 0
  private(set) var count = 0
  private(set) var pullCount = 0
  /// Whether the queue may contain cancelled pull requests.
  var hasAbandoned = false
  /// No pull request expires before this time.
  private(set) var nextExpiry: Duration?

  var isEmpty: Bool { count == 0 }

  /// The number of records that the consumers would accept now. Only the first 100 entries are counted.
  var requestedRecords: Int {
    var sum = 0
    for case let entry? in entries[first...].prefix(100) {
      switch entry {
      case .pull(let pull): sum += pull.countMax
      case .push(let consumer):
        let options = consumer.push!.options
        sum += (options.units?.recordsMax ?? options.recordsMax) * min(consumer.credit, 100)
      }
    }
    return sum
  }

  mutating func append(_ entry: Entry) {
    if case .pull(let pull) = entry {
      pullCount += 1
      nextExpiry = min(nextExpiry ?? pull.expiry, pull.expiry)
    }
    entries.append(entry)
    count += 1
  }

  /// Returns a pull request to the front after its delivery was abandoned.
  mutating func prepend(_ pull: WaitingPull) {
    if first == 0 { entries.insert(nil, at: 0) } else { first -= 1 }
    entries[first] = .pull(pull)
    count += 1
    pullCount += 1
    nextExpiry = min(nextExpiry ?? pull.expiry, pull.expiry)
  }

  mutating func next() -> Entry? {
    guard first < entries.count, let entry = entries[first] else { return nil }
    entries[first] = nil
    first += 1
    count -= 1
    if case .pull = entry { pullCount -= 1 }
    if first > 64, first * 2 > entries.count {
      entries.removeFirst(first)
      first = 0
    }
    return entry
  }

  /// Removes and returns the pull requests for which `isOver` returns true.
  mutating func remove(where isOver: (WaitingPull) -> Bool) -> [WaitingPull] {
    var removed: [WaitingPull] = []
    var earliest: Duration?
    filter { entry in
      guard case .pull(let pull) = entry else { return true }
      if isOver(pull) {
        removed.append(pull)
        return false
      }
      earliest = min(earliest ?? pull.expiry, pull.expiry)
      return true
    }
    nextExpiry = earliest
    pullCount -= removed.count
    return removed
  }

  mutating func remove(_ consumer: RegisteredConsumer) {
    filter { entry in
      if case .push(let other) = entry { return other !== consumer }
      return true
    }
  }

  private mutating func filter(_ keeps: (Entry) -> Bool) {
    var kept: [Entry?] = []
    kept.reserveCapacity(count)
    for index in first..<entries.count {
      if let entry = entries[index], keeps(entry) { kept.append(entry) }
    }
    entries = kept
    first = 0
    count = kept.count
  }
}

// MARK: - Consumer registry
//
// The current and recent consumers of a subscription.

/// Finds consumers by name and by dispatcher ID. Confined to the journal's executor.
struct ConsumerRegistry {
  /// The consumers in the order of registration.
  private(set) var all: [RegisteredConsumer] = []
  private var byName: [String: RegisteredConsumer] = [:]
  private var byID: [ConsumerID: RegisteredConsumer] = [:]
  private var lastNumber: UInt64 = 0

  var isEmpty: Bool { all.isEmpty }
  var count: Int { all.count }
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

  /// Indexes a consumer that has just received its `id`.
  mutating func joined(_ consumer: RegisteredConsumer) { byID[consumer.id!] = consumer }

  mutating func remove(_ consumer: RegisteredConsumer) {
    let index = all.partitionPoint { $0.number < consumer.number }
    guard index < all.count, all[index] === consumer else { return }
    all.remove(at: index)
    if consumer.push == nil { byName[consumer.name] = nil }
    if let id = consumer.id { byID[id] = nil }
  }

  mutating func forgetDispatcher() { byID = [:] }
}
