// Handles incoming datagrams: first their gossip updates, then their message.
import NIOCore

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
    _ rumours: [GossipUpdate], from source: Endpoint?, sender: MemberID? = nil, inSync: Bool = false
  ) -> Bool {
    var isSenderOutdated = false
    for update in rumours where !isStopped {
      counters.rumoursReceived += 1
      if update.id == id {
        if handleOwnUpdate(update, from: source) { isSenderOutdated = true }
      } else {
        merge(update, inSync: inSync, isFirstHand: update.id == sender)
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
    if let sender = memberList[ping.from], ping.from != id, sender.status != .alive,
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
    if let member = memberList[sender], sender != id, !member.status.isPresent {
      corrections.append(encoded(member))
    }
    guard !corrections.isEmpty else { return }
    sendDatagram(.gossip(Gossip(from: id)), to: source, for: sender, first: corrections)
  }
}
