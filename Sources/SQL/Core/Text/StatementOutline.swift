// Finds the role of each name in a statement, and the tables and result names of each SELECT.
import Wire

/// A one-pass summary of a statement's structure. It is not a parser: SQLite decides what is valid and what a name
/// refers to, and the outline only guides which columns are declared and where errors point. Unlike `SyntaxTree`,
/// it exists for any text, including invalid statements.
package struct StatementOutline {
  enum Role {
    case other, function, table, tableFunction
    /// A name that can refer to a column.
    case column
    /// The name that a result column is given.
    case alias
    /// The name before a dot.
    case qualifier
  }

  enum Clause {
    case other, with, result, from, groupBy, having, orderBy
  }

  /// One `SELECT`.
  struct Scope {
    /// Whether it is in parentheses.
    var isNested: Bool
    /// Whether it is the operand of `EXISTS`.
    var isExistenceTest: Bool
    /// The streams and common table expressions in its `FROM` clause.
    var tables: [TableReference] = []
    /// Whether its `FROM` clause has a subquery or a table-valued function.
    var hasOtherSources = false
    /// The qualifier of each `*` in its result list, or "" if there is none.
    var stars: [String] = []
  }

  struct TableReference {
    var token: Int
    /// The lowercase name by which columns are qualified.
    var qualifier: String
  }

  struct Context {
    var role = Role.other
    var scope: Int?
    /// The clause of `scope` that contains the token, at any depth of parentheses.
    var clause = Clause.other
    /// Whether the token is outside any parentheses within that clause.
    var isTopLevel = true
  }

  /// An unquoted stream name such as `shop.new-orders` is a single token of the kind `quotedName`.
  private(set) var tokens: [SQLToken] = []
  /// One entry for each token.
  private(set) var contexts: [Context] = []
  private(set) var scopes: [Scope] = []
  /// The lowercase names of the common table expressions.
  private(set) var commonTables: Set<String> = []
  /// The index of each `)` by that of its `(`, and the reverse.
  private(set) var closingParentheses: [Int: Int] = [:]
  private(set) var openingParentheses: [Int: Int] = [:]

  private var current = Context()
  private var enclosing: [Context] = []
  private var expectsTable = false

  init(_ source: [SQLToken]) {
    var rest = source[...]
    while var token = rest.popFirst() {
      let startsTable = expectsTable && !token.startsQuery
      if startsTable { Self.joinStreamName(&token, &rest) }
      expectsTable = false
      tokens.append(token)
      if token.syntax == ")" { current = enclosing.popLast() ?? current }
      contexts.append(current)
      if startsTable, token.isName || token.kind == .string {
        addTable(followedBy: rest)
      } else if isName(token, before: rest.first) {
        let role = role(before: rest.first)
        contexts[tokens.count - 1].role = role
      } else {
        advance(over: token, startsTable: startsTable, before: rest.first)
      }
    }
    var open: [Int] = []
    for (index, token) in tokens.enumerated() {
      if token.syntax == "(" { open.append(index) }
      guard token.syntax == ")", let start = open.popLast() else { continue }
      closingParentheses[start] = index
      openingParentheses[index] = start
    }
  }

  /// Returns the `syntax` of the token at `index`, or "" if there is none.
  package func syntax(at index: Int) -> String {
    tokens.indices.contains(index) ? tokens[index].syntax : ""
  }

  func indices(with role: Role) -> [Int] { tokens.indices.filter { contexts[$0].role == role } }

  func isQualified(_ index: Int) -> Bool { syntax(at: index - 1) == "." }

  /// Returns the index of the first qualifier of the name at `index`, or `index` if it has none.
  func startOfName(_ index: Int) -> Int {
    var start = index
    while start >= 2, isQualified(start) { start -= 2 }
    return start
  }

  /// Returns the name at `index` with its qualifiers.
  func qualifiedName(_ index: Int) -> String {
    tokens[startOfName(index)...index].map(\.text).joined()
  }

  func isStream(_ table: TableReference) -> Bool {
    !commonTables.contains(tokens[table.token].text.asciiLowercased)
  }

  /// Whether a `*` stands for the fields of a stream, other than in `EXISTS`.
  var selectsStreamStar: Bool { scopes.contains(where: hasStreamStar) }

  /// Whether a subquery may pass on all fields of several streams, directly or from other subqueries.
  var hasSubqueryWithSeveralStreamStars: Bool {
    let starCount = scopes.count(where: hasStreamStar)
    return scopes.contains { scope in
      guard scope.isNested, !scope.isExistenceTest,
        scope.stars.contains("") || scope.stars.count > 1
      else { return false }
      let streams = scope.tables.count(where: isStream)
      let subqueries = scope.tables.count - streams + (scope.hasOtherSources ? 1 : 0)
      return streams + min(subqueries, starCount - (hasStreamStar(scope) ? 1 : 0)) > 1
    }
  }

  private func hasStreamStar(_ scope: Scope) -> Bool {
    !scope.stars.isEmpty && !scope.isExistenceTest && scope.tables.contains(where: isStream)
  }

  /// Returns the first token of each argument of the function whose name is at `index`.
  func arguments(ofCall index: Int) -> [Int] {
    guard syntax(at: index + 2) != ")" else { return [] }
    let list = tokens.indices.dropFirst(index + 2).prefix(upTo: end(ofGroupAt: index + 1))
    return items(in: list).map(\.lowerBound).filter { $0 < tokens.count }
  }

  /// Splits a list at its commas.
  func items(in list: Range<Int>) -> [Range<Int>] {
    split(list) { tokens[$0].syntax == "," }
  }

  /// Returns the parts between the separators that are outside parentheses.
  func split(_ range: Range<Int>, at isSeparator: (Int) -> Bool) -> [Range<Int>] {
    var parts: [Range<Int>] = []
    var (start, index) = (range.lowerBound, range.lowerBound)
    while index < range.upperBound {
      if isSeparator(index) {
        parts.append(start..<index)
        start = index + 1
      }
      index = (tokens[index].syntax == "(" ? end(ofGroupAt: index) : index) + 1
    }
    return parts + [start..<range.upperBound]
  }

  /// A parenthesis that is not closed extends to the end of the text.
  private func end(ofGroupAt index: Int) -> Int { closingParentheses[index] ?? tokens.count }

  /// Whether the token is the name in a call of an aggregate or window function.
  func isAggregateCall(_ index: Int) -> Bool {
    guard contexts[index].role == .function else { return false }
    let name = tokens[index].text.asciiLowercased
    return FunctionCatalog.isAggregate(name, argumentCount: arguments(ofCall: index).count)
  }

  // MARK: Building

  /// The keywords that SQLite never accepts as unquoted names.
  static let reservedWords = words(
    """
    add all alter and as autoincrement between case cast check collate commit constraint create \
    current_date current_time current_timestamp default deferrable delete distinct drop else \
    escape except exists foreign from group having in index insert intersect into is isnull join \
    limit not nothing notnull null on or order primary raise references returning select set \
    table then to transaction union unique update using values when where
    """)

  /// The keywords after which an operand or a name follows.
  private static let operandPrefixes = words(
    """
    all and as between by case distinct else escape from glob having is like limit not offset on \
    or regexp select then when where
    """)

  private static let negatableOperators = words("like glob regexp match materialized")

  static func words(_ text: String) -> Set<String> {
    Set(text.split(separator: " ").map(String.init))
  }

  private var previous: String { syntax(at: tokens.count - 2) }

  /// Whether the last token is in a position where an operand can start.
  private var isAtOperand: Bool {
    guard tokens.count >= 2 else { return false }
    let before = tokens[tokens.count - 2]
    if before.kind == .symbol { return before.syntax != ")" }
    return contexts[tokens.count - 2].role == .other && Self.operandPrefixes.contains(previous)
  }

  private func isName(_ token: SQLToken, before next: SQLToken?) -> Bool {
    guard token.isKeyword else { return token.isName }
    if Self.reservedWords.contains(token.syntax) { return false }
    if token.syntax == "with" { return previous != "(" && isAtOperand }
    if token.syntax == "recursive", previous == "with" { return false }
    if isWindowKeyword(token, before: next) { return false }
    if previous == "not", Self.negatableOperators.contains(token.syntax) { return false }
    return isAtOperand || ["with", "recursive"].contains(previous)
  }

  /// Whether the token is one of the keywords of a window definition that stand where an operand could.
  private func isWindowKeyword(_ token: SQLToken, before next: SQLToken?) -> Bool {
    switch (token.syntax, next?.syntax) {
    case ("partition", "by"), ("current", "row"), ("unbounded", "preceding"),
      ("unbounded", "following"):
      true
    case ("rows", _), ("range", _), ("groups", _):
      previous == "(" && ["over", "as"].contains(syntax(at: tokens.count - 3))
    default: false
    }
  }

  private mutating func role(before next: SQLToken?) -> Role {
    if current.clause == .with, current.isTopLevel {
      if previous != "as" { commonTables.insert(tokens[tokens.count - 1].text.asciiLowercased) }
      return .other
    }
    if next?.syntax == "(" { return .function }
    if next?.syntax == "." { return .qualifier }
    if previous == "in" { return .table }
    if previous == "collate" || previous == "over" { return .other }
    guard previous == "as" || !isAtOperand else { return .column }
    return current.clause == .result && current.isTopLevel ? .alias : .other
  }

  private mutating func advance(over token: SQLToken, startsTable: Bool, before next: SQLToken?) {
    switch token.syntax {
    case "(":
      enclosing.append(current)
      // Parentheses in the place of a table contain a join or a subquery.
      expectsTable = startsTable
      current.isTopLevel = startsTable
      if startsTable, let scope = current.scope { scopes[scope].hasOtherSources = true }
    case "select":
      scopes.append(
        Scope(
          isNested: !enclosing.isEmpty, isExistenceTest: syntax(at: tokens.count - 3) == "exists"))
      current = Context(scope: scopes.count - 1, clause: .result)
    case "with": current = Context(clause: .with)
    case "values": current = Context()
    case _ where !current.isTopLevel: break
    case "from" where previous != "distinct":
      current.clause = .from
      expectsTable = true
    case "join", ",": expectsTable = current.clause == .from
    case "group": current.clause = .groupBy
    case "order": current.clause = .orderBy
    case "having": current.clause = .having
    case "where", "window", "limit", "union", "except", "intersect":
      current.clause = .other
    case "*" where current.clause == .result && isAtOperand:
      let qualifier = previous == "." ? tokens[tokens.count - 3].text.asciiLowercased : ""
      if let scope = current.scope { scopes[scope].stars.append(qualifier) }
    default: break
    }
  }

  private mutating func addTable(followedBy rest: ArraySlice<SQLToken>) {
    let index = tokens.count - 1
    let isFunction = rest.first?.syntax == "("
    contexts[index].role = isFunction ? .tableFunction : .table
    guard let scope = current.scope else { return }
    guard !isFunction else { return scopes[scope].hasOtherSources = true }
    var name = tokens[index]
    if rest.first?.syntax == "as" {
      name = rest.dropFirst().first ?? name
    } else if let next = rest.first, next.isName, !next.isKeyword {
      name = next
    }
    scopes[scope].tables.append(TableReference(token: index, qualifier: name.text.asciiLowercased))
  }

  /// Merges the adjacent tokens of an unquoted stream name that has dots, dashes or a leading digit.
  private static func joinStreamName(_ token: inout SQLToken, _ rest: inout ArraySlice<SQLToken>) {
    guard token.kind == .word || token.kind == .number else { return }
    if token.kind == .number { token.kind = .quotedName }
    while let next = rest.first, next.range.lowerBound == token.range.upperBound,
      next.kind == .word || next.kind == .number || [".", "-", "~"].contains(next.syntax)
        || next.kind == .parameter && next.text == HistoryName.suffix
    {
      token = SQLToken(
        kind: .quotedName, range: token.range.lowerBound..<next.range.upperBound,
        text: token.text + next.text)
      rest.removeFirst()
    }
  }
}
