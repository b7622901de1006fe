// A column of a table: its name, and the choice of its JSON type from sample cells.
import NIOCore
import Wire

/// The raw values are stored in resume files.
package enum ColumnType: Character {
  /// All cells so far were empty. The first value decides.
  case undecided = "u"
  case string = "s"
  case number = "n"
  /// Numbers, in a column where the dot is known to be a decimal point.
  case fractional = "f"
  /// Booleans, objects and arrays, written as JSON.
  case json = "j"
  /// Each cell gets its own type. Only a resume file can select this, and never a sample.
  case perCell = "c"

  /// Whether a cell of this kind is not written as a string.
  @inline(__always)
  func accepts(_ kind: CellKind) -> Bool {
    switch kind {
    case .integer, .decimal: self != .string && self != .json
    case .float: self == .number || self == .fractional
    case .bareExponent, .ambiguous: self == .fractional
    case .json: self == .json
    case .identifier, .formatted, .text, .quoted: false
    }
  }
}

package struct TableColumn {
  package let name: String
  /// The name as JSON, followed by a colon.
  let encodedName: [UInt8]
  /// The header cell is empty, so records have this field only where it has a value.
  package let isUnnamed: Bool
  package var type = ColumnType.undecided

  init(name: String, isUnnamed: Bool) {
    self.name = name
    self.isUnnamed = isUnnamed
    var buffer = ByteBuffer()
    JSONText.writeEscapedString(name, into: &buffer)
    encodedName = Array(buffer.readableBytesView) + [UInt8(ascii: ":")]
  }

  /// The name as a shell argument.
  var argument: String { "'" + name.replacing("'", with: "'\\''") + "'" }
  var textAdvice: String { "use --text \(argument) to keep the whole column as strings" }
}

/// Counts the kinds of the cells of one column.
struct ColumnSample {
  private var counts = [Int](repeating: 0, count: CellKind.allCases.count)
  private var firstText: (cell: String, line: Int)?
  private var firstFormatted: (cell: String, line: Int)?
  /// The first decimal such as `1.200`. Programs that print `950` without a fraction would print it as `1.2`.
  private var firstPadded: (cell: String, line: Int)?
  /// Whether every number is written as it would be if the dot separated thousands.
  private var fitsDotGrouping = true

  mutating func add(_ cell: UnsafeRawBufferPointer, _ kind: CellKind, line: Int) {
    counts[kind.rawValue] += 1
    if fitsDotGrouping {
      let digits = cell.drop { !$0.isDigit }
      let isGrouped =
        kind == .decimal && (5...7).contains(digits.count)
        && cell[cell.count - 4] == .dot && digits.first != UInt8(ascii: "0")
      fitsDotGrouping = isGrouped || (kind == .integer && digits.count <= 3)
      if isGrouped, cell.last == UInt8(ascii: "0"), firstPadded == nil {
        firstPadded = (cell.excerpt, line)
      }
    }
    if kind == .text || kind == .json, firstText == nil { firstText = (cell.excerpt, line) }
    if kind == .formatted || kind == .ambiguous, firstFormatted == nil {
      firstFormatted = (cell.excerpt, line)
    }
  }

  private func count(_ kinds: CellKind...) -> Int { kinds.reduce(0) { $0 + counts[$1.rawValue] } }

  /// A column holds numbers only if all of its values are numbers.
  var type: ColumnType {
    let total = counts.reduce(0, +)
    if total > 0, count(.json) == total { return .json }
    // The quotes say which cells are strings, so numbers can stay numbers beside them.
    if total > 0, count(.quoted) == total { return .string }
    if count(.identifier, .formatted, .text, .json) > 0 { return .string }
    if count(.decimal, .float) > 0 { return .fractional }
    if count(.bareExponent, .ambiguous) > 0 { return .string }
    return count(.integer) > 0 ? .number : .undecided
  }

  /// Explains why a column that looks numeric holds strings, or may hold wrong numbers. Identifiers such as postcodes
  /// need no explanation.
  func warning(for column: TableColumn, separator: UInt8) -> (message: String, line: Int)? {
    if fitsDotGrouping, count(.integer) > 0, let (cell, line) = firstPadded {
      return (
        "in column \"\(column.name)\", the dot in \(cell) is read as a decimal point; if it "
          + "separates thousands, use --decimal-comma", line
      )
    }
    guard type == .string else { return nil }
    let subject = "column \"\(column.name)\" is stored as strings, because"
    if let (cell, line) = firstText, cell.hasPrefix("=\"") {
      return (
        "\(subject) it has spreadsheet formulas such as \(cell), which are not evaluated", line
      )
    }
    if let (cell, line) = firstText, cell.trimmingPrefix("-").hasPrefix("."), Double(cell) != nil {
      return (
        "\(subject) \"\(cell)\" has no digit before the decimal point; add a zero, or use --text "
          + "\(column.argument) to confirm", line
      )
    }
    let numbers = count(.integer, .decimal, .float, .ambiguous, .formatted)
    guard count(.identifier) == 0, numbers >= max(1, count(.text, .json)) else { return nil }
    if let (cell, line) = firstFormatted, count(.formatted) > 0 || count(.text) == 0 {
      let lastMark = cell.lastIndex { !$0.isNumber } ?? cell.startIndex
      let mayBeThousands = cell[lastMark...].count == 4
      // In a comma-separated file, a single value such as "1,2" is as likely to be a list.
      if separator == .comma, numbers == 1, cell[lastMark] == ",", !mayBeThousands { return nil }
      return (
        "\(subject) the separators in \"\(cell)\" are ambiguous; for values such as 12,50 or "
          + "1.200,50, use --decimal-comma to convert them to numbers, and for values such as "
          + "1,200.50, use --thousands ,", line
      )
    }
    guard let (cell, line) = firstText else { return nil }
    return (
      "\(subject) \"\(cell)\" is not a number; use --null for values that mean \"missing\", "
        + "--number \(column.argument) to convert the other cells, or --text \(column.argument) "
        + "to confirm", line
    )
  }
}

extension UnsafeRawBufferPointer {
  /// The start of a cell, for messages.
  var excerpt: String { count <= 40 ? string : self[slice: 0..<40].string + "…" }
}
