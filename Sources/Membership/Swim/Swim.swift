// The membership state machine: its state, inputs, timers and invariants.
import NIOCore
import Wire

/// SWIM (Das, Gupta, Motivala, DSN 2002) with Lifeguard (Dadgar, Phillips, Currey, DSN 2018) and the additions in
/// docs/design/cluster.md. It performs no I/O. Each input may append actions, which the caller runs in order.
///
/// There are two clocks. `clock` is the caller's time and is used in records. `now` excludes the time in which the
/// process was stalled (`StallClock`) and is used for all timeouts.
///
/// Each part of the protocol is a type with private state, such as `Prober` and `Joiner`, that works on the shared
/// `LocalNode`. This type routes the inputs to the parts (`Receiving.swift`, `Streams.swift`) and changes the member
/// list (`Merging.swift`), because every such change affects several parts in a fixed order.
///
/// Invariants, which hold after every input until the node stops:
/// - The local member is alive, or it has left and is announcing that. It is never suspect or dead.
/// - A member has a `Suspicion` exactly if its status is suspect. Each has a timer, unless this node is leaving.
/// - Each probe targets the current generation of another present member, and a member has at most one probe.
/// - The next probe period is scheduled, and every probe, relay and stream deadline has a timer.
/// - Each join attempt in progress has an open stream.
/// - Members, queued updates, probes, relays and incoming streams stay within their limits.
package struct Swim: Sendable {
  /// After a longer stall, other members may have declared this node dead.
  private static let longPause = Duration.seconds(2)

  /// The most recently published view, or nil before the first.
  package private(set) var view: View?

  var node: LocalNode
  var prober = Prober()
  var indirect: IndirectProber
  var ring = SilenceDetector()
  var gossiper = Gossiper()
  var sync = StateSync()
  var joiner = Joiner()
  var identity = Identity()
  var departure: Departure?

  /// - Parameters:
  ///   - profile: The local member's profile. Its keys are replaced with those of `keyring`.
  ///   - generation: The greater of the stored generation plus one and the wall clock in milliseconds. The caller must
  ///     have persisted it.
  ///   - keyring: Nil disables encryption.
  ///   - label: The cluster's name. Packets with another label are rejected.
  ///   - peers: The configured and remembered addresses to join through.
  ///   - seed: The seed for all randomness. Use a different one for each start.
  ///   - session: The encryption session ID. It must never be reused with the same key.
  package init(
    _ configuration: SwimConfiguration, id: MemberID, profile: Profile, generation: UInt64,
    keyring: Keyring?, label: String, peers: [Endpoint], seed: UInt64, session: UInt64,
    at now: Instant, into actions: inout [Action]
  ) {
    var random = Random(seed: seed)
    // Random initial sequence numbers keep recorded acks from an earlier run from matching new probes.
    let probeNumbers = ProbeNumbers(after: UInt32(truncatingIfNeeded: random.next()))
    indirect = IndirectProber(after: UInt32(truncatingIfNeeded: random.next()))
    var profile = profile
    profile.keys = keyring?.ids ?? []
    let generation = min(generation, Codec.generationMax)
    let claim = Claim(generation: generation, incarnation: 0, status: .alive)
    let others = peers.filter { $0 != profile.endpoint }
    node = LocalNode(
      configuration: configuration,
      memberList: MemberList(own: Member(id: id, claim: claim, profile: profile, since: now)),
      digestChangedAt: now,
      stable: StableView(isJoining: configuration.awaitsPeers || !others.isEmpty, at: now),
      time: StallClock(at: now),
      envelope: Envelope(keyring: keyring, label: label, session: session),
      probeNumbers: probeNumbers, random: random)

    guard begin(at: now, &actions) else { return }
    node.announceSelf()
    // A random offset keeps nodes that start together from probing at the same time.
    node.timers[.period] =
      now + .nanoseconds(Int64(node.random.below(Int(node.probePeriod.nanoseconds))))
    joiner.addContacts(others, areOriginal: true, &node)
    end(&actions)
  }

  // MARK: - Inputs

  /// Handles a datagram, which may contain arbitrary bytes.
  package mutating func receive(
    _ bytes: ByteBufferView, from source: Endpoint, at now: Instant, into actions: inout [Action]
  ) {
    guard begin(at: now, &actions) else { return }
    receive(bytes, from: source)
    end(&actions)
  }

  package mutating func stream(
    _ event: StreamEvent, _ stream: StreamID, at now: Instant, into actions: inout [Action]
  ) {
    guard begin(at: now, &actions) else { return }
    handle(event, of: stream)
    end(&actions)
  }

  /// Reports evidence that a member may have failed.
  package mutating func hint(
    _ evidence: Evidence, about member: MemberID, at now: Instant, into actions: inout [Action]
  ) {
    guard begin(at: now, &actions) else { return }
    prober.hint(about: member, &node)
    end(&actions)
  }

  /// Reports an ICMP "port unreachable" for a datagram sent with `.sendAsking`. ICMP can be forged, so a refusal leads
  /// to at most a suspicion.
  package mutating func refused(
    by endpoint: Endpoint, at now: Instant, into actions: inout [Action]
  ) {
    guard begin(at: now, &actions) else { return }
    for number in prober.probes.numbers(at: endpoint) {
      accuse(prober.handleRefusal(ofDatagramOf: number, &node))
    }
    end(&actions)
  }

  /// Runs the timers that are due.
  package mutating func advance(to now: Instant, into actions: inout [Action]) {
    guard begin(at: now, &actions) else { return }
    while !isStopped, let alarm = node.timers.takeAlarm(at: node.now) { fire(alarm) }
    while !isStopped, let timeout = node.timers.takeTimeout(at: node.now) { fire(timeout) }
    end(&actions)
  }

  package mutating func perform(_ command: Command, at now: Instant, into actions: inout [Action]) {
    guard begin(at: now, &actions) else { return }
    switch command {
    case .leave:
      identity.cancelConflictCheck()
      if departure == nil { departure = Departure(&node) }
    case .setMetadata(let metadata):
      identity.updateProfile(&node) { $0.metadata = metadata }
      // Requests wait while the nodes disagree about who is draining.
      gossiper.expedite()
    case .setKeyring(let keyring): identity.rotate(to: keyring, &node)
    case .join(let endpoints): joiner.addContacts(endpoints, &node)
    }
    end(&actions)
  }

  // MARK: - Steps

  /// When to call `advance` next. It is in the past only if a timer is overdue.
  package var nextDeadline: Instant? {
    isStopped ? nil : node.timers.earliest.map { $0 + node.time.stalled }
  }

  private mutating func begin(at instant: Instant, _ actions: inout [Action]) -> Bool {
    guard !isStopped else { return false }
    swap(&node.actions, &actions)
    advanceClock(to: instant)
    return true
  }

  private mutating func end(_ actions: inout [Action]) {
    if !isStopped {
      gossiper.gossipIfNew(&node)
      if !node.isLeaving { node.timers[.view] = node.stable.deadline }
      while let first = node.timers.first, isStale(first) { node.timers.dropFirst() }
      if node.timers.count > timersMax {
        var purged = node.timers
        purged.purge(where: isStale)
        node.timers = purged
      }
      if Invariants.isEnabled { checkInvariants() }
    }
    swap(&node.actions, &actions)
  }

  /// Above this count, stale timers are purged. Finished streams and probes leave their timers in the heap.
  private var timersMax: Int {
    1024 + 16
      * (prober.probes.count + indirect.relays.count + node.suspicions.count + node.streams.count)
  }

  /// A stall postpones all deadlines, worsens the health score and suppresses accusations for one period.
  private mutating func advanceClock(to instant: Instant) {
    let deadline = node.has(.stallShift) ? node.timers.earliest : nil
    guard let lost = node.time.advance(to: instant, deadline: deadline, muting: node.probePeriod)
    else { return }
    node.counters.stalls += 1
    node.health.note(.stalled)
    guard lost > Self.longPause, !node.isLeaving else { return }
    for member in node.memberList.draw(3, from: .present, random: &node.random) {
      node.sendUntrackedPing(member)
    }
  }

  private mutating func publishView() {
    guard !node.isLeaving else { return }
    let present = node.memberList.members.lazy.filter { $0.status.isPresent }
    let members = present.map { (id: $0.id, generation: $0.claim.generation) }
    guard let view = node.stable.publish(members, at: node.now) else { return }
    self.view = view
    node.emit(.view(view))
  }

  private mutating func fire(_ alarm: Alarm) {
    switch alarm {
    case .period: prober.beginPeriod(&node)
    case .gossip: gossiper.gossip(&node)
    case .contacts: joiner.contactPeers(&node)
    case .recheckJoin: joiner.recheckJoin(&node)
    case .lifelines: ring.adjustRing(&node)
    case .heartbeatTimeout:
      if let successor = ring.handleSilence(&node) { prober.probeIfIdle(successor, &node) }
    case .sendHeartbeat: ring.sendHeartbeat(&node)
    case .view: publishView()
    case .idConflict: identity.continueConflictCheck(&node)
    case .leaving: departure?.announce(&node)
    case .snapshot: node.persist()
    case .expiry: removeExpiredMembers()
    }
  }

  private mutating func fire(_ timeout: Timeout) {
    switch timeout {
    case .probe(let number): accuse(prober.handleTimer(number, &node))
    case .relay(let number): indirect.handleTimer(number, &node)
    case .suspicion(let suspect): handleSuspicionTimer(of: suspect)
    case .stream(let stream): expire(stream)
    }
  }

  private func isStale(_ timeout: Timeout) -> Bool {
    switch timeout {
    case .probe(let number): prober.probes[number] == nil
    case .relay(let number): indirect.relays[number] == nil
    case .suspicion(let suspect): node.suspicions[suspect] == nil
    case .stream(let stream): node.streams[stream] == nil
    }
  }

  private func checkInvariants() {
    let (probes, relays) = (prober.probes, indirect.relays)
    precondition(claim.status == (node.isLeaving ? .left : .alive), "the local member is \(claim)")
    precondition(
      node.suspicions.count == node.memberList.count(.suspect), "a suspect has no suspicion")
    for suspect in node.suspicions.keys {
      precondition(node.memberList[suspect]?.status == .suspect, "\(suspect) is not suspect")
      precondition(
        node.isLeaving || node.timers.isScheduled(.suspicion(suspect)), "a suspicion has no timer")
    }
    for number in probes.numbers {
      guard let probe = probes[number], let target = node.memberList[probe.target], target.id != id,
        target.status.isPresent, target.claim.generation == probe.claim.generation
      else { preconditionFailure("probe \(number) has no valid target") }
      precondition(probes.number(for: target.id) == number, "\(target.id) has two probes")
      precondition(node.timers.isScheduled(.probe(number)), "a probe has no timer")
    }
    precondition(node.timers[.period] != nil, "the next probe period is not scheduled")
    precondition(
      relays.keys.allSatisfy { node.timers.isScheduled(.relay($0)) }, "a relay has no timer")
    for stream in node.streams.ids where node.streams[stream]?.dueAt != nil {
      precondition(node.timers.isScheduled(.stream(stream)), "stream \(stream) has no timer")
    }
    precondition(
      joiner.contacts.attemptCount == node.streams.ids(where: { $0.role == .contact }).count,
      "join attempts and their streams do not match")
    precondition(
      node.memberList.count <= MemberList.membersMax
        && node.dissemination.count <= Dissemination.entriesMax
        && probes.count <= ProbeTable.countMax && relays.count <= Relay.countMax
        && node.streams.acceptedCount <= SyncStream.acceptedMax, "a table exceeds its limit")
  }
}

