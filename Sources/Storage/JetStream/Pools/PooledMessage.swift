// The header that links each message in a pool to the other messages of its shard (docs/dev/formats.md).
import NIOCore
import Wire

/// A *sequence number* counts the messages of one shard without gaps. An *address* is the number that NATS gave a
/// message in the pool.
package struct PooledMessage: Sendable {
  package enum Kind: UInt8, Sendable {
    case frames = 1
    case snapshot
    /// The shard continues in its dedicated log. This marker repeats the sequence number of its predecessor.
    case moved
  }

  /// "MRP1" read as a little-endian integer.
  private static let magic: UInt32 = 0x3150_524d
  package static let headerBytes = 33
  /// About what NATS stores in addition to a payload, including this header.
  private static let overheadBytes = 256

  package var kind = Kind.frames
  var sequence: UInt64 = 0
  /// The address of the last snapshot part before this message, or 0.
  private var previousSnapshot: UInt64 = 0
  /// The space that all messages of the shard up to this one have taken.
  var position = 0
  var address: UInt64 = 0
  var id: String?

  /// The predecessor of a shard's first message.
  init() {}

  /// Returns nil if the header is corrupt, or if Millrace did not write the message.
  package init?(_ message: LoggedMessage) {
    guard
      var header = message.payload.getSlice(
        at: message.payload.readerIndex, length: Self.headerBytes),
      header.readInteger(endianness: .little, as: UInt32.self) == Self.magic,
      let checksum = header.readInteger(endianness: .little, as: UInt32.self),
      checksum == Self.checksum(header),
      let (sequence, snapshot, position, code) = header.readMultipleIntegers(
        endianness: .little, as: (UInt64, UInt64, UInt64, UInt8).self),
      let kind = Kind(rawValue: code), max(sequence, snapshot, position) < 1 << 62
    else { return nil }
    (self.kind, self.sequence, self.position) = (kind, sequence, Int(position))
    (previousSnapshot, address, id) = (snapshot, message.sequence, message.messageID)
  }

  private static func checksum(_ fields: ByteBuffer) -> UInt32 {
    fields.withUnsafeReadableBytes { CRC32C.checksum($0) }
  }

  var header: ByteBuffer {
    var buffer = ByteBufferAllocator().buffer(capacity: Self.headerBytes)
    buffer.writeMultipleIntegers(
      Self.magic, UInt32(0), sequence, previousSnapshot, UInt64(position), kind.rawValue,
      endianness: .little)
    let checksum = Self.checksum(buffer.getSlice(at: 8, length: Self.headerBytes - 8)!)
    buffer.setInteger(checksum, at: 4, endianness: .little)
    return buffer
  }

  /// The address of the last snapshot part up to this message, or 0.
  var lastSnapshot: UInt64 { kind == .snapshot ? address : previousSnapshot }

  /// Returns the next message, which has no address yet.
  func successor(_ kind: Kind, id: String, bytes: Int) -> PooledMessage {
    precondition(self.kind != .moved, "no message follows the marker of a move")
    var next = PooledMessage()
    (next.kind, next.id, next.previousSnapshot) = (kind, id, lastSnapshot)
    next.sequence = kind == .moved ? sequence : sequence + 1
    next.position = position + bytes + Self.overheadBytes
    return next
  }
}
