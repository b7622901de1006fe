// The bodies of an append: each content type's way from bytes to records.
import Engine
import NIOCore
import Wire

/// What a content type says about a body.
enum AppendFormat: Equatable {
  case json
  case ndjson
  case envelope
  case event
  case eventBatch
  /// Attributes are `ce-*` headers; the body is the data.
  case binaryEvent
  case opaque

  /// - Throws: `unsupported_media_type` if the type is none.
  init(_ headers: borrowing AppendHeaders, _ body: ByteBuffer) throws(Problem) {
    self =
      switch headers.contentType {
      // Spelt as clients spell them, the common types need no copy.
      case "application/json" where headers.eventAttributes.isEmpty: .json
      case "application/x-ndjson" where headers.eventAttributes.isEmpty: .ndjson
      case let type?: try Self.named(type, headers)
      case nil where !headers.eventAttributes.isEmpty: .binaryEvent
      case nil: Self.unnamed(body, isAlone: headers.key == nil && headers.recordHeaders.isEmpty)
      }
  }

  private static func named(
    _ text: String, _ headers: borrowing AppendHeaders
  ) throws(Problem) -> AppendFormat {
    let type = MediaType(text)
    guard type.isValid else {
      throw Problem(
        .unsupportedMediaType,
        "\(text) is not a valid media type. Use application/json for JSON or application/x-ndjson "
          + "for one JSON value per line.",
        facts: [("content_type", .text(text))])
    }
    if type.isSequence {
      throw Problem(
        .unsupportedMediaType,
        "\(text) (RFC 7464) is not supported. Send one JSON value per line as "
          + "application/x-ndjson.",
        facts: [("content_type", .text(text))])
    }
    return switch type.essence {
    // Structured mode goes by the type, whatever the headers (HTTP binding §3).
    case "application/cloudevents+json": .event
    case "application/cloudevents-batch+json": .eventBatch
    case _ where !headers.eventAttributes.isEmpty: .binaryEvent
    case "application/json": .json
    case "application/vnd.millrace.records+json": .envelope
    case _ where type.isLines: .ndjson
    case _ where type.isNamedJSON: .json
    default: .opaque
    }
  }

  /// Python's `requests`, and others, name no type for text: an object, an array, or objects a line each are JSON all
  /// the same.
  /// - Parameter isAlone: no header gives the record a key or headers, as only that of a single one can.
  private static func unnamed(_ body: ByteBuffer, isAlone: Bool) -> AppendFormat {
    body.withUnsafeReadableBytes { bytes in
      if let text = UTF16Guess.text(bytes) {
        // As JSON it is refused, and told why.
        return text.withUnsafeBytes { unnamed($0, isAlone: true) } == .opaque ? .opaque : .json
      }
      return unnamed(bytes, isAlone: isAlone)
    }
  }

  private static func unnamed(_ bytes: UnsafeRawBufferPointer, isAlone: Bool) -> AppendFormat {
    let bytes = UnsafeRawBufferPointer(rebasing: bytes[UTF8Check.markLength(bytes)...])
    guard let first = bytes.first(where: { !" \t\r\n".utf8.contains($0) }),
      first == UInt8(ascii: "{") || first == UInt8(ascii: "[")
    else { return .opaque }
    do throws(JSONFault) {
      _ = try JSONScanner.extent(bytes)
      return .json
    } catch {
      return isAlone && error.follows && isObjects(bytes) ? .ndjson : .opaque
    }
  }

  /// Whether each line is a JSON object. How many there may be is looked at when they are read.
  private static func isObjects(_ bytes: UnsafeRawBufferPointer) -> Bool {
    do throws(NDJSONFault) {
      var isAll = true
      try JSONScanner.lines(bytes, limits: NDJSONLimits(recordsMax: .max, recordBytesMax: .max))
        .forEachRange { isAll = isAll && bytes[$0.lowerBound] == UInt8(ascii: "{") }
      return isAll
    } catch {
      return false
    }
  }

  /// Whether it is one record, which headers may give key and headers.
  var isSingle: Bool {
    switch self {
    case .json, .event, .binaryEvent, .opaque: true
    case .ndjson, .envelope, .eventBatch: false
    }
  }

  /// JSON of one kind or another, which is UTF-8.
  var isText: Bool { self != .opaque && self != .binaryEvent }

  /// How problems call the body.
  var name: String {
    switch self {
    case .json: "JSON"
    case .ndjson: "NDJSON"
    case .envelope: "a list of records"
    case .event, .binaryEvent: "a CloudEvent"
    case .eventBatch: "a batch of CloudEvents"
    case .opaque: "opaque bytes"
    }
  }
}

