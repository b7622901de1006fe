// Rejects columns that are neither grouped nor aggregated, and makes simple grouping avoid the sorter.
import Wire

extension StatementRewriter {
  private static let ungroupedMax = 32

  func checkGrouping(of select: Select) {
    guard select.isAggregate, !select.sources.isEmpty else { return }
    var aggregates: [Expression] = []
    for output in select.outputs { output.forEach { if $0.isAggregate { aggregates.append($0) } } }
    let extremes = aggregates.filter { $0.name == "min" || $0.name == "max" }
    let terms = select.groupTerms.map { $0.kind == .collate ? $0.children[0] : $0 }
    let signatures = Set(terms.map { signature(names.expression(ofTerm: $0)) })
    let outputs = select.outputs.filter {
      names.expression(ofTerm: $0) === $0 || $0.clause != .orderBy
    }
    var ungrouped = outputs.flatMap { parts(of: $0, outside: signatures) }
      .map { (sql: edits.render($0.range), label: label($0)) }
    for star in select.results where star.expression == nil {
      for source in names.sources(ofStar: star, in: select) where names.stream(of: source) != nil {
        if let table = qualifier(of: source) { ungrouped.append(("\(table)._value", "*")) }
      }
    }
    // SQLite then takes the other columns from the row with the minimum or maximum.
    if Set(extremes.map(signature)).count == 1 {
      if !ungrouped.isEmpty { extremes.forEach(preferLastOfRequest) }
      // A count or a sum over all rows would look like that row's.
      guard terms.isEmpty, aggregates.count > extremes.count else { return }
    }
    let calls = ungrouped.prefix(Self.ungroupedMax).compactMap { part in
      checks.addProbe(label: part.label).map {
        "\(RewriteFunctions.single)(\(part.sql), \($0.index))"
      }
    }.joined(separator: " AND ")
    guard !calls.isEmpty else { return }
    if let having = select.having {
      edits.wrap(having.range, calls + " AND (", ")")
    } else {
      edits.append("HAVING " + calls, after: select.groupingEnd)
    }
  }

  /// Makes `max(_time)` choose the record with the highest offset among those of one request.
  private func preferLastOfRequest(_ call: Expression) {
    guard call.name == "max", let time = call.children.first, kinds[time] == .instant,
      let offset = offsetColumn(beside: time), names.source(of: time)?.isOptional == false,
      !call.select.hasIrregularJoin
    else { return }
    edits.wrap(time.range, "printf('%020d%020d', ", ", \(offset))")
    edits.wrap(call.range, "(+CAST(substr(", ", 1, 20) AS INTEGER))", isInnermost: true)
  }

  /// Adds a condition that lets only the first row of each group pass, and takes the aggregates from a `GroupTable`.
  /// The statement must run only once.
  func combineGroups(of select: Select) {
    let terms = select.groupTerms.map(names.expression(ofTerm:))
    var calls: [Expression] = []
    for output in select.outputs { output.forEach { if $0.isAggregate { calls.append($0) } } }
    let functions = calls.compactMap {
      $0.name == "sum" && mayBeLong($0) ? .decimalSum : GroupTable.Function(rawValue: $0.name)
    }
    let inputs = terms + calls.flatMap(\.children)
    guard select.sources.count == 1, names.stream(of: select.sources[0]) != nil, !terms.isEmpty,
      !calls.isEmpty,
      functions.count == calls.count, terms.count + calls.count <= 60,
      select.results.allSatisfy({ $0.expression != nil }),
      calls.allSatisfy({ $0.filter == nil && tokens[$0.token + 2].syntax != "distinct" }),
      // SQLite tests a condition with a subquery after the others.
      !select.expressions.contains(where: {
        $0.contains { $0.query != nil || $0.window != nil || $0.kind == .collate }
      }),
      inputs.allSatisfy({ isRepeatable($0) && sources(of: $0) != nil })
    else { return }
    let signatures = Set(terms.map(signature))
    let keys = terms.map { edits.render($0.range) }.joined(separator: ", ")
    guard
      select.outputs.allSatisfy({
        parts(of: names.expression(ofTerm: $0), outside: signatures).isEmpty
      }),
      !keys.unicodeScalars.split(separator: " ").contains(where: {
        $0.elementsEqual("COLLATE".unicodeScalars)
      })
    else { return }
    connection.groups = GroupTable(termCount: terms.count, functions: functions)
    let arguments = calls.map { ", " + ($0.children.first.map { edits.render($0.range) } ?? "1") }
    let combination = "\(RewriteFunctions.combine)(\(keys)\(arguments.joined()))"
    for (index, call) in calls.enumerated() {
      edits.wrap(
        call.range, RewriteFunctions.combined + "(", ", \(index), \(keys))", isInnermost: true)
    }
    if let condition = select.condition {
      edits.wrap(condition.range, "(", ") AND " + combination)
    } else {
      edits.append("WHERE " + combination, after: select.sourcesEnd)
    }
  }

  /// Returns the largest parts of a result column whose value comes from one row of the group.
  private func parts(of expression: Expression, outside terms: Set<[String]>) -> [Expression] {
    guard !expression.isAggregate,
      expression.range.count > 200 || !terms.contains(signature(expression))
    else { return [] }
    if expression.kind == .column {
      return names.source(of: expression)?.select === expression.select ? [expression] : []
    }
    let inner = expression.parts.flatMap { parts(of: $0, outside: terms) }
    let isWhole =
      !inner.isEmpty && expression.kind != .row && expression.range.count <= 200
      && isRepeatable(expression) && !expression.contains { $0.isAggregate || $0.window != nil }
    return isWhole ? [expression] : inner
  }
}
