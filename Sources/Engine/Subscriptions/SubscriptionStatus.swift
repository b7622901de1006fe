// The types of the status, listing, seek and replay APIs of a subscription.
import Storage
import Synchronization
import Wire

public struct SubscriptionStatus: Sendable {
  /// The subscription's progress in one shard.
  public struct ShardPlace: Sendable, Equatable {
    public var shard: Int
    /// All records below this offset are settled.
    public var floor: Offset
    public var tail: Offset
    /// The number of settled records above the floor.
    public var settledAbove: Int
  }
  public struct Gap: Sendable, Equatable {
    public var shard: Int
    public var offsets: Range<Offset>
    /// The reason why the records were not delivered.
    public var reason: String { "trimmed" }
  }
  /// The progress of a replay in one shard. A replay request starts one for each shard that has matching records.
  public struct Replay: Sendable, Equatable {
    public var id: UInt32
    public var shard: Int
    public var only: ReplayRequest.Only
    /// All replayed records below this offset are settled.
    public var place: Offset
    public var end: Offset
    /// The number of records that are not settled yet.
    public var left: Int
  }
  /// The reason why delivery is not making progress.
  public enum Block: Sendable, Equatable {
    /// The number of records between the floor and the newest fetched record has reached this limit.
    case window(Int)
    /// A dead letter cannot be appended.
    case deadLetter(String)
    /// The journal cannot be read or written.
    case journal(String)
    /// The stream's log cannot be read.
    case log(String)
  }
  public var backlog: Backlog
  public var shards: [ShardPlace]
  public var inFlight: Int
  /// The number of consumers that are attached, are waiting, or have pulled within the last minute.
  public var consumers: Int
  public var counts: SubscriptionCounts
  /// The most recent ranges that were trimmed before they were settled.
  public var gaps: [Gap]
  public var blockedBy: Block?
  public var replays: [Replay]
}

/// `acked` and `redeliveries` count since the server started, and the others since the subscription was created.
public struct SubscriptionCounts: Sendable, Equatable {
  public var acked = 0
  public var redeliveries = 0
  /// Records that were appended to the dead-letter stream.
  public var deadLetters = 0
  /// Undeliverable records that were dropped because there is no dead-letter stream.
  public var dropped = 0
  /// Records that were trimmed before they were settled.
  public var missed = 0
  public init() {}
}

public struct ConsumerInfo: Sendable, Equatable {
  public var name: String
  public var kind: ConsumerOptions.Kind
  public var inFlight: Int
  /// Whether the consumer is currently waiting for records.
  public var isWaiting: Bool
  public var share: Int?
  public var since: Timestamp
  public var lastSeen: Timestamp
}

public struct MessageInFlight: Sendable {
  public var ackID: AckID
  public var shard: Int
  public var offset: Offset
  public var delivery: Int
  public var consumer: String
  public var deadline: Timestamp?
}

public struct DeadLetter: Sendable, Equatable {
  /// The position among all dead letters and dropped records of the subscription, starting at 0.
  public var number: Int
  public var shard: Int
  public var offset: Offset
  public var deliveries: Int
  public var reason: String
  public var at: Timestamp
  /// Whether the record was dropped because there is no dead-letter stream.
  public var isDropped: Bool
  @available(*, deprecated, message: "use isDropped")
  public var isBuried: Bool { !isDropped }
  /// The location in the dead-letter stream, if it is known.
  public var place: Place?
  public struct Place: Sendable, Equatable {
    public var shard: Int
    public var offset: Offset
  }
}

/// One page of a list. `next` is the token for the next page, or nil on the last page.
public struct ListPage<Item: Sendable, Place: Sendable>: Sendable {
  public var items: [Item]
  public var next: Place?
}

/// A position in a stream, used by seeks and replays.
public enum SeekTarget: Sendable, Equatable {
  case earliest
  case tail
  case time(Timestamp)
  /// Offsets by shard index. A seek leaves the other shards unchanged.
  case offsets([Int: Offset])
}

/// A range of records to redeliver in addition to normal delivery.
public struct ReplayRequest: Sendable, Equatable {
  public enum Only: String, Sendable { case all, failed }
  public var from: SeekTarget
  /// The exclusive end of the range.
  public var to: SeekTarget
  public var only: Only
  public init(from: SeekTarget, to: SeekTarget, only: Only) {
    self.from = from
    self.to = to
    self.only = only
  }
}

// MARK: - Statistics
//
// A subscription's statistics, which its owner publishes and any thread can read.

