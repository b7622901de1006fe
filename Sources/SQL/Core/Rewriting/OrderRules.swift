// Sorts times as times, keeps the records of one request in order, and reads the newest records from the tail.
import Wire

extension StatementRewriter {
  /// The window functions whose result depends on the order of equal rows, but not on which rows are equal.
  private static let sequenceFunctions = Set(
    words:
      "first_value lag last_value lead nth_value ntile row_number")

  func rewriteOrder(of select: Select) {
    var calls: [Expression] = []
    for output in select.outputs { output.forEach { if $0.window != nil { calls.append($0) } } }
    for window in calls.compactMap(\.window) + select.windows.map(\.definition)
    where window.frame == "range" && window.hasDistance {
      guard let term = window.order.first?.expression else { continue }
      if kinds[term].isText {
        noteMistake("A window is ordered by \(ValueProbe.rangeProblem)", at: term)
      }
      expect(.ranged, of: names.origin(of: term))
    }
    let isGrouped = select.isAggregate
    for call in calls {
      guard let window = call.window else { continue }
      rewrite(window.order, breaksTies: !isGrouped && ignoresPeers(call, window), isOfWindow: true)
    }
    for (name, window) in select.windows {
      let users = calls.filter { $0.window?.base == name }
      let breaksTies = users.allSatisfy {
        ignoresPeers($0, $0.window?.frame == nil ? window : $0.window)
      }
      rewrite(window.order, breaksTies: !isGrouped && breaksTies, isOfWindow: true)
    }
    rewrite(select.order, breaksTies: !isGrouped, isOfWindow: false)
    if isGrouped { breakTies(ofGroups: select) }
    if isAdHoc, calls.isEmpty, !isGrouped, !select.isDistinct { readFromTail(select) }
  }

  /// Sorts the times of the outermost compound statement, where a term numbers or names a column of its first `SELECT`.
  func rewriteOrder(ofCompound query: Query) {
    guard query === tree.root, query.selects.count > 1 else { return }
    let results = query.selects[0].results
    let values = query.order.compactMap { term -> Expression? in
      let name = term.expression.name
      guard term.expression.range.count == 1 else { return nil }
      if let number = Int(name) { return results.prefix(number).last?.expression }
      return results.first { ($0.nameToken.map(names.folded) ?? $0.expression?.name) == name }?
        .expression
    }
    guard values.count == query.order.count else { return }
    for (term, value) in zip(query.order, values)
    where kinds[value] == .timeText || !hasDeclaredText(value) {
      collate(term.expression, standingFor: value)
    }
  }

  /// Whether the expression is `_time`, possibly converted in a way that keeps its order.
  func isAppendTime(_ expression: Expression) -> Bool { appendTime(in: expression) != nil }

  /// Returns the SQL for the `_offset` of the record whose `_time` the expression names directly.
  func offsetColumn(beside time: Expression) -> String? {
    guard let source = appendTime(in: time), source.select === time.select else { return nil }
    return qualifier(of: source).map { $0 + "._offset" }
  }

  private func appendTime(in expression: Expression, depth: Int = 0) -> Source? {
    let origin = names.origin(of: expression)
    if case .column(let source, "_time") = origin { return source }
    if case .expressions(let arms) = origin, arms.count > 1, depth == 0 {
      let sources = arms.compactMap { appendTime(in: $0, depth: 1) }
      return sources.count == arms.count ? sources.first : nil
    }
    guard depth < 4, let conversion = origin.expression, keepsOrder(conversion) else { return nil }
    return appendTime(in: conversion.children[0], depth: depth + 1)
  }

  /// Whether the expression never decreases when its first operand increases.
  private func keepsOrder(_ expression: Expression) -> Bool {
    guard !expression.children.isEmpty, expression.children.dropFirst().allSatisfy(isConstant)
    else { return false }
    return switch (expression.kind, expression.name) {
    case (.call, "datetime"), (.call, "iso"), (.call, "ms"), (.infix, "+"), (.infix, "-"): true
    case (.infix, "*"), (.infix, "/"): expression.children[1].kind == .literal
    default: false
    }
  }

