// The rules that statements and filters must follow in addition to SQLite's grammar.
import Wire

extension SQLText {
  /// Checks that the text is exactly one query.
  func checkIsSingleQuery() throws(SQLError) {
    guard let first = tokens.first, first.syntax != ";" || tokens.count > 1 else {
      throw error("The statement is empty. Send a SELECT statement.", at: 0)
    }
    // SQLite reports a first word that is no keyword as a syntax error.
    if first.isKeyword || first.syntax == ";", !first.startsQuery {
      let advice =
        first.syntax == "create"
        ? " Send the SELECT alone, with PUT /v1/views/NAME or PUT /v1/queries/NAME." : ""
      throw error(
        "Only SELECT statements are allowed, not \(first.text.uppercased()).\(advice)", at: 0)
    }
    if let write = tokens.indices.first(where: {
      ["delete", "insert", "update", "replace"].contains(tokens[$0].syntax)
        && outline.contexts[$0].clause == .with && outline.syntax(at: $0 - 1) == ")"
    }) {
      throw error(
        "Only SELECT statements are allowed, not \(tokens[write].text.uppercased()).", at: write)
    }
    if let end = tokens.firstIndex(where: { $0.syntax == ";" }),
      let extra = tokens[end...].firstIndex(where: { $0.syntax != ";" })
    {
      throw error("Only one statement is allowed. Send this one separately.", at: extra)
    }
    if let natural = tokens.indices.first(where: {
      tokens[$0].syntax == "natural" && outline.contexts[$0].role == .other
    }) {
      throw error(
        "NATURAL JOIN is not supported, because streams have no fixed columns. Use ON or USING.",
        at: natural)
    }
    try checkOrdinals()
    try checkColumnLists()
  }

  /// Rejects `WITH c(a, b) AS (SELECT * FROM stream)`, which would name columns by position.
  private func checkColumnLists() throws(SQLError) {
    for index in tokens.indices.dropFirst(4) where outline.syntax(at: index - 1) == "select" {
      guard (2...4).map({ outline.syntax(at: index - $0) }) == ["(", "as", ")"],
        let scope = outline.contexts[index].scope.map({ outline.scopes[$0] }), !scope.stars.isEmpty,
        scope.tables.contains(where: outline.isStream)
      else { continue }
      throw error(Self.misplacedStar, at: index)
    }
  }

  /// Rejects `ORDER BY 2` after `*`, which stands for different columns in each record.
  private func checkOrdinals() throws(SQLError) {
    for index in tokens.indices where tokens[index].kind == .number {
      let context = outline.contexts[index]
      guard [.orderBy, .groupBy].contains(context.clause), context.isTopLevel,
        ["by", ","].contains(outline.syntax(at: index - 1)), let scope = context.scope,
        let ordinal = Int(tokens[index].text), ordinal > columnsBeforeStreamStar(in: scope) ?? .max
      else { continue }
      throw error(
        "A column number cannot refer to * or to a column after it. Name the field.", at: index)
    }
  }

  /// Returns the number of result columns before a `*` that can stand for a stream's fields, or nil if there is none.
  private func columnsBeforeStreamStar(in scope: Int) -> Int? {
    guard !outline.scopes[scope].stars.isEmpty, outline.selectsStreamStar else { return nil }
    var count = 0
    for (index, context) in outline.contexts.enumerated()
    where context.scope == scope && context.clause == .result && context.isTopLevel {
      if tokens[index].syntax == "," { count += 1 }
      if tokens[index].syntax == "*", [",", "from"].contains(outline.syntax(at: index + 1)) {
        break
      }
    }
    return count
  }

  /// Checks that a filter's text consists of expressions about one record, and stays inside the wrapping statement.
  func checkIsFilter(subject: String = "A filter") throws(SQLError) {
    let indices = userTokens
    guard let first = indices.first else { throw error("The expression is empty.", at: 0) }
    if ["where", "select", "distinct", "all"].contains(tokens[first].syntax) {
      throw error("Omit the keyword \(tokens[first].text.uppercased()).", at: first)
    }
    var open: [Int] = []
    for index in indices {
      if tokens[index].syntax == "(" { open.append(index) }
      if tokens[index].syntax == ")", open.popLast() == nil {
        throw error("This parenthesis was never opened.", at: index)
      }
      let call = open.last.map { outline.syntax(at: $0 - 1) }
      if ["extract", "position", "substring", "trim"].contains(call),
        [tokens[index].syntax, outline.syntax(at: index - 1)].contains(
          where: ["from", "in"].contains)
      {
        continue
      }
      if let problem = filterProblem(at: index, subject: subject) {
        throw error(problem, at: index)
      }
    }
    if let index = open.last { throw error("This parenthesis is not closed.", at: index) }
    try checkDoubleQuotes()
  }

