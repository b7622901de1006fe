// Splits a view's statement into its clauses, and rejects the constructs that no view can maintain.
import CSQLite
import Wire

/// The outline builds on `StatementOutline`, because a stored view must open even if SQLite accepts syntax in it that
/// `SyntaxParser` does not.
struct ViewOutline {
  struct SortTerm {
    var expression: Range<Int>
    var isDescending: Bool
    var hasNullsFirst: Bool
  }

  /// The statement as SQLite compiled it, with internal names. All indices refer to its tokens.
  let text: SQLText
  /// The items of the result list, with their aliases.
  private(set) var results: [Range<Int>] = []
  /// The clauses without their keywords. An absent one is empty.
  private(set) var from = 0..<0
  private(set) var condition = 0..<0
  private(set) var having = 0..<0
  private(set) var groupTerms: [Range<Int>] = []
  private(set) var order: [SortTerm] = []
  private(set) var limit = 0..<0
  /// One for each of `results`, unless a `*` stands for several tables.
  let columns: [RowEncoder.Column]
  private let original: SQLText

  var tokens: [SQLToken] { text.tokens }
  private var outline: StatementOutline { text.outline }

  init(_ statement: ContinuousStatement) throws(SQLError) {
    original = statement.compiled.text
    columns = RowEncoder(statement.compiled).columns
    text = SQLText(String(decoding: original.rewritten, as: UTF8.self), in: .statement)
    for index in tokens.indices {
      // The planner leaves only the subqueries that depend on nothing but the current row.
      if statement.stage == nil, needsStages(at: index) {
        throw error("This part of the statement cannot be kept up to date in one stage.", at: index)
      }
      if tokens[index].syntax == "collate",
        [.result, .groupBy, .having].contains(outline.contexts[index].clause)
      {
        throw error(
          "A view can use COLLATE only in WHERE and ON. To ignore case, use lower().", at: index)
      }
    }
    split()
    guard statement.kind == .view, !statement.isOverTables else { return }
    try statement.checkSourceUse(allowsAggregates: true)
    guard aggregates || !order.isEmpty else {
      throw error(
        "A view needs an aggregate or GROUP BY. For the current value of every key, end the "
          + "statement with GROUP BY _key, or list the inputs in `tables`. To transform each "
          + "record, create a query.", at: 0)
    }
    guard !groupTerms.isEmpty || statement.definition.keepMilliseconds == nil else {
      throw SQLError(
        .invalid,
        "`keep` drops groups, so it needs GROUP BY. For recent totals, group by tumble(_time, "
          + "'1h')."
      )
    }
  }

  var aggregates: Bool {
    !groupTerms.isEmpty || hasAggregateCall
  }

  private var hasAggregateCall: Bool {
    tokens.indices.contains { outline.contexts[$0].scope == 0 && outline.isAggregateCall($0) }
  }

  /// Returns the position of the result that a term of `ORDER BY` numbers, names or repeats.
  func result(sortedBy term: SortTerm) -> Int? {
    func words(_ range: Range<Int>) -> [String] {
      tokens[range].map { $0.isName ? $0.text.asciiLowercased : $0.text }
    }
    let (wanted, first) = (words(term.expression), tokens[term.expression.lowerBound])
    if wanted.count == 1, first.kind == .number {
      return Int(first.text).flatMap { number in
        columns.indices.contains(number - 1) && !columns[..<number].contains(where: \.isStar)
          ? number - 1 : nil
      }
    }
    if wanted.count == 1, first.isName,
      let named = columns.firstIndex(where: { $0.name == SQLText.restoringNames(in: first.text) })
    {
      return named
    }
    guard columns.count == results.count else { return nil }
    return results.indices.first { index in
      let all = words(results[index])
      let alias = SQLText.restoringNames(in: tokens[results[index].upperBound - 1].text)
      return all == wanted
        || alias == columns[index].name
          && [wanted, wanted + ["as"]].contains(Array(all.dropLast()))
    }
  }

  /// Returns the text of the tokens with numbered parameters, so that it can be moved or repeated.
  func sql(_ range: Range<Int>) -> String {
    let numbers = StatementParameters.numbers(in: tokens)
    return range.map { index in
      numbers[index].map { "?\($0)" } ?? text.source(of: index..<index + 1)
    }.joined(separator: " ")
  }

  /// Whether the statement reads one stream, has no aggregate, and groups by `_key`.
  var showsCurrentValues: Bool {
    guard groupTerms.count == 1, let last = groupTerms[0].last else { return false }
    return tokens[last].isName && tokens[last].text == "_key"
      && outline.startOfName(last) == groupTerms[0].lowerBound
      && outline.scopes[0].tables.count == 1 && !outline.scopes[0].hasOtherSources
      && !hasAggregateCall
  }

  /// Returns an error whose position refers to the user's text.
  func error(_ message: String, at index: Int) -> SQLError {
    original.error(
      SQLText.restoringNames(in: message),
      at: original.token(atRewrittenOffset: tokens[index].range.lowerBound))
  }

  private func needsStages(at index: Int) -> Bool {
    switch tokens[index].syntax {
    case "union", "except", "intersect", "values": true
    case "with": index == 0
    case "select": index > 0
    case "distinct": index == 1
    case "over": outline.syntax(at: index - 1) == ")" && startsWindow(index + 1)
    case "window": outline.syntax(at: index + 2) == "as" && outline.syntax(at: index + 3) == "("
    default: false
    }
  }

  private func startsWindow(_ index: Int) -> Bool {
    index < tokens.count
      && (tokens[index].syntax == "(" || (tokens[index].isName && tokens[index].syntax != "from"))
  }

  private func sortTerm(_ range: Range<Int>) -> SortTerm {
    let words = tokens[range].map { $0.kind == .string ? "" : $0.text.asciiLowercased }
    let nulls = words.count > 2 && words[words.count - 2] == "nulls" ? 2 : 0
    let direction = words.count - nulls > 1 ? tokens[range.upperBound - nulls - 1].syntax : ""
    return SortTerm(
      expression: range.dropLast(nulls + (["asc", "desc"].contains(direction) ? 1 : 0)),
      isDescending: direction == "desc",
      hasNullsFirst: nulls > 0 ? words.last == "first" : direction != "desc")
  }

  private mutating func split() {
    let end = tokens.firstIndex { $0.syntax == ";" } ?? tokens.count
    let start = outline.syntax(at: 1) == "all" ? 2 : 1
    let clauses = outline.split(start..<end) { index in
      ["where", "group", "having", "order", "limit"].contains(tokens[index].syntax)
        || (tokens[index].syntax == "from" && outline.syntax(at: index - 1) != "distinct")
    }
    results = outline.items(in: clauses[0])
    for clause in clauses.dropFirst() {
      switch tokens[clause.lowerBound - 1].syntax {
      case "from": from = clause
      case "where": condition = clause
      case "group": groupTerms = outline.items(in: clause.dropFirst())
      case "order": order = outline.items(in: clause.dropFirst()).map(sortTerm)
      case "limit": limit = clause
      default: having = clause
      }
    }
  }
}
