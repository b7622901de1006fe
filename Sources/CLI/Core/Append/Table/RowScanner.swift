// Splits CSV and TSV text into rows and cells.

struct RowScanner {
  struct Cell {
    /// Excludes the enclosing quotes, or the spaces around an unquoted cell.
    var range: Range<Int>
    var hasEscapedQuotes = false
    var isQuoted = false

    func content(in bytes: UnsafeRawBufferPointer) -> [UInt8] {
      var isEscape = false
      return bytes[range].filter { byte in
        isEscape = hasEscapedQuotes && byte == .quote && !isEscape
        return !isEscape
      }
    }
  }

  struct Row {
    /// The index after the row's line break.
    var end: Int
    var lineCount: Int
    /// TSV only: a cell starts with a quote that does not enclose it, so all quotes of the row were read as text.
    var hasStrayQuote = false
    /// CSV only: a quoted cell spans lines that look like complete rows.
    var mayHideRows = false
  }

  struct SyntaxError: Error {
    let reason: String
    var hint = "To read quotes as ordinary characters, use --no-quotes."
    let index: Int
  }

  /// In TSV, a quote that is not closed within this many bytes is an ordinary character.
  private static let quotedTSVBytesMax = 1 << 20

  let separator: UInt8
  let usesQuotes: Bool
  /// The number of columns, once the header is known.
  var width: Int?
  /// The cells of the last row.
  private(set) var cells: [Cell] = []

  init(separator: UInt8, usesQuotes: Bool) {
    self.separator = separator
    self.usesQuotes = usesQuotes
  }

  /// Scans the row at `start`. Returns nil if there is none, or if it may continue after `bytes`.
  ///
  /// Spreadsheets quote TSV cells, but database dumps do not. A TSV row is therefore read without quoting if its
  /// quotes are malformed or would merge several rows.
  mutating func scan(
    _ bytes: UnsafeRawBufferPointer, from start: Int, isFinal: Bool
  ) throws(SyntaxError) -> Row? {
    guard start < bytes.count else { return nil }
    do throws(SyntaxError) {
      guard var row = try split(bytes, start, isFinal: isFinal, usesQuotes: usesQuotes) else {
        return nil
      }
      guard row.lineCount > 1, let width, width > 1 else { return row }
      let lines = bytes[start..<row.end].split(whereSeparator: \.isLineBreak)
      let areRows = lines.allSatisfy { $0.count(where: { $0 == separator }) == width - 1 }
      guard separator == .tab, areRows || cells.count != width else {
        // An address with a comma on its second line can have the same shape, so more evidence is needed.
        row.mayHideRows =
          areRows
          && (lines.count > 2 || width > 3 || lines.allSatisfy { $0.first?.isDigit == true })
        return row
      }
    } catch {
      guard separator == .tab else { throw error }
    }
    var row = try split(bytes, start, isFinal: isFinal, usesQuotes: false)
    row?.hasStrayQuote = true
    return row
  }

  private mutating func split(
    _ bytes: UnsafeRawBufferPointer, _ start: Int, isFinal: Bool, usesQuotes: Bool
  ) throws(SyntaxError) -> Row? {
    cells.removeAll(keepingCapacity: true)
    let end = bytes.count
    var index = start + bytes.byteOrderMarkLength(at: start)
    var lineCount = 1
    while true {
      while index < end, bytes[index] == .space { index += 1 }
      if usesQuotes, index < end, bytes[index] == .quote {
        guard let cell = try quotedCell(bytes, index, isFinal: isFinal) else { return nil }
        cells.append(cell)
        let content = bytes[slice: cell.range]
        let lineFeeds = bytes.lineCount(in: cell.range)
        lineCount += lineFeeds == 0 && content.find(.carriageReturn) != nil ? 1 : lineFeeds
        index = cell.range.upperBound + 1
        while index < end, bytes[index] == .space, separator != .space { index += 1 }
        guard index == end || bytes[index] == separator || bytes[index].isLineBreak else {
          throw SyntaxError(
            reason: "unexpected text between a closing quote and the separator",
            hint: "To include a quote in a cell, write it twice: \"5\"\" pipe\". If the file uses "
              + "another separator, use --separator. If it does not quote cells, use --no-quotes.",
            index: index)
        }
      } else {
        let first = index
        while index < end, bytes[index] != separator, !bytes[index].isLineBreak { index += 1 }
        var last = index
        while last > first, bytes[last - 1] == .space { last -= 1 }
        cells.append(Cell(range: first..<last))
      }
      if index < end, bytes[index] == separator {
        index += 1
        continue
      }
      let rowEnd = bytes.lineBreak(from: index).upperBound
      guard isFinal || rowEnd < end || (index < end && bytes[end - 1] == .lineFeed) else {
        return nil
      }
      return Row(end: rowEnd, lineCount: lineCount)
    }
  }

  /// Scans the cell whose opening quote is at `start`. Returns nil if it may continue after `bytes`.
  private func quotedCell(
    _ bytes: UnsafeRawBufferPointer, _ start: Int, isFinal: Bool
  ) throws(SyntaxError) -> Cell? {
    let limit = separator == .tab ? min(bytes.count, start + Self.quotedTSVBytesMax) : bytes.count
    var index = start + 1
    while let found = bytes[slice: 0..<limit].find(.quote, from: index) {
      guard found + 1 < bytes.count || isFinal else { return nil }
      guard found + 1 < bytes.count, bytes[found + 1] == .quote else {
        return Cell(range: (start + 1)..<found, hasEscapedQuotes: index > start + 1, isQuoted: true)
      }
      index = found + 2
    }
    guard isFinal || limit < bytes.count else { return nil }
    throw SyntaxError(reason: "a quoted cell has no closing quote", index: start)
  }
}
