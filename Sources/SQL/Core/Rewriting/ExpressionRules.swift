// Corrects or observes the operators, casts and functions that other dialects read differently.
import Wire

extension StatementRewriter {
  /// The position of the argument that is a time.
  private static let timeArguments = [
    "add_interval": 0, "cast_time": 0, "date": 0, "date_part": 1, "date_trunc": 1, "datetime": 0,
    "from_local": 0, "iso": 0, "ms": 0, "strftime": 1, "time": 0, "to_local": 0, "tumble": 0,
  ]

  private static let exactFunctions = Set(words: "abs ceil ceiling floor mod round sign sum trunc")

  /// Lets the magnitude of a field's number decide its unit. A computed number is always in milliseconds.
  func readAsEpochTime(_ value: Expression) {
    guard connection.isExact, kinds[value] == .unknown else { return }
    wrap(value, in: RewriteFunctions.epochTime)
  }

  func rewriteOperation(_ operation: Expression) {
    let (left, right) = (operation.children[0], operation.children[1])
    switch operation.name {
    case "->", "->>": rewriteLookup(operation)
    case "+", "-": rewriteSum(operation)
    case "/" where connection.isExact && !operation.children.contains(where: isFloatCast):
      let isDecimal = operation.children.contains(where: isDecimal)
      edits.replace(operation.token, with: ",")
      edits.wrap(
        operation.range, DecimalFunctions.divide + "(", ", \(isDecimal ? 1 : 0))", isInnermost: true
      )
    case "*", "/", "%":
      for operand in [left, right] {
        if operation.name == "%" { expectShort(operand) }
        if operation.name == "%", operand.kind != .literal || Int64(operand.name) == nil {
          wrap(operand, as: .integer)
        } else if mayBeText(operand) {
          wrap(operand, as: .number)
        }
      }
      // SQLite keeps a whole number as an integer, and would drop the quotient's fraction.
      if operation.name == "/", let decimal = [left, right].first(where: isDecimal) {
        edits.wrap(decimal.range, "CAST(", "AS REAL)")
      }
      guard connection.isExact, operation.name != "*", Double(right.name) ?? 0 == 0 else { break }
      edits.replace(operation.token, with: ",")
      edits.wrap(
        operation.range, RewriteFunctions.divide + "(", ", \(operation.name == "%" ? "1" : "0"))",
        isInnermost: true)
    case "||":
      if kinds[left] == .predicate, kinds[right] == .predicate {
        noteMistake(Self.orNote, at: operation)
      }
      guard [left, right].allSatisfy({ kinds[$0] == .unknown || isJSONLiteral($0) }) else { break }
      for operand in [left, right] where !isConstant(operand) { wrap(operand, as: .joined) }
    case "and", "or":
      guard kinds[left] == .plainText || kinds[right] == .plainText else { break }
      noteMistake(
        "Text is used as a condition, as in x = 'a' OR 'b', where it counts as false. Write "
          + "x IN ('a', 'b').", at: operation)
    default: break
    }
  }

  /// Finds `WHERE a || b`.
  func checkConditions(of select: Select) {
    let conditions = [select.condition, select.having] + select.sources.map(\.condition)
    for condition in conditions.compactMap({ $0 })
    where condition.operands(of: "and").contains(where: { $0.kind == .infix && $0.name == "||" }) {
      noteMistake(Self.orNote, at: condition)
    }
    for case let condition? in conditions {
      condition.forEach { part in
        // `a = 1 || b = 2` means `(a = (1 || b)) = 2`.
        guard part.isComparison, let inner = part.children.first, inner.isComparison,
          inner.children[1].name == "||"
        else { return }
        noteMistake(Self.orNote, at: inner.children[1])
      }
    }
  }

  func rewriteCast(_ cast: Expression) {
    let type = tokens[cast.token...cast.range.upperBound].prefix(6).map(\.text)
    if kinds[cast] == .number, mayBeText(cast.children[0]) { wrap(cast.children[0], as: .number) }
    guard isDecimal(cast), type.count >= 4, type[1] == "(" else { return }
    let scale = type[3] == "," && type.count == 6 ? Int(type[4]) : 0
    guard let scale, let precision = Int(type[2]) else { return }
    wrap(cast.children[0], in: RewriteFunctions.scaled, "\(scale)", "\(precision)")
  }

