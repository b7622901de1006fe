// Writes text as an RFC 4180 cell that is safe to open in a spreadsheet.
import NIOCore

package enum CSVCell {
  /// Quotes `text` where necessary.
  /// - Parameter escapesFormulas: Whether text that a spreadsheet could run as a formula gets a leading apostrophe.
  /// - Parameter isString: Whether `text` is a string value, which is quoted if it would be read as another type.
  package static func write(
    _ text: UnsafeRawBufferPointer, escapesFormulas: Bool = true, isString: Bool = false,
    into buffer: inout ByteBuffer
  ) {
    let quote = UInt8(ascii: "\"")
    let needsQuotes = needsQuotes(text) || isString && looksTyped(text)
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

  /// Whether an unquoted cell would be split, trimmed, or taken for null.
  package static func needsQuotes(_ text: UnsafeRawBufferPointer) -> Bool {
    text.isEmpty || text.first == 0x20 || text.last == 0x20
      // Some spreadsheets split at semicolons or tabs.
      || text.contains {
        $0 < 0x20 || $0 == UInt8(ascii: "\"") || $0 == UInt8(ascii: ",") || $0 == UInt8(ascii: ";")
      }
  }

  /// Whether the text is a number or a boolean in JSON.
  package static func looksTyped(_ text: UnsafeRawBufferPointer) -> Bool {
    guard let first = text.first, "-0123456789tf".utf8.contains(first) else { return false }
    return (try? JSONScanner.value(text)) != nil
  }

  /// Removes the apostrophe that `write` puts before a formula.
  package static func unescaped(_ text: UnsafeRawBufferPointer) -> UnsafeRawBufferPointer {
    text.first == UInt8(ascii: "'") && isFormula(text) ? .init(rebasing: text.dropFirst()) : text
  }

  /// A formula after apostrophes counts too, so that `unescaped` restores those.
  private static func isFormula(_ escaped: UnsafeRawBufferPointer) -> Bool {
    let text = UnsafeRawBufferPointer(rebasing: escaped.drop { $0 == UInt8(ascii: "'") })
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
