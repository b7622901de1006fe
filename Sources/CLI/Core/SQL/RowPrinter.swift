// Prints the rows of a SQL result as a table, JSON lines or CSV.
import ArgumentParser

package struct RowPrinter {
  package enum Format: EnumerableFlag, Sendable {
    case table, json, csv

    package static func help(for value: Format) -> ArgumentHelp? {
      switch value {
      case .table: "Print an aligned table. This is the default on a terminal."
      case .json: "Print each row as one line of JSON. This is the default for a pipe or a file."
      case .csv:
        "Print CSV with a header row. Text that looks like a formula gets a leading apostrophe."
      }
    }

    /// Rejects the formats that cannot show the changes that `--follow` prints.
    package func validate(follows: Bool) throws {
      if follows, self != .json { throw ValidationError("--follow prints only JSON lines.") }
    }
  }

  /// A longer result is printed as several tables, so that it appears while it arrives and needs little memory.
  private static let tableRowsMax = 1000

  private let format: Format
  private let escapesFormulas: Bool
  private var columns: [JSONSlice] = []
  private var tableRows: [[JSONSlice]] = []
  private var hasPrintedTable = false

  package init(_ format: Format, csv: CSVOptions) {
    self.format = format
    escapesFormulas = csv.escapesFormulas
  }

  /// - Parameter columns: The names as JSON strings.
  package mutating func begin(columns: [JSONSlice]) {
    self.columns = columns
    if format == .csv { writeCSV([columns]) }
  }

  package mutating func add(rows: [[JSONSlice]]) {
    switch format {
    case .csv: writeCSV(rows)
    case .json: Terminal.output.write(json: rows.flatMap(object))
    case .table:
      for row in rows {
        tableRows.append(row)
        if tableRows.count == Self.tableRowsMax { writeTable() }
      }
    }
  }

  package mutating func finish() {
    if format == .table, !tableRows.isEmpty || !hasPrintedTable { writeTable() }
  }

  private func object(_ row: [JSONSlice]) -> [UInt8] {
    let members = zip(columns, row).map { $0.bytes + ":".utf8 + $1.bytes }
    return Array("{".utf8) + members.joined(separator: ",".utf8) + "}\n".utf8
  }

  private func writeCSV(_ rows: [[JSONSlice]]) {
    let lines = rows.map { row in
      CSVText.line(
        row.map {
          $0.isNull
            ? ""
            : $0.isNumber
              ? $0.source
              : CSVText.cell($0.text, escapesFormulas: escapesFormulas, isString: $0.isString)
        })
    }
    let text = lines.joined(separator: "\n") + "\n"
    Terminal.output.write(Terminal.output.isTerminal ? Terminal.output.escaped(text) : text)
  }

  private mutating func writeTable() {
    // Rows are padded, so that a faulty response cannot break the table.
    let null = JSONSlice("null".utf8)
    let rows = tableRows.map { row in columns.indices.map { $0 < row.count ? row[$0] : null } }
    var table = Table(
      columns.map { Terminal.output.escaped($0.text, keepingLineBreaks: false) },
      rightAligned: Set(
        columns.indices.filter { column in
          rows.contains { $0[column].isNumber }
            && rows.allSatisfy { $0[column].isNumber || $0[column].isNull }
        }))
    for row in rows {
      table.add(row.map { $0.isNull ? "NULL" : $0.text.isEmpty ? "\"\"" : $0.text })
    }
    if hasPrintedTable { Terminal.output.write("\n") }
    table.write()
    hasPrintedTable = true
    tableRows = []
  }
}
