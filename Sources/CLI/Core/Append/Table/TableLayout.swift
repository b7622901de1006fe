// Finds the separator and the first row of a table in a sample of its text.

package struct TableLayout {
  /// A row that is not blank.
  struct SampleRow {
    /// The offset and the line numbers are relative to the start of the sample.
    let end: Int
    let line: Int
    let nextLine: Int
    let cells: [String]

    /// The number of cells up to the last one that is not empty.
    var usedWidth: Int { (cells.lastIndex { !$0.isEmpty } ?? -1) + 1 }
  }

  private static let candidates: [UInt8] = [.comma, .semicolon, .tab, UInt8(ascii: "|")]
  private static let rowsMax = 100

  private let sample: UnsafeRawBufferPointer
  private let isFinal: Bool
  private let options: TableOptions
  private(set) var separator = UInt8.comma
  /// Another separator that fits the sample equally well.
  private(set) var alternative: UInt8?
  /// The offset and relative line number of the text after the preamble and the comments.
  private(set) var start = (offset: 0, line: 0)
  private(set) var commentCount = 0
  /// The first rows after `start`, including the header. Valid after `sample` is gone.
  private(set) var rows: [SampleRow] = []

  init(_ sample: UnsafeRawBufferPointer, isFinal: Bool, _ options: TableOptions) {
    self.sample = sample
    self.isFinal = isFinal
    self.options = options
    start.offset = sample.byteOrderMarkLength()
    let declared = skipPreamble()
    var hashLines: [(offset: Int, line: Int)] = []
    var body = start
    while let (content, next) = line(at: body.offset),
      content.isBlank || content.first == UInt8(ascii: "#")
    {
      if !content.isBlank { hashLines.append(body) }
      body = (next, body.line + 1)
    }
    // If all lines start with #, they are the table.
    if line(at: body.offset) == nil, isFinal { (hashLines, body) = ([], start) }
    if let given = options.separator ?? declared {
      separator = given
    } else {
      detectSeparator(from: body)
    }
    rows = scanRows(from: body, separator)
    guard !hashLines.isEmpty else { return }
    // Lines that start with # and have the shape of rows, such as "#id,name", belong to the table.
    let width = rows.first?.cells.count ?? 0
    let hasOwnHeader = options.header == nil && HeaderChecks.startsWithLabels(rows)
    let tableLines = hashLines.reversed().prefix { position in
      let isProse = sample[position.offset...].starts(with: "# ".utf8)
      guard let row = scanRows(from: position, separator, count: 1).first else { return false }
      guard width > 1 else { return !isProse && row.cells.count == 1 }
      return row.cells.count == width && row.usedWidth > 1 && !(isProse && hasOwnHeader)
    }
    commentCount = hashLines.count - tableLines.count
    start = tableLines.last ?? body
    rows = scanRows(from: start, separator)
  }

  private func line(at offset: Int) -> (content: UnsafeRawBufferPointer, next: Int)? {
    let lineBreak = sample.lineBreak(from: offset)
    guard offset < sample.count, isFinal || !lineBreak.isEmpty else { return nil }
    return (sample[slice: offset..<lineBreak.lowerBound], lineBreak.upperBound)
  }

  /// Skips blank lines, Excel's `sep=;` and PowerShell's `#TYPE`. Returns the separator that `sep=` declares.
  private mutating func skipPreamble() -> UInt8? {
    var declared: UInt8?
    while let (content, next) = line(at: start.offset) {
      let bare = content.prefix(4096).filter { $0 != .quote }
      // A spreadsheet that saves the line again pads it with separators.
      if bare.count > 4, String(decoding: bare[..<4], as: UTF8.self).lowercased() == "sep=",
        bare[4] < 0x80, bare[5...].allSatisfy({ $0 == .space || Self.candidates.contains($0) })
      {
        declared = bare[4]
      } else if !content.isBlank, !bare.starts(with: "#TYPE ".utf8) {
        break
      }
      start = (next, start.line + 1)
    }
    return declared
  }

  /// Stops at the first syntax error.
  private func scanRows(
    from position: (offset: Int, line: Int), _ separator: UInt8, count: Int = rowsMax
  ) -> [SampleRow] {
    var scanner = RowScanner(separator: separator, usesQuotes: options.usesQuotes)
    scanner.width = options.header?.count
    var (offset, line) = position
    var rows: [SampleRow] = []
    while rows.count < count, let row = try? scanner.scan(sample, from: offset, isFinal: isFinal) {
      if scanner.cells.contains(where: { !sample[slice: $0.range].isBlank }) {
        let cells = scanner.cells.map {
          String(decoding: $0.content(in: sample), as: UTF8.self).trimmed
        }
        rows.append(
          SampleRow(
            end: row.end, line: line, nextLine: line + row.lineCount, cells: cells))
        scanner.width = scanner.width ?? cells.count
      }
      (offset, line) = (row.end, line + row.lineCount)
    }
    return rows
  }

  /// Prefers the separator that gives the most rows the header's width, and then the one that gives more columns.
  private mutating func detectSeparator(from position: (offset: Int, line: Int)) {
    let splits = Self.candidates.map { candidate in
      let widths = scanRows(from: position, candidate).map(\.cells.count)
      let width = options.header?.count ?? widths.first ?? 0
      return (
        separator: candidate, widths: widths, width: width, matches: widths.count { $0 == width }
      )
    }
    var fitting = splits.filter { $0.width > 1 && $0.matches > 0 }
    if options.hasDecimalComma {
      // Commas are part of the numbers, unless no other separator fits.
      separator = .semicolon
      if fitting.contains(where: { $0.separator != .comma }) {
        fitting.removeAll { $0.separator == .comma }
      }
    }
    // Cells rarely contain tabs, so the tab wins a tie.
    let best = (fitting.filter { $0.separator == .tab } + fitting).max {
      ($0.matches, $0.width) < ($1.matches, $1.width)
    }
    if let best {
      separator = best.separator
      alternative =
        fitting.first { $0.separator != separator && $0.matches == best.matches && $0.matches > 1 }?
        .separator
      if best.matches * 2 > best.widths.count { return }
    }
    // The first line may be a title. The separator of the rows below it leads to an error that says so.
    for split in splits where split.separator != .comma || !options.hasDecimalComma {
      let width = split.widths.ordered().dropFirst(split.widths.count / 2).first ?? 0
      let matches = split.widths.count { $0 == width }
      if width >= (best == nil ? 3 : 2), matches >= 2, matches * 2 >= split.widths.count {
        separator = split.separator
        return
      }
    }
  }

  /// A separator as the argument of `--separator`.
  package static func argument(for separator: UInt8) -> String {
    separator == .tab ? "tab" : "'\(Unicode.Scalar(separator))'"
  }
}
