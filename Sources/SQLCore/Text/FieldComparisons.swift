// Finds what a statement compares its fields with, to warn about comparisons that cannot work as intended.

struct FieldComparisons {
  private(set) var withText: Set<String> = []
  private(set) var withNumber: Set<String> = []
  /// The fields that are compared with a time in milliseconds.
  private var withTime: Set<String> = []
  /// The fields whose order matters.
  private var ordered: Set<String> = []
  /// The fields that are the argument of `sum`, `avg` or `total`.
  private var summed: Set<String> = []
  private(set) var paths: [ComparedPath] = []
  /// The double-quoted names in positions where a string is likely, by token index.
  private(set) var likelyStrings: [Int] = []
  private(set) var notes: Set<String> = []

  /// Each lookup of a path searches `paths`.
  private static let pathsMax = 16
  private static let numericTimeFunctions = StatementOutline.words("ms tumble unixepoch")
  static let equalities = StatementOutline.words("= == != <> is")
  private static let inequalities = StatementOutline.words("< <= > >= between")
  /// The operators that bind more tightly than comparisons.
  static let tighter = StatementOutline.words("+ - * / % || -> ->> & | << >> ~")

  /// - Parameter parameterKinds: `.string` or `.number` for the parameters of those types, by name.
  init(_ outline: StatementOutline, parameterKinds: [String: SQLToken.Kind] = [:]) {
    let tokens = outline.tokens
    func literal(at index: Int, step: Int) -> SQLToken.Kind? {
      var index = step > 0 && outline.syntax(at: index) == "-" ? index + 1 : index
      guard tokens.indices.contains(index) else { return nil }
      var kind: SQLToken.Kind? = tokens[index].kind
      if kind == .parameter { kind = parameterKinds[tokens[index].text] }
      if step > 0, outline.call(at: index, toOneOf: Self.numericTimeFunctions) != nil {
        return .number
      }
      if step > 0, let call = outline.call(at: index, toOneOf: StatementOutline.dateTextFunctions) {
        (index, kind) = (call.upperBound, .string)
      }
      return Self.tighter.contains(outline.syntax(at: index + step)) ? nil : kind
    }
    /// Returns the kinds of the values that an operand is compared with, or nil if it is part of a larger operand.
    func comparedKinds(of operand: ClosedRange<Int>) -> [SQLToken.Kind?]? {
      let before = outline.syntax(at: operand.lowerBound - 1)
      let next = operand.upperBound + (outline.syntax(at: operand.upperBound + 1) == "not" ? 2 : 1)
      let after = outline.syntax(at: next)
      if Self.tighter.contains(before) || Self.tighter.contains(after) { return nil }
      var kinds: [SQLToken.Kind?] = []
      if Self.isComparison(after) { kinds.append(literal(at: next + 1, step: 1)) }
      if after == "in" { kinds.append(literal(at: next + 2, step: 1)) }
      if Self.isComparison(before) { kinds.append(literal(at: operand.lowerBound - 2, step: -1)) }
      return kinds
    }
    let timeEnds = Set(outline.timesInMilliseconds.map(\.upperBound))
    for index in outline.indices(with: .column) {
      let name = tokens[index].text
      let start = outline.startOfName(index)
      let before = outline.syntax(at: start - 1)
      let operatorIndex = outline.syntax(at: index + 1) == "not" ? index + 2 : index + 1
      let after = outline.syntax(at: operatorIndex)
      if tokens[index].isDoubleQuoted, start == index, Self.expectsValue(at: index, in: outline) {
        likelyStrings.append(index)
      }
      guard let kinds = comparedKinds(of: start...index) else { continue }
      if kinds.contains(.string) { withText.insert(name) }
      if Self.isComparison(after),
        outline.call(at: operatorIndex + 1, toOneOf: StatementOutline.millisecondFunctions) != nil
      {
        withTime.insert(name)
      } else if kinds.contains(.number) {
        withNumber.insert(name)
      }
      let function = before == "(" && after == ")" ? outline.syntax(at: start - 2) : ""
      if Self.inequalities.contains(before) || Self.inequalities.contains(after)
        || outline.contexts[index].clause == .orderBy
        || (before == "(" && ["min", "max"].contains(outline.syntax(at: start - 2)))
      {
        ordered.insert(name)
      }
      if ["avg", "sum", "total"].contains(function) { summed.insert(name) }
      guard name == "_time" else { continue }
      // In the other cases, `convertComparedDates` converts the text.
      if kinds.contains(.string), after == "in" || !timeEnds.contains(index) {
        notes.insert(TimeFunctions.comparedTextNote)
      }
    }
    for index in tokens.indices {
      if tokens[index].syntax == "->", Self.isComparison(outline.syntax(at: index + 2)),
        [.string, .number].contains(literal(at: index + 3, step: 1))
      {
        notes.insert("The operator -> returns JSON, which never equals text or a number. Use ->>.")
      }
      noteMistakenOperand(at: index, in: outline)
      guard paths.count < Self.pathsMax, let (operand, path) = Self.lookup(at: index, in: outline),
        let kinds = comparedKinds(of: operand)
      else { continue }
      for kind in [SQLToken.Kind.string, .number] where kinds.contains(kind) {
        paths.append(ComparedPath(path: Array(tokens[path].text.utf8), isWithText: kind == .string))
      }
    }
  }

