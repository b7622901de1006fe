// Detects tables whose header or separator is probably not what the reader assumes.

/// The checks compare the first rows with the rows below them. They throw if the table cannot be read, and warn if it
/// can be read in more than one way.
struct HeaderChecks {
  /// What a cell looks like, regardless of the JSON type that it gets.
  private enum Shape {
    case empty, label, number, year, date, address, boolean, code

    init(_ cell: String) {
      let bytes = cell.utf8
      let digits = bytes.count(where: \.isDigit)
      func consists(of others: String) -> Bool {
        digits > 0 && bytes.allSatisfy { $0.isDigit || others.utf8.contains($0) }
      }
      let lowercased = bytes.count <= 5 ? cell.lowercased() : ""
      if cell.isEmpty || ["na", "n/a", "#n/a", "null", "nan", "none", "\\n"].contains(lowercased) {
        self = .empty
      } else if let year = Int(cell), (1800...2200).contains(year) {
        self = .year
      } else if digits > 0 && Double(cell) != nil || consists(of: ".,") {
        self = .number
      } else if consists(of: "-/:.+ TZ"), digits >= 3 {
        self = .date
      } else if cell.contains("://") || (cell.dropFirst().contains("@") && cell.contains(".")) {
        self = .address
      } else if lowercased == "true" || lowercased == "false" {
        self = .boolean
      } else {
        self = digits >= 3 && digits * 3 >= bytes.count ? .code : .label
      }
    }
  }

  private let text: InputText
  private let layout: TableLayout
  private let options: TableOptions
  private let names: [String]
  private let body: [TableLayout.SampleRow]

  /// The window of `text` must start where the sample of `layout` starts.
  init(_ text: InputText, _ layout: TableLayout, _ options: TableOptions) {
    self.text = text
    self.layout = layout
    self.options = options
    names = options.header ?? layout.rows.first?.cells ?? []
    body = Array(layout.rows.dropFirst(options.header == nil ? 1 : 0))
  }

  func run() throws(CommandError) {
    guard let first = layout.rows.first else { return }
    let line = text.line + first.line
    try rejectTitle(headerLine: options.header == nil ? line : nil)
    if layout.commentCount > 0 {
      text.warn(
        once: "comments",
        "skipped \(Readable.count(layout.commentCount, "comment line")) before line \(line); use "
          + "--skip \(line - 1) to confirm")
    }
    checkSeparator(line: line)
    if options.header == nil { try checkNames(line: line) }
    if Self.startsWithLabels(body), let row = body.first, row.cells != names {
      let rowLine = text.line + row.line
      text.warn(
        once: "second header", line: rowLine,
        "this line looks like a header, but is appended as a record; if it is the only header, "
          + "use --skip \(rowLine - 1) without --header, and if it is part of a two-row header, "
          + "use --skip \(text.line + row.nextLine - 1) --header A,B,…")
    } else if options.header == nil, options.skippedLines == 0 {
      checkTitle(line: line)
    }
  }

  private func checkTitle(line: Int) {
    guard let second = body.first, Self.columnShapes(body).values.allSatisfy({ $0 == .code })
    else { return }
    let end = layout.rows[0].end
    let lines = [layout.start.offset..<end, end..<second.end].map {
      String(decoding: text.window[$0], as: UTF8.self)
    }
    guard TitleCheck.startsWithTitle(layout.rows, lines: lines) else { return }
    text.warn(
      once: "header", line: line,
      "this line looks like a title, but is used as the header; to skip it, use --skip "
        + "\(text.line + second.line - 1)")
  }

  /// Rejects documents that were saved under a table's file name. `offset` is the start of the first row.
  static func rejectOtherFormats(_ text: InputText, at offset: Int) throws(CommandError) {
    let start = text.window[offset...].prefix(16)
    let prefix = String(decoding: start, as: UTF8.self).lowercased().filter { !$0.isWhitespace }
    if ["{\"", "[{"].contains(where: prefix.hasPrefix) {
      throw text.error("the input looks like JSON, not like a table", hint: "Use --format json.")
    }
    if ["<!doctype", "<html", "<?xml", "<table"].contains(where: prefix.hasPrefix) {
      throw text.error(
        "the input is HTML or XML, not a table", hint: "Export the data as CSV.")
    }
  }

  /// Fails before any record is appended if the first line cannot be the header of most rows.
  private func rejectTitle(headerLine: Int?) throws(CommandError) {
    func skipHint(_ row: TableLayout.SampleRow?) -> String {
      "If the lines before the header are a title or comments, skip them with --skip "
        + "\(max(1, text.line + (row?.line ?? 1) - 1))."
    }
    if let headerLine, names.count > 2, names.count(where: { !$0.isEmpty }) == 1 {
      let widest = body.max { $0.usedWidth < $1.usedWidth }
      throw text.error(
        "only one of the \(names.count) columns in the header has a name", line: headerLine,
        hint: skipHint(widest))
    }
    let wide = body.filter { $0.usedWidth > names.count }
    guard let row = wide.first, wide.count * 2 > body.count || (names.count == 1 && wide.count > 1)
    else { return }
    let header = wide.first { $0.cells.count == wide[wide.count / 2].cells.count }
    throw text.error(
      Self.widthMismatch(row.cells.count, names.count, headerLine: headerLine),
      line: text.line + row.line, hint: "\(skipHint(header)) \(Self.widthHint)")
  }

