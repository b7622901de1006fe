// Splits a byte stream into frames, each prefixed with its length as four big-endian bytes.
import NIOCore

/// Buffers at most one incomplete frame plus the bytes of the latest read.
struct FrameDecoder {
  static let frameBytesMax = 65_536
  static let lengthBytes = 4

  struct TooLong: Error, Equatable { var bytes: Int }

  private var pending = ByteBuffer()

  /// Whether an incomplete frame is buffered.
  var isWithinFrame: Bool { pending.readableBytes > 0 }

  mutating func append(_ bytes: inout ByteBuffer) {
    if pending.readableBytes == 0 {
      pending = bytes
    } else {
      // Discard consumed bytes, or the buffer would grow without bound on a long stream.
      pending.discardReadBytes()
      pending.writeBuffer(&bytes)
    }
  }

  /// Returns the next complete frame without its length prefix, or nil if more bytes are needed.
  /// - Throws: `TooLong` if the length is zero or exceeds `frameBytesMax`. The stream is then unusable.
  mutating func next() throws(TooLong) -> ByteBuffer? {
    guard let length = pending.getInteger(at: pending.readerIndex, as: UInt32.self) else {
      return nil
    }
    guard 1...Self.frameBytesMax ~= Int(length) else { throw TooLong(bytes: Int(length)) }
    guard pending.readableBytes >= Self.lengthBytes + Int(length) else { return nil }
    pending.moveReaderIndex(forwardBy: Self.lengthBytes)
    let frame = pending.readSlice(length: Int(length))
    // Release the buffer, so that an idle stream holds no memory.
    if pending.readableBytes == 0 { pending = ByteBuffer() }
    return frame
  }

  /// Returns the frame with its length prefix.
  static func encode(_ frame: ByteBuffer) -> ByteBuffer {
    precondition(1...frameBytesMax ~= frame.readableBytes, "a frame of \(frame.readableBytes)")
    var prefixed = ByteBuffer()
    prefixed.reserveCapacity(lengthBytes + frame.readableBytes)
    prefixed.writeInteger(UInt32(frame.readableBytes))
    prefixed.writeImmutableBuffer(frame)
    return prefixed
  }
}
