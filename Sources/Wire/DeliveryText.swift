// What a webhook's request says of a record, whoever sends it: its headers, and its body as it came or as a CloudEvent.
import NIOCore

public enum DeliveryText {
  public static let idPrefix = "msg_"
  public static let structured = "application/cloudevents+json"
  public static let structuredBatch = "application/cloudevents-batch+json"

  /// Headers that say where a record stands; `delivery` counts from 1.
  public static func place(
    subscription: String, stream: String, shard: Int, _ offset: Offset, delivery: Int
  ) -> [(name: String, value: String)] {
    [
      ("millrace-subscription", subscription), ("millrace-stream", stream),
      ("millrace-shard", String(shard)), ("millrace-offset", offset.description),
      ("millrace-delivery", String(delivery)),
    ]
  }

  /// Writes a record's body, and calls `add` with each header that goes with it.
  public static func write(
    _ record: RecordView, shard: Int, of source: EventSource, isStructured: Bool,
    into body: inout ByteBuffer, _ add: (String, String) -> Void
  ) {
    HeaderLines.pass(record, named: ["traceparent", "tracestate"], add)
    guard !isStructured else {
      add("content-type", structured)
      return EventText.write(record, shard: shard, of: source, into: &body)
    }
    body.writeBytes(record.value)
    let form = EventText.form(of: record)
    if let key = record.key, !key.isEmpty { add("millrace-key", HeaderLines.encoded(key)) }
    // In binary mode this is the type of the event's data, which there may be none of.
    if record.value.isEmpty {
    } else if let type = record.contentType {
      add("content-type", String(decoding: type, as: UTF8.self))
    } else {
      add("content-type", form == .structured ? structured : "application/json")
    }
    if form == .record { addAttributes(of: record, shard: shard, source, add) }
    HeaderLines.passAll(record, isEvent: form == .binary, add)
  }

  /// The binary mode of CloudEvents for a record that did not come in as an event.
  private static func addAttributes(
    of record: RecordView, shard: Int, _ source: EventSource, _ add: (String, String) -> Void
  ) {
    add("ce-specversion", "1.0")
    add("ce-id", source.id(shard: shard, record.offset))
    add("ce-source", source.source)
    add("ce-type", EventSource.type)
    add("ce-time", RFC3339.text(record.timestamp))
    if let key = record.key, !key.isEmpty, String(validating: key, as: UTF8.self) != nil {
      add("ce-partitionkey", HeaderLines.encoded(key))
    }
  }
}

/// A record's headers as a request's.
private enum HeaderLines {
  /// What a record's headers may take of the request's: most servers take 8 KiB in all.
  static let bytesMax = 4 << 10

  /// Those of `names` that HTTP can carry.
  static func pass(
    _ record: RecordView, named names: [StaticString], _ add: (String, String) -> Void
  ) {
    guard record.headerCount > 0 else { return }
    record.forEachHeader { name, value in
      for wanted in names where isEqual(name, wanted) && value.count <= 512 {
        guard isPlain(value) else { continue }
        add("\(wanted)", String(decoding: value, as: UTF8.self))
      }
    }
  }

  /// An event's attributes as they came in, every other one as `record-header-NAME`. What HTTP cannot carry, and what
  /// goes beyond `bytesMax`, is left out.
  static func passAll(_ record: RecordView, isEvent: Bool, _ add: (String, String) -> Void) {
    guard record.headerCount > 0 else { return }
    var left = bytesMax
    record.forEachHeader { name, value in
      guard name.count + value.count <= left, !name.isEmpty,
        name.allSatisfy(isNameByte)
      else { return }
      let text = String(decoding: name, as: UTF8.self)
      if isEvent, text.hasPrefix("ce-") {
        add(text, encoded(value))
      } else if text == "traceparent" || text == "tracestate" || !isPlain(value) {
        return
      } else {
        add("record-header-" + text, String(decoding: value, as: UTF8.self))
      }
      left -= name.count + value.count
    }
  }

  /// Whether a header of HTTP says exactly this.
  private static func isPlain(_ value: UnsafeRawBufferPointer) -> Bool {
    guard let first = value.first, let last = value.last, first > 32, last > 32 else {
      return false
    }
    return value.allSatisfy { ($0 >= 32 || $0 == 9) && $0 != 127 }
      && String(validating: value, as: UTF8.self) != nil
  }

  /// RFC 9110 §5.6.2: tchar.
  private static func isNameByte(_ byte: UInt8) -> Bool {
    switch byte {
    case UInt8(ascii: "0")...UInt8(ascii: "9"), UInt8(ascii: "a")...UInt8(ascii: "z"),
      UInt8(ascii: "A")...UInt8(ascii: "Z"):
      true
    default: "!#$%&'*+-.^_`|~".utf8.contains(byte)
    }
  }

