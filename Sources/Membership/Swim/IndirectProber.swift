// Pings a target on behalf of a member whose direct ping failed (SWIM §3.1).

/// An indirect probe that this node performs for another member.
struct Relay: Sendable {
  static let countMax = 1024
  /// Marks the sequence numbers of relayed pings.
  static let sequenceBit: UInt32 = 1 << 31

  let requester: MemberID
  let endpoint: Endpoint
  let sequence: UInt32
  let target: MemberID
  /// When to send the nack or, after that, when to remove the relay.
  var dueAt: Instant
  let endsAt: Instant
  var hasSentNack = false
  /// An acknowledged relay stays until its timer fires, so that the relay limit also bounds the timers.
  var isAcknowledged = false
}

struct IndirectProber: Sendable {
  private(set) var relays: [UInt32: Relay] = [:]
  private var nextRelay: UInt32

  init(after number: UInt32) { nextRelay = number & ~Relay.sequenceBit }

  mutating func relay(_ request: PingRequest, from source: Endpoint, _ node: inout LocalNode) {
    // Without encryption anyone can send a request, so ping only known members.
    guard request.target != node.id, request.endpoint != node.own.endpoint,
      node.isTrusted(request.endpoint)
    else { return node.counters.refused[.unexpected] += 1 }
    guard relays.count < Relay.countMax else { return node.counters.refused[.limit] += 1 }
    let requested = Duration.milliseconds(Int64(request.remainingMilliseconds))
    let remaining = min(requested, node.probePeriod * (LocalHealth.scoreMax + 1))
    nextRelay = (nextRelay + 1) & ~Relay.sequenceBit
    relays[nextRelay] = Relay(
      requester: request.from, endpoint: source, sequence: request.sequence, target: request.target,
      // The nack must arrive before the requester's deadline (Lifeguard §IV-A).
      dueAt: node.now + remaining * 4 / 5, endsAt: node.now + remaining)
    node.timers.add(.relay(nextRelay), at: node.now + remaining * 4 / 5)
    let ping = node.makePing(
      nextRelay | Relay.sequenceBit, to: request.target,
      generation: node.memberList[request.target]?.claim.generation ?? 0)
    node.sendDatagram(
      .ping(ping), to: request.endpoint, for: request.target,
      first: node.accusation(of: request.target))
  }

  mutating func forwardAck(_ ack: Ack, _ node: inout LocalNode) {
    let number = ack.sequence & ~Relay.sequenceBit
    guard let relay = relays[number], relay.target == ack.from, !relay.isAcknowledged
    else { return }
    relays[number]!.isAcknowledged = true
    let forwarded = Ack(
      sequence: relay.sequence, from: ack.from, generation: ack.generation, view: ack.view)
    node.sendDatagram(.ack(forwarded), to: relay.endpoint, for: relay.requester)
  }

  mutating func handleTimer(_ number: UInt32, _ node: inout LocalNode) {
    guard var relay = relays[number] else { return }
    guard node.now >= relay.dueAt else { return node.timers.add(.relay(number), at: relay.dueAt) }
    guard !relay.hasSentNack, !relay.isAcknowledged, node.has(.nacks) else {
      relays[number] = nil
      return
    }
    relay.hasSentNack = true
    relay.dueAt = relay.endsAt
    relays[number] = relay
    node.timers.add(.relay(number), at: relay.endsAt)
    node.sendDatagram(
      .nack(Nack(sequence: relay.sequence, from: node.id)), to: relay.endpoint, for: relay.requester
    )
  }
}
