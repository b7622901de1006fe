// Validates the fields of a JSON object in a request. Each error includes the JSON pointer of the field.
import Engine
import NIOCore
import Wire

struct JSONFields {
  /// The JSON pointer of this object, which is empty for the root.
  let pointer: String
  private let members: JSONObject

  /// - Parameter known: The allowed field names, or nil to allow any.
  /// - Throws: `wrong_type` if `value` is not an object, or `unknown_field`.
  init(_ value: JSONValue, at pointer: String = "", known: [String]?) throws(Problem) {
    guard case .object(let members) = value else {
      throw Self.wrongType(pointer, "an object", isNull: value == .null)
    }
    self.pointer = pointer
    self.members = members
    guard let known else { return }
    for (name, _) in members where !known.contains(name) {
      throw Self.unknown(Self.pointer(pointer, name), known: known)
    }
  }

  static func pointer(_ parent: String, _ name: String) -> String {
    parent + JSONPointer(tokens: [name]).description
  }

  static func unknown(_ pointer: String, known: [String]) -> Problem {
    Problem(
      .unknownField, "Unknown field \(pointer). Valid fields: \(known.joined(separator: ", ")).",
      facts: [("pointer", .text(pointer))])
  }

  static func wrongType(_ pointer: String, _ expected: String, isNull: Bool = false) -> Problem {
    Problem(
      .wrongType,
      "\(pointer.isEmpty ? "The body" : pointer) must be \(expected)\(isNull ? ", not null" : "").",
      facts: [("pointer", .text(pointer))])
  }

  static func badValue(_ pointer: String, _ reason: String) -> Problem {
    Problem(.badValue, "\(pointer): \(reason)", facts: [("pointer", .text(pointer))])
  }

  func forEach(
    _ body: (_ name: String, _ value: JSONValue, _ pointer: String) throws(Problem) -> Void
  ) throws(Problem) {
    for (name, value) in members { try body(name, value, Self.pointer(pointer, name)) }
  }

  subscript(name: String) -> JSONValue? { members[name] }

  /// Returns a nested object. Like the other accessors, this returns nil if the field is absent.
  func object(_ name: String, known: [String]?) throws(Problem) -> JSONFields? {
    guard let value = self[name] else { return nil }
    return try JSONFields(value, at: Self.pointer(pointer, name), known: known)
  }

  func text(_ name: String) throws(Problem) -> String? {
    guard let value = self[name] else { return nil }
    guard case .string(let text) = value else {
      throw Self.wrongType(Self.pointer(pointer, name), "a string", isNull: value == .null)
    }
    return text
  }

  func integer(_ name: String, in range: ClosedRange<Int>) throws(Problem) -> Int? {
    guard let value = self[name] else { return nil }
    let pointer = Self.pointer(pointer, name)
    guard case .integer(let number) = value else {
      throw Self.wrongType(pointer, "an integer", isNull: value == .null)
    }
    guard range.contains(Int(number)) else {
      throw Self.badValue(
        pointer, "the value must be an integer from \(range.lowerBound) to \(range.upperBound).")
    }
    return Int(number)
  }

  /// Parses a positive size that is given as a string, or null.
  func bytesOrNull(_ name: String) throws(Problem) -> Field<Int?> {
    guard let value = self[name] else { return .absent }
    if value == .null { return .set(nil) }
    let pointer = Self.pointer(pointer, name)
    guard case .string(let text) = value else {
      throw Self.wrongType(
        pointer, "a string such as \"10GiB\" or \"1000000\" (bytes), or null")
    }
    guard let bytes = Int(decimal: text) ?? ByteCount.parse(text), bytes > 0 else {
      throw Self.badValue(
        pointer,
        "the value must be a positive size such as \"10GiB\", or a number of bytes such as "
          + "\"1000000\".")
    }
    return .set(bytes)
  }

  /// Parses a positive duration such as `"7d"`, or null.
  func durationOrNull(_ name: String) throws(Problem) -> Field<Duration?> {
    guard let value = self[name] else { return .absent }
    if value == .null { return .set(nil) }
    let pointer = Self.pointer(pointer, name)
    guard case .string(let text) = value else {
      throw Self.wrongType(pointer, "a duration such as \"7d\", or null")
    }
    guard let duration = DurationText.parse(text), duration > .zero else {
      throw Self.badValue(
        pointer,
        "the value must be a positive duration such as \"500ms\", \"30s\", \"12h\" or \"7d\".")
    }
    return .set(duration)
  }

