// Raises and confirms suspicions, and declares a member dead if it does not refute (SWIM §4.2, Lifeguard §IV-B).

extension Swim {
  /// Suspects a member after a failed probe, and notifies that member.
  mutating func accuse(_ member: Member, isRefused: Bool, silentSince: Instant) {
    guard departure == nil else { return }
    counters.accusations += 1
    let update = member.suspicion(by: id, isRefused: isRefused)
    if member.status == .suspect {
      confirm(update)
    } else if let change = memberList.merge(update, at: clock) {
      apply(change, update, silentSince: silentSince)
    }
    if has(.buddy) { notify(member, of: update) }
  }

  /// Sends a member an update about itself.
  mutating func notify(_ member: Member, of update: GossipUpdate) {
    sendDatagram(
      .gossip(Gossip(from: id)), to: member.endpoint, for: member.id,
      first: [Codec.encode(update)])
  }

  /// Starts the timer for a new suspicion, and probes the suspect if this node is one of its confirmers.
  mutating func suspect(_ member: Member, _ update: GossipUpdate, silentSince: Instant) {
    let members = memberList.presentCount
    let minimum = Suspicion.min(members: members, gossipInterval: configuration.gossipInterval)
    let decays = has(.decayingSuspicion)
    let suspicion = Suspicion(
      startedAt: silentSince,
      furtherExpected: decays ? Suspicion.furtherExpected(members: members) : 0, min: minimum,
      max: decays ? minimum * Suspicion.maxFactor : minimum, by: update.accuser,
      isRefused: update.isRefused)
    suspicions[member.id] = suspicion
    timers.add(.suspicion(member.id), at: suspicion.deadline)
    guard decays, update.accuser != id, now >= time.mutedUntil else { return }
    // Select one more than needed, because the accuser may be among them.
    let confirmers = max(ceilingOfLog2(members), suspicion.furtherExpected + 1)
    if Successors.confirmers(of: member, confirmers, among: memberList).contains(where: {
      $0.id == id
    }) {
      probeUrgently(member.id)
    }
  }

  /// Estimates when a reported suspect stopped responding. Unless it was refused, the accuser's probe took one period.
  /// Backdating by that period makes the suspicion expire at about the same time on all nodes.
  func silenceBegan(_ update: GossipUpdate) -> Instant {
    update.accuser == nil || update.isRefused ? now : now - probePeriod
  }

  /// Counts another accuser for the claim that is currently suspected.
  mutating func confirm(_ update: GossipUpdate) {
    guard let accuser = update.accuser,
      suspicions[update.id]?.confirm(by: accuser, isRefused: update.isRefused) == true
    else { return }
    dissemination.enqueue(update, encoded: Codec.encode(update))
    timers.add(.suspicion(update.id), at: suspicions[update.id]!.deadline)
  }

  mutating func handleSuspicionTimer(of suspect: MemberID) {
    guard let suspicion = suspicions[suspect], let member = memberList[suspect] else { return }
    let deadline = max(suspicion.deadline, time.mutedUntil)
    guard deadline <= now else { return timers.add(.suspicion(suspect), at: deadline) }
    guard departure == nil else { return }
    let update = GossipUpdate(id: suspect, claim: member.claim.with(.dead), profile: member.profile)
    guard let change = memberList.merge(update, at: clock) else { return }
    apply(change, update)
  }
}
