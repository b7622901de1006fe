// Binds the clauses of a query: its results, sources, order and limits, and `DISTINCT ON`.
import Wire

extension Binder {
  func bind(_ query: Query) throws(SQLError) -> Fragment {
    var all: [Hole] = query.commonTables.values.map { ($0.query.range, "\($0.query)") }
    try checkOperators(of: query)
    for value in query.selects.flatMap(\.results).compactMap(\.expression)
    where query.hasSetOperation && types[value] == .interval {
      throw error(
        "To compare intervals in a set operation, write extract(epoch FROM x).", at: value)
    }
    if let last = query.limitTokens.last {
      all.append((query.limitTokens.lowerBound...last, limits(of: query)))
    }
    if case let select = query.selects[0], query.selects.count == 1, select.isDistinct,
      select.distinctTerms.isEmpty, case let values = select.results.compactMap(\.expression),
      values.count == select.results.count, values.contains(where: hasManySpellings),
      !values.contains(where: { lowercasedResults.contains(ObjectIdentifier($0)) })
    {
      select.distinctTerms = values
    }
    if let select = query.selects.first(where: { !$0.distinctTerms.isEmpty }) {
      let end = query.order.last?.end ?? select.range.upperBound
      all.append((select.range.lowerBound...end, try bind(distinctOn: select)))
      return source(query.range, with: all)
    }
    for select in query.selects { all += try results(of: select) + clauses(of: select) }
    return source(query.range, with: try all + holes(query.order, canNameResults: true))
  }

  func holes(of window: Window) throws(SQLError) -> [Hole] {
    try window.partition.map { ($0.range, equalityKey($0)) }
      + holes(window.order, canNameResults: false)
  }

  /// SQLite applies the operators from left to right, while `INTERSECT` should come first.
  private func checkOperators(of query: Query) throws(SQLError) {
    let operators = query.selects.dropFirst().map(\.operatorToken)
    for (first, second) in zip(operators, operators.dropFirst())
    where tokens[second].syntax == "intersect" && tokens[first].syntax != "intersect" {
      throw text.error("Put an INTERSECT after UNION or EXCEPT in a subquery.", at: second)
    }
    for (first, second) in zip(query.selects, query.selects.dropFirst()) {
      for (one, other) in zip(first.results, second.results) {
        guard let one = one.expression, let other = other.expression else { break }
        let columns = [one, other].compactMap(types.column(of:)).map(SQLType.init)
        guard columns.contains(.text), columns.contains(where: \.isNumeric) else { continue }
        throw error(
          "This column is combined with one of another type. Cast one of them.", at: other)
      }
    }
  }

  private func limits(of query: Query) -> Fragment {
    let range = query.limitTokens.lowerBound...query.limitTokens.upperBound - 1
    let count = query.limits.first { $0 !== query.offset }
    let words = tokens[range].map(\.syntax)
    if count != nil, words[0] == "limit", !words.contains("row"), !words.contains("rows") {
      return source(range, with: holes(query.limits))
    }
    let limit: Fragment = count.map { "\($0)" } ?? (words.contains("fetch") ? "1" : "-1")
    return query.offset.map { "LIMIT \(limit) OFFSET \($0)" } ?? "LIMIT \(limit)"
  }

  // MARK: Results and sources

  private func results(of select: Select) -> [Hole] {
    findDependentColumns(of: select)
    return expandedStars(of: select)
      + select.results.enumerated().compactMap { index, result in
        guard let value = result.expression else { return nil }
        let arms = select.query.selects.compactMap { $0.results.dropFirst(index).first?.expression }
        let bound: Fragment =
          value.name != "null" && mixesSpellings(arms)
          ? canonicalTime("\(value)", of: types.widestTime(of: arms) ?? types[value])
          : lowercasedResults.contains(ObjectIdentifier(value)) ? lowercased(value) : "\(value)"
        let parts: [Fragment.Part] =
          result.nameToken != nil
          ? bound.parts : [.resultStart] + bound.parts + [.resultEnd(name: name(of: result, value))]
        return (value.range, Fragment(parts: parts))
      }
  }

