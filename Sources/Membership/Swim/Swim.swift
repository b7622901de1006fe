// The membership state machine: its state, inputs, timers and invariants.
import NIOCore
import Wire

/// SWIM (Das, Gupta, Motivala, DSN 2002) with Lifeguard (Dadgar, Phillips, Currey, DSN 2018) and the additions in
/// docs/decisions/010-membership.md. It performs no I/O. Each input may append actions, which the caller runs in order.
///
/// There are two clocks. `clock` is the caller's time and is used in records. `now` excludes the time in which the
/// process was stalled (`StallClock`) and is used for all timeouts.
///
/// The protocol's parts are extensions, because each of them reads the member list, sets timers and sends packets in
/// one ordered list of actions. State with rules of its own is in separate types, such as `MemberList` and `ProbeTable`.
///
/// Invariants, which hold after every input until the node stops:
/// - The local member is alive, or it has left and is announcing that. It is never suspect or dead.
/// - A member has a `Suspicion` exactly if its status is suspect. Each has a timer, unless this node is leaving.
/// - Each probe targets the current generation of another present member, and a member has at most one probe.
/// - The next probe period is scheduled, and every probe, relay and stream deadline has a timer.
/// - Each join attempt in progress has an open stream.
/// - Members, queued updates, probes, relays and incoming streams stay within their limits.
public struct Swim: Sendable {
  public let configuration: SwimConfiguration
  public internal(set) var counters = SwimCounters()
  /// Whether the node has left or was superseded. A stopped node ignores all inputs.
  public internal(set) var isStopped = false
  /// The most recently published view, or nil before the first.
  public internal(set) var view: View?

  // Membership state.
  var memberList: MemberList
  var schedule = ProbeSchedule()
  var suspicions: [MemberID: Suspicion] = [:]
  var dissemination: Dissemination
  var stable: StableView
  /// When the digest of the member list last changed.
  var digestChangedAt: Instant

  // Local health and time.
  var health = LocalHealth()
  var roundTrips = RoundTrip()
  var time: StallClock
  var clock: Instant { time.clock }
  var now: Instant { time.now }

  // Operations in progress.
  var probes: ProbeTable
  var relays: [UInt32: Relay] = [:]
  var nextRelay: UInt32
  var hints = HintLimiter()
  var streams = StreamTable()
  var contacts = ContactList()
  /// When the first state sync finished.
  var joinedAt: Instant?
  var joinedThrough: Endpoint?
  var lastSyncAt: Instant?
  var ringChangedAt: Instant?
  var heartbeat = Heartbeat()
  var idConflict: IDConflict?
  var departure: Departure?
  var lastGossipAt: Instant?
  var hasUrgentUpdate = false

  // Tools and reusable buffers.
  var envelope: Envelope
  var random: Random
  var timers = Timers()
  var actions: [Action] = []
  var scratch = ByteBuffer()
  var picks: [[UInt8]] = []

  /// - Parameters:
  ///   - profile: The local member's profile. Its keys are replaced with those of `keyring`.
  ///   - generation: The greater of the stored generation plus one and the wall clock in milliseconds. The caller must
  ///     have persisted it.
  ///   - keyring: Nil disables encryption.
  ///   - label: The cluster's name. Packets with another label are rejected.
  ///   - peers: The configured and remembered addresses to join through.
  ///   - seed: The seed for all randomness. Use a different one for each start.
  ///   - session: The encryption session ID. It must never be reused with the same key.
  public init(
    _ configuration: SwimConfiguration, id: MemberID, profile: Profile, generation: UInt64,
    keyring: Keyring?, label: String, peers: [Endpoint], seed: UInt64, session: UInt64,
    at now: Instant, into actions: inout [Action]
  ) {
    self.configuration = configuration
    time = StallClock(at: now)
    digestChangedAt = now
    envelope = Envelope(keyring: keyring, label: label, session: session)
    random = Random(seed: seed)
    // Random initial sequence numbers keep recorded acks from an earlier run from matching new probes.
    probes = ProbeTable(after: UInt32(truncatingIfNeeded: random.next()))
    nextRelay = UInt32(truncatingIfNeeded: random.next()) & ~Relay.sequenceBit
    var profile = profile
    profile.keys = keyring?.ids ?? []
    let generation = min(generation, Codec.generationMax)
    let claim = Claim(generation: generation, incarnation: 0, status: .alive)
    memberList = MemberList(own: Member(id: id, claim: claim, profile: profile, since: now))
    dissemination = Dissemination(members: 1)
    let others = peers.filter { $0 != profile.endpoint }
    stable = StableView(isJoining: configuration.awaitsPeers || !others.isEmpty, at: now)

    guard begin(at: now, &actions) else { return }
    announceSelf()
    // A random offset keeps nodes that start together from probing at the same time.
    timers[.period] = now + .nanoseconds(Int64(random.below(Int(probePeriod.nanoseconds))))
    addContacts(others, areOriginal: true)
    end(&actions)
  }

