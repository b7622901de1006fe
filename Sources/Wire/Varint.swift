// Unsigned LEB128 varints: seven bits per byte, least significant first, in at most ten bytes.
import NIOCore

public enum Varint {
  /// Returns the encoded size of `value`, from 1 to 10 bytes.
  @inlinable
  public static func byteCount(_ value: UInt64) -> Int {
    (70 &- (value | 1).leadingZeroBitCount) / 7
  }

  /// Writes `value` at `position` and advances it. `target` must have `byteCount(value)` bytes available there.
  @inlinable
  package static func write(
    _ value: UInt64, to target: UnsafeMutableRawBufferPointer, at position: inout Int
  ) {
    var remaining = value
    while remaining >= 0x80 {
      target[position] = UInt8(truncatingIfNeeded: remaining) | 0x80
      position &+= 1
      remaining >>= 7
    }
    target[position] = UInt8(truncatingIfNeeded: remaining)
    position &+= 1
  }

  @inlinable
  public static func write(_ value: UInt64, into buffer: inout ByteBuffer) {
    buffer.writeWithUnsafeMutableBytes(minimumWritableBytes: 10) { target in
      var position = 0
      write(value, to: target, at: &position)
      return position
    }
  }

  /// Reads the varint at `position` and advances it. Returns nil if the varint is truncated, exceeds 64 bits or is
  /// longer than necessary, so that each number has one encoding.
  @inlinable
  public static func read(_ bytes: UnsafeRawBufferPointer, at position: inout Int) -> UInt64? {
    var value: UInt64 = 0
    var shift: UInt64 = 0
    while position < bytes.count {
      let byte = bytes[position]
      position += 1
      if shift == 63, byte > 1 { return nil }
      value |= UInt64(byte & 0x7f) << shift
      if byte < 0x80 { return byte == 0 && shift > 0 ? nil : value }
      shift += 7
      if shift > 63 { return nil }
    }
    return nil
  }
}
