// The command-line options for CSV and TSV input.
import ArgumentParser

package struct TableFlags: ParsableArguments {
  package init() {}

  @Option(
    name: [.long, .customLong("delimiter")],
    help: ArgumentHelp(
      "Field separator. By default, comma, semicolon, tab or | is detected.", valueName: "CHAR"))
  package var separator: String?
  @Option(help: ArgumentHelp("Column names, for input that has no header.", valueName: "A,B,…"))
  package var header: String?
  @Option(help: ArgumentHelp("Number of lines to skip before the header.", valueName: "N"))
  package var skip = 0
  @Option(
    help: ArgumentHelp("Columns to keep as strings. Use * for all columns.", valueName: "A,B,…"))
  package var text: String?
  @Option(
    help: ArgumentHelp(
      "Columns whose numeric cells become numbers even if other cells are text.",
      valueName: "A,B,…"))
  package var number: String?
  @Option(help: ArgumentHelp("Cell values that mean null, such as NA.", valueName: "A,B,…"))
  package var null: String?
  @Flag(help: "Treat the comma as the decimal separator, as in 12,5.") package var decimalComma =
    false
  @Option(
    help: ArgumentHelp("Thousands separator, such as the comma in 1,200.50.", valueName: "CHAR"))
  package var thousands: String?
  @Flag(help: "Treat quotes as ordinary characters.") package var noQuotes = false

  package func validate() throws {
    if let separator, Self.separatorByte(separator) == nil {
      throw ValidationError("--separator must be a single ASCII character or the word `tab`.")
    }
    if skip < 0 { throw ValidationError("--skip must be 0 or greater.") }
    if let thousands, ![decimalComma ? "." : ",", "'", " "].contains(thousands) {
      throw ValidationError(
        "--thousands must be a comma, an apostrophe or a space. With --decimal-comma, it can be a "
          + "dot instead of a comma.")
    }
  }

  /// The names of the options that are set.
  package var givenFlags: [String] {
    [
      ("--separator", separator != nil), ("--header", header != nil), ("--skip", skip > 0),
      ("--text", text != nil), ("--number", number != nil), ("--null", null != nil),
      ("--decimal-comma", decimalComma), ("--thousands", thousands != nil),
      ("--no-quotes", noQuotes),
    ].filter(\.1).map(\.0)
  }

  package var options: TableOptions {
    func list(_ text: String?) -> [String] {
      (text ?? "").split(separator: ",").map { String($0).trimmed }
    }
    return TableOptions(
      separator: separator.flatMap(Self.separatorByte), usesQuotes: !noQuotes,
      header: header?.split(separator: ",", omittingEmptySubsequences: false).map {
        String($0).trimmed
      },
      skippedLines: skip, textColumns: Set(list(text)), numberColumns: Set(list(number)),
      nullValues: list(null).map { Array($0.utf8) }, hasDecimalComma: decimalComma,
      thousands: thousands?.utf8.first)
  }

  private static func separatorByte(_ text: String) -> UInt8? {
    if ["tab", "\\t"].contains(text) { return .tab }
    guard text.utf8.count == 1, let byte = text.utf8.first else { return nil }
    return byte == .quote || byte.isLineBreak ? nil : byte
  }
}
