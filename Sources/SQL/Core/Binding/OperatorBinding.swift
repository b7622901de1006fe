// Binds comparisons, pattern matching and arithmetic.
import Wire

extension Binder {
  /// Returns nil if the operation means the same in both dialects.
  func bind(operation: Expression) throws(SQLError) -> Fragment? {
    let (left, right) = (operation.children[0], operation.children[1])
    let isNegated = ["not", "!"].contains(tokens[operation.token - 1].syntax)
    func test(_ call: Fragment) -> Fragment { isNegated ? "(NOT \(call))" : call }
    switch operation.name {
    case "like", "ilike":
      return test("text_\(ignoresCase(left) ? "ilike" : operation.name)(\(operation.children))")
    case "~":
      guard tokens[operation.token + 1].syntax != "~" else {
        throw error("Write LIKE or ILIKE instead of ~~.", at: operation)
      }
      guard tokens[operation.token + 1].syntax == "*" || ignoresCase(left) else {
        return test("(\(left) REGEXP \(right))")
      }
      // The flag covers only ASCII letters, and lowercase would turn \D into \d.
      let folded = literal(right)?.map { $0.isASCII ? String($0) : $0.lowercased() }.joined()
      let pattern: Fragment =
        folded.map { "\(("(?i)" + $0).sqlLiteral)" } ?? "('(?i)' || (\(right)))"
      return test("(unicode_lower(\(left)) REGEXP \(pattern))")
    case "^": return "pow(\(left), \(right))"
    case "at":
      // PostgreSQL counts such an offset westwards, and the other functions eastwards.
      guard literal(right)?.contains(where: \.isLetter) != false else {
        throw error("Name the zone, as in AT TIME ZONE 'Europe/Berlin'.", at: right)
      }
      return "\(types[left] == .timestamp ? "from_local" : "to_local")(\(left), \(right))"
    case "||":
      // SQLite would join the text before it computes.
      let operands: [Hole] = try [left, right].map { operand throws(SQLError) in
        let computes = operand.kind == .infix && !["||", "->", "->>"].contains(operand.name)
        let text = try asText(operand)
        return (operand.range, computes ? "(\(text))" : text)
      }
      return source(operation.range, with: operands)
    case "+", "-": return try bind(sum: operation)
    case "*", "/", "%": return try bind(product: operation)
    case _ where right.kind == .quantifier: return try bind(quantified: operation)
    case "is" where right.kind == .literal && literal(right) == nil: return nil
    default: return operation.isComparison ? try bind(comparison: operation) : nil
    }
  }

  // MARK: Comparisons

  /// Returns a value whose order and equality are those of `type`.
  func sortKey(_ value: Expression, as type: SQLType) throws(SQLError) -> Fragment {
    switch type {
    case .enumeration(let labels):
      if let label = literal(value), !labels.contains(label) {
        let all = labels.prefix(20).map(\.sqlLiteral).joined(separator: ", ")
        throw error("\(label.sqlLiteral) is not a value of the enum, which has \(all).", at: value)
      }
      let list = JSONValue.array(labels.map(JSONValue.string)).text()
      return "enum_position(\(value), \(list.sqlLiteral))"
    case .time, .interval:
      return types[value] == .duration
        ? try constant(value, as: .duration) : "interval_ms(\(value))"
    case .money: return "money_amount(\(value))"
    case .paddedText: return "rtrim(\(value))"
    case .unordered(let name):
      throw error("Values of the type \(name) cannot be ordered. Cast them to text.", at: value)
    default: return isDeclaredText(value) ? textKey(folded(value)) : "\(value)"
    }
  }

  /// Gives every operand the first type that one of them is known to have.
  func bind(comparison: Expression) throws(SQLError) -> Fragment? {
    let operands = comparison.children
    try checkTypes(of: comparison)
    if decidingType(of: operands) == nil, let bound = bind(textComparison: comparison) {
      return bound
    }
    guard comparison.query == nil else { return nil }
    let rows = operands.map(\.withoutParentheses)
    let areRows = rows.allSatisfy { $0.kind == .row && $0.children.count == rows[0].children.count }
    let groups =
      areRows
      ? rows[0].children.indices.map { index in rows.map { $0.children[index] } } : [operands]
    let isOrdered = comparison.isInequality || comparison.kind == .between
    let converted = try groups.map { group throws(SQLError) in
      try convert(group, isOrdered: isOrdered)
    }
    return source(comparison.range, with: Array(converted.joined()))
  }

