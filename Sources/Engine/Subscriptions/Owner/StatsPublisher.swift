// Copies the dispatcher's statistics to `SubscriptionStats`, where other threads can read them.
import EngineCore
import Wire

package final class StatsPublisher {
  /// The number of records that were acknowledged since the server started.
  var acked = 0
  /// Kept here because it must outlive the unloading of an idle subscription.
  package var filterDiagnostics = FilterDiagnostics()
  /// Whether any value may have changed since the last `publish`.
  private(set) var hasChanges = true
  package private(set) var trend = SubscriptionTrend()
  /// As of the last `refresh`, or of the time when the subscription was unloaded.
  package private(set) var failures: SubscriptionSummary.Failures?
  /// In a cluster, the placement under which the values were last published.
  package private(set) var placement: UInt64?

  private unowned let owner: SubscriptionOwner
  /// Whether the floors, from which the backlog is computed, may have changed too.
  private var haveFloorsMoved = true
  private var earlierRedeliveries = 0
  private var earlierFiltered = 0

  init(_ owner: SubscriptionOwner) { self.owner = owner }

  func markChanged() { hasChanges = true }

  func markFloorsMoved() { (hasChanges, haveFloorsMoved) = (true, true) }

  /// Keeps the counters of a dispatcher that is being discarded.
  func addTotals(of dispatcher: Dispatcher) {
    earlierRedeliveries += dispatcher.scheduler.redeliveries
    earlierFiltered += dispatcher.scheduler.filtered
    countFailures(in: dispatcher.history)
  }

  /// Brings all values up to date if the subscription is loaded.
  package func refresh() {
    guard let active = owner.active, !active.session.isSeeking else { return }
    active.fetcher.applyTrims()
    publish()
    countFailures(in: active.session.dispatcher.history)
  }

  private func countFailures(in history: DispatchHistory) {
    let shards = owner.engine?.source(of: owner.subscription)?.shards ?? []
    let count = history.countFailed(
      earliest: shards.map(\.earliest), dismissed: owner.subscription.spec.dismissed.failed)
    failures = history.deadLetters.last.flatMap { last in
      count == 0 ? nil : .init(count: count, lastAt: last.at, wasLastDropped: last.serial == nil)
    }
  }

  func publish() {
    (hasChanges, haveFloorsMoved) = (false, false)
    guard let session = owner.active?.session else { return }
    let summary = session.dispatcher.summary
    let cursors = summary.cursors.prefix(session.stream.shards.count)
    var snapshot = SubscriptionStats.Snapshot(
      floors: cursors.map(\.floor), settledAbove: cursors.reduce(0) { $0 + $1.settled },
      inFlight: summary.inFlight, counts: counts(summary, session.dispatcher.history))
    snapshot.waitingOffsets = owner.active?.fetcher.skipper.waitingOffsets ?? []
    owner.subscription.local.stats.publish(snapshot)
    observe(snapshot, session.stream)
    for (cursor, shard) in zip(cursors, session.stream.shards) where cursor.floor < shard.tail {
      guard let chunk = session.cache.chunk(shard.index, at: cursor.floor) else { continue }
      setOldest(cursor.floor, inShard: shard.index, from: chunk)
    }
  }

  private func observe(_ snapshot: SubscriptionStats.Snapshot, _ stream: Stream) {
    let (now, services, subscription) = (
      owner.services.time.now, owner.services, owner.subscription
    )
    placement = services.cluster?.placement
    trend.observe(snapshot, now: now) { shard in
      if snapshot.floors[shard] == subscription.spec.startPlaces.dropFirst(shard).first {
        return subscription.createdAt
      }
      // In a cluster, another node may have moved the floor a moment ago.
      return services.cluster == nil ? services.meters.activity.startedAt ?? now : now
    }
    let unsettled = zip(snapshot.floors, stream.shards).reduce(0) {
      $0 + max($1.0, $1.1.tail).distance(from: $1.0)
    }
    trend.observe(backlog: unsettled - snapshot.settledAbove, now: now)
  }

  /// Publishes the timestamp of the shard's first unsettled record, which determines the age of the backlog.
  func setOldest(_ floor: Offset, inShard shard: Int, from chunk: FrameChunk) {
    chunk.forEachRecord(from: floor) { record in
      owner.subscription.local.stats.setOldest(shard, floor, record.timestamp)
      return false
    }
  }

  func counts(_ summary: DispatchSummary, _ history: DispatchHistory) -> SubscriptionCounts {
    var counts = SubscriptionCounts()
    counts.acked = acked
    counts.redeliveries = earlierRedeliveries + summary.redeliveries
    counts.filtered = earlierFiltered + (owner.active?.session.dispatcher.scheduler.filtered ?? 0)
    counts.deadLetters = history.deadLetterCount
    counts.dropped = history.droppedCount
    counts.missed = history.gapRecords
    return counts
  }

  var backlog: Backlog {
    let empty = Backlog(records: 0, oldestAge: nil)
    guard let engine = owner.engine, let stream = owner.stream else { return empty }
    if haveFloorsMoved { publish() }
    var readsLeft = Engine.statsReadsMax
    return engine.backlog(of: owner.subscription, in: stream, readsLeft: &readsLeft) ?? empty
  }
}
