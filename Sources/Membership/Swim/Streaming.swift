// Opens, accepts and closes TCP streams, and dispatches their frames by the stream's role.
import NIOCore

extension Swim {
  /// Returns nil if too many streams are open.
  mutating func open(_ role: Stream.Role, to endpoint: Endpoint) -> StreamID? {
    guard role.isLifeline || streams.openedCount < Stream.openedMax else {
      counters.refused[.limit] += 1
      return nil
    }
    let id = streams.nextOpened()
    insert(
      Stream(
        endpoint: endpoint, role: role,
        seal: StreamEnvelope(number: id.rawValue, isOpener: true), isConnected: false,
        dueAt: now + Stream.timeout), as: id)
    actions.append(.openStream(id, to: endpoint))
    return id
  }

  private mutating func insert(_ stream: Stream, as id: StreamID) {
    streams.insert(stream, as: id)
    if let dueAt = stream.dueAt { timers.add(.stream(id), at: dueAt) }
  }

  mutating func close(_ id: StreamID) {
    guard streams.remove(id) != nil else { return }
    actions.append(.closeStream(id))
  }

  mutating func handle(_ event: StreamEvent, of id: StreamID) {
    switch event {
    case .accepted(let source): accept(id, from: source)
    case .connected: begin(id)
    case .frame(let bytes): receive(bytes, on: id)
    case .closed(let end):
      if let stream = streams.remove(id) { handleEnd(of: stream, end) }
    }
  }

  private mutating func accept(_ id: StreamID, from source: Endpoint) {
    guard streams.acceptedCount < Stream.acceptedMax, departure == nil else {
      counters.refused[.limit] += 1
      return actions.append(.closeStream(id))
    }
    insert(
      Stream(
        endpoint: source, role: .accepted,
        seal: StreamEnvelope(number: id.rawValue, isOpener: false), isConnected: true,
        dueAt: now + Stream.timeout), as: id)
  }

  /// Sends the first frame on a newly connected stream. That frame tells the peer the stream's purpose.
  private mutating func begin(_ id: StreamID) {
    guard let stream = streams[id], id.isOwn, !stream.isConnected else { return }
    streams.update(id) { $0.isConnected = true }
    switch stream.role {
    case .contact, .sync: sendOffer(on: id)
    case .ping(let number): pingByStream(probe: number, on: id)
    case .lifeline:
      streams.update(id) { $0.dueAt = nil }
      write(.hello(Hello(from: self.id, generation: claim.generation)), on: id)
    case .accepted, .answering, .held, .done: break
    }
  }

  private mutating func pingByStream(probe number: UInt32, on id: StreamID) {
    guard let probe = probes[number] else { return close(id) }
    let ping = Ping(
      sequence: ProbeTable.sequence(number, attempt: Probe.helpersAttempt), from: self.id,
      generation: claim.generation, target: probe.target,
      targetGeneration: probe.claim.generation, view: viewMark)
    write(.ping(ping), rumours: accusation(of: probe.target), on: id)
  }

  private mutating func receive(_ bytes: ByteBufferView, on id: StreamID) {
    counters.framesReceived += 1
    counters.frameBytesReceived += UInt64(bytes.count)
    let packet: Packet
    do {
      guard let body = try streams.open(bytes, on: id, by: &envelope) else { return }
      packet = try Codec.decode(body)
    } catch let error as OpenError {
      return reject(id, error.reason)
    } catch {
      return reject(id, .malformed)
    }
    counters.received[packet.message.kind] += 1
    handle(packet, on: id)
  }

  private mutating func reject(_ id: StreamID, _ reason: PacketRefusal) {
    counters.refused[reason] += 1
    guard let stream = streams[id] else { return }
    close(id)
    if id.isOwn { handleEnd(of: stream, .reset) }
  }

