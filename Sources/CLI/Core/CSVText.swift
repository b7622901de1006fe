// Encodes CSV (RFC 4180) that is safe to open in a spreadsheet.
import NIOCore
import Wire

enum CSVText {
  /// Joins encoded cells. A single empty cell is quoted, because CSV readers skip an empty line.
  static func line(_ cells: [String]) -> String {
    cells == [""] ? "\"\"" : cells.joined(separator: ",")
  }

  /// Encodes one cell. Empty text stays empty, because it also stands for a missing value.
  static func cell(_ text: String) -> String {
    guard !text.isEmpty else { return "" }
    var (text, cell) = (text, ByteBuffer())
    text.withUTF8 { CSVCell.write(UnsafeRawBufferPointer($0), into: &cell) }
    return String(buffer: cell)
  }
}
