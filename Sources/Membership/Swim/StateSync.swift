// Syncs the member lists of two nodes (anti-entropy), on a join or when their digests keep differing.

extension Swim {
  /// Digests that differ and are unchanged for this long indicate a missed update rather than gossip in flight.
  static let settledMin = Duration.seconds(2)
  /// The minimum time between two syncs that this node starts.
  private static let syncIntervalMin = Duration.milliseconds(250)
  /// The bytes of updates per frame, which leaves space for the message and the envelope.
  private static let frameUpdatesBytesMax = 60 * 1024

  /// Starts a sync if the peer's digest differs from the local one and both have been stable.
  mutating func syncIfDiverged(_ viewMark: ViewMark, of peer: MemberID) {
    guard viewMark.hash != memberList.digest.hash, has(.antiEntropy), peer != id else { return }
    // A node that has just joined may have missed updates during its join, so it does not wait.
    let settledMin = hasJustJoined ? Duration.zero : Self.settledMin
    guard Duration.milliseconds(Int64(viewMark.settled) * 100) >= settledMin,
      now - digestChangedAt >= settledMin,
      lastSyncAt.map({ now - $0 >= settledMin }) ?? true,
      let member = memberList[peer], member.status.isPresent
    else { return }
    startSync(with: member)
  }

  /// Starts a sync unless one is running. Syncs run one at a time because each reduces the work of the next.
  mutating func startSync(with member: Member) {
    guard has(.antiEntropy), departure == nil, joinedAt != nil || contacts.isEmpty,
      lastSyncAt.map({ now - $0 >= Self.syncIntervalMin }) ?? true,
      streams.ids(where: { if case .sync = $0.role { true } else { false } }).isEmpty,
      open(.sync(with: member.id), to: member.endpoint) != nil
    else { return }
    lastSyncAt = now
  }

  mutating func sendOffer(on stream: StreamID) {
    let isJoin = streams[stream]?.role == .contact
    let offer = Offer(
      from: id, generation: claim.generation, isJoin: isJoin, buckets: memberList.digest.buckets)
    write(.offer(offer), rumours: [encoded(own)], on: stream)
  }

  mutating func respond(to offer: Offer, _ rumours: [GossipUpdate], on stream: StreamID) {
    if offer.from == id, rumours.contains(own.rumour(at: clock)) {
      // The join addresses include this node's own address.
      counters.refused[.own] += 1
      return close(stream)
    }
    _ = merge(rumours, from: nil, inSync: true)
    var buckets = BucketSet(differing: offer.buckets, memberList.digest.buckets)
    if let known = memberList[offer.from], rumours.contains(where: { $0.isDuplicate(of: known) }) {
      // Digests omit addresses, so they cannot distinguish two processes with the same ID and generation.
      buckets.insert(ViewDigest.bucket(of: offer.from))
    }
    streams.update(stream) { $0.role = .answering }
    let records = records(in: buckets) { _ in true }
    for (index, part) in records.enumerated() {
      let answer = SyncResponse(
        from: id, generation: claim.generation, differing: buckets,
        isLast: index == records.count - 1)
      write(.answer(answer), rumours: part, on: stream)
    }
  }

  mutating func handle(_ answer: SyncResponse, _ rumours: [GossipUpdate], on stream: StreamID) {
    _ = merge(rumours, from: nil, inSync: true)
    // Track only members that have a record, so that an endless response cannot exhaust memory.
    let claims = rumours.filter { memberList[$0.id] != nil }
    streams.update(stream) { stream in
      for update in claims { stream.peerClaims[update.id] = update.claim }
    }
    guard answer.isLast, !isStopped, let sync = streams[stream] else { return }
    let rest = records(in: answer.differing) { member in
      sync.peerClaims[member.id].map { $0 < member.claim } ?? true
    }
    for (index, part) in rest.enumerated() {
      write(
        .rest(SyncRecords(from: id, isLast: index == rest.count - 1)), rumours: part, on: stream)
    }
    counters.syncs += 1
    // The peer closes the stream after the last frame.
    streams.update(stream) {
      $0.role = .done
      $0.peerClaims = [:]
    }
    if sync.role == .contact { contactFinished(sync.endpoint, succeeded: true) }
    markJoined(through: sync.endpoint)
  }

  /// Returns the encoded records in `buckets`, split into frames. The result has at least one frame.
  private func records(
    in buckets: BucketSet, where isWanted: (Member) -> Bool
  ) -> [[[UInt8]]] {
    var parts: [[[UInt8]]] = [[]]
    var bytes = 0
    for member in memberList.members
    where buckets.contains(ViewDigest.bucket(of: member.id)) && isWanted(member) {
      if !member.status.isPresent, clock - member.since >= MemberList.memory { continue }
      let update = encoded(member)
      if bytes + update.count > Self.frameUpdatesBytesMax {
        parts.append([])
        bytes = 0
      }
      parts[parts.count - 1].append(update)
      bytes += update.count
    }
    return parts
  }
}
