// Propagates trims to other nodes, whose subscriptions may hold the trimmed records in memory.
import NIOCore
import Storage
import Wire

/// Tells another node a shard's new earliest offset. Nodes of version 0.1 ignore it.
struct TrimNotification {
  /// The message type. It differs from the first byte of every other peer message.
  private static let messageType: UInt8 = 102
  var shard: ShardID
  var earliest: Offset

  var message: ByteBuffer {
    var buffer = ByteBuffer(integer: Self.messageType)
    buffer.writePeer(shard)
    buffer.writePeer(earliest)
    return buffer
  }

  /// Returns nil if the message has another type.
  init?(_ message: ByteBuffer) {
    guard message.getInteger(at: message.readerIndex) == Self.messageType else { return nil }
    var reader = PeerReader(message)
    guard (try? reader.byte()) != nil, let shard = try? reader.shard(),
      let earliest = try? reader.offset()
    else { return nil }
    self.init(shard, earliest: earliest)
  }

  init(_ shard: ShardID, earliest: Offset) {
    self.shard = shard
    self.earliest = earliest
  }
}