  /// Warns about `= NULL` and `_time > unixepoch()`.
  private mutating func noteMistakenOperand(at index: Int, in outline: StatementOutline) {
    let before = outline.syntax(at: index - 1)
    if outline.syntax(at: index) == "null", ["=", "==", "!=", "<>"].contains(before) {
      notes.insert("A comparison with NULL is never true. Use IS NULL or IS NOT NULL.")
    }
    if Self.isComparison(before), outline.syntax(at: index - 2) == "_time",
      let call = outline.call(at: index, toOneOf: ["unixepoch"]),
      outline.syntax(at: call.upperBound + 1) != "*"
    {
      notes.insert("_time is in milliseconds, but unixepoch() returns seconds. Use ms().")
    }
  }

  /// Returns the tokens of the `x->>'path'` or `json_extract(x, 'path')` whose operator or name is at `index`, and the
  /// token of its path.
  private static func lookup(
    at index: Int, in outline: StatementOutline
  ) -> (operand: ClosedRange<Int>, path: Int)? {
    if let call = outline.call(at: index, toOneOf: ["json_extract"]) {
      let path = call.upperBound - 1
      return outline.tokens[path].kind == .string && outline.syntax(at: path - 1) == ","
        ? (call, path) : nil
    }
    guard index > 0, outline.syntax(at: index) == "->>", index + 1 < outline.tokens.count,
      outline.tokens[index + 1].kind == .string
    else { return nil }
    var start = index - 1
    // The limit keeps the work linear for long chains.
    while start >= 2, index - start < 64,
      ["->", "->>", "."].contains(outline.syntax(at: start - 1))
    {
      start -= 2
    }
    // `(x->>'path') > 1` is the usual form in PostgreSQL.
    let isInParentheses =
      outline.closingParentheses[start - 1] == index + 2 && start >= 2
      && outline.contexts[start - 2].role != .function
    return (isInParentheses ? (start - 1)...(index + 2) : start...(index + 1), index + 1)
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
    if types.contains(.text), withTime.contains(name) {
      notes.append("text but is compared with milliseconds. Convert it with ms(\(name)).")
    }
    if types.contains(.boolean), withText.contains(name) {
      notes.append("booleans but is compared with text. Write true or false without quotes.")
    }
    if types.contains(.container), withText.contains(name) || withNumber.contains(name) {
      notes.append(
        "objects or arrays, which never equal text or a number. Use ->> to compare a part.")
    }
    if !types.isDisjoint(with: [.text, .container]), summed.contains(name) {
      notes.append(
        "text, objects or arrays, which a sum or average counts as 0 unless they start "
          + "with a number."
      )
    }
    return notes.map { "The field \(name) contains " + $0 }
  }

  static func isComparison(_ syntax: String) -> Bool {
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
