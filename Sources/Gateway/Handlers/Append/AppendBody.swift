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
      case let type?: try Self.declared(type, headers)
      case nil where !headers.eventAttributes.isEmpty: .binaryEvent
      case nil:
        Self.detected(body, allowsLines: headers.key == nil && headers.recordHeaders.isEmpty)
      }
  }

  private static func declared(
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
  private static func detected(_ body: ByteBuffer, allowsLines: Bool) -> AppendFormat {
    body.withUnsafeReadableBytes { bytes in
      if let text = UTF16Detector.text(bytes) {
        // As JSON it is refused, and told why.
        return text.withUnsafeBytes { detected($0, allowsLines: true) } == .opaque ? .opaque : .json
      }
      return detected(bytes, allowsLines: allowsLines)
    }
  }

  private static func detected(_ bytes: UnsafeRawBufferPointer, allowsLines: Bool) -> AppendFormat {
    let bytes = UnsafeRawBufferPointer(rebasing: bytes[UTF8Check.markLength(bytes)...])
    guard let first = bytes.first(where: { !" \t\r\n".utf8.contains($0) }),
      first == UInt8(ascii: "{") || first == UInt8(ascii: "[")
    else { return .opaque }
    do throws(JSONFault) {
      _ = try JSONScanner.extent(bytes)
      return .json
    } catch {
      return allowsLines && error.follows && isObjects(bytes) ? .ndjson : .opaque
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

  func read(_ bytes: UnsafeRawBufferPointer, into partitioner: inout RecordPartitioner)
    throws(Problem)
  {
    switch format {
    case .json where isSplit: try readElements(bytes, into: &partitioner)
    case .json: try readJSON(bytes, into: &partitioner)
    case .ndjson: try readLines(bytes, into: &partitioner)
    case .envelope:
      var reader = try EnvelopeParser(bytes, limits)
      try reader.read(into: &partitioner)
    case .event: try CloudEventParser(bytes, limits).readOne(headers, into: &partitioner)
    case .eventBatch: try CloudEventParser(bytes, limits).readBatch(into: &partitioner)
    case .binaryEvent: try readBinaryEvent(bytes, into: &partitioner)
    case .opaque: try readOpaque(bytes, into: &partitioner)
    }
    guard partitioner.count > 0 else { throw Self.empty }
  }

  static let empty = Problem(
    .emptyBody, "The body contains no records. An append requires at least one.")

  // MARK: One JSON value

  private func readJSON(
    _ bytes: UnsafeRawBufferPointer, into partitioner: inout RecordPartitioner
  ) throws(Problem) {
    let body = try JSONBody(bytes)
    guard body.hasLineBreaks else { return try addJSON(body.value, into: &partitioner) }
    let flat = JSONScanner.flattened(body.value)
    try flat.withUnsafeReadableBytes { value throws(Problem) in
      try addJSON(value, into: &partitioner)
    }
  }

  private func addJSON(
    _ value: UnsafeRawBufferPointer, into partitioner: inout RecordPartitioner
  ) throws(Problem) {
    if let keyPointer, headers.recordHeaders.isEmpty {
      return try addKeyed(value, keyPointer, location: "", facts: [], into: &partitioner)
    }
    if headers.key == nil, headers.recordHeaders.isEmpty { return try partitioner.addPlain(value) }
    var parts = RecordParts(limits)
    try parts.set(headers)
    if let keyPointer {
      try Self.withKey(of: value, keyPointer, location: "", facts: []) { key throws(Problem) in
        parts.setKey(key)
      }
    }
    try partitioner.add(value, parts)
  }

  private func readElements(
    _ bytes: UnsafeRawBufferPointer, into partitioner: inout RecordPartitioner
  ) throws(Problem) {
    let body = try JSONBody(bytes)
    let isArray = try JSONScanner.forEachElement(in: body.value) { range throws(Problem) in
      let element = UnsafeRawBufferPointer(rebasing: body.value[range])
      if body.hasLineBreaks {
        try JSONScanner.flattened(element).withUnsafeReadableBytes { element throws(Problem) in
          try addLine(element, into: &partitioner)
        }
      } else {
        try addLine(element, into: &partitioner)
      }
      return true
    }
    guard isArray else { throw JSONFields.wrongType("", "an array when split=true") }
  }

  // MARK: Lines

  private func readLines(
    _ bytes: UnsafeRawBufferPointer, into partitioner: inout RecordPartitioner
  ) throws(Problem) {
    let lines: NDJSONLines
    do throws(NDJSONFault) {
      lines = try JSONScanner.lines(
        bytes,
        limits: NDJSONLimits(
          recordsMax: limits.batchRecordsMax, recordBytesMax: limits.recordBytesMax))
    } catch {
      // Looked for only now, so that other bodies need not pay for it.
      guard let unmarked = Self.withoutByteOrderMarks(bytes) else {
        throw Problem(parseError: error, limits)
      }
      return try unmarked.withUnsafeBufferPointer { bytes throws(Problem) in
        try readLines(UnsafeRawBufferPointer(bytes), into: &partitioner)
      }
    }
    // Values that lie in the body as a frame wants them: one copy for all.
    if keyPointer == nil, lines.isVerbatim, lines.count > 0 {
      return partitioner.addPlainRegion(bytes, lengths: lines.lengths)
    }
    // Blank lines are passed over, so a record's number is not its line's; where a line is wrong both are told.
    try lines.forEachRange { range throws(Problem) in
      let line = UnsafeRawBufferPointer(rebasing: bytes[range])
      guard lines.hasCarriageReturns, line.contains(UInt8(ascii: "\r")) else {
        return try addLine(line, into: &partitioner)
      }
      try JSONScanner.flattened(line).withUnsafeReadableBytes { line throws(Problem) in
        try addLine(line, into: &partitioner)
      }
    }
  }

  /// Files that each begin with a byte order mark, joined: spaces instead, so that places stay what they are.
  /// nil if no line begins with one.
  private static func withoutByteOrderMarks(_ bytes: UnsafeRawBufferPointer) -> [UInt8]? {
    var unmarked: [UInt8]?
    var start = 0
    while start < bytes.count {
      let line = bytes[start...]
      let mark = UTF8Check.markLength(line)
      if mark > 0 {
        var text = unmarked ?? Array(bytes)
        unmarked = nil
        for index in start..<(start + mark) { text[index] = UInt8(ascii: " ") }
        unmarked = text
      }
      guard let end = line.firstIndex(of: UInt8(ascii: "\n")) else { break }
      start = end + 1
    }
    return unmarked
  }

  private func addLine(
    _ value: UnsafeRawBufferPointer, into partitioner: inout RecordPartitioner
  ) throws(Problem) {
    guard let keyPointer else { return try partitioner.addPlain(value) }
    let index = partitioner.count
    try addKeyed(
      value, keyPointer, location: "Record \(index): ", facts: [("record", .number(index))],
      into: &partitioner)
  }

  // MARK: Keys out of values

  private func addKeyed(
    _ value: UnsafeRawBufferPointer, _ pointer: JSONPointer, location: String,
    facts: [(name: String, value: Problem.Fact)], into partitioner: inout RecordPartitioner
  ) throws(Problem) {
    try Self.withKey(of: value, pointer, location: location, facts: facts) { key throws(Problem) in
      try partitioner.add(value, key: key)
    }
  }

  /// Lends the key: a string's text, or a number, true or false as it is written.
  static func withKey(
    of value: UnsafeRawBufferPointer, _ pointer: JSONPointer, location: String,
    facts: [(name: String, value: Problem.Fact)],
    _ body: (UnsafeRawBufferPointer) throws(Problem) -> Void
  ) throws(Problem) {
    guard let range = JSONScanner.locate(pointer, in: value) else {
      throw Problem(
        .keyNotFound, "\(location)The record has no value at \(pointer) (key_pointer).",
        facts: facts)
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
        "\(location)The value at \(pointer) (key_pointer) must be a string, a number or a boolean.",
        facts: facts)
    default: try body(found)
    }
  }

  // MARK: Opaque bytes

  private func readOpaque(
    _ bytes: UnsafeRawBufferPointer, into partitioner: inout RecordPartitioner
  ) throws(Problem) {
    var parts = RecordParts(limits)
    try parts.set(headers)
    parts.setContentType((headers.contentType ?? Self.unknownType).utf8)
    try partitioner.add(bytes, parts)
  }

  static let unknownType = "application/octet-stream"

  private func readBinaryEvent(
    _ bytes: UnsafeRawBufferPointer, into partitioner: inout RecordPartitioner
  ) throws(Problem) {
    var parts = RecordParts(limits)
    try parts.set(headers)
    let attributes = try CloudEventParser.decoded(headers.eventAttributes)
    for (name, value) in attributes {
      try parts.addHeader(
        "ce-\(name)".utf8, value.utf8,
        repeated: AppendHeaders.invalid(
          "record-header-ce-\(name)", "The event already has this attribute."))
    }
    if let key = attributes.first(where: { $0.name == "partitionkey" })?.value {
      try CloudEventParser.rejectSecondKey(headers)
      parts.setKey(key.utf8)
    }
    let type = headers.contentType.map { MediaType($0).essence }
    guard type == "application/json", !bytes.isEmpty else {
      parts.setContentType((headers.contentType ?? Self.unknownType).utf8)
      return try partitioner.add(bytes, parts)
    }
    let value = JSONScanner.flattened(try JSONBody(bytes).value)
    try value.withUnsafeReadableBytes { value throws(Problem) in try partitioner.add(value, parts) }
  }
}

extension Problem {
  init(parseError error: NDJSONFault, _ limits: RequestLimits) {
    switch error {
    case .line(let line, let syntaxError):
      self.init(
        .badJSON,
        "Line \(line) has invalid JSON at byte offset \(syntaxError.position): \(syntaxError.reason)."
          + (syntaxError.follows
            ? " Note that curl -d removes line breaks; use --data-binary to keep them." : ""),
        facts: [("line", .number(line)), ("position", .text(String(syntaxError.position)))])
    case .recordTooLarge(let line, let bytes, _):
      self.init(recordOver: limits, bytes: bytes, facts: [("line", .number(line))])
    case .tooManyRecords:
      self.init(batchOver: limits)
    }
  }
}
