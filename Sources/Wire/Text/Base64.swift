// Base64 (RFC 4648) in the padded standard alphabet and the unpadded URL alphabet.
import NIOCore

public enum Base64 {
  public enum Alphabet: Sendable {
    /// Uses `+` and `/`, and pads with `=`.
    case standard
    /// Uses `-` and `_`, without padding.
    case url
  }

  public static func encode(
    _ bytes: UnsafeRawBufferPointer, _ alphabet: Alphabet = .standard, into buffer: inout ByteBuffer
  ) {
    buffer.writeWithUnsafeMutableBytes(minimumWritableBytes: paddedLength(of: bytes)) {
      encode(bytes, alphabet, to: $0)
    }
  }

  public static func encode(
    _ bytes: UnsafeRawBufferPointer, _ alphabet: Alphabet = .standard
  ) -> String {
    String(unsafeUninitializedCapacity: paddedLength(of: bytes)) {
      encode(bytes, alphabet, to: UnsafeMutableRawBufferPointer($0))
    }
  }

  /// Decodes only the exact text that `encode` produces. Returns nil for characters of the other alphabet, incorrect
  /// padding, whitespace and nonzero trailing bits.
  public static func decode(
    _ text: UnsafeRawBufferPointer, _ alphabet: Alphabet = .standard
  ) -> [UInt8]? {
    var isValid = false
    let bytes = [UInt8](unsafeUninitializedCapacity: text.count / 4 * 3 + 3) { target, count in
      guard let written = decode(text, alphabet, into: UnsafeMutableRawBufferPointer(target)) else {
        return
      }
      count = written
      isValid = true
    }
    return isValid ? bytes : nil
  }

  /// Decodes into `target`, which needs three bytes for each started group of four characters. Returns the byte count.
  static func decode(
    _ text: UnsafeRawBufferPointer, _ alphabet: Alphabet, into target: UnsafeMutableRawBufferPointer
  ) -> Int? {
    var characters = text
    if alphabet == .standard {
      guard characters.count % 4 == 0 else { return nil }
      for _ in 0..<2 where characters.last == UInt8(ascii: "=") {
        characters = UnsafeRawBufferPointer(rebasing: characters.dropLast())
      }
    }
    guard characters.count % 4 != 1 else { return nil }
    precondition(target.count >= characters.count * 3 / 4, "\(characters.count) in \(target.count)")
    var count = 0
    var group: UInt32 = 0
    var bits = 0
    for character in characters {
      let value = value(of: character, alphabet)
      guard value < 64 else { return nil }
      group = group << 6 | UInt32(value)
      bits += 6
      if bits >= 8 {
        bits -= 8
        target[count] = UInt8(truncatingIfNeeded: group >> UInt32(bits))
        count += 1
      }
    }
    return group & (1 << UInt32(bits) - 1) == 0 ? count : nil
  }

  public static func decode(_ text: String, _ alphabet: Alphabet = .standard) -> [UInt8]? {
    var text = text
    return text.withUTF8 { decode(UnsafeRawBufferPointer($0), alphabet) }
  }

  /// Decodes text in either alphabet, with or without padding. Use it only where one value may have several encodings.
  package static func decodeAnyVariant(_ text: String) -> [UInt8]? {
    var characters = text.utf8.map { character in
      switch character {
      case UInt8(ascii: "+"): UInt8(ascii: "-")
      case UInt8(ascii: "/"): UInt8(ascii: "_")
      default: character
      }
    }
    for _ in 0..<2 where characters.last == UInt8(ascii: "=") { characters.removeLast() }
    return characters.withUnsafeBytes { decode($0, .url) }
  }

  private static let standardCharacters: StaticString =
    "ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789+/"
  private static let urlCharacters: StaticString =
    "ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789-_"

  private static func paddedLength(of bytes: UnsafeRawBufferPointer) -> Int {
    (bytes.count + 2) / 3 * 4
  }

  private static func encode(
    _ bytes: UnsafeRawBufferPointer, _ alphabet: Alphabet, to target: UnsafeMutableRawBufferPointer
  ) -> Int {
    let characters = (alphabet == .standard ? standardCharacters : urlCharacters).utf8Start
    var written = 0
    func put(_ group: UInt32, _ count: Int) {
      for index in 0..<count {
        target[written] = characters[Int(group >> UInt32(18 - 6 * index) & 63)]
        written += 1
      }
    }
    var position = 0
    while position + 3 <= bytes.count {
      put(
        UInt32(bytes[position]) << 16 | UInt32(bytes[position + 1]) << 8
          | UInt32(bytes[position + 2]), 4)
      position += 3
    }
    let remaining = bytes.count - position
    guard remaining > 0 else { return written }
    put(
      UInt32(bytes[position]) << 16 | (remaining == 2 ? UInt32(bytes[position + 1]) << 8 : 0),
      remaining + 1)
    if alphabet == .standard {
      for _ in remaining..<3 {
        target[written] = UInt8(ascii: "=")
        written += 1
      }
    }
    return written
  }

  /// Returns 64 for a character that is not in the alphabet.
  private static func value(of character: UInt8, _ alphabet: Alphabet) -> UInt8 {
    switch character {
    case UInt8(ascii: "A")...UInt8(ascii: "Z"): character - UInt8(ascii: "A")
    case UInt8(ascii: "a")...UInt8(ascii: "z"): character - UInt8(ascii: "a") + 26
    case UInt8(ascii: "0")...UInt8(ascii: "9"): character - UInt8(ascii: "0") + 52
    case UInt8(ascii: "+") where alphabet == .standard: 62
    case UInt8(ascii: "/") where alphabet == .standard: 63
    case UInt8(ascii: "-") where alphabet == .url: 62
    case UInt8(ascii: "_") where alphabet == .url: 63
    default: 64
    }
  }
}
