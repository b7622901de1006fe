// Builds outgoing packets from a message and the gossip updates that fit, and seals them.
import NIOCore
import Wire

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
    return ViewMark(hash: memberList.digest.hash, settled: UInt8(clamping: tenths))
  }

  /// Whether packets are authenticated, so that only members can send valid ones.
  var isSealed: Bool { envelope.keyring != nil }

  /// Without encryption, source addresses can be forged. Responses to untrusted sources must be no larger than the
  /// request, to prevent amplification attacks.
  func isTrusted(_ source: Endpoint) -> Bool { isSealed || memberList.member(at: source) != nil }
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
