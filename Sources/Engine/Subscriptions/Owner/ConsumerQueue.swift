// Who waits for records, and whose turn it is.
import Storage
import Synchronization
import Wire

/// A consumer as its owner knows it: everybody who pulls under one name, or one that is attached. On the journal's
/// executor.
final class RegisteredConsumer {
  /// In the order of coming.
  let number: UInt64
  let name: String
  let since: Timestamp
  var lastSeen: Timestamp
  var lastSeenMonotonic: Duration
  /// In the dispatcher; nil while there is none.
  var id: ConsumerID?
  /// Pulls that wait.
  var pullsWaiting = 0
  /// nil: it pulls.
  let push: Push?
  /// Deliveries leased for it that did not reach it yet: they are being read, or stored.
  var pendingDeliveries = 0
  /// Until when a batch that is not full waits for more.
  var lingersUntil: Duration?
  var isRemoved = false

  struct Push {
    var options: ConsumerOptions
    var executor: any Executor
    var deliver: @Sendable (ConsumerEvent) -> Void
  }
  /// Deliveries that an attached one may still be given beside those under way. Below zero it asked for fewer than are
  /// under way.
  var credit: Int
  /// What was never given out goes to it before what is due again.
  var wantsNewFirst = false
  /// Since it was last given credit.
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
  /// It would take records if there were some.
  var isWaiting: Bool { push == nil ? pullsWaiting > 0 : credit > 0 }
}

/// A pull on its way. On the journal's executor, but for its ticket.
final class WaitingPull {
  let consumer: RegisteredConsumer
  let countMax: Int
  let bytesMax: Int
  let expiry: Duration
  let executor: any Executor
  let ticket: PullState
  let reply: @Sendable (Result<Pulled, SubscriptionError>) -> Void
  /// For a read that was under way when it could have been given less than it asks for.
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

/// Whether a pull was answered or given up, whichever came first.
final class PullState: Sendable {
  private let decided = Atomic<Bool>(false)
  /// True for the first who asks.
  func decide() -> Bool {
    decided.compareExchange(expected: false, desired: true, ordering: .acquiringAndReleasing)
      .exchanged
  }
  var isDecided: Bool { decided.load(ordering: .acquiring) }
}

/// Pulls, each until it is answered, and attached consumers, each as long as it would take something: in one line,
/// where whoever was served goes to the end.
struct ConsumerQueue {
  enum Entry {
    case pull(WaitingPull)
    case push(RegisteredConsumer)
  }
  private var entries: [Entry?] = []
  private var first = 0
  private(set) var count = 0
  private(set) var pullCount = 0
  /// Pulls that nobody waits for any more may be among them.
  var hasAbandoned = false
  /// No pull's time is over before this.
  private(set) var nextExpiry: Duration?

  var isEmpty: Bool { count == 0 }

  /// How many records they would take now; of a long line the first ones speak for all.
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

  /// Whoever lost what he was about to be given is the next again.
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

  /// Takes out the pulls for which `isOver` holds.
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

// MARK: - Consumer roster
//
// Everybody who consumes from a subscription, or did so a moment ago.

/// On the journal's executor.
struct ConsumerRegistry {
  /// In the order of coming.
  private(set) var all: [RegisteredConsumer] = []
  private var byName: [String: RegisteredConsumer] = [:]
  private var byID: [ConsumerID: RegisteredConsumer] = [:]
  private var lastNumber: UInt64 = 0

  var isEmpty: Bool { all.isEmpty }
  var count: Int { all.count }
  var hasPullers: Bool { !byName.isEmpty }

  /// The one that pulls under this name.
  func puller(named name: String) -> RegisteredConsumer? { byName[name] }

  /// Whom the dispatcher calls so.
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

  /// It has its `id` now.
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
