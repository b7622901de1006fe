// Runs probes: a direct ping, then indirect and TCP pings, then a result (SWIM §3.1, Lifeguard §IV-A).

extension Swim {
  var probePeriod: Duration { configuration.probePeriod }

  /// Scales timeouts and the probe period, so that an unhealthy node waits longer and probes less often.
  var timeoutMultiplier: Int { has(.localHealth) ? health.multiplier : 1 }

  /// Starts the regular probe, and occasionally pings a dead member.
  mutating func beginPeriod() {
    timers[.period] = now + probePeriod * timeoutMultiplier
    guard departure == nil else { return }
    if let target = schedule.next(in: roster, random: &random),
      probes.number(for: target.id) == nil, !probes.isFull
    {
      probe(target, isUrgent: false)
    }
    pingDeadMember()
  }

  /// Probes a member over both UDP and TCP immediately, because there is evidence of a failure.
  mutating func probeUrgently(_ id: MemberID) {
    guard departure == nil, id != self.id, let member = roster[id], member.status.isPresent
    else { return }
    if let number = probes.number(for: id) {
      guard !probes[number]!.isUrgent else { return }
      probes.update(number) { $0.isUrgent = true }
      counters.probesUrgent += 1
      attempt(number)
    } else if !probes.isFull {
      counters.probesUrgent += 1
      probe(member, isUrgent: true)
    } else {
      counters.refused[.limit] += 1
    }
  }

  /// Limits hints to one per member and period. A live member with a broken gateway would cause one for every request.
  mutating func isFirstHint(about member: MemberID) -> Bool {
    let period = probePeriod
    let now = now
    hints.removeAll { now - $0.at >= period }
    guard hints.count < ProbeTable.countMax, !hints.contains(where: { $0.member == member })
    else { return false }
    hints.append(Hint(member: member, at: now))
    return true
  }

  mutating func probe(_ target: Member, isUrgent: Bool) {
    counters.probes += 1
    let timeout = roundTrips.timeout * timeoutMultiplier
    let period = probePeriod * timeoutMultiplier
    let number = probes.insert(
      Probe(
        target: target.id, endpoint: target.endpoint, claim: target.claim, startedAt: now,
        deadline: now + period, isUrgent: isUrgent, attemptAt: now,
        nextAttemptAt: now + min(timeout, period)))
    timers.add(.probe(number), at: probes[number]!.dueAt)
    if isUrgent { attempt(number) } else { ping(number) }
  }

  /// Sends the probe's next UDP ping.
  private mutating func ping(_ number: UInt32) {
    guard let probe = probes[number], probe.attempts < Probe.attemptsMax else { return }
    let sequence = ProbeTable.sequence(number, attempt: UInt32(probe.attempts))
    probes.update(number) {
      $0.attempts += 1
      $0.attemptAt = now
    }
    // Detecting a refusal needs a connected socket, which is too expensive for the first ping of a regular probe.
    let detectsRefusal = has(.evidence) && (probe.isUrgent || probe.attempts > 0)
    sendDatagram(
      .ping(makePing(probe, sequence: sequence)), to: probe.endpoint, for: probe.target,
      first: accusation(of: probe.target), detectsRefusal: detectsRefusal)
  }

  private func makePing(_ probe: Probe, sequence: UInt32) -> Ping {
    Ping(
      sequence: sequence, from: id, generation: claim.generation, target: probe.target,
      targetGeneration: probe.claim.generation, view: viewMark)
  }

  /// Returns the suspicion about `target`, if any. Every ping includes it so that the target can refute (Lifeguard
  /// §IV-C).
  func accusation(of target: MemberID) -> [[UInt8]] {
    guard has(.buddy), let member = roster[target], member.status == .suspect else { return [] }
    return [encoded(member)]
  }

  /// Sends a UDP ping that can detect a refusal, and a TCP ping.
  private mutating func attempt(_ number: UInt32) {
    ping(number)
    guard has(.tcpPing), let probe = probes[number], probe.stream == nil,
      !probe.isRefusedByStream
    else { return }
    let stream = open(.ping(probe: number), to: probe.endpoint)
    probes.update(number) { $0.stream = stream }
  }

  /// Handles the probe's timer.
  mutating func handleProbeTimer(_ number: UInt32) {
    guard let probe = probes[number] else { return }
    if now >= probe.deadline { return failProbe(number) }
    guard now >= probe.nextAttemptAt else { return timers.add(.probe(number), at: probe.dueAt) }
    if !probe.hasRequestedIndirectPings { requestIndirectPings(number) }
    if has(.tcpPing) || has(.evidence) { attempt(number) }
    probes.update(number) { probe in
      // An exiting process may close its monitoring connections before its other sockets, so the first ping can find
      // only one of them closed. Retry while there are signs of an exit.
      let hasSigns =
        probe.hasBrokenStream || probe.isRefusedByStream || probe.isRefusedByDatagram
      let shouldRetry = hasSigns && probe.attempts < Probe.attemptsMax
      probe.nextAttemptAt = shouldRetry ? now + roundTrips.timeout : probe.deadline
    }
    timers.add(.probe(number), at: probes[number]!.dueAt)
  }