  private func decidingType(of operands: [Expression]) -> SQLType? {
    operands.map { types[$0] }.first { $0.needsSortKey || [.timestamp, .timestamptz].contains($0) }
  }

  private func convert(_ operands: [Expression], isOrdered: Bool) throws(SQLError) -> [Hole] {
    guard
      let type = decidingType(of: operands)
        ?? operands.map({ types[$0] }).first(where: { $0 != .unknown })
    else {
      return operands.map { ($0.range, literalBesideField($0) ?? "\($0)") }
    }
    let needsKeys =
      switch type {
      case .enumeration, .unordered: isOrdered
      default: type.needsSortKey
      }
    return try operands.map { operand throws(SQLError) in
      (operand.range, needsKeys ? try sortKey(operand, as: type) : try constant(operand, as: type))
    }
  }

  /// Returns a literal in the form that an undeclared field with the same digits has, or nil for another expression.
  private func literalBesideField(_ value: Expression) -> Fragment? {
    guard value.kind == .literal else {
      guard [.prefix, .group].contains(value.kind) else { return nil }
      let inner = value.children[0]
      return literalBesideField(inner).map { source(value.range, with: [(inner.range, $0)]) }
    }
    let isRounded = Array(value.name.utf8).withUnsafeBytes { digits in
      tokens[value.token].kind == .number && JSONNumber.isSpelled(by: digits)
        && SQLValue.decoding(json: digits) { LongNumbers.rejected.read($0, from: digits) == nil }
    }
    return isRounded ? longLiteral(value) ?? source(value.range) : source(value.range)
  }

  /// Rejects a column of text that is compared with a number. A ticket converts its values instead.
  private func checkTypes(of comparison: Expression) throws(SQLError) {
    let selected = comparison.query?.selects.compactMap { $0.results.first?.expression } ?? []
    let operands = comparison.children + selected
    let hasNumber = operands.contains {
      types[$0].isNumeric || $0.kind == .literal && tokens[$0.token].kind == .number
    }
    if let json = operands.first(where: { types[$0] == .unordered(name: "jsonb") }),
      operands.contains(where: { literal($0)?.contains(where: "{[\"".contains) == true })
    {
      throw error("JSON cannot be compared with text. Compare its members with ->>.", at: json)
    }
    guard hasNumber, !isTicket else { return }
    for operand in operands where [.text, .paddedText, .uuid].contains(types[operand]) {
      guard let name = types.column(of: operand)?.name else { continue }
      throw error(
        "The column \(name) is text, but is compared with a number. Put the number in quotes, or "
          + "write CAST(\(name) AS numeric).", at: operand)
    }
  }

  /// A parameter or a literal in quotes takes the type of the other operand, and a date that of a time.
  func constant(_ value: Expression, as type: SQLType) throws(SQLError) -> Fragment {
    // `TicketRules` accepts only a value's plain spelling, so that the tenant '7.0' does not see the rows of 7.
    if isTicket, type.isNumeric || type == .uuid || type == .boolean {
      return "\(value)"
    }
    if let text = literal(value), text != "now", [.date, .timestamp, .timestamptz].contains(type),
      Array(text.utf8).withUnsafeBytes({ Instant(.text($0)) }) == nil
    {
      throw error("\(text.sqlLiteral) is not a time such as '2026-01-31 12:00'.", at: value)
    }
    if value.kind == .parameter || literal(value) != nil {
      switch type {
      case .date: return "date(\(value))"
      case .timestamp, .timestamptz: return "cast_time(\(value), 'timestamptz')"
      case .boolean: return "cast_boolean(\(value))"
      case .integer where value.kind == .parameter: return "cast_whole(\(value))"
      case .number where value.kind == .parameter: return "CAST(\(value) AS numeric)"
      default: break
      }
    }
    if type == .number, literal(value) != nil, let exact = longLiteral(value.withoutParentheses) {
      return exact
    }
    guard let text = literal(value) else {
      let inner = value.withoutParentheses
      if inner.kind == .cast, types.target(of: inner) == .interval,
        let (text, interval) = try intervalLiteral(inner), interval.months != 0
      {
        return "interval_ms(\(text.sqlLiteral))"
      }
      let isWidened =
        [.date, .timestamp, .timestamptz].contains(types[value]) && types[value] != type
        && [.timestamp, .timestamptz].contains(type)
      return isWidened ? "cast_time(\(value), 'timestamptz')" : "\(value)"
    }
    switch type {
    case .enumeration:
      _ = try sortKey(value, as: type)
      return "\(value)"
    case .integer, .number:
      guard Array(text.utf8).withUnsafeBytes(JSONNumber.isSpelled) else {
        throw error("\(text.sqlLiteral) is compared with a number, but is not one.", at: value)
      }
      guard type != .integer || Int128(text.filter { $0 != " " }) != nil else {
        throw error("\(text.sqlLiteral) is compared with an integer, but is not one.", at: value)
      }
      return UInt64(text) == nil ? "(\(text))" : "\(text)"
    case .uuid:
      guard Array("\"\(text.asciiLowercased)\"".utf8).withUnsafeBytes(FieldType.uuid.accepts) else {
        throw error("\(text.sqlLiteral) is not a UUID with four hyphens.", at: value)
      }
      return "\(text.asciiLowercased.sqlLiteral)"
    case .duration: return "interval_ms(\(value))"
    default: return "\(value)"
    }
  }