/// Reads one body into a sorter. Whatever it refuses, nothing of the request is appended.
struct AppendBody {
  let format: AppendFormat
  let headers: AppendHeaders
  let keyPointer: JSONPointer?
  /// Each element of a JSON array is a record.
  let isSplit: Bool
  let limits: RequestLimits

  func read(_ bytes: UnsafeRawBufferPointer, into sorter: inout RecordPartitioner) throws(Problem) {
    switch format {
    case .json where isSplit: try readElements(bytes, into: &sorter)
    case .json: try readJSON(bytes, into: &sorter)
    case .ndjson: try readLines(bytes, into: &sorter)
    case .envelope:
      var reader = try EnvelopeReader(bytes, limits)
      try reader.read(into: &sorter)
    case .event: try EventReader(bytes, limits).readOne(headers, into: &sorter)
    case .eventBatch: try EventReader(bytes, limits).readBatch(into: &sorter)
    case .binaryEvent: try readBinaryEvent(bytes, into: &sorter)
    case .opaque: try readOpaque(bytes, into: &sorter)
    }
    guard sorter.count > 0 else { throw Self.empty }
  }

  static let empty = Problem(
    .emptyBody, "The body contains no records. An append requires at least one.")

  // MARK: One JSON value

  private func readJSON(
    _ bytes: UnsafeRawBufferPointer, into sorter: inout RecordPartitioner
  ) throws(Problem) {
    let body = try JSONBody(bytes)
    guard body.hasLineBreaks else { return try addJSON(body.value, into: &sorter) }
    let flat = JSONScanner.flattened(body.value)
    try flat.withUnsafeReadableBytes { value throws(Problem) in
      try addJSON(value, into: &sorter)
    }
  }

  private func addJSON(
    _ value: UnsafeRawBufferPointer, into sorter: inout RecordPartitioner
  ) throws(Problem) {
    if let keyPointer, headers.recordHeaders.isEmpty {
      return try addKeyed(value, keyPointer, where: "", facts: [], into: &sorter)
    }
    if headers.key == nil, headers.recordHeaders.isEmpty { return try sorter.addPlain(value) }
    var parts = RecordParts(limits)
    try parts.set(headers)
    if let keyPointer {
      try Self.withKey(of: value, keyPointer, where: "", facts: []) { key throws(Problem) in
        parts.setKey(key)
      }
    }
    try sorter.add(value, parts)
  }

  private func readElements(
    _ bytes: UnsafeRawBufferPointer, into sorter: inout RecordPartitioner
  ) throws(Problem) {
    let body = try JSONBody(bytes)
    let isArray = try JSONScanner.forEachElement(in: body.value) { range throws(Problem) in
      let element = UnsafeRawBufferPointer(rebasing: body.value[range])
      if body.hasLineBreaks {
        try JSONScanner.flattened(element).withUnsafeReadableBytes { element throws(Problem) in
          try addLine(element, into: &sorter)
        }
      } else {
        try addLine(element, into: &sorter)
      }
      return true
    }
    guard isArray else { throw JSONFields.wrongType("", "an array when split=true") }
  }

  // MARK: Lines

  private func readLines(
    _ bytes: UnsafeRawBufferPointer, into sorter: inout RecordPartitioner
  ) throws(Problem) {
    let lines: NDJSONLines
    do throws(NDJSONFault) {
      lines = try JSONScanner.lines(
        bytes,
        limits: NDJSONLimits(
          recordsMax: limits.batchRecordsMax, recordBytesMax: limits.recordBytesMax))
    } catch {
      // Looked for only now, so that other bodies need not pay for it.
      guard let unmarked = Self.withoutMarks(bytes) else { throw Problem(fault: error, limits) }
      return try unmarked.withUnsafeBufferPointer { bytes throws(Problem) in
        try readLines(UnsafeRawBufferPointer(bytes), into: &sorter)
      }
    }
    // Values that lie in the body as a frame wants them: one copy for all.
    if keyPointer == nil, lines.isVerbatim, lines.count > 0 {
      return sorter.addPlainRegion(bytes, lengths: lines.lengths)
    }
    // Blank lines are passed over, so a record's number is not its line's; where a line is wrong both are told.
    try lines.forEachRange { range throws(Problem) in
      let line = UnsafeRawBufferPointer(rebasing: bytes[range])
      guard lines.hasCarriageReturns, line.contains(UInt8(ascii: "\r")) else {
        return try addLine(line, into: &sorter)
      }
      try JSONScanner.flattened(line).withUnsafeReadableBytes { line throws(Problem) in
        try addLine(line, into: &sorter)
      }
    }
  }

