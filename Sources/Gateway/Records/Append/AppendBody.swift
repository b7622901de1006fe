// Determines the format of an append's body and parses it into records.
import GatewayCore
import NIOCore
import Wire

/// The format of an append's body, as determined by its content type.
enum AppendFormat: Equatable {
  case json
  case ndjson
  /// JSON values that follow each other with or without whitespace.
  case concatenated
  /// One text record per line.
  case textLines
  case envelope
  case event
  case eventBatch
  /// A CloudEvent in binary mode. The attributes are `ce-*` headers, and the body is the data.
  case binaryEvent
  case opaque

  /// - Throws: `unsupported_media_type` if the content type is invalid or unsupported.
  init(_ headers: borrowing AppendHeaders, _ body: ByteBuffer) throws(Problem) {
    self =
      switch headers.contentType {
      // Match the usual spellings first, because normalizing the type allocates.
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
    // The content type selects structured mode regardless of any `ce-*` headers (CloudEvents HTTP binding §3).
    case "application/cloudevents+json": .event
    case "application/cloudevents-batch+json": .eventBatch
    case _ where !headers.eventAttributes.isEmpty: .binaryEvent
    case "application/json": .json
    case "application/vnd.millrace.records+json": .envelope
    case _ where type.isLines: .ndjson
    case _ where type.isJSONAlias: .json
    default: .opaque
    }
  }

