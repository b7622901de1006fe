// Spreads updates to random members (SWIM §4.1). Rounds run only while the queue is not empty.
import Wire

extension Swim {
  /// Failover waits for a death to be known everywhere. With this fanout it reaches a hundred members in three rounds.
  private static let urgentFanout = 8
  /// A short delay that combines simultaneous deaths into one round.
  private static let urgentInterval = Duration.milliseconds(20)

  private var hasPeers: Bool { !memberList.others(.present).isEmpty }

  /// Starts a round immediately if the last one is long enough ago, and otherwise schedules it.
  mutating func gossipIfNew() {
    guard timers[.gossip] == nil || hasUrgentUpdate, !dissemination.isEmpty, hasPeers
    else { return }
    let pause = hasUrgentUpdate ? Self.urgentInterval : configuration.gossipInterval
    let next = lastGossipAt.map { $0 + pause } ?? now
    if next <= now {
      gossip()
    } else {
      timers[.gossip] = next
    }
  }

  mutating func gossip() {
    guard !dissemination.isEmpty, hasPeers else { return }
    lastGossipAt = now
    let fanout = hasUrgentUpdate ? Self.urgentFanout : configuration.gossipFanout
    hasUrgentUpdate = false
    let recipients = memberList.draw(
      max(fanout, configuration.gossipFanout), from: .present, random: &random)
    for recipient in recipients where !dissemination.isEmpty {
      sendDatagram(.gossip(Gossip(from: id)), to: recipient.endpoint, for: recipient.id)
    }
    if !dissemination.isEmpty { timers[.gossip] = now + configuration.gossipInterval }
  }
}
