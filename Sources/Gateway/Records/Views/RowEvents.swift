// Encodes rows and the markers between them, for live views and live statements.
import HTTPTransport
import NIOCore
import Wire

package struct RowEvents {
  private let format: LiveFormat

  package init(_ format: LiveFormat) { self.format = format }

  /// Returns one event or line for each row, or nil if there are none.
  package func chunk(of rows: some Collection<OutputRecord>) -> BodyChunk? {
    let bytesHint = rows.reduce(0) { $0 + $1.value.readableBytes + 64 }
    return BodyChunk.unlessEmpty(bytesHint: bytesHint) { buffer in
      for row in rows {
        if case .events(let events) = format { buffer.writeStaticString(events.prefix) }
        row.write(into: &buffer)
        buffer.writeStaticString(format == .lines ? "\n" : "\n\n")
      }
    }
  }

  /// Writes a change of a filtered read, with the cursor of the client's copy after it.
  func write(_ row: OutputRecord, cursor: String, mark: String?, into buffer: inout ByteBuffer) {
    guard case .events(let events) = format else {
      row.write(cursor: cursor, into: &buffer)
      buffer.writeStaticString("\n")
      return
    }
    buffer.writeStaticString(events.prefix)
    row.write(into: &buffer)
    buffer.writeString("\nid: \(Self.eventID(cursor, mark: mark))\n\n")
  }

  /// - Parameter mark: The suffix that binds the ID to a ticket.
  static func eventID(_ cursor: String, mark: String?) -> String {
    mark.map { "\(cursor).\($0)" } ?? cursor
  }

  /// Writes an event, or a line with the single member `name`.
  package func write(
    _ name: String, _ data: JSONValue, id: String? = nil, into buffer: inout ByteBuffer
  ) {
    guard format != .lines else {
      JSONValue.object(JSONObject([(name, data)])).write(into: &buffer)
      buffer.writeStaticString("\n")
      return
    }
    buffer.writeString("event: \(name)\ndata: ")
    data.write(into: &buffer)
    buffer.writeString(id.map { "\nid: \($0)\n\n" } ?? "\n\n")
  }
}

extension OutputRecord {
  /// Writes `{"key":…,"value":…}`. The value is copied as text, because parsing it would round large numbers.
  func write(cursor: String? = nil, into buffer: inout ByteBuffer) {
    buffer.writeStaticString("{")
    if let key {
      buffer.writeStaticString("\"key\":")
      JSONText.writeEscapedString(String(buffer: key), into: &buffer)
      buffer.writeStaticString(",")
    }
    buffer.writeStaticString("\"value\":")
    buffer.writeImmutableBuffer(value)
    if let cursor { buffer.writeString(",\"cursor\":\"\(cursor)\"") }
    buffer.writeStaticString("}")
  }
}
