// The membership state machine: its state, inputs, timers and invariants.
import NIOCore
import Wire

/// SWIM (Das, Gupta, Motivala, DSN 2002) with Lifeguard (Dadgar, Phillips, Currey, DSN 2018) and the additions in
/// docs/decisions/010-membership.md. It performs no I/O. Each input may append actions, which the caller runs in order.
///
/// There are two clocks. `clock` is the caller's time and is used in records. `now` excludes the time in which the
/// process was stalled (`Stalls.swift`) and is used for all timeouts.
public struct Swim: Sendable {
  public let configuration: SwimConfiguration
  public internal(set) var counters = SwimCounters()
  /// Whether the node has left or was superseded. A stopped node ignores all inputs.
  public internal(set) var isStopped = false
  /// The most recently published view, or nil before the first.
  public internal(set) var view: View?

  // Membership state.
  var roster: Roster
  var schedule = ProbeSchedule()
  var suspicions: [MemberID: Suspicion] = [:]
  var dissemination: Dissemination
  var stable: StableView
  /// When the digest of the member list last changed.
  var digestChangedAt: Instant

  // Local health and time.
  var health = LocalHealth()
  var roundTrips = RoundTrip()
  var clock: Instant
  var now: Instant
  /// The total duration of all stalls.
  var stalled = Duration.zero
  /// After a stall, the node raises no suspicions until this time.
  var mutedUntil: Instant

  // Operations in progress.
  var probes: ProbeTable
  var relays: [UInt32: Relay] = [:]
  var nextRelay: UInt32
  var hints: [Hint] = []
  var streams = StreamTable()
  var contacts: [Contact] = []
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
  let startedAt: Instant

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
    clock = now
    self.now = now
    startedAt = now
    mutedUntil = now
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
    roster = Roster(own: Member(id: id, claim: claim, profile: profile, since: now))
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
    if has(.evidence), isFirstHint(about: member) { probeUrgently(member) }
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
  public var nextDeadline: Instant? { isStopped ? nil : timers.earliest.map { $0 + stalled } }

  private mutating func begin(at time: Instant, _ actions: inout [Action]) -> Bool {
    guard !isStopped else { return false }
    swap(&self.actions, &actions)
    let last = now
    clock = max(clock, time)
    now = clock - stalled
    detectStall(since: last)
    return true
  }

