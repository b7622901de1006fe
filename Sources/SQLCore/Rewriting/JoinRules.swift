// Gives SQLite a way to look up the rows of an equality join whose sides are not plain fields.
import Wire

extension StatementRewriter {
  func indexJoins(of select: Select) {
    guard select.sources.count > 1 || select.query.outer != nil else { return }
    let clauses = [(select.condition, nil)] + select.sources.map { ($0.condition, Optional($0)) }
    for case (let condition?, let joined) in clauses {
      for term in condition.operands(of: "and") {
        var additions: [String] = []
        for equality in term.isEquality ? [term] : commonEqualities(of: term) {
          if equality !== term { additions.append(edits.render(equality.range)) }
          let (left, right) = (equality.children[0], equality.children[1])
          for (key, value) in [(left, right), (right, left)] {
            materializeSubquery(of: key, comparedWith: value)
            if let hint = hint(for: key, equalTo: value, in: joined) { additions.append(hint) }
          }
        }
        guard !additions.isEmpty else { continue }
        edits.wrap(term.range, "((", ") AND \(additions.joined(separator: " AND ")))")
      }
    }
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

  /// - Parameter joined: The source whose `ON` clause has the equality.
  private func hint(for key: Expression, equalTo value: Expression, in joined: Source?) -> String? {
    let isPlain = { (side: Expression) in
      self.isRepeatable(side) && !side.contains { $0.kind == .collate || $0.kind == .row }
    }
    guard isPlain(key), isPlain(value), !key.contains(where: { $0.kind == .parameter }),
      var pending = sources(of: key), let others = sources(of: value), !others.isEmpty
    else { return nil }
    var expansions: [Int: String] = [:]
    var table: Source?
    while let source = pending.popLast() {
      guard source.select === key.select, !others.contains(where: { $0 === source }) else {
        return nil
      }
      if case .function(let arguments) = source.kind {
        guard expansions.updateValue(sql(source.range), forKey: source.range.lowerBound) == nil
        else {
          continue
        }
        for argument in arguments {
          guard isPlain(argument), !argument.contains(where: { $0.kind == .parameter }),
            let inner = sources(of: argument)
          else { return nil }
          pending += inner
        }
      } else {
        guard names.stream(of: source) != nil, table == nil || table === source else { return nil }
        table = source
      }
    }
    guard let table, let name = table.qualifier, let qualifier = qualifier(of: table),
      key.withoutParentheses.kind != .column || !expansions.isEmpty
    else { return nil }
    // Skipping a record must not turn it, or the row that it would join, into a row of NULLs that the result keeps.
    let isInner = !table.isOptional && !key.select.hasIrregularJoin && joined?.isOptional != true
    guard isInner || (joined === table && expansions.isEmpty),
      let index = connection.add(
        .key(
          JoinKey(
            expression: sql(key.range), qualifier: SQLText.restoringNames(in: tokens[name].text),
            expansions: expansions)))
    else { return nil }
    return "\(ScanHint.functionName(index))(\(qualifier)._shard, \(edits.render(value.range)))"
  }

  private func sql(_ range: ClosedRange<Int>) -> String {
    SQLText.restoringNames(in: text.source(of: Range(range)))
  }
}
