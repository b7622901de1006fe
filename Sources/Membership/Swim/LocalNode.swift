// The state that all parts of the protocol share, and their output: packets, streams and events.
import NIOCore
import Wire

/// Each part of `Swim` receives this value `inout`, so that all actions and random draws happen in one order.
struct LocalNode: Sendable {
  /// Members that died or left more recently than this are saved too, because they may be back when this node restarts.
  private static let departedPeerAgeMax = Duration.seconds(3600)

  let configuration: SwimConfiguration
  var memberList: MemberList
  /// When the digest of the member list last changed.
  var digestChangedAt: Instant
  var stable: StableView
  var time: StallClock
  var envelope: Envelope
  var probeNumbers: ProbeNumbers
  var random: Random
  var suspicions: [MemberID: Suspicion] = [:]
  var dissemination = Dissemination(members: 1)
  var health = LocalHealth()
  var streams = StreamTable()
  var timers = Timers()
  var counters = SwimCounters()
  var actions: [Action] = []
  /// The member that receives this node's heartbeats.
  var predecessor: Member?
  var isLeaving = false
  var isStopped = false
  /// Reusable buffers for building a packet.
  var scratch = ByteBuffer()
  var picks: [[UInt8]] = []

  var own: Member { memberList.own }
  var id: MemberID { memberList.own.id }
  var claim: Claim { memberList.own.claim }
  var clock: Instant { time.clock }
  var now: Instant { time.now }
  var probePeriod: Duration { configuration.probePeriod }
  /// Scales timeouts and the probe period, so that an unhealthy node waits longer and probes less often.
  var timeoutMultiplier: Int { has(.localHealth) ? health.multiplier : 1 }

  func has(_ mechanism: Mechanisms) -> Bool { configuration.mechanisms.contains(mechanism) }

