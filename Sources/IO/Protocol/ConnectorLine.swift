// Parses one line of a connector's output. Records and states stay slices, and other messages become JSON trees.
//
// Record data and states are passed on byte for byte, so that no number loses precision in a Double.
import Glibc
import NIOCore
import Wire

/// The slices point into the line and are valid only as long as it is.
enum ConnectorLine {
  case record(RecordLine)
  case state(StateLine)
  case message(type: String, JSONValue)
  /// The line is not a protocol message and is only logged.
  case other(JSONFault?)
}

struct RecordLine {
  var stream: StreamName
  /// A validated JSON value.
  var data: UnsafeRawBufferPointer
  var emittedAt: UnsafeRawBufferPointer?
  /// Whether the data has carriage returns between its tokens, which must be removed.
  var hasLineBreaks: Bool
  /// True if the source wrote invalid JSON, which `LooseJSON` repaired.
  var isRepaired = false
}

struct StateLine {
  enum Scope: Hashable, Sendable {
    case stream(StreamName)
    case global
    /// A state of the entire source, from a connector that predates state types.
    case legacy
  }
  var scope: Scope
  /// The value to give back to the source: the `state` object, or a legacy state's `data`.
  var value: UnsafeRawBufferPointer
}

extension ConnectorLine {
  /// Parses a line, which can contain arbitrary bytes.
  static func read(_ line: UnsafeRawBufferPointer) -> ConnectorLine {
    let extent: JSONExtent
    do throws(JSONFault) {
      extent = try JSONScanner.extent(line)
    } catch {
      return .other(error)
    }
    var type: String?
    var record: UnsafeRawBufferPointer?
    var state: UnsafeRawBufferPointer?
    JSONScanner.forEachMember(in: line) { name, place in
      let value = UnsafeRawBufferPointer(rebasing: line[place])
      switch name {
      case "type": type = value.asText
      case "record": record = value
      case "state": state = value
      default: break
      }
      return true
    }
    switch type {
    case "RECORD":
      if let record, let read = RecordLine(record, hasLineBreaks: extent.hasLineBreaks) {
        return .record(read)
      }
    case "STATE":
      if let state, let read = StateLine(state) { return .state(read) }
    case let type?:
      do throws(JSONFault) {
        return .message(type: type, try LooseJSON.tree(line))
      } catch {
        return .other(error)
      }
    case nil: break
    }
    return .other(nil)
  }
}

extension RecordLine {
  fileprivate init?(_ record: UnsafeRawBufferPointer, hasLineBreaks: Bool) {
    var name: String?
    var namespace: String?
    var data: UnsafeRawBufferPointer?
    var emittedAt: UnsafeRawBufferPointer?
    JSONScanner.forEachMember(in: record) { member, place in
      let value = UnsafeRawBufferPointer(rebasing: record[place])
      switch member {
      case "stream": name = value.asText
      case "namespace": namespace = value.asText
      case "data": data = value
      case "emitted_at": emittedAt = value
      default: break
      }
      return true
    }
    guard let name, let data else { return nil }
    self.init(
      stream: StreamName(namespace: namespace, name: name), data: data, emittedAt: emittedAt,
      hasLineBreaks: hasLineBreaks)
  }
}

extension StateLine {
  /// Parses a `state` object.
  init?(_ state: UnsafeRawBufferPointer) {
    var type: String?
    var descriptor: StreamName?
    var data: UnsafeRawBufferPointer?
    JSONScanner.forEachMember(in: state) { member, place in
      let value = UnsafeRawBufferPointer(rebasing: state[place])
      switch member {
      case "type", "state_type": type = value.asText
      case "data": data = value
      case "stream": descriptor = Self.stream(of: value)
      default: break
      }
      return true
    }
    switch type {
    case "STREAM":
      guard let descriptor else { return nil }
      self.init(scope: .stream(descriptor), value: state)
    case "GLOBAL": self.init(scope: .global, value: state)
    case nil, "LEGACY":
      guard let data else { return nil }
      self.init(scope: .legacy, value: data)
    default: return nil
    }
  }

  /// Returns the stream that a state's `stream_descriptor` names.
  static func stream(of state: UnsafeRawBufferPointer) -> StreamName? {
    guard let place = JSONScanner.locate(Self.descriptor, in: state),
      let tree = try? JSONValue.parse(UnsafeRawBufferPointer(rebasing: state[place]))
    else { return nil }
    return StreamName(tree)
  }

  private static let descriptor = JSONPointer(tokens: ["stream_descriptor"])
}

