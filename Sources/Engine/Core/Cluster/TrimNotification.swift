// Propagates trims to other nodes, whose subscriptions may hold the trimmed records in memory.
import NIOCore
import Wire

/// Tells another node a shard's new earliest offset.
package struct TrimNotification {
  package var shard: ShardID
  package var earliest: Offset

  var message: ByteBuffer {
    var buffer = PeerMessageType.trimNotification.emptyMessage
    buffer.writePeer(shard)
    buffer.writePeer(earliest)
    return buffer
  }

  /// Returns nil if the message has another type.
  package init?(_ message: ByteBuffer) {
    guard var reader = PeerReader(message, of: .trimNotification), let shard = try? reader.shard(),
      let earliest = try? reader.offset()
    else { return nil }
    self.init(shard, earliest: earliest)
  }

  init(_ shard: ShardID, earliest: Offset) {
    self.shard = shard
    self.earliest = earliest
  }
}
