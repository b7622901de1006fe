// Joins the cluster by contacting configured and remembered addresses until a member is present at each.

/// An address at which a member may be running.
struct Contact: Sendable {
  static let countMax = Snapshot.peersMax + 64
  static let atOnceMax = 3
  static let firstDelay = Duration.milliseconds(500)
  static let longestDelay = Duration.seconds(10)

  let endpoint: Endpoint
  /// Whether the address was passed at startup. Such contacts are never evicted.
  let isOriginal: Bool
  var nextAt: Instant
  var delay = firstDelay
  var stream: StreamID?
}

extension Swim {
  mutating func addContacts(_ endpoints: [Endpoint], areOriginal: Bool = false) {
    for endpoint in endpoints where endpoint.isUnicast && endpoint != own.endpoint {
      if contacts.contains(where: { $0.endpoint == endpoint }) { continue }
      if contacts.count == Contact.countMax { forgetContact() }
      guard contacts.count < Contact.countMax else { break }
      contacts.append(Contact(endpoint: endpoint, isOriginal: areOriginal, nextAt: now))
    }
    contactPeers()
  }

  /// Evicts the oldest unused contact. Stale contacts accumulate when a host name resolves to changing addresses.
  private mutating func forgetContact() {
    let index = contacts.firstIndex {
      !$0.isOriginal && $0.stream == nil
        && roster.member(at: $0.endpoint)?.status.isPresent != true
    }
    if let index { contacts.remove(at: index) }
  }

  /// Opens streams to the contacts that are due, a few at a time. The most overdue contact goes first, so that
  /// unreachable addresses cannot starve the others.
  mutating func contactPeers() {
    guard departure == nil else { return }
    var open = contacts.count { $0.stream != nil }
    while open < Contact.atOnceMax, let index = nextContact, contacts[index].nextAt <= now {
      if roster.member(at: contacts[index].endpoint)?.status.isPresent == true {
        contacts[index].delay = Contact.firstDelay
        contacts[index].nextAt = now + Contact.longestDelay
      } else if let stream = self.open(.contact, to: contacts[index].endpoint) {
        contacts[index].stream = stream
        open += 1
      } else {
        contacts[index].nextAt = now + Contact.firstDelay
      }
    }
    // At the concurrency limit no timer is needed, because the end of a stream triggers the next attempt.
    timers[.contacts] =
      open < Contact.atOnceMax ? nextContact.map { contacts[$0].nextAt } : nil
  }

  private var nextContact: Int? {
    var next: Int?
    for index in contacts.indices where contacts[index].stream == nil {
      if next == nil || contacts[index].nextAt < contacts[next!].nextAt { next = index }
    }
    return next
  }

  mutating func contactFinished(_ endpoint: Endpoint, succeeded: Bool) {
    guard let index = contacts.firstIndex(where: { $0.endpoint == endpoint }) else { return }
    contacts[index].stream = nil
    if succeeded {
      contacts[index].delay = Contact.firstDelay
      contacts[index].nextAt = now + Contact.longestDelay
    } else {
      contacts[index].nextAt = now + contacts[index].delay
      contacts[index].delay = min(contacts[index].delay * 2, Contact.longestDelay)
    }
    timers.bringForward(.contacts, to: now)
  }

  /// Records the first completed state sync, whichever side started it.
  mutating func markJoined(through endpoint: Endpoint?) {
    guard joinedAt == nil else { return }
    joinedAt = now
    joinedThrough = endpoint
    stable.joined()
    if endpoint != nil { timers[.recheckJoin] = now + Self.recheckInterval }
  }

  private static let recheckInterval = Duration.milliseconds(300)

  /// Whether the node joined so recently that it syncs on any digest mismatch.
  var hasJustJoined: Bool { joinedAt.map { now - $0 < .seconds(2) } ?? false }

  /// Pings the member through which this node joined, so that `syncIfDiverged` sees its digest. A joiner learns of
  /// earlier members from the sync and of later ones from gossip, but it can miss members that joined at the same time.
  mutating func recheckJoin() {
    guard hasJustJoined, departure == nil, let joinedThrough else { return }
    timers[.recheckJoin] = now + Self.recheckInterval
    if let member = roster.member(at: joinedThrough), member.id != id { sendUntrackedPing(member) }
  }
}

// Leaves the cluster gracefully, so that other members do not report a failure.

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
    let others = roster.others(.present).count
    let isAcknowledged =
      others == 0
      ? !mayBeKnown : departure.acknowledged.count >= min(Departure.acknowledgements, others)
    if isAcknowledged || now >= departure.startedAt + Departure.timeout { return stop(.left) }
    let count = now == departure.startedAt ? Departure.firstRoundFanout : Departure.acknowledgements
    let recipients = roster.draw(count, from: .present, random: &random)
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
    if !departure.acknowledged.contains(ack.from), roster[ack.from] != nil {
      self.departure!.acknowledged.append(ack.from)
      let others = roster.others(.present).count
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
