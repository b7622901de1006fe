// Recognizes the numbers in table cells and converts them to JSON.
import NIOCore

enum CellKind: Int, CaseIterable {
  /// Up to 15 digits, which every JSON parser reads exactly.
  case integer
  /// Up to 15 digits with a decimal separator.
  case decimal
  /// A floating-point number as programs print it: up to 17 significant digits, or an exponent.
  case float
  /// `1e5`, which is either a number or a product code.
  case bareExponent
  /// `1.200` in a semicolon-separated file, where the dot often separates thousands.
  case ambiguous
  /// Digits that a number would not preserve, because of leading zeros or their count.
  case identifier
  /// A number whose separators differ from the expected ones, such as `1,200.50` or `12,5`.
  case formatted
  /// `true`, `false`, or a JSON object or array.
  case json
  /// A number or boolean whose quotes mark it as a string.
  case quoted
  case text
}

struct NumberSyntax {
  private let point: UInt8
  private let thousands: UInt8?
  private let isDotAmbiguous: Bool

  init(_ options: TableOptions, separator: UInt8) {
    point = options.hasDecimalComma ? .comma : .dot
    thousands = options.thousands ?? (options.hasDecimalComma ? .dot : nil)
    isDotAmbiguous = separator == .semicolon && thousands == nil
  }

  /// Classifies a cell that is not empty.
  func kind(of cell: UnsafeRawBufferPointer) -> CellKind {
    let start = cell[0] == UInt8(ascii: "-") ? 1 : 0
    guard start < cell.count, cell[start].isDigit else { return .text }
    var index = start
    func skipDigits() -> Int {
      let first = index
      while index < cell.count, cell[index].isDigit { index += 1 }
      return index - first
    }
    var whole = skipDigits()
    let startsWithZero = cell[start] == UInt8(ascii: "0")
    if whole <= 3, !startsWithZero {
      while index < cell.count, cell[index] == thousands {
        index += 1
        guard skipDigits() == 3 else { return Self.kindOfNonNumber(cell) }
        whole += 3
      }
    }
    var fraction = 0
    if index < cell.count, cell[index] == point {
      index += 1
      fraction = skipDigits()
      guard fraction > 0 else { return .text }
    }
    if index + 1 < cell.count, cell[index] | 0x20 == UInt8(ascii: "e") {
      let hasSign = cell[index + 1] == UInt8(ascii: "-") || cell[index + 1] == UInt8(ascii: "+")
      index += hasSign ? 2 : 1
      let exponent = Int(cell[slice: index..<cell.count].string) ?? .max
      guard skipDigits() > 0, index == cell.count, exponent <= 324, whole + fraction <= 21,
        whole == 1 || !startsWithZero
      else { return .text }
      return hasSign || fraction > 0 ? .float : .bareExponent
    }
    guard index == cell.count else { return Self.kindOfNonNumber(cell) }
    if startsWithZero, whole > 1 { return .identifier }
    if fraction == 0 {
      let isNegativeZero = startsWithZero && start == 1
      if isNegativeZero { return .float }
      return whole <= 15 ? .integer : .identifier
    }
    if isDotAmbiguous, fraction == 3, whole <= 3, !startsWithZero { return .ambiguous }
    if whole + fraction <= 15 { return .decimal }
    let significant = cell.lazy.filter(\.isDigit).drop { $0 == UInt8(ascii: "0") }.count
    return significant <= 17 ? .float : .identifier
  }

  /// Distinguishes numbers in another locale's format from text such as dates, versions and IP addresses.
  private static func kindOfNonNumber(_ cell: UnsafeRawBufferPointer) -> CellKind {
    guard cell.count <= 32, cell[cell.count - 1].isDigit,
      cell.dropFirst().allSatisfy({ $0.isDigit || $0 >= 0x80 || ".,' ".utf8.contains($0) })
    else { return .text }
    let text = cell.string.drop { $0 == "-" }
    var groups = text.split(omittingEmptySubsequences: false) { !$0.isNumber }.map(\.count)
    var marks = Array(text.filter { !$0.isNumber })
    if let last = marks.last, ".,".contains(last), !marks.dropLast().contains(last) {
      marks.removeLast()
      groups.removeLast()
    }
    guard let mark = marks.first else { return .formatted }
    // Indian grouping, as in 12,34,567, has pairs of digits before the last three.
    let isGrouped =
      groups[0] <= 3 && text.first != "0" && groups.last == 3
      && groups.dropFirst().allSatisfy { $0 == 3 || ($0 == 2 && mark == ",") }
    let isAddress = mark == "." && marks.count == 3
    return isGrouped && !isAddress && ".,' ’\u{a0}\u{202f}".contains(mark)
      && marks.allSatisfy { $0 == mark } ? .formatted : .text
  }

  /// Writes a numeric cell as a JSON number with the same digits.
  func write(_ cell: UnsafeRawBufferPointer, into body: inout ByteBuffer) {
    guard let thousands else {
      body.writeBytes(cell)
      return
    }
    for byte in cell where byte != thousands { body.writeInteger(byte == point ? .dot : byte) }
  }
}
