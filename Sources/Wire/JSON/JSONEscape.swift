// Decodes the escape sequences of JSON strings.

package enum JSONEscape {
  /// Decodes the `\uXXXX` escape at `index`, together with the next one if they are a surrogate pair. Returns nil if
  /// there is no such escape. The scalar is nil for an unpaired surrogate.
  package static func unicode(in text: UnsafeRawBufferPointer, at index: Int)
    -> (scalar: Unicode.Scalar?, byteCount: Int)?
  {
    guard let first = codeUnit(in: text, at: index) else { return nil }
    guard first & 0xfc00 == 0xd800, let second = codeUnit(in: text, at: index + 6),
      second & 0xfc00 == 0xdc00
    else { return (Unicode.Scalar(first), 6) }
    return (Unicode.Scalar(0x10000 + (first & 0x3ff) << 10 + second & 0x3ff), 12)
  }

  /// Calls `body` with the UTF-8 of `content`, the text between a string's quotes. Short text needs no allocation.
  @inlinable
  package static func withUnescaped<Result>(
    _ content: UnsafeRawBufferPointer, _ body: (UnsafeRawBufferPointer) -> Result
  ) -> Result {
    withUnsafeTemporaryAllocation(byteCount: content.count + 1, alignment: 1) { target in
      body(UnsafeRawBufferPointer(rebasing: target[..<decode(content, into: target)]))
    }
  }

  /// Writes the UTF-8 of `content` to `target`, and returns its size. Unpaired surrogates become U+FFFD.
  @usableFromInline
  static func decode(_ content: UnsafeRawBufferPointer, into target: UnsafeMutableRawBufferPointer)
    -> Int
  {
    // No escape is shorter than the bytes that it stands for.
    precondition(target.count >= content.count, "the target is smaller than the escaped text")
    var (position, count) = (0, 0)
    func put(_ byte: UInt8) {
      target[count] = byte
      count += 1
    }
    while position < content.count {
      if content[position] != UInt8(ascii: "\\") || position + 1 == content.count {
        put(content[position])
        position += 1
      } else if let escape = unicode(in: content, at: position) {
        UTF8.encode(escape.scalar ?? "\u{fffd}", into: put)
        position += escape.byteCount
      } else {
        put(byte(escapedAs: content[position + 1]))
        position += 2
      }
    }
    return count
  }

  private static func codeUnit(in text: UnsafeRawBufferPointer, at index: Int) -> UInt32? {
    guard index + 6 <= text.count, text[index] == UInt8(ascii: "\\"),
      text[index + 1] == UInt8(ascii: "u")
    else { return nil }
    var unit: UInt32 = 0
    for distance in 2..<6 {
      guard let digit = text[index + distance].hexDigitValue else { return nil }
      unit = unit << 4 | UInt32(digit)
    }
    return unit
  }

  private static func byte(escapedAs letter: UInt8) -> UInt8 {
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
