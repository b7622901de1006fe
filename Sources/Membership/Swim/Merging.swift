// Applies gossip updates, failed probes and timeouts to the member list, and tells each part about the change.
import Wire

extension Swim {
  private static let expiryInterval = Duration.seconds(60)
  /// Combines the many changes of a join into one write.
  private static let snapshotDelay = Duration.seconds(2)

  /// - Parameters:
  ///   - inSync: Whether the update arrived in a state sync, in which case it may be old.
  ///   - isFirstHand: Whether the member sent the update about itself.
  mutating func merge(_ update: GossipUpdate, inSync: Bool = false, isFirstHand: Bool = false) {
    let known = node.memberList[update.id]
    if inSync, update.claim.status == .dead, let known, known.status == .alive,
      known.claim == update.claim.with(.alive)
    {
      // After a partition heals, each side considers the other dead. Instead of accepting that, notify the member so
      // that it can refute, and probe it. If it has really failed, it becomes suspect and the next sync is accepted.
      node.sendGossip(to: known, first: [Codec.encode(update)])
      return prober.probeUrgently(known.id, &node)
    }
    let refusedBefore = node.memberList.refusedCount
    if let change = node.memberList.merge(update, at: node.clock) {
      // The cluster already knows the records that a joiner receives. `recheckJoin` covers simultaneous joins.
      apply(change, update, shouldGossip: !inSync || joiner.hasJoined || !node.has(.antiEntropy))
      syncIfReturned(change, isFirstHand: isFirstHand)
    } else if node.memberList.refusedCount != refusedBefore {
      node.counters.refused[.limit] += 1
    } else if update.claim.status == .suspect, update.claim == known?.claim {
      confirm(update)
    }
  }

  /// - Parameters:
  ///   - silentSince: When the member stopped responding, if this node is the accuser.
  ///   - shouldGossip: Whether to queue the update for other members.
  private mutating func apply(
    _ change: MemberList.Change, _ update: GossipUpdate, silentSince: Instant? = nil,
    shouldGossip: Bool = true
  ) {
    let (before, after) = (change.before, change.after)
    let wasPresent = before?.status.isPresent ?? false
    let isPresent = after.status.isPresent
    let isNewGeneration = before?.claim.generation != after.claim.generation
    node.digestChangedAt = node.now

    if isPresent != wasPresent {
      prober.presenceChanged(of: after, &node)
      node.dissemination.setLimit(members: node.memberList.presentCount)
    }
    if !isPresent, node.timers[.expiry] == nil {
      node.timers[.expiry] = node.now + Self.expiryInterval
    }
    if isPresent != wasPresent || isNewGeneration || before?.endpoint != after.endpoint {
      if wasPresent || isPresent { ring.ringChanged(&node) }
      node.timers.bringForward(.snapshot, to: node.now + Self.snapshotDelay)
    }
    if isPresent != wasPresent || isPresent && isNewGeneration { node.stable.changed(at: node.now) }

    for event in change.events(accuser: update.accuser) { node.emit(event) }
    prober.endProbe(outdatedBy: after, &node)
    if shouldGossip { node.gossip(update) }
    if after.status == .suspect {
      suspect(after, update, silentSince: silentSince ?? silenceBegan(update))
    } else {
      node.suspicions[after.id] = nil
    }
    node.stable.suspects(count: node.memberList.count(.suspect))
    if !isPresent {
      for stream in node.streams.ids(where: { $0.role.member == after.id }) { node.close(stream) }
    }
    if after.status == .dead, wasPresent { gossiper.expedite() }
  }

  /// Syncs with a member that was considered dead, because both sides may have missed other updates. A node syncs if it
  /// heard from the member directly. About three of the other nodes do so as well.
  private mutating func syncIfReturned(_ change: MemberList.Change, isFirstHand: Bool) {
    guard let before = change.before, !before.status.isPresent, change.after.status.isPresent,
      before.claim.generation == change.after.claim.generation,
      isFirstHand || node.random.below(max(1, node.memberList.presentCount)) < 3
    else { return }
    sync.startSync(with: change.after, joiner, &node)
  }

  mutating func removeExpiredMembers() {
    let forgotten = node.memberList.expire(at: node.clock)
    for member in forgotten { node.dissemination.remove(member.id) }
    if !forgotten.isEmpty { node.digestChangedAt = node.now }
    if node.memberList.nextExpiry != nil { node.timers[.expiry] = node.now + Self.expiryInterval }
  }

  // MARK: - Suspicions (SWIM §4.2, Lifeguard §IV-B)

