// Merges gossip updates into the member list and applies the effects of each change.
import Wire

extension Swim {
  /// - Parameters:
  ///   - inSync: Whether the update arrived in a state sync, in which case it may be old.
  ///   - isFirstHand: Whether the member sent the update about itself.
  mutating func merge(_ update: GossipUpdate, inSync: Bool = false, isFirstHand: Bool = false) {
    let known = memberList[update.id]
    if inSync, update.claim.status == .dead, let known, known.status == .alive,
      known.claim == update.claim.with(.alive)
    {
      // After a partition heals, each side considers the other dead. Instead of accepting that, notify the member so
      // that it can refute, and probe it. If it has really failed, it becomes suspect and the next sync is accepted.
      notify(known, of: update)
      return probeUrgently(known.id)
    }
    let refusedBefore = memberList.refusedCount
    if let change = memberList.merge(update, at: clock) {
      // The cluster already knows the records that a joiner receives. `recheckJoin` covers simultaneous joins.
      apply(change, update, shouldGossip: !inSync || joinedAt != nil || !has(.antiEntropy))
      syncIfReturned(change, isFirstHand: isFirstHand)
    } else if memberList.refusedCount != refusedBefore {
      counters.refused[.limit] += 1
    } else if update.claim.status == .suspect, update.claim == known?.claim {
      confirm(update)
    }
  }

  /// - Parameters:
  ///   - silentSince: When the member stopped responding, if this node is the accuser.
  ///   - shouldGossip: Whether to queue the update for other members.
  mutating func apply(
    _ change: MemberList.Change, _ update: GossipUpdate, silentSince: Instant? = nil,
    shouldGossip: Bool = true
  ) {
    let (before, after) = (change.before, change.after)
    let wasPresent = before?.status.isPresent ?? false
    let isPresent = after.status.isPresent
    let isNewGeneration = before?.claim.generation != after.claim.generation
    digestChangedAt = now

    if isPresent != wasPresent {
      if isPresent {
        schedule.insert(after.id, in: memberList, random: &random)
      } else {
        schedule.remove(after.id, in: memberList)
      }
      dissemination.setLimit(members: memberList.presentCount)
    }
    if !isPresent, timers[.expiry] == nil { timers[.expiry] = now + Self.expiryInterval }
    if isPresent != wasPresent || isNewGeneration || before?.endpoint != after.endpoint {
      if wasPresent || isPresent { ringChanged() }
      timers.bringForward(.snapshot, to: now + Self.snapshotDelay)
    }
    if isPresent != wasPresent || isPresent && isNewGeneration { stable.changed(at: now) }

    emit(change, accuser: update.accuser)
    endProbe(outdatedBy: after)
    if shouldGossip { dissemination.enqueue(update, encoded: Codec.encode(update)) }
    if after.status == .suspect {
      suspect(after, update, silentSince: silentSince ?? silenceBegan(update))
    } else {
      suspicions[after.id] = nil
    }
    stable.suspects(count: memberList.count(.suspect))
    if !isPresent { closeStreams(with: after.id) }
    if after.status == .dead, wasPresent { hasUrgentUpdate = true }
  }

  /// Syncs with a member that was considered dead, because both sides may have missed other updates. A node syncs if it
  /// heard from the member directly. About three of the other nodes do so as well.
  private mutating func syncIfReturned(_ change: MemberList.Change, isFirstHand: Bool) {
    guard let before = change.before, !before.status.isPresent, change.after.status.isPresent,
      before.claim.generation == change.after.claim.generation,
      isFirstHand || random.below(max(1, memberList.presentCount)) < 3
    else { return }
    startSync(with: change.after)
  }

  /// Emits events in the order that `Event` documents, even if this node missed intermediate states.
  private mutating func emit(_ change: MemberList.Change, accuser: MemberID?) {
    let after = change.after
    let before = change.before.flatMap { $0.status.isPresent ? $0 : nil }
    guard after.status.isPresent else {
      guard let before else { return }
      var departed = after
      if before.claim.generation != after.claim.generation {
        // No `joined` event was emitted for the later generation, so report the earlier one.
        departed = before
        departed.claim.status = after.status
      }
      return emit(after.status == .dead ? .died(departed) : .left(departed))
    }
    var alive = after
    alive.claim.status = .alive
    if let before, before.claim.generation == after.claim.generation {
      if before.status == .suspect, before.claim.incarnation < after.claim.incarnation {
        emit(.refuted(alive))
      }
      if before.profile != after.profile { emit(.updated(alive)) }
      if after.status == .suspect,
        before.status == .alive || before.claim.incarnation < after.claim.incarnation
      {
        emit(.suspected(after, by: accuser))
      }
    } else {
      emit(.joined(alive))
      if after.status == .suspect { emit(.suspected(after, by: accuser)) }
    }
  }

  mutating func emit(_ event: Event) {
    counters.events[event.kind] += 1
    actions.append(.emit(event))
  }
}

extension Event {
  public var kind: EventKind {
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
