// Parses expressions by the precedence of their operators.
import Wire

extension SyntaxParser {
  private enum Level {
    static let not = 2
    static let equality = 3
    static let concatenation = 8
    static let sign = 12
  }

  private static func levels(_ higher: [String]) -> [String: Int] {
    let lower = [
      "or", "and", "", "= == != <> is in like glob regexp match between isnull notnull not",
      "< <= > >=",
    ]
    return Dictionary(
      uniqueKeysWithValues: (lower + higher).enumerated().flatMap { level, words in
        Set(words: words).map { ($0, level) }
      })
  }

  private static let boundLevels = levels(["& | << >>", "+ -", "* / %", "|| -> ->>", "collate"])
  /// Unlike in PostgreSQL, a path binds more tightly than arithmetic and as tightly as `::`.
  private static let unboundLevels = levels([
    "& | << >> ||", "+ -", "* / %", "^", "-> ->> :: at", "collate",
  ])

  /// The level of the operator at the current position.
  private var level: Int? {
    guard isUnbound else { return Self.boundLevels[peek()] }
    if peek() == "ilike" || peek() == "~" || peek() == "!" && peek(1) == "~" {
      return Level.equality
    }
    return peek() == "at" && (peek(1), peek(2)) != ("time", "zone")
      ? nil : Self.unboundLevels[peek()]
  }

  func expressions(in select: Select) throws(Failure) -> [Expression] {
    try list { () throws(Failure) in try expression(in: select) }
  }

  /// - Parameter lowest: The level of the weakest operator that continues the expression.
  func expression(in select: Select, from lowest: Int = 0) throws(Failure) -> Expression {
    nesting += 1
    defer { nesting -= 1 }
    guard nesting < Self.nestingMax else { throw Failure(isTooDeep: true) }
    let siblingHeight = height
    height = 0
    defer { height = max(height, siblingHeight) }
    var left = try operand(in: select)
    while let level, level >= lowest {
      left = try operation(after: left, level: level)
    }
    return left
  }

  func node(
    _ kind: Expression.Kind, from start: Int, token: Int, _ children: [Expression] = [],
    in select: Select
  ) throws(Failure) -> Expression {
    height += 1
    guard height <= Self.heightMax else { throw Failure(isTooDeep: true) }
    let node = Expression(
      kind, start...(position - 1), token: token, name: tokens[token].text.asciiLowercased,
      children: children, in: select)
    nodes.append(node)
    return node
  }

  private func operation(after left: Expression, level: Int) throws(Failure) -> Expression {
    let select = left.select
    if !skip("!"), skip("not"),
      !["in", "like", "ilike", "glob", "regexp", "match", "between", "null"].contains(peek())
    {
      throw Failure()
    }
    guard position < tokens.count else { throw Failure() }
    let (token, syntax) = (position, peek())
    position += 1
    func finish(_ kind: Expression.Kind, _ others: [Expression]) throws(Failure) -> Expression {
      try node(kind, from: left.range.lowerBound, token: token, [left] + others, in: select)
    }
    switch syntax {
    case "null", "isnull", "notnull": return try finish(.postfix, [])
    case "::": return try cast(left, from: left.range.lowerBound, to: typeName())
    case "at": position += 2
    case "~": skip("*")
    case "collate":
      try name()
      return try finish(.collate, [])
    case "between":
      let low = try expression(in: select, from: Level.not)
      try expect("and")
      return try finish(.between, [low, expression(in: select, from: level + 1)])
    case "in":
      guard skip("(") else {
        try name()
        if skip("(") { try skipToClosingParenthesis() }
        return try finish(.postfix, [])
      }
      let query = startsQuery ? try query(parent: select.query, outer: select) : nil
      let items = query != nil || peek() == ")" ? [] : try expressions(in: select)
      try expect(")")
      let membership = try finish(.membership, items)
      membership.query = query
      return membership
    case "is":
      skip("not")
      if skip("distinct") { try expect("from") }
    default: break
    }
    var operands = [try expression(in: select, from: level + 1)]
    if !isUnbound, syntax == "||", [.column, .call, .group].contains(operands[0].kind) {
      // SQLite would apply the path in `a || b->>'c'` to the joined text.
      while peek() == "->" || peek() == "->>" {
        operands[0] = try operation(after: operands[0], level: Level.concatenation)
        operands[0].isRegrouped = true
      }
    }
    if level == Level.equality, skip("escape") {
      operands.append(try expression(in: select, from: level + 1))
    }
    return try finish(.infix, operands)
  }