  // MARK: - Datagrams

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
    for update in first where update.count <= capacity {
      scratch.writeBytes(update)
      capacity -= update.count
      counters.rumoursSent += 1
    }
    if includesGossip, capacity > 0, !dissemination.isEmpty {
      picks.removeAll(keepingCapacity: true)
      dissemination.select(bytesMax: capacity, for: has(.buddy) ? receiver : nil, into: &picks)
      for update in picks where !first.contains(update) {
        scratch.writeBytes(update)
        counters.rumoursSent += 1
      }
    }
    // Any datagram to the predecessor counts as a heartbeat.
    if let receiver, receiver == predecessor?.id, timers[.sendHeartbeat] != nil {
      timers[.sendHeartbeat] = now + SilenceDetector.heartbeatInterval
    }
    let datagram = envelope.seal(scratch)
    counters.sent[message.kind] += 1
    counters.datagramsSent += 1
    counters.datagramBytesSent += UInt64(datagram.readableBytes)
    actions.append(
      detectsRefusal ? .sendAsking(datagram, to: endpoint) : .send(datagram, to: endpoint))
  }

  /// Sends a packet that carries only updates.
  mutating func sendGossip(to member: Member, first: [[UInt8]] = []) {
    sendDatagram(.gossip(Gossip(from: id)), to: member.endpoint, for: member.id, first: first)
  }

  func makePing(_ sequence: UInt32, to target: MemberID, generation: UInt64) -> Ping {
    Ping(
      sequence: sequence, from: id, generation: claim.generation, target: target,
      targetGeneration: generation, view: viewMark)
  }

  func makeAck(for ping: Ping) -> Ack {
    Ack(sequence: ping.sequence, from: id, generation: claim.generation, view: viewMark)
  }

  /// Sends a ping outside any probe. Only the digest and the updates in its ack matter.
  mutating func sendUntrackedPing(_ member: Member, first: [[UInt8]] = []) {
    let ping = makePing(
      probeNumbers.nextSequence(), to: member.id, generation: member.claim.generation)
    sendDatagram(.ping(ping), to: member.endpoint, for: member.id, first: first)
  }

  /// Encodes a member's record as an update. The update for a suspect includes its first accuser.
  func encoded(_ member: Member) -> [UInt8] {
    if let suspicion = suspicions[member.id], let accuser = suspicion.accusers.first {
      return Codec.encode(member.suspicion(by: accuser, isRefused: suspicion.isRefusedByTwo))
    }
    return Codec.encode(member.rumour(at: clock))
  }

  /// Returns the suspicion about `target`, if any. Every ping includes it so that the target can refute (Lifeguard
  /// §IV-C).
  func accusation(of target: MemberID) -> [[UInt8]] {
    guard has(.buddy), let member = memberList[target], member.status == .suspect else { return [] }
    return [encoded(member)]
  }

  /// The digest of the member list and its age, which every ping and ack carries.
  var viewMark: ViewMark {
    let tenths = (now - digestChangedAt).nanoseconds / 100_000_000
    return ViewMark(hash: memberList.digest.hash, settled: UInt8(clamping: tenths))
  }

  /// Whether packets are authenticated, so that only members can send valid ones.
  var isSealed: Bool { envelope.keyring != nil }

  /// Without encryption, source addresses can be forged. Responses to untrusted sources must be no larger than the
  /// request, to prevent amplification attacks.
  func isTrusted(_ source: Endpoint) -> Bool { isSealed || memberList.member(at: source) != nil }

  // MARK: - Streams

  /// Returns nil if too many streams are open.
  mutating func open(_ role: SyncStream.Role, to endpoint: Endpoint) -> StreamID? {
    guard role.isLifeline || streams.openedCount < SyncStream.openedMax else {
      counters.refused[.limit] += 1
      return nil
    }
    let id = streams.nextOpened()
    insert(id, role, at: endpoint, isOpener: true)
    actions.append(.openStream(id, to: endpoint))
    return id
  }

  mutating func accept(_ id: StreamID, from source: Endpoint) {
    guard streams.acceptedCount < SyncStream.acceptedMax, !isLeaving else {
      counters.refused[.limit] += 1
      return actions.append(.closeStream(id))
    }
    insert(id, .accepted, at: source, isOpener: false)
  }

  private mutating func insert(
    _ id: StreamID, _ role: SyncStream.Role, at peer: Endpoint, isOpener: Bool
  ) {
    let seal = StreamEnvelope(number: id.rawValue, isOpener: isOpener)
    let dueAt = now + SyncStream.timeout
    streams.insert(
      SyncStream(endpoint: peer, role: role, seal: seal, isConnected: !isOpener, dueAt: dueAt),
      as: id)
    timers.add(.stream(id), at: dueAt)
  }

  mutating func close(_ id: StreamID) {
    if streams.remove(id) != nil { actions.append(.closeStream(id)) }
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

  // MARK: - The local record and events

  /// Changes the local member's record and gossips it.
  mutating func setOwn(_ change: (inout Member) -> Void) {
    var own = own
    change(&own)
    memberList.updateOwn(own)
    digestChangedAt = now
    announceSelf()
  }

  mutating func announceSelf() { gossip(own.rumour(at: clock)) }

  /// Queues an update for other members.
  mutating func gossip(_ update: GossipUpdate) {
    dissemination.enqueue(update, encoded: Codec.encode(update))
  }

  mutating func emit(_ event: Event) {
    counters.events[event.kind] += 1
    actions.append(.emit(event))
  }

  /// Requests a snapshot. Present members have priority if there are more than `Snapshot.peersMax`.
  mutating func persist() {
    timers[.snapshot] = nil
    var peers: [Snapshot.Peer] = []
    for kind in [MemberList.Kind.present, .dead, .left] {
      for member in memberList.others(kind) where peers.count < Snapshot.peersMax {
        if kind != .present, clock - member.since > Self.departedPeerAgeMax { continue }
        peers.append(Snapshot.Peer(id: member.id, endpoint: member.endpoint))
      }
    }
    peers.sort { $0.id < $1.id }
    let snapshot = Snapshot(generation: claim.generation, peers: peers, keys: own.profile.keys)
    actions.append(.persist(snapshot))
  }

  mutating func stop(_ reason: StopReason) {
    for id in streams.ids { close(id) }
    actions.append(.stop(reason))
    isStopped = true
  }
}
