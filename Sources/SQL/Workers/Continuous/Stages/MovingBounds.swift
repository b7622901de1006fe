// Plans the comparisons of a row with the clock or with a scalar subquery, so that `InputGate` can follow them.
import Wire

extension SelectScope {
  /// Whether the expression itself, and not one of its parts, reads the clock or calls `random()`.
  func readsClock(_ expression: Expression) -> Bool {
    (expression.kind == .call || expression.kind == .literal)
      && planner.syntax.tree.isVolatile(expression)
  }

  /// Returns the calls of `now()` that the expression adds or subtracts, with their signs.
  func clockTerms(of expression: Expression) -> [(call: Expression, sign: Int64)] {
    let children = expression.children
    switch (expression.kind, expression.name) {
    case (.call, "now"): return [(expression, 1)]
    case (.literal, "current_timestamp") where readsClock(expression): return [(expression, 1)]
    case (.call, "ms") where children.count == 1 && readsClock(expression): return [(expression, 1)]
    case (.group, _), (.infix, "+"), (.call, "ms"), (.call, "iso"):
      return (expression.kind == .call ? children.prefix(1) : children[...]).flatMap(clockTerms)
    case (.infix, "-"):
      return clockTerms(of: children[0]) + clockTerms(of: children[1]).map { ($0.call, -$0.sign) }
    default: return []
    }
  }

  /// Makes a comparison with `now()` read the time that is stored with the compared row. See `InputGate`.
  func watchClock(in comparison: Expression) throws(SQLError) {
    let isOrdered = comparison.isInequality || comparison.kind == .between
    guard isOrdered || comparison.isEquality else { return }
    let operands = comparison.children
    let (terms, buckets) = (operands.map(clockTerms), operands.map { bucket(in: $0) })
    let calls = terms.joined().map(\.call) + buckets.compactMap(\.?.call)
    guard let first = calls.first, replacements[ObjectIdentifier(first)] == nil,
      isOrdered || terms.joined().isEmpty
    else { return }
    planner.needsStages = true
    for call in calls { replacements[ObjectIdentifier(call)] = "0" }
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
    for call in calls {
      let conversion = ["current_timestamp": "iso", "current_date": "date"][call.name]
      let clock = InputGate.clock(of: item.alias)
      replacements[ObjectIdentifier(call)] = conversion.map { "\($0)(\(clock))" } ?? clock
    }
    let slopes = zip(terms, buckets).map { $0.reduce($1 == nil ? 0 : 1) { $0 + $1.sign } }
    for index in operands.indices.dropFirst() where slopes[index] != 0 || slopes[0] != 0 {
      let bucket = buckets[0] ?? buckets[index]
      if bucket == nil, slopes[index] == slopes[0] { continue }
      guard abs(slopes[0] - slopes[index]) == 1, bucket == nil || slopes[0] * slopes[index] == 0
      else {
        throw planner.refusal("a multiple of now()", at: comparison.token)
      }
      let sides = try [operands[0], operands[index]].map(sql)
      if let bucket {
        let row = buckets[0] == nil ? 0 : 1
        let wait = try wait(for: bucket, toPass: "ms(\(sides[row])) - ms(\(sides[1 - row]))")
        item.clockGaps.append(.init(sql: wait, grows: false))
      } else {
        item.clockGaps.append(
          .init(sql: "ms(\(sides[0])) - ms(\(sides[1]))", grows: slopes[0] > slopes[index]))
      }
      let isLowerBound = comparison.kind == .between ? index == 1 : comparison.name.hasPrefix(">")
      if comparison.isEquality || isLowerBound == (slopes[0] < slopes[index]),
        tokens[comparison.token - 1].syntax != "not"
      {
        item.expiringConditions.insert(try sql(comparison))
      }
    }
  }

  /// Does the same for `total > (SELECT avg(total) FROM orders)`. With a join, each change of the average would retract
  /// and add every row.
  func watchThreshold(in comparison: Expression) throws(SQLError) {
    let operands = comparison.children
    guard comparison.isComparison, comparison.name != "is",
      let side = operands.firstIndex(where: isThreshold),
      replacements[ObjectIdentifier(operands[side])] == nil,
      !comparison.contains(where: { $0.kind == .collate || $0.kind == .row || readsClock($0) })
    else { return }
    let (bound, value) = (operands[side], operands[1 - side])
    let (boundType, valueType) = (planner.type(of: bound), planner.type(of: value))
    let isTime = boundType.kind == .instant || planner.syntax.isShiftedTime(bound)
    let hasOwnRule =
      valueType.kind == .instant || planner.syntax.isShiftedTime(value)
      || [boundType, valueType].contains { $0.affinity != nil || $0.kind == .plainText }
    guard isTime ? valueType.affinity == nil : !hasOwnRule, !value.contains(where: isThreshold)
    else { return }
    let text = try sql(value)
    let aliases = StageText.aliases(in: text)
    guard aliases.count == 1, !text.contains("._headers"),
      let item = block.items.first(where: { aliases.contains($0.alias) }), item.relation != nil,
      item.outerConditions == nil
    else { return }
    let name = planner.newName("bound")
    var key = isTime ? "CASE typeof(\(text)) WHEN 'text' THEN ms(\(text)) ELSE \(text) END" : text
    if !isTime, planner.syntax.mayBeLong(value) { key = "CAST(\(text) AS REAL)" }
    item.thresholds.append(
      (
        .init(name: name, sql: key, isEquality: !comparison.isInequality),
        try relation(computing: bound, as: name)
      ))
    // The sum has the kind of a time, so that the comparison still converts text.
    var copy = InputGate.header(name, of: item.alias)
    if planner.syntax.mayBeLong(bound) {
      copy = "+CAST(iif(\(copy) IS NULL, NULL, \(item.alias)._headers -> '\(name)') AS numeric)"
    }
    replacements[ObjectIdentifier(bound)] = isTime ? "(ms(0) + (\(copy)))" : "(\(copy))"
  }

  /// Whether the expression depends only on constants and on aggregates of whole tables.
  private func isThreshold(_ expression: Expression) -> Bool {
    var hasSubquery = false
    let hasOtherPart = expression.contains { part in
      guard let query = part.query else { return part.kind == .column || part.isAggregate }
      hasSubquery = true
      return part.kind != .subquery || !query.isTotal || query.selects[0].having != nil
        || !readsStream(query) || outerParts(of: query).contains { $0.kind == .column }
    }
    return hasSubquery && !hasOtherPart
  }
}
