// A subscription's statistics, which its owner publishes and any thread can read.
import Synchronization
import Wire

package final class SubscriptionStats: Sendable {
  package struct Snapshot: Sendable {
    /// For each shard, the offset below which all records are settled.
    package var floors: [Offset]
    /// The number of settled records above the floors.
    package var settledAbove = 0
    package var inFlight = 0
    package var counts = SubscriptionCounts()
    /// For each shard, the offset from which a filter index has found no match. The owner skips such records later.
    package var waitingOffsets: [Offset?] = []

    package init(
      floors: [Offset], settledAbove: Int = 0, inFlight: Int = 0,
      counts: SubscriptionCounts = SubscriptionCounts()
    ) {
      self.floors = floors
      self.settledAbove = settledAbove
      self.inFlight = inFlight
      self.counts = counts
    }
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
  package var snapshot: Snapshot? { state.withLock { $0.snapshot } }

  /// Publishes the values for an empty journal, unless values were already published.
  package func begin(_ startOffsets: [Offset]) {
    if snapshot == nil { publish(Snapshot(floors: startOffsets)) }
  }

  package func publish(_ snapshot: Snapshot) {
    state.withLock { state in
      state.snapshot = snapshot
      if state.oldest.count != snapshot.floors.count {
        state.oldest = Array(repeating: nil, count: snapshot.floors.count)
      }
    }
  }

  /// Stores the timestamp of a shard's first unsettled record.
  package func setOldest(_ shard: Int, _ offset: Offset, _ timestamp: Timestamp) {
    state.withLock { state in
      state.lookupsInFlight.remove(shard)
      guard state.oldest.indices.contains(shard) else { return }
      state.oldest[shard] = Oldest(offset: offset, timestamp: timestamp)
    }
  }

  package func lookupFailed(_ shard: Int) {
    state.withLock { _ = $0.lookupsInFlight.remove(shard) }
  }

  /// Returns the timestamp of the first unsettled record of each shard that has one, if `backlog` has found it.
  package func oldestTimes(_ view: [ShardView]) -> [(shard: Int, time: Timestamp)] {
    state.withLock { state in
      guard let floors = state.snapshot?.floors, floors.count == view.count else { return [] }
      return view.indices.compactMap { shard in
        let first = max(floors[shard], view[shard].earliest)
        guard first < view[shard].tail, let known = state.oldest[shard], known.offset == first
        else { return nil }
        return (shard, known.timestamp)
      }
    }
  }

  /// Returns the number of unsettled records and the oldest known age, or nil if nothing has been published.
  /// - Parameters:
  ///   - view: The current state of the stream's shards.
  ///   - lookupsLeft: How many timestamp lookups may still start. Later calls start the remaining ones.
  ///   - lookUp: Starts a lookup, which must end with `setOldest` or `lookupFailed`.
  ///   - overrun: Called if a trim has passed a floor without the owner noticing. The count may then be too low.
  package func backlog(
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
        let waiting = index < snapshot.waitingOffsets.count ? snapshot.waitingOffsets[index] : nil
        let (floor, tail) = (snapshot.floors[index], waiting ?? view[index].tail)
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

/// `acked`, `redeliveries` and `filtered` count since the server started, and the others since the subscription was
/// created.
package struct SubscriptionCounts: Sendable, Equatable {
  package var acked = 0
  package var redeliveries = 0
  /// Records that were appended to the dead-letter stream.
  package var deadLetters = 0
  /// Undeliverable records that were dropped because there is no dead-letter stream.
  package var dropped = 0
  /// Records that were trimmed before they were settled.
  package var missed = 0
  /// Records that were settled without a delivery because they did not match the filter.
  package var filtered = 0
  package init() {}
}

/// The unsettled records up to the last known tail.
package struct Backlog: Sendable, Equatable {
  package var records: Int
  /// The age of the oldest unsettled record, or nil if there is none or its timestamp is not known yet.
  package var oldestAge: Duration?
  package init(records: Int, oldestAge: Duration?) {
    self.records = records
    self.oldestAge = oldestAge
  }
}