extension UnsafeRawBufferPointer {
  /// The contents of a validated JSON string, or nil for any other value.
  var asText: String? { first == UInt8(ascii: "\"") ? JSONScanner.text(of: self) : nil }
}

// MARK: - Record templates
//
// Parses records quickly by exploiting that a stream's lines differ only in their data and timestamp.
//
// The first line of a stream is parsed field by field, and the bytes around its data are kept as a template. A later
// line that matches the template needs only one validating pass over its data, which is a third of the work.

struct RecordShapes {
  private struct Shape {
    var stream: StreamName
    var head: Surroundings
    var tail: Surroundings
  }
  /// Lines of any further streams are parsed field by field.
  private static let shapesMax = 64

  private var shapes: [Shape] = []
  private var last = 0

  /// Returns the same result as `ConnectorLine.read`, but faster for a record that matches a template.
  mutating func read(_ line: UnsafeRawBufferPointer) -> ConnectorLine {
    if last < shapes.count, let record = Self.match(line, shapes[last]) { return .record(record) }
    for index in shapes.indices where index != last {
      guard let record = Self.match(line, shapes[index]) else { continue }
      last = index
      return .record(record)
    }
    let read = ConnectorLine.read(line)
    if case .record(let record) = read, !record.hasLineBreaks { learn(record, line) }
    return read
  }

  private static func match(_ line: UnsafeRawBufferPointer, _ shape: Shape) -> RecordLine? {
    guard let start = shape.head.end(in: line, from: 0), start < line.count,
      let data = try? JSONScanner.leadingValue(UnsafeRawBufferPointer(rebasing: line[start...]))
    else { return nil }
    let end = start + data.range.upperBound
    guard shape.tail.end(in: line, from: end) == line.count else { return nil }
    return RecordLine(
      stream: shape.stream, data: UnsafeRawBufferPointer(rebasing: line[start..<end]),
      emittedAt: nil, hasLineBreaks: data.hasLineBreaks)
  }

  private mutating func learn(_ record: RecordLine, _ line: UnsafeRawBufferPointer) {
    guard shapes.count < Self.shapesMax, let base = line.baseAddress,
      let dataBase = record.data.baseAddress
    else { return }
    let dataStart = dataBase - base
    let dataEnd = dataStart + record.data.count
    var time: Range<Int>?
    if let emittedAt = record.emittedAt, emittedAt.allSatisfy(Surroundings.isDigit),
      let timeBase = emittedAt.baseAddress
    {
      time = (timeBase - base)..<(timeBase - base + emittedAt.count)
    }
    last = shapes.count
    shapes.append(
      Shape(
        stream: record.stream, head: Surroundings(line, 0..<dataStart, time: time),
        tail: Surroundings(line, dataEnd..<line.count, time: time)))
  }
}

/// Bytes that are identical in every line, except for the digits of one number.
private struct Surroundings {
  private var before: [UInt8]
  /// The bytes after the number, or nil if there is no number.
  private var after: [UInt8]?

  init(_ line: UnsafeRawBufferPointer, _ range: Range<Int>, time: Range<Int>?) {
    guard let time, range.contains(time.lowerBound) else {
      before = Array(line[range])
      return
    }
    before = Array(line[range.lowerBound..<time.lowerBound])
    after = Array(line[time.upperBound..<range.upperBound])
  }

  static func isDigit(_ byte: UInt8) -> Bool { byte &- UInt8(ascii: "0") <= 9 }

  /// Returns the end of the match if the bytes occur at `start`.
  func end(in line: UnsafeRawBufferPointer, from start: Int) -> Int? {
    guard Self.stands(before, at: start, in: line) else { return nil }
    var place = start + before.count
    guard let after else { return place }
    let number = place
    while place < line.count, Self.isDigit(line[place]) { place += 1 }
    guard place > number, Self.stands(after, at: place, in: line) else { return nil }
    return place + after.count
  }

  private static func stands(
    _ bytes: [UInt8], at place: Int, in line: UnsafeRawBufferPointer
  ) -> Bool {
    guard place + bytes.count <= line.count, let base = line.baseAddress else { return false }
    return bytes.withUnsafeBytes {
      $0.baseAddress.map { memcmp(base + place, $0, bytes.count) == 0 } ?? true
    }
  }
}

// MARK: - Message reassembly
//
// Extracts messages from a source's output, including those that span several lines or follow a prefix.

/// An unparsable record or state. No later state may be saved, because resuming from it would skip the lost data.
struct LostMessage: Error, Equatable, CustomStringConvertible {
  /// The line number in the output, starting at 1.
  var line: Int
  var reason: String

