// Replaces a subquery in an expression with a join to a stage that has at most one row for each outer row.
import Wire

extension SelectScope {
  /// A subquery without its references to the enclosing `SELECT`.
  private struct Subquery {
    var block: Block
    /// The columns that must equal values of the outer row.
    var keys: [(name: String, value: String)] = []
    /// The conditions that name only the outer row.
    var guards: [String] = []

    var isCorrelated: Bool { !keys.isEmpty || !guards.isEmpty }
  }

  /// Turns `EXISTS` and `IN` into inner joins, which is possible where only their truth matters.
  /// - Returns: False for any other condition.
  func joinRequired(_ condition: Expression) throws(SQLError) -> Bool {
    guard let query = condition.query, readsStream(query), condition.kind != .subquery,
      !isNegated(condition)
    else { return false }
    var subquery = try rows(of: query, in: condition)
    if condition.kind == .membership { try match(condition, in: &subquery) }
    _ = try join(distinctKeys(of: subquery), isOptional: false)
    return true
  }

  /// Returns the value of a subquery, `EXISTS` or `IN`.
  func join(_ expression: Expression, _ query: Query) throws(SQLError) -> String {
    guard expression.kind != .subquery else { return try scalar(query, at: expression.token) }
    var subquery = try rows(of: query, in: expression)
    guard expression.kind == .membership else {
      guard subquery.isCorrelated else { return try summary(of: subquery, "count(*) > 0") }
      return try join(distinctKeys(of: subquery), isOptional: true).alias + "._key IS NOT NULL"
    }
    guard expression.children[0].withoutParentheses.kind != .row else {
      throw planner.refusal("this IN with several values", at: expression.token)
    }
    let correlation = subquery.keys
    try match(expression, in: &subquery)
    let values = try join(distinctKeys(of: subquery), isOptional: true)
    guard let relation = values.relation, let (name, subject) = subquery.keys.last else {
      preconditionFailure("IN has no value to compare")
    }
    // The summary is NULL if the subquery has no rows, and otherwise tells whether one of them is NULL.
    let reader = try planner.newItem(relation)
    let all = Subquery(block: Block(), keys: correlation, guards: subquery.guards)
    (all.block.items, all.block.columns) = ([reader], planner.columns(of: reader))
    let value = planner.column(named: name, in: all.block.columns) ?? "NULL"
    let hasNull = try summary(of: all, "max(\(value) IS NULL)")
    return (isNegated(expression) ? "NOT " : "")
      + "CASE WHEN \(values.alias)._key IS NOT NULL THEN 1 WHEN \(hasNull) IS NULL THEN 0 "
      + "WHEN \(hasNull) OR \(subject) IS NULL THEN NULL ELSE 0 END"
  }

  private func isNegated(_ expression: Expression) -> Bool {
    expression.kind == .membership && tokens[expression.token - 1].syntax == "not"
  }

  private func scalar(_ query: Query, at token: Int) throws(SQLError) -> String {
    let (first, isTotal) = (query.selects[0], query.isTotal)
    let countsRows = planner.isExact && query.canHaveSeveralRows
    let block = try planner.block(
      of: query, outer: self, rowsMax: isTotal || countsRows ? nil : 1, ignoresOrder: isTotal)
    guard !block.hasStar, block.columns.count(where: { $0.role == .result }) == 1 else {
      throw planner.refusal("a subquery with several values", at: token)
    }
    let (name, hasOneRow) = (block.columns[0].name, isTotal && first.having == nil)
    var subquery = try decorrelate(block, at: token)
    if countsRows {
      subquery.block = try planner.flat(block)
      return try onlyValue(name, of: subquery)
    }
    let item = try join(subquery, isOptional: !hasOneRow || subquery.isCorrelated)
    let value = planner.column(named: name, in: planner.columns(of: item)) ?? "NULL"
    guard isTotal, subquery.isCorrelated else { return value }
    guard hasOneRow, !block.isPlain, let result = first.results[0].expression else {
      throw planner.refusal("this correlated subquery", at: token)
    }
    // An aggregate has a value even if no row matches.
    let empty = SelectScope(first, outer: self, planner)
    result.forEach { part in
      guard part.isAggregate else { return }
      empty.replacements[ObjectIdentifier(part)] =
        ["count": "0", "total": "0.0"][part.name] ?? "NULL"
    }
    let fallback = try empty.sql(result)
    return fallback == "NULL"
      ? value : "CASE WHEN \(item.alias)._key IS NULL THEN \(fallback) ELSE \(value) END"
  }

