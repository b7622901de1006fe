// Prints the pages of rows of a view or table.
import Wire

/// The rows of a table can have different fields, so cells are matched to columns by name. A value that is not an
/// object is in the column `_value`.
struct RowPagePrinter {
  private let format: RowPrinter.Format
  private var printer: RowPrinter
  private var columns: [String] = []
  private var hasRows = false

  init(_ format: RowPrinter.Format, csv: CSVOptions) {
    self.format = format
    printer = RowPrinter(format, csv: csv)
  }

  /// Returns the value of an item of a page with the key as its first member, `_key`. As in SQL results, a field of
  /// that name is renamed to `_key:1`.
  static func keyedRow(_ item: JSONSlice) -> JSONSlice? {
    guard let key = item["key"], let value = item["value"] else { return nil }
    var bytes: [UInt8] = Array("{\"_key\":".utf8) + Array(key.bytes)
    let add = { (name: String, cell: JSONSlice) -> Bool in
      var unique = name
      var number = 0
      while name == "_key", value[unique] != nil {
        number += 1
        unique = "_key:\(number)"
      }
      bytes.append(contentsOf: ",\(JSONValue.string(unique).text()):".utf8)
      bytes.append(contentsOf: cell.bytes)
      return true
    }
    if value.bytes.first == UInt8(ascii: "{") {
      value.forEachMember(add)
    } else {
      _ = add("_value", value)
    }
    bytes.append(UInt8(ascii: "}"))
    return JSONSlice(bytes)
  }

  /// Whether each term of the keys is the value of the same column in all of these items of a page.
  static func columnsShowKeys(_ items: [JSONSlice]) -> Bool {
    var candidates: [Int: Set<String>] = [:]
    for item in items {
      let key = item["key"]?.text ?? ""
      let isList = key.hasPrefix("[") && (try? JSONValue.parse(key)) != nil
      let terms = isList ? JSONSlice(key.utf8).elements?.map(\.source) ?? [] : [key]
      for (index, term) in terms.enumerated() {
        var columns: Set<String> = []
        item["value"]?.forEachMember { name, cell in
          if cell.text == term || cell.source == term { columns.insert(name) }
          return true
        }
        candidates[index] = candidates[index]?.intersection(columns) ?? columns
      }
    }
    return !candidates.values.contains(where: \.isEmpty)
  }

  /// - Throws: if a row has a field that the CSV header, which is already printed, lacks.
  mutating func add(_ values: [JSONSlice]) throws(CommandError) {
    guard !values.isEmpty else { return }
    defer { hasRows = true }
    if format == .json {
      // In JSON, a line break can only be whitespace.
      let lines = values.flatMap { $0.bytes.filter { $0 != 0x0a && $0 != 0x0d } + [0x0a] }
      return Terminal.output.write(json: lines)
    }
    var known = Set(columns)
    var added: [String] = []
    let rows = values.map { value in
      var cells: [String: JSONSlice] = [:]
      let store = { (name: String, cell: JSONSlice) in
        if known.insert(name).inserted { added.append(name) }
        cells[name] = cell
        return true
      }
      if value.bytes.first == UInt8(ascii: "{") {
        value.forEachMember(store)
      } else {
        _ = store("_value", value)
      }
      return cells
    }
    if let name = added.first {
      guard !hasRows || format == .table else {
        throw CommandError(
          "the output is incomplete, because a later row has the additional field \"\(name)\"",
          hint: "Use --json, or select the columns with `millrace sql --csv`.")
      }
      if hasRows { printer.finish() }
      columns += added
      printer.begin(columns: columns.map { JSONSlice(JSONValue.string($0).text().utf8) })
    }
    let null = JSONSlice("null".utf8)
    printer.add(rows: rows.map { cells in columns.map { cells[$0] ?? null } })
  }

  mutating func finish() {
    if hasRows { printer.finish() } else { Terminal.error.write("The view has no rows.\n") }
  }
}
