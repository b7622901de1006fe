// Checks that running a statement once for each source record means what the statement says.
import Wire

/// Follows the source's rows through `FROM` subqueries and common table expressions to the result. Each `SELECT` on the
/// way must treat every source record independently of the others.
struct SourceUse {
  private let source: String
  private let text: SQLText
  /// The innermost open parenthesis around each token, or -1.
  private var enclosing: [Int] = []
  /// The tokens that put the source's rows into a `FROM` clause: a name, or the parenthesis of a subquery.
  private var references: [Int] = []
  /// The `SELECT` keyword of a subquery that reads the source and is part of an expression.
  private var expressionSubquery: Int?

  private var outline: StatementOutline { text.outline }
  private var scopes: Set<Int> { Set(references.compactMap { outline.contexts[$0].scope }) }

  init(of source: String, in text: SQLText) {
    self.source = source
    self.text = text
    var open: [Int] = []
    var selects: [Int: Int] = [:]
    for (index, token) in text.tokens.enumerated() {
      if token.syntax == ")" { _ = open.popLast() }
      enclosing.append(open.last ?? -1)
      if token.syntax == "(" { open.append(index) }
      // The outline numbers its scopes in this order.
      if token.syntax == "select" { selects[selects.count] = index }
    }
    let tables = outline.indices(with: .table)
    var pending = tables.filter { text.tokens[$0].text == source }
    let tablesByName = Dictionary(grouping: tables) { text.tokens[$0].text.asciiLowercased }
    var visited = Set<Int>()
    while let reference = pending.popLast() {
      references.append(reference)
      guard let select = outline.contexts[reference].scope.flatMap({ selects[$0] }),
        case let parenthesis = enclosing[select], parenthesis >= 0,
        visited.insert(parenthesis).inserted
      else { continue }
      let context = outline.contexts[parenthesis]
      if context.clause == .with, context.isTopLevel {
        pending += tablesByName[commonTableName(before: parenthesis)] ?? []
      } else if context.clause == .from, context.isTopLevel,
        ["from", "join", ",", "("].contains(outline.syntax(at: parenthesis - 1))
      {
        pending.append(parenthesis)
      } else {
        expressionSubquery = select
      }
    }
    references.sort()
  }

  /// Whether the statement groups or aggregates source records.
  var aggregates: Bool {
    let scopes = scopes
    return text.tokens.indices.contains {
      outline.contexts[$0].scope.map(scopes.contains) == true
        && (text.tokens[$0].syntax == "group" || outline.isAggregateCall($0))
    }
  }

  func check(allowsAggregates: Bool) throws(SQLError) {
    var referenceOfScope: [Int: Int] = [:]
    var repeated = expressionSubquery
    for reference in references {
      guard let scope = outline.contexts[reference].scope else { continue }
      if referenceOfScope.updateValue(reference, forKey: scope) != nil { repeated = reference }
    }
    if let repeated {
      throw text.error(
        "The statement sees one record of the source \(source) at a time, so it cannot join or "
          + "search that stream here. Give the other records a name in `join`, as in "
          + "{\"other\":{\"stream\":\"\(HistoryName.stream(of: source))\",\"latest\":true}}.",
        at: repeated)
    }
    // The parentheses whose compound operators, ORDER BY and LIMIT apply to source records.
    var levels = Set<Int>()
    for (index, token) in text.tokens.enumerated() where token.syntax == "select" {
      let scope = outline.contexts[min(index + 1, text.tokens.count - 1)].scope
      if scope.flatMap({ referenceOfScope[$0] }) != nil { levels.insert(enclosing[index]) }
    }
    for index in text.tokens.indices {
      let reference = outline.contexts[index].scope.flatMap { referenceOfScope[$0] }
      var problem = reference.flatMap { joinProblem(at: index, reference: $0) }
      if !allowsAggregates {
        if reference != nil { problem = problem ?? groupingProblem(at: index) }
        if levels.contains(enclosing[index]) { problem = problem ?? orderingProblem(at: index) }
      }
      if let problem { throw text.error(problem, at: index) }
    }
  }

  private func joinProblem(at index: Int, reference: Int) -> String? {
    let syntax = text.tokens[index].syntax
    guard outline.contexts[index].clause == .from, outline.contexts[index].role == .other,
      ["right", "full"].contains(syntax) || (syntax == "left" && index < reference),
      ["join", "outer"].contains(outline.syntax(at: index + 1))
    else { return nil }
    return "This \(syntax.uppercased()) JOIN can produce rows without a record of the source "
      + "\(source). Put \(source) first, and use JOIN or LEFT JOIN."
  }

  private func groupingProblem(at index: Int) -> String? {
    let syntax = text.tokens[index].syntax
    let construct: String
    if outline.isAggregateCall(index) {
      construct = "\(text.tokens[index].text.asciiLowercased)()"
    } else if syntax == "group" {
      construct = "GROUP BY"
    } else if syntax == "distinct", outline.syntax(at: index - 1) == "select" {
      construct = "DISTINCT"
    } else {
      return nil
    }
    return
      "A query without a window sees one record at a time, so it cannot use \(construct) across "
      + "records. Create a view for running totals, or add a `window`. To aggregate within one "
      + "record, use a subquery: (SELECT sum(value) FROM json_each(items))."
  }

  private func orderingProblem(at index: Int) -> String? {
    switch text.tokens[index].syntax {
    case "order", "limit":
      "A query without a window sees one record at a time, so ORDER BY and LIMIT cannot apply "
        + "across records. Remove them, or add a `window`."
    case "union" where outline.syntax(at: index + 1) != "all", "except", "intersect":
      "A query without a window sees one record at a time, so "
        + "\(text.tokens[index].text.uppercased()) cannot remove duplicates across records. Use "
        + "UNION ALL or EXISTS, or add a `window`."
    default: nil
    }
  }

  /// Returns the lowercase name in `name(columns) AS NOT MATERIALIZED (`.
  private func commonTableName(before parenthesis: Int) -> String {
    var index = parenthesis - 1
    while index > 0, text.tokens[index].syntax != "as" { index -= 1 }
    index = (outline.openingParentheses[index - 1] ?? index) - 1
    return index < 0 ? "" : text.tokens[index].text.asciiLowercased
  }
}