  /// Returns a column of a plain block. Only an outer row that meets several of its rows raises an error.
  private func onlyValue(_ name: String, of subquery: Subquery) throws(SQLError) -> String {
    let (block, keys) = (subquery.block, subquery.keys.map(\.name))
    var value = block.columns.first { $0.name == name } ?? block.columns[0]
    let count = planner.newName("count")
    value.sql = "first(\(value.sql))"
    block.columns.removeAll { !keys.contains($0.name) }
    block.terms = block.columns.map(\.sql)
    block.columns += [value, .init(name: count, sql: "count(*)", role: .hidden)]
    let columns = planner.columns(of: try join(subquery, isOptional: subquery.isCorrelated))
    let arguments = [name, count].map { planner.column(named: $0, in: columns) ?? "NULL" }
    return "only_row(\(arguments.joined(separator: ", ")))"
  }

  /// Returns the rows of `EXISTS` or `IN` as a plain block.
  private func rows(of query: Query, in expression: Expression) throws(SQLError) -> Subquery {
    let block = try planner.block(of: query, outer: self, ignoresOrder: expression.kind == .exists)
    let isTotal = block.terms?.isEmpty == true
    var subquery = try decorrelate(block, at: expression.token)
    guard !isTotal || !subquery.isCorrelated else {
      throw planner.refusal("EXISTS or IN over a correlated aggregate", at: expression.token)
    }
    subquery.block = try planner.flat(block)
    return subquery
  }

  /// Adds the comparison of `IN` to the keys.
  private func match(_ membership: Expression, in subquery: inout Subquery) throws(SQLError) {
    let subject = membership.children[0].withoutParentheses
    let values = subject.kind == .row ? subject.children : [subject]
    let results = subquery.block.columns.filter { $0.role == .result }
    guard results.count == values.count, !subquery.block.hasStar,
      !subject.contains(where: { $0.kind == .collate })
    else { throw planner.refusal("this IN", at: membership.token) }
    for (result, value) in zip(results, values) {
      let outer = Block.Column(name: "", sql: try sql(value), type: planner.type(of: value))
      try addKey(result, equalTo: outer, to: &subquery, at: membership.token)
    }
  }

  private func addKey(
    _ inner: Block.Column, equalTo outer: Block.Column, to subquery: inout Subquery, at token: Int
  ) throws(SQLError) {
    // Such a comparison converts the inner values, so that several of their groups could match.
    let isConverting =
      [.instant, .timeText].contains(outer.type.kind) && inner.type.kind == .unknown
      || outer.type.affinity != nil && outer.type.kind.isNumeric && !inner.type.kind.isNumeric
      || outer.type.affinity != nil && outer.type.kind.isText && inner.type.isComputed
        && !inner.type.kind.isText
    guard !isConverting else {
      throw planner.refusal(
        "a comparison that converts the values of a subquery, unless the subquery does so itself,",
        at: token)
    }
    let name = planner.newName("key")
    subquery.block.columns.append(
      .init(name: name, sql: inner.sql, type: inner.type, role: .hidden))
    let isConverted = inner.type.affinity != nil && outer.type.isComputed
    subquery.keys.append((name, isConverted ? "(+(\(outer.sql)))" : Self.operand(outer.sql)))
  }

  /// Moves the conditions that name the outer row out of the block, which is then evaluated for all outer rows at once.
  private func decorrelate(_ block: Block, at token: Int) throws(SQLError) -> Subquery {
    var subquery = Subquery(block: block)
    try joinOuterRow(to: &subquery)
    let own = Set(block.items.map(\.alias))
    let conditions = block.conditions
    block.conditions = []
    for condition in conditions {
      let aliases = StageText.aliases(in: condition.sql)
      let sides = condition.sides.map { StageText.aliases(in: $0.sql) }
      if aliases.isSubset(of: own) {
        block.conditions.append(condition)
      } else if aliases.isDisjoint(with: own) {
        subquery.guards.append(condition.sql)
      } else if let inner = sides.firstIndex(where: { $0.isSubset(of: own) }),
        sides[1 - inner].isDisjoint(with: own)
      {
        try addKey(
          condition.sides[inner], equalTo: condition.sides[1 - inner], to: &subquery, at: token)
        block.terms?.append(condition.sides[inner].sql)
      } else {
        throw planner.refusal(
          "a subquery that compares with several outer tables or a LEFT JOIN other than by =",
          at: token)
      }
    }
    if block.limit != nil { block.per += subquery.keys.map(\.name) }
    return subquery
  }

