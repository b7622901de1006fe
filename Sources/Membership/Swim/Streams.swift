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
      streams.update(id) { [now] in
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
    if case .held(let member, _) = stream.role, memberList[member]?.status.isPresent == true {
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
