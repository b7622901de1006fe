// Reads the rows of a CSV or TSV table as JSON objects.
import NIOCore
import Wire

package struct TableOptions {
  var separator: UInt8?
  var usesQuotes = true
  /// The column names of a table that has no header.
  var header: [String]?
  var skippedLines = 0
  /// The columns that hold strings or numbers regardless of the sample. `*` stands for all columns.
  var textColumns: Set<String> = []
  var numberColumns: Set<String> = []
  /// Cell values that mean null, in addition to the empty cell.
  var nullValues: [[UInt8]] = []
  var hasDecimalComma = false
  var thousands: UInt8?
  /// The types of the stream's columns, which take the place of the sample.
  private(set) var declaredTypes: [String: ColumnType] = [:]

  /// - Parameter columns: The stream's field `columns`.
  package mutating func declare(_ columns: JSONObject) {
    for (name, column) in columns {
      declaredTypes[name] =
        switch column["type"]?.asString.flatMap(FieldType.init) {
        case .integer, .bigint, .double, .numeric, .decimal: .number
        case .boolean: .json
        case .json, nil: nil
        default: .string
        }
    }
  }
}

/// Buffers a sample from the start of the input, which decides the separator, the header and the column types.
package final class TableReader: RecordReader {
  private static let columnsMax = 100_000
  private static let sampleBytes = 4 << 20
  /// How long the first rows of a slow pipe are held back to enlarge the sample.
  private static let sampleTime = Duration.seconds(1)

  package private(set) var columns: [TableColumn] = []
  /// The column types before the first row was read.
  private(set) var initialTypes: [ColumnType]
  /// Nil if the names come from `--header`.
  package private(set) var headerLine: Int?
  package var separator: UInt8 { scanner.separator }

  private let options: TableOptions
  private var scanner = RowScanner(separator: .comma, usesQuotes: true)
  private var numbers: NumberSyntax
  private var headerCells: [[UInt8]] = []
  private var sampleDeadline: Duration?
  /// Whether the first record had empty cells beyond the header's width.
  private var hasExtraCells: Bool?
  /// Whether the sample has quotes only where Millrace's exports do, so that they tell `"5"` from `5`.
  private var quotesMarkStrings = false

  /// - Parameter resumedTypes: The `initialTypes` of the interrupted run, which take precedence over the sample.
  init(_ options: TableOptions, resumedTypes: [ColumnType]) {
    self.options = options
    initialTypes = resumedTypes
    numbers = NumberSyntax(options, separator: .comma)
  }

  /// Makes the reader use the rows that have arrived as its sample.
  func stopSampling() { sampleDeadline = .zero }

  func next(_ text: InputText, into body: inout ByteBuffer) throws(CommandError) -> ReadResult {
    if columns.isEmpty, let result = try readHeader(text) { return result }
    while let row = try scanRow(text, from: 0) {
      let (window, line) = (text.window, text.line)
      try text.checkUTF8(window[slice: 0..<row.end])
      let isRecord = try checkRow(row, text)
      if isRecord { writeRow(text, into: &body) }
      text.consume(row.end, lines: row.lineCount)
      if isRecord { return .record(line: line) }
    }
    try text.checkSize(of: "the row")
    return text.isEnded ? .ended : .needsInput
  }

  private func scanRow(_ text: InputText, from start: Int) throws(CommandError) -> RowScanner.Row? {
    do throws(RowScanner.SyntaxError) {
      return try scanner.scan(text.window, from: start, isFinal: text.isEnded)
    } catch {
      throw text.error(
        error.reason, line: text.line + text.window.lineCount(in: 0..<error.index),
        hint: error.hint)
    }
  }

  // MARK: The header and the sample

  /// Returns nil once the columns are known and the window starts after the header.
  private func readHeader(_ text: InputText) throws(CommandError) -> ReadResult? {
    while text.line <= options.skippedLines {
      guard let (_, length) = try text.peekLine() else {
        guard text.isEnded else { return .needsInput }
        throw text.error("--skip is greater than the number of lines in the input")
      }
      text.consume(length, lines: 1)
    }
    let window = text.window
    if sampleDeadline == nil, !window.isEmpty { sampleDeadline = Clock.now + Self.sampleTime }
    let isComplete = text.isEnded || window.count >= Self.sampleBytes
    let isOverdue = text.isStarved && sampleDeadline.map { Clock.now >= $0 } == true
    guard isComplete || isOverdue else { return .needsInput }
    let sample = window[slice: 0..<min(window.count, Self.sampleBytes)]
    let isFinal = text.isEnded && sample.count == window.count
    let layout = TableLayout(sample, isFinal: isFinal, options)
    scanner = RowScanner(separator: layout.separator, usesQuotes: options.usesQuotes)
    numbers = NumberSyntax(options, separator: layout.separator)
    if layout.rows.count < (options.header == nil ? 2 : 1), !isComplete { return .needsInput }
    var body = layout.start
    if options.header == nil {
      try HeaderChecks.rejectOtherFormats(text, at: body.offset)
      guard let header = layout.rows.first else {
        // The layout ignores syntax errors, so scan again to report one.
        while let row = try scanRow(text, from: body.offset) { body.offset = row.end }
        if isFinal { return .ended }
        throw text.error("the first \(ByteCount.format(Self.sampleBytes)) contain no header")
      }
      try text.checkUTF8(window[slice: 0..<header.end])
      text.warnAboutZeroBytes(in: window[slice: 0..<header.end])
      headerLine = text.line + header.line
      body = (header.end, header.nextLine)
    }
    try HeaderChecks(text, layout, options).run()
    quotesMarkStrings = hasOnlyNeededQuotes(sample, from: layout.start.offset, isFinal: isFinal)
    try nameColumns(options.header ?? layout.rows[0].cells, text)
    text.consume(body.offset, lines: body.line)
    chooseTypes(from: sample[slice: body.offset..<sample.count], isFinal: isFinal, text)
    return nil
  }

  /// Many programs quote all cells, or all text, or the header.
  private func hasOnlyNeededQuotes(_ sample: UnsafeRawBufferPointer, from start: Int, isFinal: Bool)
    -> Bool
  {
    var offset = start
    while let row = try? scanner.scan(sample, from: offset, isFinal: isFinal) {
      for cell in scanner.cells where cell.isQuoted {
        let bytes = sample[slice: cell.range]
        guard CSVCell.needsQuotes(bytes) || CSVCell.looksTyped(bytes) || bytes.contains(separator)
        else { return false }
      }
      offset = row.end
    }
    return true
  }

  /// Makes the names unique: an empty third name becomes `column_3`, and a second `a` becomes `a_2`.
  private func nameColumns(_ names: [String], _ text: InputText) throws(CommandError) {
    guard names.count <= Self.columnsMax else {
      throw text.error(
        "the table has \(Readable.count(names.count, "column")), but the limit is "
          + Readable.number(Self.columnsMax), hint: "Check the separator and the line breaks.")
    }
    let given = Set(names)
    var used = Set<String>()
    var lastSuffixes: [String: Int] = [:]
    for (index, cell) in names.enumerated() {
      let base =
        cell.isEmpty
        ? "column_\(index + 1)" : Array(cell.utf8).withUnsafeBytes { CSVCell.unescaped($0).string }
      var name = base
      while used.contains(name) || (name != cell && given.contains(name)) {
        lastSuffixes[base, default: 1] += 1
        name = "\(base)_\(lastSuffixes[base, default: 1])"
      }
      if name != base {
        text.warn(
          once: "duplicate \(base)", line: headerLine,
          "the header has more than one column \"\(base)\"; the next one is stored as \"\(name)\"")
      }
      used.insert(name)
      columns.append(TableColumn(name: name, isUnnamed: cell.isEmpty))
    }
    headerCells = names.map { Array($0.utf8) }
    scanner.width = names.count
    for (flag, names) in [("--text", options.textColumns), ("--number", options.numberColumns)] {
      guard let name = names.subtracting(used).subtracting(["*"]).min() else { continue }
      throw text.error(
        "\(flag) refers to column \"\(name)\", which does not exist", line: headerLine,
        hint: Spelling.nearest(to: name, among: used).map { "Did you mean \"\($0)\"?" })
    }
  }

  /// Stops at a syntax error, which is reported after the rows before it are appended.
  private func chooseTypes(from sample: UnsafeRawBufferPointer, isFinal: Bool, _ text: InputText) {
    var samples = [ColumnSample](repeating: ColumnSample(), count: columns.count)
    var (offset, line) = (0, text.line)
    while let row = try? scanner.scan(sample, from: offset, isFinal: isFinal) {
      if !isTooWide(sample), !isRepeatedHeader(sample), !isComment(sample) {
        for (index, cell) in scanner.cells.prefix(columns.count).enumerated() {
          let bytes = sample[slice: cell.range]
          if !isNull(bytes) { samples[index].add(bytes, kind(of: cell, in: sample), line: line) }
        }
      }
      (offset, line) = (row.end, line + row.lineCount)
    }
    for (index, column) in columns.enumerated() {
      let isText = options.textColumns.contains(column.name)
      let isNumber = options.numberColumns.contains(column.name)
      if isText || (!isNumber && options.textColumns.contains("*")) {
        columns[index].type = .string
      } else if isNumber || options.numberColumns.contains("*") {
        columns[index].type = .fractional
      } else if index < initialTypes.count {
        columns[index].type = initialTypes[index]
      } else if let declared = options.declaredTypes[column.name] {
        columns[index].type = declared
      } else {
        setType(of: index, from: samples[index], text)
      }
    }
    initialTypes = columns.map(\.type)
  }

  private func setType(of index: Int, from sample: ColumnSample, _ text: InputText) {
    columns[index].type = sample.type
    guard let (message, line) = sample.warning(for: columns[index], separator: separator) else {
      return
    }
    text.warn(once: "type \(index)", line: line, message)
  }

  // MARK: Rows

  private func isNull(_ cell: UnsafeRawBufferPointer) -> Bool {
    cell.isEmpty || options.nullValues.contains { $0.elementsEqual(cell) }
  }

  /// Classifies a cell that is not empty.
  private func kind(of cell: RowScanner.Cell, in window: UnsafeRawBufferPointer) -> CellKind {
    let bytes = window[slice: cell.range]
    if cell.isQuoted, quotesMarkStrings, CSVCell.looksTyped(bytes) { return .quoted }
    let kind = numbers.kind(of: bytes)
    guard kind == .text else { return kind }
    guard bytes[0] == UInt8(ascii: "{") || bytes[0] == UInt8(ascii: "[") else {
      return bytes.elementsEqual("true".utf8) || bytes.elementsEqual("false".utf8) ? .json : .text
    }
    return cell.content(in: window).withUnsafeBytes {
      !$0.contains(where: \.isLineBreak) && (try? JSONScanner.value($0)) != nil ? .json : .text
    }
  }

  private func isTooWide(_ bytes: UnsafeRawBufferPointer) -> Bool {
    scanner.cells.dropFirst(columns.count).contains { !bytes[slice: $0.range].isBlank }
  }

  /// Concatenated exports repeat their header.
  private func isRepeatedHeader(_ bytes: UnsafeRawBufferPointer) -> Bool {
    columns.count > 1
      && scanner.cells.elementsEqual(headerCells) {
        $0.range.count == $1.count && bytes[$0.range].elementsEqual($1)
      }
  }

  private func isComment(_ bytes: UnsafeRawBufferPointer) -> Bool {
    scanner.cells.count == 1 && columns.count > 1
      && bytes[scanner.cells[0].range].starts(with: "# ".utf8)
  }

  /// Returns whether the scanned row is a record, and warns about anything unusual in it.
  private func checkRow(_ row: RowScanner.Row, _ text: InputText) throws(CommandError) -> Bool {
    let window = text.window
    let count = scanner.cells.count
    guard
      scanner.cells.contains(where: {
        !window[slice: $0.range].isBlank || $0.isQuoted && quotesMarkStrings
      })
    else { return false }
    if count > columns.count, isTooWide(window) {
      throw text.error(
        HeaderChecks.widthMismatch(count, columns.count, headerLine: headerLine),
        hint: HeaderChecks.widthHint)
    }
    if isRepeatedHeader(window) {
      text.warn(once: "repeated header", "this line repeats the header; such lines are skipped")
      return false
    }
    if isComment(window) {
      text.warn(once: "later comment", "this line is a comment; such lines are skipped")
      return false
    }
    if count < columns.count, columns[count...].contains(where: { !$0.isUnnamed }) {
      text.warn(
        once: "short row",
        HeaderChecks.widthMismatch(count, columns.count, headerLine: headerLine)
          + "; in such rows, the missing cells become null")
    }
    // An unquoted separator goes unnoticed by the width check if it only pushes an empty cell out of the row.
    if hasExtraCells == nil { hasExtraCells = count > columns.count }
    if hasExtraCells != (count > columns.count) {
      text.warn(
        once: "extra cells",
        "the row has \(Readable.count(count, "cell")), unlike the first row; if a cell contains "
          + "the separator, as in 1,200, put quotes around it")
    }
    if row.hasStrayQuote {
      text.warn(
        once: "quote",
        "a cell starts with a quote that does not enclose it; in such rows, quotes are kept as "
          + "text. If the file never quotes cells, use --no-quotes")
    } else if row.mayHideRows {
      text.warn(
        once: "quote",
        "a quoted cell spans \(row.lineCount) lines that look like separate rows; if the file "
          + "never quotes cells, use --no-quotes")
    }
    text.warnAboutZeroBytes(in: window[slice: 0..<row.end])
    return true
  }

  private func writeRow(_ text: InputText, into body: inout ByteBuffer) {
    let window = text.window
    body.writeStaticString("{")
    let start = body.writerIndex
    for index in columns.indices {
      let cell = index < scanner.cells.count ? scanner.cells[index] : RowScanner.Cell(range: 0..<0)
      let bytes = window[slice: cell.range]
      if columns[index].isUnnamed {
        if bytes.isBlank { continue }
        // Data frames are exported with an unnamed first column for the row index.
        if index > 0 { warnAboutUnnamedColumn(index, text) }
      }
      if body.writerIndex > start { body.writeInteger(UInt8.comma) }
      body.writeBytes(columns[index].encodedName)
      if isNull(bytes) {
        let isEmptyString =
          bytes.isEmpty && cell.isQuoted && quotesMarkStrings
          && [.string, .undecided].contains(columns[index].type)
        body.writeStaticString(isEmptyString ? "\"\"" : "null")
      } else if columns[index].type != .string, isTyped(cell, inColumn: index, text) {
        if columns[index].type == .json {
          body.writeBytes(cell.content(in: window))
        } else {
          numbers.write(bytes, into: &body)
        }
      } else if cell.hasEscapedQuotes {
        cell.content(in: window).withUnsafeBytes {
          JSONText.writeEscapedString(CSVCell.unescaped($0), into: &body)
        }
      } else {
        JSONText.writeEscapedString(CSVCell.unescaped(bytes), into: &body)
      }
    }
    body.writeStaticString("}")
  }

  private func warnAboutUnnamedColumn(_ index: Int, _ text: InputText) {
    guard let headerLine else { return }
    text.warn(
      once: "unnamed",
      "column \(index + 1) has no name in the header and is stored as \"\(columns[index].name)\"; "
        + "if line \(headerLine) is a title or the first of two header rows, use --skip "
        + "\(headerLine)")
  }

  /// Returns whether the cell is not written as a string. Decides the type of a column at its first value, and warns if
  /// a cell disagrees with it.
  private func isTyped(_ scanned: RowScanner.Cell, inColumn index: Int, _ text: InputText) -> Bool {
    let cell = text.window[slice: scanned.range]
    var kind = kind(of: scanned, in: text.window)
    if kind == .quoted, !options.numberColumns.isDisjoint(with: [columns[index].name, "*"]) {
      kind = numbers.kind(of: cell)
    }
    if columns[index].type == .undecided {
      var sample = ColumnSample()
      sample.add(cell, kind, line: text.line)
      setType(of: index, from: sample, text)
    }
    let type = columns[index].type
    if type.accepts(kind) { return true }
    if [.number, .fractional, .json].contains(type), kind != .quoted {
      text.warn(
        once: "type \(index)",
        "column \"\(columns[index].name)\" holds \(type == .json ? "JSON values" : "numbers"), but "
          + "cells such as \"\(cell.excerpt)\" are stored as strings; \(columns[index].textAdvice)")
    }
    return false
  }
}