  private mutating func requestIndirectPings(_ number: UInt32) {
    guard let probe = probes[number] else { return }
    let helpers = roster.draw(
      configuration.helpers, from: .present, except: probe.target, random: &random)
    probes.update(number) {
      $0.hasRequestedIndirectPings = true
      $0.helpers = helpers.map(\.id)
    }
    let remaining = (probe.deadline - now).nanoseconds / 1_000_000
    let request = PingRequest(
      sequence: ProbeTable.sequence(number, attempt: Probe.helpersAttempt), from: id,
      target: probe.target, endpoint: probe.endpoint,
      remainingMilliseconds: UInt16(clamping: remaining))
    for helper in helpers {
      sendDatagram(.pingRequest(request), to: helper.endpoint, for: helper.id)
    }
  }

  // MARK: - Responses

  mutating func handle(_ ack: Ack, from source: Endpoint?) {
    syncIfDiverged(ack.view, of: ack.from)
    if ack.sequence & Relay.sequenceBit != 0 { return forwardAck(ack) }
    if handleConflictAck(ack, from: source) || handleDepartureAck(ack) { return }
    let number = ack.sequence >> Probe.attemptBits
    guard let probe = probes[number], probe.target == ack.from,
      ack.generation >= probe.claim.generation
    else { return }
    let attempt = Int(ack.sequence & (1 << Probe.attemptBits - 1))
    if source == probe.endpoint, attempt < probe.attempts {
      if attempt == probe.attempts - 1 {
        roundTrips.add(now - probe.attemptAt)
      } else if attempt == 0 {
        roundTrips.add(now - probe.startedAt)
      }
    } else {
      counters.probesHelped += 1
    }
    health.note(.success)
    endProbe(number)
  }

  mutating func handle(_ nack: Nack) {
    let number = nack.sequence >> Probe.attemptBits
    guard let probe = probes[number], probe.helpers.contains(nack.from),
      !probe.nacks.contains(nack.from)
    else { return }
    probes.update(number) { $0.nacks.append(nack.from) }
  }

  mutating func handleRefusal(ofDatagramsAt endpoint: Endpoint) {
    for number in probes.numbers(at: endpoint) {
      probes.update(number) { $0.isRefusedByDatagram = true }
      failIfRefused(number)
    }
  }

  /// Handles the end of a probe's TCP stream that this node did not close.
  mutating func handleEnd(_ end: StreamEnd, ofStreamOf number: UInt32) {
    probes.update(number) {
      $0.stream = nil
      switch end {
      case .refused: $0.isRefusedByStream = true
      case .reset, .ended: $0.hasBrokenStream = true
      case .timedOut, .unreachable: break
      }
    }
    failIfRefused(number)
  }

  // MARK: - Results

  private mutating func failIfRefused(_ number: UInt32) {
    guard has(.evidence), let probe = probes[number], probe.isUrgent || probe.attempts > 1
    else { return }
    if probe.isRefused { return failProbe(number) }
    // At most one transport was refused, so retry soon.
    let retryAt = min(probe.nextAttemptAt, max(now, probe.attemptAt + roundTrips.timeout))
    guard probe.attempts < Probe.attemptsMax, retryAt < probe.nextAttemptAt else { return }
    probes.update(number) { $0.nextAttemptAt = retryAt }
    timers.add(.probe(number), at: retryAt)
  }

  private mutating func failProbe(_ number: UInt32) {
    guard let probe = probes[number] else { return }
    endProbe(number)
    guard let member = roster[probe.target], member.status.isPresent,
      member.claim.generation == probe.claim.generation
    else { return }
    counters.probesFailed += 1
    if !probe.isRefused, probe.claim.status == .alive {
      // If all indirect probers sent nacks, the local network works and the health score stays the same, as in
      // memberlist.
      if has(.nacks), !probe.helpers.isEmpty {
        health.note(.missedNacks(probe.helpers.count - probe.nacks.count))
      } else {
        health.note(.missedAck)
      }
    }
    guard now >= mutedUntil else { return }
    // An unhealthy node has long probes. Backdate by at most one period, so that the suspect still has time to refute.
    accuse(
      member, isRefused: probe.isRefused && has(.evidence),
      silentSince: max(probe.startedAt, now - probePeriod))
  }