  // MARK: - Inputs

  /// Handles a datagram, which may contain arbitrary bytes.
  public mutating func receive(
    _ bytes: ByteBufferView, from source: Endpoint, at now: Instant, into actions: inout [Action]
  ) {
    guard begin(at: now, &actions) else { return }
    receive(bytes, from: source)
    end(&actions)
  }

  public mutating func stream(
    _ event: StreamEvent, _ stream: StreamID, at now: Instant, into actions: inout [Action]
  ) {
    guard begin(at: now, &actions) else { return }
    handle(event, of: stream)
    end(&actions)
  }

  /// Reports evidence that a member may have failed.
  public mutating func hint(
    _ evidence: Evidence, about member: MemberID, at now: Instant, into actions: inout [Action]
  ) {
    guard begin(at: now, &actions) else { return }
    if has(.evidence), hints.admit(member, at: self.now, period: probePeriod) {
      probeUrgently(member)
    }
    end(&actions)
  }

  /// Reports an ICMP "port unreachable" for a datagram sent with `.sendAsking`. ICMP can be forged, so a refusal leads
  /// to at most a suspicion.
  public mutating func refused(
    by endpoint: Endpoint, at now: Instant, into actions: inout [Action]
  ) {
    guard begin(at: now, &actions) else { return }
    handleRefusal(ofDatagramsAt: endpoint)
    end(&actions)
  }

  /// Runs the timers that are due.
  public mutating func advance(to now: Instant, into actions: inout [Action]) {
    guard begin(at: now, &actions) else { return }
    while !isStopped, let alarm = timers.takeAlarm(at: self.now) { fire(alarm) }
    while !isStopped, let timeout = timers.takeTimeout(at: self.now) { fire(timeout) }
    end(&actions)
  }

  public mutating func perform(
    _ command: Command, at now: Instant, into actions: inout [Action]
  ) {
    guard begin(at: now, &actions) else { return }
    switch command {
    case .leave: leave()
    case .setMetadata(let metadata): updateProfile { $0.metadata = metadata }
    case .setKeyring(let keyring): rotate(to: keyring)
    case .join(let endpoints): addContacts(endpoints)
    }
    end(&actions)
  }

  // MARK: - Steps

  /// When to call `advance` next. It is in the past only if a timer is overdue.
  public var nextDeadline: Instant? { isStopped ? nil : timers.earliest.map { $0 + time.stalled } }

  private mutating func begin(at instant: Instant, _ actions: inout [Action]) -> Bool {
    guard !isStopped else { return false }
    swap(&self.actions, &actions)
    advanceClock(to: instant)
    return true
  }

  private mutating func end(_ actions: inout [Action]) {
    if !isStopped {
      gossipIfNew()
      if departure == nil { timers[.view] = stable.deadline }
      while let first = timers.first, isStale(first) { timers.dropFirst() }
      if timers.count > timersMax {
        var purged = timers
        purged.purge(where: isStale)
        timers = purged
      }
      if Invariants.isEnabled { checkInvariants() }
    }
    swap(&self.actions, &actions)
  }

  /// Above this count, stale timers are purged. Finished streams and probes leave their timers in the heap.
  private var timersMax: Int {
    1024 + 16 * (probes.count + relays.count + suspicions.count + streams.count)
  }

  private mutating func fire(_ alarm: Alarm) {
    switch alarm {
    case .period: beginPeriod()
    case .gossip: gossip()
    case .contacts: contactPeers()
    case .recheckJoin: recheckJoin()
    case .lifelines: adjustRing()
    case .heartbeatTimeout: probeSuccessor()
    case .sendHeartbeat: sendHeartbeat()
    case .view: publishView()
    case .idConflict: continueConflictCheck()
    case .leaving: continueDeparture()
    case .snapshot: persist()
    case .expiry: removeExpiredMembers()
    }
  }

