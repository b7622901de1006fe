// A request's ID is the client's own if that is valid, otherwise 13 characters that are cheap to generate.

package enum RequestID {
  package static let name = "request-id"
  static let generatedBytes = 13

  /// Whether a client's ID is safe to put into logs, headers and JSON without escaping.
  static func isValid(_ text: String) -> Bool {
    (1...128).contains(text.utf8.count)
      && text.utf8.allSatisfy { byte in
        byte &- 48 < 10 || (byte | 32) &- 97 < 26 || byte == 46 || byte == 95 || byte == 126
          || byte == 45
      }
  }

  /// Writes `bits` to `target` as 13 base-32 digits, most significant first.
  static func write(_ bits: UInt64, to target: UnsafeMutablePointer<UInt8>) {
    let alphabet: StaticString = "0123456789abcdefghjkmnpqrstvwxyz"
    var remaining = bits
    for index in (0..<generatedBytes).reversed() {
      target[index] = alphabet.utf8Start[Int(remaining & 31)]
      remaining >>= 5
    }
  }

  static func text(_ bits: UInt64) -> String {
    String(unsafeUninitializedCapacity: generatedBytes) { target in
      write(bits, to: target.baseAddress!)
      return generatedBytes
    }
  }
}
