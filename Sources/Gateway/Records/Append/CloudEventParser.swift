// Parses CloudEvents 1.0 in the structured, batched and binary modes of the HTTP binding.
import GatewayCore
import NIOCore
import Wire

/// A structured event is stored unchanged as a JSON value. In binary mode, the attributes become record headers with
/// the prefix `ce-`, and the data becomes the value.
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
      throw Problem.invalidHeader(
        "record-key",
        "This header cannot be used when the event has a partitionkey, which sets the record key.")
    }
  }

  /// Validates a structured event and returns its `partitionkey`.
  /// - Throws: `bad_cloudevent` with the JSON pointer of the invalid attribute.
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

  /// Percent-decodes the attributes of binary mode (HTTP binding §3.1.3.2) and checks that the required ones exist.
  /// - Throws: `bad_cloudevent` with the name of the invalid header.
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