  /// Returns a cast that keeps the digits of a number which a real would round.
  func longLiteral(_ value: Expression) -> Fragment? {
    let text = tokens[value.token].text
    guard value.kind == .literal, Int64(text) == nil, let digits = DecimalDigits(text.utf8),
      abs(digits.exponent) < 200
    else { return nil }
    if case .real = digits.owned { return nil }
    return "CAST(\(text.sqlLiteral) AS numeric)"
  }

  /// An operand of arithmetic, as the type of `other` needs it.
  private func operand(_ value: Expression, beside other: Expression) -> Hole {
    if types.isFloating(value) { return (value.range, "CAST(\(value) AS double)") }
    let isDecimal =
      value.kind == .parameter && types.column(of: other)?.mayBeLong == true && !isTicket
    return (value.range, isDecimal ? "CAST(\(value) AS numeric)" : milliseconds(value))
  }

  private func bind(quantified comparison: Expression) throws(SQLError) -> Fragment? {
    let (subject, quantifier) = (comparison.children[0], comparison.children[1])
    let isAll = quantifier.name == "all"
    guard isAll ? ["<>", "!="].contains(comparison.name) : comparison.isEquality else { return nil }
    let keyword = isAll ? "NOT IN" : "IN"
    if let query = quantifier.query {
      let isFolded = foldCase(of: [subject], and: query)
      return "\(isFolded ? lowercased(subject) : "\(subject)") \(keyword) (\(query))"
    }
    var array = quantifier.children[0].withoutParentheses
    if array.kind == .cast, tokens[array.typeTokens.upperBound - 1].text.isEmpty {
      array = array.children[0].withoutParentheses
    }
    let items: [Fragment]
    if array.kind == .array {
      items = try array.children.map { item throws(SQLError) in
        ignoresCase(subject) ? lowercased(item) : try constant(item, as: types[subject])
      }
    } else if literal(array) != nil {
      throw error("Write the array as ARRAY['a', 'b'] or ARRAY[1, 2].", at: array)
    } else {
      let digits: Fragment =
        "CAST(iif(type IN ('integer', 'real'), (\(array)) -> key, value) AS numeric)"
      let element: Fragment =
        types.column(of: subject)?.mayBeLong == true && !isTicket
        ? digits : ignoresCase(subject) ? "unicode_lower(value)" : "value"
      let test: Fragment =
        "(\(folded(subject))) \(keyword) (SELECT \(element) FROM json_each(\(array)))"
      return "CASE WHEN (\(array)) IS NOT NULL THEN \(test) END"
    }
    return "\(folded(subject)) \(keyword) (\(items))"
  }

  // MARK: Arithmetic

  /// The milliseconds of an interval, or any other value unchanged.
  func milliseconds(_ value: Expression) -> Fragment {
    types[value] == .interval ? "interval_ms(\(value))" : "\(value)"
  }