  /// Files that each begin with a byte order mark, joined: spaces instead, so that places stay what they are.
  /// nil if no line begins with one.
  private static func withoutMarks(_ bytes: UnsafeRawBufferPointer) -> [UInt8]? {
    var unmarked: [UInt8]?
    var start = 0
    while start < bytes.count {
      let line = bytes[start...]
      let mark = UTF8Check.markLength(line)
      if mark > 0 {
        var text = unmarked ?? Array(bytes)
        unmarked = nil
        for place in start..<(start + mark) { text[place] = UInt8(ascii: " ") }
        unmarked = text
      }
      guard let end = line.firstIndex(of: UInt8(ascii: "\n")) else { break }
      start = end + 1
    }
    return unmarked
  }

  private func addLine(
    _ value: UnsafeRawBufferPointer, into sorter: inout RecordPartitioner
  ) throws(Problem) {
    guard let keyPointer else { return try sorter.addPlain(value) }
    let index = sorter.count
    try addKeyed(
      value, keyPointer, where: "Record \(index): ", facts: [("record", .number(index))],
      into: &sorter)
  }

  // MARK: Keys out of values

  private func addKeyed(
    _ value: UnsafeRawBufferPointer, _ pointer: JSONPointer, where place: String,
    facts: [(name: String, value: Problem.Fact)], into sorter: inout RecordPartitioner
  ) throws(Problem) {
    try Self.withKey(of: value, pointer, where: place, facts: facts) { key throws(Problem) in
      try sorter.add(value, key: key)
    }
  }

  /// Lends the key: a string's text, or a number, true or false as it is written.
  static func withKey(
    of value: UnsafeRawBufferPointer, _ pointer: JSONPointer, where place: String,
    facts: [(name: String, value: Problem.Fact)],
    _ body: (UnsafeRawBufferPointer) throws(Problem) -> Void
  ) throws(Problem) {
    guard let range = JSONScanner.locate(pointer, in: value) else {
      throw Problem(
        .keyNotFound, "\(place)The record has no value at \(pointer) (key_pointer).", facts: facts)
    }
    let found = UnsafeRawBufferPointer(rebasing: value[range])
    switch found[0] {
    case UInt8(ascii: "\""):
      if let plain = JSONScanner.plainContent(of: found) { return try body(plain) }
      let text = JSONScanner.unescaped(found)
      try text.withUnsafeBufferPointer { key throws(Problem) in
        try body(UnsafeRawBufferPointer(key))
      }
    case UInt8(ascii: "{"), UInt8(ascii: "["), UInt8(ascii: "n"):
      throw Problem(
        .keyNotFound,
        "\(place)The value at \(pointer) (key_pointer) must be a string, a number or a boolean.",
        facts: facts)
    default: try body(found)
    }
  }

  // MARK: Opaque bytes

  private func readOpaque(
    _ bytes: UnsafeRawBufferPointer, into sorter: inout RecordPartitioner
  ) throws(Problem) {
    var parts = RecordParts(limits)
    try parts.set(headers)
    parts.setContentType((headers.contentType ?? Self.unknownType).utf8)
    try sorter.add(bytes, parts)
  }

  static let unknownType = "application/octet-stream"

  private func readBinaryEvent(
    _ bytes: UnsafeRawBufferPointer, into sorter: inout RecordPartitioner
  ) throws(Problem) {
    var parts = RecordParts(limits)
    try parts.set(headers)
    let attributes = try EventReader.decoded(headers.eventAttributes)
    for (name, value) in attributes {
      try parts.addHeader(
        "ce-\(name)".utf8, value.utf8,
        repeated: AppendHeaders.refusal(
          "record-header-ce-\(name)", "The event already has this attribute."))
    }
    if let key = attributes.first(where: { $0.name == "partitionkey" })?.value {
      try EventReader.refuseSecondKey(headers)
      parts.setKey(key.utf8)
    }
    let type = headers.contentType.map { MediaType($0).essence }
    guard type == "application/json", !bytes.isEmpty else {
      parts.setContentType((headers.contentType ?? Self.unknownType).utf8)
      return try sorter.add(bytes, parts)
    }
    let value = JSONScanner.flattened(try JSONBody(bytes).value)
    try value.withUnsafeReadableBytes { value throws(Problem) in try sorter.add(value, parts) }
  }
}

extension Problem {
  init(fault: NDJSONFault, _ limits: RequestLimits) {
    switch fault {
    case .line(let line, let fault):
      self.init(
        .badJSON,
        "Line \(line) has invalid JSON at byte offset \(fault.position): \(fault.reason)."
          + (fault.follows
            ? " Note that curl -d removes line breaks; use --data-binary to keep them." : ""),
        facts: [("line", .number(line)), ("position", .text(String(fault.position)))])
    case .recordTooLarge(let line, let bytes, _):
      self.init(recordOver: limits, bytes: bytes, facts: [("line", .number(line))])
    case .tooManyRecords:
      self.init(batchOver: limits)
    }
  }
}
