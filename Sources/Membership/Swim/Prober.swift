// Runs probes: a direct ping, then indirect and TCP pings, then a result (SWIM §3.1, Lifeguard §IV-A).
import Wire

/// The result of a failed probe. `silentSince` is when the member stopped responding.
struct Accusation {
  let member: Member
  let isRefused: Bool
  let silentSince: Instant
}

struct Prober: Sendable {
  private(set) var probes = ProbeTable()
  private(set) var roundTrips = RoundTrip()
  private var schedule = ProbeSchedule()
  private var hints = HintLimiter()

  /// Adds a member to the regular probes, or removes it, after it became present or absent.
  mutating func presenceChanged(of member: Member, _ node: inout LocalNode) {
    guard member.status.isPresent else { return schedule.remove(member.id, in: node.memberList) }
    schedule.insert(member.id, in: node.memberList, random: &node.random)
  }

  /// Starts the regular probe, and occasionally pings a dead member.
  mutating func beginPeriod(_ node: inout LocalNode) {
    node.timers[.period] = node.now + node.probePeriod * node.timeoutMultiplier
    guard !node.isLeaving else { return }
    if let target = schedule.next(in: node.memberList, random: &node.random) {
      probeIfIdle(target, &node)
    }
    pingDeadMember(&node)
  }

  /// Pings with probability 1/N, so that the whole cluster pings about one dead member per period. A dead member may
  /// only be partitioned.
  private func pingDeadMember(_ node: inout LocalNode) {
    guard node.memberList.count(.dead) > 0, node.random.oneIn(max(1, node.memberList.presentCount)),
      let member = node.memberList.draw(1, from: .dead, random: &node.random).first
    else { return }
    node.counters.probesOfTheDead += 1
    node.sendUntrackedPing(member, first: [node.encoded(member)])
  }

  mutating func hint(about member: MemberID, _ node: inout LocalNode) {
    if node.has(.evidence), hints.admit(member, at: node.now, period: node.probePeriod) {
      probeUrgently(member, &node)
    }
  }

  /// Starts a regular probe unless the member already has one.
  mutating func probeIfIdle(_ target: Member, _ node: inout LocalNode) {
    if probes.number(for: target.id) == nil, !probes.isFull {
      probe(target, isUrgent: false, &node)
    }
  }

  /// Probes a member over both UDP and TCP immediately, because there is evidence of a failure.
  mutating func probeUrgently(_ target: MemberID, _ node: inout LocalNode) {
    guard !node.isLeaving, target != node.id, let member = node.memberList[target],
      member.status.isPresent
    else { return }
    if let number = probes.number(for: target) {
      guard !probes[number]!.isUrgent else { return }
      probes.update(number) { $0.isUrgent = true }
      node.counters.probesUrgent += 1
      attempt(number, &node)
    } else if !probes.isFull {
      node.counters.probesUrgent += 1
      probe(member, isUrgent: true, &node)
    } else {
      node.counters.refused[.limit] += 1
    }
  }

  private mutating func probe(_ target: Member, isUrgent: Bool, _ node: inout LocalNode) {
    node.counters.probes += 1
    let timeout = roundTrips.timeout * node.timeoutMultiplier
    let period = node.probePeriod * node.timeoutMultiplier
    let number = node.probeNumbers.next()
    probes.insert(
      Probe(
        target: target.id, endpoint: target.endpoint, claim: target.claim, startedAt: node.now,
        deadline: node.now + period, isUrgent: isUrgent, attemptAt: node.now,
        nextAttemptAt: node.now + min(timeout, period)), as: number)
    node.timers.add(.probe(number), at: probes[number]!.dueAt)
    if isUrgent { attempt(number, &node) } else { ping(number, &node) }
  }

