// Copies the dispatcher's statistics to `SubscriptionStats`, where other threads can read them.
import Wire

final class StatsPublisher {
  /// The number of records that were acknowledged since the server started.
  var acked = 0
  /// Whether any value may have changed since the last `publish`.
  private(set) var hasChanges = true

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
  }

  func publish() {
    (hasChanges, haveFloorsMoved) = (false, false)
    guard let session = owner.active?.session else { return }
    let summary = session.dispatcher.summary
    let cursors = summary.cursors.prefix(session.stream.shards.count)
    owner.subscription.local.stats.publish(
      SubscriptionStats.Snapshot(
        floors: cursors.map(\.floor), settledAbove: cursors.reduce(0) { $0 + $1.settled },
        inFlight: summary.inFlight, counts: counts(summary, session.dispatcher.history)))
    for (cursor, shard) in zip(cursors, session.stream.shards) where cursor.floor < shard.tail {
      guard let chunk = session.cache.chunk(shard.index, at: cursor.floor) else { continue }
      setOldest(cursor.floor, inShard: shard.index, from: chunk)
    }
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
