// Spreads updates to random members (SWIM §4.1). Rounds run only while the queue is not empty.
import Wire

struct Gossiper: Sendable {
  /// Failover waits for a death to be known everywhere. With this fanout it reaches a hundred members in three rounds.
  private static let urgentFanout = 8
  /// A short delay that combines simultaneous deaths into one round.
  private static let urgentInterval = Duration.milliseconds(20)

  private var lastGossipAt: Instant?
  private var hasUrgentUpdate = false

  /// Makes the next round earlier and wider.
  mutating func expedite() { hasUrgentUpdate = true }

  /// Starts a round immediately if the last one is long enough ago, and otherwise schedules it.
  mutating func gossipIfNew(_ node: inout LocalNode) {
    guard node.timers[.gossip] == nil || hasUrgentUpdate, !node.dissemination.isEmpty,
      !node.memberList.others(.present).isEmpty
    else { return }
    let pause = hasUrgentUpdate ? Self.urgentInterval : node.configuration.gossipInterval
    let next = lastGossipAt.map { $0 + pause } ?? node.now
    if next <= node.now {
      gossip(&node)
    } else {
      node.timers[.gossip] = next
    }
  }

  mutating func gossip(_ node: inout LocalNode) {
    guard !node.dissemination.isEmpty, !node.memberList.others(.present).isEmpty else { return }
    lastGossipAt = node.now
    let fanout = hasUrgentUpdate ? Self.urgentFanout : node.configuration.gossipFanout
    hasUrgentUpdate = false
    let recipients = node.memberList.draw(
      max(fanout, node.configuration.gossipFanout), from: .present, random: &node.random)
    for recipient in recipients where !node.dissemination.isEmpty {
      node.sendGossip(to: recipient)
    }
    if !node.dissemination.isEmpty {
      node.timers[.gossip] = node.now + node.configuration.gossipInterval
    }
  }
}
