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
    if isChain, left.kind != .group || kinds[left] != .predicate || kinds[right] != .predicate {
      noteMistake(
        "A chain such as 1 < x < 5 compares the result of its first comparison, which is 0 or 1. "
          + "Write 1 < x AND x < 5.", at: comparison)
    }
    guard ![left, right].contains(where: { kinds[$0] == .null }) else {
      // A filter's parameter is in parentheses, and may be NULL.
      guard comparison.name != "is", left.name == "null" || right.name == "null" else { return }
      return noteMistake(
        "A comparison with NULL is never true. Use IS NULL or IS NOT NULL.", at: comparison)
    }
    if comparison.name == "is", ["true", "false"].contains(right.withoutParentheses.name) {
      return
    }
    let (first, second) = (left.withoutParentheses, right.withoutParentheses)
    if first.kind == .row, second.kind == .row {
      for (one, other) in zip(first.children, second.children) {
        if comparison.isEquality { rejectAmbiguity(of: one, [other], in: comparison) }
        compare(one, with: [other], isOrdered: comparison.isInequality)
      }
    }
    let isReversed = isConstant(left) && !isConstant(right)
    if !comparison.isInequality {
      let isSwapped = isReversed || kinds[left] != .unknown
      rejectAmbiguity(of: isSwapped ? right : left, [isSwapped ? left : right], in: comparison)
    }
    compare(
      isReversed ? right : left, with: [isReversed ? left : right],
      isOrdered: comparison.isInequality, isChecked: requireNumberAmongMatches(of: comparison))
  }

  func rewriteMembership(_ membership: Expression) {
    let subject = membership.children[0]
    if subject.withoutParentheses.kind == .row {
      let rows = membership.children.dropFirst() + (membership.query?.selects[0].rows ?? [])
      for (index, part) in subject.withoutParentheses.children.enumerated() {
        let listed = rows.compactMap { $0.children.dropFirst(index).first }
        if !listed.isEmpty { rejectAmbiguity(of: part, listed, in: membership) }
        let selected = membership.query.map { [names.origin(ofResult: index, of: $0)] } ?? []
        for item in listed.prefix(32).map(names.origin(of:)) + selected {
          check(names.origin(of: part), against: item)
        }
      }
      // SQLite would offer each column to the table as an equality, and omit the conversions of IN.
      return edits.wrap(membership.range, "+(", ")", isInnermost: true)
    }
    guard let query = membership.query else {
      rejectAmbiguity(of: subject, Array(membership.children[1...]), in: membership)
      return compare(subject, with: Array(membership.children[1...]), isOrdered: false)
    }
    let items = names.origin(ofResult: 0, of: query)
    if let item = items.expression, isTimeEquality(subject, item) {
      collate(subject, isQuiet: !isComputedTime(subject) && !isComputedTime(item))
    } else if !connection.isTicket, kinds[items] == .unknown || kinds[items] == .timeText {
      collate(subject, isQuiet: true)
    }
    check(names.origin(of: subject), against: items)
  }

  /// Checks the values that `UNION`, `EXCEPT` and `INTERSECT` compare.
  func checkArms(of query: Query) {
    for (first, second) in zip(query.selects, query.selects.dropFirst())
    where query.hasSetOperation {
      for (one, other) in zip(first.results, second.results) {
        guard let one = one.expression, let other = other.expression else { break }
        guard one.kind == .column, other.kind == .column else { continue }
        checkFields(names.origin(of: one), names.origin(of: other))
      }
    }
  }

  func checkJoinColumns(of select: Select) {
    for name in select.joinColumnTokens.map({ tokens[$0].text }) {
      let origins = select.sources.compactMap { names.origin(ofColumn: name, in: $0) }
      for (one, other) in zip(origins, origins.dropFirst()) {
        checkFields(one, other)
      }
    }
  }

  /// Does nothing unless both are fields.
  private func checkFields(_ one: NameResolver.Origin, _ other: NameResolver.Origin) {
    guard case .column = one, case .column = other, let first = probe(for: one),
      let second = probe(for: other)
    else { return }
    checks.pairs.append((first, second))
    let areText = [one, other].allSatisfy {
      declaredColumns.column(at: $0, names).map(SQLType.init) == .text
    }
    if !areText { checks.joinedFields.append((first, second)) }
  }

  /// Makes text in the expression compare and sort by `TimeOrder`, unless it cannot be a time.
  @discardableResult
  func collate(
    _ expression: Expression, standingFor value: Expression? = nil, isQuiet: Bool = false
  ) -> Bool {
    let value = value ?? expression
    guard mayBeTimeText(value), !hasCollatedResult,
      !(isQuiet && hasDeclaredText(value)),
      !expression.contains(where: { $0.kind == .collate })
    else { return false }
    let name = isQuiet ? TimeOrder.quietCollationName : TimeOrder.collationName
    edits.wrap(expression.range, "(", ") COLLATE \(name)")
    collated.insert(ObjectIdentifier(expression))
    return true
  }

  /// Whether a bound statement derives the value from declared text, which is not a time.
  func hasDeclaredText(_ value: Expression) -> Bool {
    connection.isExact
      && value.contains {
        declaredColumns.column(at: names.origin(of: $0), names).map(SQLType.init) == .text
      }
  }

  /// SQLite would give the result of `CASE` or `iif` the collation that a rule has added to its condition.
  func confineCollations(in choice: Expression) {
    guard choice.kind == .conditional || choice.kind == .call && choice.name == "iif",
      connection.isExact, mayBeTimeText(choice), !choice.contains(where: { $0.kind == .collate }),
      choice.contains(where: { collated.contains(ObjectIdentifier($0)) })
    else { return }
    edits.wrap(choice.range, "(", ") COLLATE BINARY")
  }

  func compare(
    _ subject: Expression, with others: [Expression], isOrdered: Bool, isChecked: Bool = false
  ) {
    let operands = [subject] + others
    guard !others.isEmpty, !operands.contains(where: { $0.withoutParentheses.kind == .row }) else {
      return
    }
    defer { if connection.isTicket { matchTypes(of: others, to: subject, isOrdered: isOrdered) } }
    if let instant = operands.first(where: { kinds[$0] == .instant || isShiftedTime($0) }) {
      for operand in operands { convert(operand, comparedWith: instant, isOrdered: isOrdered) }
      return
    }
    if kinds[subject] == .unknown, others.allSatisfy({ isConstant($0) && isInSeconds($0) }) {
      return wrap(subject, as: .seconds)
    }
    if isOrdered, !isChecked { requireSameType(of: operands) }
    let comparesTimes =
      isOrdered
      ? others.allSatisfy(mayBeTimeText)
      : others.allSatisfy { isTimeEquality(subject, $0) }
    let origin = names.origin(of: subject)
    let isCollated = others.contains { $0.contains { $0.kind == .collate } }
    if comparesTimes, !isCollated {
      collate(subject, isQuiet: !isOrdered && !operands.contains(where: isComputedTime))
    } else if !isOrdered, !isCollated, operands.allSatisfy({ kinds[$0] == .unknown }) {
      if joinsSources(operands) {
        for other in others { checkFields(origin, names.origin(of: other)) }
      } else if !connection.isTicket {
        collate(subject, isQuiet: true)
      }
    }
    if isOrdered { expect(.ordered, of: origin) }
    for other in others { check(origin, against: names.origin(of: other)) }
  }

  /// Whether one side is known to be a time, which the other may spell differently. A join on two fields stays
  /// exact, so that it can use their index.
  func isTimeEquality(_ left: Expression, _ right: Expression) -> Bool {
    guard !connection.isTicket, kinds[left] == .timeText || kinds[right] == .timeText,
      mayBeTimeText(left),
      mayBeTimeText(right)
    else { return false }
    return ![left, right].allSatisfy { names.origin(of: $0).expression?.name == "date" }
  }

  /// Whether a function has made the value a time. A constant that only looks like one can be an ID.
  func isComputedTime(_ expression: Expression) -> Bool {
    kinds[expression] == .timeText
      && names.origin(of: expression).expression?.contains { $0.kind == .call } == true
  }

  /// Whether the operands may come from different rows, so that a comparison may need an index.
  func joinsSources(_ operands: [Expression]) -> Bool {
    let select = operands[0].select
    if select.sources.count != 1 || select.query.outer != nil,
      operands.contains(where: { $0.contains { $0.query != nil } })
    {
      return true
    }
    let named = operands.map { sources(of: $0) }
    guard !named.contains(where: { $0 == nil }) else { return true }
    return Set(named.flatMap { $0 ?? [] }.map { ObjectIdentifier($0) }).count > 1
  }

  /// Whether the expression adds a duration to a value that may be a time in text, as `at + ms('1h')` does.
  package func isShiftedTime(_ expression: Expression, depth: Int = 0) -> Bool {
    guard depth < 4, kinds[expression] == .duration,
      let sum = names.origin(of: expression).expression, sum.kind == .infix, sum.name != "*"
    else { return false }
    return sum.children.contains { mayBeText($0) || isShiftedTime($0, depth: depth + 1) }
  }

  private func isInSeconds(_ expression: Expression) -> Bool {
    let inner = expression.withoutParentheses
    guard inner.kind == .infix else { return inner.kind == .call && inner.name == "unixepoch" }
    return ["+", "-"].contains(inner.name) && inner.children.count(where: isInSeconds) == 1
  }

  /// Whether an equality lets a join look up the rows of `source`.
  private func hasJoinKey(_ source: Source) -> Bool {
    let conditions = [source.select.condition] + source.select.sources.map(\.condition)
    return conditions.flatMap { $0?.operands(of: "and").prefix(32) ?? [] }.contains { term in
      term.isEquality && joinsSources(term.children)
        && sources(of: term)?.contains { $0 === source } == true
    }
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
        noteMistake(RewriteFunctions.secondsNote, at: inner)
      }
    } else if kinds[operand] != .text, let source = names.source(of: inner),
      names.stream(of: source) != nil,
      instant.contains(where: { $0.kind == .column && names.source(of: $0) !== source }),
      !(isOrdered && kinds[instant] != .instant && hasJoinKey(source)),
      // The indexes of a state serve only equalities.
      isAdHoc || !isOrdered || !connection.isExact
    {
      // A call would keep the join from using an index on the field.
      expect(.milliseconds, of: names.origin(of: inner))
    } else {
      readAsEpochTime(operand)
      wrap(operand, in: RewriteFunctions.comparedTime)
    }
  }

  private func check(_ left: NameResolver.Origin, against right: NameResolver.Origin) {
    for (one, other) in [(left, right), (right, left)] {
      let (kind, otherKind) = (kinds[one], kinds[other])
      if one.expression?.name == "->", one.expression?.kind == .infix {
        guard otherKind.isText || otherKind.isNumeric, let arrow = one.expression else { continue }
        noteMistake(
          "The operator -> returns JSON, which never equals text or a number. Use ->>.", at: arrow)
      } else if case .column(_, "_key") = other {
        // A key converts the value of an expression, but not that of a column.
        if kind == .unknown, case .column = one { expect(.key, of: one) }
      } else if kind == .unknown, otherKind == .instant {
        expect(.milliseconds, of: one)
      } else if case .column = one, kind == .unknown, otherKind == .text {
        // Not even a cast to text converts the value of a column.
        expect(other.expression?.kind == .cast ? .castText : .text, of: one)
      } else if kinds.converts(other) || kinds.converts(one) {
        continue
      } else if kind == .unknown, otherKind.isText || otherKind.isNumeric {
        expect(otherKind.isText ? .text : .number, of: one)
      } else if kind.isText, otherKind.isNumeric {
        let message =
          "Text is compared with a number, which it never equals and always exceeds. Convert one "
          + "side, as in CAST(strftime('%H', x) AS INTEGER) > 12 or ms('2026-01-31')."
        guard let text = one.expression, !connection.isTicket else {
          checks.notes.insert(message)
          continue
        }
        noteMistake(message, at: text)
      }
    }
    guard kinds[left] == .unknown, kinds[right] == .unknown, let first = probe(for: left),
      let second = probe(for: right)
    else { return }
    checks.pairs.append((first, second))
  }

  func expect(_ use: ValueProbe.Use, of origin: NameResolver.Origin) {
    if connection.isExact, let lookup = origin.expression, lookup.kind == .infix,
      lookup.name == "->"
    {
      noteMistake("The result of -> is JSON, which cannot be ordered. Use ->>.", at: lookup)
    }
    // Only fields and lookups have a free probe, and can hold a number beyond 64 bits unnoticed.
    if use == .ordered, case .expressions(let arms) = origin,
      arms.count > 1 || rewriteLookup(arms[0]) == nil
    {
      for value in arms.count > 1 ? arms : ValueKinds.alternatives(of: arms[0])
      where orderedValues.insert(ObjectIdentifier(value)).inserted {
        expect(use, of: names.origin(of: value))
      }
      return
    }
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