  /// Everything between the result list and `ORDER BY`.
  private func clauses(of select: Select) throws(SQLError) -> [Hole] {
    let conditions = [select.condition, select.having] + select.sources.map(\.condition)
    var all = holes(conditions.compactMap { $0 } + select.groupConditions + select.rows)
    all += try select.groupTerms.map { term throws(SQLError) in
      let value = names.expression(ofTerm: term).withoutParentheses
      guard value.kind == .column || !ignoresCase(value) else {
        throw error(
          "The database ignores the case of this term. Put it in lower(), or cast it to text.",
          at: term)
      }
      guard isSpelledColumn(value) else { return (term.range, "\(term)") }
      let function = ignoresCase(value) ? "unicode_lower" : "interval_ms"
      return (term.range, "\(function)(\(source(value.range)))")
    }
    try checkJoinColumns(of: select)
    // SQLite would join the tables before the comma first.
    if let item = select.sources.drop(while: { !$0.followsComma }).first(where: \.keepsAllRows) {
      throw text.error(
        "Put the RIGHT or FULL join before the comma, or write CROSS JOIN instead of the comma.",
        at: item.range.lowerBound)
    }
    for window in select.windows { all += try holes(of: window.definition) }
    for item in select.sources {
      switch item.kind {
      case .function(let arguments): all += holes(arguments)
      case .subquery(let query):
        guard let alias = item.qualifier, !item.columnTokens.isEmpty else {
          all.append((query.range, "\(query)"))
          continue
        }
        let columns = item.columnTokens.map { source($0...$0) }
        let inner: Fragment = "WITH _renamed(\(columns)) AS (\(query))"
        all.append((item.range, "(\(inner) SELECT * FROM _renamed) AS \(source(alias...alias))"))
      case .named:
        let token = item.range.lowerBound
        guard tokens[token].text.hasPrefix("public."), let name = types.table(of: item)?.name,
          name != tokens[token].text
        else { continue }
        all.append((token...token, "\(name.sqlQuoted)"))
      }
    }
    return all
  }

  /// Whether equal values can differ in their text, as '1 day' and '24:00:00' do.
  func hasManySpellings(_ value: Expression) -> Bool {
    types[value] == .interval || ignoresCase(value)
  }

  private func isSpelledColumn(_ value: Expression) -> Bool {
    value.kind == .column && hasManySpellings(value)
  }

  func equalityKey(_ value: Expression) -> Fragment {
    ignoresCase(value) ? lowercased(value) : milliseconds(value)
  }

  /// Finds the ungrouped columns of each table whose whole primary key is in `GROUP BY`, and the grouped columns
  /// whose values have many spellings.
  private func findDependentColumns(of select: Select) {
    let terms = select.groupTerms.map { names.expression(ofTerm: $0).withoutParentheses }
    for item in select.sources where !terms.isEmpty {
      let own = terms.filter { names.source(of: $0) === item }
      let grouped = own.map { tokens[$0.token].text }
      let spelled = own.filter(isSpelledColumn).map { tokens[$0.token].text }
      let key = types.table(of: item)?.columns.filter(\.isKey) ?? []
      let hasKey = !key.isEmpty && key.allSatisfy { grouped.contains($0.name) }
      var pending = select.outputs.filter {
        names.expression(ofTerm: $0) === $0 || $0.clause != .orderBy
      }
      while hasKey || !spelled.isEmpty, let value = pending.popLast() {
        guard !value.isAggregate, value.kind == .column || !terms.contains(where: { $0 === value })
        else { continue }
        pending += value.parts
        guard names.source(of: value) === item, case let name = tokens[value.token].text,
          spelled.contains(name) || hasKey && !grouped.contains(name)
        else { continue }
        dependentColumns.insert(ObjectIdentifier(value))
      }
    }
  }

  // MARK: Order

