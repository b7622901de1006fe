// Raises an error where SQLite would compare text with a number, or pick one of several rows.
import Wire

extension StatementRewriter {
  /// A ticket converts its values instead.
  private func checksTypes(of operands: [Expression]) -> Bool {
    let origins = operands.map(names.origin(of:))
    return connection.isExact && !connection.isTicket && !operands.contains { $0.kind == .row }
      && (!origins.contains(where: kinds.converts) || comparesFieldWithTextCast(origins))
  }

  /// Unlike other casts, one to text does not make SQLite convert a field that it is compared with.
  private func comparesFieldWithTextCast(_ origins: [NameResolver.Origin]) -> Bool {
    origins.count == 2
      && origins.contains { $0.expression?.kind == .cast && kinds[$0] == .text }
      && origins.contains { if case .column = $0 { kinds[$0] == .unknown } else { false } }
  }

  /// Makes it an error to order text and a number.
  func requireSameType(of operands: [Expression]) {
    guard checksTypes(of: operands) else { return }
    let known = operands.first { kinds[$0].isNumeric || kinds[$0].isText }
    guard let other = known ?? operands.last, known != nil || isRepeatable(other) else { return }
    let sample = known.map { kinds[$0].isNumeric ? "0" : "''" } ?? edits.render(other.range)
    // A call would keep a join from using an index on the field.
    for operand in operands
    where kinds[operand] == .unknown && operand !== other
      && (isConstant(other) || !joinsSources([operand, other]))
    {
      wrap(operand, in: RewriteFunctions.sameType, sample, label(operand).sqlLiteral)
    }
  }

  /// Text exceeds every number, so `x > 5` needs to check only its matches. Returns false for any other comparison.
  func requireNumberAmongMatches(of comparison: Expression) -> Bool {
    let (field, bound) = (comparison.children[0], comparison.children[1])
    guard comparison.name.hasPrefix(">"), field.kind == .column, kinds[field] == .unknown,
      bound.kind == .literal, kinds[bound] == .number, checksTypes(of: comparison.children)
    else { return false }
    let value = edits.render(field.range)
    let check = "\(RewriteFunctions.sameType)(\(value), 0, \(label(field).sqlLiteral))"
    edits.wrap(comparison.range, "(", "AND (\(value) < '' OR \(check) IS NOT NULL))")
    return true
  }

  /// Makes it an error that two values differ only in their types, as 5 and '5' do. Other values are unequal under any
  /// conversion. The comparison itself stays as it is, so that it can use an index.
  func rejectAmbiguity(of subject: Expression, _ others: [Expression], in comparison: Expression) {
    let operands = [subject] + others
    guard kinds[subject] == .unknown, operands.allSatisfy(isRepeatable),
      others.allSatisfy(isConstant) || !joinsSources(operands)
        ? checksTypes(of: operands) : findsBothSpellings(operands)
    else { return }
    let value = edits.render(subject.range)
    let number = RewriteFunctions.spelledNumber
    if comparison.isEquality, comparison.children[0].kind != .row, others[0].kind == .literal,
      kinds[others[0]] == .number,
      value.utf8.count < 4096
    {
      // This reads the field only once in a record that does not match.
      let check = "\(RewriteFunctions.sameType)(\(value), 0, \(label(subject).sqlLiteral))"
      let matches = "\(number)(\(value), 1) = \(edits.render(others[0].range))"
      return edits.wrap(
        comparison.range, "(CASE \(matches) WHEN 0 THEN 0 WHEN 1 THEN \(check) IS NOT NULL END AND",
        ")")
    }
    let numbers = others.filter { !kinds[$0].isText }.map { edits.render($0.range) }
    let texts = others.filter { other in
      guard other.kind == .literal else { return !kinds[other].isNumeric }
      return kinds[other].isText
        && Array(tokens[other.token].text.utf8).withUnsafeBytes(RewriteFunctions.number) != nil
    }.map { "\(number)(\(edits.render($0.range)))" }
    let cases = [("\(number)(\(value))", numbers, "0"), ("+(\(value))", texts, "''")]
    let checks = cases.filter { !$0.1.isEmpty }.map { left, list, sample in
      "WHEN \(left) IN (\(list.joined(separator: ", "))) THEN "
        + "\(RewriteFunctions.sameType)(\(value), \(sample), \(label(subject).sqlLiteral))"
    }
    // Nested comparisons would make the text grow exponentially.
    guard !checks.isEmpty, value.utf8.count < 4096 else { return }
    edits.wrap(comparison.range, "(CASE \(checks.joined(separator: " ")) ELSE 1 END AND", ")")
  }

  /// Whether a join of these values meets the rows that differ only in type, as the indexes of a state make it do.
  /// An ad-hoc statement fails because of the types of the whole fields instead.
  private func findsBothSpellings(_ values: [Expression]) -> Bool {
    let origins = values.map(names.origin(of:))
    return connection.isExact && !connection.isTicket && !isAdHoc
      && origins.contains { declaredColumns.column(at: $0, names)?.type == nil }
      && origins.allSatisfy { origin in
        if case .column(_, "_key") = origin { return true }
        return kinds[origin] == .unknown && !kinds.converts(origin)
          || comparesFieldWithTextCast(origins)
      }
  }

  /// PostgreSQL reads the '0' of `coalesce(total, '0')` as a number if `total` is one. Without a declared type, it
  /// would stay text, so a number is an error there.
  func requireText(besideQuotedNumberIn choice: Expression) {
    let results = choice.name == "nullif" ? choice.children : ValueKinds.alternatives(of: choice)
    let isSimpleCase = choice.kind == .conditional && tokens[choice.token + 1].syntax != "when"
    let compared = choice.children.filter { child in
      isSimpleCase && !results.contains { $0 === child }
    }
    for peers in [results, compared] where peers.count > 1 && checksTypes(of: peers) {
      let hasQuotedNumber = peers.contains {
        tokens[$0.token].kind == .string
          && Array($0.name.utf8).withUnsafeBytes(JSONNumber.isSpelled)
      }
      for peer in peers where hasQuotedNumber && kinds[peer] == .unknown {
        wrap(peer, in: RewriteFunctions.sameType, "''", label(peer).sqlLiteral)
      }
    }
  }

  /// Makes it an error that a scalar subquery has several rows, unless it sorts or limits them.
  func requireOneRow(of query: Query) {
    guard connection.isExact, query.canHaveSeveralRows, query.selects[0].results.count == 1,
      query.selects[0].results[0].expression != nil
    else { return }
    let rows = FunctionCatalog.internalName("rows")
    edits.wrap(
      query.range, "WITH \(rows)(value) AS (",
      ") SELECT only_row(first(value), count(*)) FROM \(rows)")
  }
}

extension Query {
  /// Whether it aggregates all of its rows into one.
  package var isTotal: Bool {
    selects.count == 1 && selects[0].isAggregate && selects[0].groupTerms.isEmpty
      && !selects[0].isDistinct
  }

  /// Whether, as a scalar subquery, it can have rows among which nothing chooses.
  package var canHaveSeveralRows: Bool {
    !isTotal && order.isEmpty && limits.isEmpty
      && (selects.count > 1 || !selects[0].sources.isEmpty)
  }
}