  /// Suspects a member after a failed probe, and notifies that member.
  mutating func accuse(_ accusation: Accusation?) {
    guard let accusation, !node.isLeaving else { return }
    let member = accusation.member
    node.counters.accusations += 1
    let update = member.suspicion(by: id, isRefused: accusation.isRefused)
    if member.status == .suspect {
      confirm(update)
    } else if let change = node.memberList.merge(update, at: node.clock) {
      apply(change, update, silentSince: accusation.silentSince)
    }
    if node.has(.buddy) { node.sendGossip(to: member, first: [Codec.encode(update)]) }
  }

  /// Starts the timer for a new suspicion, and probes the suspect if this node is one of its confirmers.
  private mutating func suspect(_ member: Member, _ update: GossipUpdate, silentSince: Instant) {
    let members = node.memberList.presentCount
    let minimum = Suspicion.min(members: members, gossipInterval: configuration.gossipInterval)
    let decays = node.has(.decayingSuspicion)
    let suspicion = Suspicion(
      startedAt: silentSince,
      furtherExpected: decays ? Suspicion.furtherExpected(members: members) : 0, min: minimum,
      max: decays ? minimum * Suspicion.maxFactor : minimum, by: update.accuser,
      isRefused: update.isRefused)
    node.suspicions[member.id] = suspicion
    node.timers.add(.suspicion(member.id), at: suspicion.deadline)
    guard decays, update.accuser != id, node.now >= node.time.mutedUntil else { return }
    // Select one more than needed, because the accuser may be among them.
    let confirmers = max(ceilingOfLog2(members), suspicion.furtherExpected + 1)
    let selected = Successors.confirmers(of: member, confirmers, among: node.memberList)
    if selected.contains(where: { $0.id == id }) { prober.probeUrgently(member.id, &node) }
  }

  /// Estimates when a reported suspect stopped responding. Unless it was refused, the accuser's probe took one period.
  /// Backdating by that period makes the suspicion expire at about the same time on all nodes.
  private func silenceBegan(_ update: GossipUpdate) -> Instant {
    update.accuser == nil || update.isRefused ? node.now : node.now - node.probePeriod
  }

  /// Counts another accuser for the claim that is currently suspected.
  private mutating func confirm(_ update: GossipUpdate) {
    guard let accuser = update.accuser,
      node.suspicions[update.id]?.confirm(by: accuser, isRefused: update.isRefused) == true
    else { return }
    node.gossip(update)
    node.timers.add(.suspicion(update.id), at: node.suspicions[update.id]!.deadline)
  }

  mutating func handleSuspicionTimer(of suspect: MemberID) {
    guard let suspicion = node.suspicions[suspect], let member = node.memberList[suspect]
    else { return }
    let deadline = max(suspicion.deadline, node.time.mutedUntil)
    guard deadline <= node.now else { return node.timers.add(.suspicion(suspect), at: deadline) }
    guard !node.isLeaving else { return }
    let update = GossipUpdate(id: suspect, claim: member.claim.with(.dead), profile: member.profile)
    guard let change = node.memberList.merge(update, at: node.clock) else { return }
    apply(change, update)
  }
}

extension MemberList.Change {
  /// Returns the events in the order that `Event` documents, even if this node missed intermediate states.
  fileprivate func events(accuser: MemberID?) -> [Event] {
    let before = before.flatMap { $0.status.isPresent ? $0 : nil }
    guard after.status.isPresent else {
      guard let before else { return [] }
      var departed = after
      if before.claim.generation != after.claim.generation {
        // No `joined` event was emitted for the later generation, so report the earlier one.
        departed = before
        departed.claim.status = after.status
      }
      return [after.status == .dead ? .died(departed) : .left(departed)]
    }
    var alive = after
    alive.claim.status = .alive
    var events: [Event] = []
    if let before, before.claim.generation == after.claim.generation {
      if before.status == .suspect, before.claim.incarnation < after.claim.incarnation {
        events.append(.refuted(alive))
      }
      if before.profile != after.profile { events.append(.updated(alive)) }
      if after.status == .suspect,
        before.status == .alive || before.claim.incarnation < after.claim.incarnation
      {
        events.append(.suspected(after, by: accuser))
      }
    } else {
      events.append(.joined(alive))
      if after.status == .suspect { events.append(.suspected(after, by: accuser)) }
    }
    return events
  }
}

extension Event {
  package var kind: EventKind {
    switch self {
    case .joined: .joined
    case .suspected: .suspected
    case .refuted: .refuted
    case .died: .died
    case .left: .left
    case .updated: .updated
    case .view: .view
    case .superseded: .superseded
    }
  }
}
