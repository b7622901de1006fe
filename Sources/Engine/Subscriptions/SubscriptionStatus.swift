// What can be seen of a subscription beside its settings, and where it can be sent.
import Storage
import Synchronization
import Wire

public struct SubscriptionStatus: Sendable {
  public struct ShardPlace: Sendable, Equatable {
    public var shard: Int
    /// Everything below it is settled.
    public var floor: Offset
    public var tail: Offset
    /// Settled records above the floor.
    public var settledAbove: Int
  }
  public struct Gap: Sendable, Equatable {
    public var shard: Int
    public var offsets: Range<Offset>
    /// Why they are not delivered: retention took them.
    public var reason: String { "trimmed" }
  }
  /// Of one shard: a request to replay begins one for each that has something to be delivered again.
  public struct Replay: Sendable, Equatable {
    public var id: UInt32
    public var shard: Int
    public var only: ReplayRequest.Only
    /// Everything below it is settled again.
    public var place: Offset
    public var end: Offset
    /// Records not settled yet.
    public var left: Int
  }
  public enum Block: Sendable, Equatable {
    /// So many records lie between the floor and the newest delivered one.
    case window(Int)
    /// A dead letter cannot be appended.
    case deadLetter(String)
    /// Nothing can be journaled.
    case journal(String)
    /// The stream's log cannot be read.
    case log(String)
  }
  public var backlog: Backlog
  public var shards: [ShardPlace]
  public var inFlight: Int
  /// Consumers that are attached, wait, or pulled within the last minute.
  public var consumers: Int
  public var counts: SubscriptionCounts
  /// The last ones.
  public var gaps: [Gap]
  public var blockedBy: Block?
  public var replays: [Replay]
}

/// Sums: `acked` and `redeliveries` since the server started, the others since the subscription was made.
public struct SubscriptionCounts: Sendable, Equatable {
  public var acked = 0
  public var redeliveries = 0
  /// Appended to the dead-letter stream.
  public var deadLetters = 0
  /// Given up without a dead-letter stream.
  public var dropped = 0
  /// Trimmed before they were delivered.
  public var missed = 0
  public init() {}
}

public struct ConsumerInfo: Sendable, Equatable {
  public var name: String
  public var kind: ConsumerOptions.Kind
  public var inFlight: Int
  /// Waits for records now.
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
  /// Its place in the list: 0 is the first that was ever given up.
  public var number: Int
  public var shard: Int
  public var offset: Offset
  public var deliveries: Int
  public var reason: String
  public var at: Timestamp
  /// For want of a dead-letter stream.
  public var isDropped: Bool
  @available(*, deprecated, message: "use isDropped")
  public var isBuried: Bool { !isDropped }
  /// Where it stands in the dead-letter stream, if that is known.
  public var place: Place?
  public struct Place: Sendable, Equatable {
    public var shard: Int
    public var offset: Offset
  }
}

/// A page of a list, and what to ask the next one with; nil at the end.
public struct ListPage<Item: Sendable, Place: Sendable>: Sendable {
  public var items: [Item]
  public var next: Place?
}

/// Where a subscription goes on from.
public enum SeekTarget: Sendable, Equatable {
  case earliest
  case tail
  case time(Timestamp)
  /// Of the shards named; the others stay where they are.
  case offsets([Int: Offset])
}

/// Records to be delivered again beside whatever goes on.
public struct ReplayRequest: Sendable, Equatable {
  public enum Only: String, Sendable { case all, failed }
  public var from: SeekTarget
  /// Exclusive.
  public var to: SeekTarget
  public var only: Only
  public init(from: SeekTarget, to: SeekTarget, only: Only) {
    self.from = from
    self.to = to
    self.only = only
  }
}

// MARK: - Subscription figures
//
// A subscription's numbers, kept up to date by its owner and read from anywhere.

final class SubscriptionStats: Sendable {
  struct Snapshot: Sendable {
    /// By shard: everything below is settled.
    var floors: [Offset]
    /// Settled records above the floors.
    var settledAbove = 0
    var inFlight = 0
    var counts = SubscriptionCounts()
  }
  /// When the first unsettled record of a shard was appended.
  private struct Oldest: Sendable {
    var offset: Offset
    var timestamp: Timestamp
  }
  private struct State: Sendable {
    var snapshot: Snapshot?
    var oldest: [Oldest?] = []
    /// Shards whose oldest record's time is being looked up.
    var lookupsInFlight: Set<Int> = []
  }
  private let state = Mutex(State())

  /// nil until somebody has read the journal.
  var snapshot: Snapshot? { state.withLock { $0.snapshot } }

  /// What a subscription is whose journal is empty; nothing if more is known.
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

  /// The record at `offset` of a shard was appended then.
  func setOldest(_ shard: Int, _ offset: Offset, _ timestamp: Timestamp) {
    state.withLock { state in
      state.lookupsInFlight.remove(shard)
      guard state.oldest.indices.contains(shard) else { return }
      state.oldest[shard] = Oldest(offset: offset, timestamp: timestamp)
    }
  }

  func lookupFailed(_ shard: Int) { state.withLock { _ = $0.lookupsInFlight.remove(shard) } }

  /// Records not settled, and the age of the oldest of those whose time is known. Nil if nothing is known yet.
  /// - Parameters:
  ///   - view: of the stream's shards.
  ///   - asksLeft: how many shards may still be asked for the time of their oldest record; the others are next time.
  ///   - ask: called for such a shard; `learn` is its answer.
  ///   - overrun: called if retention has passed a floor: the owner does not know yet, and the number may be too small.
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
  /// Reads for one look at figures, of however many subscriptions and shards.
  static let statsReadsMax = 256

  /// The subscription's backlog as it is known; what is missing is looked up for the next time. From any thread.
  /// - Parameter view: of the stream, for whoever looks at many of its subscriptions.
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
// What `/metrics` says of subscriptions: a series for each of the first by name, one for all others together.

extension Engine {
  /// Subscriptions that are asked to read their journals for one look at the figures.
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

  /// From any thread. What nobody knows yet is looked up, and is there the next time: a subscription that nobody uses
  /// has a backlog, too.
  var subscriptionSamples: [MetricSample] {
    var samples: [MetricSample] = []
    var others = Sums()
    var wakes = 0
    var readsLeft = Self.statsReadsMax
    var count = 0
    // By stream: thousands may read one that has a thousand shards.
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
    // No subscription has a name that begins so.
    if count > SubscriptionSeries.namedMax { samples += Self.samples("_other", others) }
    return samples
  }

  /// A slice at a time, so that the catalog is never held for long.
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
      // A record whose time is just being looked up has none: no age is better than a wrong one.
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
