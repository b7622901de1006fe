// Classifies ASCII bytes, and percent-encodes text.

extension UInt8 {
  @inlinable
  package var isAlphanumeric: Bool {
    self &- UInt8(ascii: "0") < 10 || (self | 0x20) &- UInt8(ascii: "a") < 26
  }

  /// Whether the byte is allowed in an HTTP token, such as a header name (RFC 9110 §5.6.2).
  package var isHTTPToken: Bool { isAlphanumeric || "!#$%&'*+-.^_`|~".utf8.contains(self) }

  /// The value of a hexadecimal digit in either case, or nil for any other byte.
  @inlinable
  package var hexDigitValue: UInt8? {
    let (digit, letter) = (self &- UInt8(ascii: "0"), (self | 0x20) &- UInt8(ascii: "a"))
    return digit < 10 ? digit : letter < 6 ? letter + 10 : nil
  }
}

extension String {
  /// Replaces each byte with `%XX`, except letters, digits and the ASCII characters in `kept`.
  package func percentEncoded(keeping kept: String) -> String {
    let digits = Array("0123456789ABCDEF".utf8)
    var encoded: [UInt8] = []
    for byte in utf8 {
      if byte.isAlphanumeric || kept.utf8.contains(byte) {
        encoded.append(byte)
      } else {
        encoded += [UInt8(ascii: "%"), digits[Int(byte >> 4)], digits[Int(byte & 15)]]
      }
    }
    return String(decoding: encoded, as: UTF8.self)
  }
}
