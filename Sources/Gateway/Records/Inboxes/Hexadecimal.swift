// Converts between bytes and hexadecimal text.

package enum Hexadecimal {
  package static func encode(_ bytes: [UInt8]) -> String {
    bytes.map { String(Int($0) | 256, radix: 16).dropFirst() }.joined()
  }

  package static func decode(_ text: Substring) -> [UInt8]? {
    var text = text
    return text.withUTF8 { decode(UnsafeRawBufferPointer($0)) }
  }

  static func decode(_ digits: UnsafeRawBufferPointer) -> [UInt8]? {
    guard digits.count.isMultiple(of: 2), digits.allSatisfy({ hexValue($0) < 16 }) else {
      return nil
    }
    return [UInt8](unsafeUninitializedCapacity: digits.count / 2) { bytes, count in
      count = digits.count / 2
      for index in 0..<count {
        bytes[index] = hexValue(digits[2 * index]) << 4 | hexValue(digits[2 * index + 1])
      }
    }
  }

  /// Returns 16 for a character that is not a hexadecimal digit.
  private static func hexValue(_ character: UInt8) -> UInt8 {
    let (digit, letter) = (character &- UInt8(ascii: "0"), (character | 32) &- UInt8(ascii: "a"))
    return digit < 10 ? digit : letter < 6 ? letter + 10 : 16
  }
}
