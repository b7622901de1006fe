// Tracks a subscription's progress over time, to tell a stuck or overloaded one from one that is catching up.
import EngineCore
import Wire

package struct SubscriptionTrend {
  /// The minimum time between two marks of the backlog.
  static let markInterval = Duration.seconds(30)

  /// When a trim last deleted records that were not settled.
  package private(set) var missedAt: Timestamp?
  /// Each shard's floor, and the time since which it has had that value.
  private var floors: [(offset: Offset, since: Timestamp)] = []
  private var missed: Int?
  /// The last two marks, oldest first.
  private var marks: [(at: Timestamp, backlog: Int)] = []
  package init() {}

  /// - Parameter since: Returns the time since which a floor that was never observed is assumed to be unchanged.
  mutating func observe(
    _ snapshot: SubscriptionStats.Snapshot, now: Timestamp, since: (_ shard: Int) -> Timestamp
  ) {
    if floors.count != snapshot.floors.count {
      floors = snapshot.floors.enumerated().map { ($1, since($0)) }
    }
    for (shard, floor) in snapshot.floors.enumerated() where floors[shard].offset != floor {
      floors[shard] = (floor, now)
    }
    if let missed, snapshot.counts.missed > missed { missedAt = now }
    missed = snapshot.counts.missed
  }

  mutating func observe(backlog: Int, now: Timestamp) {
    if let last = marks.last, now >= last.at, now - last.at < Self.markInterval { return }
    marks = marks.suffix(1) + [(now, backlog)]
  }

  /// The time since which the shard's floor has not moved, or nil if it was never observed.
  package func unchangedSince(_ shard: Int) -> Timestamp? {
    floors.indices.contains(shard) ? floors[shard].since : nil
  }

  /// Whether the backlog grew between the last two marks, and is still above the earlier one.
  package func isGrowing(backlog: Int) -> Bool {
    marks.count == 2 && marks[1].backlog > marks[0].backlog && backlog > marks[0].backlog
  }
}
