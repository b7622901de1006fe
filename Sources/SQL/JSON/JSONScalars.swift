// Decodes JSON strings and numbers without allocating.
import Glibc

enum JSONString {
  /// Calls `body` with the UTF-8 of the text between a string's quotes.
  static func withUnescaped<Result>(_ content: RawBytes, _ body: (RawBytes) -> Result) -> Result {
    // No escape is shorter than the bytes that it stands for.
    withUnsafeTemporaryAllocation(byteCount: content.count + 1, alignment: 1) { target in
      var (position, count) = (0, 0)
      func put(_ byte: UInt8) {
        target[count] = byte
        count += 1
      }
      while position < content.count {
        guard content[position] == UInt8(ascii: "\\"), position + 1 < content.count else {
          put(content[position])
          position += 1
          continue
        }
        guard var value = codeUnit(in: content, at: position) else {
          put(escaped(content[position + 1]))
          position += 2
          continue
        }
        position += 6
        if value & 0xfc00 == 0xd800, let low = codeUnit(in: content, at: position) {
          value = 0x10000 + (value & 0x3ff) << 10 + low & 0x3ff
          position += 6
        }
        UTF8.encode(Unicode.Scalar(value) ?? "\u{fffd}", into: put)
      }
      return body(RawBytes(rebasing: target[..<count]))
    }
  }

  private static func codeUnit(in content: RawBytes, at position: Int) -> UInt32? {
    guard position + 6 <= content.count, content[position + 1] == UInt8(ascii: "u") else {
      return nil
    }
    return content[(position + 2)..<(position + 6)].reduce(0) { unit, digit in
      unit << 4 | UInt32((digit & 15 &+ (digit > 0x39 ? 9 : 0)) & 15)
    }
  }

  private static func escaped(_ letter: UInt8) -> UInt8 {
    switch Unicode.Scalar(letter) {
    case "b": 0x08
    case "t": 0x09
    case "n": 0x0a
    case "f": 0x0c
    case "r": 0x0d
    default: letter
    }
  }
}

enum JSONNumber {
  /// Returns an integer, the nearest real, or the text itself for a number beyond the range of its type.
  @inline(always)
  static func value(of text: RawBytes) -> SQLValue {
    let isNegative = text[0] == UInt8(ascii: "-")
    var digits: Int64 = 0
    var scale = 1.0
    var hasPoint = false
    // Up to 15 digits and their power of ten are exact as doubles, so one division rounds correctly.
    guard text.count <= 16 else { return longValue(of: text) }
    for index in (isNegative ? 1 : 0)..<text.count {
      let digit = text[index] &- UInt8(ascii: "0")
      if digit <= 9 {
        digits = digits &* 10 &+ Int64(digit)
        if hasPoint { scale *= 10 }
      } else if text[index] == UInt8(ascii: ".") {
        hasPoint = true
      } else {
        return longValue(of: text)
      }
    }
    guard hasPoint else { return .integer(isNegative ? 0 &- digits : digits) }
    return .real((isNegative ? -Double(digits) : Double(digits)) / scale)
  }

  static func isInteger(_ text: RawBytes) -> Bool {
    text.allSatisfy { $0 &- UInt8(ascii: "0") <= 9 || $0 == UInt8(ascii: "-") }
  }

  /// Counts the digits from the first to the last one that is not zero, excluding the exponent.
  static func significantDigits(of text: RawBytes) -> Int {
    var (seen, significant) = (0, 0)
    for byte in text.prefix(while: { $0 <= UInt8(ascii: "9") }) where byte >= UInt8(ascii: "0") {
      if seen > 0 || byte != UInt8(ascii: "0") { seen += 1 }
      if byte != UInt8(ascii: "0") { significant = seen }
    }
    return significant
  }

  private static func longValue(of text: RawBytes) -> SQLValue {
    withUnsafeTemporaryAllocation(of: CChar.self, capacity: text.count + 1) { terminated in
      UnsafeMutableRawBufferPointer(terminated).copyMemory(from: text)
      terminated[text.count] = 0
      let start = terminated.baseAddress.unsafelyUnwrapped
      guard isInteger(text) else {
        let real = strtod(start, nil)
        return real.isFinite ? .real(real) : .json(text)
      }
      errno = 0
      let integer = strtoll(start, nil, 10)
      return errno == 0 ? .integer(integer) : .json(text)
    }
  }
}
