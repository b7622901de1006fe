// Detects a title above a table of text, where neither the width nor the types of the rows reveal it.

enum TitleCheck {
  private static let commonNames = Set(
    """
    address age amount author category city code color colour comment company country customer \
    date department description email firstname group id item key label language lastname \
    location manager name note notes owner phone price product region role sku state status \
    street subject surname team text title town type url user username value zip
    """.split(separator: " "))

  /// Whether the second row is more likely to be the header than the first.
  /// - Parameter lines: The text of the first two rows.
  static func startsWithTitle(_ rows: [TableLayout.SampleRow], lines: [String]) -> Bool {
    guard rows.count > 2 else { return false }
    let (first, second) = (rows[0].cells, rows[1].cells)
    let records = rows.dropFirst(2).prefix(30).map(\.cells)
    guard second != first, Set(second).count == second.count,
      second.allSatisfy({ $0.first?.isLetter == true && $0.count <= 40 })
    else { return false }
    let known = commonNameCount(second)
    if known * 2 >= second.count, known > commonNameCount(first),
      records.allSatisfy({ commonNameCount($0) < known })
    {
      return true
    }
    guard commonNameCount(first) == 0, first.contains(where: { $0.contains(" ") }) else {
      return false
    }
    let isSentence = lines[0].contains(", ") && !lines[0].contains("\"") && !lines[1].contains(", ")
    let isSetApart = rows[1].line > rows[0].nextLine && rows[2].line == rows[1].nextLine
    let hasOwnCase = [\Character.isUppercase, \.isLowercase].contains { letterCase in
      func lacksCase(_ row: [String]) -> Bool { !row.joined().contains { $0[keyPath: letterCase] } }
      return lacksCase(second) && !lacksCase(first) && !records.contains(where: lacksCase)
    }
    return isSentence || isSetApart || hasOwnCase || first.contains(where: isCaption)
  }

  /// Counts cells such as `City` and `first_name`.
  private static func commonNameCount(_ cells: [String]) -> Int {
    cells.count { cell in
      let words = cell.lowercased().split { " _-".contains($0) }
      return words.count <= 2 && words.last.map(commonNames.contains) == true
    }
  }

  /// Matches text such as `Source: CRM` and `March 2026`.
  private static func isCaption(_ cell: String) -> Bool {
    cell.contains(": ")
      || cell.split { !$0.isNumber }.contains { (1900...2200).contains(Int($0) ?? 0) }
  }
}