  private mutating func fire(_ timeout: Timeout) {
    switch timeout {
    case .probe(let number): handleProbeTimer(number)
    case .relay(let number): handleRelayTimer(number)
    case .suspicion(let suspect): handleSuspicionTimer(of: suspect)
    case .stream(let stream): expire(stream)
    }
  }

  private func isStale(_ timeout: Timeout) -> Bool {
    switch timeout {
    case .probe(let number): probes[number] == nil
    case .relay(let number): relays[number] == nil
    case .suspicion(let suspect): suspicions[suspect] == nil
    case .stream(let stream): streams[stream] == nil
    }
  }

  private func checkInvariants() {
    precondition(
      claim.status == (departure == nil ? .alive : .left), "the local member is \(claim)")
    precondition(suspicions.count == memberList.count(.suspect), "a suspect has no suspicion")
    for suspect in suspicions.keys {
      precondition(memberList[suspect]?.status == .suspect, "\(suspect) is not suspect")
      precondition(
        departure != nil || timers.isScheduled(.suspicion(suspect)), "a suspicion has no timer")
    }
    for number in probes.numbers {
      guard let probe = probes[number], let target = memberList[probe.target], target.id != id,
        target.status.isPresent, target.claim.generation == probe.claim.generation
      else { preconditionFailure("probe \(number) has no valid target") }
      precondition(probes.number(for: target.id) == number, "\(target.id) has two probes")
      precondition(timers.isScheduled(.probe(number)), "a probe has no timer")
    }
    precondition(timers[.period] != nil, "the next probe period is not scheduled")
    precondition(relays.keys.allSatisfy { timers.isScheduled(.relay($0)) }, "a relay has no timer")
    for stream in streams.ids where streams[stream]?.dueAt != nil {
      precondition(timers.isScheduled(.stream(stream)), "stream \(stream) has no timer")
    }
    precondition(
      contacts.attemptCount == streams.ids(where: { $0.role == .contact }).count,
      "join attempts and their streams do not match")
    precondition(
      memberList.count <= MemberList.membersMax && dissemination.count <= Dissemination.entriesMax
        && probes.count <= ProbeTable.countMax && relays.count <= Relay.countMax
        && streams.acceptedCount <= Stream.acceptedMax, "a table exceeds its limit")
  }

  func has(_ mechanism: Mechanisms) -> Bool { configuration.mechanisms.contains(mechanism) }
}

// MARK: - Queries

extension Swim {
  public var id: MemberID { memberList.own.id }
  /// The local member's record.
  public var own: Member { memberList.own }
  public var claim: Claim { memberList.own.claim }
  /// All records, including dead and left members, starting with the local member.
  public var members: some Sequence<Member> { memberList.members }
  public var memberCount: Int { memberList.count }
  public func count(_ status: Status) -> Int { memberList.count(status) }
  /// Returns the record for `id`, which may be the local member, in O(1).
  public func member(_ id: MemberID) -> Member? { memberList[id] }
  /// The digest of all records. Nodes with equal records have equal hashes.
  public var viewHash: UInt64 { memberList.digest.hash }
  /// From 0 (healthy) to 8.
  public var localHealthScore: Int { health.score }
  /// The smoothed round-trip time of direct pings, or nil before the first ack.
  public var roundTrip: Duration? { roundTrips.estimate }
  public var queuedRumours: Int { dissemination.count }
  public var openStreams: Int { streams.count }
  public var openProbes: Int { probes.count }
  /// Lets tests check that the number of timers is bounded.
  package var timerCount: Int { timers.count }

  /// Preloads records without events or gossip and marks the node as joined. Only simulations use this.
  package mutating func adopt(_ rumours: [GossipUpdate], at time: Instant) {
    for update in rumours where memberList[update.id] == nil {
      guard let change = memberList.merge(update, at: time) else { continue }
      if change.after.status.isPresent {
        schedule.insert(update.id, in: memberList, random: &random)
      }
    }
    dissemination = Dissemination(members: memberList.presentCount)
    digestChangedAt = now
    joinedAt = now - Self.settledMin * 2
    stable.joined()
    ringChanged()
  }
}
