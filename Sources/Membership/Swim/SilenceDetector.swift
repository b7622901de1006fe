// Monitors the neighbours on the ring of members, with idle TCP connections and heartbeats.

/// Idle TCP connections (lifelines) to three successors close as soon as a process exits.
///
/// Heartbeats bound the time until a silent member is probed. Regular probes reach a member once per second on average,
/// at any cluster size. The median wait is 0.7 s, but one in seven exceeds 2 s. Each member therefore sends heartbeats
/// to its predecessor on the ring, which probes when they stop. This needs half as many packets as pings and acks.
struct SilenceDetector: Sendable {
  /// A heartbeat is sent if nothing else was sent to the predecessor for this long.
  static let heartbeatInterval = Duration.milliseconds(750)
  /// The successor is probed after this much silence. The margin allows for late timers and packets.
  private static let silenceMax = Duration.milliseconds(850)
  /// Debounces ring changes, because members often join and leave in groups.
  private static let ringDebounce = Duration.seconds(1)
  private static let ringDebounceMax = Duration.seconds(3)
  /// The delay before a failed connection attempt is retried.
  private static let retryDelay = Duration.seconds(5)

  private var successorID: MemberID?
  private var ringChangedAt: Instant?

  mutating func ringChanged(_ node: inout LocalNode) {
    let first = ringChangedAt ?? node.now
    ringChangedAt = first
    node.timers[.lifelines] = min(
      node.now + Self.ringDebounce, max(node.now, first + Self.ringDebounceMax))
  }

  mutating func adjustRing(_ node: inout LocalNode) {
    ringChangedAt = nil
    updateHeartbeatPeers(&node)
    adjustLifelines(&node)
  }

  private func adjustLifelines(_ node: inout LocalNode) {
    guard node.has(.lifelines), !node.isLeaving else { return }
    var wanted = Successors.next(Successors.lifelines, among: node.memberList)
    for streamID in node.streams.ids(where: { if case .lifeline = $0.role { true } else { false } })
    {
      guard let stream = node.streams[streamID],
        case .lifeline(let member, let generation) = stream.role
      else { continue }
      let index = wanted.firstIndex {
        $0.id == member && $0.claim.generation == generation && $0.endpoint == stream.endpoint
      }
      if let index {
        wanted.remove(at: index)
      } else {
        if stream.isConnected { node.write(.bye, on: streamID) }
        node.close(streamID)
      }
    }
    for member in wanted {
      _ = node.open(
        .lifeline(to: member.id, generation: member.claim.generation), to: member.endpoint)
    }
  }

  /// Handles a monitoring connection, in either direction, that closed without a `bye`.
  /// - Returns: Whether the member must be probed immediately.
  func handleLifelineEnd(
    of peer: MemberID, _ generation: UInt64, _ end: StreamEnd, wasConnected: Bool,
    _ node: inout LocalNode
  ) -> Bool {
    guard let member = node.memberList[peer], member.status.isPresent,
      member.claim.generation == generation
    else { return false }
    node.counters.lifelinesLost += 1
    let isSilent = end == .timedOut || end == .unreachable
    if node.has(.lifelines) {
      node.timers.bringForward(
        .lifelines, to: node.now + (wasConnected ? Self.ringDebounce : Self.retryDelay))
    }
    return wasConnected || !isSilent
  }

  /// Updates the neighbours after the ring has changed.
  private mutating func updateHeartbeatPeers(_ node: inout LocalNode) {
    guard node.has(.watch), !node.isLeaving else { return }
    let successor = Successors.next(1, among: node.memberList).first
    if successorID != successor?.id || node.timers[.heartbeatTimeout] == nil {
      successorID = successor?.id
      node.timers[.heartbeatTimeout] = successor.map { _ in node.now + Self.silenceMax }
    }
    let predecessor = Successors.previous(among: node.memberList)
    let isOther = node.predecessor?.id != predecessor?.id
    node.predecessor = predecessor
    if isOther || node.timers[.sendHeartbeat] == nil {
      node.timers[.sendHeartbeat] = predecessor.map { _ in node.now }
    }
  }

  /// Postpones the probe of the successor if it sent the packet.
  func recordPacket(from sender: MemberID, _ node: inout LocalNode) {
    guard sender == successorID, node.timers[.heartbeatTimeout] != nil else { return }
    node.timers[.heartbeatTimeout] = node.now + Self.silenceMax * node.timeoutMultiplier
  }

  func sendHeartbeat(_ node: inout LocalNode) {
    guard !node.isLeaving, let predecessor = node.predecessor else { return }
    node.timers[.sendHeartbeat] = node.now + Self.heartbeatInterval
    node.sendGossip(to: predecessor)
  }

  /// Returns the successor, which must be probed because its heartbeats have stopped.
  func handleSilence(_ node: inout LocalNode) -> Member? {
    guard !node.isLeaving, let successorID, let successor = node.memberList[successorID],
      successor.status.isPresent
    else { return nil }
    node.timers[.heartbeatTimeout] = node.now + Self.silenceMax * node.timeoutMultiplier
    return successor
  }
}
