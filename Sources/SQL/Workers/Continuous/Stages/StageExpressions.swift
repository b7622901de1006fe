// Writes the expressions of a `SELECT` in terms of the items of its block.
import Wire

extension SelectScope {
  /// Starts a subquery that stays in place. The plus keeps `AggregatePlan` from removing its parentheses.
  static let localSubqueryStart = "+("

  static func operand(_ sql: String) -> String { StageText.isColumn(sql) ? sql : "(\(sql))" }

  /// Adds to the block the joins that the expression's subqueries need.
  func sql(_ expression: Expression) throws(SQLError) -> String {
    if let field = try groupField(for: expression) { return field }
    if let known = replacements[ObjectIdentifier(expression)] { return known }
    if expression.kind == .collate, expression.clause == .result {
      throw planner.refusal("COLLATE in a result, unlike lower(),", at: expression.token)
    }
    if expression.window != nil {
      throw planner.refusal(
        expression.name == "row_number"
          ? "row_number() without a condition such as WHERE rn <= 3 in the SELECT around it"
          : "the window function \(expression.name)()", at: expression.token)
    }
    if readsClock(expression) {
      throw planner.refusal(
        "this use of the clock or of random(), unlike a comparison such as at > now() - ms('7d'),",
        at: expression.token)
    }
    if expression.kind == .postfix, expression.name == "in" {
      throw planner.refusal("IN without parentheses", at: expression.token)
    }
    if expression.kind == .column { return try column(expression) }
    if expression.kind == .group { return Self.operand(try sql(expression.children[0])) }
    guard let query = expression.query else {
      try watchClock(in: expression)
      try watchThreshold(in: expression)
      return try text(of: expression, replacing: expression.parts)
    }
    let text =
      try readsStream(query) ? "(\(join(expression, query)))" : localSubquery(expression, query)
    replacements[ObjectIdentifier(expression)] = text
    return text
  }

  private func column(_ column: Expression) throws(SQLError) -> String {
    guard let source = names.source(of: column) else {
      guard !column.isQualified, let value = names.result(named: column.name, in: select),
        column.clause != .result
      else { throw planner.refusal("this name", at: column.token) }
      return Self.operand(try sql(value))
    }
    let scope = sequence(first: self, next: \.outer).first { $0.select === source.select }
    if let scope, scope !== self { return try scope.sql(column) }
    let name = SQLText.restoringNames(in: tokens[column.token].text)
    if groups == nil, !column.isQualified, let merged = mergedColumn(named: name) { return merged }
    guard groups == nil, let all = columns[ObjectIdentifier(source)],
      let text = planner.column(named: name, in: all)
    else {
      let construct = groups == nil ? "here" : "outside GROUP BY and aggregates"
      throw planner.refusal("\(name) \(construct)", at: column.token)
    }
    return Self.operand(text)
  }

  /// Returns the expression's tokens, with the planned text in place of some of its parts.
  private func text(of expression: Expression, replacing parts: [Expression]) throws(SQLError)
    -> String
  {
    let starts = Dictionary(parts.map { ($0.range.lowerBound, $0) }) { first, _ in first }
    let compares = expression.isComparison || [.between, .membership].contains(expression.kind)
    let convertsOperands = compares && parts.contains { planner.type(of: $0).affinity != nil }
    var (text, index) = ("", expression.range.lowerBound)
    while index <= expression.range.upperBound {
      let isCall =
        [.call, .cast].contains(expression.kind) && index == expression.range.lowerBound + 1
      let isTight = isCall || text.isEmpty || text.hasSuffix("(")
      if !isTight, ![")", ","].contains(tokens[index].syntax) { text += " " }
      if let part = starts[index] {
        // A value that a stage has computed is now a field, which only the plus lets SQLite convert.
        let isStored = [.column, .subquery].contains(part.withoutParentheses.kind)
        let needsPlus = convertsOperands && isStored && planner.type(of: part).isComputed
        text += (needsPlus ? "+" : "") + (try sql(part))
        index = part.range.upperBound + 1
        continue
      }
      text +=
        tokens[index].kind == .parameter
        ? ":" + planner.parameter(at: index).name
        : SQLText.restoringNames(in: planner.syntax.text.source(of: index..<index + 1))
      index += 1
    }
    return text
  }

  /// The `SELECT`s of a query and of all queries within it.
  func selects(in query: Query) -> [Select] {
    planner.syntax.tree.selects.filter {
      query.range.contains($0.query.range.lowerBound)
        && query.range.contains($0.query.range.upperBound)
    }
  }

  /// False for a subquery over `json_each` or constants, whose result depends only on the current row.
  func readsStream(_ query: Query) -> Bool {
    selects(in: query).flatMap(\.sources).contains {
      if case .named = $0.kind { true } else { false }
    }
  }

  /// Returns the columns of enclosing queries that a query names, and its uses of the clock.
  func outerParts(of query: Query) -> [Expression] {
    let inner = selects(in: query)
    var parts: [Expression] = []
    for value in inner.flatMap(\.expressions) {
      value.forEach { part in
        let owner = names.source(of: part)?.select
        if readsClock(part) || owner != nil && !inner.contains(where: { $0 === owner }) {
          parts.append(part)
        }
      }
    }
    return parts
  }

  private func localSubquery(_ expression: Expression, _ query: Query) throws(SQLError) -> String {
    guard joining == nil else {
      throw planner.refusal("this subquery in the condition of a LEFT JOIN", at: expression.token)
    }
    planner.needsStages = true
    let parts = expression.children + outerParts(of: query)
    return "\(Self.localSubqueryStart)\(try text(of: expression, replacing: parts)))"
  }
}
