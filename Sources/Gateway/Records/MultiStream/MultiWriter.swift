// Encodes the events of a multi-stream read as server-sent events, NDJSON or the items of a JSON page.
import GatewayCore
import NIOCore
import Wire

struct MultiWriter {
  let format: ReadFormat
  /// The position after the last event. Update it before writing the event that it belongs to.
  var cursor: MultiCursor
  private let hasNames: Bool
  private let recordEventName: String
  /// The suffix that binds event IDs to the reader's ticket.
  private let mark: String?
  /// The events that have not been taken yet.
  private var buffer = ByteBuffer()
  private(set) var eventCount = 0
  private(set) var recordCount = 0
  private var scratch = ByteBuffer()

  init(_ query: ReadQuery, _ selection: StreamSelection, at cursor: MultiCursor, mark: String?) {
    format = query.format
    self.cursor = cursor
    hasNames = !selection.names.isEmpty
    recordEventName = (query.events.name ?? .record).rawValue
    self.mark = mark
  }

  var byteCount: Int { buffer.readableBytes }

  /// Returns the events written since the last call.
  mutating func take() -> ByteBuffer {
    defer { (buffer, eventCount, recordCount) = (ByteBuffer(), 0, 0) }
    return buffer
  }

  mutating func write(_ record: RecordView, of stream: Stream, _ encoder: inout RecordEncoder) {
    scratch.clear()
    encoder.write(record, into: &scratch)
    begin(recordEventName)
    // Stream names need no escaping.
    buffer.writeString("\"stream\":\"\(stream.name)\",")
    writeScratchMembers()
    end()
    recordCount += 1
  }

  /// Writes an event other than a record. `fields` must be an object with at least one member.
  mutating func write(_ name: String, _ fields: JSONValue, retry: Duration? = nil) {
    scratch.clear()
    fields.write(into: &scratch)
    if let retry, format == .events { SSEText.writeRetry(after: retry, into: &buffer) }
    begin(name)
    writeScratchMembers()
    end()
  }

  /// Copies the object in `scratch` without its braces.
  private mutating func writeScratchMembers() {
    buffer.writeBytes(scratch.readableBytesView.dropFirst().dropLast())
  }

  private mutating func begin(_ name: String) {
    if format == .page, eventCount > 0 { buffer.writeStaticString(",") }
    buffer.writeString(format == .events ? "event: \(name)\ndata: {" : "{\"event\":\"\(name)\",")
    eventCount += 1
  }

  private mutating func end() {
    switch format {
    case .events:
      buffer.writeStaticString("}\nid: ")
      cursor.write(hasNames: hasNames, into: &buffer)
      if let mark { buffer.writeString(".\(mark)") }
      buffer.writeStaticString("\n\n")
    case .lines:
      buffer.writeStaticString(",\"cursor\":\"")
      cursor.write(hasNames: hasNames, into: &buffer)
      buffer.writeStaticString("\"}\n")
    default: buffer.writeStaticString("}")
    }
  }

  /// Writes the JSON page that contains all events so far.
  func writePage(isUpToDate: Bool, into page: inout ByteBuffer) {
    page.writeStaticString("{\"events\":[")
    page.writeImmutableBuffer(buffer)
    page.writeStaticString("],\"cursor\":\"")
    cursor.write(hasNames: hasNames, into: &page)
    page.writeString("\",\"up_to_date\":\(isUpToDate)\(cursor.isEnded ? ",\"closed\":true" : "")}")
  }
}