// MARK: - Queries

extension Swim {
  package var configuration: SwimConfiguration { node.configuration }
  package var counters: SwimCounters { node.counters }
  /// Whether the node has left or was superseded. A stopped node ignores all inputs.
  package var isStopped: Bool { node.isStopped }
  package var id: MemberID { node.memberList.own.id }
  /// The local member's record.
  package var own: Member { node.memberList.own }
  package var claim: Claim { node.memberList.own.claim }
  /// All records, including dead and left members, starting with the local member.
  package var members: some Sequence<Member> { node.memberList.members }
  package var memberCount: Int { node.memberList.count }
  package func count(_ status: Status) -> Int { node.memberList.count(status) }
  /// Returns the record for `id`, which may be the local member, in O(1).
  package func member(_ id: MemberID) -> Member? { node.memberList[id] }
  /// The digest of all records. Nodes with equal records have equal hashes.
  package var viewHash: UInt64 { node.memberList.digest.hash }
  /// From 0 (healthy) to 8.
  package var localHealthScore: Int { node.health.score }
  /// The smoothed round-trip time of direct pings, or nil before the first ack.
  package var roundTrip: Duration? { prober.roundTrips.estimate }
  package var queuedRumours: Int { node.dissemination.count }
  package var openStreams: Int { node.streams.count }
  package var openProbes: Int { prober.probes.count }
  /// Lets tests check that the number of timers is bounded.
  package var timerCount: Int { node.timers.count }

  /// Preloads records without events or gossip and marks the node as joined. Only simulations use this.
  package mutating func adopt(_ rumours: [GossipUpdate], at instant: Instant) {
    for update in rumours where node.memberList[update.id] == nil {
      guard let change = node.memberList.merge(update, at: instant) else { continue }
      if change.after.status.isPresent { prober.presenceChanged(of: change.after, &node) }
    }
    node.dissemination = Dissemination(members: node.memberList.presentCount)
    node.digestChangedAt = node.now
    joiner.assumeJoined(at: node.now - StateSync.settledMin * 2)
    node.stable.joined()
    ring.ringChanged(&node)
  }
}
