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

extension Swim {
  mutating func relay(_ request: PingRequest, from source: Endpoint) {
    guard request.target != id, request.endpoint != own.endpoint else {
      return counters.refused[.unexpected] += 1
    }
    // Without encryption anyone can send a request, so ping only known members.
    guard isSealed || memberList.member(at: request.endpoint) != nil else {
      return counters.refused[.unexpected] += 1
    }
    guard relays.count < Relay.countMax else { return counters.refused[.limit] += 1 }
    let requested = Duration.milliseconds(Int64(request.remainingMilliseconds))
    let remaining = min(requested, probePeriod * (LocalHealth.scoreMax + 1))
    nextRelay = (nextRelay + 1) & ~Relay.sequenceBit
    relays[nextRelay] = Relay(
      requester: request.from, endpoint: source, sequence: request.sequence, target: request.target,
      // The nack must arrive before the requester's deadline (Lifeguard §IV-A).
      dueAt: now + remaining * 4 / 5, endsAt: now + remaining)
    timers.add(.relay(nextRelay), at: now + remaining * 4 / 5)
    let ping = Ping(
      sequence: nextRelay | Relay.sequenceBit, from: id, generation: claim.generation,
      target: request.target, targetGeneration: memberList[request.target]?.claim.generation ?? 0,
      view: viewMark)
    sendDatagram(
      .ping(ping), to: request.endpoint, for: request.target,
      first: accusation(of: request.target))
  }

  mutating func forwardAck(_ ack: Ack) {
    let number = ack.sequence & ~Relay.sequenceBit
    guard let relay = relays[number], relay.target == ack.from, !relay.isAcknowledged else {
      return
    }
    relays[number]!.isAcknowledged = true
    let forwarded = Ack(
      sequence: relay.sequence, from: ack.from, generation: ack.generation, view: ack.view)
    sendDatagram(.ack(forwarded), to: relay.endpoint, for: relay.requester)
  }

  mutating func handleRelayTimer(_ number: UInt32) {
    guard var relay = relays[number] else { return }
    guard now >= relay.dueAt else { return timers.add(.relay(number), at: relay.dueAt) }
    guard !relay.hasSentNack, !relay.isAcknowledged, has(.nacks) else {
      relays[number] = nil
      return
    }
    relay.hasSentNack = true
    relay.dueAt = relay.endsAt
    relays[number] = relay
    timers.add(.relay(number), at: relay.endsAt)
    sendDatagram(
      .nack(Nack(sequence: relay.sequence, from: id)), to: relay.endpoint, for: relay.requester)
  }
}
