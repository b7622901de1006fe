// Finds what a statement compares its fields with, to warn about comparisons that cannot work as intended.

struct FieldComparisons {
  private(set) var withText: Set<String> = []
  private(set) var withNumber: Set<String> = []
  /// The fields whose order matters.
  private var ordered: Set<String> = []
  /// The double-quoted names in positions where a string is likely, by token index.
  private(set) var likelyStrings: [Int] = []
  private(set) var notes: Set<String> = []

  static let equalities = StatementOutline.words("= == != <> is")
  private static let inequalities = StatementOutline.words("< <= > >= between")
  /// The operators that bind more tightly than comparisons.
  private static let tighter = StatementOutline.words("+ - * / % || -> ->> & | << >> ~")

  /// - Parameter parameterKinds: `.string` or `.number` for the parameters of those types, by name.
  init(_ outline: StatementOutline, parameterKinds: [String: Token.Kind] = [:]) {
    let tokens = outline.tokens
    func literal(at index: Int, step: Int) -> Token.Kind? {
      let index = step > 0 && outline.syntax(at: index) == "-" ? index + 1 : index
      guard tokens.indices.contains(index), !Self.tighter.contains(outline.syntax(at: index + step))
      else { return nil }
      let token = tokens[index]
      return token.kind == .parameter ? parameterKinds[token.text] : token.kind
    }
    for index in outline.indices(with: .column) {
      let name = tokens[index].text
      let start = outline.startOfName(index)
      let before = outline.syntax(at: start - 1)
      let operatorIndex = outline.syntax(at: index + 1) == "not" ? index + 2 : index + 1
      let after = outline.syntax(at: operatorIndex)
      if tokens[index].isDoubleQuoted, start == index, Self.expectsValue(at: index, in: outline) {
        likelyStrings.append(index)
      }
      if Self.tighter.contains(before) || Self.tighter.contains(after) { continue }
      var kinds: [Token.Kind?] = []
      if Self.isComparison(after) { kinds.append(literal(at: operatorIndex + 1, step: 1)) }
      if after == "in" { kinds.append(literal(at: operatorIndex + 2, step: 1)) }
      if Self.isComparison(before) { kinds.append(literal(at: start - 2, step: -1)) }
      if kinds.contains(.string) { withText.insert(name) }
      if kinds.contains(.number) { withNumber.insert(name) }
      if Self.inequalities.contains(before) || Self.inequalities.contains(after)
        || outline.contexts[index].clause == .orderBy
        || (before == "(" && ["min", "max"].contains(outline.syntax(at: start - 2)))
      {
        ordered.insert(name)
      }
    }
    if withText.contains("_time") {
      notes.insert(
        "_time is a number of milliseconds but is compared with text. Convert the text, as in "
          + "_time >= ms('2026-01-31T12:00:00Z').")
    }
    for index in tokens.indices
    where tokens[index].syntax == "->" && Self.isComparison(outline.syntax(at: index + 2)) {
      guard [.string, .number].contains(literal(at: index + 3, step: 1)) else { continue }
      notes.insert("The operator -> returns JSON, which never equals text or a number. Use ->>.")
    }
  }

  /// Returns the warnings about a field that has had these types, other than those of `FieldObservations`.
  func notes(about name: String, types: FieldScanner.Types) -> [String] {
    var notes: [String] = []
    if types.contains(.roundedNumber) {
      notes.append(
        "numbers with more than 17 digits, which are rounded. To keep all digits, select "
          + "_value->'\(name)'.")
    }
    if types.contains(.bigNumber), ordered.contains(name) {
      notes.append(
        "numbers beyond 64 bits, which sort after all other values. Use CAST(... AS REAL) to "
          + "order them by size.")
    }
    if types.contains(.boolean), withText.contains(name) {
      notes.append("booleans but is compared with text. Write true or false without quotes.")
    }
    if types.contains(.container), withText.contains(name) || withNumber.contains(name) {
      notes.append(
        "objects or arrays, which never equal text or a number. Use ->> to compare a part.")
    }
    return notes.map { "The field \(name) contains " + $0 }
  }

  private static func isComparison(_ syntax: String) -> Bool {
    equalities.contains(syntax) || inequalities.contains(syntax)
  }

  /// Whether the token is the right operand of a comparison or pattern match, or an item of an `IN` list.
  private static func expectsValue(at index: Int, in outline: StatementOutline) -> Bool {
    let before = outline.syntax(at: index - 1)
    return isComparison(before) || ["like", "glob", "regexp", "->", "->>"].contains(before)
      || isListItem(at: index, in: outline)
  }

  /// Whether the token is in an `IN` list, and only single tokens precede it there.
  static func isListItem(at index: Int, in outline: StatementOutline) -> Bool {
    var position = index - 1
    // The limit keeps the work linear for long lists.
    while outline.syntax(at: position) == ",", index - position < 200 {
      position -= outline.syntax(at: position - 2) == "-" ? 3 : 2
    }
    return outline.syntax(at: position) == ","
      || (outline.syntax(at: position) == "(" && outline.syntax(at: position - 1) == "in")
  }
}
