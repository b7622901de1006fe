// Maintains the local member's record: refutation, ID conflicts and profile changes.

/// A check of whether another process runs with this node's ID and a later generation. The node pings that address.
struct IDConflict: Sendable {
  static let pingsMax = 3
  static let interval = Duration.milliseconds(500)

  let claim: Claim
  let endpoint: Endpoint
  let sequence: UInt32
  var pingsSent = 0
}

extension GossipUpdate {
  /// Whether the update has the member's ID and claim but a different address.
  func isDuplicate(of member: Member) -> Bool {
    id == member.id && claim == member.claim && profile.endpoint != member.endpoint
  }
}

extension Swim {
  /// - Returns: Whether the sender needs this node's current record. False if the node cannot override the update,
  ///   because the two would otherwise correct each other forever.
  mutating func handleOwnUpdate(_ update: GossipUpdate, from source: Endpoint?) -> Bool {
    let reported = update.claim
    guard departure == nil else { return reported < claim }
    if reported.generation < claim.generation { return true }
    if reported.generation > claim.generation {
      if !reported.status.isPresent || update.profile.endpoint == own.endpoint {
        // The update is from an earlier run of this node, whose wall clock was ahead.
        return advanceGeneration(reported)
      }
      checkConflict(reported, at: update.profile.endpoint)
      return true
    }
    if reported.incarnation < claim.incarnation { return reported.status != .alive }
    if reported == claim, update.profile == own.profile { return false }
    if reported.status == .alive, update.profile.endpoint != own.endpoint {
      // Two processes with this ID started in the same millisecond. A random increment breaks the tie.
      return advanceGeneration(reported, by: 1 + UInt64(random.below(16)))
    }
    return refute(update, from: source)
  }

  private mutating func refute(_ update: GossipUpdate, from source: Endpoint?) -> Bool {
    guard update.claim.incarnation < .max else { return advanceGeneration(update.claim) }
    counters.refutations += 1
    if update.claim.status != .alive { health.note(.refuted) }
    setOwn { $0.claim.incarnation = update.claim.incarnation + 1 }
    // The sender gets the refutation in the response, so only a different accuser needs a separate packet.
    if let accuser = update.accuser.flatMap({ memberList[$0] }), accuser.endpoint != source {
      sendDatagram(
        .gossip(Gossip(from: id)), to: accuser.endpoint, for: accuser.id,
        first: [encoded(own)])
    }
    return true
  }

  /// Moves to a generation after `reported`. Returns false if that would exceed the maximum generation.
  private mutating func advanceGeneration(_ reported: Claim, by difference: UInt64 = 1) -> Bool {
    guard reported.generation <= Codec.generationMax - difference else { return false }
    idConflict = nil
    timers[.idConflict] = nil
    let start = clock
    setOwn {
      $0.claim = Claim(
        generation: reported.generation + difference, incarnation: 0, status: .alive)
      $0.since = start
    }
    stable.changed(at: now)
    persist()
    return true
  }

  /// Starts checking a report that another process uses this node's ID.
  private mutating func checkConflict(_ reported: Claim, at endpoint: Endpoint) {
    if let idConflict, idConflict.claim >= reported { return }
    let number = probes.nextNumber()
    idConflict = IDConflict(
      claim: reported, endpoint: endpoint,
      sequence: ProbeTable.sequence(number, attempt: Probe.helpersAttempt))
    continueConflictCheck()
  }

  mutating func continueConflictCheck() {
    guard let idConflict else { return }
    guard idConflict.pingsSent < IDConflict.pingsMax else {
      _ = advanceGeneration(idConflict.claim)
      return
    }
    let ping = Ping(
      sequence: idConflict.sequence, from: id, generation: claim.generation, target: id,
      targetGeneration: idConflict.claim.generation, view: viewMark)
    sendDatagram(.ping(ping), to: idConflict.endpoint, for: nil, includesGossip: false)
    self.idConflict!.pingsSent += 1
    timers[.idConflict] = now + IDConflict.interval
  }

  /// - Returns: Whether the ack belongs to the conflict check.
  mutating func handleConflictAck(_ ack: Ack, from source: Endpoint?) -> Bool {
    guard let idConflict, ack.sequence == idConflict.sequence, ack.from == id else { return false }
    // An authenticated ack is valid from any source address, because the host may have several.
    if ack.generation >= idConflict.claim.generation, isSealed || source == idConflict.endpoint {
      emit(.superseded(by: idConflict.claim, at: idConflict.endpoint))
      stop(.superseded)
    }
    return true
  }

  /// Changes the local member's record and gossips it.
  mutating func setOwn(_ change: (inout Member) -> Void) {
    var own = own
    change(&own)
    memberList.updateOwn(own)
    digestChangedAt = now
    announceSelf()
  }

  mutating func announceSelf() {
    let update = own.rumour(at: clock)
    dissemination.enqueue(update, encoded: Codec.encode(update))
  }

  mutating func updateProfile(_ change: (inout Profile) -> Void) {
    guard departure == nil else { return }
    var profile = own.profile
    change(&profile)
    guard profile != own.profile else { return }
    let generation = claim.generation
    setOwn {
      $0.profile = profile
      if $0.claim.incarnation < .max {
        $0.claim.incarnation += 1
      } else if $0.claim.generation < Codec.generationMax {
        $0.claim.generation += 1
        $0.claim.incarnation = 0
      }
    }
    if claim.generation != generation { persist() }
  }

  mutating func rotate(to keyring: Keyring) {
    guard isSealed else { return }
    envelope.keyring = keyring
    updateProfile { $0.keys = keyring.ids }
    persist()
  }
}