  /// Sends the probe's next UDP ping.
  private mutating func ping(_ number: UInt32, _ node: inout LocalNode) {
    guard let probe = probes[number], probe.attempts < Probe.attemptsMax else { return }
    let sequence = ProbeNumbers.sequence(number, attempt: UInt32(probe.attempts))
    probes.update(number) { ($0.attempts, $0.attemptAt) = (probe.attempts + 1, node.now) }
    let packet = node.makePing(sequence, to: probe.target, generation: probe.claim.generation)
    // Detecting a refusal needs a connected socket, which is too expensive for the first ping of a regular probe.
    let detectsRefusal = node.has(.evidence) && (probe.isUrgent || probe.attempts > 0)
    node.sendDatagram(
      .ping(packet), to: probe.endpoint, for: probe.target,
      first: node.accusation(of: probe.target), detectsRefusal: detectsRefusal)
  }

  /// Sends the probe's TCP ping once its stream is connected.
  func pingByStream(probe number: UInt32, on stream: StreamID, _ node: inout LocalNode) {
    guard let probe = probes[number] else { return node.close(stream) }
    let packet = node.makePing(
      ProbeNumbers.sequence(number), to: probe.target, generation: probe.claim.generation)
    node.write(.ping(packet), rumours: node.accusation(of: probe.target), on: stream)
  }

  /// Sends a UDP ping that can detect a refusal, and a TCP ping.
  private mutating func attempt(_ number: UInt32, _ node: inout LocalNode) {
    ping(number, &node)
    guard node.has(.tcpPing), let probe = probes[number], probe.stream == nil,
      !probe.isRefusedByStream
    else { return }
    let stream = node.open(.ping(probe: number), to: probe.endpoint)
    probes.update(number) { $0.stream = stream }
  }

  mutating func handleTimer(_ number: UInt32, _ node: inout LocalNode) -> Accusation? {
    guard let probe = probes[number] else { return nil }
    if node.now >= probe.deadline { return failProbe(number, &node) }
    if node.now >= probe.nextAttemptAt { escalate(probe, number, &node) }
    node.timers.add(.probe(number), at: probes[number]!.dueAt)
    return nil
  }

  private mutating func escalate(_ probe: Probe, _ number: UInt32, _ node: inout LocalNode) {
    if !probe.hasRequestedIndirectPings { requestIndirectPings(number, &node) }
    if node.has(.tcpPing) || node.has(.evidence) { attempt(number, &node) }
    probes.update(number) { [roundTrips] probe in
      // An exiting process may close its monitoring connections before its other sockets, so the first ping can find
      // only one of them closed. Retry while there are signs of an exit.
      let hasSigns = probe.hasBrokenStream || probe.isRefusedByStream || probe.isRefusedByDatagram
      let shouldRetry = hasSigns && probe.attempts < Probe.attemptsMax
      probe.nextAttemptAt = shouldRetry ? node.now + roundTrips.timeout : probe.deadline
    }
  }

  private mutating func requestIndirectPings(_ number: UInt32, _ node: inout LocalNode) {
    guard let probe = probes[number] else { return }
    let helpers = node.memberList.draw(
      node.configuration.helpers, from: .present, except: probe.target, random: &node.random)
    probes.update(number) {
      $0.hasRequestedIndirectPings = true
      $0.helpers = helpers.map(\.id)
    }
    let remaining = (probe.deadline - node.now).nanoseconds / 1_000_000
    let request = PingRequest(
      sequence: ProbeNumbers.sequence(number), from: node.id, target: probe.target,
      endpoint: probe.endpoint, remainingMilliseconds: UInt16(clamping: remaining))
    for helper in helpers {
      node.sendDatagram(.pingRequest(request), to: helper.endpoint, for: helper.id)
    }
  }

  // MARK: - Responses