final class SubscriptionStats: Sendable {
  struct Snapshot: Sendable {
    /// For each shard, the offset below which all records are settled.
    var floors: [Offset]
    /// The number of settled records above the floors.
    var settledAbove = 0
    var inFlight = 0
    var counts = SubscriptionCounts()
  }
  /// The timestamp of a shard's first unsettled record.
  private struct Oldest: Sendable {
    var offset: Offset
    var timestamp: Timestamp
  }
  private struct State: Sendable {
    var snapshot: Snapshot?
    var oldest: [Oldest?] = []
    /// The shards whose oldest unsettled record is being read for its timestamp.
    var lookupsInFlight: Set<Int> = []
  }
  private let state = Mutex(State())

  /// The last published values, or nil if the journal has not been loaded yet.
  var snapshot: Snapshot? { state.withLock { $0.snapshot } }

  /// Publishes the values for an empty journal, unless values were already published.
  func begin(_ startOffsets: [Offset]) {
    if snapshot == nil { publish(Snapshot(floors: startOffsets)) }
  }

  func publish(_ snapshot: Snapshot) {
    state.withLock { state in
      state.snapshot = snapshot
      if state.oldest.count != snapshot.floors.count {
        state.oldest = Array(repeating: nil, count: snapshot.floors.count)
      }
    }
  }

  /// Stores the timestamp of a shard's first unsettled record.
  func setOldest(_ shard: Int, _ offset: Offset, _ timestamp: Timestamp) {
    state.withLock { state in
      state.lookupsInFlight.remove(shard)
      guard state.oldest.indices.contains(shard) else { return }
      state.oldest[shard] = Oldest(offset: offset, timestamp: timestamp)
    }
  }

  func lookupFailed(_ shard: Int) { state.withLock { _ = $0.lookupsInFlight.remove(shard) } }

  /// Returns the number of unsettled records and the oldest known age, or nil if nothing has been published.
  /// - Parameters:
  ///   - view: The current state of the stream's shards.
  ///   - lookupsLeft: How many timestamp lookups may still start. Later calls start the remaining ones.
  ///   - lookUp: Starts a lookup, which must end with `setOldest` or `lookupFailed`.
  ///   - overrun: Called if a trim has passed a floor without the owner noticing. The count may then be too low.
  func backlog(
    _ view: [ShardView], now: Timestamp, lookupsLeft: inout Int, lookUp: (Int, Offset) -> Void,
    overrun: () -> Void
  ) -> Backlog? {
    var lookups: [(shard: Int, offset: Offset)] = []
    var isOverrun = false
    let backlog: Backlog? = state.withLock { state in
      guard let snapshot = state.snapshot, snapshot.floors.count == view.count else { return nil }
      var records = -snapshot.settledAbove
      var oldest: Timestamp?
      for index in view.indices {
        let (floor, tail) = (snapshot.floors[index], view[index].tail)
        let first = max(floor, view[index].earliest)
        isOverrun = isOverrun || first > floor
        guard first < tail else { continue }
        records += tail.distance(from: first)
        if let known = state.oldest[index], known.offset == first {
          oldest = min(oldest ?? known.timestamp, known.timestamp)
        } else if let known = view[index].knownTime, known.offset == first {
          state.oldest[index] = Oldest(offset: first, timestamp: known.time)
          oldest = min(oldest ?? known.time, known.time)
        } else if lookupsLeft > 0, state.lookupsInFlight.insert(index).inserted {
          lookupsLeft -= 1
          lookups.append((index, first))
        }
      }
      let age = oldest.map { Duration.milliseconds(max(0, now.milliseconds - $0.milliseconds)) }
      return Backlog(records: max(0, records), oldestAge: age)
    }
    for lookup in lookups { lookUp(lookup.shard, lookup.offset) }
    if isOverrun { overrun() }
    return backlog
  }
}

extension Engine {
  /// The maximum number of timestamp lookups that one request starts, across all subscriptions and shards.
  static let statsReadsMax = 256

  /// Returns the known backlog, and starts to look up missing timestamps for the next call. Safe on any thread.
  /// - Parameter view: The state of the stream's shards, if the caller reuses it for several subscriptions.
  func backlog(
    of subscription: Subscription, in stream: Stream, _ view: [ShardView]? = nil,
    readsLeft: inout Int
  ) -> Backlog? {
    let stats = subscription.local.stats
    return stats.backlog(
      view ?? stream.shards.map(\.view), now: services.time.now, lookupsLeft: &readsLeft,
      lookUp: { index, offset in
        let shard = stream.shards[index]
        read(shard, from: offset, bytesMax: 1, on: shard.executor) { outcome in
          guard case .frames(let chunk) = outcome else { return stats.lookupFailed(shard.index) }
          chunk.forEachRecord(from: offset) { record in
            shard.keep(time: record.timestamp, of: offset)
            stats.setOldest(shard.index, offset, record.timestamp)
            return false
          }
        }
      }, overrun: { wake(subscription) })
  }
}

// MARK: - Metrics
//
// The subscription series in `/metrics`.

