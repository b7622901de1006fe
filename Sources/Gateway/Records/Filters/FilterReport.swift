// Encodes the skipped records and the warnings of a SQL filter for each response format.
import GatewayCore
import NIOCore
import Wire

/// A record for which a filter raised an error.
struct SkippedRecord {
  let shard: Int
  let offset: Offset
  let message: String

  var json: JSONValue {
    .object([
      "shard": .integer(Int64(shard)), "offset": .string(offset.description),
      "message": .string(message),
    ])
  }
}

/// Writes reports between the records of an NDJSON response or an event stream.
package enum FilterReport {
  static func writeLine(_ skipped: SkippedRecord, into buffer: inout ByteBuffer) {
    writeLine(.object(["skipped": skipped.json]), into: &buffer)
  }

  /// Writes the event up to its ID, which the caller adds.
  static func beginEvent(_ skipped: SkippedRecord, into buffer: inout ByteBuffer) {
    buffer.writeStaticString("event: skipped\ndata: ")
    writeLine(skipped.json, into: &buffer)
  }

  package static func write(warnings: [String], _ format: LiveFormat, into buffer: inout ByteBuffer)
  {
    for message in warnings {
      let warning = JSONValue.object(["message": .string(message)])
      switch format {
      case .lines: writeLine(.object(["warning": warning]), into: &buffer)
      case .events, .durable:
        buffer.writeStaticString("event: warning\ndata: ")
        writeLine(warning, into: &buffer)
        SSEText.endEvent(into: &buffer)
      }
    }
  }

  /// Returns the last line of an NDJSON response that is about to be aborted.
  static func line(_ problem: Problem, requestID: String) -> BodyChunk {
    BodyChunk(bytesHint: 512) { buffer in
      buffer.writeStaticString("{\"problem\":")
      problem.write(into: &buffer, requestID: requestID)
      buffer.writeStaticString("}\n")
    }
  }

  private static func writeLine(_ value: JSONValue, into buffer: inout ByteBuffer) {
    value.write(into: &buffer)
    buffer.writeInteger(UInt8(ascii: "\n"))
  }
}

/// Collects reports for the headers of a raw response, whose body contains only values.
package struct FilterReportHeaders {
  /// Keeps all response headers within the 4 KiB that proxies accept by default.
  private static let valueBytesMax = 1200
  private static let messageScalarsMax = 180
  private static let listedMax = 10

  private var listed: [JSONValue] = []
  private(set) var skippedCount = 0
  package init() {}

  mutating func add(_ skipped: SkippedRecord) {
    skippedCount += 1
    guard listed.count < Self.listedMax else { return }
    let message = Self.shortened(skipped.message)
    listed.append(
      SkippedRecord(shard: skipped.shard, offset: skipped.offset, message: message).json)
  }

  package func fields(warnings: [String]) -> [(name: String, value: String)] {
    var fields: [(name: String, value: String)] = []
    if skippedCount > 0 {
      fields.append((ReadHeader.skippedCount, String(skippedCount)))
      fields.append((ReadHeader.skipped, Self.array(listed)))
    }
    if !warnings.isEmpty {
      fields.append((ReadHeader.warnings, Self.array(warnings.map { .string(Self.shortened($0)) })))
    }
    return fields
  }

  private static func shortened(_ text: String) -> String {
    let start = text.unicodeScalars.prefix(messageScalarsMax)
    return start.endIndex == text.endIndex ? text : String(start) + "..."
  }

  /// Returns an ASCII JSON array of the first item and as many later ones as fit.
  private static func array(_ items: [JSONValue]) -> String {
    var text = ""
    for item in items {
      let next = item.text().utf16.map { unit in
        unit < 0x7f
          ? String(Unicode.Scalar(UInt8(unit)))
          : "\\u" + String(0x10000 + Int(unit), radix: 16).dropFirst()
      }.joined()
      if !text.isEmpty, text.utf8.count + next.utf8.count > valueBytesMax { break }
      text += text.isEmpty ? next : "," + next
    }
    return "[\(text)]"
  }
}