  /// Orders groups whose `_time` or `max(_time)` is the same by their last records.
  private func breakTies(ofGroups select: Select) {
    for term in select.order where !select.groupTerms.isEmpty && !select.isDistinct {
      var value = names.expression(ofTerm: term.expression).withoutParentheses
      while keepsOrder(value) { value = value.children[0].withoutParentheses }
      if value.isAggregate, value.name == "max", value.filter == nil { value = value.children[0] }
      guard let offset = offsetColumn(beside: value), let last = select.order.last else { continue }
      let call = "\(RewriteFunctions.latest)(\(offset), \(edits.render(value.range)), \(offset))"
      hasAddedAggregate = true
      return edits.append(", " + call + (term.isDescending ? " DESC" : ""), after: last.end)
    }
  }

  /// Like `NameResolver.expression(ofTerm:)`, but also finds a column of the subquery in `SELECT * FROM (…)`.
  func sortedValue(_ term: Expression) -> Expression {
    let select = term.select
    guard term.kind == .literal, let number = Int(term.name), select.sources.count == 1,
      select.results[0].expression == nil,
      let results = names.subquery(of: select.sources[0])?.query.selects[0].results,
      results.indices.contains(number - 1), results.allSatisfy({ $0.expression != nil })
    else { return names.expression(ofTerm: term) }
    return results[number - 1].expression ?? term
  }

  private func ignoresPeers(_ call: Expression, _ window: Window?) -> Bool {
    window?.frame == "rows" || (window?.frame == nil && Self.sequenceFunctions.contains(call.name))
  }

  private func rewrite(_ terms: [OrderTerm], breaksTies: Bool, isOfWindow: Bool) {
    var tieBreaker: String?
    for term in terms {
      let value = isOfWindow ? term.expression : sortedValue(term.expression)
      if mayBeLong(value) { continue }
      expect(.ordered, of: names.origin(of: value))
      collate(term.expression, standingFor: value)
      guard breaksTies, tieBreaker == nil, let source = appendTime(in: value) else { continue }
      if value.select === term.expression.select, let offset = offsetColumn(beside: value) {
        tieBreaker = offset + (term.isDescending ? " DESC" : "")
      } else if term.isDescending != arrivesDescending(source) {
        // A subquery has hidden the offset, but equal times arrive in a known order.
        tieBreaker = RewriteFunctions.sequence + "() DESC"
      }
    }
    if let tieBreaker, let last = terms.last { edits.append(", " + tieBreaker, after: last.end) }
  }

  private func arrivesDescending(_ source: Source) -> Bool {
    guard let term = source.select.order.first else { return false }
    let value = names.expression(ofTerm: term.expression)
    if case .column(_, "_offset") = names.origin(of: value) { return term.isDescending }
    return term.isDescending && isAppendTime(value)
  }

  /// Tells the scan of `ORDER BY _time DESC LIMIT n` which rows the sorter has received, so that it can stop early.
  private func readFromTail(_ select: Select) {
    let (order, limits) = (select.order, select.query.limits)
    guard select.sources.count == 1, select.query.outer == nil, let first = order.first,
      first.isDescending, !limits.isEmpty, limits.allSatisfy(isRepeatable),
      case let value = names.expression(ofTerm: first.expression).withoutParentheses,
      case let key = value.name == "iso" && value.children.count == 1 ? value.children[0] : value,
      case .column(let source, let name) = names.origin(of: key),
      source === select.sources[0], name == "_time" || name == "_offset",
      let table = qualifier(of: source),
      let hint = connection.add(.newest(NewestRows(isByTime: name == "_time")))
    else { return }
    // If other terms decide between equal values, all of those records must be read.
    var offset = "\(table)._offset"
    if order.count > 1 {
      if name == "_offset" {
        offset += " - 1"
      } else if case .column(_, "_offset") = names.origin(
        of: names.expression(ofTerm: order[1].expression)),
        order[1].isDescending
      {
        offset += " - 1"
      } else {
        offset = "-1"
      }
    }
    let count = limits.map { "max(\(edits.render($0.range)), 0)" }.joined(separator: " + ")
    let isLimited = "\(edits.render(limits[0].range)) >= 0"
    let time = name == "_time" ? "\(table)._time" : "0"
    edits.append(
      ", \(RewriteFunctions.newest)(\(hint), \(time), \(offset), iif(\(isLimited), \(count), 0))",
      after: order[order.count - 1].end)
    let call = "\(ScanHint.functionName(hint))(\(table)._shard, 0)"
    if let condition = select.condition {
      edits.wrap(condition.range, call + " AND (", ")")
    } else {
      edits.append("WHERE " + call, after: select.sourcesEnd)
    }
  }
}
