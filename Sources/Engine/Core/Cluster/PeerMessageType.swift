// The first byte of each message between nodes.
import NIOCore

/// The numbers never change, because the nodes of a cluster can run different versions.
package enum PeerMessageType: UInt8 {
  /// A `PeerCall` to the owner of a shard. All other messages are addressed to a node.
  case shardCall = 1
  case nodeLoad = 100
  case catalogNotification = 101
  case trimNotification = 102
  case shardSurvey = 103
  case streamRanking = 104
  case nodeQuestion = 105
  case queryCall = 119
  case streamExpiry = 120
  case streamSilence = 121
  case pendingWork = 122
  case positions = 140
  case erasure = 123
  /// Followed by 1 to drain the node or 0 to resume it.
  case drain = 200

  /// A message of this type, to which the caller appends the fields.
  package var emptyMessage: ByteBuffer { ByteBuffer(integer: rawValue) }

  /// Returns the rest of `message`, or nil if the message has another type.
  package func body(of message: ByteBuffer) -> ByteBuffer? {
    var body = message
    return body.readInteger() == rawValue ? body : nil
  }
}
