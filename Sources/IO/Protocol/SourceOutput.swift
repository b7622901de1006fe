// Extracts messages from a source's output, including those that span several lines or follow a prefix.
import NIOCore
import Wire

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
