// Handles incoming datagrams: first their gossip updates, then their message.
import NIOCore

extension Swim {
  mutating func receive(_ bytes: ByteBufferView, from source: Endpoint) {
    node.counters.datagramsReceived += 1
    node.counters.datagramBytesReceived += UInt64(bytes.count)
    let packet: Packet
    do {
      packet = try Codec.decode(node.envelope.open(bytes))
    } catch {
      return node.counters.refused[(error as? OpenError)?.reason ?? .malformed] += 1
    }
    node.counters.received[packet.message.kind] += 1
    if let sender = packet.message.sender { ring.recordPacket(from: sender, &node) }
    let isTrusted = node.isTrusted(source)
    let isSenderOutdated = merge(packet.rumours, from: source, sender: packet.message.sender)
    guard !isStopped else { return }

    switch packet.message {
    case .ping(let ping):
      // A ping for another ID was meant for a previous user of this address.
      guard ping.target == id else { return node.counters.refused[.unexpected] += 1 }
      node.sendDatagram(
        .ack(node.makeAck(for: ping)), to: source, for: ping.from,
        first: corrections(for: ping, isSenderOutdated: isSenderOutdated),
        bytesMax: isTrusted ? Codec.datagramBytesMax : bytes.count, includesGossip: isTrusted)
      sync.syncIfDiverged(ping.view, of: ping.from, joiner, &node)
    case .ack(let ack):
      handle(ack, from: source)
      if isSenderOutdated, isTrusted, !isStopped {
        sendCorrections(ack.from, at: source, isSenderOutdated: true)
      }
    case .pingRequest(let request):
      guard isTrusted else { return node.counters.refused[.unexpected] += 1 }
      indirect.relay(request, from: source, &node)
      sendCorrections(request.from, at: source, isSenderOutdated: isSenderOutdated)
    case .nack(let nack): prober.handle(nack)
    case .gossip(let gossip):
      if isTrusted { sendCorrections(gossip.from, at: source, isSenderOutdated: isSenderOutdated) }
    case .hello, .bye, .offer, .answer, .rest: node.counters.refused[.unexpected] += 1
    }
  }

  /// - Parameters:
  ///   - source: The source address of a datagram, or nil for a stream.
  ///   - sender: The sending member, if known.
  /// - Returns: Whether the sender has an outdated record of this node.
  mutating func merge(
    _ rumours: [GossipUpdate], from source: Endpoint?, sender: MemberID? = nil, inSync: Bool = false
  ) -> Bool {
    var isSenderOutdated = false
    for update in rumours where !isStopped {
      node.counters.rumoursReceived += 1
      if update.id == id {
        if identity.handleOwnUpdate(update, from: source, &node) { isSenderOutdated = true }
      } else {
        merge(update, inSync: inSync, isFirstHand: update.id == sender)
      }
    }
    return isSenderOutdated
  }

  mutating func handle(_ ack: Ack, from source: Endpoint?) {
    sync.syncIfDiverged(ack.view, of: ack.from, joiner, &node)
    if ack.sequence & Relay.sequenceBit != 0 { return indirect.forwardAck(ack, &node) }
    if identity.handleConflictAck(ack, from: source, &node) { return }
    if departure?.handle(ack, &node) != true { prober.handle(ack, from: source, &node) }
  }

  /// Returns the records that the sender of a ping needs: this node's record if the sender's copy is outdated, and the
  /// sender's own record if it is not considered alive.
  func corrections(for ping: Ping, isSenderOutdated: Bool) -> [[UInt8]] {
    var corrections: [[UInt8]] = []
    if isSenderOutdated || ping.targetGeneration != 0 && ping.targetGeneration < claim.generation {
      corrections.append(node.encoded(own))
    }
    if let sender = node.memberList[ping.from], ping.from != id, sender.status != .alive,
      sender.claim.generation == ping.generation, node.has(.buddy) || sender.status != .suspect
    {
      corrections.append(node.encoded(sender))
    }
    return corrections
  }

  /// Sends this node's record to a sender that missed a refutation. A sender that is considered dead or left also gets
  /// its own record, so that it can refute.
  private mutating func sendCorrections(
    _ sender: MemberID, at source: Endpoint, isSenderOutdated: Bool
  ) {
    var corrections: [[UInt8]] = []
    if isSenderOutdated { corrections.append(node.encoded(own)) }
    if let member = node.memberList[sender], sender != id, !member.status.isPresent {
      corrections.append(node.encoded(member))
    }
    guard !corrections.isEmpty else { return }
    node.sendDatagram(.gossip(Gossip(from: id)), to: source, for: sender, first: corrections)
  }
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
