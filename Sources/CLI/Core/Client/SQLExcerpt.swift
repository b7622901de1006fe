// Shows the position of a SQL error with a caret under the text that the user wrote.
import Wire

enum SQLExcerpt {
  /// The characters of a long line that are shown on each side of the position.
  private static let contextMax = 50

  /// Returns two indented lines: the line of `text` that contains `position`, and a caret under that position.
  /// - Parameter position: Counts Unicode scalars from zero, as the server does.
  static func caret(under position: Int, in text: String) -> String {
    let scalars = Array(text.unicodeScalars)
    let position = max(0, min(position, scalars.count))
    let lineStart = scalars[..<position].lastIndex(of: "\n").map { $0 + 1 } ?? 0
    let lineEnd = scalars[position...].firstIndex(of: "\n") ?? scalars.count
    let start = max(lineStart, position - contextMax)
    let end = min(lineEnd, position + contextMax)
    let before = (start > lineStart ? "..." : "") + printable(scalars[start..<position])
    let after = printable(scalars[position..<end]) + (end < lineEnd ? "..." : "")
    let indent = before.reduce(0) { $0 + columns(of: $1) }
    return "  \(before)\(after)\n  \(String(repeating: " ", count: indent))^"
  }

  /// Emoji and East Asian characters take two columns.
  private static func columns(of character: Character) -> Int {
    guard let scalar = character.unicodeScalars.first else { return 0 }
    return switch scalar.value {
    case 0x2e80...0xa4cf, 0xac00...0xd7a3, 0xff01...0xff60, 0x20000...0x3fffd: 2
    default: scalar.properties.isEmojiPresentation ? 2 : 1
    }
  }

  private static func printable(_ scalars: ArraySlice<Unicode.Scalar>) -> String {
    let spaced = scalars.map { $0 == "\t" || $0 == "\r" ? " " : $0 }
    return Terminal.error.escaped(String(String.UnicodeScalarView(spaced)))
  }
}

extension CommandError {
  /// Replaces the server's excerpt in a SQL error with a caret. Other errors are returned unchanged.
  /// - Parameter texts: The SQL that was sent, by clause: `sql`, `where` or `select`. The last two are named as flags.
  package func pointing(into texts: [String: String?]) -> CommandError {
    guard let problem, let clause = problem.document["clause"]?.asString,
      let text = texts[clause] ?? nil
    else { return self }
    var error = self
    if let position = problem.document["position"]?.asCount {
      let excerpt = reason.firstRange(of: " At position \(position) of ")
      error.reason =
        reason[..<(excerpt?.lowerBound ?? reason.endIndex)] + "\n"
        + SQLExcerpt.caret(under: position, in: text)
    }
    if error.hint == nil, reason.contains("`refresh`") {
      error.hint = "To run the statement again at most every 10 seconds, add --refresh 10s."
    }
    if clause != "sql" { error.reason = "--\(clause): \(error.reason)" }
    return error
  }
}
