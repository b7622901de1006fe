// Compares the word-based and SIMD JSON code with simple bytewise implementations.
import NIOCore
import Samples
import Testing

@testable import Wire

@Suite struct JSONReferenceTests {
  // MARK: Scanning

  /// Returns JSON that is longer than a block and has line breaks. Sometimes one or two bytes are changed.
  private func text(_ random: inout Random) -> [UInt8] {
    var text = Array(random.json().utf8)
    let spice = Array("\"\\{}[],:0123456789.eE+-tfn \r\n\t\u{0}\u{1f}\u{7f}é🌊".utf8)
    switch random.below(4) {
    case 0: text = Array("[\"\(String(repeating: "x", count: random.below(40)))\",".utf8) + text
    case 1: text = (0..<random.below(40)).map { _ in UInt8(48 + random.below(10)) } + text
    default: break
    }
    for place in text.indices where text[place] == 0x20 && random.oneIn(4) {
      text[place] = random.element(of: [0x0a, 0x0d])
    }
    for _ in 0..<random.below(3) where !text.isEmpty {
      let place = random.below(text.count)
      switch random.below(3) {
      case 0: text[place] = random.element(of: spice)
      case 1: text.insert(random.element(of: spice), at: place)
      default: text.remove(at: place)
      }
    }
    return text
  }

  @Test(arguments: seeds()) func `the scanner agrees with a bytewise parser`(seed: UInt64) {
    var random = Random(seed: seed)
    var taken = 0
    for _ in 0..<150 {
      let text = text(&random)
      var slow = SlowScan(text)
      let end = slow.value() ? slow.position : nil
      let extent = withBytes(of: text) { try? JSONScanner.leadingValue($0) }
      #expect(extent?.range.upperBound == end, "\(String(decoding: text, as: UTF8.self))")
      guard let extent, let end else { continue }
      taken += 1
      let value = text[..<end]
      let breaks = value.contains { $0 == 0x0a || $0 == 0x0d }
      #expect(extent.hasLineBreaks == breaks)
      let flat = withBytes(of: Array(value)) { JSONScanner.flattened($0).array }
      #expect(flat == value.map { $0 == 0x0a || $0 == 0x0d ? 0x20 : $0 })
    }
    #expect(taken > 0)
  }

  @Test(arguments: seeds()) func `UTF-8 validation matches the standard library`(
    seed: UInt64
  ) {
    var random = Random(seed: seed)
    for _ in 0..<300 {
      var bytes = random.bytes(1 + random.below(5))
      bytes[0] |= 0x80
      // Most random bytes are not valid continuation bytes.
      for place in bytes.indices.dropFirst() where !random.oneIn(4) {
        bytes[place] = bytes[place] & 0x3f | 0x80
      }
      let count = withBytes(of: bytes) { bytes in
        bytes.withMemoryRebound(to: UInt8.self) { UTF8Check.sequence($0.baseAddress!, $0.count) }
      }
      #expect(count == SlowScan.character(bytes[...]), "\(bytes)")
    }
  }

  // MARK: Strings

  @Test(arguments: seeds()) func `escaping matches a bytewise writer`(seed: UInt64) {
    var random = Random(seed: seed)
    for _ in 0..<60 {
      // Strings of up to 256 bytes that need no escaping use the fast path.
      var bytes = [UInt8](repeating: 0x61, count: random.element(of: [0, 1, 15, 16, 17, 255, 256]))
      bytes += Array(repeating: 0x62, count: random.below(4))
      for _ in 0..<random.below(4) {
        let piece = random.oneIn(2) ? random.bytes(1 + random.below(3)) : Array("é水🌊\n\"".utf8)
        bytes.insert(contentsOf: piece, at: random.below(bytes.count + 1))
      }
      let text = withBytes(of: bytes) { bytes in
        written { JSONText.writeEscapedString(bytes, into: &$0) }
      }
      #expect(text == slowlyEscaped(bytes))
    }
  }

  private func slowlyEscaped(_ bytes: [UInt8]) -> String {
    let short: [UInt8: String] = [
      0x08: "\\b", 0x09: "\\t", 0x0a: "\\n", 0x0c: "\\f", 0x0d: "\\r", 0x22: "\\\"", 0x5c: "\\\\",
    ]
    var text = "\""
    var rest = bytes[...]
    while let byte = rest.first {
      var count = 1
      if let escape = short[byte] {
        text += escape
      } else if byte < 0x20 {
        text += (byte < 0x10 ? "\\u000" : "\\u00") + String(byte, radix: 16)
      } else if byte < 0x80 {
        text.unicodeScalars.append(Unicode.Scalar(byte))
      } else {
        count = SlowScan.character(rest)
        text += count == 0 ? "\u{fffd}" : String(decoding: rest.prefix(count), as: UTF8.self)
        count = max(count, 1)
      }
      rest = rest.dropFirst(count)
    }
    return text + "\""
  }