  func rewriteCall(_ call: Expression) {
    let arguments = call.children
    guard let first = arguments.first else { return }
    if let position = Self.timeArguments[call.name], position < arguments.count,
      call.name != "tumble" || arguments.count > 1 && kinds[arguments[1]].isText,
      !arguments.contains(where: { ["unixepoch", "julianday", "auto"].contains($0.name) })
    {
      readAsEpochTime(arguments[position])
    }
    if Self.exactFunctions.contains(call.name) { arguments.forEach(expectShort) }
    switch call.name {
    case "text_like" where connection.isTicket, "text_ilike" where connection.isTicket:
      escapeValues(inPattern: arguments[1], isGlob: false)
    case "like" where connection.isTicket, "glob" where connection.isTicket:
      escapeValues(inPattern: first, isGlob: call.name == "glob")
    case "json_extract": rewriteLookup(call)
    case "json_type", "json_array_length": watchPath(in: arguments)
    case "array_contains" where arguments.count > 1:
      guard let probe = checks.addProbe(label: label(call)) else { break }
      if kinds[arguments[1]].isText { probe.uses.insert(.text) }
      if kinds[arguments[1]].isNumeric { probe.uses.insert(.number) }
      edits.replace(call.token, with: RewriteFunctions.arrayContains)
      edits.replace(call.range.upperBound, with: ", \(probe.index))")
    case "sum", "avg", "total":
      rewriteDecimalSum(call)
    case "min", "max":
      expect(.ordered, of: names.origin(of: first))
      if connection.isTicket { matchTypes(ofExtreme: arguments) }
      // The collation must not spread to the expressions that use the result.
      if collate(first) { edits.wrap(call.range, "(", ") COLLATE BINARY", isInnermost: true) }
    case "nullif" where arguments.count == 2 && isTimeEquality(first, arguments[1]):
      guard collate(first, isQuiet: !arguments.contains(where: isComputedTime)) else { break }
      edits.wrap(call.range, "(", ") COLLATE BINARY", isInnermost: true)
    case "date", "datetime", "time", "julianday", "unixepoch", "strftime":
      // These functions would take the milliseconds of early 1970 for seconds.
      guard let time = arguments.dropFirst(call.name == "strftime" ? 1 : 0).first,
        kinds[time] == .instant, names.origin(of: time).expression?.name == "ms"
      else { break }
      wrap(time, in: "iso")
    case "max_by" where arguments.count == 2 && isAppendTime(arguments[1]):
      edits.replace(call.token, with: RewriteFunctions.latest)
      edits.append(
        ", " + (offsetColumn(beside: arguments[1]) ?? "0"), after: arguments[1].range.upperBound)
    case "round" where arguments.count == 2 && arguments[1].kind != .literal:
      edits.replace(call.token, with: RewriteFunctions.rounded)
    case "json_array", "json_quote", "json_group_array", "json":
      for argument in arguments { keepBooleans(in: argument) }
    case "json_object", "json_group_object":
      for index in stride(from: 1, to: arguments.count, by: 2) {
        keepBooleans(in: arguments[index])
      }
    case "json_set", "json_insert", "json_replace":
      for index in stride(from: 2, to: arguments.count, by: 2) {
        keepBooleans(in: arguments[index])
      }
    default: break
    }
  }

  /// Makes a lookup of a constant path report whether it ever finds a value. Returns nil for any other expression.
  @discardableResult
  func rewriteLookup(_ lookup: Expression) -> ValueProbe? {
    if let known = probes[ObjectIdentifier(lookup)] { return known }
    let isCall = lookup.kind == .call && lookup.name == "json_extract"
    guard isCall || (lookup.kind == .infix && lookup.name.hasPrefix("->")),
      lookup.children.count == 2, !isConstant(lookup.children[0]), isConstant(lookup.children[1]),
      case let path = lookup.children[1].withoutParentheses,
      path.kind == .parameter || (path.kind == .literal && tokens[path.token].kind == .string),
      let probe = checks.addProbe(label: label(lookup))
    else { return nil }
    probe.lookup = isCall ? .extract : lookup.name == "->" ? .json : .value
    if connection.isExact {
      probe.longNumbers = longNumbersKey(of: lookup).flatMap { checks.longNumbers[$0] } ?? .rejected
    }
    probes[ObjectIdentifier(lookup)] = probe
    if isCall {
      edits.replace(lookup.token, with: RewriteFunctions.lookup)
      edits.replace(lookup.range.upperBound, with: ", \(probe.index))")
    } else {
      edits.replace(lookup.token, with: ",")
      edits.wrap(
        lookup.range, RewriteFunctions.lookup + "(", ", \(probe.index))", isInnermost: true)
    }
    return probe
  }

