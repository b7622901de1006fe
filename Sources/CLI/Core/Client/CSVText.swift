// Encodes CSV (RFC 4180) that is safe to open in a spreadsheet by default.
import ArgumentParser
import NIOCore
import Wire

/// The flags of every command that prints CSV.
package struct CSVOptions: ParsableArguments {
  package init() {}

  @Flag(
    help: """
      In CSV, print text such as +15550100 or =A1 without a leading apostrophe. Do not open the \
      output in a spreadsheet unless you trust the data.
      """) var noEscapeFormulas = false

  package var escapesFormulas: Bool { !noEscapeFormulas }
}

package enum CSVText {
  /// Joins encoded cells. A single empty cell is quoted, because CSV readers skip an empty line.
  package static func line(_ cells: [String]) -> String {
    cells == [""] ? "\"\"" : cells.joined(separator: ",")
  }

  /// Encodes one cell. Empty text stays empty unless it is a string value, because it also stands for a missing one.
  package static func cell(_ text: String, escapesFormulas: Bool, isString: Bool = false) -> String
  {
    guard !text.isEmpty || isString else { return "" }
    var (text, cell) = (text, ByteBuffer())
    text.withUTF8 {
      CSVCell.write(
        UnsafeRawBufferPointer($0), escapesFormulas: escapesFormulas, isString: isString,
        into: &cell)
    }
    return String(buffer: cell)
  }
}
