// Decides what each consumer of a decimal receives if the decimal is long. See `DecimalDigits`.
import Wire

extension StatementRewriter {
  enum DecimalForm {
    /// These are the functions of `LongDecimalFunctions`.
    case key, nearest, comparable, averaged, short
    /// A cast to `NUMERIC`, which makes SQLite convert the text that the value is compared with.
    case numeric

    var prefix: String {
      switch self {
      case .key: LongDecimalFunctions.key + "("
      case .nearest, .comparable: LongDecimalFunctions.nearest + "("
      case .averaged: LongDecimalFunctions.averaged + "("
      case .short: LongDecimalFunctions.short + "("
      case .numeric: "CAST("
      }
    }

    var suffix: String { self == .numeric ? "AS NUMERIC)" : self == .comparable ? ", 1)" : ")" }
  }

  private static let exactCalls = Set(
    words:
      """
      concat concat_ws count decimal_sum decimal_text json json_array json_insert json_object \
      json_quote json_replace json_set nullif quote
      """
  ).union([
    LongDecimalFunctions.key, LongDecimalFunctions.nearest, LongDecimalFunctions.averaged,
    LongDecimalFunctions.short,
  ])
  /// Rounding would give these a result that looks exact.
  private static let shortCalls = Set(
    words:
      "cast_integer format group_concat json_group_array json_group_object mod printf")
  private static let orderingCalls = Set(words: "greatest least max min")
  private static let roundings: [String: DecimalDigits.Rounding] = [
    "round": .round, "trunc": .trunc, "floor": .floor, "ceil": .ceil, "ceiling": .ceil,
  ]

  package func mayBeLong(_ expression: Expression) -> Bool {
    connection.isExact && decimals?[expression].mayBeLong == true
  }

  /// Whether an operation must keep all digits, for itself or for the operation that uses it.
  func hasLongResult(_ operation: Expression) -> Bool {
    mayBeLong(operation) || longOperands.contains(ObjectIdentifier(operation))
  }

  /// Call it before the children are visited.
  func chooseDecimalForms(in parent: Expression) {
    let children = parent.children
    for term in parent.window?.order ?? [] { sortDecimal(term.expression, in: parent.window) }
    if parent.kind == .infix, hasLongResult(parent), isExactOperation(parent) {
      longOperands.formUnion(children.map { ObjectIdentifier($0.withoutParentheses) })
    }
    guard children.contains(where: mayBeLong) else { return }
    let alternatives = ValueKinds.alternatives(of: parent)
    var form = DecimalForm.nearest
    switch (parent.kind, parent.name) {
    case (.infix, _) where parent.isInequality, (.between, _):
      form = realForm(among: children)
      let isQuick = children.count(where: { !isShort($0) }) == 1
      let hasTime = children.contains { [.instant, .duration].contains(kinds[$0]) }
      if form == .comparable, !isQuick, !hasTime { return give(.key, to: children) }
    case (.infix, _) where parent.isComparison, (.membership, _):
      let selected = parent.query?.selects.compactMap { $0.results.first?.expression } ?? []
      return chooseForms(ofEqual: children, selected: selected)
    case (.conditional, _):
      let compared = children.filter { child in !alternatives.contains { $0 === child } }
      return chooseForms(ofEqual: compared, selected: [])
    case (.call, _) where Self.orderingCalls.contains(parent.name):
      return give(.key, to: children)
    case (.call, "min_by"), (.call, "max_by"):
      return give(.key, to: children.dropFirst().filter(mayBeLong))
    case (.call, "sorted_agg"):
      give(.short, to: children.prefix(1).filter(mayBeLong))
      return give(.key, to: children.dropFirst(3).filter(mayBeLong))
    case (.call, _) where Self.exactCalls.contains(parent.name): return
    case (.infix, "||"), (.postfix, _): return
    case (.infix, "/") where !children.contains(where: isFloatCast): return
    case (.call, "avg"): form = .averaged
    case (.cast, _) where kinds[parent] == .text || isDecimalCast(parent): return
    case (.call, _) where Self.shortCalls.contains(parent.name), (.infix, "%"), (.row, _):
      form = .short
    case (.call, _) where Self.roundings[parent.name] != nil: return
    default: if mayBeLong(parent) { return }
    }
    give(form, to: children.filter(mayBeLong))
  }

