// Writes RFC 4180 lines, which are safe to open in a spreadsheet if formulas are escaped.
import NIOCore
import Wire

enum CSVLine {
  static func write(header names: [String], escapesFormulas: Bool, into buffer: inout ByteBuffer) {
    for (index, var name) in names.enumerated() {
      if index > 0 { buffer.writeASCII(",") }
      name.withUTF8 { CSVCell.write(RawBytes($0), escapesFormulas: escapesFormulas, into: &buffer) }
    }
    buffer.writeStaticString("\r\n")
  }

  /// Writes strings as their text, null as an empty cell, and other values as JSON.
  static func write(json cells: [RawBytes], escapesFormulas: Bool, into buffer: inout ByteBuffer) {
    let start = buffer.writerIndex
    for (index, cell) in cells.enumerated() {
      if index > 0 { buffer.writeASCII(",") }
      switch Unicode.Scalar(cell[0]) {
      case "n": break
      case "{", "[": CSVCell.write(cell, into: &buffer)
      case "\"":
        SQLValue.decoding(json: cell) {
          if case .text(let text) = $0 {
            CSVCell.write(text, escapesFormulas: escapesFormulas, isString: true, into: &buffer)
          }
        }
      default: buffer.writeBytes(cell)
      }
    }
    // Many parsers skip an empty line, which would lose the row.
    buffer.writeStaticString(buffer.writerIndex == start ? "\"\"\r\n" : "\r\n")
  }
}
