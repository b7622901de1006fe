// Rejects the statements that SQLite would accept, but with another meaning or without one for streams.
import Wire

extension SyntaxTree {
  /// Parses a text that must be exactly one query.
  init(query text: SQLText, isUnbound: Bool) throws(SQLError) {
    try text.checkTokens()
    let tokens = text.tokens
    guard let first = tokens.first, first.syntax != ";" || tokens.count > 1 else {
      throw text.error("The statement is empty. Send a SELECT statement.", at: 0)
    }
    // A first word that is no keyword is a syntax error.
    if first.isKeyword || first.syntax == ";", !first.startsQuery { throw text.notSelect(at: 0) }
    if let end = tokens.firstIndex(where: { $0.syntax == ";" }),
      let extra = tokens[end...].firstIndex(where: { $0.syntax != ";" })
    {
      throw text.error("Only one statement is allowed. Send this one separately.", at: extra)
    }
    try self.init(text, isUnbound: isUnbound)
    for token in selects.flatMap(\.joinWordTokens) where tokens[token].syntax == "natural" {
      throw text.error(
        "NATURAL JOIN is not supported, because streams have no fixed columns. Use ON or USING.",
        at: token)
    }
    try checkPositionsInStars()
  }

  /// Rejects `ORDER BY 2` after `*` and `WITH c(a, b) AS (SELECT * FROM stream)`, because `*` stands for different
  /// columns in each record.
  private func checkPositionsInStars() throws(SQLError) {
    guard selectsStreamStar else { return }
    for select in selects {
      guard let star = select.results.firstIndex(where: { $0.expression == nil }) else { continue }
      for term in select.groupTerms + select.query.order.map(\.expression)
      where tokens[term.token].kind == .number && Int(term.name) ?? 0 > star {
        throw text.error(
          "A column number cannot refer to * or to a column after it. Name the field.",
          at: term.token)
      }
    }
    for (columns, query) in queries.flatMap(\.commonTables.values) where !columns.isEmpty {
      guard query.selects[0].hasStar, query.selects[0].sources.contains(where: isStream) else {
        continue
      }
      throw text.error(SQLText.misplacedStar, at: query.selects[0].resultRange.lowerBound)
    }
  }

  /// Call it on a bound statement before compilation, because these mistakes can also cause a misleading error.
  func checkPitfalls() throws(SQLError) {
    for source in sources
    where source.isFunction
      && !["json_each", "json_tree"].contains(name(of: source).asciiLowercased)
    {
      throw text.error(
        "Unknown table-valued function \(name(of: source))(). Use json_each() or json_tree().",
        at: source.nameToken)
    }
    for value in expressions {
      if value.searchesTable, case let table = tokens[value.token + 1].text,
        !commonTableNames.contains(table.asciiLowercased)
      {
        throw text.error(
          "\(SQLText.listNote) To search an array, write "
            + "IN (SELECT value FROM json_each(\(table))) or array_contains(\(table), x).",
          at: value.token + 1)
      }
      guard [.infix, .prefix].contains(value.kind), value.name == "+" || value.name == "-" else {
        continue
      }
      for term in value.children where term.kind == .literal { try checkTerm(at: term.token) }
    }
    for select in selects { try checkUsing(in: select) }
  }

  private func checkTerm(at index: Int) throws(SQLError) {
    let (token, written) = (tokens[index], tokens[index].text)
    if token.kind == .string, written.last?.isLetter == true, DurationText.parse(written) != nil {
      throw text.error(
        "A duration in text is not a number. Write interval '\(written)' or ms('\(written)').",
        at: index)
    }
    guard FunctionCatalog.clockKeywords.contains(token.syntax) else { return }
    throw text.error(
      "\(written) is text, so arithmetic would use only its first number. Write "
        + "now() - interval '1 day'.", at: index)
  }

  /// Rejects `a JOIN b USING (x) JOIN c USING (y)`. SQLite takes `y` from the first table that has such a column, and
  /// every stream has all columns, so it would never look in `b`.
  private func checkUsing(in select: Select) throws(SQLError) {
    var (joinCount, uses) = (0, [String: Int]())
    for (index, source) in select.sources.enumerated().dropFirst() {
      if !source.isFunction { joinCount += 1 }
      for token in source.joinColumnTokens {
        let name = tokens[token].text
        uses[name, default: 0] += 1
        guard uses[name, default: 0] < joinCount,
          select.sources[...index].contains(where: isStream) || selectsStreamStar
        else { continue }
        throw text.error(
          "USING (\(name)) is ambiguous, because any of the earlier streams can have such a field. "
            + "Name the stream with ON, as in ON b.\(name) = c.\(name).", at: token)
      }
    }
  }

  /// Checks the literal patterns, paths, units and zones, which would otherwise fail only when a record reaches them.
  func checkLiteralArguments() throws(SQLError) {
    for value in expressions where value.kind == .call || value.kind == .infix {
      if value.name == "date_trunc", let index = value.children.first?.token,
        tokens[index].kind == .string,
        Array(tokens[index].text.utf8).withUnsafeBytes({ TimeFunctions.size(.text($0)) }) == nil
      {
        throw text.error(TimeFunctions.unknownUnit, at: index)
      }
      let position = value.kind == .infix ? 1 : FunctionCatalog.checkedArguments[value.name]
      guard let position, let index = value.children.dropFirst(position).first?.token,
        tokens[index].kind == .string, case let literal = tokens[index].text
      else { continue }
      if value.name.hasPrefix("regexp") {
        do {
          _ = try RegularExpression(literal)
        } catch {
          throw text.error(error.message, at: index)
        }
      } else if value.kind == .call, TimeZone.named(literal) == nil {
        throw text.error(TimeZone.explainUnknown(literal), at: index)
      } else if value.name.hasPrefix("->"), literal.hasPrefix("$."),
        !Array(literal.utf8).withUnsafeBytes(JSONPath.isValid)
      {
        throw text.error(JSONPath.explainInvalid(literal), at: index)
      }
    }
  }

  /// Rejects an expression that reads the clock or calls `random()`.
  func checkIsDeterministic(_ subject: String) throws(SQLError) {
    guard let value = expressions.first(where: isVolatile) else { return }
    throw text.error(
      "\(subject) must always give the same result for a record, so it cannot "
        + (value.name == "random" ? "use random()." : "read the clock. Use _time or a fixed time."),
      at: value.token)
  }

  /// Whether the expression itself reads the clock or is `random()`.
  package func isVolatile(_ value: Expression) -> Bool {
    guard value.kind == .call else {
      return value.kind == .literal
        && FunctionCatalog.clockKeywords.contains(tokens[value.token].syntax)
    }
    return value.name == "random"
      || FunctionCatalog.timeFunctions.contains(value.name)
        && (value.children.count == (value.name == "strftime" ? 1 : 0)
          || value.children.contains { $0.kind == .literal && $0.name == "now" })
  }
}
