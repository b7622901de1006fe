// Detects the encoding of an input and converts its chunks to UTF-8.

package enum TextEncoding: String, CaseIterable {
  case utf8 = "utf-8"
  case utf16LittleEndian = "utf-16le"
  case utf16BigEndian = "utf-16be"
  case windows1252 = "windows-1252"
  case latin1 = "iso-8859-1"

  package static let names = allCases.map(\.rawValue).joined(separator: ", ")

  /// Accepts the common spellings, regardless of case and punctuation.
  package init?(name: String) {
    switch name.lowercased().filter({ $0.isLetter || $0.isNumber }) {
    case "utf8", "utf8sig", "utf8bom", "cp65001", "ascii", "usascii": self = .utf8
    case "utf16le", "utf16", "ucs2", "ucs2le", "unicode": self = .utf16LittleEndian
    case "utf16be", "ucs2be": self = .utf16BigEndian
    case "windows1252", "cp1252", "win1252", "1252", "ansi": self = .windows1252
    case "iso88591", "latin1", "isolatin1", "l1", "88591": self = .latin1
    default: return nil
    }
  }
}

struct TextDecoder {
  let encoding: TextEncoding
  /// Why the decoded text may be wrong.
  private(set) var warning: String?
  /// The start of a UTF-16 character that continues in the next chunk.
  private var pending: [UInt8] = []
  /// The last chunk ended with a Ctrl-Z, which is returned only if more text follows.
  private var holdsControlZ = false
  private var hasSeenNonASCII = false

  var isInsideCharacter: Bool { !pending.isEmpty }

  /// A byte order mark takes precedence over `requested`. Without either, the zero bytes of ASCII characters
  /// identify UTF-16.
  init(firstChunk bytes: [UInt8], requested: TextEncoding?) {
    let marks: [TextEncoding: [UInt8]] = [
      .utf8: [0xef, 0xbb, 0xbf], .utf16LittleEndian: [0xff, 0xfe], .utf16BigEndian: [0xfe, 0xff],
    ]
    let marked = marks.first { bytes.starts(with: $0.value) }?.key
    let guessed: TextEncoding =
      switch bytes.prefix(4).map({ $0 == 0 }) {
      case [false, true, false, true]: .utf16LittleEndian
      case [true, false, true, false]: .utf16BigEndian
      default: .utf8
      }
    encoding = marked ?? requested ?? guessed
    // The name `utf-16` does not specify a byte order.
    if let requested, requested != encoding,
      (requested, encoding) != (.utf16LittleEndian, .utf16BigEndian)
    {
      warning = "--encoding was ignored, because the byte order mark specifies \(encoding.rawValue)"
    }
  }

  /// Drops a Ctrl-Z at the end of the input. Does not validate UTF-8 input, which the record readers do.
  mutating func decode(_ bytes: [UInt8]) -> [UInt8] {
    var text =
      switch encoding {
      case .utf8: bytes
      case .windows1252, .latin1: decodeSingleBytes(bytes)
      case .utf16LittleEndian, .utf16BigEndian: decodeUTF16(pending + bytes)
      }
    guard !text.isEmpty else { return text }
    if holdsControlZ { text.insert(.controlZ, at: 0) }
    holdsControlZ = text.last == .controlZ
    if holdsControlZ { text.removeLast() }
    return text
  }

  private mutating func decodeSingleBytes(_ bytes: [UInt8]) -> [UInt8] {
    if !hasSeenNonASCII, let first = bytes.firstIndex(where: { $0 >= 0x80 }) {
      hasSeenNonASCII = true
      // The chunk may end inside a character.
      let invalid = bytes.withUnsafeBytes { $0.firstInvalidUTF8 } ?? bytes.count
      if invalid > first, invalid + 3 >= bytes.count {
        warning =
          "the input looks like UTF-8, but --encoding is \(encoding.rawValue); non-ASCII "
          + "characters may be garbled"
      }
    }
    var output: [UInt8] = []
    output.reserveCapacity(bytes.count)
    for byte in bytes {
      var scalar = UInt32(byte)
      if byte & 0xe0 == 0x80 {
        if encoding == .windows1252 {
          scalar = Self.windowsCharacters[Int(byte) - 0x80]
        } else if warning == nil {
          warning =
            "the input has bytes that are control characters in iso-8859-1; if they stand for "
            + "characters such as €, use --encoding windows-1252"
        }
      }
      append(scalar, to: &output)
    }
    return output
  }

  private mutating func decodeUTF16(_ bytes: [UInt8]) -> [UInt8] {
    let high = encoding == .utf16LittleEndian ? 1 : 0
    func unit(_ index: Int) -> UInt32 {
      UInt32(bytes[index + high]) << 8 | UInt32(bytes[index + 1 - high])
    }
    var output: [UInt8] = []
    output.reserveCapacity(bytes.count)
    var index = 0
    while index + 2 <= bytes.count {
      var scalar = unit(index)
      if scalar & 0xfc00 == 0xd800 {
        guard index + 4 <= bytes.count else { break }
        if unit(index + 2) & 0xfc00 == 0xdc00 {
          index += 2
          scalar = 0x10000 + (scalar - 0xd800) << 10 + (unit(index) - 0xdc00)
        }
      }
      // A single-byte CRLF decodes to this unassigned code point.
      if scalar == 0x0a0d, warning == nil {
        warning = "the input is UTF-16, but a part of it looks like ASCII or UTF-8 and is garbled"
      }
      append(scalar, to: &output)
      index += 2
    }
    pending = Array(bytes[index...])
    return output
  }

  @inline(__always)
  private mutating func append(_ value: UInt32, to output: inout [UInt8]) {
    if value < 0x80 { return output.append(UInt8(value)) }
    let scalar = Unicode.Scalar(value)
    if scalar == nil { warning = "invalid UTF-16 characters were replaced with \u{fffd}" }
    UTF8.encode(scalar ?? "\u{fffd}") { output.append($0) }
  }

  /// The Windows-1252 characters for the bytes 0x80 to 0x9F, which are control characters in ISO 8859-1.
  private static let windowsCharacters: [UInt32] = [
    0x20ac, 0x81, 0x201a, 0x0192, 0x201e, 0x2026, 0x2020, 0x2021, 0x02c6, 0x2030, 0x0160, 0x2039,
    0x0152, 0x8d, 0x017d, 0x8f, 0x90, 0x2018, 0x2019, 0x201c, 0x201d, 0x2022, 0x2013, 0x2014,
    0x02dc, 0x2122, 0x0161, 0x203a, 0x0153, 0x9d, 0x017e, 0x0178,
  ]
}
