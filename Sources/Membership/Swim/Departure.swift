// Leaves the cluster gracefully, so that other members do not report a failure.
import Wire

struct Departure: Sendable {
  private static let acknowledgements = 3
  /// The first round is wide because a member that misses the announcement would report a failure, and the three
  /// members that acknowledge it may be leaving too.
  private static let firstRoundFanout = 64
  private static let timeout = Duration.milliseconds(900)
  private static let roundInterval = Duration.milliseconds(100)

  private let startedAt: Instant
  private let sequence: UInt32
  private var acknowledged: [MemberID] = []

  /// Marks the local member as left, and starts announcing that.
  init(_ node: inout LocalNode) {
    node.setOwn { [end = node.clock] in ($0.claim.status, $0.since) = (.left, end) }
    // Announce the leave on the monitoring connections first, so that closing them does not look like a crash.
    for stream in node.streams.ids(where: { $0.role.isLifeline && $0.isConnected }) {
      node.write(.gossip(Gossip(from: node.id)), rumours: [node.encoded(node.own)], on: stream)
      if stream.isOwn { node.write(.bye, on: stream) }
    }
    (startedAt, sequence) = (node.now, node.probeNumbers.nextSequence())
    node.isLeaving = true
    if node.timers[.snapshot] != nil { node.persist() }
    for alarm in [
      Alarm.contacts, .lifelines, .heartbeatTimeout, .sendHeartbeat, .view, .idConflict, .snapshot,
      .expiry,
    ] {
      node.timers[alarm] = nil
    }
    announce(&node)
  }

  /// Announces the leave to up to 64 members in the first round, and to three in each later round.
  func announce(_ node: inout LocalNode) {
    let others = node.memberList.others(.present).count
    // During a join, a peer may know this node although this node knows no peer yet.
    let isAcknowledged =
      others == 0
      ? node.streams.ids(where: { $0.role == .contact && $0.isConnected }).isEmpty
      : acknowledged.count >= min(Self.acknowledgements, others)
    if isAcknowledged || node.now >= startedAt + Self.timeout { return node.stop(.left) }
    let count = node.now == startedAt ? Self.firstRoundFanout : Self.acknowledgements
    for member in node.memberList.draw(count, from: .present, random: &node.random) {
      let ping = node.makePing(sequence, to: member.id, generation: member.claim.generation)
      node.sendDatagram(
        .ping(ping), to: member.endpoint, for: member.id, first: [node.encoded(node.own)])
    }
    node.timers[.leaving] = node.now + Self.roundInterval
  }

  /// - Returns: Whether the ack belongs to the leave announcement.
  mutating func handle(_ ack: Ack, _ node: inout LocalNode) -> Bool {
    guard ack.sequence == sequence else { return false }
    if !acknowledged.contains(ack.from), node.memberList[ack.from] != nil {
      acknowledged.append(ack.from)
      let others = node.memberList.others(.present).count
      if acknowledged.count >= min(Self.acknowledgements, others) { node.stop(.left) }
    }
    return true
  }
}
