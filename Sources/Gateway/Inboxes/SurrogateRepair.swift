// Replaces the unpaired surrogate escapes that stored JSON cannot contain.
import NIOCore

/// A sender that truncates UTF-16 text in the middle of an emoji writes half of it, such as `\ud83d`. RFC 8259 permits
/// this, and every retry has the same body, so a rejection would lose the event.
struct SurrogateRepair {
  private static let escapeBytes = 6

  /// The text, with `\ufffd` in place of each unpaired surrogate escape.
  private(set) var text: ByteBuffer
  private(set) var replacementCount = 0

  init(_ json: ByteBuffer) {
    text = json
    let bytes = json.readableBytesView
    var index = bytes.startIndex
    while let start = bytes[index...].firstIndex(of: UInt8(ascii: "\\")) {
      guard let unit = Self.codeUnit(in: bytes, at: start) else {
        index = min(start + 2, bytes.endIndex)
        continue
      }
      index = start + Self.escapeBytes
      if UTF16.isLeadSurrogate(unit), let next = Self.codeUnit(in: bytes, at: index),
        UTF16.isTrailSurrogate(next)
      {
        index += Self.escapeBytes
      } else if UTF16.isSurrogate(unit) {
        text.setString("\\ufffd", at: start)
        replacementCount += 1
      }
    }
  }

  /// Returns the value of the `\uXXXX` escape at `index`, or nil if there is none.
  private static func codeUnit(in bytes: ByteBufferView, at index: Int) -> UInt16? {
    let escape = bytes[index..<min(index + escapeBytes, bytes.endIndex)]
    guard escape.count == escapeBytes, escape.starts(with: "\\u".utf8) else { return nil }
    return UInt16(String(decoding: escape.dropFirst(2), as: UTF8.self), radix: 16)
  }
}
