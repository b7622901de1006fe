// Rewrites the forms for which SQLite 3.40 gives a wrong result, and later versions give the right one.
//
// Each rule keeps the meaning of the statement. See docs/design/sql.md for how the forms were found.

extension StatementRewriter {
  func avoidDefects(in select: Select) {
    keepConditionsInTheirJoins(of: select)
    storeOptionalSubqueries(of: select)
    for condition in [select.condition, select.having] + select.sources.map(\.condition) {
      condition?.operands(of: "and").forEach(preventSubstitution)
    }
    for expression in select.expressions {
      expression.forEach { part in
        moveFilterIntoArgument(of: part)
        keepEmptyConcatenation(part)
        applyOffsetAfterDistinct(in: part)
      }
    }
    keepAggregation(of: select)
  }

  /// SQLite applies a constant `ON` condition to the whole result, and so drops the rows that a later `RIGHT` or
  /// `FULL` join adds. A condition on one subquery can become constant when that subquery is merged.
  private func keepConditionsInTheirJoins(of select: Select) {
    guard select.hasIrregularJoin else { return }
    for condition in select.sources.dropLast().compactMap(\.condition) {
      let constants = condition.operands(of: "and").filter { term in
        let read = (sources(of: term) ?? []).filter { $0.select === select }
        return read.allSatisfy { $0 === read[0] && names.stream(of: $0) == nil }
      }
      for term in condition.contains(where: isDiscarded) ? [condition] : constants {
        edits.wrap(term.range, "CASE WHEN \(RewriteFunctions.sequence)() THEN", "END")
      }
    }
  }

  /// If SQLite merges a subquery into the optional side of an outer join, a result that does not depend on the
  /// subquery's rows stays NULL after the first row without a match, or is not NULL for such a row.
  private func storeOptionalSubqueries(of select: Select) {
    var pending = select.sources.filter { $0.isOptional || select.hasIrregularJoin }
    var visited: Set<ObjectIdentifier> = []
    while let source = pending.popLast() {
      guard let query = names.subquery(of: source)?.query, query.selects.count == 1,
        visited.insert(ObjectIdentifier(query)).inserted
      else { continue }
      let inner = query.selects[0]
      let isAffected = inner.results.compactMap(\.expression).contains { result in
        result.contains { $0.query != nil || (names.source(of: $0)?.select ?? inner) !== inner }
      }
      if isAffected {
        materialized.insert(ObjectIdentifier(query))
      } else {
        pending += inner.sources
      }
    }
  }

  /// After `x = 2`, SQLite replaces a computed column `x` with 2 in the other conditions, even if `x` is 2.0.
  private func preventSubstitution(by term: Expression) {
    guard term.isEquality, let column = term.children.first(where: { !isConstant($0) }),
      column.withoutParentheses.kind == .column, names.origin(of: column).expression != nil,
      term.children.contains(where: { isConstant($0) && !kinds[$0].isText })
    else { return }
    edits.wrap(term.range, "+(", ")")
  }

  /// SQLite ignores the `FILTER` of `min` and `max` over a frame whose start moves.
  private func moveFilterIntoArgument(of call: Expression) {
    guard call.window != nil, call.name == "min" || call.name == "max", let filter = call.filter,
      let argument = call.children.first
    else { return }
    // `CASE` has the first collation that occurs in it, which must not be that of the filter.
    let collation = isRepeatable(argument) ? "WHEN 0 THEN \(edits.render(argument.range)) " : ""
    edits.wrap(
      argument.range, "CASE \(collation)WHEN (\(edits.render(filter.range))) COLLATE BINARY THEN",
      "END")
    edits.replace((filter.range.lowerBound - 3)...(filter.range.upperBound + 1), with: "")
  }

  /// As a window function, SQLite's `group_concat` returns NULL instead of empty text.
  private func keepEmptyConcatenation(_ call: Expression) {
    guard call.window != nil, call.name == "group_concat", isRepeatable(call),
      let value = call.children.first, let last = call.children.last
    else { return }
    let window = edits.render((last.range.upperBound + 2)...call.range.upperBound)
    edits.wrap(
      call.range, "coalesce(",
      ", CASE WHEN count(\(edits.render(value.range))) \(window) THEN '' END)", isInnermost: true)
  }

  /// A scalar subquery with `DISTINCT` returns a row that its `OFFSET` skips, if no other row follows.
  private func applyOffsetAfterDistinct(in expression: Expression) {
    guard expression.kind == .subquery, let query = expression.query, query.limits.count == 2,
      query.selects.contains(where: \.isDistinct)
    else { return }
    edits.wrap(expression.range, "(SELECT * FROM", ")", isInnermost: true)
  }

  /// If SQLite discards the only aggregate of a statement, it returns a row for each record.
  private func keepAggregation(of select: Select) {
    guard select.groupTerms.isEmpty,
      let result = select.results.compactMap(\.expression).first(where: { result in
        result.contains { isDiscarded($0) && $0.contains(where: \.isAggregate) }
      })
    else { return }
    edits.wrap(result.range, "CASE WHEN count(*) >= 0 THEN", "END")
    hasAddedAggregate = true
  }

  /// Whether SQLite's parser replaces the expression with a constant, as it does with `x AND 0` and `x IN ()`. The
  /// fields in `x` are then not declared, so a rule must not prevent the replacement.
  private func isDiscarded(_ expression: Expression) -> Bool {
    if expression.kind == .membership {
      return expression.query == nil && expression.children.count == 1
    }
    return expression.kind == .infix && expression.name == "and"
      && expression.children.map(\.withoutParentheses).contains {
        $0.kind == .literal && $0.name == "0"
      }
  }
}
