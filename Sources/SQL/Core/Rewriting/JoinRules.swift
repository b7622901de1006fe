// Gives SQLite a way to look up the rows of an equality join whose sides are not plain fields.
import Wire

extension StatementRewriter {
  /// Joins one row that SQLite takes for many. It otherwise estimates too few rows over a `GROUP BY` to build an index.
  static let enlargement =
    "CROSS JOIN (WITH RECURSIVE r AS (SELECT NULL UNION ALL SELECT NULL FROM r WHERE 0) "
    + "SELECT NULL FROM r LIMIT 10000) "

  func indexJoins(of select: Select) {
    guard select.sources.count > 1 || select.query.outer != nil else { return }
    let clauses = [(select.condition, nil)] + select.sources.map { ($0.condition, Optional($0)) }
    for case (let condition?, let joined) in clauses {
      let terms = condition.operands(of: "and")
      for term in terms {
        var additions: [String] = []
        for equality in term.isComparison ? [term] : commonEqualities(of: term) {
          if equality !== term { additions.append(edits.render(equality.range)) }
          for sides in self.sides(of: equality) {
            materializeSubquery(of: sides.key, comparedWith: sides.value)
            enlargeSubquery(of: sides.key, comparedWith: sides.value)
            if let hint = hint(for: sides, among: terms, in: joined) { additions.append(hint) }
          }
        }
        guard !additions.isEmpty else { continue }
        edits.wrap(term.range, "((", ") AND \(additions.joined(separator: " AND ")))")
      }
    }
    let hasStream = select.sources.contains { names.stream(of: $0) != nil }
    for source in select.sources where source.isOptional || !hasStream {
      guard let query = names.subquery(of: source)?.query, query.selects.count == 1,
        select.joinColumns.contains(where: {
          names.origin(ofColumn: $0, in: source)?.expression != nil
        })
      else { continue }
      materialized.insert(ObjectIdentifier(query))
    }
  }

  /// One direction of an equality: the rows whose `key` matches can be looked up for each `value`.
  private struct Sides {
    var key: Expression
    var value: Expression
    /// The text around both sides that makes them equal whenever the condition holds.
    var prefix = ""
    var suffix = ""
  }

  private func sides(of comparison: Expression) -> [Sides] {
    var (left, right) = (
      comparison.children[0].withoutParentheses, comparison.children[1].withoutParentheses
    )
    // `IS` and `IS NOT DISTINCT FROM`, but not their negations.
    let operatorTokens = comparison.children[1].range.lowerBound - comparison.token
    let matchesNull = comparison.name == "is" && [1, 4].contains(operatorTokens)
    guard comparison.isEquality || matchesNull else { return [] }
    let areRows = left.kind == .row && right.kind == .row
    var found: [Sides] = []
    for pair in areRows ? Array(zip(left.children, right.children)) : [(left, right)] {
      (left, right) = pair
      var (prefix, suffix) =
        isTimeEquality(left, right) ? (RewriteFunctions.timeKey + "(", ")") : ("", "")
      if [left, right].contains(where: {
        $0.kind == .collate && names.folded($0.token + 1) == "nocase"
      }) {
        (prefix, suffix) = ("lower(", ")")
        if left.kind == .collate { left = left.children[0] } else { right = right.children[0] }
      }
      if matchesNull { (prefix, suffix) = ("ifnull(" + prefix, suffix + ", x'00')") }
      found += [(left, right), (right, left)].map {
        Sides(key: $0, value: $1, prefix: prefix, suffix: suffix)
      }
    }
    return found
  }

  /// Returns the equalities of columns that every branch of an `OR` has.
  private func commonEqualities(of term: Expression) -> [Expression] {
    let branches = term.operands(of: "or").map { $0.operands(of: "and").filter(\.isEquality) }
    guard branches.count > 1 else { return [] }
    let common = branches.dropFirst().reduce(Set(branches[0].map(signature))) {
      $0.intersection($1.map(signature))
    }
    return branches[0].filter {
      common.contains(signature($0)) && isRepeatable($0) && !$0.children.contains(where: isConstant)
    }
  }

