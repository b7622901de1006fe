// Handles the events of TCP streams, and dispatches their frames by the stream's role.
import NIOCore

extension Swim {
  mutating func handle(_ event: StreamEvent, of id: StreamID) {
    switch event {
    case .accepted(let source): node.accept(id, from: source)
    case .connected: begin(id)
    case .frame(let bytes): receive(bytes, on: id)
    case .closed(let end):
      if let stream = node.streams.remove(id) { handleEnd(of: stream, end) }
    }
  }

  /// Sends the first frame on a newly connected stream. That frame tells the peer the stream's purpose.
  private mutating func begin(_ id: StreamID) {
    guard let stream = node.streams[id], id.isOwn, !stream.isConnected else { return }
    node.streams.update(id) { $0.isConnected = true }
    switch stream.role {
    case .contact, .sync: sync.sendOffer(on: id, &node)
    case .ping(let number): prober.pingByStream(probe: number, on: id, &node)
    case .lifeline:
      node.streams.update(id) { $0.dueAt = nil }
      node.write(.hello(Hello(from: self.id, generation: claim.generation)), on: id)
    case .accepted, .answering, .held, .done: break
    }
  }

  private mutating func receive(_ bytes: ByteBufferView, on id: StreamID) {
    node.counters.framesReceived += 1
    node.counters.frameBytesReceived += UInt64(bytes.count)
    let packet: Packet
    do {
      guard let body = try node.streams.open(bytes, on: id, by: &node.envelope) else { return }
      packet = try Codec.decode(body)
    } catch {
      return reject(id, (error as? OpenError)?.reason ?? .malformed)
    }
    node.counters.received[packet.message.kind] += 1
    handle(packet, on: id)
  }

  private mutating func reject(_ id: StreamID, _ reason: PacketRefusal) {
    node.counters.refused[reason] += 1
    guard let stream = node.streams[id] else { return }
    node.close(id)
    if id.isOwn { handleEnd(of: stream, .reset) }
  }

  private mutating func handle(_ packet: Packet, on id: StreamID) {
    guard let stream = node.streams[id] else { return }
    switch (stream.role, packet.message) {
    case (.accepted, .ping(let ping)):
      guard ping.target == self.id else { return reject(id, .unexpected) }
      let isSenderOutdated = merge(packet.rumours, from: nil)
      node.streams.update(id) { $0.role = .done }
      let records = corrections(for: ping, isSenderOutdated: isSenderOutdated)
      node.write(.ack(node.makeAck(for: ping)), rumours: records, on: id)
      sync.syncIfDiverged(ping.view, of: ping.from, joiner, &node)
    case (.accepted, .hello(let hello)): acceptLifeline(id, for: hello)
    case (.accepted, .offer(let offer)):
      if offer.from == self.id, packet.rumours.contains(own.rumour(at: node.clock)) {
        // The join addresses include this node's own address.
        return reject(id, .own)
      }
      _ = merge(packet.rumours, from: nil, inSync: true)
      sync.respond(to: offer, packet.rumours, on: id, &node)
    case (.answering, .rest(let rest)):
      _ = merge(packet.rumours, from: nil, inSync: true)
      guard rest.isLast else { return }
      node.close(id)
      joiner.markJoined(through: nil, &node)
    case (.contact, .answer(let answer)), (.sync, .answer(let answer)):
      _ = merge(packet.rumours, from: nil, inSync: true)
      sync.handle(answer, packet.rumours, on: id, &joiner, &node)
    case (.ping, .ack(let ack)):
      _ = merge(packet.rumours, from: nil)
      handle(ack, from: nil)
    case (.held, .bye):
      // The peer closes the stream next. The timeout covers a peer that fails before it does so.
      let dueAt = node.now + SyncStream.timeout
      node.streams.update(id) { ($0.role, $0.dueAt) = (.done, dueAt) }
      node.timers.add(.stream(id), at: dueAt)
    case (.held, .gossip), (.lifeline, .gossip): _ = merge(packet.rumours, from: nil)
    default: reject(id, .unexpected)
    }
  }

  /// Keeps one incoming monitoring connection per member. An older one must have broken without being noticed.
  private mutating func acceptLifeline(_ id: StreamID, for hello: Hello) {
    let older = node.streams.ids {
      if case .held(by: hello.from, _) = $0.role { true } else { false }
    }
    for id in older { node.close(id) }
    node.streams.update(id) { $0.role = .held(by: hello.from, generation: hello.generation) }
  }

  /// Closes a stream that has timed out. Only the monitoring connections of present members may stay open indefinitely.
  mutating func expire(_ id: StreamID) {
    guard let stream = node.streams[id], let dueAt = stream.dueAt else { return }
    guard dueAt <= node.now else { return node.timers.add(.stream(id), at: dueAt) }
    if case .held(let member, _) = stream.role, node.memberList[member]?.status.isPresent == true {
      return node.streams.update(id) { $0.dueAt = nil }
    }
    node.close(id)
    if id.isOwn { handleEnd(of: stream, .timedOut) }
  }

  /// Handles a stream that failed or that the peer closed. The stream is already removed from the table.
  private mutating func handleEnd(of stream: SyncStream, _ end: StreamEnd) {
    switch stream.role {
    case .contact: joiner.contactFinished(stream.endpoint, succeeded: false, &node)
    case .sync: node.counters.syncsFailed += 1
    case .ping(let number): accuse(prober.handleEnd(end, ofStreamOf: number, &node))
    case .lifeline(let member, let generation), .held(let member, let generation):
      let isSuspicious = ring.handleLifelineEnd(
        of: member, generation, end, wasConnected: stream.isConnected, &node)
      if isSuspicious { prober.probeUrgently(member, &node) }
    case .accepted, .answering, .done: break
    }
  }
}