  var description: String {
    "Line \(line) of the source's output looks like a record or state message but cannot be "
      + "parsed: \(reason). Each message must be UTF-8 JSON on its own line."
  }
}

/// Emits each message as soon as it is complete.
struct SourceOutput {
  typealias Say = (ConnectorLine, UnsafeRawBufferPointer) -> Void

  private var shapes = RecordShapes()
  private var line = 0
  private var torn: TornMessage?

  /// Calls `say` with the message that `line` contains or completes. Must not be called again after it throws.
  mutating func read(_ line: UnsafeRawBufferPointer, _ say: Say) throws(LostMessage) {
    self.line += 1
    let read = shapes.read(line)
    if torn == nil {
      guard case .other(_?) = read else { return say(read, line) }
    }
    try readOdd(read, line, say)
  }

  /// Call at the end of the output.
  /// - Parameter isUnended: Whether the last line has no line break, which means that its writer was interrupted.
  mutating func end(isUnended: Bool, _ say: Say) throws(LostMessage) {
    guard let torn else { return }
    try giveUp(isUnended && torn.lines == 1 ? nil : "the message is incomplete", say)
  }

  private mutating func readOdd(
    _ read: ConnectorLine, _ line: UnsafeRawBufferPointer, _ say: Say
  ) throws(LostMessage) {
    if torn != nil {
      guard Self.begins(read, line) else {
        torn?.add(line)
        return try settle(say)
      }
      try giveUp(
        "the message is still incomplete when another one starts on line \(self.line)", say)
    }
    guard case .other(_?) = read else { return say(read, line) }
    if LooseJSON.isWide(line) {
      say(.other(nil), line)
      throw LostMessage(line: self.line, reason: "the line is encoded as UTF-16")
    }
    guard let text = LooseJSON.message(in: line) else { return say(read, line) }
    torn = TornMessage(text, line: self.line)
    try settle(say)
  }

  /// Whether `line` starts a new message instead of continuing a multi-line one.
  private static func begins(_ read: ConnectorLine, _ line: UnsafeRawBufferPointer) -> Bool {
    switch read {
    case .record, .state: true
    case .message(let type, _): ["LOG", "TRACE", "CONTROL"].contains(type)
    case .other: line.first == UInt8(ascii: "{") && LooseJSON.isMeant(line)
    }
  }

  /// Emits the pending message if it is complete.
  private mutating func settle(_ say: Say) throws(LostMessage) {
    guard let torn else { return }
    guard !torn.isOpen else {
      if torn.text.readableBytes <= ProcessPlan.lineBytesMaxDefault { return }
      return try giveUp("the message is incomplete", say)
    }
    let text: ByteBuffer
    do throws(JSONFault) {
      text = try torn.text.withUnsafeReadableBytes { bytes throws(JSONFault) in
        try LooseJSON.mended(bytes)
      }
    } catch {
      return try giveUp(error.reason, say)
    }
    let isRepaired = text != torn.text
    let isMessage = text.withUnsafeReadableBytes { bytes in
      JSONScanner.flattened(bytes).withUnsafeReadableBytes { bytes in
        var read = shapes.read(bytes)
        if case .other = read { return false }
        if case .record(var record) = read {
          record.isRepaired = isRepaired
          read = .record(record)
        }
        say(read, bytes)
        return true
      }
    }
    if isMessage { self.torn = nil } else { try giveUp(nil, say) }
  }

  /// Emits the pending lines as log lines, and throws if they were meant to be a record or state.
  /// - Parameter reason: The reason to report, or nil if discarding the lines loses nothing.
  private mutating func giveUp(_ reason: String?, _ say: Say) throws(LostMessage) {
    guard let torn else { return }
    self.torn = nil
    let isLost = torn.text.withUnsafeReadableBytes { bytes in
      for line in bytes.split(separator: UInt8(ascii: "\n")) {
        say(.other(nil), UnsafeRawBufferPointer(rebasing: line))
      }
      return reason != nil && LooseJSON.isMeant(bytes)
    }
    if let reason, isLost { throw LostMessage(line: torn.line, reason: reason) }
  }
}

/// The start of a JSON object and the lines that followed it.
private struct TornMessage {
  /// The number of the first line.
  let line: Int
  private(set) var lines = 0
  private(set) var text = ByteBuffer()
  private var depth = 0
  private var isInString = false

  init(_ text: UnsafeRawBufferPointer, line: Int) {
    self.line = line
    add(text)
  }

  /// Whether the object is still incomplete.
  var isOpen: Bool { isInString || depth > 0 }

