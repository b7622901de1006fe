// Leaves the cluster gracefully, so that other members do not report a failure.
import Wire

struct Departure: Sendable {
  static let acknowledgements = 3
  /// The first round is wide because a member that misses the announcement would report a failure, and the three
  /// members that acknowledge it may be leaving too.
  static let firstRoundFanout = 64
  static let timeout = Duration.milliseconds(900)
  static let roundInterval = Duration.milliseconds(100)

  let startedAt: Instant
  let sequence: UInt32
  var acknowledged: [MemberID] = []
}

extension Swim {
  mutating func leave() {
    guard departure == nil else { return }
    let end = clock
    setOwn {
      $0.claim.status = .left
      $0.since = end
    }
    // Announce the leave on the monitoring connections first, so that closing them does not look like a crash.
    for id in streams.ids(where: { $0.role.isLifeline && $0.isConnected }) {
      write(.gossip(Gossip(from: self.id)), rumours: [encoded(own)], on: id)
      if id.isOwn { write(.bye, on: id) }
    }
    let number = probes.nextNumber()
    departure = Departure(
      startedAt: now, sequence: ProbeTable.sequence(number, attempt: Probe.helpersAttempt))
    idConflict = nil
    if timers[.snapshot] != nil { persist() }
    for alarm in [
      Alarm.contacts, .lifelines, .heartbeatTimeout, .sendHeartbeat, .view, .idConflict, .snapshot,
      .expiry,
    ] {
      timers[alarm] = nil
    }
    continueDeparture()
  }

  /// Announces the leave to up to 64 members in the first round, and to three in each later round.
  mutating func continueDeparture() {
    guard let departure else { return }
    let others = memberList.others(.present).count
    let isAcknowledged =
      others == 0
      ? !mayBeKnown : departure.acknowledged.count >= min(Departure.acknowledgements, others)
    if isAcknowledged || now >= departure.startedAt + Departure.timeout { return stop(.left) }
    let count = now == departure.startedAt ? Departure.firstRoundFanout : Departure.acknowledgements
    let recipients = memberList.draw(count, from: .present, random: &random)
    for member in recipients {
      let ping = Ping(
        sequence: departure.sequence, from: id, generation: claim.generation,
        target: member.id, targetGeneration: member.claim.generation, view: viewMark)
      sendDatagram(.ping(ping), to: member.endpoint, for: member.id, first: [encoded(own)])
    }
    timers[.leaving] = now + Departure.roundInterval
  }

  /// Whether a join is in progress, in which case a peer may know this node although this node knows no peer yet.
  private var mayBeKnown: Bool {
    !streams.ids(where: { $0.role == .contact && $0.isConnected }).isEmpty
  }

  /// - Returns: Whether the ack belongs to the leave announcement.
  mutating func handleDepartureAck(_ ack: Ack) -> Bool {
    guard let departure, ack.sequence == departure.sequence else { return false }
    if !departure.acknowledged.contains(ack.from), memberList[ack.from] != nil {
      self.departure!.acknowledged.append(ack.from)
      let others = memberList.others(.present).count
      if self.departure!.acknowledged.count >= min(Departure.acknowledgements, others) {
        stop(.left)
      }
    }
    return true
  }

  mutating func stop(_ reason: StopReason) {
    for id in streams.ids { close(id) }
    actions.append(.stop(reason))
    isStopped = true
  }
}