  private func operand(in select: Select) throws(Failure) -> Expression {
    guard position < tokens.count else { throw Failure() }
    if isUnbound, let form = try postgresOperand(in: select) { return form }
    let (start, token) = (position, tokens[position])
    position += 1
    func finish(_ kind: Expression.Kind, _ children: [Expression] = []) throws(Failure)
      -> Expression
    {
      try node(kind, from: start, token: start, children, in: select)
    }
    switch token.syntax {
    case "-", "+", "~": return try finish(.prefix, [expression(in: select, from: Level.sign)])
    case "not": return try finish(.prefix, [expression(in: select, from: Level.not)])
    case "case": return try conditional(from: start, in: select)
    case "cast" where skip("("), "try_cast" where skip("("):
      let value = try expression(in: select)
      try expect("as")
      let type = position
      try skipToClosingParenthesis()
      guard type < position - 1 else { throw Failure() }
      return try cast(value, from: start, to: type..<position - 1)
    case "exists" where skip("("), "(" where startsQuery:
      let query = try query(parent: select.query, outer: select)
      try expect(")")
      let subquery = try finish(token.syntax == "(" ? .subquery : .exists)
      subquery.query = query
      return subquery
    case "(":
      let items = try expressions(in: select)
      try expect(")")
      return try finish(items.count == 1 ? .group : .row, items)
    case "null", "true", "false", "current_date", "current_time", "current_timestamp":
      return try finish(.literal)
    default: break
    }
    if token.kind == .parameter { return try finish(.parameter) }
    if [.string, .number, .blob].contains(token.kind) { return try finish(.literal) }
    position = start
    var last = try name()
    if skip("(") { return try call(from: start, in: select) }
    while skip(".") { last = try name() }
    return try node(.column, from: start, token: last, in: select)
  }

  private func conditional(from start: Int, in select: Select) throws(Failure) -> Expression {
    var children = peek() == "when" ? [] : [try expression(in: select)]
    var branches: [Expression] = []
    while skip("when") {
      children.append(try expression(in: select))
      try expect("then")
      branches.append(try expression(in: select))
      children += branches.suffix(1)
    }
    if skip("else") {
      branches.append(try expression(in: select))
      children += branches.suffix(1)
    }
    try expect("end")
    let conditional = try node(.conditional, from: start, token: start, children, in: select)
    conditional.branches = branches
    return conditional
  }

  private func call(from start: Int, in select: Select) throws(Failure) -> Expression {
    if !skip("all") { skip("distinct") }
    let arguments = skip("*") || peek() == ")" ? [] : try expressions(in: select)
    var order = try orderTerms(in: select)
    try expect(")")
    if peek(1) == "group", peek(2) == "(", skip("within") {
      position += 2
      order = try orderTerms(in: select)
      try expect(")")
    }
    var filter: Expression?
    var window: Window?
    if peek(1) == "(", skip("filter") {
      position += 1
      try expect("where")
      filter = try expression(in: select)
      try expect(")")
    }
    if skip("over") {
      if peek() == "(" {
        window = try self.window(in: select)
      } else if isAtName {
        window = Window()
        window?.base = tokens[try name()].text.asciiLowercased
      } else {
        position -= 1
      }
    }
    let call = try node(.call, from: start, token: start, arguments, in: select)
    (call.filter, call.window, call.order) = (filter, window, order)
    return call
  }
}