  func duration(_ name: String, in range: ClosedRange<Duration>) throws(Problem) -> Duration? {
    guard let value = self[name] else { return nil }
    return try Self.duration(value, at: Self.pointer(pointer, name), in: range)
  }

  func durations(
    _ name: String, in range: ClosedRange<Duration>, countMax: Int
  ) throws(Problem) -> [Duration]? {
    guard let value = self[name] else { return nil }
    let pointer = Self.pointer(pointer, name)
    guard case .array(let elements) = value else {
      throw Self.wrongType(pointer, "an array of durations", isNull: value == .null)
    }
    guard elements.count <= countMax else {
      throw Self.badValue(pointer, "the array can have at most \(countMax) durations.")
    }
    var durations: [Duration] = []
    for (index, element) in elements.enumerated() {
      durations.append(try Self.duration(element, at: "\(pointer)/\(index)", in: range))
    }
    return durations
  }

  private static func duration(
    _ value: JSONValue, at pointer: String, in range: ClosedRange<Duration>
  ) throws(Problem) -> Duration {
    guard case .string(let text) = value else {
      throw wrongType(pointer, "a duration such as \"30s\"", isNull: value == .null)
    }
    guard let duration = DurationText.parse(text), range.contains(duration) else {
      throw badValue(
        pointer,
        "the value must be a duration from \(DurationText.format(range.lowerBound)) to "
          + "\(DurationText.format(range.upperBound)), such as \"30s\".")
    }
    return duration
  }

  func choice<Choice: RawRepresentable<String> & CaseIterable>(
    _ name: String, of type: Choice.Type
  ) throws(Problem) -> Choice? {
    guard let text = try text(name) else { return nil }
    guard let choice = Choice(rawValue: text) else {
      let choices = Choice.allCases.map(\.rawValue).joined(separator: ", ")
      throw Self.badValue(Self.pointer(pointer, name), "the value must be one of \(choices).")
    }
    return choice
  }

  /// Parses a resource name.
  /// - Parameter allowsSystemStream: Also accepts names such as `_audit`, for streams that are only read.
  func name(_ name: String, allowsSystemStream: Bool = false) throws(Problem) -> String? {
    guard let text = try text(name) else { return nil }
    guard allowsSystemStream ? ResourceName.isStream(text) : ResourceName.isValid(text) else {
      throw Self.badValue(
        Self.pointer(pointer, name),
        ResourceName.rule)
    }
    return text
  }
}

/// A JSON request body that can be parsed on any thread.
struct RequestJSON: Sendable {
  private let raw: ByteBuffer
  private let encoding: String?
  private let type: String?
  private let types: [String]
  private let bytesMax: Int
  private let limits: RequestLimits

  init(
    of request: Request, types: [String] = ["application/json"], bytesMax: Int = .max
  ) throws(Problem) {
    raw = request.exchange.body
    encoding = try request.header("content-encoding")
    type = raw.readableBytes > 0 ? try request.header("content-type") : nil
    self.types = types
    limits = request.limits
    self.bytesMax = min(bytesMax, limits.bodyBytesMax)
  }

  /// Returns the decompressed body, or nil if it is empty.
  /// - Throws: `unsupported_media_type`, `bad_encoding` or `body_too_large`.
  func bytes() throws(Problem) -> ByteBuffer? {
    var body = try limits.inflated(raw, encoding: encoding, bytesMax: bytesMax)
    try body.skipByteOrderMark()
    guard body.readableBytes > 0 else { return nil }
    if let type, !types.contains(MediaType(type).essence) {
      throw Problem(
        .unsupportedMediaType,
        "The content type \(type) is not supported here. Supported types: "
          + "\(types.joined(separator: ", ")).",
        facts: [("content_type", .text(type))])
    }
    return body
  }

  /// Returns the parsed body, or nil if it is empty.
  /// - Throws: `bad_json`, or the errors of `bytes()`.
  func value() throws(Problem) -> JSONValue? {
    guard let body = try bytes() else { return nil }
    do throws(JSONFault) {
      return try JSONValue.parse(body)
    } catch {
      throw Problem(parseError: error)
    }
  }
}

extension Request {
  static let patchTypes = ["application/merge-patch+json", "application/json"]

