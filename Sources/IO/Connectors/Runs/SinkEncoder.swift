// Encodes records and states as Airbyte messages for a destination.
import NIOCore
import RunJournals
import Wire

extension SinkPlan {
  /// Airbyte's destinations keep the version of a row with the greatest cursor, whatever the order of the records.
  package func needsCursor(keepsTables: Bool) -> Bool { mode == .appendDedup && !keepsTables }
}

/// Encodes the messages of one destination stream.
struct SinkEncoder {
  static let cursorField = "_millrace_cursor"

  /// `{"type":"RECORD","record":{"stream":"orders","emitted_at":`
  private let recordHead: ByteBuffer
  private let descriptor: String
  private let sendsKeys: Bool

  init(_ plan: SinkPlan, sendsKeys: Bool) {
    self.sendsKeys = sendsKeys
    var head = ByteBuffer()
    head.writeStaticString("{\"type\":\"RECORD\",\"record\":{\"stream\":")
    JSONText.writeEscapedString(plan.name, into: &head)
    if let namespace = plan.namespace {
      head.writeStaticString(",\"namespace\":")
      JSONText.writeEscapedString(namespace, into: &head)
    }
    head.writeStaticString(",\"emitted_at\":")
    recordHead = head
    var members: JSONObject = ["name": .string(plan.name)]
    if let namespace = plan.namespace { members["namespace"] = .string(namespace) }
    descriptor = JSONValue.object(members).text()
  }

  /// Writes a record. The unique `id` is an extension of the protocol, with which a destination can deduplicate records
  /// after a crash. Other destinations ignore it.
  func write(
    _ record: RecordView, of shard: ShardID, isSnapshot: Bool, isChange: Bool, isErasure: Bool,
    cursor: Int64?, into buffer: inout ByteBuffer
  ) {
    buffer.writeImmutableBuffer(recordHead)
    JSONText.writeDecimal(UInt64(clamping: record.timestamp.milliseconds), into: &buffer)
    buffer.writeStaticString(",\"id\":\"")
    JSONText.writeDecimal(shard.rawValue, into: &buffer)
    buffer.writeStaticString("-")
    if isSnapshot, let key = record.key {
      buffer.writeStaticString("r")
      JSONText.writeDecimal(KeyHash.xxh64(key), into: &buffer)
    } else {
      JSONText.writeDecimal(record.offset.rawValue, into: &buffer)
    }
    buffer.writeStaticString("\"")
    if sendsKeys, let key = record.key,
      isChange || !record.value.starts(with: SinkFilter.deletePrefix)
    {
      if isChange { buffer.writeStaticString(",\"change\":true") }
      if isErasure { buffer.writeStaticString(",\"erasure\":true") }
      buffer.writeStaticString(",\"key\":")
      JSONText.writeEscapedString(key, into: &buffer)
    }
    buffer.writeStaticString(",\"data\":")
    if record.contentType == nil, record.value.first == UInt8(ascii: "{") {
      buffer.writeBytes(record.value)
    } else {
      writeWrapped(record, into: &buffer)
    }
    if let cursor { Self.addCursor(cursor, toObjectEnding: &buffer) }
    buffer.writeStaticString("}}\n")
  }

  /// The cursor comes last, so that it wins over a field with its name.
  private static func addCursor(_ cursor: Int64, toObjectEnding buffer: inout ByteBuffer) {
    let (end, isEmpty) = buffer.withUnsafeReadableBytes { bytes in
      let end = bytes.lastIndex(of: UInt8(ascii: "}")) ?? bytes.count
      return (end, bytes[..<end].last { $0 > 32 } == UInt8(ascii: "{"))
    }
    buffer.moveWriterIndex(to: buffer.readerIndex + end)
    buffer.writeString("\(isEmpty ? "" : ",")\"\(cursorField)\":\(cursor)}")
  }

  /// Wraps the value and its key in an object, because destinations accept only objects. A JSON object with another
  /// content type also keeps its members, which come last, so that they win over the wrapper's names.
  private func writeWrapped(_ record: RecordView, into buffer: inout ByteBuffer) {
    buffer.writeStaticString("{")
    if let key = record.key {
      buffer.writeStaticString("\"key\":")
      JSONText.writeEscapedString(key, into: &buffer)
      buffer.writeStaticString(",")
    }
    if let contentType = record.contentType {
      buffer.writeStaticString("\"content_type\":")
      JSONText.writeEscapedString(contentType, into: &buffer)
      buffer.writeStaticString(",\"value_base64\":\"")
      Base64.encode(record.value, .standard, into: &buffer)
      buffer.writeStaticString("\"")
      if let members = record.labelledObject?.dropFirst().dropLast(),
        members.contains(where: { $0 > 32 })
      {
        buffer.writeStaticString(",")
        JSONScanner.writeFlattened(UnsafeRawBufferPointer(rebasing: members), into: &buffer)
      }
      buffer.writeStaticString("}")
    } else {
      buffer.writeStaticString("\"value\":")
      buffer.writeBytes(record.value)
      buffer.writeStaticString("}")
    }
  }

  private static let stateMark = "\"millrace_state\""

  /// Writes a state that contains only `number`. `count` is the number of records since the previous state.
  func writeState(_ number: UInt64, count: Int, into buffer: inout ByteBuffer) {
    buffer.writeString(
      "{\"type\":\"STATE\",\"state\":{\"type\":\"STREAM\",\"stream\":{\"stream_descriptor\":"
        + "\(descriptor),\"stream_state\":{\(Self.stateMark):\"\(number)\"}},"
        + "\"sourceStats\":{\"recordCount\":\(count).0}}}\n")
  }

  /// Extracts the number from an echoed state by searching for it, because destinations wrap states differently.
  static func number(ofState line: UnsafeRawBufferPointer) -> UInt64? {
    let text = String(decoding: line, as: UTF8.self)
    guard let mark = text.firstRange(of: stateMark) else { return nil }
    let digits = text[mark.upperBound...].drop { !$0.isNumber }.prefix { $0.isNumber }
    return UInt64(digits)
  }

  /// Marks the stream as complete. Newer destinations fail without this message.
  func writeComplete(at time: Timestamp, into buffer: inout ByteBuffer) {
    buffer.writeString(
      "{\"type\":\"TRACE\",\"trace\":{\"type\":\"STREAM_STATUS\",\"emitted_at\":"
        + "\(time.milliseconds).0,\"stream_status\":{\"stream_descriptor\":\(descriptor),"
        + "\"status\":\"COMPLETE\"}}}\n")
  }
}