  mutating func add(_ line: UnsafeRawBufferPointer) {
    if lines > 0 { text.writeInteger(UInt8(ascii: "\n")) }
    lines += 1
    text.writeBytes(line)
    var isEscaped = false
    for byte in line {
      switch byte {
      case _ where isEscaped: isEscaped = false
      case UInt8(ascii: "\""): isInString.toggle()
      case UInt8(ascii: "\\"): isEscaped = isInString
      case _ where isInString: break
      case UInt8(ascii: "{"), UInt8(ascii: "["): depth += 1
      case UInt8(ascii: "}"), UInt8(ascii: "]"): depth -= 1
      default: break
      }
    }
  }
}

// MARK: - JSON repair
//
// Converts the invalid JSON that some programs print into the closest valid JSON.

/// Python's `json` writes NaN, Infinity and unpaired surrogates. Other programs write invalid UTF-8 and unescaped
/// control characters. Repairing such a record is better than dropping it.
enum LooseJSON {
  /// Whether `text` declares the type RECORD or STATE. A quoted message does not match, because its quotes are escaped.
  static func isMeant(_ text: UnsafeRawBufferPointer, onlyRecord: Bool = false) -> Bool {
    text.withMemoryRebound(to: UInt8.self) { bytes in
      bytes.indices.contains { start in
        guard bytes[start] == UInt8(ascii: "\""), start > 0 else { return false }
        let rest = bytes[start...]
        let isState = !onlyRecord && rest.starts(with: "\"STATE\"".utf8)
        guard isState || rest.starts(with: "\"RECORD\"".utf8) else { return false }
        let before = bytes[..<start].reversed().drop(while: isSpace)
        guard before.first == UInt8(ascii: ":") else { return false }
        return before.dropFirst().drop(while: isSpace).starts(with: "\"epyt\"".utf8)
      }
    }
  }

  /// Returns the possible message in `line`, after any byte order mark or prefix such as `INFO `. Returns nil for an
  /// ordinary log line.
  static func message(in line: UnsafeRawBufferPointer) -> UnsafeRawBufferPointer? {
    let text = line[UTF8Check.markLength(line)...].drop(while: isSpace)
    if text.first == UInt8(ascii: "{") { return UnsafeRawBufferPointer(rebasing: text) }
    let start = text.indices.first { at in
      text[at] == UInt8(ascii: "{")
        && text[(at + 1)...].first { !isSpace($0) } == UInt8(ascii: "\"")
    }
    guard let start else { return nil }
    let message = UnsafeRawBufferPointer(rebasing: text[start...])
    guard isMeant(message) else { return nil }
    // Text after the JSON indicates a log line that only quotes a message.
    if let whole = try? JSONScanner.leadingValue(message),
      !message[whole.range.upperBound...].allSatisfy(isSpace)
    {
      return nil
    }
    return message
  }

  /// Whether `line` is a record or state in UTF-16, which some shells write.
  static func isWide(_ line: UnsafeRawBufferPointer) -> Bool {
    guard line.contains(0), !isMeant(line) else { return false }
    return line.filter { $0 != 0 }.withUnsafeBytes { isMeant($0) }
  }

  private static func isSpace(_ byte: UInt8) -> Bool {
    byte == 0x20 || byte == 0x09 || byte == 0x0a || byte == 0x0d
  }

  /// Repairs `line`: NaN and Infinity become null, unpaired surrogates become U+FFFD, and invalid UTF-8 is read as ISO
  /// 8859-1.
  /// - Throws: The parse error if the result is still invalid.
  static func mended(_ line: UnsafeRawBufferPointer) throws(JSONFault) -> ByteBuffer {
    var text = ByteBuffer()
    text.reserveCapacity(line.count + 64)
    var (at, isInString) = (0, false)
    while at < line.count {
      if isInString, line[at] != UInt8(ascii: "\"") {
        at += character(line, at, into: &text)
      } else if !isInString, let word = number(line, at) {
        text.writeStaticString("null")
        at += word
      } else {
        if line[at] == UInt8(ascii: "\"") { isInString.toggle() }
        text.writeInteger(line[at])
        at += 1
      }
    }
    let fault = text.withUnsafeReadableBytes { bytes -> JSONFault? in
      do throws(JSONFault) {
        _ = try JSONScanner.extent(bytes)
        return nil
      } catch {
        return error
      }
    }
    if let fault { throw fault }
    return text
  }

  /// Returns the length of the NaN or Infinity token at `at`, if there is one.
  private static func number(_ line: UnsafeRawBufferPointer, _ at: Int) -> Int? {
    ["NaN", "Infinity", "-Infinity"].first { line[at...].starts(with: $0.utf8) }?.utf8.count
  }