  private mutating func end(_ actions: inout [Action]) {
    if !isStopped {
      gossipIfNew()
      if departure == nil { timers[.view] = stable.deadline }
      while let first = timers.first, isStale(first) { timers.dropFirst() }
      if timers.count > timersMax { timers.keep(timers.wakes.map { !isStale($0) }) }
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

  func has(_ mechanism: Mechanisms) -> Bool { configuration.mechanisms.contains(mechanism) }
}

// MARK: - Queries

extension Swim {
  public var id: MemberID { roster.own.id }
  /// The local member's record.
  public var own: Member { roster.own }
  public var claim: Claim { roster.own.claim }
  /// All records, including dead and left members, starting with the local member.
  public var members: some Sequence<Member> { roster.members }
  public var memberCount: Int { roster.count }
  public func count(_ status: Status) -> Int { roster.count(status) }
  /// Returns the record for `id`, which may be the local member, in O(1).
  public func member(_ id: MemberID) -> Member? { roster[id] }
  /// The digest of all records. Nodes with equal records have equal hashes.
  public var viewHash: UInt64 { roster.digest.hash }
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
  package mutating func adopt(_ rumours: [Rumour], at time: Instant) {
    for rumour in rumours where roster[rumour.id] == nil {
      guard let change = roster.merge(rumour, at: time) else { continue }
      if change.after.status.isPresent {
        schedule.insert(rumour.id, in: roster, random: &random)
      }
    }
    dissemination = Dissemination(members: roster.presentCount)
    digestChangedAt = now
    joinedAt = now - Self.settledMin * 2
    stable.joined()
    ringChanged()
  }
}

// Merges gossip updates into the member list and applies the effects of each change.

extension Swim {
  /// - Parameters:
  ///   - inSync: Whether the update arrived in a state sync, in which case it may be old.
  ///   - isFirstHand: Whether the member sent the update about itself.
  mutating func merge(_ rumour: Rumour, inSync: Bool = false, isFirstHand: Bool = false) {
    let known = roster[rumour.id]
    if inSync, rumour.claim.status == .dead, let known, known.status == .alive,
      known.claim == rumour.claim.with(.alive)
    {
      // After a partition heals, each side considers the other dead. Instead of accepting that, notify the member so
      // that it can refute, and probe it. If it has really failed, it becomes suspect and the next sync is accepted.
      notify(known, of: rumour)
      return probeUrgently(known.id)
    }
    let refusedBefore = roster.refusedCount
    if let change = roster.merge(rumour, at: clock) {
      // The cluster already knows the records that a joiner receives. `recheckJoin` covers simultaneous joins.
      apply(change, rumour, shouldGossip: !inSync || joinedAt != nil || !has(.antiEntropy))
      syncIfReturned(change, isFirstHand: isFirstHand)
    } else if roster.refusedCount != refusedBefore {
      counters.refused[.limit] += 1
    } else if rumour.claim.status == .suspect, rumour.claim == known?.claim {
      confirm(rumour)
    }
  }

  /// - Parameters:
  ///   - silentSince: When the member stopped responding, if this node is the accuser.
  ///   - shouldGossip: Whether to queue the update for other members.
  mutating func apply(
    _ change: Roster.Change, _ rumour: Rumour, silentSince: Instant? = nil,
    shouldGossip: Bool = true
  ) {
    let (before, after) = (change.before, change.after)
    let wasPresent = before?.status.isPresent ?? false
    let isPresent = after.status.isPresent
    let isNewGeneration = before?.claim.generation != after.claim.generation
    digestChangedAt = now

    if isPresent != wasPresent {
      if isPresent {
        schedule.insert(after.id, in: roster, random: &random)
      } else {
        schedule.remove(after.id, in: roster)
      }
      dissemination.setLimit(members: roster.presentCount)
    }
    if !isPresent, timers[.expiry] == nil { timers[.expiry] = now + Self.expiryInterval }
    if isPresent != wasPresent || isNewGeneration || before?.endpoint != after.endpoint {
      if wasPresent || isPresent { ringChanged() }
      timers.bringForward(.snapshot, to: now + Self.snapshotDelay)
    }
    if isPresent != wasPresent || isPresent && isNewGeneration { stable.changed(at: now) }

    emit(change, accuser: rumour.accuser)
    endProbe(outdatedBy: after)
    if shouldGossip { dissemination.enqueue(rumour, encoded: Codec.encode(rumour)) }
    if after.status == .suspect {
      suspect(after, rumour, silentSince: silentSince ?? silenceBegan(rumour))
    } else {
      suspicions[after.id] = nil
    }
    stable.suspects(count: roster.count(.suspect))
    if !isPresent { closeStreams(with: after.id) }
    if after.status == .dead, wasPresent { hasUrgentUpdate = true }
  }

  /// Syncs with a member that was considered dead, because both sides may have missed other updates. A node syncs if it
  /// heard from the member directly. About three of the other nodes do so as well.
  private mutating func syncIfReturned(_ change: Roster.Change, isFirstHand: Bool) {
    guard let before = change.before, !before.status.isPresent, change.after.status.isPresent,
      before.claim.generation == change.after.claim.generation,
      isFirstHand || random.below(max(1, roster.presentCount)) < 3
    else { return }
    startSync(with: change.after)
  }

  /// Emits events in the order that `Event` documents, even if this node missed intermediate states.
  private mutating func emit(_ change: Roster.Change, accuser: MemberID?) {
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

// Handles incoming datagrams: first their gossip updates, then their message.

extension Swim {
  mutating func receive(_ bytes: ByteBufferView, from source: Endpoint) {
    counters.datagramsReceived += 1
    counters.datagramBytesReceived += UInt64(bytes.count)
    let packet: Packet
    do {
      packet = try Codec.decode(envelope.open(bytes))
    } catch let error as OpenError {
      counters.refused[error.reason] += 1
      return
    } catch {
      counters.refused[.malformed] += 1
      return
    }
    counters.received[packet.message.kind] += 1
    if let sender = packet.message.sender { recordPacket(from: sender) }
    let isTrusted = isTrusted(source)
    let isSenderOutdated = merge(
      packet.rumours, from: source, sender: packet.message.sender)
    guard !isStopped else { return }

    switch packet.message {
    case .ping(let ping):
      acknowledge(
        ping, from: source, bytesMax: isTrusted ? Codec.datagramBytesMax : bytes.count,
        isTrusted: isTrusted, isSenderOutdated: isSenderOutdated)
    case .ack(let ack):
      handle(ack, from: source)
      if isSenderOutdated, isTrusted, !isStopped {
        sendCorrections(ack.from, at: source, isSenderOutdated: true)
      }
    case .pingRequest(let request):
      guard isTrusted else { return counters.refused[.unexpected] += 1 }
      relay(request, from: source)
      sendCorrections(request.from, at: source, isSenderOutdated: isSenderOutdated)
    case .nack(let nack): handle(nack)
    case .gossip(let gossip):
      if isTrusted { sendCorrections(gossip.from, at: source, isSenderOutdated: isSenderOutdated) }
    case .hello, .bye, .offer, .answer, .rest: counters.refused[.unexpected] += 1
    }
  }

  /// - Parameters:
  ///   - source: The source address of a datagram, or nil for a stream.
  ///   - sender: The sending member, if known.
  /// - Returns: Whether the sender has an outdated record of this node.
  mutating func merge(
    _ rumours: [Rumour], from source: Endpoint?, sender: MemberID? = nil, inSync: Bool = false
  ) -> Bool {
    var isSenderOutdated = false
    for rumour in rumours where !isStopped {
      counters.rumoursReceived += 1
      if rumour.id == id {
        if handleOwnRumour(rumour, from: source) { isSenderOutdated = true }
      } else {
        merge(rumour, inSync: inSync, isFirstHand: rumour.id == sender)
      }
    }
    return isSenderOutdated
  }

  /// Acknowledges a ping for this node. A ping for another ID was meant for a previous user of this address.
  private mutating func acknowledge(
    _ ping: Ping, from source: Endpoint, bytesMax: Int, isTrusted: Bool, isSenderOutdated: Bool
  ) {
    guard ping.target == id else { return counters.refused[.unexpected] += 1 }
    let ack = Ack(
      sequence: ping.sequence, from: id, generation: claim.generation, view: viewMark)
    sendDatagram(
      .ack(ack), to: source, for: ping.from,
      first: corrections(for: ping, isSenderOutdated: isSenderOutdated),
      bytesMax: bytesMax, includesGossip: isTrusted)
    syncIfDiverged(ping.view, of: ping.from)
  }

  /// Returns the records that the sender of a ping needs: this node's record if the sender's copy is outdated, and the
  /// sender's own record if it is not considered alive.
  func corrections(for ping: Ping, isSenderOutdated: Bool) -> [[UInt8]] {
    var corrections: [[UInt8]] = []
    if isSenderOutdated || ping.targetGeneration != 0 && ping.targetGeneration < claim.generation {
      corrections.append(encoded(own))
    }
    if let sender = roster[ping.from], ping.from != id, sender.status != .alive,
      sender.claim.generation == ping.generation, has(.buddy) || sender.status != .suspect
    {
      corrections.append(encoded(sender))
    }
    return corrections
  }

  /// Sends this node's record to a sender that missed a refutation. A sender that is considered dead or left also gets
  /// its own record, so that it can refute.
  private mutating func sendCorrections(
    _ sender: MemberID, at source: Endpoint, isSenderOutdated: Bool
  ) {
    var corrections: [[UInt8]] = []
    if isSenderOutdated { corrections.append(encoded(own)) }
    if let member = roster[sender], sender != id, !member.status.isPresent {
      corrections.append(encoded(member))
    }
    guard !corrections.isEmpty else { return }
    sendDatagram(.gossip(Gossip(from: id)), to: source, for: sender, first: corrections)
  }
}

// Builds outgoing packets from a message and the gossip updates that fit, and seals them.

extension Swim {
  /// Sends a datagram.
  /// - Parameters:
  ///   - receiver: The member at `endpoint`, if known. Queued updates about it get priority.
  ///   - first: Updates to include before the queued ones.
  ///   - bytesMax: The size limit of the datagram. Nothing is sent if the message alone exceeds it.
  ///   - includesGossip: Whether to piggyback queued updates.
  ///   - detectsRefusal: Whether to send from a connected socket, which receives ICMP errors.
  mutating func sendDatagram(
    _ message: Message, to endpoint: Endpoint, for receiver: MemberID?, first: [[UInt8]] = [],
    bytesMax: Int = Codec.datagramBytesMax, includesGossip: Bool = true,
    detectsRefusal: Bool = false
  ) {
    scratch.clear()
    Codec.encode(message, into: &scratch)
    let overhead = Codec.datagramBytesMax - envelope.datagramBodyBytesMax
    var capacity = min(bytesMax, Codec.datagramBytesMax) - overhead - scratch.readableBytes
    guard capacity >= 0 else { return counters.refused[.unexpected] += 1 }
    for rumour in first where rumour.count <= capacity {
      scratch.writeBytes(rumour)
      capacity -= rumour.count
      counters.rumoursSent += 1
    }
    if includesGossip, capacity > 0, !dissemination.isEmpty {
      picks.removeAll(keepingCapacity: true)
      dissemination.select(bytesMax: capacity, for: has(.buddy) ? receiver : nil, into: &picks)
      for rumour in picks where !first.contains(rumour) {
        scratch.writeBytes(rumour)
        counters.rumoursSent += 1
      }
    }
    if let receiver { recordPacketSent(to: receiver) }
    let datagram = envelope.seal(scratch)
    counters.sent[message.kind] += 1
    counters.datagramsSent += 1
    counters.datagramBytesSent += UInt64(datagram.readableBytes)
    actions.append(
      detectsRefusal ? .sendAsking(datagram, to: endpoint) : .send(datagram, to: endpoint))
  }

  /// Writes one frame. Does nothing if the stream is closed.
  mutating func write(_ message: Message, rumours: [[UInt8]] = [], on stream: StreamID) {
    scratch.clear()
    Codec.encode(message, rumours: rumours, into: &scratch)
    guard let frame = streams.seal(scratch, on: stream, by: &envelope) else { return }
    counters.sent[message.kind] += 1
    counters.rumoursSent += UInt64(rumours.count)
    counters.framesSent += 1
    counters.frameBytesSent += UInt64(frame.readableBytes)
    actions.append(.write(stream, frame))
  }

  /// Encodes a member's record as an update. The update for a suspect includes its first accuser.
  func encoded(_ member: Member) -> [UInt8] {
    if let suspicion = suspicions[member.id], let accuser = suspicion.accusers.first {
      return Codec.encode(
        member.suspicion(by: accuser, isRefused: suspicion.isRefusedByTwo))
    }
    return Codec.encode(member.rumour(at: clock))
  }

  /// The digest of the member list and its age, which every ping and ack carries.
  var viewMark: ViewMark {
    let tenths = (now - digestChangedAt).nanoseconds / 100_000_000
    return ViewMark(hash: roster.digest.hash, settled: UInt8(clamping: tenths))
  }

  /// Whether packets are authenticated, so that only members can send valid ones.
  var isSealed: Bool { envelope.keyring != nil }

  /// Without encryption, source addresses can be forged. Responses to untrusted sources must be no larger than the
  /// request, to prevent amplification attacks.
  func isTrusted(_ source: Endpoint) -> Bool { isSealed || roster.member(at: source) != nil }
}

extension Message {
  /// The sender that a datagram names. For a relayed ack, this is the probe's target.
  var sender: MemberID? {
    switch self {
    case .ping(let ping): ping.from
    case .ack(let ack): ack.from
    case .pingRequest(let request): request.from
    case .nack(let nack): nack.from
    case .gossip(let gossip): gossip.from
    case .hello, .bye, .offer, .answer, .rest: nil
    }
  }
}

// Spreads updates to random members (SWIM §4.1). Rounds run only while the queue is not empty.

extension Swim {
  /// Failover waits for a death to be known everywhere. With this fanout it reaches a hundred members in three rounds.
  private static let urgentFanout = 8
  /// A short delay that combines simultaneous deaths into one round.
  private static let urgentInterval = Duration.milliseconds(20)

  private var hasPeers: Bool { !roster.others(.present).isEmpty }

  /// Starts a round immediately if the last one is long enough ago, and otherwise schedules it.
  mutating func gossipIfNew() {
    guard timers[.gossip] == nil || hasUrgentUpdate, !dissemination.isEmpty, hasPeers
    else { return }
    let pause = hasUrgentUpdate ? Self.urgentInterval : configuration.gossipInterval
    let next = lastGossipAt.map { $0 + pause } ?? now
    if next <= now {
      gossip()
    } else {
      timers[.gossip] = next
    }
  }

  mutating func gossip() {
    guard !dissemination.isEmpty, hasPeers else { return }
    lastGossipAt = now
    let fanout = hasUrgentUpdate ? Self.urgentFanout : configuration.gossipFanout
    hasUrgentUpdate = false
    let recipients = roster.draw(
      max(fanout, configuration.gossipFanout), from: .present, random: &random)
    for recipient in recipients where !dissemination.isEmpty {
      sendDatagram(.gossip(Gossip(from: id)), to: recipient.endpoint, for: recipient.id)
    }
    if !dissemination.isEmpty { timers[.gossip] = now + configuration.gossipInterval }
  }
}

// MARK: - Profile changes

extension Swim {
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

// Publishes stable views, and persists the snapshot that the node needs after a restart.

extension Swim {
  /// Combines the many changes of a join into one write.
  static let snapshotDelay = Duration.seconds(2)
  /// Members that died or left more recently than this are saved too, because they may be back when this node restarts.
  private static let departedPeerAgeMax = Duration.seconds(3600)

  mutating func publishView() {
    guard departure == nil else { return }
    let present = roster.members.lazy.filter { $0.status.isPresent }
    let members = present.map { (id: $0.id, generation: $0.claim.generation) }
    guard let view = stable.publish(members, at: now) else { return }
    self.view = view
    emit(.view(view))
  }

  /// Requests a snapshot. Present members have priority if there are more than `Snapshot.peersMax`.
  mutating func persist() {
    timers[.snapshot] = nil
    var peers: [Snapshot.Peer] = []
    for kind in [Roster.Kind.present, .dead, .left] {
      for member in roster.others(kind) where peers.count < Snapshot.peersMax {
        if kind != .present, clock - member.since > Self.departedPeerAgeMax { continue }
        peers.append(Snapshot.Peer(id: member.id, endpoint: member.endpoint))
      }
    }
    peers.sort { $0.id < $1.id }
    actions.append(
      .persist(
        Snapshot(generation: claim.generation, peers: peers, keys: own.profile.keys)))
  }
}

// Detects pauses of the local process, so that it does not mistake them for failures of other members.

extension Swim {
  /// A timer that is later than this indicates a stall. On an idle machine, timers are a few milliseconds late.
  private static let lateness = Duration.milliseconds(100)
  /// After a longer stall, other members may have declared this node dead.
  private static let longPause = Duration.seconds(2)

  /// After a stall, shifts all deadlines, worsens the health score and suppresses accusations for one period.
  ///
  /// - Parameter last: The time of the previous step. Lateness is measured from no earlier than this, because an input
  ///   can move a deadline into the past, for example by confirming a suspicion.
  mutating func detectStall(since last: Instant) {
    guard has(.stallShift), let expected = timers.earliest.map({ max($0, last) }),
      now - expected > Self.lateness
    else { return }
    let lost = now - expected
    stalled += lost
    now = expected
    counters.stalls += 1
    health.note(.stalled)
    mutedUntil = now + probePeriod
    guard lost > Self.longPause, departure == nil else { return }
    for member in roster.draw(3, from: .present, random: &random) { sendUntrackedPing(member) }
  }
}