  private func give(_ form: DecimalForm, to values: [Expression]) {
    for value in values { decimalForms[ObjectIdentifier(value)] = form }
  }

  /// A join keeps its columns as they are, so that it can use their indexes.
  private func chooseForms(ofEqual operands: [Expression], selected: [Expression]) {
    let all = operands + selected
    let isJoin = all.count > 1 && !all.contains(where: isConstant) && joinsSources(all)
    let isAmongDecimals =
      all.allSatisfy { mayBeLong($0) || isConstant($0) }
      && (all.allSatisfy(isConstant) || all.contains { mayBeLong($0) && !isConstant($0) })
    let long = operands.filter(mayBeLong)
    let computed = long.filter { ![.column, .subquery].contains($0.withoutParentheses.kind) }
    if isJoin, selected.isEmpty, !computed.isEmpty { give(.short, to: long) }
    let isExact = all.allSatisfy {
      isConstant($0)
        || declaredColumns.column(at: names.origin(of: $0), names) != nil && !isFloatColumn($0)
    }
    if !isJoin, !isAmongDecimals, !isExact { give(realForm(among: all), to: long) }
    guard !isAmongDecimals || all.contains(where: { isConstant($0) && kinds[$0].isText }) else {
      return
    }
    let casts = long.filter { names.origin(of: $0).expression?.kind == .cast }
    give(.numeric, to: casts.filter { !isLongConstant($0) })
  }

  /// As in PostgreSQL, a decimal is rounded to be compared with a floating-point number.
  private func realForm(among operands: [Expression]) -> DecimalForm {
    let isFloating = operands.contains {
      isFloatColumn($0) || $0.kind == .cast && decimals?[$0].scale == nil
    }
    return isFloating ? .nearest : .comparable
  }

  /// Whether the value is known to be a `ShortDecimal`.
  func isShort(_ value: Expression) -> Bool {
    if [.group, .prefix].contains(value.kind) { return isShort(value.children[0]) }
    if value.kind == .literal {
      return Double(value.name).flatMap(ShortDecimal.init) != nil
        && DecimalDigits(value.name.utf8)?.digits.count ?? 0 <= 15
    }
    let column = declaredColumns.column(at: names.origin(of: value), names)
    return column?.scale != nil && column?.mayBeLong == false
  }

  private func isFloatColumn(_ value: Expression) -> Bool {
    guard let column = declaredColumns.column(at: names.origin(of: value), names) else {
      return false
    }
    return column.scale == nil && SQLType(column) == .number
  }

  private func isLongConstant(_ value: Expression) -> Bool {
    isConstant(value) && value.contains { $0.kind == .literal && tokens[$0.token].kind == .string }
  }

  /// Whether SQLite's own cast gives the consumer what it needs.
  private func keepsCast(_ cast: Expression) -> Bool {
    let form = decimalForms[ObjectIdentifier(cast)]
    return isDecimalCast(cast) && [.nearest, .comparable, .numeric].contains(form)
      && !mayBeLong(cast.children[0])
      && (form != .comparable || isConstant(cast) && !isLongConstant(cast))
  }

  private func isDecimalCast(_ cast: Expression) -> Bool {
    cast.kind == .cast && ["decimal", "number", "numeric"].contains(cast.name)
  }