  static let widthHint =
    "Put quotes around cells that contain the separator, such as numbers with a thousands "
    + "separator or a decimal comma. If the file uses another separator, use --separator."

  static func widthMismatch(_ cells: Int, _ columns: Int, headerLine: Int?) -> String {
    "the row has \(Readable.count(cells, "cell")), but "
      + (headerLine.map { "the header on line \($0)" } ?? "--header") + " has \(columns)"
  }

  private func checkSeparator(line: Int) {
    guard let other = layout.alternative ?? separatorInsideCells else { return }
    text.warn(
      once: "separator", line: line,
      "the rows were split into \(Readable.count(names.count, "column")) at "
        + "\(TableLayout.argument(for: layout.separator)), but the delimiter may be "
        + "\(TableLayout.argument(for: other)); specify it with --separator, and skip any title "
        + "above the header with --skip")
  }

  /// A character that splits all cells of a single-column table equally.
  private var separatorInsideCells: UInt8? {
    guard layout.rows.allSatisfy({ $0.cells.count == 1 }) else { return nil }
    let cells = layout.rows.map { $0.cells[0] }
    return ",;\t|:^~\u{1}\u{1f} ".utf8.first { candidate in
      guard candidate != layout.separator else { return false }
      let parts = cells.map { $0.utf8.split(separator: candidate) }
      let isUsual = ",;\t|".utf8.contains(candidate)
      if isUsual, options.header == nil, parts[0].count > 1 { return true }
      // Below a title, the header cell itself does not contain the separator.
      let compared = isUsual && candidate != .comma ? parts.dropFirst() : parts[...]
      guard let width = compared.first?.count, width > 1, compared.count > 1,
        compared.allSatisfy({ $0.count == width })
      else { return false }
      return candidate != .space
        || parts.dropFirst().allSatisfy { $0.contains { $0.allSatisfy(\.isDigit) } }
    }
  }

  private func checkNames(line: Int) throws(CommandError) {
    if isHeaderData {
      throw text.error(
        "this line looks like data, not like a header", line: line,
        hint: "If the file has no header, name the columns with --header A,B,… If this line is the "
          + "header, use --skip \(line) and repeat its names in --header.")
    }
    if names[0].hasPrefix("# "), !names[0].hasPrefix("# of ") {
      text.warn(
        once: "header", line: line,
        "this line looks like a comment, but is used as the header; to skip it, use --skip \(line)")
    }
  }

  /// Whether the header resembles the rows below it.
  private var isHeaderData: Bool {
    let shapes = names.map(Shape.init)
    guard !body.isEmpty else { return shapes.contains { ![.label, .empty, .year].contains($0) } }
    let columns = Self.columnShapes(body).filter { $0.key < names.count }
    let typed = columns.filter { shapes[$0.key] != .empty }
    // The only cells above numbers, dates and the like are markers for missing values, such as N/A.
    if typed.isEmpty, columns.contains(where: { !names[$0.key].isEmpty }) { return true }
    guard typed.isEmpty else {
      // Years and dates above numbers are the names of a pivot table's columns.
      let matching = typed.count { shapes[$0] == $1 || (shapes[$0], $1) == (.number, .year) }
      let hasLabel = typed.contains { shapes[$0.key] == .label }
      return !hasLabel && matching > 0
    }
    // In a table of text, a name that occurs again as a value is the only evidence.
    return body.contains { row in
      row.cells != names && zip(names, row.cells).contains { !$0.isEmpty && $0 == $1 }
    }
  }

  /// Whether the first row has only labels in the columns in which the later rows have numbers, dates and the like.
  static func startsWithLabels(_ rows: [TableLayout.SampleRow]) -> Bool {
    guard let first = rows.first else { return false }
    let shapes = columnShapes(Array(rows.dropFirst())).filter { $0.value != .code }.keys
      .filter { $0 < first.cells.count }.map { Shape(first.cells[$0]) }
    return shapes.contains(.label) && shapes.allSatisfy { $0 == .label || $0 == .empty }
  }

  /// The most common shape of each column in which at least three quarters of the values are not labels.
  private static func columnShapes(_ rows: [TableLayout.SampleRow]) -> [Int: Shape] {
    var counts: [Int: [Shape: Int]] = [:]
    for row in rows.prefix(30) {
      for (index, shape) in row.cells.prefix(500).map(Shape.init).enumerated() where shape != .empty
      {
        counts[index, default: [:]][shape, default: 0] += 1
      }
    }
    return counts.compactMapValues { counts in
      guard counts[.label, default: 0] * 4 <= counts.values.reduce(0, +) else { return nil }
      return [Shape.number, .year, .date, .address, .boolean, .code].max {
        counts[$0, default: 0] < counts[$1, default: 0]
      }
    }
  }
}
