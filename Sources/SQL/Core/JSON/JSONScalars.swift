// Decodes JSON numbers without allocating.
import Glibc

enum JSONNumber {
  /// Up to this length, an integer or a real holds each number without loss.
  static var shortBytesMax: Int { 16 }

  /// Returns an integer, the nearest real, or the text itself for a number beyond the range of its type.
  @inline(always)
  static func value(of text: RawBytes) -> SQLValue {
    let isNegative = text[0] == UInt8(ascii: "-")
    var digits: Int64 = 0
    var scale = 1.0
    var hasPoint = false
    // Up to 15 digits and their power of ten are exact as doubles, so one division rounds correctly.
    guard text.count <= shortBytesMax else { return longValue(of: text) }
    var start = isNegative ? 1 : 0
    if text.count >= 8, let leading = text.word(at: 0).valueOfDigits {
      (digits, start) = (Int64(truncatingIfNeeded: leading), 8)
    }
    for index in start..<text.count {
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

  /// Whether SQLite reads all of the text as a number.
  static func isSpelled(by text: RawBytes) -> Bool {
    let trimmed = text.drop { $0 <= 0x20 }.reversed().drop { $0 <= 0x20 }.reversed()
    return trimmed.allSatisfy { $0 <= UInt8(ascii: "9") || $0 | 0x20 == UInt8(ascii: "e") }
      && Double(String(decoding: trimmed, as: UTF8.self)) != nil
  }

  /// Counts the digits from the first to the last one that is not zero, excluding the exponent. `units` is their
  /// value if there are at most 18.
  static func significantDigits(of text: RawBytes) -> (count: Int, units: Int64) {
    var seen = (count: 0, units: Int64(0))
    var significant = seen
    for byte in text.prefix(while: { $0 <= UInt8(ascii: "9") }) where byte >= UInt8(ascii: "0") {
      let digit = Int64(byte &- UInt8(ascii: "0"))
      if seen.count > 0 || digit != 0 { seen = (seen.count + 1, seen.units &* 10 &+ digit) }
      if digit != 0 { significant = seen }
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
