// Rejects SQL from other dialects that SQLite would accept with a different meaning.
import Wire

extension SQLText {
  /// Runs before compilation, because these mistakes can also cause a misleading error.
  func checkPitfalls() throws(SQLError) {
    for index in tokens.indices {
      if let problem = pitfall(at: index) { throw error(problem, at: index) }
    }
    try checkUsing()
  }

  private func pitfall(at index: Int) -> String? {
    let token = tokens[index]
    if token.kind == .word, let first = token.text.unicodeScalars.first,
      "‘’“”".unicodeScalars.contains(first)
    {
      return "\(first) is a typographic quote. Write text in ' and names in \"."
    }
    if isSubscript(index) {
      return "Square brackets do not select an element. Write items->>0 or items->>'$[0].name'."
    }
    if token.kind != .symbol, outline.syntax(at: index - 1) == "as", isCastType(index) {
      return Self.problem(withCastTo: token.text)
    }
    if outline.syntax(at: index - 1) == "in", outline.contexts[index].role == .table,
      !outline.commonTables.contains(token.text.asciiLowercased)
    {
      return "IN requires a list or a subquery in parentheses. To search an array, write "
        + "IN (SELECT value FROM json_each(\(token.text))) or array_contains(\(token.text), x)."
    }
    // In a result list, SQLite would read `INTERVAL '1 hour'` as a field and its alias.
    if token.kind == .string, token.text.first?.isNumber == true,
      ["date", "interval", "timestamp"].contains(outline.syntax(at: index - 1)),
      let hint = dialectHint(at: index)
    {
      return "\(tokens[index - 1].text.uppercased()) literals are not supported. \(hint)"
    }
    let isTerm = [index - 1, index + 1].contains { ["+", "-"].contains(outline.syntax(at: $0)) }
    if isTerm, token.kind == .string, token.text.last?.isLetter == true,
      !["->", "->>"].contains(outline.syntax(at: index - 1)), DurationText.parse(token.text) != nil
    {
      return "A duration in text is not a number. Write ms('\(token.text)')."
    }
    if isTerm, FunctionCatalog.clockKeywords.contains(token.syntax) {
      return "\(token.text) is text, so arithmetic would use only its first number. Write "
        + "ms('now') - ms('1d')."
    }
    return nil
  }

  /// Whether the token is the `[0]` of `tags[0]`, which SQLite would read as an alias.
  private func isSubscript(_ index: Int) -> Bool {
    guard index > 0, isInBrackets(index),
      tokens[index - 1].range.upperBound == tokens[index].range.lowerBound
    else { return false }
    return outline.contexts[index - 1].role == .column || tokens[index - 1].syntax == ")"
      || [.string, .number].contains(tokens[index - 1].kind)
  }

  /// Whether the token, which follows `AS`, starts the type of a `CAST`.
  private func isCastType(_ index: Int) -> Bool {
    // A type has a few words, and can end with a size in parentheses.
    var end = index + 1
    while end < min(tokens.count, index + 6), tokens[end].isName { end += 1 }
    if let close = outline.closingParentheses[end] { end = close + 1 }
    return outline.openingParentheses[end].map { outline.syntax(at: $0 - 1) == "cast" } ?? false
  }

  private static let castTypes = StatementOutline.words(
    """
    bigint blob char character clob decimal double float float4 float8 float32 float64 int int2 \
    int4 int8 int32 int64 integer mediumint nchar number numeric nvarchar real signed smallint \
    text tinyint unsigned varchar
    """)

  /// SQLite converts to a number for each type that it does not know, so that a date would become its year.
  private static func problem(withCastTo type: String) -> String? {
    let name = type.asciiLowercased
    guard !castTypes.contains(name) else { return nil }
    let advice =
      switch name {
      case "date": "Use date(x)."
      case "bool", "boolean": "Use a comparison, such as x = 'true' or x <> 0."
      case "json", "jsonb": "Use json(x)."
      case "interval": "Use ms('1h')."
      case _ where name.hasPrefix("time") || name.hasPrefix("datetime"):
        "Use ms(x) for milliseconds, or iso(x) for text."
      default: "Use TEXT, INTEGER, REAL, NUMERIC or BLOB."
      }
    return "CAST does not support the type \(type.prefix(40)). \(advice)"
  }

  /// Rejects `a JOIN b USING (x) JOIN c USING (y)`. SQLite takes `y` from the first table that has such a column, and
  /// every stream has all columns, so it would never look in `b`.
  private func checkUsing() throws(SQLError) {
    let selectsStreamStar = outline.selectsStreamStar
    /// The number of joins so far, and of those that have each column in `USING`, by scope.
    var joins: [Int: (count: Int, columns: [String: Int])] = [:]
    for (index, context) in outline.contexts.enumerated()
    where context.clause == .from && context.isTopLevel && context.role == .other {
      guard let scope = context.scope else { continue }
      let syntax = tokens[index].syntax
      if syntax == "join" || syntax == ",", index + 1 < tokens.count,
        outline.contexts[index + 1].role != .tableFunction
      {
        joins[scope, default: (0, [:])].count += 1
      }
      guard syntax == "using", let end = outline.closingParentheses[index + 1] else { continue }
      for column in (index + 2)..<end where tokens[column].isName {
        let name = tokens[column].text
        joins[scope, default: (0, [:])].columns[name, default: 0] += 1
        guard let join = joins[scope], join.columns[name, default: 0] < join.count,
          selectsStreamStar
            || outline.scopes[scope].tables.contains(where: {
              $0.token < index && outline.isStream($0)
            })
        else { continue }
        throw error(
          "USING (\(name)) is ambiguous, because any of the earlier streams can have such a field. "
            + "Name the stream with ON, as in ON b.\(name) = c.\(name).", at: column)
      }
    }
  }
}
