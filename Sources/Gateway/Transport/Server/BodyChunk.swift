// The unit in which streamed responses are written.
import NIOCore

/// A chunk of a streamed body, encoded once and written to any number of exchanges.
///
/// `chunked` includes the HTTP/1.1 chunk framing, so that a fan-out to thousands of readers shares one buffer.
package struct BodyChunk: Sendable {
  package let chunked: ByteBuffer
  /// The payload without framing, as a slice of `chunked`.
  package let bytes: ByteBuffer

  var isFramed: Bool { chunked.readableBytes > bytes.readableBytes }

  /// The size line always has eight hexadecimal digits and CRLF, so it can be reserved before the payload is written.
  private static let headBytes = 10

  /// Creates a chunk from the bytes that `write` produces, which must not be empty. `bytesHint` reserves capacity.
  package init(
    bytesHint: Int = 256, allocator: ByteBufferAllocator = .init(),
    _ write: (inout ByteBuffer) -> Void
  ) {
    var buffer = Self.makeBuffer(bytesHint, allocator)
    write(&buffer)
    precondition(buffer.writerIndex > Self.headBytes, "an empty chunk would end the body")
    self.init(framing: buffer)
  }

  /// Creates a chunk from the bytes that `write` produces, or returns nil if there are none.
  package static func unlessEmpty(
    bytesHint: Int = 256, allocator: ByteBufferAllocator = .init(),
    _ write: (inout ByteBuffer) -> Void
  ) -> BodyChunk? {
    var buffer = makeBuffer(bytesHint, allocator)
    write(&buffer)
    return buffer.writerIndex > headBytes ? BodyChunk(framing: buffer) : nil
  }

  private static func makeBuffer(_ bytesHint: Int, _ allocator: ByteBufferAllocator) -> ByteBuffer {
    var buffer = allocator.buffer(capacity: bytesHint + headBytes + 2)
    buffer.writeRepeatingByte(UInt8(ascii: "0"), count: headBytes)
    return buffer
  }

  /// Wraps `bytes` without copying or framing them. HTTP/1.1 then sends the framing separately.
  package init(unframed bytes: ByteBuffer) {
    precondition(bytes.readableBytes > 0, "an empty chunk would end the body")
    chunked = bytes
    self.bytes = bytes
  }

  private init(framing buffer: consuming ByteBuffer) {
    let headBytes = Self.headBytes
    let count = buffer.writerIndex - headBytes
    for digit in 0..<8 {
      let nibble = UInt8(truncatingIfNeeded: count >> (4 * (7 - digit))) & 15
      buffer.setInteger(nibble < 10 ? nibble + 48 : nibble + 87, at: digit)
    }
    buffer.setBytes([13, 10], at: 8)
    buffer.writeBytes([13, 10])
    chunked = buffer
    bytes = buffer.getSlice(at: headBytes, length: count)!
  }
}
