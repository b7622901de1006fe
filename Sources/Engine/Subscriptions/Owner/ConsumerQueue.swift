// The round-robin queue of consumers that are waiting for records.
import DequeModule
import EngineCore
import Synchronization
import Wire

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
    case push(RegisteredConsumer, RegisteredConsumer.Push)

    var consumer: RegisteredConsumer {
      switch self {
      case .pull(let pull): pull.consumer
      case .push(let consumer, _): consumer
      }
    }

    var bytesMax: Int {
      switch self {
      case .pull(let pull): pull.bytesMax
      case .push(_, let push): push.options.bytesMax
      }
    }
  }
  private var entries = Deque<Entry>()
  private(set) var pullCount = 0
  /// No pull request expires before this time.
  private(set) var nextExpiry: Duration?

  var count: Int { entries.count }
  var isEmpty: Bool { entries.isEmpty }

  /// The number of records that the consumers would accept now. Only the first 100 entries are counted.
  var requestedRecords: Int {
    var sum = 0
    for entry in entries.prefix(100) {
      switch entry {
      case .pull(let pull): sum += pull.countMax
      case .push(let consumer, let push):
        let options = push.options
        sum += (options.units?.recordsMax ?? options.recordsMax) * min(consumer.credit, 100)
      }
    }
    return sum
  }

  mutating func append(_ entry: Entry) {
    if case .pull(let pull) = entry {
      pullCount += 1
      nextExpiry.lower(to: pull.expiry)
    }
    entries.append(entry)
  }

  /// Returns a pull request to the front after its delivery was abandoned.
  mutating func prepend(_ pull: WaitingPull) {
    entries.prepend(.pull(pull))
    pullCount += 1
    nextExpiry.lower(to: pull.expiry)
  }

  mutating func next() -> Entry? {
    let entry = entries.popFirst()
    if case .pull = entry { pullCount -= 1 }
    return entry
  }

  /// Removes and returns the pull requests for which `matches` returns true.
  mutating func remove(where matches: (WaitingPull) -> Bool) -> [WaitingPull] {
    var removed: [WaitingPull] = []
    var earliest: Duration?
    entries = entries.filter { entry in
      guard case .pull(let pull) = entry else { return true }
      if matches(pull) {
        removed.append(pull)
        return false
      }
      earliest.lower(to: pull.expiry)
      return true
    }
    nextExpiry = earliest
    pullCount -= removed.count
    return removed
  }

  mutating func remove(_ consumer: RegisteredConsumer) {
    entries.removeAll { $0.consumer === consumer }
  }
}