  @Test(arguments: seeds()) func `plain and escaped strings decode and match alike`(
    seed: UInt64
  ) throws {
    var random = Random(seed: seed)
    for _ in 0..<40 {
      let plain = random.jsonString()
      let meant = withBytes(of: plain) { string in
        let copied = JSONScanner.unescaped(string)
        let lent = JSONScanner.plainContent(of: string)
        #expect((lent == nil) == plain.utf8.contains(UInt8(ascii: "\\")))
        if let lent { #expect(lent.elementsEqual(copied)) }
        #expect(JSONScanner.text(of: string) == String(decoding: copied, as: UTF8.self))
        return String(decoding: copied, as: UTF8.self)
      }
      // The same string with escapes, so that it must be copied.
      let escaped =
        "\""
        + meant.utf16.map {
          "\\u" + String(repeating: "0", count: 4 - String($0, radix: 16).count)
            + String($0, radix: 16)
        }.joined() + "\""
      #expect(withBytes(of: escaped) { JSONScanner.text(of: $0) } == meant)
      let pointer = JSONPointer(tokens: [meant])
      for name in [plain, escaped] {
        let object = "{\"\(meant.utf8.count) others\":1,\(name):22}"
        let place = withBytes(of: object) { JSONScanner.locate(pointer, in: $0) }
        let end = object.utf8.count - 1
        #expect(place == (end - 2)..<end, "\(object)")
      }
    }
  }
}

/// A direct, bytewise implementation of RFC 8259.
private struct SlowScan {
  private let text: [UInt8]
  private(set) var position = 0

  init(_ text: [UInt8]) { self.text = text }

  private var byte: UInt8? { position < text.count ? text[position] : nil }

  private mutating func take(_ expected: String) -> Bool {
    guard text[position...].starts(with: expected.utf8) else { return false }
    position += expected.utf8.count
    return true
  }

  private mutating func skip(_ bytes: String) {
    while let byte, bytes.utf8.contains(byte) { position += 1 }
  }

  /// Consumes the value at the current position, or returns false if there is none.
  mutating func value() -> Bool {
    switch byte {
    case UInt8(ascii: "{"): return list("{", "}", isObject: true)
    case UInt8(ascii: "["): return list("[", "]", isObject: false)
    case UInt8(ascii: "\""): return string()
    case UInt8(ascii: "t"): return take("true")
    case UInt8(ascii: "f"): return take("false")
    case UInt8(ascii: "n"): return take("null")
    default: return number()
    }
  }

  private mutating func list(_ open: String, _ close: String, isObject: Bool) -> Bool {
    let space = " \t\r\n"
    guard take(open) else { return false }
    skip(space)
    if take(close) { return true }
    while true {
      if isObject {
        guard string() else { return false }
        skip(space)
        guard take(":") else { return false }
        skip(space)
      }
      guard value() else { return false }
      skip(space)
      if take(close) { return true }
      guard take(",") else { return false }
      skip(space)
    }
  }

  private mutating func number() -> Bool {
    _ = take("-")
    let start = position
    skip("0123456789")
    guard position > start, position == start + 1 || text[start] != UInt8(ascii: "0") else {
      return false
    }
    if take(".") {
      let start = position
      skip("0123456789")
      guard position > start else { return false }
    }
    if take("e") || take("E") {
      _ = take("+") || take("-")
      let start = position
      skip("0123456789")
      guard position > start else { return false }
    }
    return true
  }

  private mutating func string() -> Bool {
    guard take("\"") else { return false }
    while let byte {
      switch byte {
      case UInt8(ascii: "\""):
        position += 1
        return true
      case UInt8(ascii: "\\"):
        guard escape() else { return false }
      case ..<0x20: return false
      case ..<0x80: position += 1
      default:
        let count = Self.character(text[position...])
        guard count > 0 else { return false }
        position += count
      }
    }
    return false
  }

  private mutating func escape() -> Bool {
    if let unit = unit() {
      if 0xd800..<0xdc00 ~= unit { return self.unit().map { 0xdc00..<0xe000 ~= $0 } ?? false }
      return !(0xdc00..<0xe000 ~= unit)
    }
    position += 1
    guard let byte, "\"\\/bfnrt".utf8.contains(byte) else { return false }
    position += 1
    return true
  }

  private mutating func unit() -> UInt32? {
    let digits = text[position...].dropFirst(2).prefix(4)
    guard text[position...].starts(with: "\\u".utf8), digits.count == 4,
      digits.allSatisfy({ Unicode.Scalar($0).properties.isASCIIHexDigit })
    else { return nil }
    position += 6
    return UInt32(String(decoding: digits, as: UTF8.self), radix: 16)
  }

  /// Returns the length of the non-ASCII character at the start of `text`, or 0 if it is invalid.
  static func character(_ text: ArraySlice<UInt8>) -> Int {
    (2...4).first {
      $0 <= text.count && String(validating: text.prefix($0), as: UTF8.self) != nil
    } ?? 0
  }
}
