// Byte-level searches that the record readers share.
import Glibc
import Wire

extension UInt8 {
  static var tab: UInt8 { 0x09 }
  static var lineFeed: UInt8 { 0x0a }
  static var carriageReturn: UInt8 { 0x0d }
  /// The end-of-file marker that DOS and some Windows programs write.
  static var controlZ: UInt8 { 0x1a }
  static var space: UInt8 { 0x20 }
  static var quote: UInt8 { 0x22 }
  static var comma: UInt8 { 0x2c }
  static var dot: UInt8 { 0x2e }
  static var semicolon: UInt8 { 0x3b }

  var isDigit: Bool { self &- 0x30 < 10 }
  var isLineBreak: Bool { self == .lineFeed || self == .carriageReturn }
  var isBlank: Bool { self == .space || self &- 0x09 < 5 || self == .controlZ }
}

extension UnsafeRawBufferPointer {
  @inline(__always)
  func find(_ byte: UInt8, from start: Int = 0) -> Int? {
    guard let base = baseAddress, start < count,
      let found = memchr(base + start, CInt(byte), count - start)
    else { return nil }
    return UnsafeRawPointer(found) - base
  }

  /// The bytes in `range`, indexed from zero.
  subscript(slice range: Range<Int>) -> UnsafeRawBufferPointer {
    UnsafeRawBufferPointer(rebasing: self[range])
  }

  /// Finds the first CR, LF or CRLF at or after `start`. The range is empty if there is none.
  func lineBreak(from start: Int) -> Range<Int> {
    var index = start
    while index < count, !self[index].isLineBreak { index += 1 }
    let isPair = index + 1 < count && self[index] == .carriageReturn && self[index + 1] == .lineFeed
    return index..<Swift.min(count, index + (isPair ? 2 : 1))
  }

  /// Counts the line feeds in `range`.
  func lineCount(in range: Range<Int>) -> Int {
    let bytes = self[slice: range]
    var (lines, next) = (0, 0)
    while let found = bytes.find(.lineFeed, from: next) { (lines, next) = (lines + 1, found + 1) }
    return lines
  }

  var isBlank: Bool { allSatisfy(\.isBlank) }
  var string: String { String(decoding: self, as: UTF8.self) }

  /// The length of the UTF-8 byte order mark at `start`, or 0. Concatenated files have marks after their first line.
  @inline(__always)
  func byteOrderMarkLength(at start: Int = 0) -> Int {
    start < count && self[start] == 0xef ? UTF8Check.markLength(self[start...]) : 0
  }

  var firstInvalidUTF8: Int? {
    guard let base = baseAddress?.assumingMemoryBound(to: UInt8.self) else { return nil }
    var index = 0
    while index < count {
      while index + 8 <= count,
        loadUnaligned(fromByteOffset: index, as: UInt64.self) & 0x8080_8080_8080_8080 == 0
      { index += 8 }
      guard index < count else { return nil }
      let length = base[index] < 0x80 ? 1 : UTF8Check.sequence(base + index, count - index)
      guard length > 0 else { return index }
      index += length
    }
    return nil
  }
}

extension String {
  /// The string without leading and trailing white space.
  package var trimmed: String {
    var text = self[...]
    while let last = text.last, last.isWhitespace { text.removeLast() }
    return String(text.drop(while: \.isWhitespace))
  }
}
