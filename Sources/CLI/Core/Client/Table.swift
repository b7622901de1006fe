// Prints aligned tables.

/// A table with a title row, whose columns are as wide as their longest cell.
package struct Table {
  private let titles: [String]
  private var rows: [[String]] = []
  /// The indices of the right-aligned columns.
  private let right: Set<Int>

  /// - Parameter titles: a leading `>` aligns the column to the right.
  package init(_ titles: [String]) {
    right = Set(titles.indices.filter { titles[$0].hasPrefix(">") })
    self.titles = titles.map { $0.hasPrefix(">") ? String($0.dropFirst()) : $0 }
  }

  init(_ titles: [String], rightAligned: Set<Int>) {
    self.titles = titles
    right = rightAligned
  }

  package mutating func add(_ row: [String]) {
    precondition(row.count == titles.count, "a row has a cell for each column")
    rows.append(
      row.map { Terminal.output.escaped($0.isEmpty ? "-" : $0, keepingLineBreaks: false) })
  }

  package func write(to terminal: Terminal = .output) {
    let widths = titles.indices.map { column in
      ([titles] + rows).map { $0[column].count }.max() ?? 0
    }
    var text = ""
    for (number, row) in ([titles] + rows).enumerated() {
      var line = ""
      for (column, cell) in row.enumerated() {
        let padding = String(repeating: " ", count: widths[column] - cell.count)
        line +=
          (column == 0 ? "" : "  ") + (right.contains(column) ? padding + cell : cell + padding)
      }
      while line.last == " " { line.removeLast() }
      text += (number == 0 ? terminal.coloured(line, .bold) : line) + "\n"
    }
    terminal.write(text)
  }
}