  private mutating func handle(_ packet: Packet, on id: StreamID) {
    guard let stream = streams[id] else { return }
    switch (stream.role, packet.message) {
    case (.accepted, .ping(let ping)):
      guard ping.target == self.id else { return reject(id, .unexpected) }
      let isSenderOutdated = merge(packet.rumours, from: nil)
      streams.update(id) { $0.role = .done }
      let ack = Ack(
        sequence: ping.sequence, from: self.id, generation: claim.generation, view: viewMark)
      write(.ack(ack), rumours: corrections(for: ping, isSenderOutdated: isSenderOutdated), on: id)
      syncIfDiverged(ping.view, of: ping.from)
    case (.accepted, .hello(let hello)): acceptLifeline(id, for: hello)
    case (.accepted, .offer(let offer)): respond(to: offer, packet.rumours, on: id)
    case (.answering, .rest(let rest)):
      _ = merge(packet.rumours, from: nil, inSync: true)
      guard rest.isLast else { return }
      close(id)
      markJoined(through: nil)
    case (.contact, .answer(let answer)), (.sync, .answer(let answer)):
      handle(answer, packet.rumours, on: id)
    case (.ping, .ack(let ack)):
      _ = merge(packet.rumours, from: nil)
      handle(ack, from: nil)
    case (.held, .bye):
      // The peer closes the stream next. The timeout covers a peer that fails before it does so.
      streams.update(id) {
        $0.role = .done
        $0.dueAt = now + Stream.timeout
      }
      timers.add(.stream(id), at: now + Stream.timeout)
    case (.held, .gossip), (.lifeline, .gossip):
      _ = merge(packet.rumours, from: nil)
    default: reject(id, .unexpected)
    }
  }

  /// Keeps one incoming monitoring connection per member. An older one must have broken without being noticed.
  private mutating func acceptLifeline(_ id: StreamID, for hello: Hello) {
    let older = streams.ids {
      if case .held(by: hello.from, _) = $0.role { true } else { false }
    }
    for id in older { close(id) }
    streams.update(id) { $0.role = .held(by: hello.from, generation: hello.generation) }
  }

  /// Closes a stream that has timed out. Only the monitoring connections of present members may stay open indefinitely.
  mutating func expire(_ id: StreamID) {
    guard let stream = streams[id], let dueAt = stream.dueAt else { return }
    guard dueAt <= now else { return timers.add(.stream(id), at: dueAt) }
    if case .held(let member, _) = stream.role, roster[member]?.status.isPresent == true {
      return streams.update(id) { $0.dueAt = nil }
    }
    close(id)
    if id.isOwn { handleEnd(of: stream, .timedOut) }
  }

  /// Handles a stream that failed or that the peer closed. The stream is already removed from the table.
  private mutating func handleEnd(of stream: Stream, _ end: StreamEnd) {
    switch stream.role {
    case .contact: contactFinished(stream.endpoint, succeeded: false)
    case .sync: counters.syncsFailed += 1
    case .ping(let number): handleEnd(end, ofStreamOf: number)
    case .lifeline(let member, let generation), .held(let member, let generation):
      handleLifelineEnd(of: member, generation, end, wasConnected: stream.isConnected)
    case .accepted, .answering, .done: break
    }
  }

  /// Closes the monitoring connections to and from a member that died or left.
  mutating func closeStreams(with member: MemberID) {
    for id in streams.ids(where: { $0.role.member == member }) { close(id) }
  }
}

// The state of the open TCP streams.

struct Stream: Sendable {
  enum Role: Hashable, Sendable {
    /// Outgoing, to join through a contact address.
    case contact
    /// Outgoing, for a state sync.
    case sync(with: MemberID)
    /// Outgoing, for a TCP ping.
    case ping(probe: UInt32)
    /// Outgoing: an idle monitoring connection, which closes when the member's process exits.
    case lifeline(to: MemberID, generation: UInt64)
    /// Incoming, before its first frame.
    case accepted
    /// Incoming: this node has responded to an offer and awaits the peer's records.
    case answering
    /// Incoming: a monitoring connection.
    case held(by: MemberID, generation: UInt64)
    /// The stream is finished and waits for the peer to close it.
    case done

    /// Whether this is a monitoring connection in either direction. These may be idle indefinitely.
    var isLifeline: Bool {
      switch self {
      case .lifeline, .held: true
      default: false
      }
    }

    /// The member at the other end of a monitoring connection.
    var member: MemberID? {
      switch self {
      case .lifeline(let member, _), .held(let member, _): member
      default: nil
      }
    }
  }

