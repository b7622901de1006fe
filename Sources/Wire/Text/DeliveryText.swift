// Encodes a record as the headers and body of a webhook request, for both the server and `millrace forward`.
import NIOCore

public enum DeliveryText {
  public static let idPrefix = "msg_"
  public static let structured = "application/cloudevents+json"
  public static let structuredBatch = "application/cloudevents-batch+json"

  /// Returns the headers that give a record's position. `delivery` is 1 for the first attempt.
  public static func place(
    subscription: String, stream: String, shard: Int, _ offset: Offset, delivery: Int
  ) -> [(name: String, value: String)] {
    [
      ("millrace-subscription", subscription), ("millrace-stream", stream),
      ("millrace-shard", String(shard)), ("millrace-offset", offset.description),
      ("millrace-delivery", String(delivery)),
    ]
  }

  /// Writes the request body for `record`, and calls `add` with each request header.
  public static func write(
    _ record: RecordView, shard: Int, of source: EventSource, isStructured: Bool,
    into body: inout ByteBuffer, _ add: (String, String) -> Void
  ) {
    RecordHeaders.forward(record, named: ["traceparent", "tracestate"], add)
    guard !isStructured else {
      add("content-type", structured)
      return EventText.write(record, shard: shard, of: source, into: &body)
    }
    body.writeBytes(record.value)
    let form = EventText.form(of: record)
    if let key = record.key, !key.isEmpty { add("millrace-key", RecordHeaders.encoded(key)) }
    // In CloudEvents binary mode the content type describes the data, so an event without data has none.
    if record.value.isEmpty {
    } else if let type = record.contentType {
      add("content-type", String(decoding: type, as: UTF8.self))
    } else {
      add("content-type", form == .structured ? structured : "application/json")
    }
    if form == .record { addAttributes(of: record, shard: shard, source, add) }
    RecordHeaders.forwardAll(record, isEvent: form == .binary, add)
  }

  /// Adds the CloudEvents binary-mode headers for a record that was not appended as an event.
  private static func addAttributes(
    of record: RecordView, shard: Int, _ source: EventSource, _ add: (String, String) -> Void
  ) {
    add("ce-specversion", "1.0")
    add("ce-id", source.id(shard: shard, record.offset))
    add("ce-source", source.source)
    add("ce-type", EventSource.type)
    add("ce-time", RFC3339.text(record.timestamp))
    if let key = record.key, !key.isEmpty, String(validating: key, as: UTF8.self) != nil {
      add("ce-partitionkey", RecordHeaders.encoded(key))
    }
  }
}

/// Converts record headers to HTTP request headers.
private enum RecordHeaders {
  /// The limit for all record headers together. Most servers accept 8 KiB of headers in total.
  static let bytesMax = 4 << 10

  /// Forwards the headers in `names` whose values are valid in HTTP.
  static func forward(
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

  /// Forwards event attributes under their own names, and other headers as `record-header-NAME`. Omits headers that are
  /// not valid in HTTP or that exceed `bytesMax`.
  static func forwardAll(_ record: RecordView, isEvent: Bool, _ add: (String, String) -> Void) {
    guard record.headerCount > 0 else { return }
    var remainingBytes = bytesMax
    record.forEachHeader { name, value in
      guard name.count + value.count <= remainingBytes, !name.isEmpty,
        name.allSatisfy(\.isHTTPToken)
      else { return }
      let text = String(decoding: name, as: UTF8.self)
      if isEvent, text.hasPrefix("ce-") {
        add(text, encoded(value))
      } else if text == "traceparent" || text == "tracestate" || !isPlain(value) {
        return
      } else {
        add("record-header-" + text, String(decoding: value, as: UTF8.self))
      }
      remainingBytes -= name.count + value.count
    }
  }

  /// Whether an HTTP header can carry `value` unchanged.
  private static func isPlain(_ value: UnsafeRawBufferPointer) -> Bool {
    guard let first = value.first, let last = value.last, first > 32, last > 32 else {
      return false
    }
    return value.allSatisfy { ($0 >= 32 || $0 == 9) && $0 != 127 }
      && String(validating: value, as: UTF8.self) != nil
  }

  /// Percent-encodes spaces, double quotes, percent signs and all bytes that are not printable ASCII, as the
  /// CloudEvents HTTP binding requires (§3.1.3.2).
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
