// The single `SELECT` that an operator maintains, from whose parts the operator builds its own statements.
import Wire

struct ViewSelect {
  /// Bounds the growth from replacing aliases with their expressions.
  private static let tokensMax = 200_000

  /// The statement as SQLite compiled it, with internal names.
  let tree: SyntaxTree
  let names: NameResolver
  /// One for each result, unless a `*` stands for several tables.
  let columns: [RowEncoder.Column]
  private let original: SQLText
  private let parameterNumbers: [Int: Int]
  /// By their first tokens.
  private let references: [Int: Expression]

  var select: Select { tree.root.selects[0] }
  var tokens: [SQLToken] { tree.tokens }
  /// These two are the tokens after the keyword.
  var from: Range<Int> { (select.resultRange.upperBound + 1..<select.sourcesEnd + 1).dropFirst() }
  var limit: Range<Int> { tree.root.limitTokens.dropFirst() }
  /// The tokens up to the end of `FROM` and `WHERE`.
  var filtering: Range<Int> { 0..<(select.condition?.range.upperBound ?? select.sourcesEnd) + 1 }

  init(_ statement: ContinuousStatement) throws(SQLError) {
    original = statement.compiled.text
    columns = RowEncoder(statement.compiled).columns
    tree = try SyntaxTree(
      SQLText(String(decoding: original.rewritten, as: UTF8.self), in: .statement))
    names = NameResolver(tree.tokens, columns: statement.compiled.columns)
    parameterNumbers = StatementParameters.numbers(in: tree.tokens)
    references = Dictionary(uniqueKeysWithValues: tree.columns.map { ($0.range.lowerBound, $0) })
    // The planner leaves only the subqueries that depend on nothing but the current row.
    guard statement.stage != nil || !needsStages else {
      throw error("This statement cannot be kept up to date in one stage.", at: 0)
    }
    for value in tree.expressions
    where value.kind == .collate && [.result, .groupBy, .having].contains(value.clause) {
      throw error(
        "A view can use COLLATE only in WHERE and ON. To ignore case, use lower().", at: value.token
      )
    }
    guard
      tree.columns.compactMap(names.aliased).reduce(0, { $0 + $1.range.count }) <= Self.tokensMax
    else {
      throw error(
        "The statement has more than \(Self.tokensMax) tokens after replacing its aliases.", at: 0)
    }
    guard statement.kind == .view, !statement.isOverTables else { return }
    try statement.checkSourceUse(allowsAggregates: true)
    guard select.isAggregate || !select.order.isEmpty else {
      throw error(
        "A view needs an aggregate or GROUP BY. For the current value of every key, end the "
          + "statement with GROUP BY _key, or list the inputs in `tables`. To transform each "
          + "record, create a query.", at: 0)
    }
    guard !select.groupTerms.isEmpty || statement.definition.keepMilliseconds == nil else {
      throw SQLError(
        .invalid,
        "`keep` drops groups, so it needs GROUP BY. For recent totals, group by tumble(_time, "
          + "'1h')."
      )
    }
  }

  private var needsStages: Bool {
    tree.selects.count > 1 || select.isDistinct || select.hasWindowCall || !select.windows.isEmpty
  }

  /// Whether the statement reads one stream, has no aggregate, and groups by `_key`.
  var showsCurrentValues: Bool {
    select.groupTerms.count == 1 && isKey(select.groupTerms[0]) && select.soleTable != nil
      && !select.outputs.contains { $0.contains(where: \.isAggregate) }
  }

  func isKey(_ value: Expression) -> Bool {
    value.kind == .column && tokens[value.token].text == "_key"
  }

  /// Returns the position of the result that a term of `ORDER BY` numbers, names or repeats.
  func result(sortedBy term: Expression) -> Int? {
    func words(_ value: Expression) -> [String] {
      tokens[value.range].map { $0.isName ? $0.text.asciiLowercased : $0.text }
    }
    let token = tokens[term.token]
    if term.kind == .literal, token.kind == .number {
      return Int(token.text).flatMap { number in
        columns.indices.contains(number - 1) && !columns[..<number].contains(where: \.isStar)
          ? number - 1 : nil
      }
    }
    if term.range.count == 1, token.isName,
      let named = columns.firstIndex(where: { $0.name == SQLText.restoringNames(in: token.text) })
    {
      return named
    }
    guard columns.count == select.results.count else { return nil }
    return select.results.firstIndex { $0.expression.map(words) == words(term) }
  }

  /// Returns the expression without parentheses, or the result column that it names.
  func resolved(_ value: Expression) -> Expression {
    names.aliased(by: value.withoutParentheses)?.withoutParentheses ?? value.withoutParentheses
  }

  /// Returns an error whose position refers to the user's text.
  func error(_ message: String, at index: Int) -> SQLError {
    original.error(
      SQLText.restoringNames(in: message),
      at: original.token(atRewrittenOffset: tokens[index].range.lowerBound))
  }

  // MARK: Text

  /// The text of an absent clause is empty.
  func sql(_ value: Expression?) -> String { value.map { sql(Range($0.range)) } ?? "" }

  /// Returns text that can be moved or repeated, because it has numbered parameters and no aliases of results.
  /// - Parameter replacements: The end and the new text of some expressions, by their first tokens.
  func sql(_ range: Range<Int>, replacing replacements: [Int: (end: Int, sql: String)] = [:])
    -> String
  {
    words(of: range, replacements, isIdentity: false).joined(separator: " ")
  }

  /// The same for expressions that differ only in spacing, case, qualifiers and aliases. It decides which aggregates
  /// share an accumulator, so it is part of the stored format.
  func identity(of value: Expression) -> [UInt8] {
    Array(words(of: Range(value.range), [:], isIdentity: true).map(\.utf8).joined(separator: [0]))
  }

  private func words(
    of range: Range<Int>, _ replacements: [Int: (end: Int, sql: String)], isIdentity: Bool
  ) -> [String] {
    var (all, index) = ([String](), range.lowerBound)
    while index < range.upperBound {
      defer { index += 1 }
      if let (end, sql) = replacements[index] {
        all.append(sql)
        index = end
      } else if let alias = references[index].flatMap(names.aliased) {
        let inner = words(of: Range(alias.range), [:], isIdentity: isIdentity)
        let isOperand = ![.prefix, .infix, .postfix, .between, .membership].contains(alias.kind)
        all += isOperand ? inner : ["("] + inner + [")"]
      } else if let column = references[index], let source = names.source(of: column) {
        let identity = "\(SQLText.marker)\(source.nameToken).\(column.name)"
        all.append(isIdentity ? identity : tree.text.source(of: Range(column.range)))
        index = column.token
      } else if isIdentity, tokens[index].isName {
        all.append(names.folded(index))
      } else {
        all.append(
          parameterNumbers[index].map { "?\($0)" } ?? tree.text.source(of: index..<index + 1))
      }
    }
    return all
  }
}
