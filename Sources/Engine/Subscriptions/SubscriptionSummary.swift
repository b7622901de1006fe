// The part of a subscription's status that listings and health checks use.
import EngineCore
import Wire

package struct SubscriptionSummary: Sendable {
  /// The records that were dead-lettered or dropped and have not been replayed since.
  package struct Failures: Sendable {
    package var count: Int
    package var lastAt: Timestamp
    package var wasLastDropped: Bool
  }

  package var backlog: Backlog
  package var inFlight: Int
  package var counts: SubscriptionCounts
  package var consumers = 0
  package var blockedBy: SubscriptionStatus.Block?
  /// The reason why the SQL filter cannot be evaluated, which also blocks delivery.
  package var filterFailure: String?
  /// A likely mistake in a SQL filter that has not matched any record.
  package var filterMistake: String?
  /// The earliest time since which a shard has had unsettled records without its floor moving.
  package var stalledSince: Timestamp?
  package var isLagGrowing = false
  package var failures: Failures?
  /// When a trim last deleted records that were not settled.
  package var missedAt: Timestamp?

  package init(
    backlog: Backlog, inFlight: Int, counts: SubscriptionCounts, consumers: Int = 0,
    blockedBy: SubscriptionStatus.Block? = nil, filterFailure: String? = nil,
    filterMistake: String? = nil, stalledSince: Timestamp? = nil, isLagGrowing: Bool = false,
    failures: Failures? = nil, missedAt: Timestamp? = nil
  ) {
    self.backlog = backlog
    self.inFlight = inFlight
    self.counts = counts
    self.consumers = consumers
    self.blockedBy = blockedBy
    self.filterFailure = filterFailure
    self.filterMistake = filterMistake
    self.stalledSince = stalledSince
    self.isLagGrowing = isLagGrowing
    self.failures = failures
    self.missedAt = missedAt
  }

  /// Whether the age of the backlog is still being looked up.
  package var lacksAge: Bool { backlog.records > 0 && backlog.oldestAge == nil }
}
