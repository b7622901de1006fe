// Writes text as an RFC 4180 cell that is safe to open in a spreadsheet.
import NIOCore

package enum CSVCell {
  /// Quotes `text` where necessary.
  /// - Parameter escapesFormulas: Whether text that a spreadsheet could run as a formula gets a leading apostrophe.
  package static func write(
    _ text: UnsafeRawBufferPointer, escapesFormulas: Bool = true, into buffer: inout ByteBuffer
  ) {
    let quote = UInt8(ascii: "\"")
    // Some spreadsheets split at semicolons or tabs.
    let needsQuotes =
      text.isEmpty
      || text.contains {
        $0 < 0x20 || $0 == quote || $0 == UInt8(ascii: ",") || $0 == UInt8(ascii: ";")
      }
    if needsQuotes { buffer.writeInteger(quote) }
    if escapesFormulas, isFormula(text) { buffer.writeInteger(UInt8(ascii: "'")) }
    var rest = text[...]
    while let index = rest.firstIndex(of: quote) {
      buffer.writeBytes(UnsafeRawBufferPointer(rebasing: rest[...index]))
      buffer.writeInteger(quote)
      rest = rest[(index + 1)...]
    }
    buffer.writeBytes(UnsafeRawBufferPointer(rebasing: rest))
    if needsQuotes { buffer.writeInteger(quote) }
  }

  private static func isFormula(_ text: UnsafeRawBufferPointer) -> Bool {
    let first = text.first { $0 != 0x20 }
    if first == 0x09 || first == 0x0a || first == 0x0d { return true }
    let visible = text.drop { $0 <= 0x20 }
    switch visible.first.map(Unicode.Scalar.init) {
    case "=", "+", "@": return true
    // A plain negative number is harmless.
    case "-": return (try? JSONScanner.value(text)) == nil
    // Spreadsheets in East Asian locales also accept the full-width signs, whose UTF-8 starts with this byte.
    case "\u{ef}": return ["＝", "＋", "－", "＠"].contains { visible.starts(with: $0.utf8) }
    default: return false
    }
  }
}
