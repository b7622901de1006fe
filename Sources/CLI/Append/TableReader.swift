// Tables as people and spreadsheets save them, CSV and TSV: each row becomes an object with the header's names.
import NIOCore
import Wire

struct TableOptions {
  var separator: UInt8?
  /// Names of the columns, of a table that has none itself.
  var header: [String]?
  /// Lines above the header.
  var skipped = 0
  /// Columns whose cells stay text; `*` is all of them.
  var text: Set<String> = []
  var hasDecimalCommas = false
}

final class TableReader: RecordReader {
  private struct Cell {
    var range: Range<Int>
    /// `""` within quotes.
    var hasQuotes = false
  }

  private struct Column {
    var title: String
    /// `"name":`
    var name: [UInt8]
    var isText: Bool
    /// The header says nothing here: the column counts only where something stands in it.
    var isNameless = false
    var hasNumbers = false
    /// Numbers with a leading zero, as postcodes have them.
    var hasPaddedNumbers = false
  }

  private(set) var line = 1
  /// Cells such as `12,50` stayed text.
  private(set) var hasCommaNumbers = false
  /// The first column that has both numbers and text such as `007`.
  var mixedColumn: String? {
    columns.first { $0.hasNumbers && $0.hasPaddedNumbers }?.title
  }
  private let options: TableOptions
  private var separator: UInt8
  private var isSeparated: Bool
  private var skipped = 0
  private var columns: [Column] = []
  private var headerLine = 0
  private var cells: [Cell] = []

  init(_ options: TableOptions, isTabbed: Bool) {
    self.options = options
    separator = options.separator ?? (isTabbed ? 0x09 : UInt8(ascii: ","))
    isSeparated = options.separator != nil || isTabbed
  }

  // MARK: The header

  func prepare(_ text: InputText) throws(CommandError) -> Bool {
    while skipped < options.skipped {
      guard let end = text.window.place(of: 0x0a) else {
        if text.isEnded {
          throw text.fault("--skip is greater than the number of lines in the input")
        }
        return false
      }
      text.take(end + 1, lines: 1)
      skipped += 1
    }
    if !isSeparated {
      guard try findSeparator(text) else { return false }
    }
    guard columns.isEmpty else { return true }
    if let header = options.header {
      try name(header, text)
      return true
    }
    while true {
      guard let (length, breaks) = try row(text) else { return text.isEnded && text.isEmpty }
      let names = cells.map { cell in
        String(decoding: content(of: cell, in: text.window), as: UTF8.self).trimmed
      }
      if let damage = text.window[slice: 0..<length].damage {
        throw text.notUTF8(text.window[damage], line: text.line)
      }
      headerLine = text.line
      if names.contains(where: { !$0.isEmpty }) { try name(names, text) }
      text.take(length, lines: breaks)
      if !columns.isEmpty { return true }
    }
  }

  /// The one of the usual separators that the first line has most of. Excel may name it there: `sep=;`.
  private func findSeparator(_ text: InputText) throws(CommandError) -> Bool {
    let window = text.window
    var start = 0
    while true {
      guard let end = window.place(of: 0x0a, from: start) ?? (text.isEnded ? window.count : nil)
      else {
        _ = try wait(text, for: "the first line")
        return false
      }
      let line = window[slice: start..<end]
      if line.isBlank, end < window.count {
        start = end + 1
        continue
      }
      let named = line.starts(with: "sep=".utf8) && (5...6).contains(line.count)
      if named {
        separator = line[4]
        text.take(min(end + 1, window.count), lines: window.lineBreaks(in: 0..<end) + 1)
      } else {
        var counts: [UInt8: Int] = [:]
        var isQuoted = false
        for byte in line {
          if byte == UInt8(ascii: "\"") { isQuoted.toggle() }
          if !isQuoted { counts[byte, default: 0] += 1 }
        }
        let usual = ",;\t|".utf8
        separator = usual.max { counts[$0, default: 0] < counts[$1, default: 0] } ?? separator
      }
      isSeparated = true
      return true
    }
  }