  /// Replaces an operation of SQLite's that would round a long decimal. Returns false for any other expression.
  func rewriteLongDecimal(_ expression: Expression) -> Bool {
    guard let operand = expression.children.first, mayBeLong(operand) || mayBeLong(expression)
    else { return false }
    switch (expression.kind, expression.name) {
    case (.prefix, "-"):
      edits.replace(expression.token, with: "")
      let (operation, result) = (
        DecimalFunctions.Operation.subtract, DecimalFunctions.LongResult.exact
      )
      edits.wrap(
        expression.range, DecimalFunctions.compute + "(0,",
        ", \(operation.rawValue), \(result.rawValue))", isInnermost: true)
    case (.cast, _) where isDecimalCast(expression):
      guard !keepsCast(expression) else { return false }
      let sizes = tokens[expression.token...expression.range.upperBound].compactMap { Int($0.text) }
      let arguments = sizes.isEmpty ? "" : ", \(sizes[0]), \(sizes.dropFirst().first ?? 0)"
      edits.replace(expression.range.lowerBound, with: LongDecimalFunctions.cast)
      for token in expression.token - 1..<expression.range.upperBound {
        edits.replace(token, with: token == expression.token ? arguments : "")
      }
    case (.call, "abs"): edits.replace(expression.token, with: LongDecimalFunctions.abs)
    case (.call, "sum"):
      edits.replace(expression.token, with: Accumulator.Function.decimalSum.rawValue)
    case (.call, _) where Self.orderingCalls.contains(expression.name):
      edits.wrap(expression.range, LongDecimalFunctions.fromKey + "(", ")")
    case (.call, let name):
      guard let rule = Self.roundings[name] else { return false }
      edits.replace(expression.token, with: LongDecimalFunctions.round)
      edits.replace(expression.range.upperBound, with: ", \(rule.rawValue))")
    default: return false
    }
    return true
  }

  /// Call it after the expression has been rewritten.
  func applyDecimalForm(of expression: Expression) {
    if expression.isAggregate, expression.contains(where: mayBeLong) {
      longAggregates[expression.token] =
        expression.name == "sum" ? [mayBeLong(expression)] : expression.children.map(mayBeLong)
    }
    guard let form = decimalForms[ObjectIdentifier(expression)], !keepsCast(expression) else {
      return
    }
    edits.wrap(expression.range, form.prefix, form.suffix)
  }

  // MARK: Order

  /// The positions of the outermost `ORDER BY` terms that may be long decimals.
  var longOrderTerms: [Int] {
    let terms = tree.root.selects[0].order
    return terms.indices.filter { mayBeLong(sortedValue(terms[$0].expression)) }
  }

  func sortDecimal(_ term: Expression, in window: Window?) {
    guard mayBeLong(term) else { return }
    give(window?.frame == "range" && window?.hasDistance == true ? .short : .key, to: [term])
  }

  /// Repeats the edited text of result columns, so it comes after the other rules for `select`.
  func sortDecimals(of select: Select) {
    for term in select.order {
      let value = sortedValue(term.expression)
      guard mayBeLong(value) else { continue }
      guard value.select === select else {
        noteMistake("Name this column in ORDER BY, instead of its position.", at: term.expression)
        continue
      }
      edits.replace(
        term.expression.range, with: "\(LongDecimalFunctions.key)(\(edits.render(value.range)))")
    }
  }

  /// A compound statement can be ordered only by its result columns as they are.
  func chooseDecimalForms(ofCompound query: Query) {
    guard query.selects.count > 1 else { return }
    for term in query.order.map(\.expression) {
      let named = query.selects[0].results.firstIndex {
        ($0.nameToken.map(names.folded) ?? $0.expression?.name) == term.name
      }
      let index = term.kind == .literal ? Int(term.name).map { $0 - 1 } : named
      for select in query.selects {
        let sorted = select.results.enumerated().filter { index == nil || $0.offset == index }
        give(.short, to: sorted.compactMap(\.element.expression).filter(mayBeLong))
      }
      if term.range.count > 1, mayBeLong(term) { give(.short, to: [term]) }
    }
  }
}