  /// Percent-encoded as the HTTP binding of CloudEvents wants it (§3.1.3.2): space, quote, percent, and all that is
  /// not printable ASCII.
  static func encoded(_ bytes: UnsafeRawBufferPointer) -> String {
    let isPlain = bytes.allSatisfy { (0x21...0x7e).contains($0) && $0 != 0x22 && $0 != 0x25 }
    if isPlain { return String(decoding: bytes, as: UTF8.self) }
    let digits = Array("0123456789ABCDEF".utf8)
    var text: [UInt8] = []
    for byte in bytes {
      if (0x21...0x7e).contains(byte), byte != 0x22, byte != 0x25 {
        text.append(byte)
      } else {
        text += [UInt8(ascii: "%"), digits[Int(byte >> 4)], digits[Int(byte & 15)]]
      }
    }
    return String(decoding: text, as: UTF8.self)
  }

  private static func isEqual(_ name: UnsafeRawBufferPointer, _ text: StaticString) -> Bool {
    name.elementsEqual(UnsafeBufferPointer(start: text.utf8Start, count: text.utf8CodeUnitCount))
  }
}

// MARK: - Event text
//
// A record as a CloudEvent: one that came in as an event goes out as the same, any other becomes one.

/// Where a stream's records come from, in an event's words.
public struct EventSource: Sendable {
  /// `/v1/streams/orders`.
  public let source: String
  /// Of the stream: part of an event's id, so that no record of a stream made again has the id of an old one.
  public let incarnation: UInt64

  public init(stream: String, incarnation: UInt64) {
    source = "/v1/streams/\(stream)"
    self.incarnation = incarnation
  }

  /// The type of events that did not come in as such.
  public static let type = "millrace.record"

  public func id(shard: Int, _ offset: Offset) -> String { "\(incarnation)-\(shard)-\(offset)" }
}

public enum EventText {
  /// How a record came in.
  enum Form { case structured, binary, record }

  static func form(of record: RecordView) -> Form {
    if record.contentType == nil, isStructured(record.value) { return .structured }
    var isBinary = false
    record.forEachHeader { name, _ in
      if name.elementsEqual("ce-specversion".utf8) { isBinary = true }
    }
    return isBinary ? .binary : .record
  }

  /// Whether a JSON value is an event in the JSON format: what came in as one is kept as it came.
  private static func isStructured(_ value: UnsafeRawBufferPointer) -> Bool {
    guard value.first == UInt8(ascii: "{"), value.holds("\"specversion\"") else { return false }
    return StructuredEvent.isOne(value)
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

  /// The attribute that a record's header is in an event; nil if it is none.
  private static func attribute(of name: UnsafeRawBufferPointer, _ form: Form) -> String? {
    var bytes = name
    let isEventHeader = name.starts(with: "ce-".utf8)
    if form == .binary, isEventHeader {
      bytes = UnsafeRawBufferPointer(rebasing: name[3...])
    } else if isEventHeader {
      return nil
    }
    // CloudEvents §3.1: lower-case letters and digits.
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
    // What has no data has no type of data either (CloudEvents §3.1.1).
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

  /// Members, none twice, none empty.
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
  /// Whether `text` stands somewhere in it.
  fileprivate func holds(_ text: StaticString) -> Bool {
    let length = text.utf8CodeUnitCount
    guard count >= length else { return false }
    let sought = UnsafeBufferPointer(start: text.utf8Start, count: length)
    var position = 0
    while position <= count - length {
      guard let found = self[position...].firstIndex(of: sought[0]), found <= count - length
      else { return false }
      if UnsafeRawBufferPointer(rebasing: self[found..<(found + length)]).elementsEqual(sought) {
        return true
      }
      position = found + 1
    }
    return false
  }
}

// MARK: - Structured event
//
// Which JSON values are events: CloudEvents JSON Event Format 1.0.

public enum StructuredEvent {
  /// What is wrong with one: a member, nil for the whole, and why.
  public struct Fault: Error {
    public var member: String?
    public var reason: String
  }

  public static let required = ["specversion", "id", "source", "type"]
  private static let texts = required + ["datacontenttype", "dataschema", "subject", "time"]

  /// Whether a checked JSON value is an event.
  static func isOne(_ value: UnsafeRawBufferPointer) -> Bool {
    do throws(Fault) {
      _ = try key(of: value)
      return true
    } catch {
      return false
    }
  }

  /// The `partitionkey` of a checked JSON value, once it is known to be an event.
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
      if name == "partitionkey" || texts.contains(name) {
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
