// Parses SELECT statements, both as users write them and after binding.
import Wire

final class SyntaxParser {
  /// After a failure, `position` is the first token that does not fit.
  struct Failure: Error {
    var isTooDeep = false
  }

  /// Both exceed the limits of SQLite's own parser.
  static let nestingMax = 200
  static let heightMax = 2000
  private static let joinWords = Set(words: "cross full inner left natural outer right")
  /// The keywords that SQLite never accepts as unquoted names.
  static let reservedWords = Set(
    words: """
      add all alter and as autoincrement between case check collate commit constraint create \
      default deferrable delete distinct drop else escape except exists foreign from group having \
      in index insert intersect into is isnull join limit not nothing notnull null on or order \
      primary references returning select set table then to transaction union unique update using \
      values when where
      """)

  let tokens: [SQLToken]
  /// Whether to accept PostgreSQL's forms and precedence too.
  let isUnbound: Bool
  var position = 0
  var nesting = 0
  /// The levels of the current expression so far, including those in its subqueries, filters and windows. Its limit
  /// bounds all recursion over the tree, including deallocation.
  var height = 0
  private(set) var queries: [Query] = []
  var nodes: [Expression] = []

  init(_ tokens: [SQLToken], isUnbound: Bool) {
    (self.tokens, self.isUnbound) = (tokens, isUnbound)
  }

  var startsQuery: Bool { position < tokens.count && tokens[position].startsQuery }

  func peek(_ distance: Int = 0) -> String {
    position + distance < tokens.count ? tokens[position + distance].syntax : ""
  }

  @discardableResult
  func skip(_ syntax: String) -> Bool {
    guard peek() == syntax else { return false }
    position += 1
    return true
  }

  func expect(_ syntax: String) throws(Failure) { guard skip(syntax) else { throw Failure() } }

  var isAtName: Bool {
    position < tokens.count && (tokens[position].isName || tokens[position].kind == .string)
      && !Self.reservedWords.contains(peek())
  }

  /// Returns the index of the name.
  @discardableResult
  func name() throws(Failure) -> Int {
    guard isAtName else { throw Failure() }
    position += 1
    return position - 1
  }

  func list<Item>(_ item: () throws(Failure) -> Item) throws(Failure) -> [Item] {
    var items = [try item()]
    while skip(",") { items.append(try item()) }
    return items
  }

  func statement() throws(Failure) -> Query {
    let root = try query(parent: nil, outer: nil)
    guard tokens[position...].allSatisfy({ $0.syntax == ";" }) else { throw Failure() }
    return root
  }

  func query(parent: Query?, outer: Select?) throws(Failure) -> Query {
    nesting += 1
    defer { nesting -= 1 }
    guard nesting < Self.nestingMax else { throw Failure(isTooDeep: true) }
    let query = Query(parent: parent, outer: outer)
    let start = position
    if skip("with") {
      skip("recursive")
      repeat { try commonTable(of: query) } while skip(",")
    }
    var operatorToken = start
    repeat {
      query.selects.append(try select(in: query))
      query.selects.last?.operatorToken = operatorToken
      operatorToken = position
    } while skipOperator(of: query)
    let last = query.selects[query.selects.count - 1]
    last.currentClause = .orderBy
    query.order = try orderTerms(in: last)
    last.currentClause = .other
    try limits(of: query, in: last)
    query.range = start...(position - 1)
    queries.append(query)
    return query
  }

  private func limits(of query: Query, in select: Select) throws(Failure) {
    let start = position
    var count: Expression?
    func offset() throws(Failure) {
      guard query.offset == nil, skip("offset") else { return }
      query.offset = try expression(in: select)
      if !skip("rows") { skip("row") }
    }
    try offset()
    if skip("limit") {
      if !skip("all") { count = try expression(in: select) }
      if query.offset == nil, skip(",") {
        (query.offset, count) = (count, try expression(in: select))
      }
    } else if skip("fetch") {
      if !skip("first") { try expect("next") }
      if !["row", "rows"].contains(peek()) { count = try expression(in: select) }
      if !skip("rows") { try expect("row") }
      try expect("only")
    }
    try offset()
    query.limits = [count, query.offset].compactMap { $0 }
    query.limitTokens = start..<position
  }

  func orderTerms(in select: Select) throws(Failure) -> [OrderTerm] {
    guard skip("order") else { return [] }
    try expect("by")
    return try list { () throws(Failure) in
      let expression = try expression(in: select)
      let isDescending = !skip("asc") && skip("desc")
      let nulls = try skip("nulls") ? tokens[name()].syntax : nil
      return OrderTerm(
        expression: expression, isDescending: isDescending,
        hasNullsFirst: nulls.map { $0 == "first" }, end: position - 1)
    }
  }

  /// Parses a definition in parentheses.
  func window(in select: Select) throws(Failure) -> Window {
    let window = Window()
    let frames = ["rows", "range", "groups"]
    try expect("(")
    if isAtName, peek() != "partition", !frames.contains(peek()) {
      window.base = tokens[try name()].text.asciiLowercased
    }
    if skip("partition") {
      try expect("by")
      window.partition = try expressions(in: select)
    }
    window.order = try orderTerms(in: select)
    if frames.contains(peek()) { window.frame = peek() }
    let start = position
    try skipToClosingParenthesis()
    window.hasDistance = (start..<position).contains {
      ["preceding", "following"].contains(tokens[$0].syntax) && tokens[$0 - 1].syntax != "unbounded"
    }
    return window
  }

  func skipToClosingParenthesis() throws(Failure) {
    var depth = 1
    while depth > 0 {
      guard position < tokens.count else { throw Failure() }
      depth += peek() == "(" ? 1 : peek() == ")" ? -1 : 0
      position += 1
    }
  }

