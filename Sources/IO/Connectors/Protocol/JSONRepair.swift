// Converts the invalid JSON that some programs print into the closest valid JSON.
import NIOCore
import Wire

/// Python's `json` writes NaN, Infinity and unpaired surrogates. Other programs write invalid UTF-8 and unescaped
/// control characters. Repairing such a record is better than dropping it.
enum JSONRepair {
  /// Whether `text` declares the type RECORD or STATE. A quoted message does not match, because its quotes are escaped.
  static func isRecordOrState(_ text: UnsafeRawBufferPointer, onlyRecord: Bool = false) -> Bool {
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
    guard isRecordOrState(message) else { return nil }
    // Text after the JSON indicates a log line that only quotes a message.
    if let whole = try? JSONScanner.leadingValue(message),
      !message[whole.range.upperBound...].allSatisfy(isSpace)
    {
      return nil
    }
    return message
  }

  /// Whether `line` is a record or state in UTF-16, which some shells write.
  static func isUTF16(_ line: UnsafeRawBufferPointer) -> Bool {
    guard line.contains(0), !isRecordOrState(line) else { return false }
    return line.filter { $0 != 0 }.withUnsafeBytes { isRecordOrState($0) }
  }

  private static func isSpace(_ byte: UInt8) -> Bool {
    byte == 0x20 || byte == 0x09 || byte == 0x0a || byte == 0x0d
  }

  /// Repairs `line`: NaN and Infinity become null, unpaired surrogates become U+FFFD, and invalid UTF-8 is read as ISO
  /// 8859-1.
  /// - Throws: The parse error if the result is still invalid.
  static func repaired(_ line: UnsafeRawBufferPointer) throws(JSONFault) -> ByteBuffer {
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
    let failure = text.withUnsafeReadableBytes { bytes -> JSONFault? in
      do throws(JSONFault) {
        _ = try JSONScanner.extent(bytes)
        return nil
      } catch {
        return error
      }
    }
    if let failure { throw failure }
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
    let escape = JSONEscape.unicode(in: line, at: at)
    let count = escape?.byteCount ?? min(2, line.count - at)
    if let escape, escape.scalar == nil {
      text.writeStaticString(half)
    } else {
      text.writeBytes(line[at..<(at + count)])
    }
    return count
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