  /// Names come once: a second `a` is `a_2`.
  private func name(_ names: [String], _ text: InputText) throws(CommandError) {
    if names.count > 2, names.count(where: { !$0.isEmpty }) == 1 {
      throw text.fault(
        "only one of the \(names.count) columns in the header has a name",
        hint:
          "If the header is on a later line, skip the lines before it, for example with --skip 1.")
    }
    var taken = Set<String>()
    let isAllText = options.text.contains("*")
    for (place, given) in names.enumerated() {
      let base = given.isEmpty ? "column_\(place + 1)" : given
      var name = base
      var number = 2
      while taken.contains(name) || (name != base && names.contains(name)) {
        name = "\(base)_\(number)"
        number += 1
      }
      taken.insert(name)
      var buffer = ByteBuffer()
      JSONText.writeEscapedString(name, into: &buffer)
      buffer.writeInteger(UInt8(ascii: ":"))
      columns.append(
        Column(
          title: name, name: Array(buffer.readableBytesView),
          isText: isAllText || options.text.contains(name),
          isNameless: given.isEmpty))
    }
    for name in options.text where name != "*" && !taken.contains(name) {
      let meant = Spelling.nearest(to: name, among: taken).map { "Did you mean \"\($0)\"?" }
      throw text.fault("--text refers to column \"\(name)\", which does not exist", hint: meant)
    }
  }

  // MARK: Rows

  func next(_ text: InputText, into body: inout ByteBuffer) throws(CommandError) -> Reading {
    while true {
      if text.isEmpty { return text.isEnded ? .ended : .wantsMore }
      guard let (length, breaks) = try row(text) else { return try wait(text, for: "the row") }
      let window = text.window
      line = text.line
      if let damage = window[slice: 0..<length].damage {
        throw text.notUTF8(window[damage], line: line + window.lineBreaks(in: 0..<damage))
      }
      guard cells.contains(where: { !window[slice: $0.range].isBlank }) else {
        text.take(length, lines: breaks)
        continue
      }
      try write(window, text, into: &body)
      text.take(length, lines: breaks)
      return .record
    }
  }

  private func write(
    _ window: UnsafeRawBufferPointer, _ text: InputText, into body: inout ByteBuffer
  ) throws(CommandError) {
    if cells.count > columns.count,
      cells[columns.count...].contains(where: { !window[slice: $0.range].isBlank })
    {
      let place = headerLine > 0 ? "the header on line \(headerLine)" : "the header"
      throw text.fault(
        "the row has \(Readable.count(cells.count, "cell")), but \(place) has \(columns.count)",
        hint: """
          Put quotes around cells that contain the separator. If the header is on a later line, \
          skip the lines before it (--skip 1). If the file uses another separator, specify it \
          (--separator ';').
          """)
    }
    var isFirst = true
    for (place, column) in columns.enumerated() {
      let cell = place < cells.count ? cells[place] : nil
      let bytes = cell.map { window[slice: $0.range] }
      if column.isNameless, bytes?.isBlank ?? true { continue }
      body.writeInteger(isFirst ? UInt8(ascii: "{") : UInt8(ascii: ","))
      isFirst = false
      body.writeBytes(column.name)
      guard let cell, let bytes, !bytes.isEmpty else {
        body.writeStaticString("null")
        continue
      }
      if cell.hasQuotes {
        content(of: cell, in: window).withUnsafeBytes {
          JSONText.writeEscapedString($0, into: &body)
        }
      } else if !column.isText, writeNumber(bytes, into: &body) {
        columns[place].hasNumbers = true
      } else {
        JSONText.writeEscapedString(bytes, into: &body)
        if !column.isText, bytes.isPaddedNumber { columns[place].hasPaddedNumbers = true }
      }
    }
    body.writeStaticString("}\n")
  }

  /// Writes the cell as a number if nothing of it is lost that way: not `007`, nor a card's number. What may mean two
  /// numbers stays text, too: `1.200` where semicolons stand between cells, as they do where commas stand in numbers.
  private func writeNumber(_ cell: UnsafeRawBufferPointer, into body: inout ByteBuffer) -> Bool {
    let isNegative = cell.first == UInt8(ascii: "-")
    let start = isNegative ? 1 : 0
    guard cell.count > start, cell.count <= 24 else { return false }
    let point = UInt8(ascii: options.hasDecimalCommas ? "," : ".")
    let mark = cell.place(of: point, from: start) ?? cell.count
    let fraction = max(0, cell.count - mark - 1)
    var digits = 0
    var groupMarks = 0
    for place in start..<cell.count where place != mark {
      if (0x30...0x39).contains(cell[place]) {
        digits += 1
      } else if isGroupMark(cell, place, first: start, end: mark) {
        groupMarks += 1
      } else {
        hasCommaNumbers = hasCommaNumbers || isCommaNumber(cell, place)
        return false
      }
    }
    let whole = mark - start
    let isAmbiguous =
      separator == UInt8(ascii: ";") && !options.hasDecimalCommas && fraction == 3 && whole <= 3
      && cell[start] != 0x30
    guard whole > 0, digits <= 15, groupMarks == 0 || groupMarks == (whole - 1) / 4,
      mark == cell.count || fraction > 0,
      cell[start] != 0x30 || whole == 1, !isNegative || digits > 1 || cell[start] != 0x30,
      !isAmbiguous
    else { return false }
    for place in 0..<cell.count where place == mark || cell[place] != UInt8(ascii: ".") {
      body.writeInteger(place == mark ? UInt8(ascii: ".") : cell[place])
    }
    return true
  }

