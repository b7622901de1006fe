// Turns syntax errors and SQLite's compile errors into messages with a position and a next step.
import Wire

extension SchemaDiscovery {
  private var tokens: [SQLToken] { text.tokens }

  /// - Parameter offset: The byte offset that SQLite reported in the rewritten text, if any.
  func explain(_ sqliteMessage: String, offset: Int?) -> SQLError {
    let message = SQLText.restoringNames(in: sqliteMessage)
    let index = offset.flatMap(text.token(atRewrittenOffset:))
    if message.hasSuffix("syntax error") || message.hasPrefix("unrecognized token") {
      return text.syntaxError(at: index ?? tokens.count)
    }
    if message == "parser stack overflow" || message.hasPrefix("Expression tree is too large") {
      return text.error(SQLText.nestedTooDeeply, at: index)
    }
    if let name = message.removing(prefix: "no such function: ")
      ?? message.removing(prefix: "not authorized to use function: ")
    {
      return text.error(FunctionCatalog.explainUnknown(name), at: call(of: name) ?? index)
    }
    if let name = message.removing(prefix: "wrong number of arguments to function ") {
      return text.error(
        "Wrong number of arguments for \(name).", at: index ?? call(of: String(name.dropLast(2))))
    }
    if message.hasPrefix("misuse of aggregate") {
      return text.error(
        SQLText.sentence(message)
          + " To filter groups, use HAVING. To nest aggregates, use a subquery.", at: index)
    }
    if let name = message.removing(prefix: "ambiguous column name: ") {
      guard !sqliteMessage.hasSuffix(TableColumns.starName) else {
        return text.error(
          "A stream that is used twice needs an alias, as in FROM s a, s b.", at: nil)
      }
      let column = columns(named: name).first { $0.token >= index ?? 0 }
      let table = column?.select.sources.first(where: \.isNamed)?.qualifier
      let qualifier = table.map { tokens[$0].text.asciiLowercased } ?? "t"
      return text.error(
        "The name \(name) is ambiguous, because several tables can have such a column. Qualify it, "
          + "as in \(qualifier).\(name).", at: column?.token ?? index)
    }
    if tree.selectsStreamStar,
      message.hasPrefix("sub-select returns") || message.hasSuffix("number of result columns")
    {
      return text.error(SQLText.misplacedStar, at: index)
    }
    if tree.selectsStreamStar, message.hasSuffix("does not match any column in the result set") {
      return text.error(
        "ORDER BY cannot refer to a field of * in a compound statement. Name the fields, or write "
          + "SELECT * FROM (... UNION ALL ...) ORDER BY ....", at: index)
    }
    return text.error(SQLText.sentence(message), at: index)
  }

  /// Returns the columns with this name, which includes their qualifiers.
  func columns(named name: String) -> [Expression] {
    tree.columns.filter { joined(Range($0.range)) == name }
  }

  /// Returns the error for a column that no stream can provide.
  func unknown(_ column: Expression) -> SQLError {
    let (start, end) = (column.range.lowerBound, column.token + 1)
    let (name, first) = (joined(start..<end), tokens[start].text)
    let qualifiers = tree.sources.compactMap(\.qualifier).map { tokens[$0].text.asciiLowercased }
    if column.isQualified, !qualifiers.contains(first.asciiLowercased) {
      let path = joined(start + 1..<end)
      return text.error(
        "Unknown column \(name). For a nested field, write \(first)->>'$\(path)'. "
          + "For a field with a dot in its name, write \(name.sqlQuoted).", at: start)
    }
    if column.range.count > 3 {
      return text.error(
        "Unknown column \(name). For a nested field, write "
          + "\(joined(start..<start + 3))->>'$\(joined(start + 3..<end))'.", at: start)
    }
    let last = tokens[column.token]
    let known = Set((tree.columnTokens + tree.aliasTokens).map { tokens[$0].text })
    var hint = Spelling.nearest(to: last.text, among: known.subtracting([last.text]).ordered()).map
    {
      " Did you mean \($0)?"
    }
    if hint == nil, last.isDoubleQuoted { hint = " Text is written in single quotes." }
    return text.error("Unknown column \(name).\(hint ?? "")", at: start)
  }

