// Parses the operands and type names that PostgreSQL has and SQLite lacks.
import Wire

extension SyntaxParser {
  private static let literalTypes = Set(
    words:
      "date interval json jsonb numeric time timestamp timestamptz uuid")
  private static let intervalUnits = Set(words: "year month day hour minute second")

  /// Returns nil, without moving, if no such operand starts here.
  func postgresOperand(in select: Select) throws(Failure) -> Expression? {
    let start = position
    switch (peek(), peek(1)) {
    case ("array", "["):
      position += 2
      let items = peek() == "]" ? [] : try expressions(in: select)
      try expect("]")
      return try node(.array, from: start, token: start, items, in: select)
    case ("any", "("), ("some", "("), ("all", "("):
      position += 2
      let query = startsQuery ? try query(parent: select.query, outer: select) : nil
      let array = query == nil ? [try expression(in: select)] : []
      try expect(")")
      let quantifier = try node(.quantifier, from: start, token: start, array, in: select)
      quantifier.query = query
      return quantifier
    case ("extract", "("), ("position", "("), ("substring", "("), ("trim", "("):
      return try callWithKeywords(in: select)
    case (let name, _) where Self.literalTypes.contains(name):
      return try typedLiteral(in: select)
    default: return nil
    }
  }

  func cast(_ value: Expression, from start: Int, to type: Range<Int>) throws(Failure) -> Expression
  {
    let cast = try node(.cast, from: start, token: type.lowerBound, [value], in: value.select)
    cast.typeTokens = type
    return cast
  }

  /// Reads a type such as `int`, `double precision`, `text[]` or `timestamp(3) with time zone`.
  func typeName() throws(Failure) -> Range<Int> {
    let start = try name()
    if !skip("precision") { skip("varying") }
    if skip("(") { try skipToClosingParenthesis() }
    if ["with", "without"].contains(peek()), (peek(1), peek(2)) == ("time", "zone") {
      position += 3
    }
    if position < tokens.count, tokens[position].kind == .quotedName, tokens[position].text.isEmpty
    {
      position += 1
    }
    return start..<position
  }

  /// Reads `date '2026-01-31'` or `interval '3' day` as a cast.
  private func typedLiteral(in select: Select) throws(Failure) -> Expression? {
    let start = position
    guard peek(1) != "(", let type = try? typeName(), position < tokens.count,
      tokens[position].kind == .string
    else {
      position = start
      return nil
    }
    position += 1
    let literal = try node(.literal, from: position - 1, token: position - 1, in: select)
    if tokens[start].syntax == "interval", Self.intervalUnits.contains(peek()) { position += 1 }
    return try cast(literal, from: start, to: type)
  }

  /// Reads a call whose arguments can be separated by keywords, as in `substring(x FROM 2 FOR 3)`. The field of
  /// `extract` is not an argument.
  private func callWithKeywords(in select: Select) throws(Failure) -> Expression {
    let (start, name) = (position, peek())
    position += 2
    if name == "extract" {
      try self.name()
      try expect("from")
    } else if name == "trim", ["both", "leading", "trailing"].contains(peek()),
      ![",", ")"].contains(peek(1))
    {
      position += 1
      skip("from")
    }
    // The operator IN must not continue the first argument of `position`.
    var arguments = [try expression(in: select, from: name == "position" ? 5 : 0)]
    while skip(",") || skip("from") || skip("for") || skip("in") {
      arguments.append(try expression(in: select))
    }
    try expect(")")
    return try node(.call, from: start, token: start, arguments, in: select)
  }
}