  /// Writes one character of a string, and returns its length in `line`.
  private static func character(
    _ line: UnsafeRawBufferPointer, _ at: Int, into text: inout ByteBuffer
  ) -> Int {
    let byte = line[at]
    if byte == UInt8(ascii: "\\") { return escape(line, at, into: &text) }
    if byte < 0x20 {
      text.writeString(byte < 0x10 ? "\\u000" : "\\u00")
      text.writeString(String(byte, radix: 16))
      return 1
    }
    let count = byte < 0x80 ? 1 : sequence(UnsafeRawBufferPointer(rebasing: line[at...]))
    if count > 0 {
      text.writeBytes(line[at..<(at + count)])
      return count
    }
    // This is either a surrogate encoded in three bytes, or one byte of another encoding.
    if byte == 0xED, at + 2 < line.count, line[at + 1] >= 0xA0, line[at + 2] >= 0x80 {
      text.writeStaticString(half)
      return 3
    }
    text.writeString(String(Character(Unicode.Scalar(byte))))
    return 1
  }

  private static let half: StaticString = "\\ufffd"

  private static func escape(
    _ line: UnsafeRawBufferPointer, _ at: Int, into text: inout ByteBuffer
  ) -> Int {
    guard let unit = unit(line, at) else {
      let count = min(2, line.count - at)
      text.writeBytes(line[at..<(at + count)])
      return count
    }
    guard 0xD800..<0xE000 ~= unit else {
      text.writeBytes(line[at..<(at + 6)])
      return 6
    }
    if unit < 0xDC00, let other = self.unit(line, at + 6), 0xDC00..<0xE000 ~= other {
      text.writeBytes(line[at..<(at + 12)])
      return 12
    }
    text.writeStaticString(half)
    return 6
  }

  /// Returns the code unit of the `\uXXXX` escape at `at`.
  private static func unit(_ line: UnsafeRawBufferPointer, _ at: Int) -> UInt16? {
    guard at + 6 <= line.count, line[at] == UInt8(ascii: "\\"), line[at + 1] == UInt8(ascii: "u")
    else { return nil }
    return UInt16(String(decoding: line[(at + 2)..<(at + 6)], as: UTF8.self), radix: 16)
  }

  /// Returns the length of the multi-byte UTF-8 sequence at the start of `bytes`, or 0 if there is none.
  private static func sequence(_ bytes: UnsafeRawBufferPointer) -> Int {
    bytes.withMemoryRebound(to: UInt8.self) { bytes in
      bytes.baseAddress.map { UTF8Check.sequence($0, bytes.count) } ?? 0
    }
  }

  // MARK: Large numbers

  /// Parses valid JSON into a tree. Integers that do not fit, such as a schema's bound of 2^64, become floating-point.
  static func tree(_ line: UnsafeRawBufferPointer) throws(JSONFault) -> JSONValue {
    do throws(JSONFault) {
      return try JSONValue.parse(line)
    } catch {
      guard let tree = try? JSONValue.parse(withoutLargeNumbers(line)) else { throw error }
      return tree
    }
  }

  private static func withoutLargeNumbers(_ line: UnsafeRawBufferPointer) -> ByteBuffer {
    var text = ByteBuffer()
    text.reserveCapacity(line.count + 64)
    var (at, isInString) = (0, false)
    while at < line.count {
      let byte = line[at]
      if !isInString, byte == UInt8(ascii: "-") || isDigit(byte) {
        let number = line[at...].prefix { isDigit($0) || "+-.eE".utf8.contains($0) }
        text.writeString(nearest(String(decoding: number, as: UTF8.self)))
        at += number.count
        continue
      }
      if byte == UInt8(ascii: "\"") { isInString.toggle() }
      let count = isInString && byte == UInt8(ascii: "\\") ? 2 : 1
      text.writeBytes(line[at..<min(at + count, line.count)])
      at += count
    }
    return text
  }

  private static func isDigit(_ byte: UInt8) -> Bool { byte &- UInt8(ascii: "0") <= 9 }

  private static func nearest(_ number: String) -> String {
    if Int64(number) != nil { return number }
    guard let real = Double(number), real.isFinite else {
      return number.hasPrefix("-") ? "-1.7976931348623157e308" : "1.7976931348623157e308"
    }
    let isInteger = number.utf8.allSatisfy { isDigit($0) || $0 == UInt8(ascii: "-") }
    return isInteger ? number + "e0" : number
  }
}