  /// Detects JSON and NDJSON in a body without a content type, which is what clients such as Python's `requests` send
  /// for text.
  /// - Parameter allowsLines: False if the request has a record key or record headers, which imply a single record.
  private static func detected(_ body: ByteBuffer, allowsLines: Bool) -> AppendFormat {
    body.withUnsafeReadableBytes { bytes in
      if let text = UTF16Detector.text(bytes) {
        // Treat UTF-16 JSON as JSON, so that it is rejected with an explanation instead of stored as bytes.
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

  /// Whether every line is a JSON object. Limits are checked later, during parsing.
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

  /// Whether the body is one record, whose key and headers can be set by request headers.
  var isSingle: Bool {
    switch self {
    case .json, .event, .binaryEvent, .opaque: true
    case .ndjson, .concatenated, .textLines, .envelope, .eventBatch: false
    }
  }

  /// Whether the body is a form of JSON, and so must be UTF-8.
  var isText: Bool { self != .opaque && self != .binaryEvent && self != .textLines }

  /// Whether the body consists of the records' JSON values, without keys or attributes.
  var hasJSONValues: Bool { self == .json || self == .ndjson || self == .concatenated }

  /// The description of the format in error messages.
  var name: String {
    switch self {
    case .json: "JSON"
    case .ndjson: "NDJSON"
    case .concatenated: "concatenated JSON"
    case .textLines: "lines of text"
    case .envelope: "a list of records"
    case .event, .binaryEvent: "a CloudEvent"
    case .eventBatch: "a batch of CloudEvents"
    case .opaque: "opaque bytes"
    }
  }
}

/// Parses one body into a `RecordPartitioner`. If parsing fails, no record of the request is appended.
package struct AppendBody {
  let format: AppendFormat
  let headers: AppendHeaders
  let keyPointer: JSONPointer?
  /// Whether each element of a JSON array becomes a separate record.
  let isSplit: Bool
  let limits: RequestLimits
  var allowsUnpairedSurrogates = false

  func read(_ bytes: UnsafeRawBufferPointer, into partitioner: inout RecordPartitioner)
    throws(Problem)
  {
    do { try addRecords(bytes, to: &partitioner) } catch {
      guard error.errorCode == .columnMismatch, isSplit || !format.isSingle else { throw error }
      throw Location.record(partitioner.count).locating(error)
    }
    guard partitioner.count > 0 else { throw Self.empty }
  }

  private func addRecords(_ bytes: UnsafeRawBufferPointer, to partitioner: inout RecordPartitioner)
    throws(Problem)
  {
    switch format {
    case .json where isSplit: try readElements(bytes, into: &partitioner)
    case .json: try readJSON(bytes, into: &partitioner)
    case .ndjson: try readLines(bytes, into: &partitioner)
    case .concatenated, .textLines: preconditionFailure("only BatchReader parses \(format.name)")
    case .envelope:
      var reader = try EnvelopeParser(bytes, limits, contentType: headers.contentType)
      try reader.read(into: &partitioner)
    case .event: try CloudEventParser(bytes, limits).readOne(headers, into: &partitioner)
    case .eventBatch: try CloudEventParser(bytes, limits).readBatch(into: &partitioner)
    case .binaryEvent: try readBinaryEvent(bytes, into: &partitioner)
    case .opaque: try readOpaque(bytes, into: &partitioner)
    }
  }

  static let empty = Problem(
    .emptyBody, "The body contains no records. An append requires at least one.")
  static let emptyClose = Problem(
    .emptyBody,
    "The body contains no records. To close the stream without appending, send "
      + "POST /v1/streams/{stream}:close.")

  // MARK: One JSON value

  private func readJSON(
    _ bytes: UnsafeRawBufferPointer, into partitioner: inout RecordPartitioner
  ) throws(Problem) {
    let body = try JSONBody(bytes, allowsUnpairedSurrogates: allowsUnpairedSurrogates)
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
      return try addKeyed(value, keyPointer, at: .onlyRecord, into: &partitioner)
    }
    if headers.key == nil, headers.recordHeaders.isEmpty { return try partitioner.addPlain(value) }
    var parts = RecordParts(limits)
    try parts.set(headers)
    if let keyPointer {
      try Self.withKey(of: value, keyPointer, at: .onlyRecord) { key throws(Problem) in
        parts.setKey(key)
      }
    }
    try partitioner.add(value, parts)
  }

  private func readElements(
    _ bytes: UnsafeRawBufferPointer, into partitioner: inout RecordPartitioner
  ) throws(Problem) {
    let body = try JSONBody(bytes, allowsUnpairedSurrogates: allowsUnpairedSurrogates)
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
      // Look for byte order marks only after a failure, so that valid bodies are not slowed down.
      guard let unmarked = Self.withoutByteOrderMarks(bytes) else {
        throw Problem(parseError: error, limits)
      }
      return try unmarked.withUnsafeBufferPointer { bytes throws(Problem) in
        try readLines(UnsafeRawBufferPointer(bytes), into: &partitioner)
      }
    }
    if keyPointer == nil, partitioner.add(lines, of: bytes) { return }
    // Blank lines are skipped, so a record's index can differ from its line number.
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

  /// Replaces byte order marks at the start of lines, as in concatenated files, with spaces. This preserves the byte
  /// offsets in errors. Returns nil if there are none.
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
    try addKeyed(value, keyPointer, at: .record(partitioner.count), into: &partitioner)
  }

  // MARK: Key extraction

  /// Identifies a record in an error. The text is built only if there is an error.
  enum Location {
    case onlyRecord
    /// The index of a record in a batch.
    case record(Int)
    /// The line number in an upload, starting at 1.
    case line(Int)

    /// Adds the location to an error about one record.
    func locating(_ problem: Problem) -> Problem {
      var problem = problem
      switch self {
      case .onlyRecord: break
      case .record(let index):
        problem.detail = "Record \(index): \(problem.detail)"
        problem.facts.append(("record", .number(index)))
      case .line(let number):
        problem.detail = "Line \(number): \(problem.detail)"
        problem.facts.append(("line", .number(number)))
      }
      return problem
    }

    fileprivate func keyNotFound(_ reason: String) -> Problem {
      switch self {
      case .onlyRecord: Problem(.keyNotFound, reason)
      case .record(let index):
        Problem(.keyNotFound, "Record \(index): \(reason)", facts: [("record", .number(index))])
      case .line(let number): Problem(.keyNotFound, "Line \(number): \(reason)")
      }
    }
  }

  private func addKeyed(
    _ value: UnsafeRawBufferPointer, _ pointer: JSONPointer, at location: Location,
    into partitioner: inout RecordPartitioner
  ) throws(Problem) {
    try Self.withKey(of: value, pointer, at: location) { key throws(Problem) in
      try partitioner.add(value, key: key)
    }
  }

  /// Calls `body` with the key at `pointer`: the content of a string, or the literal text of a number or boolean.
  static func withKey(
    of value: UnsafeRawBufferPointer, _ pointer: JSONPointer, at location: Location,
    _ body: (UnsafeRawBufferPointer) throws(Problem) -> Void
  ) throws(Problem) {
    guard let range = JSONScanner.locate(pointer, in: value) else {
      throw location.keyNotFound("The record has no value at \(pointer) (key_pointer).")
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
      throw location.keyNotFound(
        "The value at \(pointer) (key_pointer) must be a string, a number or a boolean.")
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

  package static let unknownType = "application/octet-stream"

  private func readBinaryEvent(
    _ bytes: UnsafeRawBufferPointer, into partitioner: inout RecordPartitioner
  ) throws(Problem) {
    var parts = RecordParts(limits)
    try parts.set(headers)
    let attributes = try CloudEventParser.decoded(headers.eventAttributes)
    for (name, value) in attributes {
      try parts.addHeader(
        "ce-\(name)".utf8, value.utf8,
        repeated: Problem.invalidHeader(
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
        "Line \(line) has invalid JSON at byte offset \(syntaxError.position): "
          + "\(syntaxError.reason)."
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