  /// The time limit for a request on a stream.
  static let timeout = Duration.seconds(10)
  /// The limit for incoming streams. It allows a hundred members to join through one node at the same time.
  static let acceptedMax = 512
  /// The limit for outgoing streams: one per probe, and some for joins. Monitoring connections may exceed it.
  static let openedMax = ProbeTable.countMax + 16

  let endpoint: Endpoint
  var role: Role
  var seal: StreamEnvelope
  var isConnected: Bool
  var dueAt: Instant?
  /// The claims that the peer has sent during a state sync.
  var peerClaims: [MemberID: Claim] = [:]
}

struct StreamTable: Sendable {
  private var streams: [StreamID: Stream] = [:]
  private(set) var ids: [StreamID] = []
  private var lastOpened: UInt64 = 0
  private(set) var acceptedCount = 0

  var count: Int { ids.count }
  var openedCount: Int { ids.count - acceptedCount }

  subscript(id: StreamID) -> Stream? { streams[id] }

  mutating func nextOpened() -> StreamID {
    lastOpened += 2
    return StreamID(lastOpened)
  }

  mutating func insert(_ stream: Stream, as id: StreamID) {
    if streams.updateValue(stream, forKey: id) == nil {
      ids.append(id)
      if !id.isOwn { acceptedCount += 1 }
    }
  }

  mutating func update(_ id: StreamID, _ change: (inout Stream) -> Void) {
    guard streams[id] != nil else { return }
    change(&streams[id]!)
  }

  mutating func remove(_ id: StreamID) -> Stream? {
    guard let stream = streams.removeValue(forKey: id) else { return nil }
    ids.removeAll { $0 == id }
    if !id.isOwn { acceptedCount -= 1 }
    return stream
  }

  mutating func seal(
    _ body: ByteBuffer, on id: StreamID, by envelope: inout Envelope
  ) -> ByteBuffer? {
    guard streams[id] != nil else { return nil }
    return envelope.seal(body, on: &streams[id]!.seal)
  }

  mutating func open(
    _ bytes: ByteBufferView, on id: StreamID, by envelope: inout Envelope
  ) throws(OpenError) -> ByteBufferView? {
    guard streams[id] != nil else { return nil }
    return try envelope.open(bytes, on: &streams[id]!.seal)
  }

  /// Returns the matching IDs in the order in which the streams were opened.
  func ids(where condition: (Stream) -> Bool) -> [StreamID] {
    ids.filter { condition(streams[$0]!) }
  }
}

// Syncs the member lists of two nodes (anti-entropy), on a join or when their digests keep differing.

extension Swim {
  /// Digests that differ and are unchanged for this long indicate a missed update rather than gossip in flight.
  static let settledMin = Duration.seconds(2)
  /// The minimum time between two syncs that this node starts.
  private static let syncIntervalMin = Duration.milliseconds(250)
  /// The bytes of updates per frame, which leaves space for the message and the envelope.
  private static let frameRumoursBytesMax = 60 * 1024

