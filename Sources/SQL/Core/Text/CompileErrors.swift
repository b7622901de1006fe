// Turns SQLite's compile errors into messages with a position and a next step.
import Wire

extension SQLText {
  static let misplacedStar =
    "A stream has no fixed columns, so * cannot be used here. Name the fields."

  /// - Parameter offset: The byte offset that SQLite reported in the rewritten text, if any.
  func explain(_ sqliteMessage: String, offset: Int?) -> SQLError {
    let message = Self.restoringNames(in: sqliteMessage)
    let index = offset.flatMap(token(atRewrittenOffset:))
    if message == "incomplete input" { return syntaxError(at: tokens.count) }
    if message.hasSuffix("syntax error") || message.hasPrefix("unrecognized token") {
      // SQLite stops at the first form that only PostgreSQL has.
      return syntaxError(at: max(index ?? tokens.count, unparsedToken ?? 0))
    }
    if let name = message.removing(prefix: "no such function: ")
      ?? message.removing(prefix: "not authorized to use function: ")
    {
      return error(FunctionCatalog.explainUnknown(name), at: call(of: name) ?? index)
    }
    if let name = message.removing(prefix: "wrong number of arguments to function ") {
      return error(
        "Wrong number of arguments for \(name).", at: index ?? call(of: String(name.dropLast(2))))
    }
    if let name = message.removing(prefix: "ambiguous column name: ") {
      guard !sqliteMessage.hasSuffix(TableColumns.starName) else {
        return error("A stream that is used twice needs an alias, as in FROM s a, s b.", at: nil)
      }
      let column = columns(named: name).first { index == nil || $0 >= index ?? 0 }
      let scope = column.flatMap { outline.contexts[$0].scope }
      let qualifier = scope.flatMap { outline.scopes[$0].tables.first?.qualifier } ?? "t"
      return error(
        "The name \(name) is ambiguous, because several tables can have such a column. Qualify it, "
          + "as in \(qualifier).\(name).", at: column ?? index)
    }
    if outline.selectsStreamStar,
      message.hasPrefix("sub-select returns") || message.hasSuffix("number of result columns")
    {
      return error(Self.misplacedStar, at: index)
    }
    if outline.selectsStreamStar, message.hasSuffix("does not match any column in the result set") {
      return error(
        "ORDER BY cannot refer to a field of * in a compound statement. Name the fields, or write "
          + "SELECT * FROM (... UNION ALL ...) ORDER BY ....", at: index)
    }
    return error(Self.sentence(message), at: index)
  }

  /// Returns the tokens of the columns with this name, which includes their qualifiers.
  func columns(named name: String) -> [Int] {
    outline.indices(with: .column).filter { outline.qualifiedName($0) == name }
  }

  /// Returns the error for a column that no stream can provide.
  func unknownColumn(at index: Int) -> SQLError {
    let start = outline.startOfName(index)
    let name = outline.qualifiedName(index)
    let qualifiers = outline.scopes.flatMap(\.tables).map(\.qualifier)
    let first = tokens[start].text
    if start < index, !qualifiers.contains(first.asciiLowercased), !isSubqueryAlias(first) {
      let path = tokens[(start + 1)...index].map(\.text).joined()
      return error(
        "Unknown column \(name). For a nested field, write \(first)->>'$\(path)'. For a field "
          + "with a dot in its name, write \(name.sqlQuoted).", at: start)
    }
    if start < index - 2 {
      let field = tokens[start...(start + 2)].map(\.text).joined()
      let path = tokens[(start + 3)...index].map(\.text).joined()
      return error(
        "Unknown column \(name). For a nested field, write \(field)->>'$\(path)'.", at: start)
    }
    let known = tokens.indices.filter { [.alias, .column].contains(outline.contexts[$0].role) }
      .map { tokens[$0].text }.filter { $0 != tokens[index].text }
    var hint = Spelling.nearest(to: tokens[index].text, among: Set(known).ordered()).map {
      " Did you mean \($0)?"
    }
    if hint == nil, tokens[index].isDoubleQuoted { hint = " Text is written in single quotes." }
    return error("Unknown column \(name).\(hint ?? "")", at: start)
  }

  /// Capitalizes a message of SQLite and ends it with a full stop.
  static func sentence(_ message: String) -> String {
    let startsWithFunction = message.prefix { $0 != " " }.hasSuffix("()")
    return (startsWithFunction ? message : message.prefix(1).uppercased() + message.dropFirst())
      + (message.hasSuffix(".") ? "" : ".")
  }

  private func isSubqueryAlias(_ name: String) -> Bool {
    tokens.indices.contains {
      outline.contexts[$0].clause == .from && outline.contexts[$0].role == .other
        && tokens[$0].text == name
    }
  }

  private func call(of name: String) -> Int? {
    let name = name.asciiLowercased
    let matches = tokens.indices.filter {
      tokens[$0].isName && tokens[$0].text.asciiLowercased == name
    }
    return matches.first { outline.syntax(at: $0 + 1) == "(" } ?? matches.first
  }

  private func syntaxError(at index: Int) -> SQLError {
    let isAtEnd = isAfterUserText(index)
    var message =
      isAtEnd
      ? "Syntax error: the \(clause == .statement ? "statement" : "expression") is incomplete."
      : "Syntax error near \(String(tokens[index].text.prefix(40)).sqlQuoted)."
    if let hint = syntaxHint(at: index) { message += " " + hint }
    return error(message, at: index)
  }

  private static let commonKeywords = [
    "select", "from", "where", "group", "order", "having", "limit", "join", "between", "like",
  ]

  /// Reserved words that are also usual field names.
  private static let reservedFieldNames = StatementOutline.words(
    """
    add all case check commit default delete drop from group in index limit order primary \
    references set table to transaction unique update values when
    """)

  private func syntaxHint(at index: Int) -> String? {
    let syntax = isAfterUserText(index) ? "" : outline.syntax(at: index)
    if let hint = dialectHint(at: index) { return hint }
    if Self.reservedFieldNames.contains(syntax) {
      let name = tokens[index].text
      return "If \(name) is the name of a field, write \(name.sqlQuoted)."
    }
    // A misspelled keyword is often read as an alias, so that the error is at the next token.
    for position in [index - 1, index] where position >= 0 && !isAfterUserText(position) {
      guard tokens[position].kind == .word, !tokens[position].isKeyword,
        outline.contexts[position].role != .column, outline.contexts[position].role != .table,
        let keyword = Spelling.nearest(to: tokens[position].syntax, among: Self.commonKeywords)
      else { continue }
      return "Did you mean \(keyword.uppercased()) instead of \(tokens[position].text)?"
    }
    return nil
  }
}