  private func joined(_ range: Range<Int>) -> String { tokens[range].map(\.text).joined() }

  private func call(of name: String) -> Int? {
    let name = name.asciiLowercased
    return tree.expressions.first {
      [.call, .infix, .literal].contains($0.kind) && $0.name == name
    }?
    .token
  }
}

extension SQLText {
  static let misplacedStar =
    "A stream has no fixed columns, so * cannot be used here. Name the fields."
  static let listNote = "IN requires a list in parentheses, as in country IN ('DE', 'FR')."
  static let nestedTooDeeply = "An expression is nested too deeply. Split it with WITH."

  private static let commonKeywords = [
    "select", "from", "where", "group", "order", "having", "limit", "join", "between", "like",
  ]

  /// Reserved words that are also usual field names.
  private static let reservedFieldNames = Set(
    words: """
      add all case check commit default delete drop from group in index limit order primary \
      references set table to transaction unique update values when
      """)

  /// Capitalizes a message of SQLite and ends it with a full stop.
  static func sentence(_ message: String) -> String {
    let startsWithFunction = message.prefix { $0 != " " }.hasSuffix("()")
    return (startsWithFunction ? message : message.prefix(1).uppercased() + message.dropFirst())
      + (message.hasSuffix(".") ? "" : ".")
  }

  func notSelect(at index: Int) -> SQLError {
    let advice =
      syntax(at: index) == "create"
      ? " Send the SELECT alone, with PUT /v1/views/NAME or PUT /v1/queries/NAME." : ""
    return error(
      "Only SELECT statements are allowed, not \(tokens[index].text.uppercased()).\(advice)",
      at: index)
  }

  func syntaxError(at index: Int) -> SQLError {
    if ["delete", "insert", "update", "replace"].contains(syntax(at: index)),
      syntax(at: 0) == "with", syntax(at: index - 1) == ")"
    {
      return notSelect(at: index)
    }
    let isAtEnd = isAfterUserText(index)
    var message =
      isAtEnd
      ? "Syntax error: the \(clause == .statement ? "statement" : "expression") is incomplete."
      : "Syntax error near \(String(tokens[index].text.prefix(40)).sqlQuoted)."
    if let hint = syntaxHint(at: index) { message += " " + hint }
    return error(message, at: index)
  }

  private func syntaxHint(at index: Int) -> String? {
    if let hint = dialectHint(at: index) { return hint }
    if !isAfterUserText(index), Self.reservedFieldNames.contains(syntax(at: index)) {
      let name = tokens[index].text
      if index > 0, endsOperand(index - 1),
        syntax(at: index - 1) != "*" || syntax(at: index - 2) == "("
      {
        return
          "Check the order of the clauses, and whether a parenthesis or END is missing before it."
      }
      return "If \(name) is the name of a field, write \(name.sqlQuoted)."
    }
    // A misspelled keyword is often read as an alias, so that the error is at the next token.
    for position in [index - 1, index] where position >= 0 && !isAfterUserText(position) {
      guard tokens[position].kind == .word, !tokens[position].isKeyword,
        position == 0 || endsOperand(position - 1),
        let keyword = Spelling.nearest(to: tokens[position].syntax, among: Self.commonKeywords)
      else { continue }
      return "Did you mean \(keyword.uppercased()) instead of \(tokens[position].text)?"
    }
    return nil
  }

  private func endsOperand(_ index: Int) -> Bool {
    let token = tokens[index]
    return token.kind == .symbol
      ? [")", "*"].contains(token.syntax)
      : !SyntaxParser.reservedWords.contains(token.syntax) && token.syntax != "by"
  }
}
