// Writes record values without metadata.
import GatewayCore
import NIOCore
import Wire

enum RawEncoder {
  @inline(__always)
  static func write(
    _ value: UnsafeRawBufferPointer, _ framing: RawFraming, into buffer: inout ByteBuffer
  ) {
    switch framing {
    case .newline:
      buffer.writeBytes(value)
      buffer.writeInteger(UInt8(ascii: "\n"))
    case .length:
      buffer.writeInteger(UInt32(value.count))
      buffer.writeBytes(value)
    }
  }

  /// Writes the value of `record`, or `projection` in its place.
  @inline(__always)
  static func write(
    _ record: RecordView, _ projection: ByteBuffer?, _ framing: RawFraming,
    into buffer: inout ByteBuffer
  ) {
    guard let projection else { return write(record.value, framing, into: &buffer) }
    projection.withUnsafeReadableBytes { write($0, framing, into: &buffer) }
  }

  static let opaque = Problem(
    .opaqueValues,
    "Newline framing supports only JSON values, and this range contains a non-JSON value. Request "
      + "\(ReadFormat.octets);framing=length instead.")
}
