// Encodes CSV (RFC 4180) that is safe to open in a spreadsheet.
import NIOCore
import Wire

package enum CSVText {
  /// Joins encoded cells. A single empty cell is quoted, because CSV readers skip an empty line.
  package static func line(_ cells: [String]) -> String {
    cells == [""] ? "\"\"" : cells.joined(separator: ",")
  }

  /// Encodes one cell. Empty text stays empty, because it also stands for a missing value.
  package static func cell(_ text: String) -> String {
    guard !text.isEmpty else { return "" }
    var (text, cell) = (text, ByteBuffer())
    text.withUTF8 { CSVCell.write(UnsafeRawBufferPointer($0), into: &cell) }
    return String(buffer: cell)
  }
}
