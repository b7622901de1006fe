// Runs probes: a direct ping, then indirect and TCP pings, then a result (SWIM §3.1, Lifeguard §IV-A).
import Wire

extension Swim {
  var probePeriod: Duration { configuration.probePeriod }

  /// Scales timeouts and the probe period, so that an unhealthy node waits longer and probes less often.
  var timeoutMultiplier: Int { has(.localHealth) ? health.multiplier : 1 }

  /// Starts the regular probe, and occasionally pings a dead member.
  mutating func beginPeriod() {
    timers[.period] = now + probePeriod * timeoutMultiplier
    guard departure == nil else { return }
    if let target = schedule.next(in: memberList, random: &random),
      probes.number(for: target.id) == nil, !probes.isFull
    {
      probe(target, isUrgent: false)
    }
    pingDeadMember()
  }

  /// Probes a member over both UDP and TCP immediately, because there is evidence of a failure.
  mutating func probeUrgently(_ id: MemberID) {
    guard departure == nil, id != self.id, let member = memberList[id], member.status.isPresent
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
    probes.update(number) { [now] in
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
    guard has(.buddy), let member = memberList[target], member.status == .suspect else { return [] }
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
    probes.update(number) { [now] probe in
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
    let helpers = memberList.draw(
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
    guard let member = memberList[probe.target], member.status.isPresent,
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
    guard now >= time.mutedUntil else { return }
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
