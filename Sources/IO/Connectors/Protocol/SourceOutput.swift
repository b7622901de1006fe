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
  typealias Emit = (ConnectorLine, UnsafeRawBufferPointer) -> Void

  private var templates = RecordTemplates()
  private var line = 0
  private var partial: PartialMessage?

  /// Calls `emit` with the message that `line` contains or completes. Must not be called again after it throws.
  mutating func read(_ line: UnsafeRawBufferPointer, _ emit: Emit) throws(LostMessage) {
    self.line += 1
    let read = templates.read(line)
    if partial == nil {
      guard case .other(_?) = read else { return emit(read, line) }
    }
    try readIrregular(read, line, emit)
  }

  /// Call at the end of the output.
  /// - Parameter isUnterminated: Whether the last line has no line break, which means that its writer was interrupted.
  mutating func end(isUnterminated: Bool, _ emit: Emit) throws(LostMessage) {
    guard let partial else { return }
    try discard(isUnterminated && partial.lines == 1 ? nil : "the message is incomplete", emit)
  }

  private mutating func readIrregular(
    _ read: ConnectorLine, _ line: UnsafeRawBufferPointer, _ emit: Emit
  ) throws(LostMessage) {
    if partial != nil {
      guard Self.begins(read, line) else {
        partial?.add(line)
        return try settle(emit)
      }
      try discard(
        "the message is still incomplete when another one starts on line \(self.line)", emit)
    }
    guard case .other(_?) = read else { return emit(read, line) }
    if JSONRepair.isUTF16(line) {
      emit(.other(nil), line)
      throw LostMessage(line: self.line, reason: "the line is encoded as UTF-16")
    }
    guard let text = JSONRepair.message(in: line) else { return emit(read, line) }
    partial = PartialMessage(text, line: self.line)
    try settle(emit)
  }

  /// Whether `line` starts a new message instead of continuing a multi-line one.
  private static func begins(_ read: ConnectorLine, _ line: UnsafeRawBufferPointer) -> Bool {
    switch read {
    case .record, .state: true
    case .message(let type, _): ["LOG", "TRACE", "CONTROL"].contains(type)
    case .other: line.first == UInt8(ascii: "{") && JSONRepair.isRecordOrState(line)
    }
  }

  /// Emits the pending message if it is complete.
  private mutating func settle(_ emit: Emit) throws(LostMessage) {
    guard let partial else { return }
    guard !partial.isOpen else {
      if partial.text.readableBytes <= ProcessPlan.lineBytesMaxDefault { return }
      return try discard("the message is incomplete", emit)
    }
    let text: ByteBuffer
    do throws(JSONFault) {
      text = try partial.text.withUnsafeReadableBytes { bytes throws(JSONFault) in
        try JSONRepair.repaired(bytes)
      }
    } catch {
      return try discard(error.reason, emit)
    }
    let isRepaired = text != partial.text
    let isMessage = text.withUnsafeReadableBytes { bytes in
      JSONScanner.flattened(bytes).withUnsafeReadableBytes { bytes in
        var read = templates.read(bytes)
        if case .other = read { return false }
        if case .record(var record) = read {
          record.isRepaired = isRepaired
          read = .record(record)
        }
        emit(read, bytes)
        return true
      }
    }
    if isMessage { self.partial = nil } else { try discard(nil, emit) }
  }

  /// Emits the pending lines as log lines, and throws if they were meant to be a record or state.
  /// - Parameter reason: The reason to report, or nil if discarding the lines loses nothing.
  private mutating func discard(_ reason: String?, _ emit: Emit) throws(LostMessage) {
    guard let partial else { return }
    self.partial = nil
    let isLost = partial.text.withUnsafeReadableBytes { bytes in
      for line in bytes.split(separator: UInt8(ascii: "\n")) {
        emit(.other(nil), UnsafeRawBufferPointer(rebasing: line))
      }
      return reason != nil && JSONRepair.isRecordOrState(bytes)
    }
    if let reason, isLost { throw LostMessage(line: partial.line, reason: reason) }
  }
}

/// The start of a JSON object and the lines that followed it.
private struct PartialMessage {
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
