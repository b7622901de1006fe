// Writes SQL values as JSON.
import NIOCore
import Wire

/// A change that was necessary to express a value as JSON.
enum JSONLoss {
  case infinity, binary, invalidUTF8

  /// Returns a warning about `subject`, such as "The column total".
  func note(about subject: String) -> String {
    switch self {
    case .infinity: "\(subject) has an infinite number, which is written as null."
    case .binary: "\(subject) has binary data, which is written as base64 text."
    case .invalidUTF8: "\(subject) has text that is not UTF-8. Invalid bytes are written as U+FFFD."
    }
  }
}

extension SQLValue {
  /// Appends valid JSON on one line. A blob that contains JSON is written verbatim.
  func writeJSON(into buffer: inout ByteBuffer) -> JSONLoss? {
    switch self {
    case .null: buffer.writeStaticString("null")
    case .boolean(let flag): buffer.writeStaticString(flag ? "true" : "false")
    case .integer(let number):
      if number < 0 { buffer.writeASCII("-") }
      JSONText.writeDecimal(number.magnitude, into: &buffer)
    case .real(let number):
      // The description has the fewest digits that identify the number, and always a point or an exponent.
      buffer.writeString(number.isFinite ? number.description : "null")
      if !number.isFinite { return .infinity }
    case .text(let bytes):
      JSONText.writeEscapedString(bytes, into: &buffer)
      if !bytes.isValidUTF8 { return .invalidUTF8 }
    case .json(let bytes): buffer.writeBytes(bytes)
    case .blob(let bytes):
      guard let extent = try? JSONScanner.recordExtent(bytes) else {
        buffer.writeASCII("\"")
        Base64.encode(bytes, into: &buffer)
        buffer.writeASCII("\"")
        return .binary
      }
      let json = RawBytes(rebasing: bytes[extent.range])
      if extent.hasLineBreaks {
        JSONScanner.writeFlattened(json, into: &buffer)
      } else {
        buffer.writeBytes(json)
      }
    }
    return nil
  }
}

extension ByteBuffer {
  @inline(always)
  mutating func writeASCII(_ character: Unicode.Scalar) { writeInteger(UInt8(ascii: character)) }

  /// Appends valid JSON in which each name has as few escapes as possible and occurs once, with its last value.
  mutating func writeWithPlainNames(json: RawBytes) {
    guard var members = JSONMembers(json) else {
      writeBytes(json)
      return
    }
    var entries: [(name: [UInt8], value: RawBytes)] = []
    var positions: [[UInt8]: Int] = [:]
    while let member = members.next() {
      let name = members.isObject ? member.withName { Array($0) } : []
      if members.isObject, let known = positions[name] {
        entries[known].value = member.value
        continue
      }
      if members.isObject { positions[name] = entries.count }
      entries.append((name, member.value))
    }
    writeASCII(members.isObject ? "{" : "[")
    for (index, entry) in entries.enumerated() {
      if index > 0 { writeASCII(",") }
      if members.isObject {
        entry.name.withUnsafeBytes { JSONText.writeEscapedString($0, into: &self) }
        writeASCII(":")
      }
      writeWithPlainNames(json: entry.value)
    }
    writeASCII(members.isObject ? "}" : "]")
  }

  /// Appends valid JSON without the whitespace between its tokens.
  mutating func writeCompact(json: RawBytes) {
    writeWithUnsafeMutableBytes(minimumWritableBytes: json.count) { target in
      var (count, isInString, isEscaped) = (0, false, false)
      for byte in json where isInString || byte > 0x20 {
        target[count] = byte
        count += 1
        if byte == UInt8(ascii: "\""), !isEscaped { isInString.toggle() }
        isEscaped = !isEscaped && byte == UInt8(ascii: "\\")
      }
      return count
    }
  }
}
