// Handles gossip about the local member: refutation, generation changes and ID conflicts.

/// A check of whether another process runs with this node's ID and a later generation. The node pings that address.
struct Contest: Sendable {
  static let questions = 3
  static let interval = Duration.milliseconds(500)

  let claim: Claim
  let endpoint: Endpoint
  let sequence: UInt32
  var asked = 0
}

extension Rumour {
  /// Whether the update has the member's ID and claim but a different address.
  func isTwin(of member: Member) -> Bool {
    id == member.id && claim == member.claim && profile.endpoint != member.endpoint
  }
}

extension Swim {
  /// - Returns: Whether the sender needs this node's current record. False if the node cannot override the update,
  ///   because the two would otherwise correct each other forever.
  mutating func handleOwnRumour(_ rumour: Rumour, from source: Endpoint?) -> Bool {
    let heard = rumour.claim
    guard departure == nil else { return heard < claim }
    if heard.generation < claim.generation { return true }
    if heard.generation > claim.generation {
      if !heard.status.isPresent || rumour.profile.endpoint == own.endpoint {
        // The update is from an earlier run of this node, whose wall clock was ahead.
        return outlive(heard)
      }
      meet(heard, at: rumour.profile.endpoint)
      return true
    }
    if heard.incarnation < claim.incarnation { return heard.status != .alive }
    if heard == claim, rumour.profile == own.profile { return false }
    if heard.status == .alive, rumour.profile.endpoint != own.endpoint {
      // Two processes with this ID started in the same millisecond. A random increment breaks the tie.
      return outlive(heard, by: 1 + UInt64(random.below(16)))
    }
    return refute(rumour, from: source)
  }

  private mutating func refute(_ rumour: Rumour, from source: Endpoint?) -> Bool {
    guard rumour.claim.incarnation < .max else { return outlive(rumour.claim) }
    counters.refutations += 1
    if rumour.claim.status != .alive { health.note(.refuted) }
    setOwn { $0.claim.incarnation = rumour.claim.incarnation + 1 }
    // The sender gets the refutation in the response, so only a different accuser needs a separate packet.
    if let accuser = rumour.accuser.flatMap({ roster[$0] }), accuser.endpoint != source {
      post(
        .gossip(Gossip(from: id)), to: accuser.endpoint, for: accuser.id,
        first: [encoded(own)])
    }
    return true
  }

  /// Moves to a generation after `reported`. Returns false if that would exceed the maximum generation.
  private mutating func outlive(_ heard: Claim, by difference: UInt64 = 1) -> Bool {
    guard heard.generation <= Codec.generationMax - difference else { return false }
    contest = nil
    timers[.contest] = nil
    let start = clock
    setOwn {
      $0.claim = Claim(
        generation: heard.generation + difference, incarnation: 0, status: .alive)
      $0.since = start
    }
    stable.changed(at: now)
    persist()
    return true
  }

  /// Starts checking a report that another process uses this node's ID.
  private mutating func meet(_ heard: Claim, at endpoint: Endpoint) {
    if let contest, contest.claim >= heard { return }
    let number = probes.nextNumber()
    contest = Contest(
      claim: heard, endpoint: endpoint,
      sequence: ProbeTable.sequence(number, attempt: Probe.helpersAttempt))
    pursueContest()
  }

  mutating func pursueContest() {
    guard let contest else { return }
    guard contest.asked < Contest.questions else {
      _ = outlive(contest.claim)
      return
    }
    let ping = Ping(
      sequence: contest.sequence, from: id, generation: claim.generation, target: id,
      targetGeneration: contest.claim.generation, view: mark)
    post(.ping(ping), to: contest.endpoint, for: nil, carriesNews: false)
    self.contest!.asked += 1
    timers[.contest] = now + Contest.interval
  }

  /// - Returns: Whether the ack belongs to the conflict check.
  mutating func takeOfContest(_ ack: Ack, from source: Endpoint?) -> Bool {
    guard let contest, ack.sequence == contest.sequence, ack.from == id else { return false }
    // An authenticated ack is valid from any source address, because the host may have several.
    if ack.generation >= contest.claim.generation, isSealed || source == contest.endpoint {
      emit(.superseded(by: contest.claim, at: contest.endpoint))
      stop(.superseded)
    }
    return true
  }

  /// Changes the local member's record and gossips it.
  mutating func setOwn(_ change: (inout Member) -> Void) {
    var own = own
    change(&own)
    roster.updateOwn(own)
    digestChangedAt = now
    announceSelf()
  }

  mutating func announceSelf() {
    let rumour = own.rumour(at: clock)
    dissemination.enqueue(rumour, encoded: Codec.encode(rumour))
  }
}
