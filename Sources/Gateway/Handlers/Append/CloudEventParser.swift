// CloudEvents 1.0 over HTTP: structured, in batches, and the attributes of binary mode.
import Engine
import NIOCore
import Wire

/// A structured event is kept whole, as the JSON value it is; in binary mode its attributes are the record's headers,
/// with `ce-` before their names as they came, and its data is the value.
struct CloudEventParser {
  private let bytes: UnsafeRawBufferPointer
  private let hasLineBreaks: Bool
  private let limits: RequestLimits

  /// - Throws: `bad_json`.
  init(_ bytes: UnsafeRawBufferPointer, _ limits: RequestLimits) throws(Problem) {
    let body = try JSONBody(bytes)
    self.bytes = body.value
    hasLineBreaks = body.hasLineBreaks
    self.limits = limits
  }

  func readOne(
    _ headers: AppendHeaders, into partitioner: inout RecordPartitioner
  ) throws(Problem) {
    var parts = RecordParts(limits)
    try parts.set(headers)
    if let key = try Self.checkedKey(of: bytes, at: "") {
      try Self.rejectSecondKey(headers)
      parts.setKey(key)
    }
    try add(bytes, parts, into: &partitioner)
  }

  func readBatch(into partitioner: inout RecordPartitioner) throws(Problem) {
    var parts = RecordParts(limits)
    var index = 0
    let isArray = try JSONScanner.forEachElement(in: bytes) { range throws(Problem) in
      let event = UnsafeRawBufferPointer(rebasing: bytes[range])
      parts.removeAll()
      if let key = try Self.checkedKey(of: event, at: "/\(index)") { parts.setKey(key) }
      try add(event, parts, into: &partitioner)
      index += 1
      return true
    }
    guard isArray else { throw JSONFields.wrongType("", "an array of events") }
  }

  private func add(
    _ event: UnsafeRawBufferPointer, _ parts: RecordParts, into partitioner: inout RecordPartitioner
  ) throws(Problem) {
    guard hasLineBreaks else { return try partitioner.add(event, parts) }
    try JSONScanner.flattened(event).withUnsafeReadableBytes { event throws(Problem) in
      try partitioner.add(event, parts)
    }
  }

  static func rejectSecondKey(_ headers: AppendHeaders) throws(Problem) {
    guard headers.key == nil else {
      throw AppendHeaders.invalid(
        "record-key",
        "This header cannot be used when the event has a partitionkey, which sets the record key.")
    }
  }

  /// The `partitionkey` of an event in the JSON format, once the event is known to be one.
  /// - Throws: `bad_cloudevent` with the attribute's pointer.
  private static func checkedKey(
    of event: UnsafeRawBufferPointer, at pointer: String
  ) throws(Problem) -> [UInt8]? {
    do throws(StructuredEvent.Fault) {
      return try StructuredEvent.key(of: event)
    } catch {
      throw invalid(
        error.member.map { JSONFields.pointer(pointer, $0) } ?? pointer, error.reason)
    }
  }

  private static func invalid(_ pointer: String, _ reason: String) -> Problem {
    Problem(
      .badCloudEvent, "\(pointer.isEmpty ? "The event" : pointer) \(reason).",
      facts: [("pointer", .text(pointer))])
  }

  // MARK: Binary mode

  /// The attributes of binary mode: percent-decoded (HTTP binding §3.1.3.2), the required ones there.
  /// - Throws: `bad_cloudevent` with the header's name.
  static func decoded(
    _ attributes: [(name: String, value: String)]
  ) throws(Problem) -> [(name: String, value: String)] {
    func invalid(_ name: String, _ reason: String) -> Problem {
      Problem(.badCloudEvent, "ce-\(name) \(reason).", facts: [("header", .text("ce-\(name)"))])
    }
    var decoded: [(name: String, value: String)] = []
    for (name, value) in attributes {
      guard let text = PercentCoding.decoded(value, plusIsSpace: false), !text.isEmpty else {
        throw invalid(name, "must be non-empty, percent-encoded text")
      }
      decoded.append((name, text))
    }
    for name in StructuredEvent.required where !decoded.contains(where: { $0.name == name }) {
      throw invalid(name, "is missing")
    }
    guard decoded.contains(where: { $0.name == "specversion" && $0.value == "1.0" }) else {
      throw invalid("specversion", "must be 1.0")
    }
    return decoded
  }
}
