// Replaces the unpaired surrogate escapes that stored JSON cannot contain.
import NIOCore
import Wire

/// A sender that truncates UTF-16 text in the middle of an emoji writes half of it, such as `\ud83d`. RFC 8259 permits
/// this, and every retry has the same body, so a rejection would lose the event.
struct SurrogateRepair {
  /// The text, with `\ufffd` in place of each unpaired surrogate escape.
  private(set) var text: ByteBuffer
  private(set) var replacementCount = 0

  init(_ json: ByteBuffer) {
    text = json
    json.withUnsafeReadableBytes { bytes in
      var index = 0
      while let start = bytes[index...].firstIndex(of: UInt8(ascii: "\\")) {
        let escape = JSONEscape.unicode(in: bytes, at: start)
        index = min(start + (escape?.byteCount ?? 2), bytes.count)
        guard let escape, escape.scalar == nil else { continue }
        text.setString("\\ufffd", at: json.readerIndex + start)
        replacementCount += 1
      }
    }
  }
}
