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
    if outline.syntax(at: index - 1) == "in", outline.contexts[index].role == .table,
      !outline.commonTables.contains(token.text.asciiLowercased)
    {
      return "IN requires a list or a subquery in parentheses. To search an array, write "
        + "IN (SELECT value FROM json_each(\(token.text))) or array_contains(\(token.text), x)."
    }
    let isTerm = [index - 1, index + 1].contains { ["+", "-"].contains(outline.syntax(at: $0)) }
    if isTerm, token.kind == .string, token.text.last?.isLetter == true,
      !["->", "->>"].contains(outline.syntax(at: index - 1)), DurationText.parse(token.text) != nil
    {
      return "A duration in text is not a number. Write interval '\(token.text)' or "
        + "ms('\(token.text)')."
    }
    if isTerm, FunctionCatalog.clockKeywords.contains(token.syntax) {
      return "\(token.text) is text, so arithmetic would use only its first number. Write "
        + "now() - interval '1 day'."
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
