// Writes RFC 4180 lines that are safe to open in a spreadsheet.
import NIOCore
import Wire

enum CSVLine {
  static func write(header names: [String], into buffer: inout ByteBuffer) {
    for (index, var name) in names.enumerated() {
      if index > 0 { buffer.writeASCII(",") }
      name.withUTF8 { write(text: RawBytes($0), into: &buffer) }
    }
    buffer.writeStaticString("\r\n")
  }

  /// Writes strings as their text, null as an empty cell, and other values as JSON.
  static func write(json cells: [RawBytes], into buffer: inout ByteBuffer) {
    let start = buffer.writerIndex
    for (index, cell) in cells.enumerated() {
      if index > 0 { buffer.writeASCII(",") }
      switch Unicode.Scalar(cell[0]) {
      case "n": break
      case "{", "[": write(text: cell, into: &buffer)
      case "\"":
        SQLValue.decoding(json: cell) {
          if case .text(let text) = $0 { write(text: text, into: &buffer) }
        }
      default: buffer.writeBytes(cell)
      }
    }
    // Many parsers skip an empty line, which would lose the row.
    buffer.writeStaticString(buffer.writerIndex == start ? "\"\"\r\n" : "\r\n")
  }

  private static func write(text: RawBytes, into buffer: inout ByteBuffer) {
    let isFormula = startsFormula(text)
    // Some spreadsheets split at semicolons or tabs.
    let needsQuotes =
      text.isEmpty
      || text.contains {
        $0 < 0x20 || $0 == 0x22 || $0 == UInt8(ascii: ",") || $0 == UInt8(ascii: ";")
      }
    if needsQuotes { buffer.writeASCII("\"") }
    if isFormula { buffer.writeASCII("'") }
    var rest = text
    while let quote = rest.firstIndex(of: UInt8(ascii: "\"")) {
      buffer.writeBytes(rest.part(from: 0, to: quote + 1))
      buffer.writeASCII("\"")
      rest = rest.part(from: quote + 1, to: rest.count)
    }
    buffer.writeBytes(rest)
    if needsQuotes { buffer.writeASCII("\"") }
  }

  /// Whether a spreadsheet could evaluate the text. A plain negative number is harmless.
  private static func startsFormula(_ text: RawBytes) -> Bool {
    if text.first == 0x09 || text.first == 0x0d { return true }
    switch text.first(where: { $0 > 0x20 }).map(Unicode.Scalar.init) {
    case "=", "+", "@": return true
    case "-": return (try? JSONScanner.value(text)) == nil
    default: return false
    }
  }
}
