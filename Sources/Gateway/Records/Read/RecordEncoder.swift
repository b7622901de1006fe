// Encodes a record as JSON for pages, NDJSON, server-sent events and messages.
import HTTPTransport
import NIOCore
import Wire

/// Writes the records of one shard as
/// `{"shard":0,"offset":"1044","timestamp":"…","key":"u1","headers":{"trace":"a"},"value":{…}}`.
///
/// JSON values are copied verbatim. Other values become `content_type` and `value_base64`. Keys and header values that
/// are not UTF-8 go into `key_base64` and `headers_base64`. The output never contains CR or LF.
struct RecordEncoder {
  /// `{"shard":3,"offset":"`
  private let head: [UInt8]
  private var time: Timestamp?
  /// The cached text `","timestamp":"2026-01-01T00:00:00.000Z"` for `time`, which all records of a frame share.
  private var timeText = ByteBuffer()

  init(shard: Int) {
    head = Array("{\"shard\":\(shard),\"offset\":\"".utf8)
  }

  /// An upper bound on everything but the key and the value: the fixed text and a 20-digit offset.
  private static let fixedBytes = 128

  mutating func write(_ record: RecordView, into buffer: inout ByteBuffer) {
    if record.timestamp != time { prepare(record.timestamp) }
    guard record.headerCount == 0, record.contentType == nil, record.key.map(Self.isPlain) ?? true
    else {
      return writeWithAttributes(record, into: &buffer)
    }
    let bytesMax = Self.fixedBytes + (record.key?.count ?? 0) + record.value.count
    buffer.writeWithUnsafeMutableBytes(minimumWritableBytes: bytesMax) { raw in
      var out = ReservedBytesWriter(raw)
      out.write(head)
      out.writeDecimal(record.offset.rawValue)
      timeText.withUnsafeReadableBytes { out.write($0) }
      if let key = record.key {
        out.write(literal: ",\"key\":\"")
        out.write(key)
        out.write(literal: "\"")
      }
      out.write(literal: ",\"value\":")
      out.write(record.value)
      out.write(literal: "}")
      return out.count
    }
  }

  /// Writes `record` with `projection` in place of its value, unless that is nil.
  @inline(__always)
  mutating func write(
    _ record: RecordView, _ projection: ByteBuffer?, into buffer: inout ByteBuffer
  ) {
    guard let projection else { return write(record, into: &buffer) }
    if record.timestamp != time { prepare(record.timestamp) }
    writeAttributes(record, into: &buffer)
    buffer.writeStaticString(",\"value\":")
    buffer.writeImmutableBuffer(projection)
    buffer.writeStaticString("}")
  }

  /// Whether `text` is ASCII that a JSON string contains without escapes.
  private static func isPlain(_ text: UnsafeRawBufferPointer) -> Bool {
    text.allSatisfy {
      $0 >= 0x20 && $0 < 0x80 && $0 != UInt8(ascii: "\"") && $0 != UInt8(ascii: "\\")
    }
  }

  private mutating func prepare(_ timestamp: Timestamp) {
    timeText.clear(minimumCapacity: 64)
    timeText.writeStaticString("\",\"timestamp\":\"")
    RFC3339.write(timestamp, into: &timeText)
    timeText.writeStaticString("\"")
    time = timestamp
  }

  /// Writes everything before the value.
  private func writeAttributes(_ record: RecordView, into buffer: inout ByteBuffer) {
    buffer.writeBytes(head)
    JSONText.writeDecimal(record.offset.rawValue, into: &buffer)
    buffer.writeImmutableBuffer(timeText)
    if let key = record.key {
      if Self.isUTF8(key) {
        buffer.writeStaticString(",\"key\":")
        JSONText.writeEscapedString(key, into: &buffer)
      } else {
        buffer.writeStaticString(",\"key_base64\":\"")
        Base64.encode(key, into: &buffer)
        buffer.writeStaticString("\"")
      }
    }
    if record.headerCount > 0 { writeHeaders(of: record, into: &buffer) }
  }