  /// Returns the sources that the columns name directly, or nil if one of them is an alias.
  func sources(of expression: Expression) -> [Source]? {
    var found: [Source?] = []
    expression.forEach { if $0.kind == .column { found.append(names.source(of: $0)) } }
    return found.contains { $0 == nil } ? nil : found.compactMap { $0 }
  }

  /// SQLite indexes the columns of a subquery that it has stored, but not the expressions of one that it has merged.
  private func materializeSubquery(of key: Expression, comparedWith value: Expression) {
    guard let source = names.source(of: key.withoutParentheses), source.select === key.select,
      let query = names.subquery(of: source)?.query, query.selects.count == 1,
      names.origin(of: key).expression != nil, let others = sources(of: value), !others.isEmpty,
      !others.contains(where: { $0 === source })
    else { return }
    // An inner join with a field can look up the field instead.
    if case .column = names.origin(of: value), !source.isOptional, others[0].select === key.select {
      return
    }
    materialized.insert(ObjectIdentifier(query))
  }

  /// Applies `enlargement` to a stored subquery that ranks groups, or that reads only other subqueries.
  private func enlargeSubquery(of key: Expression, comparedWith value: Expression) {
    guard !isConstant(value), let source = names.source(of: key.withoutParentheses),
      let query = names.subquery(of: source)?.query, query.selects.count == 1,
      case let select = query.selects[0], !select.sources.isEmpty, isStored(query),
      select.isAggregate
        ? select.hasWindowCall : select.sources.allSatisfy({ names.subquery(of: $0) != nil }),
      let table = qualifier(of: source), enlarged.insert(ObjectIdentifier(source)).inserted
    else { return }
    edits.wrap(
      source.range, "(SELECT \(table).* FROM", "\(Self.enlargement)LIMIT -1 OFFSET 0) AS \(table)")
  }

  /// Whether SQLite stores the subquery's rows, instead of merging it into the statement that reads it.
  private func isStored(_ query: Query) -> Bool {
    let select = query.selects[0]
    return select.isAggregate || select.isDistinct || !query.limits.isEmpty || query.isMaterialized
      || materialized.contains(ObjectIdentifier(query))
      || select.hasWindowCall
      || readerCounts[ObjectIdentifier(query), default: 0] > 1
  }

  /// Returns a condition that the equality implies, and by which the rows of the key's table can be looked up.
  /// - Parameters:
  ///   - terms: The conditions that must all hold, among them the equality.
  ///   - joined: The source whose `ON` clause has them.
  private func hint(for sides: Sides, among terms: [Expression], in joined: Source?) -> String? {
    let (key, value) = (sides.key, sides.value)
    // The value is computed before the other conditions are tested, so it must not be able to fail.
    guard isPlain(value), !value.contains(where: { $0.kind == .call && $0.name == "json" }),
      isOfRecord(key), let others = sources(of: value), !others.isEmpty,
      let (table, expansions) = table(of: key, without: others),
      key.withoutParentheses.kind != .column || !expansions.isEmpty || !sides.prefix.isEmpty
    else { return nil }
    // A stored key is NULL in a row that an outer join adds, although `coalesce(n, 0)` is not.
    let position = key.select.sources.firstIndex { $0 === joined }
    let hasOnlyItsOwnRows =
      joined === table || (!table.isOptional && (!key.select.hasIrregularJoin || position == 1))
    if expansions.isEmpty, hasOnlyItsOwnRows,
      let condition = storeKey(of: sides, in: table, joinedTo: others)
    {
      return condition
    }
    // Skipping a record must not turn it, or the row that it would join, into a row of NULLs that the result keeps.
    let isInner = !table.isOptional && !key.select.hasIrregularJoin && joined?.isOptional != true
    guard isInner || (joined === table && expansions.isEmpty) else { return nil }
    var joinKey: JoinKey
    let column: String
    if names.stream(of: table) != nil, let name = table.qualifier {
      // Records that these conditions exclude must not cause warnings.
      let conditions = terms.prefix(32).filter { term in
        isOfRecord(term) && sources(of: term)?.allSatisfy { $0 === table } == true
      }
      joinKey = JoinKey(
        expression: sql(key.range), qualifier: SQLText.restoringNames(in: tokens[name].text),
        expansions: expansions, conditions: conditions.map { sql($0.range) })
      column = tokens[name].text.sqlQuoted + "._shard"
    } else if expansions.isEmpty, let (expression, passed) = inTermsOfStream(key) {
      (joinKey, column) = (JoinKey(expression: expression, qualifier: "_record"), passed)
    } else {
      return nil
    }
    joinKey.expression = sides.prefix + joinKey.expression + sides.suffix
    return connection.add(.key(joinKey)).map {
      "\(ScanHint.functionName($0))(\(column), "
        + "\(sides.prefix)\(edits.render(value.range))\(sides.suffix))"
    }
  }

