// Makes times compare as times, and finds comparisons between types that SQLite never considers equal.
import Wire

extension StatementRewriter {
  func rewriteComparison(_ comparison: Expression) {
    let (left, right) = (comparison.children[0], comparison.children[1])
    let isChain = [left, right].contains { operand in
      let inner = operand.withoutParentheses
      // `(a > 1) = (b > 1)` and `a > 1 IS TRUE` compare truth values on purpose.
      return inner.isComparison && comparison.name != "is"
        && (comparison.isInequality || (operand.kind != .group && kinds[right] != kinds[left]))
    }
    if isChain {
      checks.notes.insert(
        "A chain such as 1 < x < 5 compares the result of its first comparison, which is 0 or 1. "
          + "Write 1 < x AND x < 5.")
    }
    guard ![left, right].contains(where: { kinds[$0] == .null }) else {
      guard comparison.name != "is" else { return }
      checks.notes.insert("A comparison with NULL is never true. Use IS NULL or IS NOT NULL.")
      return
    }
    if comparison.name == "is", ["true", "false"].contains(right.withoutParentheses.name) {
      return
    }
    let (first, second) = (left.withoutParentheses, right.withoutParentheses)
    if first.kind == .row, second.kind == .row {
      for (one, other) in zip(first.children, second.children) {
        compare(one, with: [other], isOrdered: comparison.isInequality)
      }
    }
    let isReversed = isConstant(left) && !isConstant(right)
    compare(
      isReversed ? right : left, with: [isReversed ? left : right],
      isOrdered: comparison.isInequality)
  }

  func rewriteMembership(_ membership: Expression) {
    let subject = membership.children[0]
    if subject.withoutParentheses.kind == .row {
      // SQLite would offer each column to the table as an equality, and omit the conversions of IN.
      return edits.wrap(membership.range, "+(", ")", isInnermost: true)
    }
    guard let query = membership.query else {
      return compare(subject, with: Array(membership.children[1...]), isOrdered: false)
    }
    let items = names.origin(ofResult: 0, of: query)
    if let item = items.expression, isTimeEquality(subject, item) { collate(subject) }
    check(names.origin(of: subject), against: items)
  }

  /// Makes text in the expression compare and sort by `TimeOrder`, unless it cannot be a time.
  @discardableResult
  func collate(_ expression: Expression, standingFor value: Expression? = nil) -> Bool {
    let value = value ?? expression
    guard mayBeTimeText(value), !hasCollatedResult,
      !expression.contains(where: { $0.kind == .collate })
    else { return false }
    edits.wrap(expression.range, "(", ") COLLATE \(TimeOrder.collationName)")
    return true
  }

  func compare(_ subject: Expression, with others: [Expression], isOrdered: Bool) {
    let operands = [subject] + others
    guard !others.isEmpty, !operands.contains(where: { $0.withoutParentheses.kind == .row }) else {
      return
    }
    if let instant = operands.first(where: { kinds[$0] == .instant }) {
      for operand in operands { convert(operand, comparedWith: instant, isOrdered: isOrdered) }
      return
    }
    let comparesTimes =
      isOrdered
      ? others.allSatisfy(mayBeTimeText)
      : others.allSatisfy { isTimeEquality(subject, $0) }
    if comparesTimes, !others.contains(where: { $0.contains { $0.kind == .collate } }) {
      collate(subject)
    }
    let origin = names.origin(of: subject)
    if isOrdered { expect(.ordered, of: origin) }
    for other in others { check(origin, against: names.origin(of: other)) }
  }

  /// Whether one side is known to be a time, which the other may spell differently. An equality of two fields stays
  /// exact, so that a join can use their index.
  func isTimeEquality(_ left: Expression, _ right: Expression) -> Bool {
    guard kinds[left] == .timeText || kinds[right] == .timeText, mayBeTimeText(left),
      mayBeTimeText(right)
    else { return false }
    return ![left, right].allSatisfy { names.origin(of: $0).expression?.name == "date" }
  }

  private func mayBeTimeText(_ expression: Expression) -> Bool {
    if case .column(_, "_key") = names.origin(of: expression) { return false }
    return [.unknown, .text, .timeText].contains(kinds[expression])
  }

  /// SQLite would consider every number less than any text, so that the comparison ignored the time.
  private func convert(_ operand: Expression, comparedWith instant: Expression, isOrdered: Bool) {
    let inner = operand.withoutParentheses
    guard ![.instant, .duration, .null, .predicate].contains(kinds[operand]) else { return }
    if inner.kind == .literal, tokens[inner.token].kind == .number {
      if Int64(inner.name).map(TimeFunctions.likelySeconds.contains) == true {
        checks.notes.insert(RewriteFunctions.secondsNote)
      }
    } else if kinds[operand] != .text, let source = names.source(of: inner),
      names.stream(of: source) != nil,
      instant.contains(where: { $0.kind == .column && names.source(of: $0) !== source })
    {
      // A call would keep the join from using an index on the field.
      expect(.milliseconds, of: names.origin(of: inner))
    } else {
      wrap(operand, in: RewriteFunctions.comparedTime)
    }
  }

  private func check(_ left: NameResolver.Origin, against right: NameResolver.Origin) {
    for (one, other) in [(left, right), (right, left)] {
      let (kind, otherKind) = (kinds[one], kinds[other])
      if one.expression?.name == "->", one.expression?.kind == .infix {
        guard otherKind.isText || otherKind.isNumeric else { continue }
        checks.notes.insert(
          "The operator -> returns JSON, which never equals text or a number. Use ->>.")
      } else if case .column(_, "_key") = other {
        // A key converts the value of an expression, but not that of a column.
        if kind == .unknown, case .column = one { expect(.key, of: one) }
      } else if kind == .unknown, otherKind == .instant {
        expect(.milliseconds, of: one)
      } else if kinds.converts(other) || kinds.converts(one) {
        continue
      } else if kind == .unknown, otherKind.isText || otherKind.isNumeric {
        expect(otherKind.isText ? .text : .number, of: one)
      } else if kind.isText, otherKind.isNumeric {
        checks.notes.insert(
          "Text is compared with a number, which it never equals and always exceeds. Convert one "
            + "side, as in CAST(strftime('%H', x) AS INTEGER) > 12 or ms('2026-01-31').")
      }
    }
    guard kinds[left] == .unknown, kinds[right] == .unknown, let first = probe(for: left),
      let second = probe(for: right)
    else { return }
    checks.pairs.append((first, second))
  }

  func expect(_ use: ValueProbe.Use, of origin: NameResolver.Origin) {
    // Only a field's probe is free, and only a field can hold a number beyond 64 bits unnoticed.
    if use == .ordered, origin.expression != nil { return }
    if kinds[origin] == .unknown { probe(for: origin)?.uses.insert(use) }
  }

  /// Returns the probe that learns the types of a field or an expression.
  func probe(for origin: NameResolver.Origin) -> ValueProbe? {
    if case .column(let source, let name) = origin, let stream = names.stream(of: source) {
      return TableColumns.Metadata.named(name) == nil ? checks.probe(field: name, of: stream) : nil
    }
    guard let expression = origin.expression, !isConstant(expression),
      ![.collate, .row].contains(expression.kind)
    else { return nil }
    if let known = probes[ObjectIdentifier(expression)] { return known }
    if let probe = rewriteLookup(expression) { return probe }
    guard let probe = checks.addProbe(label: label(expression)) else { return nil }
    probes[ObjectIdentifier(expression)] = probe
    wrap(expression, in: RewriteFunctions.observed, "\(probe.index)")
    return probe
  }
}