  private func filterProblem(at index: Int, subject: String) -> String? {
    let advice = clause == .statement ? "" : " Use POST /v1/sql."
    let token = tokens[index]
    let role = outline.contexts[index].role
    if token.kind == .parameter, token.text.utf8.count > 1 || token.text == "?" {
      return "\(subject) cannot have parameters. Write the value in the expression."
    }
    if token.syntax == ";" { return "\(subject) cannot contain a semicolon." }
    let startsQuery =
      token.syntax == "select" || (token.syntax == "values" && outline.syntax(at: index + 1) == "(")
      || (token.syntax == "with" && outline.syntax(at: index - 1) == "(" && role == .other)
    if startsQuery, !startsSubqueryOverElements(index) {
      return "\(subject) cannot contain a subquery, except over json_each().\(advice)"
    }
    if outline.syntax(at: index - 1) == "in", token.syntax != "(", role != .other || !token.isName {
      return "IN requires a list in parentheses, as in country IN ('DE', 'FR')."
    }
    if token.syntax == "from", outline.syntax(at: index - 1) != "distinct",
      outline.contexts[index].scope ?? 0 == 0
    {
      return
        "\(subject) has no FROM clause. If this is the name of a field, write \"\(token.text)\"."
    }
    if outline.isAggregateCall(index), !aggregatesElements(index) {
      return "\(subject) sees one record at a time, so it cannot use "
        + "\(token.text.asciiLowercased)().\(advice)"
    }
    return nondeterminism(at: index, in: subject)
  }

  /// Whether the token starts a subquery that reads only elements of the record.
  private func startsSubqueryOverElements(_ index: Int) -> Bool {
    guard tokens[index].syntax == "select", outline.syntax(at: index - 1) == "(",
      let end = outline.closingParentheses[index - 1]
    else { return false }
    let roles = outline.contexts[index..<end].map(\.role)
    return roles.contains(.tableFunction) && !roles.contains(.table)
  }

  /// Whether the call names only the columns of a `json_each` in its own subquery. Otherwise SQLite could aggregate
  /// the records instead.
  private func aggregatesElements(_ index: Int) -> Bool {
    let context = outline.contexts[index]
    guard let end = outline.closingParentheses[index + 1], context.clause != .from,
      !["filter", "over"].contains(outline.syntax(at: end + 1)), context.scope != 0,
      outline.indices(with: .tableFunction).contains(where: {
        outline.contexts[$0].scope == context.scope
      })
    else { return false }
    return (index..<end).allSatisfy {
      outline.contexts[$0].role == .column
        ? JSONEachTable.columnNames.contains(tokens[$0].text)
        : tokens[$0].text.asciiLowercased != "_record"
    }
  }

  /// Returns the reason for rejecting a token that reads the clock or calls `random()`.
  package func nondeterminism(at index: Int, in subject: String) -> String? {
    let name = tokens[index].text.asciiLowercased
    let isClockKeyword = tokens[index].kind == .word && FunctionCatalog.clockKeywords.contains(name)
    guard outline.contexts[index].role == .function || isClockKeyword else { return nil }
    let arguments = isClockKeyword ? [] : outline.arguments(ofCall: index)
    let readsClock =
      isClockKeyword
      || (FunctionCatalog.timeFunctions.contains(name)
        && (arguments.count == (name == "strftime" ? 1 : 0)
          || arguments.contains {
            tokens[$0].kind == .string && tokens[$0].text.asciiLowercased == "now"
          }))
    guard readsClock || name == "random" else { return nil }
    return "\(subject) must always give the same result for a record, so it cannot "
      + (readsClock ? "read the clock. Use _time or a fixed time." : "use random().")
  }

  /// Rejects `country = "DE"`, which would compare two fields and silently match nothing. A subscription has no way to
  /// show a warning. The quotes are accepted around a keyword, or if the text also quotes other names.
  private func checkDoubleQuotes() throws(SQLError) {
    let candidates = outline.likelyStrings
    guard candidates.count == tokens.count(where: \.isDoubleQuoted) else { return }
    for index in candidates {
      let text = tokens[index].text
      guard !text.isSQLKeyword else { continue }
      throw error(
        "Double quotes name a field. For text, write '\(text)'. To compare with the field, write "
          + "`\(text)`.", at: index)
    }
  }

  /// Rejects the table-valued functions that SQLite itself provides.
  func checkTableFunctions() throws(SQLError) {
    for index in outline.indices(with: .tableFunction)
    where !["json_each", "json_tree"].contains(tokens[index].text.asciiLowercased) {
      throw error(
        "Unknown table-valued function \(tokens[index].text)(). Use json_each() or json_tree().",
        at: index)
    }
  }

  /// Checks the literal patterns, paths and time zones, which would otherwise fail only when a record reaches them.
  func checkLiteralArguments() throws(SQLError) {
    var patterns: Set<Int> = []
    for call in outline.indices(with: .function) {
      let name = tokens[call].syntax
      guard let position = FunctionCatalog.checkedArguments[name],
        let index = outline.arguments(ofCall: call).dropFirst(position).first,
        tokens[index].kind == .string, [",", ")"].contains(outline.syntax(at: index + 1))
      else { continue }
      if name.hasPrefix("regexp") {
        patterns.insert(index)
      } else if TimeZone.named(tokens[index].text) == nil {
        throw error(TimeZone.explainUnknown(tokens[index].text), at: index)
      }
    }
    for (index, token) in tokens.enumerated() where token.kind == .string {
      let before = outline.syntax(at: index - 1)
      guard outline.syntax(at: index + 1) != "||" else { continue }
      if before == "regexp" || (before == "(" && outline.syntax(at: index - 2) == "regexp")
        || patterns.contains(index)
      {
        do {
          _ = try RegularExpression(token.text)
        } catch {
          throw self.error(error.message, at: index)
        }
      }
      if before == "->" || before == "->>", token.text.hasPrefix("$."),
        !Array(token.text.utf8).withUnsafeBytes(JSONPath.isValid)
      {
        throw error(JSONPath.explainInvalid(token.text), at: index)
      }
    }
  }
}
