// Writes the expressions of a `SELECT` in terms of the items of its block.
import Wire

extension SelectScope {
  /// Starts a subquery that stays in place. The plus keeps `AggregatePlan` from removing its parentheses.
  static let localSubqueryStart = "+("

  static func operand(_ sql: String) -> String { StageText.isColumn(sql) ? sql : "(\(sql))" }

  /// Adds to the block the joins that the expression's subqueries need.
  func sql(_ expression: Expression) throws(SQLError) -> String {
    if let known = replacements[ObjectIdentifier(expression)] { return known }
    if let field = try groupField(for: expression) { return field }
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
  private func selects(in query: Query) -> [Select] {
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

  private func localSubquery(_ expression: Expression, _ query: Query) throws(SQLError) -> String {
    guard joining == nil else {
      throw planner.refusal("this subquery in the condition of a LEFT JOIN", at: expression.token)
    }
    planner.needsStages = true
    let inner = selects(in: query)
    var parts = expression.children
    for value in inner.flatMap(\.expressions) {
      value.forEach { part in
        let owner = names.source(of: part)?.select
        if readsClock(part) || owner != nil && !inner.contains(where: { $0 === owner }) {
          parts.append(part)
        }
      }
    }
    return "\(Self.localSubqueryStart)\(try text(of: expression, replacing: parts)))"
  }

  // MARK: The clock

  /// Whether the expression itself, and not one of its parts, reads the clock or calls `random()`.
  func readsClock(_ expression: Expression) -> Bool {
    (expression.kind == .call || expression.kind == .literal)
      && planner.syntax.text.nondeterminism(at: expression.token, in: "") != nil
  }

  /// Returns the calls of `now()` that the expression adds or subtracts, with their signs.
  private func clockTerms(of expression: Expression) -> [(call: Expression, sign: Int64)] {
    let children = expression.children
    switch (expression.kind, expression.name) {
    case (.call, "now"): return [(expression, 1)]
    case (.call, "ms") where children.count == 1 && readsClock(expression): return [(expression, 1)]
    case (.group, _), (.infix, "+"), (.call, "ms"), (.call, "iso"):
      return (expression.kind == .call ? children.prefix(1) : children[...]).flatMap(clockTerms)
    case (.infix, "-"):
      return clockTerms(of: children[0]) + clockTerms(of: children[1]).map { ($0.call, -$0.sign) }
    default: return []
    }
  }

  /// Makes a comparison with `now()` read the time that is stored with the compared row. See `InputGate`.
  private func watchClock(in comparison: Expression) throws(SQLError) {
    guard comparison.isInequality || comparison.kind == .between else { return }
    let operands = comparison.children
    let terms = operands.map(clockTerms)
    let calls = terms.joined().map { ObjectIdentifier($0.call) }
    guard let first = calls.first, replacements[first] == nil else { return }
    planner.needsStages = true
    for call in calls { replacements[call] = "0" }
    let compared = try operands.map(sql).joined(separator: ", ")
    let aliases = StageText.aliases(in: compared)
    // The stored time of a missing row is NULL, so the compared value must be NULL too.
    let isStrict = SQLToken.all(in: Array(compared.utf8)).allSatisfy {
      $0.kind != .word || aliases.contains($0.text) || ["ms", "iso", "_time"].contains($0.syntax)
        || $0.syntax == "unixepoch"
    }
    let items = block.items + (joining.map { [$0] } ?? [])
    guard aliases.count == 1, let item = items.first(where: { aliases.contains($0.alias) }),
      item.relation != nil, item.outerConditions == nil || isStrict
    else {
      throw planner.refusal(
        "a comparison of now() with anything but the values of one row", at: comparison.token)
    }
    for call in calls { replacements[call] = InputGate.clock(of: item.alias) }
    let slopes = terms.map { $0.reduce(0) { $0 + $1.sign } }
    for index in operands.indices.dropFirst() where slopes[index] != slopes[0] {
      guard abs(slopes[0] - slopes[index]) == 1 else {
        throw planner.refusal("a multiple of now()", at: comparison.token)
      }
      let sides = try [operands[0], operands[index]].map(sql)
      item.clockGaps.append(
        .init(sql: "ms(\(sides[0])) - ms(\(sides[1]))", grows: slopes[0] > slopes[index]))
    }
  }
}