  /// The points of `1.200.000,50`.
  private func isGroupMark(
    _ cell: UnsafeRawBufferPointer, _ place: Int, first: Int, end: Int
  ) -> Bool {
    options.hasDecimalCommas && cell[place] == UInt8(ascii: ".") && place < end && place > first
      && (end - place) % 4 == 0
      && (cell.place(of: UInt8(ascii: "."), from: first) ?? 0) <= first + 3
  }

  private func isCommaNumber(_ cell: UnsafeRawBufferPointer, _ comma: Int) -> Bool {
    cell[comma] == UInt8(ascii: ",") && separator == UInt8(ascii: ";") && comma + 1 < cell.count
      && cell[(comma + 1)...].allSatisfy { (0x30...0x39).contains($0) }
  }

  private func content(of cell: Cell, in window: UnsafeRawBufferPointer) -> [UInt8] {
    let bytes = window[slice: cell.range]
    guard cell.hasQuotes else { return Array(bytes) }
    var result: [UInt8] = []
    result.reserveCapacity(bytes.count)
    var place = 0
    while place < bytes.count {
      result.append(bytes[place])
      place += bytes[place] == UInt8(ascii: "\"") ? 2 : 1
    }
    return result
  }

  /// Finds the cells of the row at the start of the window.
  /// - Returns: its bytes and line breaks; nil if it is not whole yet.
  private func row(_ text: InputText) throws(CommandError) -> (length: Int, breaks: Int)? {
    let window = text.window
    let end = window.count
    let quote = UInt8(ascii: "\"")
    cells.removeAll(keepingCapacity: true)
    guard end > 0 else { return nil }
    var at = 0
    var breaks = 0
    while true {
      // People put a space behind the comma.
      while at < end, window[at] == 0x20 { at += 1 }
      if at < end, window[at] == quote {
        guard let (cell, next) = try quoted(text, window, at) else { return nil }
        breaks += window.lineBreaks(in: cell.range)
        cells.append(cell)
        at = next
      } else {
        let first = at
        while at < end, window[at] != separator, window[at] != 0x0a, window[at] != 0x0d { at += 1 }
        var last = at
        while last > first, window[last - 1] == 0x20 { last -= 1 }
        cells.append(Cell(range: first..<last))
      }
      guard at < end else { return text.isEnded ? (end, breaks) : nil }
      switch window[at] {
      case separator: at += 1
      case 0x0a: return (at + 1, breaks + 1)
      default:
        guard at + 1 < end || text.isEnded else { return nil }
        return (at + 1 < end && window[at + 1] == 0x0a ? at + 2 : at + 1, breaks + 1)
      }
    }
  }

  /// - Returns: the cell whose opening quote is at `start`, and what follows it; nil if it is not whole yet.
  private func quoted(
    _ text: InputText, _ window: UnsafeRawBufferPointer, _ start: Int
  ) throws(CommandError) -> (Cell, next: Int)? {
    let quote = UInt8(ascii: "\"")
    var cell = Cell(range: (start + 1)..<(start + 1))
    var at = start + 1
    while true {
      guard let found = window.place(of: quote, from: at) else {
        guard text.isEnded else { return nil }
        throw text.fault(
          "a quoted cell has no closing quote", line: text.line + window.lineBreaks(in: 0..<start))
      }
      if found + 1 < window.count, window[found + 1] == quote {
        cell.hasQuotes = true
        at = found + 2
        continue
      }
      guard found + 1 < window.count || text.isEnded else { return nil }
      cell.range = (start + 1)..<found
      at = found + 1
      break
    }
    while at < window.count, window[at] == 0x20 { at += 1 }
    guard at == window.count || [separator, 0x0a, 0x0d].contains(window[at]) else {
      throw text.fault(
        "unexpected text between a closing quote and the separator",
        line: text.line + window.lineBreaks(in: 0..<at),
        hint: "To include a quote in a cell, write it twice: \"5\"\" pipe\".")
    }
    return (cell, at)
  }
}

extension String {
  /// Without white space around it.
  var trimmed: String {
    var text = self[...]
    while let last = text.last, last.isWhitespace { text.removeLast() }
    return String(text.drop(while: \.isWhitespace))
  }
}
