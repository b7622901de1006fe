// Exchanges heartbeats between ring neighbours, which bounds the time until a silent member is probed.

/// Regular probes reach a member once per second on average, at any cluster size. The median wait is 0.7 s, but one in
/// seven exceeds 2 s. Each member therefore sends heartbeats to its predecessor on the ring, which probes when they
/// stop. Any datagram counts as a heartbeat. This needs half as many packets as pings and acks would.
struct Heartbeat: Sendable {
  /// A heartbeat is sent if nothing else was sent to the predecessor for this long.
  static let interval = Duration.milliseconds(750)
  /// The successor is probed after this much silence. The margin allows for late timers and packets.
  static let silenceMax = Duration.milliseconds(850)

  var successor: MemberID?
  var predecessor: Member?
}

extension Swim {
  /// Updates the neighbours after the ring has changed.
  mutating func updateHeartbeatPeers() {
    guard has(.watch), departure == nil else { return }
    let successor = Successors.next(1, among: memberList).first
    if heartbeat.successor != successor?.id || timers[.heartbeatTimeout] == nil {
      heartbeat.successor = successor?.id
      timers[.heartbeatTimeout] = successor.map { _ in now + Heartbeat.silenceMax }
    }
    let predecessor = Successors.previous(among: memberList)
    let isOther = heartbeat.predecessor?.id != predecessor?.id
    heartbeat.predecessor = predecessor
    if isOther || timers[.sendHeartbeat] == nil {
      timers[.sendHeartbeat] = predecessor.map { _ in now }
    }
  }

  /// Postpones the probe of the successor if it sent the packet.
  mutating func recordPacket(from sender: MemberID) {
    guard sender == heartbeat.successor, timers[.heartbeatTimeout] != nil else { return }
    timers[.heartbeatTimeout] = now + Heartbeat.silenceMax * timeoutMultiplier
  }

  /// Postpones the next heartbeat if the packet went to the predecessor.
  mutating func recordPacketSent(to receiver: MemberID) {
    guard receiver == heartbeat.predecessor?.id, timers[.sendHeartbeat] != nil else { return }
    timers[.sendHeartbeat] = now + Heartbeat.interval
  }

  mutating func sendHeartbeat() {
    guard departure == nil, let predecessor = heartbeat.predecessor else { return }
    timers[.sendHeartbeat] = now + Heartbeat.interval
    sendDatagram(.gossip(Gossip(from: id)), to: predecessor.endpoint, for: predecessor.id)
  }

  mutating func probeSuccessor() {
    guard departure == nil, let id = heartbeat.successor, let successor = memberList[id],
      successor.status.isPresent
    else { return }
    timers[.heartbeatTimeout] = now + Heartbeat.silenceMax * timeoutMultiplier
    if probes.number(for: id) == nil, !probes.isFull { probe(successor, isUrgent: false) }
  }
}
