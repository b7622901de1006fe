// Syncs the member lists of two nodes (anti-entropy), on a join or when their digests keep differing.

struct StateSync: Sendable {
  /// Digests that differ and are unchanged for this long indicate a missed update rather than gossip in flight.
  static let settledMin = Duration.seconds(2)
  /// The minimum time between two syncs that this node starts.
  private static let syncIntervalMin = Duration.milliseconds(250)
  /// The bytes of updates per frame, which leaves space for the message and the envelope.
  private static let frameUpdatesBytesMax = 60 * 1024

  private var lastSyncAt: Instant?

  /// Starts a sync if the peer's digest differs from the local one and both have been stable.
  mutating func syncIfDiverged(
    _ mark: ViewMark, of peer: MemberID, _ joiner: Joiner, _ node: inout LocalNode
  ) {
    guard mark.hash != node.memberList.digest.hash, node.has(.antiEntropy), peer != node.id
    else { return }
    // A node that has just joined may have missed updates during its join, so it does not wait.
    let settledMin = joiner.hasJustJoined(at: node.now) ? Duration.zero : Self.settledMin
    guard Duration.milliseconds(Int64(mark.settled) * 100) >= settledMin,
      node.now - node.digestChangedAt >= settledMin,
      lastSyncAt.map({ node.now - $0 >= settledMin }) ?? true,
      let member = node.memberList[peer], member.status.isPresent
    else { return }
    startSync(with: member, joiner, &node)
  }

  /// Starts a sync unless one is running. Syncs run one at a time because each reduces the work of the next.
  mutating func startSync(with member: Member, _ joiner: Joiner, _ node: inout LocalNode) {
    guard node.has(.antiEntropy), !node.isLeaving, joiner.hasJoined || joiner.contacts.isEmpty,
      lastSyncAt.map({ node.now - $0 >= Self.syncIntervalMin }) ?? true,
      node.streams.ids(where: { if case .sync = $0.role { true } else { false } }).isEmpty,
      node.open(.sync(with: member.id), to: member.endpoint) != nil
    else { return }
    lastSyncAt = node.now
  }

  func sendOffer(on stream: StreamID, _ node: inout LocalNode) {
    let isJoin = node.streams[stream]?.role == .contact
    let offer = Offer(
      from: node.id, generation: node.claim.generation, isJoin: isJoin,
      buckets: node.memberList.digest.buckets)
    node.write(.offer(offer), rumours: [node.encoded(node.own)], on: stream)
  }

  /// Sends the records in the buckets that differ. The caller has merged `rumours`.
  func respond(
    to offer: Offer, _ rumours: [GossipUpdate], on stream: StreamID, _ node: inout LocalNode
  ) {
    var buckets = BucketSet(differing: offer.buckets, node.memberList.digest.buckets)
    if let known = node.memberList[offer.from],
      rumours.contains(where: { $0.isDuplicate(of: known) })
    {
      // Digests omit addresses, so they cannot distinguish two processes with the same ID and generation.
      buckets.insert(ViewDigest.bucket(of: offer.from))
    }
    node.streams.update(stream) { $0.role = .answering }
    let records = records(in: buckets, of: node) { _ in true }
    for (index, part) in records.enumerated() {
      let response = SyncResponse(
        from: node.id, generation: node.claim.generation, differing: buckets,
        isLast: index == records.count - 1)
      node.write(.answer(response), rumours: part, on: stream)
    }
  }

  /// After the last frame of the response, sends the records that the peer lacks. The caller has merged `rumours`.
  func handle(
    _ response: SyncResponse, _ rumours: [GossipUpdate], on stream: StreamID,
    _ joiner: inout Joiner, _ node: inout LocalNode
  ) {
    // Track only members that have a record, so that an endless response cannot exhaust memory.
    let claims = rumours.filter { node.memberList[$0.id] != nil }
    node.streams.update(stream) { stream in
      for update in claims { stream.peerClaims[update.id] = update.claim }
    }
    guard response.isLast, !node.isStopped, let sync = node.streams[stream] else { return }
    let missing = records(in: response.differing, of: node) { member in
      sync.peerClaims[member.id].map { $0 < member.claim } ?? true
    }
    for (index, part) in missing.enumerated() {
      node.write(
        .rest(SyncRecords(from: node.id, isLast: index == missing.count - 1)), rumours: part,
        on: stream)
    }
    node.counters.syncs += 1
    // The peer closes the stream after the last frame.
    node.streams.update(stream) { ($0.role, $0.peerClaims) = (.done, [:]) }
    if sync.role == .contact { joiner.contactFinished(sync.endpoint, succeeded: true, &node) }
    joiner.markJoined(through: sync.endpoint, &node)
  }

  /// Returns the encoded records in `buckets`, split into frames. The result has at least one frame.
  private func records(
    in buckets: BucketSet, of node: LocalNode, where isWanted: (Member) -> Bool
  ) -> [[[UInt8]]] {
    var parts: [[[UInt8]]] = [[]]
    var bytes = 0
    for member in node.memberList.members
    where buckets.contains(ViewDigest.bucket(of: member.id)) && isWanted(member) {
      if !member.status.isPresent, node.clock - member.since >= MemberList.memory { continue }
      let update = node.encoded(member)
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