  private func writeWithAttributes(_ record: RecordView, into buffer: inout ByteBuffer) {
    writeAttributes(record, into: &buffer)
    guard let contentType = record.contentType else {
      buffer.writeStaticString(",\"value\":")
      buffer.writeBytes(record.value)
      buffer.writeStaticString("}")
      return
    }
    buffer.writeStaticString(",\"content_type\":")
    JSONText.writeEscapedString(contentType, into: &buffer)
    buffer.writeStaticString(",\"value_base64\":\"")
    Base64.encode(record.value, into: &buffer)
    buffer.writeStaticString("\"")
    if Self.isText(contentType), Self.isUTF8(record.value) {
      buffer.writeStaticString(",\"value_text\":")
      JSONText.writeEscapedString(record.value, into: &buffer)
    }
    buffer.writeStaticString("}")
  }

  /// Whether the content type is `text/*`.
  private static func isText(_ type: UnsafeRawBufferPointer) -> Bool {
    type.count > 5 && FieldText.isWord(UnsafeRawBufferPointer(rebasing: type[..<4]), "text")
      && type[4] == UInt8(ascii: "/")
  }

  private func writeHeaders(of record: RecordView, into buffer: inout ByteBuffer) {
    var binaryCount = 0
    buffer.writeStaticString(",\"headers\":{")
    var isFirst = true
    record.forEachHeader { name, value in
      guard Self.isUTF8(value) else {
        binaryCount += 1
        return
      }
      if !isFirst { buffer.writeStaticString(",") }
      isFirst = false
      JSONText.writeEscapedString(name, into: &buffer)
      buffer.writeStaticString(":")
      JSONText.writeEscapedString(value, into: &buffer)
    }
    buffer.writeStaticString("}")
    guard binaryCount > 0 else { return }
    buffer.writeStaticString(",\"headers_base64\":{")
    isFirst = true
    record.forEachHeader { name, value in
      guard !Self.isUTF8(value) else { return }
      if !isFirst { buffer.writeStaticString(",") }
      isFirst = false
      JSONText.writeEscapedString(name, into: &buffer)
      buffer.writeStaticString(":\"")
      Base64.encode(value, into: &buffer)
      buffer.writeStaticString("\"")
    }
    buffer.writeStaticString("}")
  }

  private static func isUTF8(_ bytes: UnsafeRawBufferPointer) -> Bool {
    if bytes.allSatisfy({ $0 < 0x80 }) { return true }
    return String(validating: bytes, as: UTF8.self) != nil
  }
}

/// Writes sequentially into reserved memory, which is faster than separate `ByteBuffer` writes.
private struct ReservedBytesWriter {
  private let memory: UnsafeMutableRawBufferPointer
  private(set) var count = 0

  init(_ memory: UnsafeMutableRawBufferPointer) { self.memory = memory }

  @inline(__always)
  mutating func write(_ bytes: UnsafeRawBufferPointer) {
    precondition(bytes.count <= memory.count - count)
    guard let source = bytes.baseAddress else { return }
    (memory.baseAddress! + count).copyMemory(from: source, byteCount: bytes.count)
    count += bytes.count
  }

  @inline(__always)
  mutating func write(_ bytes: [UInt8]) {
    bytes.withUnsafeBytes { write($0) }
  }

  @inline(__always)
  mutating func write(literal: StaticString) {
    write(UnsafeRawBufferPointer(start: literal.utf8Start, count: literal.utf8CodeUnitCount))
  }

  @inline(__always)
  mutating func writeDecimal(_ value: UInt64) {
    var digits = 1
    var bound: UInt64 = 10
    while digits < 20, value >= bound {
      digits += 1
      bound = digits < 20 ? bound &* 10 : .max
    }
    var remainder = value
    var position = count + digits
    while position > count {
      position -= 1
      let quotient = remainder / 10
      memory[position] = UInt8(truncatingIfNeeded: remainder &- quotient &* 10) &+ 48
      remainder = quotient
    }
    count += digits
  }
}