extension Engine {
  /// The maximum number of idle subscriptions that one scrape loads.
  private static let wakesMax = 200

  private struct Sums {
    var backlog: Backlog?
    var inFlight = 0
    var counts = SubscriptionCounts()

    mutating func add(_ backlog: Backlog?, _ snapshot: SubscriptionStats.Snapshot?) {
      if let backlog {
        let before = self.backlog ?? Backlog(records: 0, oldestAge: nil)
        self.backlog = Backlog(
          records: before.records + backlog.records,
          oldestAge: [before.oldestAge, backlog.oldestAge].compactMap { $0 }.max())
      }
      guard let snapshot else { return }
      inFlight += snapshot.inFlight
      counts.acked += snapshot.counts.acked
      counts.redeliveries += snapshot.counts.redeliveries
      counts.deadLetters += snapshot.counts.deadLetters
      counts.dropped += snapshot.counts.dropped
      counts.missed += snapshot.counts.missed
    }
  }

  /// The samples of all subscriptions that this node owns. Safe on any thread. An idle subscription also has a backlog,
  /// so unknown values are loaded in the background and appear in a later scrape.
  var subscriptionSamples: [MetricSample] {
    var samples: [MetricSample] = []
    var others = Sums()
    var wakes = 0
    var readsLeft = Self.statsReadsMax
    var count = 0
    // Views are cached by stream, because thousands of subscriptions may read a stream with a thousand shards.
    var views: [UInt64: [ShardView]] = [:]
    func view(of stream: Stream) -> [ShardView] {
      if let known = views[stream.incarnation] { return known }
      let view = stream.shards.map(\.view)
      views[stream.incarnation] = view
      return view
    }
    forEachSubscription { subscription in
      guard home(of: subscription.journal) == .here else { return }
      count += 1
      let stats = subscription.local.stats
      let source = source(of: subscription)
      if stats.snapshot == nil, source != nil {
        if subscription.journal.tail == .zero {
          stats.begin(subscription.spec.startPlaces)
        } else if wakes < Self.wakesMax {
          wakes += 1
          wake(subscription)
        }
      }
      let backlog = source.flatMap {
        self.backlog(of: subscription, in: $0, view(of: $0), readsLeft: &readsLeft)
      }
      if count <= SubscriptionSeries.namedMax {
        var sums = Sums()
        sums.add(backlog, stats.snapshot)
        samples += Self.samples(subscription.name, sums)
      } else {
        others.add(backlog, stats.snapshot)
      }
    }
    // Subscription names cannot start with an underscore, so this label is unambiguous.
    if count > SubscriptionSeries.namedMax { samples += Self.samples("_other", others) }
    return samples
  }

  /// Iterates in pages, so that the catalog's lock is never held for long.
  private func forEachSubscription(_ body: (Subscription) -> Void) {
    var slice: [Subscription]
    var after: String?
    repeat {
      slice = subscriptions(prefix: "", after: after, limit: 500)
      for subscription in slice { body(subscription) }
      after = slice.last?.name
    } while slice.count == 500
  }

  private static func samples(_ name: String, _ sums: Sums) -> [MetricSample] {
    func sample(
      _ what: String, _ kind: MetricSample.Kind, _ help: String, _ value: Double
    ) -> MetricSample {
      MetricSample(
        "millrace_subscription_" + what, kind, help, labels: [("subscription", name)],
        value: value)
    }
    var samples: [MetricSample] = []
    if let backlog = sums.backlog {
      samples.append(
        sample(
          "backlog_records", .gauge, "Unsettled records up to the tail (consumer lag).",
          Double(backlog.records)))
      // Omit the age while the timestamp is being looked up, instead of reporting a wrong value.
      if let age = backlog.records == 0 ? .zero : backlog.oldestAge {
        samples.append(
          sample(
            "backlog_seconds", .gauge, "Age of the oldest unsettled record.",
            Double(age.milliseconds) / 1000))
      }
    }
    samples += [
      sample("in_flight", .gauge, "Records delivered but not yet settled.", Double(sums.inFlight)),
      sample(
        "acked_total", .counter, "Records acknowledged since the server started.",
        Double(sums.counts.acked)),
      sample(
        "redeliveries_total", .counter, "Redeliveries since the server started.",
        Double(sums.counts.redeliveries)),
      sample(
        "dead_letters_total", .counter, "Records appended to the dead-letter stream.",
        Double(sums.counts.deadLetters)),
      sample(
        "dropped_total", .counter,
        "Undeliverable records dropped because no dead-letter stream is configured.",
        Double(sums.counts.dropped)),
      sample(
        "missed_total", .counter, "Records trimmed before they were settled.",
        Double(sums.counts.missed)),
    ]
    return samples
  }
}