  mutating func handle(_ ack: Ack, from source: Endpoint?, _ node: inout LocalNode) {
    let number = ack.sequence >> Probe.attemptBits
    guard let probe = probes[number], probe.target == ack.from,
      ack.generation >= probe.claim.generation
    else { return }
    let attempt = Int(ack.sequence & (1 << Probe.attemptBits - 1))
    if source == probe.endpoint, attempt < probe.attempts {
      if attempt == probe.attempts - 1 {
        roundTrips.add(node.now - probe.attemptAt)
      } else if attempt == 0 {
        roundTrips.add(node.now - probe.startedAt)
      }
    } else {
      node.counters.probesHelped += 1
    }
    node.health.note(.success)
    endProbe(number, &node)
  }

  mutating func handle(_ nack: Nack) {
    let number = nack.sequence >> Probe.attemptBits
    guard let probe = probes[number], probe.helpers.contains(nack.from),
      !probe.nacks.contains(nack.from)
    else { return }
    probes.update(number) { $0.nacks.append(nack.from) }
  }

  mutating func handleRefusal(ofDatagramOf number: UInt32, _ node: inout LocalNode) -> Accusation? {
    probes.update(number) { $0.isRefusedByDatagram = true }
    return failIfRefused(number, &node)
  }

  /// Handles the end of a probe's TCP stream that this node did not close.
  mutating func handleEnd(_ end: StreamEnd, ofStreamOf number: UInt32, _ node: inout LocalNode)
    -> Accusation?
  {
    probes.update(number) {
      $0.stream = nil
      switch end {
      case .refused: $0.isRefusedByStream = true
      case .reset, .ended: $0.hasBrokenStream = true
      case .timedOut, .unreachable: break
      }
    }
    return failIfRefused(number, &node)
  }

  // MARK: - Results

  private mutating func failIfRefused(_ number: UInt32, _ node: inout LocalNode) -> Accusation? {
    guard node.has(.evidence), let probe = probes[number], probe.isUrgent || probe.attempts > 1
    else { return nil }
    if probe.isRefused { return failProbe(number, &node) }
    // At most one transport was refused, so retry soon.
    let retryAt = min(probe.nextAttemptAt, max(node.now, probe.attemptAt + roundTrips.timeout))
    guard probe.attempts < Probe.attemptsMax, retryAt < probe.nextAttemptAt else { return nil }
    probes.update(number) { $0.nextAttemptAt = retryAt }
    node.timers.add(.probe(number), at: retryAt)
    return nil
  }

  private mutating func failProbe(_ number: UInt32, _ node: inout LocalNode) -> Accusation? {
    guard let probe = probes[number] else { return nil }
    endProbe(number, &node)
    guard let member = node.memberList[probe.target], member.status.isPresent,
      member.claim.generation == probe.claim.generation
    else { return nil }
    node.counters.probesFailed += 1
    if !probe.isRefused, probe.claim.status == .alive {
      // If all indirect probers sent nacks, the local network works and the health score stays the same, as in
      // memberlist.
      let usesNacks = node.has(.nacks) && !probe.helpers.isEmpty
      let missing = probe.helpers.count - probe.nacks.count
      node.health.note(usesNacks ? .missedNacks(missing) : .missedAck)
    }
    guard node.now >= node.time.mutedUntil else { return nil }
    // An unhealthy node has long probes. Backdate by at most one period, so that the suspect still has time to refute.
    return Accusation(
      member: member, isRefused: probe.isRefused && node.has(.evidence),
      silentSince: max(probe.startedAt, node.now - node.probePeriod))
  }

  private mutating func endProbe(_ number: UInt32, _ node: inout LocalNode) {
    guard let probe = probes.remove(number) else { return }
    if let stream = probe.stream { node.close(stream) }
  }

  /// Ends the member's probe if the new record makes its result irrelevant.
  mutating func endProbe(outdatedBy member: Member, _ node: inout LocalNode) {
    guard let number = probes.number(for: member.id), let claim = probes[number]?.claim
    else { return }
    let isOutdated =
      !member.status.isPresent || member.claim.generation != claim.generation
      || member.claim.incarnation > claim.incarnation
    if isOutdated { endProbe(number, &node) }
  }
}