  private mutating func endProbe(_ number: UInt32) {
    guard let probe = probes.remove(number) else { return }
    if let stream = probe.stream { close(stream) }
  }

  /// Ends the member's probe if the new record makes its result irrelevant.
  mutating func endProbe(outdatedBy member: Member) {
    guard let number = probes.number(for: member.id), let claim = probes[number]?.claim
    else { return }
    let isOutdated =
      !member.status.isPresent || member.claim.generation != claim.generation
      || member.claim.incarnation > claim.incarnation
    if isOutdated { endProbe(number) }
  }
}

// The state of the probes in progress.

struct Probe: Sendable {
  /// The low bits of the sequence number identify the attempt, so a retried ping still yields a valid round-trip sample
  /// (compare Karn's rule, RFC 6298 §3).
  static let attemptBits: UInt32 = 3
  static let attemptsMax = 6
  /// The attempt number of all pings other than direct UDP probes.
  static let helpersAttempt: UInt32 = 7

  let target: MemberID
  let endpoint: Endpoint
  let claim: Claim
  let startedAt: Instant
  let deadline: Instant
  /// Whether evidence triggered the probe, in which case it uses UDP and TCP from the start.
  var isUrgent: Bool
  /// The number of UDP pings sent. `attemptAt` is the time of the last one.
  var attempts = 0
  var attemptAt: Instant
  var nextAttemptAt: Instant
  var helpers: [MemberID] = []
  var hasRequestedIndirectPings = false
  /// The indirect probers that reported no response from the target.
  var nacks: [MemberID] = []
  var stream: StreamID?
  var isRefusedByDatagram = false
  var isRefusedByStream = false
  /// Whether a TCP ping was disconnected before its ack, which suggests that the process is exiting or starting.
  var hasBrokenStream = false

  var isRefused: Bool { isRefusedByDatagram && isRefusedByStream }
  var dueAt: Instant { min(nextAttemptAt, deadline) }
}

/// A recent failure hint, kept for rate limiting.
struct Hint: Sendable {
  let member: MemberID
  let at: Instant
}

/// Holds at most one probe per member.
struct ProbeTable: Sendable {
  static let countMax = 64
  /// In a sequence number, the highest bit marks relayed pings and the lowest bits hold the attempt.
  private static let numberMask: UInt32 = 0x7fff_ffff >> Probe.attemptBits

  private var probes: [UInt32: Probe] = [:]
  /// The probe numbers in start order.
  private var numbers: [UInt32] = []
  private var numberOf: [MemberID: UInt32] = [:]
  private var lastNumber: UInt32

  init(after number: UInt32) { lastNumber = number & Self.numberMask }

  var count: Int { numbers.count }
  var isFull: Bool { numbers.count >= Self.countMax }

  subscript(number: UInt32) -> Probe? { probes[number] }
  func number(for target: MemberID) -> UInt32? { numberOf[target] }

  mutating func nextNumber() -> UInt32 {
    lastNumber = (lastNumber + 1) & Self.numberMask
    return lastNumber
  }

  mutating func insert(_ probe: Probe) -> UInt32 {
    let number = nextNumber()
    probes[number] = probe
    numbers.append(number)
    numberOf[probe.target] = number
    return number
  }

  mutating func update(_ number: UInt32, _ change: (inout Probe) -> Void) {
    guard probes[number] != nil else { return }
    change(&probes[number]!)
  }

  mutating func remove(_ number: UInt32) -> Probe? {
    guard let probe = probes.removeValue(forKey: number) else { return nil }
    numbers.removeAll { $0 == number }
    numberOf[probe.target] = nil
    return probe
  }

  func numbers(at endpoint: Endpoint) -> [UInt32] {
    numbers.filter { probes[$0]!.endpoint == endpoint }
  }

