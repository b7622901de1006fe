// Writes record values without metadata, copying whole frames where possible.
import GatewayCore
import NIOCore
import Wire

enum RawEncoder {
  /// Returns the buffer capacity needed to write `chunk`.
  static func bytesHint(_ chunk: FrameChunk, _ framing: RawFraming) -> Int {
    framing == .newline ? chunk.byteCount : chunk.byteCount + chunk.byteCount / 8
  }

  /// Writes the values from `start` up to `end`. With newline framing, each complete frame takes one copy, because
  /// frames store values in that layout. The range must then contain only JSON values.
  static func write(
    _ chunk: FrameChunk, from start: Offset, to end: Offset, _ framing: RawFraming,
    into buffer: inout ByteBuffer
  ) {
    chunk.forEachFrame { header, frame in
      guard header.endOffset > start, header.baseOffset < end else { return }
      if framing == .newline, header.baseOffset >= start, header.endOffset <= end {
        buffer.writeBytes(
          UnsafeRawBufferPointer(rebasing: frame[header.valuesStart..<header.metaStart]))
        return
      }
      _ = header.forEachRecord(in: frame, from: start) { record in
        guard record.offset < end else { return false }
        write(record.value, framing, into: &buffer)
        return true
      }
    }
  }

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
