// Converts records to CloudEvents, and recognizes records that already are events (JSON Event Format 1.0).
import CPlatform
import NIOCore

/// The CloudEvents attributes that identify a stream.
public struct EventSource: Sendable {
  /// For example, `/v1/streams/orders`.
  public let source: String
  /// The stream's incarnation. It is part of each event ID, so that a recreated stream does not repeat earlier IDs.
  public let incarnation: UInt64

  public init(stream: String, incarnation: UInt64) {
    source = "/v1/streams/\(stream)"
    self.incarnation = incarnation
  }

  /// The event type for records that were not appended as events.
  public static let type = "millrace.record"

  public func id(shard: Int, _ offset: Offset) -> String { "\(incarnation)-\(shard)-\(offset)" }
}

public enum EventText {
  /// How a record was appended: as a structured event, as a binary-mode event or as an ordinary record.
  enum Form { case structured, binary, record }

  static func form(of record: RecordView) -> Form {
    if record.contentType == nil, isStructured(record.value) { return .structured }
    var isBinary = false
    record.forEachHeader { name, _ in
      if name.elementsEqual("ce-specversion".utf8) { isBinary = true }
    }
    return isBinary ? .binary : .record
  }

  /// Whether a JSON value is an event in the JSON format. Such an event is delivered unchanged.
  private static func isStructured(_ value: UnsafeRawBufferPointer) -> Bool {
    guard value.first == UInt8(ascii: "{"), value.contains("\"specversion\"") else { return false }
    return StructuredEvent.isEvent(value)
  }

  /// Writes the event in the JSON format (CloudEvents JSON Event Format 1.0).
  public static func write(
    _ record: RecordView, shard: Int, of source: EventSource, into buffer: inout ByteBuffer
  ) {
    let form = form(of: record)
    if form == .structured {
      buffer.writeBytes(record.value)
      return
    }
    var writer = Writer()
    buffer.writeStaticString("{")
    if form == .record {
      writer.write("specversion", "1.0", into: &buffer)
      writer.write("id", source.id(shard: shard, record.offset), into: &buffer)
      writer.write("source", source.source, into: &buffer)
      writer.write("type", EventSource.type, into: &buffer)
      writer.write("time", RFC3339.text(record.timestamp), into: &buffer)
      if let key = record.key, !key.isEmpty {
        writer.write("partitionkey", key, into: &buffer)
      }
    }
    record.forEachHeader { name, value in
      guard let attribute = attribute(of: name, form) else { return }
      writer.write(attribute, value, into: &buffer)
    }
    if form == .record {
      writer.write("millraceshard", String(shard), into: &buffer)
      writer.write("millraceoffset", record.offset.description, into: &buffer)
    }
    writeData(of: record, &writer, into: &buffer)
    buffer.writeStaticString("}")
  }

  /// Returns the event attribute that corresponds to a record header, or nil if there is none.
  private static func attribute(of name: UnsafeRawBufferPointer, _ form: Form) -> String? {
    var bytes = name
    let isEventHeader = name.starts(with: "ce-".utf8)
    if form == .binary, isEventHeader {
      bytes = UnsafeRawBufferPointer(rebasing: name[3...])
    } else if isEventHeader {
      return nil
    }
    // Attribute names consist of lower-case letters and digits (CloudEvents §3.1).
    guard (1...64).contains(bytes.count),
      bytes.allSatisfy({ $0 &- 48 < 10 || $0 &- 97 < 26 })
    else { return nil }
    let text = String(decoding: bytes, as: UTF8.self)
    if reserved.contains(text) { return nil }
    return form == .binary && isEventHeader || !core.contains(text) ? text : nil
  }

  private static let core: Set = [
    "specversion", "id", "source", "type", "time", "subject", "dataschema", "partitionkey",
    "millraceshard", "millraceoffset",
  ]
  private static let reserved: Set = ["data", "datacontenttype"]