  /// Makes `key` a column of a subquery that SQLite stores, and so indexes. Returns the equality with that column, or
  /// nil if SQLite can look up a stream instead.
  private func storeKey(of sides: Sides, in subquery: Source, joinedTo others: [Source]) -> String?
  {
    let select = subquery.select
    guard let query = names.subquery(of: subquery)?.query, let table = qualifier(of: subquery),
      !sides.key.contains(where: { $0.kind == .call && $0.name == "json" }),
      // `*` would show the new column.
      select.results.allSatisfy({
        $0.expression != nil || !names.sources(ofStar: $0, in: select).contains { $0 === subquery }
      })
    else { return nil }
    let canLookUp =
      (!isStored(query) && inTermsOfStream(sides.key) != nil)
      || others.allSatisfy { $0.select === select && names.stream(of: $0) != nil }
    // SQLite never merges a subquery over a stream into the right side of an outer join.
    guard subquery.isOptional || !canLookUp else { return nil }
    let column = FunctionCatalog.internalName("key\(edits.count)")
    let key = sides.prefix + edits.render(sides.key.range) + sides.suffix
    edits.wrap(
      subquery.range, "(SELECT \(table).*, \(key) AS \(column) FROM",
      "\(Self.enlargement)LIMIT -1 OFFSET 0) AS \(table)")
    return "\(table).\(column) = \(sides.prefix)(\(edits.render(sides.value.range)))\(sides.suffix)"
  }

  /// Returns the one table whose rows determine `key`, and the calls of `json_each` between the two.
  private func table(of key: Expression, without others: [Source]) -> (Source, [Int: String])? {
    var pending = sources(of: key) ?? []
    var expansions: [Int: String] = [:]
    var table: Source?
    while let source = pending.popLast() {
      guard source.select === key.select, !others.contains(where: { $0 === source }) else {
        return nil
      }
      guard case .function(let arguments) = source.kind else {
        guard table == nil || table === source else { return nil }
        table = source
        continue
      }
      guard expansions.updateValue(sql(source.range), forKey: source.range.lowerBound) == nil else {
        continue
      }
      for argument in arguments {
        guard isOfRecord(argument), let inner = sources(of: argument) else { return nil }
        pending += inner
      }
    }
    return table.map { ($0, expansions) }
  }

  /// Writes `key` in terms of the stream whose fields a subquery passes on, and returns one of those columns too. The
  /// hint reaches the scan through that column if SQLite merges the subquery, and is otherwise just true.
  private func inTermsOfStream(_ key: Expression) -> (String, column: String)? {
    var columns: [Expression] = []
    key.forEach { if $0.kind == .column { columns.append($0) } }
    var renamed = TextEdits(text)
    var stream: Source?
    for column in columns {
      guard case .column(let source, let name) = names.origin(of: column),
        (stream ?? source) === source,
        !source.isOptional, !source.select.hasIrregularJoin
      else { return nil }
      stream = source
      for token in column.range {
        renamed.replace(token, with: token == column.token ? name.sqlQuoted : "")
      }
    }
    return columns.first.map { (renamed.render(key.range), text.source(of: Range($0.range))) }
  }

  private func isPlain(_ expression: Expression) -> Bool {
    isRepeatable(expression) && !expression.contains { $0.kind == .collate || $0.kind == .row }
  }

  /// Whether a statement of its own, which knows no declared columns, can compute the expression.
  private func isOfRecord(_ expression: Expression) -> Bool {
    isPlain(expression)
      && !expression.contains {
        $0.kind == .parameter || exactOperations.contains(ObjectIdentifier($0))
      }
  }

  private func sql(_ range: ClosedRange<Int>) -> String {
    SQLText.restoringNames(in: text.source(of: Range(range)))
  }
}