  private func skipOperator(of query: Query) -> Bool {
    guard skip("union") || skip("except") || skip("intersect") else { return false }
    if !skip("all") { query.hasSetOperation = true }
    return true
  }

  private func commonTable(of query: Query) throws(Failure) {
    let name = tokens[try name()].text.asciiLowercased
    let columns = try skip("(") ? namesInParentheses() : []
    try expect("as")
    let isMaterialized = peek() == "materialized"
    skip("not")
    skip("materialized")
    try expect("(")
    query.commonTables[name] = (columns, try self.query(parent: query, outer: query.outer))
    query.commonTables[name]?.query.isMaterialized = isMaterialized
    try expect(")")
  }

  private func namesInParentheses() throws(Failure) -> [Int] {
    let names = try list { () throws(Failure) in try name() }
    try expect(")")
    return names
  }

  private func select(in query: Query) throws(Failure) -> Select {
    let (select, start) = (Select(in: query), position)
    defer { select.range = start...max(start, position - 1) }
    if skip("values") {
      select.rows = try expressions(in: select)
      return select
    }
    try expect("select")
    select.isExistenceTest = start >= 2 && tokens[start - 2].syntax == "exists"
    select.isDistinct = !skip("all") && skip("distinct")
    if select.isDistinct, skip("on") {
      try expect("(")
      // Like the terms of ORDER BY, these can name a result column.
      select.currentClause = .orderBy
      select.distinctTerms = try expressions(in: select)
      select.currentClause = .result
      try expect(")")
    }
    let first = position
    select.results = try list { () throws(Failure) in try result(in: select) }
    select.resultRange = first...(position - 1)
    select.currentClause = .from
    if skip("from") { try joins(in: select) }
    select.sourcesEnd = position - 1
    select.currentClause = .condition
    if skip("where") { select.condition = try expression(in: select) }
    select.currentClause = .groupBy
    if skip("group") {
      try expect("by")
      select.groupTerms = try expressions(in: select)
    }
    select.groupingEnd = position - 1
    select.currentClause = .having
    if skip("having") { select.having = try expression(in: select) }
    select.currentClause = .result
    guard skip("window") else { return select }
    repeat {
      let name = tokens[try name()].text.asciiLowercased
      try expect("as")
      select.windows.append((name, try window(in: select)))
    } while skip(",")
    return select
  }

  private func result(in select: Select) throws(Failure) -> Select.Result {
    if skip("*") { return Select.Result(starToken: position - 1) }
    if peek(1) == ".", peek(2) == "*" {
      position += 3
      return Select.Result(nameToken: position - 3, starToken: position - 1)
    }
    return Select.Result(expression: try expression(in: select), nameToken: try alias())
  }

  private func alias() throws(Failure) -> Int? {
    if skip("as") { return try name() }
    let startsClause =
      Self.joinWords.contains(peek()) || (peek() == "window" && peek(2) == "as")
      || isUnbound && startsLimit
    return isAtName && !startsClause ? try name() : nil
  }

  private var startsLimit: Bool {
    peek() == "fetch" && ["first", "next"].contains(peek(1))
      || peek() == "offset" && position + 1 < tokens.count
        && [.number, .parameter].contains(tokens[position + 1].kind)
  }

  private func joins(in select: Select) throws(Failure) {
    var words: [String] = []
    repeat {
      let (first, followsComma) = (select.sources.count, tokens[position - 1].syntax == ",")
      try source(in: select)
      let source = select.sources[select.sources.count - 1]
      if followsComma, first == select.sources.count - 1 { source.followsComma = true }
      if words.contains("right") || words.contains("full") {
        (select.hasIrregularJoin, source.keepsAllRows) = (true, true)
      }
      if words.contains("left") || words.contains("full") { source.isOptional = true }
      if skip("on") {
        let condition = try expression(in: select)
        if source.condition == nil {
          source.condition = condition
        } else {
          select.groupConditions.append(condition)
        }
      } else if skip("using") {
        try expect("(")
        for name in try namesInParentheses() {
          select.joinColumns.insert(tokens[name].text.asciiLowercased)
          source.joinColumnTokens.append(name)
        }
      }
      words = []
      while Self.joinWords.contains(peek()) {
        words.append(peek())
        select.joinWordTokens.append(position)
        position += 1
      }
    } while skip("join") || skip(",")
  }

  private func source(in select: Select) throws(Failure) {
    let start = position
    var kind = Source.Kind.named
    var qualifier: Int?
    if skip("(") {
      guard startsQuery else {
        nesting += 1
        guard nesting < Self.nestingMax else { throw Failure(isTooDeep: true) }
        select.hasIrregularJoin = true
        let isFirst = select.sources.isEmpty
        try joins(in: select)
        nesting -= 1
        try expect(")")
        if try alias() != nil || !isFirst { select.hasNestedJoin = true }
        return
      }
      kind = .subquery(try query(parent: select.query, outer: select.query.outer))
      try expect(")")
    } else {
      qualifier = try name()
      if skip("(") {
        kind = .function(peek() == ")" ? [] : try expressions(in: select))
        try expect(")")
      }
    }
    qualifier = try alias() ?? qualifier
    var columns: [Int] = []
    if case .subquery = kind, qualifier != nil, skip("(") { columns = try namesInParentheses() }
    if skip("not") { try expect("indexed") }
    let source = Source(kind, start...(position - 1), in: select)
    (source.qualifier, source.columnTokens) = (qualifier, columns)
    select.sources.append(source)
  }
}