  /// Reports whether a function that takes a document and a constant path ever finds that path.
  func watchPath(in arguments: [Expression]) {
    guard arguments.count == 2, case let (document, path) = (arguments[0], arguments[1]),
      !isConstant(document), isConstant(path), kinds[path].isText,
      let probe = checks.addProbe(label: "\(label(document))->\(label(path))")
    else { return }
    probe.lookup = .document
    wrap(document, in: RewriteFunctions.lookup, edits.render(path.range), "\(probe.index)")
  }

  func wrap(_ operand: Expression, as role: TermRole) {
    wrap(operand, in: RewriteFunctions.term, "\(role.rawValue)")
  }

  func mayBeText(_ expression: Expression) -> Bool {
    !kinds[expression].isNumeric && kinds[expression] != .null
  }

  private func isJSONLiteral(_ expression: Expression) -> Bool {
    let (inner, brackets) = (expression.withoutParentheses, ["{}", "[]"])
    return inner.kind == .literal
      && brackets.contains(String(inner.name.prefix(1) + inner.name.suffix(1)))
  }

  private static let orNote = "The operator || joins text. For a logical or, write OR."

  func isDecimal(_ expression: Expression) -> Bool {
    let inner = expression.withoutParentheses
    if kinds[inner] == .decimal || decimals?[inner].isDecimal == true { return true }
    if inner.kind == .call, ["date_part", "interval_part"].contains(inner.name) { return true }
    if inner.kind == .cast { return ["decimal", "number", "numeric"].contains(inner.name) }
    let keepsType =
      inner.kind == .call
      ? ["abs", "coalesce", "max", "min", "nullif", "sum"].contains(inner.name)
      : [.infix, .prefix].contains(inner.kind) && ["+", "-", "*"].contains(inner.name)
    if keepsType { return inner.children.contains(where: isDecimal) }
    return inner.kind == .column && names.origin(of: inner).expression?.kind == .cast
      && names.origin(of: inner).expression.map(isDecimal) == true
  }

  func checkIsNotDate(_ sum: Expression) {
    if sum.range.count == 5, case let written = text.source(of: Range(sum.range)),
      written.utf8.count == 10, ValueKind(text: written) == .timeText
    {
      noteMistake("\(written) is a subtraction. For a date, write '\(written)'.", at: sum)
    }
  }

  /// SQLite would compute with the number at the start of text, such as the year of a time.
  private func rewriteSum(_ sum: Expression) {
    let (left, right) = (sum.children[0], sum.children[1])
    checkIsNotDate(sum)
    if sum.name == "-", mayBeText(left), mayBeText(right) {
      for operand in sum.children { expectShort(operand) }
      edits.replace(sum.token, with: ",")
      return edits.wrap(sum.range, RewriteFunctions.difference + "(", ")", isInnermost: true)
    }
    for (operand, other) in [(left, right), (right, left)] where mayBeText(operand) {
      let isTime = [.instant, .duration].contains(kinds[other])
      // The operand beside a time can be a duration, whose magnitude says nothing.
      if kinds[other] == .duration { readAsEpochTime(operand) }
      wrap(operand, as: isTime ? .milliseconds : .number)
    }
  }

  /// A sort or a subquery turns a boolean into a number, so this restores the type that its source had.
  private func keepBooleans(in value: Expression) {
    for alternative in ValueKinds.alternatives(of: value) { keepBooleans(in: alternative) }
    if ["value", "atom"].contains(value.name), let source = names.source(of: value),
      case .function = source.kind, let table = qualifier(of: source)
    {
      let type = table + ".type"
      return edits.wrap(value.range, "iif(\(type) IN ('true', 'false'), json(\(type)), ", ")")
    }
    // A window function takes its value from stored rows.
    let source = value.window == nil ? value : ValueKinds.alternatives(of: value).first ?? value
    guard source.kind == .column || source.kind == .subquery, kinds[source] == .unknown,
      let probe = probe(for: names.origin(of: source))
    else { return }
    wrap(value, in: RewriteFunctions.boolean, "\(probe.index)")
  }
}