  /// Parses the small body of an action. The limit fits the largest one, which has an offset for each of 1,024 shards.
  func jsonBody() throws(Problem) -> JSONValue? {
    try RequestJSON(of: self, bytesMax: 64 << 10).value()
  }

  /// Parses a resource document with `read` and passes the result to `proceed`. Large bodies are parsed off the event
  /// loop.
  func withDocument<Value: Sendable>(
    types: [String] = ["application/json"], bytesMax: Int = .max,
    _ read: @escaping @Sendable (JSONValue?) throws(Problem) -> Value,
    then proceed: @escaping (Request, Value) throws(Problem) -> Void
  ) throws(Problem) {
    let body = try RequestJSON(of: self, types: types, bytesMax: bytesMax)
    try withBody(
      longFrom: 16 << 10, { () throws(Problem) in try read(try body.value()) }, then: proceed)
  }

  /// Checks that the body is empty or an empty object.
  /// - Throws: `unknown_field`.
  func requireNoFields() throws(Problem) {
    if let body = try jsonBody() { _ = try JSONFields(body, known: []) }
  }
}

extension RequestLimits {
  /// Returns `body` after decompression.
  /// - Throws: `unsupported_encoding`, `bad_encoding` or `body_too_large`.
  func inflated(
    _ body: ByteBuffer, encoding: String?, bytesMax: Int
  ) throws(Problem) -> ByteBuffer {
    switch encoding?.trimmed().lowercased() {
    case nil, "", "identity":
      guard body.readableBytes <= bytesMax else { throw Problem(bodyOver: self, bytesMax) }
      return body
    case "gzip", "x-gzip":
      do throws(GzipFault) {
        return try Gzip.inflate(body, limit: bytesMax)
      } catch .tooLarge {
        throw Problem(bodyOver: self, bytesMax)
      } catch {
        throw Problem(.badEncoding, "The body is not valid gzip, or is truncated.")
      }
    case .some(let other): throw Problem(unsupportedEncoding: other)
    }
  }
}

/// A body that is exactly one valid JSON value. `value` excludes the surrounding whitespace.
struct JSONBody {
  let value: UnsafeRawBufferPointer
  /// Whether there are line breaks between tokens. They must be removed before the value is stored.
  let hasLineBreaks: Bool

  /// - Throws: `bad_json`.
  init(_ bytes: UnsafeRawBufferPointer) throws(Problem) {
    do throws(JSONFault) {
      let extent = try JSONScanner.extent(bytes)
      value = UnsafeRawBufferPointer(rebasing: bytes[extent.range])
      hasLineBreaks = extent.hasLineBreaks
    } catch {
      throw Problem(parseError: error, hint: Self.hint(error, bytes))
    }
  }

  /// Returns a hint if the body has several values, which usually means NDJSON with the wrong content type.
  static func hint(_ error: JSONFault, _ bytes: UnsafeRawBufferPointer) -> String {
    guard error.follows, bytes.indices.contains(error.position),
      "{[\"".utf8.contains(bytes[error.position])
    else { return "" }
    return
      " To send several values, put one on each line and set Content-Type: application/x-ndjson. "
      + "With curl, use --data-binary, because -d removes line breaks."
  }
}

extension Problem {
  /// - Parameter hint: A sentence about the likely cause, starting with a space.
  init(parseError error: JSONFault, hint: String = "") {
    self.init(
      .badJSON, "Invalid JSON at byte offset \(error.position): \(error.reason).\(hint)",
      facts: [("position", .text(String(error.position)))])
  }

  init(unsupportedEncoding name: String) {
    self.init(
      .unsupportedEncoding,
      "The content encoding \(name) is not supported. Use gzip or no encoding.",
      facts: [("content_encoding", .text(name))])
    headers = [("accept-encoding", "gzip")]
  }

  fileprivate init(bodyOver limits: RequestLimits, _ bytesMax: Int) {
    let isDocument = bytesMax < limits.bodyBytesMax
    self.init(
      .bodyTooLarge,
      "\(isDocument ? "The body of this request" : "A request body") can be at most \(bytesMax) "
        + "bytes after decompression.",
      facts: Self.limit(isDocument ? "document_bytes_max" : "body_bytes_max", bytesMax))
  }

  /// Returns the details that identify an exceeded limit, as in every 413 and 431 response.
  static func limit(_ name: String, _ max: Int) -> [(name: String, value: Fact)] {
    [("limit", .text(name)), ("max", .text(String(max)))]
  }
}

