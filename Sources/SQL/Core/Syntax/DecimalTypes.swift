// Finds the expressions that compute with declared decimal columns, and their numbers of decimal places.
import Wire

/// A view stores its aggregates in the form that follows from these rules, so later versions must infer the same.
package final class DecimalTypes {
  package struct NumberType {
    /// The number of decimal places, or nil for a floating-point result. A value of an unknown type counts as an
    /// integer. `DecimalFunctions` keeps its fraction if it has one.
    package var scale: Int?
    /// Whether the value derives from a decimal column.
    var isDeclared = false
    /// Whether the value can have more than 15 digits, all of which count. See `DecimalDigits`.
    var mayBeLong = false

    static let integer = NumberType(scale: 0)

    package var isDecimal: Bool { isDeclared && scale != nil }
  }

  private static let scaleMax = 1000
  private static let integerFunctions = Set(
    words:
      """
      array_contains count dense_rank instr json_array_length json_extract length ntile rank \
      row_number sign unixepoch
      """)

  private let kinds: ValueKinds
  private let columns: DeclaredColumns
  private let isExact: Bool
  private var known: [ObjectIdentifier: NumberType] = [:]
  private var depth = 0

  private var names: NameResolver { kinds.names }

  /// - Parameter isExact: See `BoundStatement.isExact`.
  init(_ kinds: ValueKinds, columns: DeclaredColumns, isExact: Bool) {
    (self.kinds, self.columns, self.isExact) = (kinds, columns, isExact)
  }

  package subscript(expression: Expression) -> NumberType {
    let id = ObjectIdentifier(expression)
    if let type = known[id] { return type }
    depth += 1
    defer { depth -= 1 }
    guard depth < SyntaxParser.heightMax else { return NumberType() }
    known[id] = .integer
    let type = infer(expression)
    known[id] = type
    return type
  }

  private func common(_ expressions: [Expression], by combine: (Int, Int) -> Int = max)
    -> NumberType
  {
    common(types: expressions.map { self[$0] }, by: combine)
  }

  private func common(types: [NumberType], by combine: (Int, Int) -> Int = max) -> NumberType {
    let scales = types.compactMap(\.scale)
    return NumberType(
      scale: scales.count == types.count ? min(scales.reduce(0, combine), Self.scaleMax) : nil,
      isDeclared: types.contains(where: \.isDeclared), mayBeLong: types.contains(where: \.mayBeLong)
    )
  }

  /// A sum or a product can have more digits than its operands.
  private func grown(_ expression: Expression, by combine: (Int, Int) -> Int = max) -> NumberType {
    var type = common(expression.children, by: combine)
    type.mayBeLong = (type.isDecimal || type.mayBeLong) && kinds[expression] == .number
    return type
  }

  private func floating(_ expression: Expression) -> NumberType {
    NumberType(scale: nil, isDeclared: common(expression.children).isDeclared)
  }

  private func infer(_ expression: Expression) -> NumberType {
    if case let alternatives = ValueKinds.alternatives(of: expression), !alternatives.isEmpty {
      return common(alternatives)
    }
    let children = expression.children
    switch (expression.kind, expression.name) {
    case (.literal, _): return type(ofLiteral: names.tokens[expression.token])
    case (.column, _), (.subquery, _): return type(ofReference: expression)
    case (.prefix, "-"), (.call, "abs"): return common(children)
    case (.infix, "+"), (.infix, "-"), (.call, "sum"): return grown(expression)
    case (.infix, "*"): return grown(expression, by: +)
    case (.call, "cast_whole"): return .integer
    case (.call, "total"):
      return NumberType(scale: common(children).scale, isDeclared: common(children).isDeclared)
    case (.call, "decimal_sum"), (.call, LongDecimalFunctions.fromKey):
      return NumberType(scale: 0, isDeclared: true, mayBeLong: true)
    case (.call, "ceil"), (.call, "ceiling"), (.call, "floor"),
      (.call, "trunc") where children.count == 1:
      let isLong = isExact && common(children).mayBeLong
      return NumberType(scale: 0, isDeclared: isLong, mayBeLong: isLong)
    case (.infix, "/"): return floating(expression)
    case (.call, DecimalFunctions.fromUnits):
      return NumberType(scale: Int(children[1].name), isDeclared: true)
    case (.call, "round"), (.call, "trunc"):
      let places = children.count == 1 ? 0 : Int(children[1].name) ?? 0
      return NumberType(
        scale: min(max(places, 0), Self.scaleMax), isDeclared: self[children[0]].isDeclared,
        mayBeLong: self[children[0]].mayBeLong)
    case (.call, let name):
      return Self.integerFunctions.contains(name) ? .integer : floating(expression)
    case (.cast, "decimal"), (.cast, "number"), (.cast, "numeric"):
      let type = names.tokens[expression.token...expression.range.upperBound].map(\.text)
      let places = type.count == 7 && type[3] == "," ? Int(type[4]) : nil
      let precision = type.dropFirst(2).first.flatMap { Int($0) } ?? .max
      let scale = self[children[0]].scale ?? (isExact ? 0 : nil)
      return NumberType(
        scale: places.map { min($0, Self.scaleMax) } ?? scale, isDeclared: true,
        mayBeLong: precision > 15)
    case (.cast, let name): return name.contains("int") ? .integer : floating(expression)
    default: return .integer
    }
  }

  /// As in MySQL, a number with an exponent is floating point. `makeLiteralsExact` respells a few others that way.
  private func type(ofLiteral token: SQLToken) -> NumberType {
    guard token.kind == .number, var number = Double(token.text).map({ "\($0)" }) else {
      return .integer
    }
    let isRespelled = token.text.utf8.count >= 23
    if !isRespelled { number = token.text.asciiLowercased }
    guard isRespelled || !number.contains("e") else { return NumberType() }
    let parts = number.split(separator: "e")
    let places = parts[0].drop { $0 != "." }.dropFirst().count
    let exponent = parts.dropFirst().first.flatMap { Int($0) } ?? 0
    return NumberType(scale: min(max(places - exponent, 0), Self.scaleMax))
  }

  private func type(ofReference reference: Expression) -> NumberType {
    let origin = names.origin(of: reference)
    if let type = type(at: origin) { return type }
    if let source = names.source(of: reference),
      let type = type(ofColumn: names.tokens[reference.token].text, inStarsOf: source)
    {
      return type
    }
    // A `*` over a UNION of stars hides where a column comes from, but keeps its name.
    if isExact, case .unknown = origin, let source = names.source(of: reference),
      names.subquery(of: source) != nil, case let name = names.tokens[reference.token].text,
      columns.contains(where: { $0.name == name && $0.mayBeLong })
    {
      return NumberType(scale: DeclaredColumn.anyScale, isDeclared: true, mayBeLong: true)
    }
    // The columns of a view's group.
    let kind = kinds[reference]
    return NumberType(
      scale: kind == .floating ? nil : 0, isDeclared: kind == .decimal, mayBeLong: kind == .decimal)
  }

  private func type(at origin: NameResolver.Origin) -> NumberType? {
    if case .expressions(let arms) = origin {
      // The type of a recursive SELECT is not known yet while its own columns are inferred.
      var type = common(arms)
      if arms.count > 1, type.isDecimal { type.mayBeLong = true }
      return type
    }
    guard let column = columns.column(at: origin, names), let scale = column.scale else {
      return nil
    }
    return NumberType(scale: scale, isDeclared: true, mayBeLong: column.mayBeLong)
  }

  /// Follows a column into `SELECT * FROM a UNION ALL SELECT * FROM b`, where it has no single origin.
  private func type(ofColumn name: String, inStarsOf source: Source) -> NumberType? {
    guard let selects = names.subquery(of: source)?.query.selects, selects.count > 1 else {
      return nil
    }
    let types = selects.compactMap { select -> NumberType? in
      let stars = select.results.filter { $0.expression == nil }
      let sources = stars.flatMap { names.sources(ofStar: $0, in: select) }
      return sources.compactMap { names.origin(ofColumn: name, in: $0) }.first.flatMap(type(at:))
    }
    return types.isEmpty ? nil : common(types: types)
  }
}