  private static func writeData(
    of record: RecordView, _ writer: inout Writer, into buffer: inout ByteBuffer
  ) {
    // An event without data has no `datacontenttype` (CloudEvents §3.1.1).
    if record.value.isEmpty { return }
    guard let type = record.contentType else {
      writer.write("datacontenttype", "application/json", into: &buffer)
      buffer.writeStaticString(",\"data\":")
      buffer.writeBytes(record.value)
      return
    }
    writer.write("datacontenttype", type, into: &buffer)
    buffer.writeStaticString(",\"data_base64\":\"")
    Base64.encode(record.value, into: &buffer)
    buffer.writeStaticString("\"")
  }

  /// Writes object members, and skips empty values and repeated names.
  private struct Writer {
    private var names: [String] = []

    mutating func write(_ name: String, _ value: String, into buffer: inout ByteBuffer) {
      var value = value
      value.withUTF8 { write(name, UnsafeRawBufferPointer($0), into: &buffer) }
    }

    mutating func write(
      _ name: String, _ value: UnsafeRawBufferPointer, into buffer: inout ByteBuffer
    ) {
      guard !value.isEmpty, !names.contains(name) else { return }
      buffer.writeStaticString(names.isEmpty ? "\"" : ",\"")
      names.append(name)
      buffer.writeString(name)
      buffer.writeStaticString("\":")
      JSONText.writeEscapedString(value, into: &buffer)
    }
  }
}

extension UnsafeRawBufferPointer {
  /// Whether the buffer contains `text`.
  fileprivate func contains(_ text: StaticString) -> Bool {
    guard let baseAddress else { return false }
    return memmem(baseAddress, count, text.utf8Start, text.utf8CodeUnitCount) != nil
  }
}

// MARK: - Structured event

public enum StructuredEvent {
  /// The reason that a value is not an event. `member` is nil if the error concerns the value itself.
  public struct Fault: Error {
    public var member: String?
    public var reason: String
  }

  public static let required = ["specversion", "id", "source", "type"]
  private static let stringAttributes =
    required + ["datacontenttype", "dataschema", "subject", "time"]

  /// Whether a validated JSON value is an event.
  static func isEvent(_ value: UnsafeRawBufferPointer) -> Bool {
    do throws(Fault) {
      _ = try key(of: value)
      return true
    } catch {
      return false
    }
  }

  /// Checks that a validated JSON value is an event, and returns its `partitionkey`.
  public static func key(of event: UnsafeRawBufferPointer) throws(Fault) -> [UInt8]? {
    var key: [UInt8]?
    var seen: Set<String> = []
    let isObject = try JSONScanner.forEachMember(in: event) { name, range throws(Fault) in
      guard seen.insert(name).inserted else {
        throw Fault(member: name, reason: "appears more than once")
      }
      let value = UnsafeRawBufferPointer(rebasing: event[range])
      let isText = value[0] == UInt8(ascii: "\"")
      let isNull = value[0] == UInt8(ascii: "n")
      if name == "partitionkey" || stringAttributes.contains(name) {
        // A null attribute counts as absent (JSON Event Format §3.1).
        if isNull {
          seen.remove(name)
          return true
        }
        guard isText, value.count > 2 else {
          throw Fault(member: name, reason: "must be a non-empty string")
        }
        if name == "partitionkey" { key = JSONScanner.unescaped(value) }
        if name == "specversion", JSONScanner.text(of: value) != "1.0" {
          throw Fault(member: name, reason: "must be \"1.0\"")
        }
      } else if name == "data_base64", !isText {
        throw Fault(member: name, reason: "must be a string")
      }
      return true
    }
    guard isObject else { throw Fault(reason: "must be an object") }
    for name in required where !seen.contains(name) {
      throw Fault(member: name, reason: "is missing")
    }
    guard !seen.contains("data") || !seen.contains("data_base64") else {
      throw Fault(member: "data_base64", reason: "cannot be combined with data")
    }
    return key
  }
}