  static func sequence(_ number: UInt32, attempt: UInt32) -> UInt32 {
    number << Probe.attemptBits | attempt
  }
}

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
    guard isSealed || roster.member(at: request.endpoint) != nil else {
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
      target: request.target, targetGeneration: roster[request.target]?.claim.generation ?? 0,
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

// Raises and confirms suspicions, and declares a member dead if it does not refute (SWIM §4.2, Lifeguard §IV-B).

extension Swim {
  /// Suspects a member after a failed probe, and notifies that member.
  mutating func accuse(_ member: Member, isRefused: Bool, silentSince: Instant) {
    guard departure == nil else { return }
    counters.accusations += 1
    let rumour = member.suspicion(by: id, isRefused: isRefused)
    if member.status == .suspect {
      confirm(rumour)
    } else if let change = roster.merge(rumour, at: clock) {
      apply(change, rumour, silentSince: silentSince)
    }
    if has(.buddy) { notify(member, of: rumour) }
  }

  /// Sends a member an update about itself.
  mutating func notify(_ member: Member, of rumour: Rumour) {
    sendDatagram(
      .gossip(Gossip(from: id)), to: member.endpoint, for: member.id,
      first: [Codec.encode(rumour)])
  }

  /// Starts the timer for a new suspicion, and probes the suspect if this node is one of its confirmers.
  mutating func suspect(_ member: Member, _ rumour: Rumour, silentSince: Instant) {
    let members = roster.presentCount
    let minimum = Suspicion.min(members: members, gossipInterval: configuration.gossipInterval)
    let decays = has(.decayingSuspicion)
    let suspicion = Suspicion(
      startedAt: silentSince,
      furtherExpected: decays ? Suspicion.furtherExpected(members: members) : 0, min: minimum,
      max: decays ? minimum * Suspicion.maxFactor : minimum, by: rumour.accuser,
      isRefused: rumour.isRefused)
    suspicions[member.id] = suspicion
    timers.add(.suspicion(member.id), at: suspicion.deadline)
    guard decays, rumour.accuser != id, now >= mutedUntil else { return }
    // Select one more than needed, because the accuser may be among them.
    let confirmers = max(ceilingOfLog2(members), suspicion.furtherExpected + 1)
    if Successors.confirmers(of: member, confirmers, among: roster).contains(where: {
      $0.id == id
    }) {
      probeUrgently(member.id)
    }
  }

  /// Estimates when a reported suspect stopped responding. Unless it was refused, the accuser's probe took one period.
  /// Backdating by that period makes the suspicion expire at about the same time on all nodes.
  func silenceBegan(_ rumour: Rumour) -> Instant {
    rumour.accuser == nil || rumour.isRefused ? now : now - probePeriod
  }

  /// Counts another accuser for the claim that is currently suspected.
  mutating func confirm(_ rumour: Rumour) {
    guard let accuser = rumour.accuser,
      suspicions[rumour.id]?.confirm(by: accuser, isRefused: rumour.isRefused) == true
    else { return }
    dissemination.enqueue(rumour, encoded: Codec.encode(rumour))
    timers.add(.suspicion(rumour.id), at: suspicions[rumour.id]!.deadline)
  }

  mutating func handleSuspicionTimer(of suspect: MemberID) {
    guard let suspicion = suspicions[suspect], let member = roster[suspect] else { return }
    let deadline = max(suspicion.deadline, mutedUntil)
    guard deadline <= now else { return timers.add(.suspicion(suspect), at: deadline) }
    guard departure == nil else { return }
    let rumour = Rumour(id: suspect, claim: member.claim.with(.dead), profile: member.profile)
    guard let change = roster.merge(rumour, at: clock) else { return }
    apply(change, rumour)
  }
}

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
    let successor = Successors.next(1, among: roster).first
    if heartbeat.successor != successor?.id || timers[.heartbeatTimeout] == nil {
      heartbeat.successor = successor?.id
      timers[.heartbeatTimeout] = successor.map { _ in now + Heartbeat.silenceMax }
    }
    let predecessor = Successors.previous(among: roster)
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
    guard departure == nil, let id = heartbeat.successor, let successor = roster[id],
      successor.status.isPresent
    else { return }
    timers[.heartbeatTimeout] = now + Heartbeat.silenceMax * timeoutMultiplier
    if probes.number(for: id) == nil, !probes.isFull { probe(successor, isUrgent: false) }
  }
}

// Pings dead members, which may only be partitioned, and expires their records.

extension Swim {
  static let expiryInterval = Duration.seconds(60)

  /// Pings with probability 1/N, so that the whole cluster pings about one dead member per period.
  mutating func pingDeadMember() {
    guard roster.count(.dead) > 0, random.oneIn(max(1, roster.presentCount)),
      let member = roster.draw(1, from: .dead, random: &random).first
    else { return }
    counters.probesOfTheDead += 1
    sendUntrackedPing(member, first: [encoded(member)])
  }

  /// Sends a ping outside any probe. Only the digest and the updates in its ack matter.
  mutating func sendUntrackedPing(_ member: Member, first: [[UInt8]] = []) {
    let number = probes.nextNumber()
    let ping = Ping(
      sequence: ProbeTable.sequence(number, attempt: Probe.helpersAttempt), from: id,
      generation: claim.generation, target: member.id,
      targetGeneration: member.claim.generation, view: viewMark)
    sendDatagram(.ping(ping), to: member.endpoint, for: member.id, first: first)
  }

  mutating func removeExpiredMembers() {
    let forgotten = roster.expire(at: clock)
    for member in forgotten { dissemination.remove(member.id) }
    if !forgotten.isEmpty { digestChangedAt = now }
    if roster.nextExpiry != nil { timers[.expiry] = now + Self.expiryInterval }
  }
}