  /// Starts a sync if the peer's digest differs from the local one and both have been stable.
  mutating func syncIfDiverged(_ viewMark: ViewMark, of peer: MemberID) {
    guard viewMark.hash != roster.digest.hash, has(.antiEntropy), peer != id else { return }
    // A node that has just joined may have missed updates during its join, so it does not wait.
    let settledMin = hasJustJoined ? Duration.zero : Self.settledMin
    guard Duration.milliseconds(Int64(viewMark.settled) * 100) >= settledMin,
      now - digestChangedAt >= settledMin,
      lastSyncAt.map({ now - $0 >= settledMin }) ?? true,
      let member = roster[peer], member.status.isPresent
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
      from: id, generation: claim.generation, isJoin: isJoin, buckets: roster.digest.buckets)
    write(.offer(offer), rumours: [encoded(own)], on: stream)
  }

  mutating func respond(to offer: Offer, _ rumours: [Rumour], on stream: StreamID) {
    if offer.from == id, rumours.contains(own.rumour(at: clock)) {
      // The join addresses include this node's own address.
      counters.refused[.own] += 1
      return close(stream)
    }
    _ = merge(rumours, from: nil, inSync: true)
    var buckets = BucketSet(differing: offer.buckets, roster.digest.buckets)
    if let known = roster[offer.from], rumours.contains(where: { $0.isDuplicate(of: known) }) {
      // Digests omit addresses, so they cannot distinguish two processes with the same ID and generation.
      buckets.insert(ViewDigest.bucket(of: offer.from))
    }
    streams.update(stream) { $0.role = .answering }
    let records = records(in: buckets) { _ in true }
    for (index, part) in records.enumerated() {
      let answer = Answer(
        from: id, generation: claim.generation, differing: buckets,
        isLast: index == records.count - 1)
      write(.answer(answer), rumours: part, on: stream)
    }
  }

  mutating func handle(_ answer: Answer, _ rumours: [Rumour], on stream: StreamID) {
    _ = merge(rumours, from: nil, inSync: true)
    // Track only members that have a record, so that an endless response cannot exhaust memory.
    let claims = rumours.filter { roster[$0.id] != nil }
    streams.update(stream) { stream in
      for rumour in claims { stream.peerClaims[rumour.id] = rumour.claim }
    }
    guard answer.isLast, !isStopped, let sync = streams[stream] else { return }
    let rest = records(in: answer.differing) { member in
      sync.peerClaims[member.id].map { $0 < member.claim } ?? true
    }
    for (index, part) in rest.enumerated() {
      write(.rest(Rest(from: id, isLast: index == rest.count - 1)), rumours: part, on: stream)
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
    for member in roster.members
    where buckets.contains(ViewDigest.bucket(of: member.id)) && isWanted(member) {
      if !member.status.isPresent, clock - member.since >= Roster.memory { continue }
      let rumour = encoded(member)
      if bytes + rumour.count > Self.frameRumoursBytesMax {
        parts.append([])
        bytes = 0
      }
      parts[parts.count - 1].append(rumour)
      bytes += rumour.count
    }
    return parts
  }
}

// Keeps idle TCP connections (lifelines) to three ring successors. They close as soon as a process exits.

extension Swim {
  /// Debounces ring changes, because members often join and leave in groups.
  private static let ringDebounce = Duration.seconds(1)
  private static let ringDebounceMax = Duration.seconds(3)
  /// The delay before a failed connection attempt is retried.
  private static let retryDelay = Duration.seconds(5)

  mutating func ringChanged() {
    let first = ringChangedAt ?? now
    ringChangedAt = first
    timers[.lifelines] = min(now + Self.ringDebounce, max(now, first + Self.ringDebounceMax))
  }

  mutating func adjustRing() {
    ringChangedAt = nil
    updateHeartbeatPeers()
    adjustLifelines()
  }

  private mutating func adjustLifelines() {
    guard has(.lifelines), departure == nil else { return }
    var wanted = Successors.next(Successors.lifelines, among: roster)
    for id in streams.ids(where: { if case .lifeline = $0.role { true } else { false } }) {
      guard let stream = streams[id], case .lifeline(let member, let generation) = stream.role
      else { continue }
      let index = wanted.firstIndex {
        $0.id == member && $0.claim.generation == generation && $0.endpoint == stream.endpoint
      }
      if let index {
        wanted.remove(at: index)
      } else {
        if stream.isConnected { write(.bye, on: id) }
        close(id)
      }
    }
    for member in wanted {
      _ = open(
        .lifeline(to: member.id, generation: member.claim.generation), to: member.endpoint)
    }
  }

  /// Handles a monitoring connection, in either direction, that closed without a `bye`.
  mutating func handleLifelineEnd(
    of id: MemberID, _ generation: UInt64, _ end: StreamEnd, wasConnected: Bool
  ) {
    guard let member = roster[id], member.status.isPresent,
      member.claim.generation == generation
    else { return }
    counters.lifelinesLost += 1
    let isSilent = end == .timedOut || end == .unreachable
    if has(.lifelines) {
      timers.bringForward(
        .lifelines, to: now + (wasConnected ? Self.ringDebounce : Self.retryDelay))
    }
    if wasConnected || !isSilent { probeUrgently(id) }
  }
}
