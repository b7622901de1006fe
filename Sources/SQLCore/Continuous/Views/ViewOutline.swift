// Splits a view's statement into its clauses, and rejects the constructs that no view can maintain.
import CSQLite
import Wire

struct ViewOutline {
  /// The statement as SQLite compiled it, with internal names. All indices refer to its tokens.
  let text: SQLText
  /// The items of the result list, with their aliases.
  private(set) var results: [Range<Int>] = []
  /// The clauses without their keywords. An absent one is empty.
  private(set) var from = 0..<0
  private(set) var condition = 0..<0
  private(set) var having = 0..<0
  private(set) var groupTerms: [Range<Int>] = []
  private let original: SQLText

  var tokens: [SQLToken] { text.tokens }
  private var outline: StatementOutline { text.outline }

  init(_ statement: ContinuousStatement) throws(SQLError) {
    original = statement.compiled.text
    text = SQLText(String(decoding: original.rewritten, as: UTF8.self), in: .statement)
    // These come first, because their advice is more specific than that about the subquery that follows them.
    for index in tokens.indices
    where ["union", "except", "intersect"].contains(tokens[index].syntax) {
      throw error(
        "A view cannot use \(tokens[index].text.uppercased()). Create one view for each SELECT, "
          + "and combine them in the statement that reads them.", at: index)
    }
    for index in tokens.indices {
      if let problem = problem(at: index) { throw error(problem, at: index) }
    }
    try statement.checkSourceUse(allowsAggregates: true)
    split()
    guard !groupTerms.isEmpty || tokens.indices.contains(where: outline.isAggregateCall) else {
      throw error(
        "A view needs an aggregate or GROUP BY. For the current value of every key, end the "
          + "statement with GROUP BY _key. To transform each record, create a query.", at: 0)
    }
    guard !groupTerms.isEmpty || statement.definition.keepMilliseconds == nil else {
      throw SQLError(
        .invalid,
        "`keep` drops groups, so it needs GROUP BY. For recent totals, group by tumble(_time, "
          + "'1h')."
      )
    }
  }

  /// Whether the statement reads one stream, has no aggregate, and groups by `_key`.
  var showsCurrentValues: Bool {
    guard groupTerms.count == 1, let last = groupTerms[0].last else { return false }
    return tokens[last].isName && tokens[last].text == "_key"
      && outline.startOfName(last) == groupTerms[0].lowerBound
      && outline.scopes[0].tables.count == 1 && !outline.scopes[0].hasOtherSources
      && !tokens.indices.contains(where: outline.isAggregateCall)
  }

  /// Returns an error whose position refers to the user's text.
  func error(_ message: String, at index: Int) -> SQLError {
    original.error(
      SQLText.restoringNames(in: message),
      at: original.token(atRewrittenOffset: tokens[index].range.lowerBound))
  }

  private func problem(at index: Int) -> String? {
    let whenReading = "in the statement that reads the view"
    switch tokens[index].syntax {
    case "with" where index == 0, "select" where index > 0, "values":
      return
        "A view cannot contain a subquery or WITH. Use a `latest` join or json_each() in FROM, "
        + "or prepare the records with a query."
    case "order", "limit":
      return
        "A view keeps all of its rows, so it cannot use ORDER BY or LIMIT. Use them \(whenReading)."
    case "distinct" where index == 1:
      return "A view cannot use SELECT DISTINCT. List the columns in GROUP BY instead."
    case "over" where outline.syntax(at: index - 1) == ")" && startsWindow(index + 1),
      "window" where outline.syntax(at: index + 2) == "as" && outline.syntax(at: index + 3) == "(":
      return
        "A view cannot use window functions. Use them \(whenReading), or in a query with a "
        + "`window`."
    case "collate" where [.result, .groupBy, .having].contains(outline.contexts[index].clause):
      return "A view can use COLLATE only in WHERE and ON. To ignore case, use lower()."
    default: return nil
    }
  }

  private func startsWindow(_ index: Int) -> Bool {
    index < tokens.count
      && (tokens[index].syntax == "(" || (tokens[index].isName && tokens[index].syntax != "from"))
  }

  private mutating func split() {
    let end = tokens.firstIndex { $0.syntax == ";" } ?? tokens.count
    var clause = "select"
    var start = outline.syntax(at: 1) == "all" ? 2 : 1
    var index = start
    while index <= end {
      let syntax = index == end ? "" : tokens[index].syntax
      let startsClause =
        ["where", "group", "having"].contains(syntax)
        || (syntax == "from" && outline.syntax(at: index - 1) != "distinct")
      if index == end || startsClause || (syntax == "," && clause != "from") {
        switch clause {
        case "select": results.append(start..<index)
        case "from": from = start..<index
        case "where": condition = start..<index
        case "group": groupTerms.append(start..<index)
        default: having = start..<index
        }
        if startsClause { clause = syntax }
        start = index + (syntax == "group" ? 2 : 1)
      }
      index = (outline.closingParentheses[index] ?? index) + 1
    }
  }
}
