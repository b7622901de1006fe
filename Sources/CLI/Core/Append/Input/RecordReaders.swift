// Readers that turn JSON, lines of text and whole inputs into record values.
import NIOCore
import Wire

enum ReadResult {
  /// A value was written. It started on this line of the input.
  case record(line: Int)
  /// The caller must fill the window and call again.
  case needsInput
  case ended
}

/// Parses one input.
protocol RecordReader: AnyObject {
  /// Writes the next value as JSON without line breaks. Writes nothing unless the result is `.record`.
  func next(_ text: InputText, into body: inout ByteBuffer) throws(CommandError) -> ReadResult
}

extension ByteBuffer {
  @inline(__always)
  fileprivate mutating func writeValue(_ extent: JSONExtent, of bytes: UnsafeRawBufferPointer) {
    let value = bytes[slice: extent.range]
    if extent.hasLineBreaks {
      JSONScanner.writeFlattened(value, into: &self)
    } else {
      writeBytes(value)
    }
  }
}

/// Reads one JSON value per line, and skips blank lines.
final class NDJSONReader: RecordReader {
  func next(_ text: InputText, into body: inout ByteBuffer) throws(CommandError) -> ReadResult {
    while let (content, length) = try text.peekLine() {
      do throws(JSONFault) {
        body.writeValue(try JSONScanner.extent(content), of: content)
        text.consume(length, lines: 1)
        return .record(line: text.line - 1)
      } catch {
        guard content.isBlank else {
          try text.checkUTF8(content)
          throw text.error("invalid JSON: \(error)")
        }
        text.consume(length, lines: 1)
      }
    }
    return text.isEnded ? .ended : .needsInput
  }
}

/// Reads the elements of one JSON array, or a sequence of JSON values, with any line breaks.
final class JSONReader: RecordReader {
  private enum State { case start, sequence, beforeElement, afterElement, afterArray }

  private var state = State.start

  func next(_ text: InputText, into body: inout ByteBuffer) throws(CommandError) -> ReadResult {
    while true {
      let window = text.window
      let blank = window.firstIndex { !$0.isBlank } ?? window.count
      let skipped = blank + window.byteOrderMarkLength(at: blank)
      if skipped > 0 {
        text.consume(skipped, lines: window.lineCount(in: 0..<blank))
        continue
      }
      guard let first = window.first else {
        guard text.isEnded else { return .needsInput }
        guard state == .beforeElement || state == .afterElement else { return .ended }
        throw text.error("the JSON array has no closing bracket; the input may be truncated")
      }
      switch (state, first) {
      case (.start, UInt8(ascii: "[")), (.afterElement, .comma): state = .beforeElement
      case (.beforeElement, UInt8(ascii: "]")), (.afterElement, UInt8(ascii: "]")):
        state = .afterArray
      case (.afterElement, _):
        throw text.error("invalid JSON: expected a comma or the end of the array")
      case (.afterArray, _):
        throw text.error(
          "unexpected data after the end of the JSON array",
          hint: "If each line is one record, use --format ndjson.")
      case (.start, _), (.sequence, _), (.beforeElement, _): return try readValue(text, into: &body)
      }
      text.consume(1, lines: 0)
    }
  }

  private func readValue(_ text: InputText, into body: inout ByteBuffer) throws(CommandError)
    -> ReadResult
  {
    let (window, line) = (text.window, text.line)
    let extent: JSONExtent
    do throws(JSONFault) {
      extent = try JSONScanner.leadingValue(window)
    } catch {
      // The window may end inside a character or an escape. An escaped surrogate pair has 12 bytes.
      if !text.isEnded, error.isCutShort || error.position + 12 > window.count {
        try text.checkSize(of: "the value")
        return .needsInput
      }
      let index = min(error.position, window.count)
      let context = window[slice: 0..<min(index + 4, window.count)]
      if context.firstInvalidUTF8 == index { try text.checkUTF8(context) }
      throw text.error(
        "invalid JSON: \(error.reason)", line: line + window.lineCount(in: 0..<index))
    }
    let end = extent.range.upperBound
    // A number may continue in the next chunk, as in `1` and `.5`.
    if window[end - 1].isDigit {
      if end == window.count, !text.isEnded { return .needsInput }
      // Otherwise, text such as 2026-10-15 would be read as three numbers.
      if state != .beforeElement, end < window.count, !window[end].isBlank {
        throw text.error("invalid JSON: unexpected text after a number")
      }
    }
    body.writeValue(extent, of: window)
    text.consume(end, lines: extent.hasLineBreaks ? window.lineCount(in: 0..<end) : 0)
    state = state == .beforeElement ? .afterElement : .sequence
    return .record(line: line)
  }
}

/// Reads each line of text as a JSON string.
final class TextLineReader: RecordReader {
  /// The number of lines in which invalid UTF-8 was replaced.
  private(set) var invalidLineCount = 0

  func next(_ text: InputText, into body: inout ByteBuffer) throws(CommandError) -> ReadResult {
    guard let (content, length) = try text.peekLine() else {
      return text.isEnded ? .ended : .needsInput
    }
    // An empty file that has a byte order mark has no lines.
    if length == text.window.byteOrderMarkLength() { return .ended }
    if content.firstInvalidUTF8 != nil { invalidLineCount += 1 }
    text.warnAboutZeroBytes(in: content)
    JSONText.writeEscapedString(content, into: &body)
    text.consume(length, lines: 1)
    return .record(line: text.line - 1)
  }
}

/// Reads a whole input as one value.
final class SingleValueReader: RecordReader {
  enum Kind {
    /// A JSON string that holds the bytes in base64.
    case binary
    case string
    case json
    /// JSON if the input is valid JSON or starts like it, and otherwise a string.
    case jsonOrString
  }

  private let kind: Kind
  private var isDone = false

  init(_ kind: Kind) { self.kind = kind }

  func next(_ text: InputText, into body: inout ByteBuffer) throws(CommandError) -> ReadResult {
    if isDone { return .ended }
    try text.checkSize(of: "the input")
    guard text.isEnded else { return .needsInput }
    let bytes = text.window
    switch kind {
    case .binary: JSONText.writeEscapedString(Base64.encode(bytes), into: &body)
    case .string: JSONText.writeEscapedString(bytes, into: &body)
    case .json, .jsonOrString:
      do throws(JSONFault) {
        body.writeValue(try JSONScanner.extent(bytes), of: bytes)
      } catch {
        let first = bytes.first { !$0.isBlank } ?? 0
        guard kind == .jsonOrString, !"{[\"".utf8.contains(first) else {
          throw text.error(
            "invalid JSON: \(error)", hint: "To append the text as a string, add --lines.")
        }
        JSONText.writeEscapedString(bytes, into: &body)
      }
    }
    text.consume(bytes.count, lines: 0)
    isDone = true
    return .record(line: 1)
  }
}
