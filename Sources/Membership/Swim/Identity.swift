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

struct Identity: Sendable {
  private(set) var idConflict: IDConflict?

  mutating func cancelConflictCheck() { idConflict = nil }

  /// - Returns: Whether the sender needs this node's current record. False if the node cannot override the update,
  ///   because the two would otherwise correct each other forever.
  mutating func handleOwnUpdate(
    _ update: GossipUpdate, from source: Endpoint?, _ node: inout LocalNode
  ) -> Bool {
    let reported = update.claim
    guard !node.isLeaving else { return reported < node.claim }
    if reported.generation < node.claim.generation { return true }
    if reported.generation > node.claim.generation {
      if !reported.status.isPresent || update.profile.endpoint == node.own.endpoint {
        // The update is from an earlier run of this node, whose wall clock was ahead.
        return advanceGeneration(reported, &node)
      }
      checkConflict(reported, at: update.profile.endpoint, &node)
      return true
    }
    if reported.incarnation < node.claim.incarnation { return reported.status != .alive }
    if reported == node.claim, update.profile == node.own.profile { return false }
    if reported.status == .alive, update.profile.endpoint != node.own.endpoint {
      // Two processes with this ID started in the same millisecond. A random increment breaks the tie.
      return advanceGeneration(reported, by: 1 + UInt64(node.random.below(16)), &node)
    }
    return refute(update, from: source, &node)
  }

  private mutating func refute(
    _ update: GossipUpdate, from source: Endpoint?, _ node: inout LocalNode
  ) -> Bool {
    guard update.claim.incarnation < .max else { return advanceGeneration(update.claim, &node) }
    node.counters.refutations += 1
    if update.claim.status != .alive { node.health.note(.refuted) }
    node.setOwn { $0.claim.incarnation = update.claim.incarnation + 1 }
    // The sender gets the refutation in the response, so only a different accuser needs a separate packet.
    if let accuser = update.accuser.flatMap({ node.memberList[$0] }), accuser.endpoint != source {
      node.sendGossip(to: accuser, first: [node.encoded(node.own)])
    }
    return true
  }

  /// Moves to a generation after `reported`. Returns false if that would exceed the maximum generation.
  private mutating func advanceGeneration(
    _ reported: Claim, by difference: UInt64 = 1, _ node: inout LocalNode
  ) -> Bool {
    guard reported.generation <= Codec.generationMax - difference else { return false }
    idConflict = nil
    node.timers[.idConflict] = nil
    let claim = Claim(generation: reported.generation + difference, incarnation: 0, status: .alive)
    node.setOwn { [start = node.clock] in ($0.claim, $0.since) = (claim, start) }
    node.stable.changed(at: node.now)
    node.persist()
    return true
  }

  /// Starts checking a report that another process uses this node's ID.
  private mutating func checkConflict(
    _ reported: Claim, at endpoint: Endpoint, _ node: inout LocalNode
  ) {
    if let idConflict, idConflict.claim >= reported { return }
    idConflict = IDConflict(
      claim: reported, endpoint: endpoint, sequence: node.probeNumbers.nextSequence())
    continueConflictCheck(&node)
  }

  mutating func continueConflictCheck(_ node: inout LocalNode) {
    guard let idConflict else { return }
    guard idConflict.pingsSent < IDConflict.pingsMax else {
      _ = advanceGeneration(idConflict.claim, &node)
      return
    }
    let ping = node.makePing(
      idConflict.sequence, to: node.id, generation: idConflict.claim.generation)
    node.sendDatagram(.ping(ping), to: idConflict.endpoint, for: nil, includesGossip: false)
    self.idConflict!.pingsSent += 1
    node.timers[.idConflict] = node.now + IDConflict.interval
  }

  /// - Returns: Whether the ack belongs to the conflict check.
  func handleConflictAck(_ ack: Ack, from source: Endpoint?, _ node: inout LocalNode) -> Bool {
    guard let idConflict, ack.sequence == idConflict.sequence, ack.from == node.id
    else { return false }
    // An authenticated ack is valid from any source address, because the host may have several.
    if ack.generation >= idConflict.claim.generation, node.isSealed || source == idConflict.endpoint
    {
      node.emit(.superseded(by: idConflict.claim, at: idConflict.endpoint))
      node.stop(.superseded)
    }
    return true
  }

  func updateProfile(_ node: inout LocalNode, _ change: (inout Profile) -> Void) {
    guard !node.isLeaving else { return }
    var profile = node.own.profile
    change(&profile)
    guard profile != node.own.profile else { return }
    let generation = node.claim.generation
    node.setOwn {
      $0.profile = profile
      if $0.claim.incarnation < .max {
        $0.claim.incarnation += 1
      } else if $0.claim.generation < Codec.generationMax {
        $0.claim.generation += 1
        $0.claim.incarnation = 0
      }
    }
    if node.claim.generation != generation { node.persist() }
  }

  func rotate(to keyring: Keyring, _ node: inout LocalNode) {
    guard node.isSealed else { return }
    node.envelope.keyring = keyring
    updateProfile(&node) { $0.keys = keyring.ids }
    node.persist()
  }
}