  private func holes(_ terms: [OrderTerm], canNameResults: Bool) throws(SQLError) -> [Hole] {
    try terms.map { term throws(SQLError) in
      let written = term.expression
      let value = canNameResults ? sortedValue(written) : written
      var key: Fragment = "\(written)"
      if types[value].needsSortKey {
        guard !canNameResults || written.select.query.selects.count == 1 else {
          throw error("Sort this column outside the UNION, in a SELECT around it.", at: written)
        }
        key = try sortKey(value, as: types[value])
      } else if isDeclaredText(value), !canNameResults || written.select.query.selects.count == 1 {
        key = try sortKey(value, as: .text)
      }
      return (written.range.lowerBound...term.end, sorting(key, by: term, value))
    }
  }

  private func sortedValue(_ term: Expression) -> Expression {
    let select = term.select
    guard select.query.selects.count > 1, term.kind == .column,
      let result = select.query.selects[0].results.first(where: { result in
        result.expression.map { name(of: result, $0) } == tokens[term.token].text
      })
    else { return names.expression(ofTerm: term) }
    return result.expression ?? term
  }

  /// Adds the term's direction to `key`. `NULL` is greater than every value.
  private func sorting(_ key: Fragment, by term: OrderTerm, _ value: Expression) -> Fragment {
    let last = term.expression.range.upperBound
    var parts =
      key.parts + [.source(tokens[last].range.upperBound..<tokens[term.end].range.upperBound)]
    if term.hasNullsFirst == nil, mayBeNull(value) {
      parts.append(.text(term.isDescending ? " NULLS FIRST" : " NULLS LAST"))
    }
    return Fragment(parts: parts)
  }

  /// SQLite can use the order of a scan or of the groups only if a term has no `NULLS` clause.
  private func mayBeNull(_ value: Expression) -> Bool {
    if value.select.query.selects.count > 1 { return true }
    if value.kind == .call, value.name == "count" { return false }
    guard value.kind == .column, ["_time", "_offset", "_shard"].contains(tokens[value.token].text),
      let item = names.source(of: value), names.stream(of: item) != nil
    else { return true }
    return item.isOptional || item.select.hasIrregularJoin
  }

  /// Numbers the rows of each combination of the terms, and keeps the first.
  private func bind(distinctOn select: Select) throws(SQLError) -> Fragment {
    var columns: [(name: String, value: Fragment)] = []
    for result in select.results {
      if let value = result.expression {
        columns.append((name(of: result, value), "\(value)"))
        continue
      }
      guard let known = self.columns(ofStar: result, in: select, allowsMore: true) else {
        throw error(
          "DISTINCT ON needs to know the columns of *. Name them.", at: select.distinctTerms[0])
      }
      columns += known.map { ($0.name, reference(to: $0)) }
    }
    guard select.query.selects.count == 1 else {
      throw error("In a UNION, put DISTINCT ON in a subquery.", at: select.distinctTerms[0])
    }
    findDependentColumns(of: select)
    var inner: [Fragment] = columns.indices.map { "\(columns[$0].value) AS _result\(String($0))" }
    let outer: [Fragment] = columns.indices.map {
      "_result\(String($0)) AS \(columns[$0].name.sqlQuoted)"
    }
    var (ranking, order) = ([Fragment](), [Fragment]())
    for (index, term) in select.order.enumerated() {
      let value = names.expression(ofTerm: term.expression)
      let key = try sortKey(value, as: types[value])
      inner.append("\(key) AS _order\(String(index))")
      ranking.append(sorting(key, by: term, value))
      order.append(sorting("_order\(String(index))", by: term, value))
    }
    let partition = select.distinctTerms.map { equalityKey(names.expression(ofTerm: $0)) }
    let sorted: [Fragment] = [ranking, order].map { $0.isEmpty ? "" : " ORDER BY \($0)" }
    inner.append("row_number() OVER (PARTITION BY \(partition)\(sorted[0])) AS _rank")
    let rows = source(
      select.range,
      with: try clauses(of: select) + [
        (select.range.lowerBound...select.resultRange.upperBound, "SELECT \(inner) ")
      ])
    return "SELECT \(outer) FROM (\(rows)) WHERE _rank = 1\(sorted[1]) "
  }
}
