// The requests that nodes send to the owner of a shard, and their encoding.
import NIOCore
import Wire

/// A request to the owner of a shard.
package enum PeerCall: Sendable {
  /// Appends a frame of records. The owner assigns its offsets.
  case append(Frame, AppendCondition)
  case trim(before: Offset)
  case read(from: Offset, bytesMax: Int)
  case find(Timestamp)
  case claimProducer(String, epoch: UInt64)
  case rememberedKeys(KeyPage.Request)
  case claimKey(String, BodyDigest, by: UInt64)
  case settleKey(String, BodyDigest, KeyOutcome, by: UInt64)
  case status
  /// Requests the status of several shards. The response includes only those that are open on the receiving node.
  case openStatus([ShardID])
  /// Requests all records from an offset, through `PeerNetwork.stream`.
  case follow(from: Offset)
  /// Orders a producer's request among its other requests, for these shards of the stream.
  case takeTurn(ProducerStamp, shards: [Int])
  /// Reports that a producer's request was permanently rejected by these shards, or before it reached any (nil).
  case refused(ProducerStamp, by: [Int]?, atHome: Bool)
  case producerHistory(String)
  /// Asks the shard's former owner to respond once it has released the shard.
  case awaitRelease

  /// The longest accepted timeout, in milliseconds.
  private static let timeMax: UInt64 = 3_600_000

  /// - Parameter time: The caller's timeout. The owner must not start the operation after it.
  func message(of shard: ShardID, within time: Duration) -> ByteBuffer {
    var bytesHint = 64
    if case .append(let frame, _) = self { bytesHint += frame.byteCount }
    var buffer = ByteBufferAllocator().buffer(capacity: bytesHint)
    buffer.writeInteger(PeerMessageType.shardCall.rawValue)
    buffer.writePeer(shard)
    buffer.writePeer(number: UInt64(max(0, time.milliseconds)))
    func name(_ number: UInt8) { buffer.writeInteger(number) }
    switch self {
    case .append(let frame, let condition):
      name(1)
      buffer.writePeer(optional: condition.expectedTail) { $0.writePeer($1) }
      condition.writeOrder(into: &buffer)
      buffer.writeImmutableBuffer(frame.bytes)
    case .trim(let before):
      name(2)
      buffer.writePeer(before)
    case .read(let from, let bytesMax):
      name(3)
      buffer.writePeer(from)
      buffer.writePeer(bytesMax)
    case .find(let time):
      name(4)
      buffer.writePeer(time)
    case .claimProducer(let producer, let epoch):
      name(5)
      buffer.writePeer(producer)
      buffer.writePeer(number: epoch)
    case .rememberedKeys(let request):
      name(6)
      request.write(into: &buffer)
    case .claimKey(let key, let digest, let claimant):
      name(7)
      buffer.writePeer(key)
      buffer.writePeer(digest)
      buffer.writePeer(number: claimant)
    case .settleKey(let key, let digest, let outcome, let claimant):
      name(8)
      buffer.writePeer(key)
      buffer.writePeer(digest)
      buffer.writeInteger(outcome.rawValue)
      buffer.writePeer(number: claimant)
    case .status: name(9)
    case .follow(let from):
      name(10)
      buffer.writePeer(from)
    case .openStatus(let shards):
      name(11)
      buffer.writePeer(list: shards) { $0.writePeer($1) }
    case .takeTurn(let stamp, let shards):
      name(12)
      buffer.writePeer(stamp)
      buffer.writePeer(list: shards) { $0.writePeer($1) }
    case .refused(let stamp, let shards, let atHome):
      name(13)
      buffer.writePeer(stamp)
      buffer.writePeer(optional: shards) { $0.writePeer(list: $1) { $0.writePeer($1) } }
      buffer.writeInteger(UInt8(atHome ? 1 : 0))
    case .producerHistory(let producer):
      name(14)
      buffer.writePeer(producer)
    case .awaitRelease: name(15)
    }
    return buffer
  }

  package static func read(
    _ message: ByteBuffer
  ) throws(PeerDecodingError) -> (shard: ShardID, time: Duration, call: PeerCall) {
    var reader = PeerReader(message)
    guard try reader.byte() == PeerMessageType.shardCall.rawValue else { throw PeerDecodingError() }
    let shard = try reader.shard()
    let time = Duration.milliseconds(Int64(min(try reader.number(), timeMax)))
    return (shard, time, try read(&reader))
  }

  private static func read(_ reader: inout PeerReader) throws(PeerDecodingError) -> PeerCall {
    switch try reader.byte() {
    case 1:
      let tail = try reader.optional { reader throws(PeerDecodingError) in try reader.offset() }
      var condition = AppendCondition(expectedTail: tail)
      try condition.readOrder(&reader)
      guard let frame = try? Frame(checking: reader.rest()), frame.kind == .records else {
        throw PeerDecodingError()
      }
      return .append(frame, condition)
    case 2: return .trim(before: try reader.offset())
    case 3: return .read(from: try reader.offset(), bytesMax: try reader.count())
    case 4: return .find(try reader.timestamp())
    case 5: return .claimProducer(try reader.text(), epoch: try reader.number())
    case 6: return .rememberedKeys(try KeyPage.Request.read(&reader))
    case 7:
      return .claimKey(try reader.text(), try reader.digest(), by: try reader.number())
    case 8:
      let (key, digest) = (try reader.text(), try reader.digest())
      guard let outcome = KeyOutcome(rawValue: try reader.byte()) else { throw PeerDecodingError() }
      return .settleKey(key, digest, outcome, by: try reader.number())
    case 9: return .status
    case 10: return .follow(from: try reader.offset())
    case 11:
      return .openStatus(try reader.list { reader throws(PeerDecodingError) in try reader.shard() })
    case 12: return .takeTurn(try reader.producer(), shards: try reader.counts())
    case 13:
      return .refused(
        try reader.producer(),
        by: try reader.optional { reader throws(PeerDecodingError) in try reader.counts() },
        atHome: try reader.byte() == 1)
    case 14: return .producerHistory(try reader.text())
    case 15: return .awaitRelease
    default: throw PeerDecodingError()
    }
  }
}

extension AppendCondition {
  fileprivate func writeOrder(into buffer: inout ByteBuffer) {
    switch order {
    case nil: buffer.writeInteger(UInt8(refusesGap ? 1 : 0))
    case .near: buffer.writeInteger(UInt8(2))
    case .next: buffer.writeInteger(UInt8(isStrict ? 5 : 3))
    case .after(let other):
      buffer.writeInteger(UInt8(4))
      buffer.writePeer(number: other)
    }
  }

  fileprivate mutating func readOrder(_ reader: inout PeerReader) throws(PeerDecodingError) {
    switch try reader.byte() {
    case 0: break
    case 1: refusesGap = true
    case 2: order = .near
    case 3: (refusesGap, order) = (true, .next)
    case 4: order = .after(try reader.number())
    case 5: (refusesGap, order, isStrict) = (true, .next, true)
    default: throw PeerDecodingError()
    }
  }
}