  /// Handles a subquery that uses one outer table in other ways than equalities. The subquery then joins that table
  /// itself, and has a result for each of its rows.
  private func joinOuterRow(to subquery: inout Subquery) throws(SQLError) {
    let inner = subquery.block
    let own = Set(inner.items.map(\.alias))
    let others = inner.conditions.filter { condition in
      let sides = condition.sides.map { StageText.aliases(in: $0.sql) }
      let isKey =
        sides.contains { $0.isSubset(of: own) } && sides.contains { $0.isDisjoint(with: own) }
      return !isKey && !StageText.aliases(in: condition.sql).isDisjoint(with: own)
    }
    let aliases = StageText.aliases(in: others.map(\.sql).joined(separator: ", ")).subtracting(own)
    guard aliases.count == 1, let item = block.items.first(where: { aliases.contains($0.alias) }),
      let relation = item.relation, relation.input?.role != .latest, item.outerConditions == nil,
      !inner.conditions.contains(where: { $0.sql.contains(item.alias + "._headers") })
    else { return }
    let copy = try planner.newItem(relation)
    func renamed(_ sql: String) -> String {
      StageText.renaming(item.alias, to: copy.alias, in: sql)
    }
    inner.items.append(copy)
    for index in inner.conditions.indices {
      inner.conditions[index].sql = renamed(inner.conditions[index].sql)
      for side in inner.conditions[index].sides.indices {
        inner.conditions[index].sides[side].sql = renamed(inner.conditions[index].sides[side].sql)
      }
    }
    for column in relation.isAppendOnly ? ["_shard", "_offset"] : ["_key"] {
      let name = planner.newName("key")
      inner.columns.append(.init(name: name, sql: "\(copy.alias).\(column)", role: .hidden))
      inner.terms?.append("\(copy.alias).\(column)")
      subquery.keys.append((name, "\(item.alias).\(column)"))
    }
  }

  /// Reduces a plain block to one row for each combination of its keys.
  private func distinctKeys(of subquery: Subquery) -> Subquery {
    let (block, names) = (subquery.block, subquery.keys.map(\.name))
    block.columns.removeAll { !names.contains($0.name) }
    block.group(by: names.isEmpty ? ["1"] : block.columns.map(\.sql))
    return subquery
  }

  /// Returns an aggregate of the rows of a plain block. It is NULL if a correlated subquery has none.
  private func summary(of subquery: Subquery, _ aggregate: String) throws(SQLError) -> String {
    let (block, names) = (subquery.block, subquery.keys.map(\.name))
    block.columns.removeAll { !names.contains($0.name) }
    block.terms = block.columns.map(\.sql)
    let name = planner.newName("value")
    block.columns.append(.init(name: name, sql: aggregate, role: .hidden))
    return try join(subquery, isOptional: subquery.isCorrelated).alias + "." + name.sqlQuoted
  }

  private func join(_ subquery: Subquery, isOptional: Bool) throws(SQLError) -> Block.Item {
    let item = try planner.newItem(planner.relation(of: [subquery.block]))
    let columns = planner.columns(of: item)
    let equalities = subquery.keys.map { name, value in
      "\(planner.column(named: name, in: columns) ?? "NULL") = \(value)"
    }
    let conditions = (equalities + subquery.guards).map { Block.Condition(sql: $0) }
    if let joining,
      conditions.contains(where: { StageText.aliases(in: $0.sql).contains(joining.alias) })
    {
      throw planner.refusal(
        "a subquery in ON that uses the table of its LEFT JOIN", at: select.sourcesEnd)
    }
    if isOptional { item.outerConditions = conditions } else { block.conditions += conditions }
    item.isAuxiliary = true
    block.items.append(item)
    return item
  }
}