  private func bind(product: Expression) throws(SQLError) -> Fragment {
    let (left, right) = (product.children[0], product.children[1])
    // JSON can spell a whole numeric like an integer.
    let dividend: Hole =
      product.name == "/" && types[product] == .number && !types.isFloating(product)
      ? (left.range, "CAST(\(left) AS NUMERIC)") : operand(left, beside: right)
    return source(product.range, with: [dividend, operand(right, beside: left)])
  }

  /// An interval that keeps its months and days apart, and the number by which it is multiplied.
  private struct Shift {
    var interval: Fragment
    /// Set if the interval is a literal of whole milliseconds without months.
    var milliseconds: Int64?
    var factor: Expression?
  }

  private func shift(_ value: Expression) throws(SQLError) -> Shift? {
    let inner = value.withoutParentheses
    if inner.kind == .infix, inner.name == "*", types[inner] == .duration {
      let side = types[inner.children[0]].isInterval ? 0 : 1
      guard var shift = try shift(inner.children[side]), shift.factor == nil else { return nil }
      shift.factor = inner.children[1 - side]
      return shift
    }
    guard inner.kind == .cast, types.target(of: inner) == .interval else {
      return types[inner] == .interval ? Shift(interval: "\(inner)") : nil
    }
    guard let (text, interval) = try intervalLiteral(inner) else {
      return Shift(interval: "\(inner.children[0])")
    }
    return Shift(interval: "\(text.sqlLiteral)", milliseconds: interval.fixedMilliseconds)
  }

  /// Puts the terms of a long sum in parentheses, ten at a time. Each operator becomes a call around the earlier terms,
  /// and SQLite's parser can nest only about 30 calls.
  private func regroup(_ sum: Expression) -> Fragment? {
    let chain = Array(
      sequence(first: sum) { $0.children.first }.prefix {
        $0.kind == .infix && ($0.name == "+" || $0.name == "-")
      }.reversed())
    guard chain.count > 16, case let terms = [chain[0].children[0]] + chain.map({ $0.children[1] }),
      terms.allSatisfy({ types[$0] == .unknown || types[$0].isNumeric && !types[$0].isTime })
    else { return nil }
    var (text, count): (Fragment, Int) = ("((\(terms[0])", 1)
    for (operation, term) in zip(chain, terms.dropFirst()) {
      let startsGroup = count >= 10 && operation.name == "+"
      text.appendLiteral(startsGroup ? ") + (" : " \(operation.name) ")
      text.appendInterpolation(term)
      count = startsGroup ? 1 : count + 1
    }
    return "\(text)))"
  }

  private func bind(sum: Expression) throws(SQLError) -> Fragment? {
    if let grouped = regroup(sum) { return grouped }
    var (time, span) = (sum.children[0], sum.children[1])
    if types[time].isInterval, types[span].isInterval {
      return "(\(milliseconds(time)) \(sum.name) \(milliseconds(span)))"
    }
    if sum.name == "+", types[time].isInterval { swap(&time, &span) }
    if sum.name == "-", types[time] == .date, types[span] == .date {
      return "(date(\(time)) - date(\(span)))"
    }
    if types[time] == .date, types.isWhole(span) {
      return "date(add_interval(\(time), '1 day', \(sum.name)(\(span))))"
    }
    if types[sum] == .number {
      return source(sum.range, with: [operand(time, beside: span), operand(span, beside: time)])
    }
    guard let shift = try shift(span) else { return nil }
    let isClock = tokens[time.withoutParentheses.token].syntax == "current_timestamp"
    if let milliseconds = shift.milliseconds, isClock || types[time] == .instant {
      // A view can follow the clock in this form.
      let fixed = duration(milliseconds)
      let amount: Fragment = shift.factor.map { "(\($0)) * \(fixed)" } ?? fixed
      return isClock ? "iso(now() \(sum.name) \(amount))" : "(\(time) \(sum.name) \(amount))"
    }
    let factor: Fragment = shift.factor.map { "(\($0))" } ?? "1"
    let result: Fragment = "add_interval(\(time), \(shift.interval), \(sum.name)\(factor))"
    return types[time] == .instant ? "ms(\(result))" : result
  }

  func duration(_ milliseconds: Int64) -> Fragment {
    let call = "ms('\(DurationText.format(.milliseconds(abs(milliseconds))))')"
    return milliseconds < 0 ? "(-\(call))" : "\(call)"
  }
}
