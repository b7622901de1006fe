// A subscription's catalog entry and settings.
import Wire

/// An immutable catalog entry. A change creates a new instance that shares the journal and the local state.
package final class Subscription: Sendable {
  package let name: String
  package let spec: SubscriptionSpec
  package let createdAt: Timestamp
  /// The revision of the catalog entry, which is used as the ETag.
  package let revision: Revision
  /// The shard that stores the delivery state. It belongs to no stream and is deleted with the subscription.
  package let journal: Shard
  package let local: SubscriptionLocalState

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
  package var incarnation: UInt64 { journal.id.rawValue }
  /// The producer ID with which it appends dead letters. Clients cannot use this prefix.
  package var producer: String { "_subscription.\(incarnation)" }
  package var version: EntryVersion {
    EntryVersion(incarnation: incarnation, revision: revision)
  }
}

// MARK: - Settings

package struct SubscriptionSpec: Sendable, Equatable {
  /// Determines which records are delivered in order.
  package enum Ordering: String, Sendable, CaseIterable {
    /// Records with the same key are ordered. Records without a key are unordered.
    case key
    /// All records of a shard are ordered.
    case shard
    case none
  }

  package enum Delivery: Sendable, Equatable {
    /// Consumers pull records or receive them as server-sent events.
    case pull
    case webhook(WebhookSpec)
  }

  package enum State: Sendable, Equatable {
    case active
    case paused
    /// The server stopped delivery. `reason` is a human-readable message.
    case disabled(reason: String, at: Timestamp)
  }

  /// The name of the source stream. `streamIncarnation` distinguishes it from other streams that had this name.
  package var stream: String
  package var streamIncarnation: UInt64
  /// The start position as requested.
  package var start: SubscriptionStart
  /// The start offset of each shard, resolved from `start` when the subscription was created.
  package var startPlaces: [Offset]
  package var ordering = Ordering.key
  /// Webhooks ignore this setting, `maxDeliveries` and `backoff`, and use their own `timeout` and `retry`.
  package var ackDeadline = Duration.seconds(30)
  /// The maximum number of delivered but unsettled records, across all consumers.
  package var maxInFlight = 1000
  /// The number of failed deliveries after which a record is dead-lettered.
  package var maxDeliveries = 16
  /// The delay after the first, second and later failures. The last value repeats, and an empty list means no delay.
  package var backoff: [Duration] = [.seconds(1), .seconds(5), .seconds(30)]
  /// The dead-letter stream. If it is nil, undeliverable records are dropped and counted.
  package var deadLetter: String?
  package var delivery = Delivery.pull
  package var state = State.active
  /// Selects and reshapes the records to deliver.
  package var filter: FilterSpec?
  /// How long after its append a record becomes available for delivery. Never zero.
  package var delay: Duration?
  /// Whether webhook IDs cover the time of their records, which distinguishes them from those of other servers. It
  /// never changes, because receivers deduplicate by these IDs.
  package var hasTimeInIDs = false
  package var isDeletedWithStream = false
  /// The table or view with whose rows the subscription began. `stream` is then a view that copies it.
  package var rowsOf: String?
  /// The number of unsettled records when the stream expired. It is meaningful only once the stream is gone.
  package var expiredRecords = 0
  package var dismissed = DismissedLosses()
  package var cleanup = JournalCleanup()
  /// The name of the token that created the subscription. Nil if that is unknown.
  package var createdBy: String?
  package var configurers = Configurers()

  package init(
    stream: String, streamIncarnation: UInt64, start: SubscriptionStart, startPlaces: [Offset]
  ) {
    self.stream = stream
    self.streamIncarnation = streamIncarnation
    self.start = start
    self.startPlaces = startPlaces
  }

  package var webhook: WebhookSpec? {
    if case .webhook(let webhook) = delivery { webhook } else { nil }
  }
}

/// The position in the stream at which a subscription starts.
package enum SubscriptionStart: Sendable, Equatable, CustomStringConvertible {
  case earliest
  case tail
  case time(Timestamp)

  /// Parses `earliest`, `tail`, or `@` followed by an RFC 3339 time. Returns nil for any other text.
  package init?(_ text: String) {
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

  package var description: String {
    switch self {
    case .earliest: "earliest"
    case .tail: "tail"
    case .time(let time): "@" + RFC3339.text(time)
    }
  }
}

/// The valid ranges of subscription settings.
package enum SubscriptionLimits {
  package static let ackDeadline = Duration.milliseconds(100)...Duration.seconds(12 * 3600)
  package static let maxInFlight = 1...1_000_000
  package static let maxDeliveries = 1...1000
  package static let backoff = Duration.zero...Duration.seconds(7 * 86_400)
  package static let backoffCountMax = 32
  package static let delay = Duration.zero...Duration.seconds(365 * 86_400)
}

/// The limits of the subscription series in `/metrics`.
package enum SubscriptionSeries {
  /// This many subscriptions, in name order, have their own series. The others are summed under `_other`, which bounds
  /// the size of the response.
  package static let namedMax = 200
}

// MARK: - Local state
//
// The state that a node keeps for a subscription outside the catalog.

/// Shared by all revisions of a subscription.
package final class SubscriptionLocalState: Sendable {
  private final class Holder {
    var owner: (any SubscriptionService)?
  }
  private let holder: Confined<Holder>
  /// The statistics that the owner last published. They can be read from any thread.
  package let stats = SubscriptionStats()

  init(on executor: any Executor) { holder = Confined(Holder(), to: executor) }

  /// The owner, which is created on first use. Must be accessed on the journal's executor.
  package var owner: (any SubscriptionService)? {
    get { holder.value.owner }
    set { holder.value.owner = newValue }
  }
}

/// The notifications that the catalog and the cluster send to a subscription's owner, on the journal's executor.
package protocol SubscriptionService: StoppableOwner {
  /// Applies new settings of the same subscription. A revision that is not newer than the current one is ignored.
  func changed(to subscription: Subscription)
  /// Fails all waiting and future requests, because the subscription was deleted. The journal is deleted next.
  func delete()
  /// Disconnects all consumers and discards the state in memory, because another node now owns the subscription.
  func moveAway()
  /// Whether the owner has no state in memory, and reads the journal again before its next use.
  var isUnloaded: Bool { get }
}

// MARK: - Tuning

/// Internal timeouts and sizes of subscription owners. Only tests and the simulator change them.
package struct SubscriptionTuning: Sendable {
  /// The initial and the maximum retry delay after a failure of the journal, the log or the dead-letter stream.
  package var restMin = Duration.seconds(1)
  package var restMax = Duration.seconds(30)
  /// A snapshot is written when the changes since the last one exceed both this size and twice that snapshot's size.
  package var snapshotAfterBytes = 256 << 10
  /// A subscription stops fetching a shard while this many of its fetched records are unsettled.
  package var windowMax = 1_000_000
  /// An owner that is unused for this long releases its memory, and an idle pull consumer is removed.
  package var idleMax = Duration.seconds(60)
  /// The owner stops following the live tails when no consumer has requested records for this long.
  package var followingIdleMax = Duration.seconds(5)
  /// The size of one subscription's chunk cache. The caches of a node also share a total budget.
  package var shelfBytes = 32 << 20
  package init() {}

  /// Returns the delay after the given number of consecutive failures.
  package func retryDelay(afterFailures failures: Int) -> Duration {
    Backoff(from: restMin, upTo: restMax).delay(afterFailures: failures)
  }
}