/// A media type without its parameters, in lower case.
struct MediaType {
  let essence: String
  init(_ text: String) {
    essence = text.prefix { $0 != ";" }.trimmed().lowercased()
  }

  /// Whether the type has the form TYPE/SUBTYPE (RFC 9110 §8.3.1).
  var isValid: Bool {
    let parts = essence.split(separator: "/", omittingEmptySubsequences: false)
    return parts.count == 2
      && parts.allSatisfy { !$0.isEmpty && $0.utf8.allSatisfy(HeaderSyntax.isToken) }
  }

  /// Whether the type means NDJSON. That format has no registered media type, so clients use many names.
  var isLines: Bool {
    var name = essence.prefix { $0 != "/" } == "text" ? essence.dropFirst(5) : essence.dropFirst(12)
    guard essence.hasPrefix("text/") || essence.hasPrefix("application/") else { return false }
    if let suffix = name.lastIndex(of: "+") { name = name[name.index(after: suffix)...] }
    if name.hasPrefix("x-") { name = name.dropFirst(2) }
    return Self.linesNames.contains(String(name))
  }

  private static let linesNames: Set = [
    "ndjson", "nd-json", "jsonl", "json-l", "jsonlines", "json-lines", "ldjson", "json-stream",
    "newline-delimited-json", "line-delimited-json",
  ]

  /// Whether the type is a JSON text sequence (RFC 7464, RFC 8091), which is not compatible with NDJSON.
  var isSequence: Bool { essence.hasSuffix("/json-seq") || essence.hasSuffix("+json-seq") }

  /// Whether the type is JSON under another name, such as application/ld+json (RFC 6839 §3.1).
  var isNamedJSON: Bool {
    essence.hasSuffix("+json")
      || ["text/json", "text/x-json", "application/x-json"].contains(essence)
  }
}

extension ByteBuffer {
  /// Skips a leading UTF-8 byte order mark.
  /// - Throws: `bad_json` if the text is UTF-16.
  mutating func skipByteOrderMark() throws(Problem) {
    moveReaderIndex(forwardBy: UTF8Check.markLength(readableBytesView))
    if withUnsafeReadableBytes({ UTF16Detector.isLikely($0) }) {
      throw Problem(
        .badJSON,
        "The body is encoded as UTF-16, which PowerShell and Excel often use. Convert it to UTF-8.",
        facts: [("position", .text("0"))])
    }
  }
}

/// Detects UTF-16 by its byte order mark, or by alternating zero bytes, since JSON starts with ASCII characters.
enum UTF16Detector {
  private enum Order { case little, big }

  @inline(__always)
  static func isLikely(_ bytes: UnsafeRawBufferPointer) -> Bool {
    // This check rules out almost every body.
    guard bytes.count > 1, bytes[0] == 0 || bytes[1] == 0 || bytes[0] >= 0xFE else { return false }
    return order(bytes) != nil
  }

  private static func order(_ bytes: UnsafeRawBufferPointer) -> Order? {
    guard bytes.count > 1 else { return nil }
    switch (bytes[0], bytes[1]) {
    case (0xFF, 0xFE): return .little
    case (0xFE, 0xFF): return .big
    default: break
    }
    // Inspect the first two characters, or one if the text is that short.
    let start = bytes.prefix(bytes.count < 4 ? 2 : 4)
    func isZero(_ remainder: Int) -> Bool {
      start.indices.allSatisfy { (start[$0] == 0) == ($0 % 2 == remainder) }
    }
    return isZero(1) ? .little : isZero(0) ? .big : nil
  }

  /// Converts the text to UTF-8 without a byte order mark. Returns nil if it does not look like valid UTF-16.
  static func text(_ bytes: UnsafeRawBufferPointer) -> [UInt8]? {
    guard isLikely(bytes), bytes.count % 2 == 0, let order = order(bytes) else { return nil }
    let hasMark = bytes[0] >= 0xFE
    let units = stride(from: hasMark ? 2 : 0, to: bytes.count, by: 2).lazy.map { index in
      let unit = bytes.loadUnaligned(fromByteOffset: index, as: UInt16.self)
      return order == .little ? UInt16(littleEndian: unit) : UInt16(bigEndian: unit)
    }
    return String(validating: units, as: UTF16.self).map { Array($0.utf8) }
  }
}
