// Encodes CSV (RFC 4180) that is safe to open in a spreadsheet.

enum CSVText {
  /// Joins encoded cells. A single empty cell is quoted, because CSV readers skip an empty line.
  static func line(_ cells: [String]) -> String {
    cells == [""] ? "\"\"" : cells.joined(separator: ",")
  }

  /// Quotes the text where necessary. Text that a spreadsheet would run as a formula gets a leading apostrophe.
  static func cell(_ text: String) -> String {
    let scalars = text.unicodeScalars
    let first = scalars.first { $0 != " " }
    let isFormula = first.map { "=+-@\t\r\n＝＋－＠".unicodeScalars.contains($0) } ?? false
    guard isFormula || text.utf8.contains(where: { ",;\"\t\r\n".utf8.contains($0) }) else {
      return text
    }
    var quoted = isFormula ? "\"'" : "\""
    for scalar in scalars { quoted += scalar == "\"" ? "\"\"" : String(scalar) }
    return quoted + "\""
  }
}
