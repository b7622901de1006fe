// Turns the queries of a statement into blocks.
//
//     SELECT name FROM users u WHERE NOT EXISTS (SELECT 1 FROM orders o WHERE o.user = u.id)
//
// becomes
//
//     SELECT o.user AS key FROM orders o GROUP BY o.user                                      -- stage 1
//     SELECT name FROM users u LEFT JOIN "stage 1" s ON s.key = u.id WHERE s._key IS NULL     -- stage 2
//
// A subquery that only joins, filters and computes is merged into the block that reads it. `SelectScope` plans the
// expressions, and `StageBuilder` turns the blocks into definitions. The state of a view depends on the result, so a
// later version must plan each statement that this one accepts in the same way.
import Wire

final class StagePlanner {
  /// Bounds the growth from common table expressions that read each other several times.
  private static let itemsMax = 200

  /// The parsed statement, whose names are bound.
  let syntax: StatementRewriter
  /// Whether the statement has a construct that only stages support.
  var needsStages = false
  private(set) var warnings: [String] = []
  private let statement: ContinuousStatement
  private var inputs: [String: Relation] = [:]
  /// The stages of common table expressions, which all of their readers share.
  private var shared: [ObjectIdentifier: Relation] = [:]
  private var openQueries: Set<ObjectIdentifier> = []
  private var counts = (items: 0, relations: 0, fields: 0)
  private let parameterNumbers: [Int: Int]

  var names: NameResolver { syntax.names }
  var isExact: Bool { statement.definition.bound?.isExact == true }

  init(_ statement: ContinuousStatement) throws(SQLError) {
    guard let syntax = statement.compiled.parse() else {
      throw SQLError(.invalid, "The statement is nested too deeply to be kept up to date.")
    }
    (self.syntax, self.statement) = (syntax, statement)
    parameterNumbers = StatementParameters.numbers(in: syntax.tokens)
    for input in statement.inputs {
      let relation = Relation(name: input.table)
      relation.input = input
      relation.declaredColumns =
        statement.definition.declaredTables.first { $0.name == input.table }?.columns ?? []
      inputs[input.table] = relation
    }
    needsStages = syntax.tree.selects.count > 1 || !statement.definition.inputFields.isEmpty
  }

  /// Returns the last block.
  func plan() throws(SQLError) -> Block {
    if let token = syntax.tokens.firstIndex(where: { $0.text.contains(StageText.hidden) }) {
      throw refusal("the noncharacter U+FDD1", at: token)
    }
    var block = try block(of: syntax.tree.root, outer: nil, per: statement.definition.per)
    let hasHidden = block.columns.contains {
      $0.role == .hidden || $0.star?.relation?.blocks.isEmpty == false
    }
    // Only a plain block removes hidden members from `*`.
    if hasHidden, !block.isPlain {
      needsStages = true
      block = try flat(block)
    }
    block.columns.removeAll { $0.role == .hidden }
    return block
  }

  func refusal(_ construct: String, at token: Int) -> SQLError {
    let text = statement.compiled.text
    let offset = syntax.tokens[token].range.lowerBound
    needsStages = true
    return text.error(
      "A view cannot keep \(construct) up to date incrementally.",
      at: text.token(atRewrittenOffset: offset))
  }

  private var sizeRefusal: SQLError {
    refusal("more than \(Self.itemsMax) tables and subqueries", at: 0)
  }

  // MARK: Queries

  /// - Parameters:
  ///   - rowsMax: A limit that applies in addition to the query's own.
  ///   - ranksMax: The highest `row_number()` that the reader accepts.
  ///   - ignoresOrder: Whether `ORDER BY` and `LIMIT` cannot change what the reader sees.
  func block(
    of query: Query, outer: SelectScope?, per: [String] = [], rowsMax: Int64? = nil,
    ranksMax: Int64? = nil, ignoresOrder: Bool = false
  ) throws(SQLError) -> Block {
    guard openQueries.insert(ObjectIdentifier(query)).inserted else {
      throw refusal("a recursive query", at: query.range.lowerBound)
    }
    defer { openQueries.remove(ObjectIdentifier(query)) }
    // A chain of common table expressions would overflow the stack before its items are counted.
    guard openQueries.count <= Self.itemsMax else { throw sizeRefusal }
    var limit = try self.limit(of: query)
    if ignoresOrder { limit = nil }
    if let rowsMax { limit = min(limit ?? .max, rowsMax) }
    if limit == nil, !query.order.isEmpty, query === syntax.tree.root {
      needsStages = true
      warnings.append(
        "ORDER BY without LIMIT has no effect, because a view serves its rows in key order. Sort "
          + "them in the statement that reads the view.")
    }
    let order = limit == nil ? [] : query.order
    let block: Block
    if query.selects.count == 1 {
      block = try SelectScope(query.selects[0], outer: outer, self).plan(
        order: order, ranksMax: ranksMax)
    } else {
      block = try union(query, outer: outer, order: order)
    }
    guard let limit else {
      guard per.isEmpty else { throw SQLError(.invalid, "`per` needs ORDER BY and LIMIT.") }
      return block
    }
    guard block.limit == nil else {
      throw refusal("row_number() together with LIMIT", at: query.range.upperBound)
    }
    if block.order.isEmpty {
      guard rowsMax != nil else {
        throw refusal("LIMIT without ORDER BY", at: query.range.upperBound)
      }
      block.order = [(block.columns[0].name, "")]
    }
    (block.limit, block.per) = (limit, per)
    return block
  }

  private func limit(of query: Query) throws(SQLError) -> Int64? {
    guard let first = query.limits.first else { return nil }
    guard query.limits.count == 1 || integer(query.limits[1]) == 0 else {
      throw refusal("OFFSET", at: query.limits[1].token)
    }
    guard let limit = integer(first), limit != 0 else {
      throw refusal("a LIMIT that is not a positive number", at: first.token)
    }
    return limit
  }

  /// Returns the value of a literal or parameter that is an integer and not negative.
  func integer(_ expression: Expression) -> Int64? {
    let inner = expression.withoutParentheses
    let token = syntax.tokens[inner.token]
    var text = inner.kind == .literal && token.kind == .number ? token.text : ""
    if inner.kind == .parameter, let value = parameter(at: inner.token).value {
      text = String(decoding: value, as: UTF8.self)
    }
    return Int64(text).flatMap { $0 < 0 ? nil : $0 }
  }

  /// Returns the name that a parameter has in all stages, and its JSON.
  func parameter(at token: Int) -> (name: String, value: [UInt8]?) {
    let number = parameterNumbers[token] ?? 0
    return (
      "p\(number)", statement.parameters.value(named: syntax.tokens[token].text, at: number - 1)
    )
  }

  /// The parameters of all stages.
  var parameters: [UInt8] {
    var members: [String: [UInt8]] = [:]
    for token in parameterNumbers.keys {
      let (name, value) = parameter(at: token)
      members[name] = members[name] ?? value
    }
    let list = members.map { "\"\($0)\":" + String(decoding: $1, as: UTF8.self) }
    return Array("{\(list.joined(separator: ","))}".utf8)
  }

  private func union(_ query: Query, outer: SelectScope?, order: [OrderTerm]) throws(SQLError)
    -> Block
  {
    let operators = query.selects.dropFirst().map(\.operatorToken)
    let isAll = operators.map { syntax.tokens[$0 + 1].syntax == "all" }
    let names = operators.map { syntax.tokens[$0].syntax }
    for (index, token) in operators.enumerated() where !isAll[index] && isAll.last == true {
      throw refusal("UNION ALL after \(names[index].uppercased())", at: token)
    }
    var arms: [Block] = []
    for select in query.selects {
      let arm = try SelectScope(select, outer: outer, self).plan(order: [], ranksMax: nil)
      arms.append(arm.columns.contains { $0.role == .hidden } ? try flat(arm) : arm)
      arms.last?.columns.removeAll { $0.role != .result }
    }
    for arm in arms {
      guard arm.columns.map({ $0.star == nil }) == arms[0].columns.map({ $0.star == nil }) else {
        throw refusal("a UNION with * in different places", at: operators[0])
      }
      for index in arm.columns.indices { arm.columns[index].name = arms[0].columns[index].name }
    }
    let combined = relation(of: arms)
    var block = try reader(of: combined)
    let item = block.items[0]
    if isAll.last == false { block = try distinct(block, at: operators[0]) }
    if names.contains(where: { $0 != "union" }) {
      // Each group is one distinct row, and knows which of the SELECTs have it.
      let field = addField(to: combined, type: .init(), arms.indices.map(String.init))
      func isIn(_ arm: Int) -> String {
        "count(*) FILTER (WHERE \(item.alias).\(field.sqlQuoted) = \(arm)) > 0"
      }
      let connectives = ["union": "OR", "intersect": "AND", "except": "AND NOT"]
      block.having = names.enumerated().reduce(isIn(0)) {
        "(\($0)) \(connectives[$1.element] ?? "") \(isIn($1.offset + 1))"
      }
    }
    for term in order {
      let named = term.expression.withoutParentheses
      let name = SQLText.restoringNames(in: syntax.tokens[named.token].text)
      let position = integer(named).map { Int($0) - 1 }
      guard !block.hasStar,
        let index = position
          ?? block.columns.firstIndex(where: { named.kind == .column && $0.name == name })
      else { throw refusal("a UNION that is not ordered by its column names", at: named.token) }
      block.order.append((block.columns[index].name, direction(of: term)))
    }
    return block
  }

  func direction(of term: OrderTerm) -> String {
    syntax.tokens[(term.expression.range.upperBound + 1)..<(term.end + 1)].map {
      " " + $0.text.uppercased()
    }.joined()
  }

  func distinct(_ block: Block, at token: Int) throws(SQLError) -> Block {
    needsStages = true
    guard !block.hasStar else { throw refusal("DISTINCT *", at: token) }
    let grouped = try flat(block)
    grouped.columns.removeAll { $0.role != .result }
    grouped.group(by: grouped.columns.map(\.sql))
    return grouped
  }

  // MARK: Relations

  /// Returns the relation that a source names, unless its query has yet to be planned.
  func knownRelation(of source: Source) -> Relation? {
    guard let query = names.subquery(of: source)?.query else {
      return names.stream(of: source).flatMap { inputs[$0] }
    }
    return shared[ObjectIdentifier(query)]
  }

  func share(_ relation: Relation, as query: Query) { shared[ObjectIdentifier(query)] = relation }

  func newItem(_ relation: Relation?) throws(SQLError) -> Block.Item {
    counts.items += 1
    guard counts.items <= Self.itemsMax else { throw sizeRefusal }
    return Block.Item(alias: "\(StageText.aliasPrefix)\(counts.items)", relation: relation)
  }

  /// Returns a plain block with the same columns.
  func flat(_ block: Block) throws(SQLError) -> Block {
    block.isPlain ? block : try reader(of: relation(of: [block]))
  }

  private func reader(of relation: Relation) throws(SQLError) -> Block {
    let (block, item) = (Block(), try newItem(relation))
    (block.items, block.columns) = ([item], columns(of: item))
    return block
  }

  /// Makes each block a stage. They must have the same columns.
  func relation(of blocks: [Block]) -> Relation {
    counts.relations += 1
    let relation = Relation(name: "\(StageText.namePrefix)\(counts.relations)")
    relation.blocks = blocks
    for star in blocks.flatMap(\.columns).compactMap(\.star) {
      relation.declaredColumns += star.relation?.declaredColumns ?? []
    }
    for (index, column) in blocks[0].columns.enumerated() where column.star == nil {
      var field = column
      let types = blocks.map { $0.columns[index].type }.filter { $0.kind != .null }
      if types.contains(where: { $0.kind != field.type.kind }) { field.type.kind = .unknown }
      if types.contains(where: { $0.affinity != field.type.affinity }) { field.type.affinity = nil }
      field.type.scale = types.compactMap(\.scale).max()
      field.sql = column.name
      if field.type.isTime || TableColumns.Metadata.named(column.name) != nil || column.name.isEmpty
      {
        field.sql = addField(to: relation, type: field.type, blocks.map { $0.columns[index].sql })
      } else if let scale = field.type.scale {
        relation.declaredColumns.append(DeclaredColumn(name: column.name, scale: scale))
      }
      if relation.hasStar, field.role == .result { field.role = .member }
      relation.fields.append(field)
    }
    return relation
  }

  /// Returns a name that no other column has.
  func newName(_ word: String) -> String {
    counts.fields += 1
    return "\(StageText.hidden)\(word)\(counts.fields)"
  }

  /// Adds a hidden column with these expressions to the relation's blocks, and returns its name.
  func addField(to relation: Relation, type: Block.ValueType, _ expressions: [String]) -> String {
    let name = newName("value")
    for (block, sql) in zip(relation.blocks, expressions) {
      block.columns.append(.init(name: name, sql: sql, type: type, role: .hidden))
    }
    if type.isTime { relation.kinds[name] = type.kind }
    if let scale = type.scale { relation.declaredColumns.append(.init(name: name, scale: scale)) }
    return name
  }

  func reference(to field: String, of item: Block.Item, type: Block.ValueType) -> String {
    let sql = "\(item.alias).\(field.sqlQuoted)"
    return type.affinity.map { "CAST(\(sql) AS \($0))" } ?? sql
  }

  /// The columns that an item offers to its block.
  func columns(of item: Block.Item) -> [Block.Column] {
    var columns = item.relation?.fields ?? []
    for index in columns.indices {
      columns[index].sql = reference(to: columns[index].sql, of: item, type: columns[index].type)
    }
    guard item.relation?.hasStar != false else { return columns }
    return columns + [.init(name: "*", sql: item.alias + ".*", star: item)]
  }

  /// Returns the SQL of a named column, or of a field or metadata column that `*` provides.
  func column(named name: String, in columns: [Block.Column]) -> String? {
    if let column = columns.first(where: { $0.star == nil && $0.name == name }) {
      return column.sql
    }
    guard let item = columns.compactMap(\.star).first else {
      return columns.first { $0.name.asciiLowercased == name.asciiLowercased }?.sql
    }
    guard let metadata = TableColumns.Metadata.named(name) else {
      return "\(item.alias).\(name.sqlQuoted)"
    }
    guard let relation = item.relation, relation.input == nil else {
      return "\(item.alias).\(name)"
    }
    let type = Block.ValueType(
      kind: metadata == .time ? .instant : .unknown, affinity: metadata == .key ? "TEXT" : nil)
    let known = relation.fields.first { $0.name == name }?.sql
    let field =
      known
      ?? addField(
        to: relation, type: type,
        relation.blocks.map { column(named: name, in: $0.columns) ?? "NULL" })
    if known == nil {
      relation.fields.append(.init(name: name, sql: field, type: type, role: .hidden))
    }
    return reference(to: field, of: item, type: type)
  }

  func type(of expression: Expression) -> Block.ValueType {
    var type = Block.ValueType(kind: syntax.kinds[expression])
    if let number = syntax.decimals?[expression], number.isDecimal { type.scale = number.scale }
    if syntax.mayBeLong(expression) { type.scale = type.scale ?? DeclaredColumn.anyScale }
    let origin = names.origin(of: expression)
    if case .column(_, "_key") = origin { type.affinity = "TEXT" }
    type.isComputed = origin.expression.map { $0.kind != .cast } ?? false
    if let cast = origin.expression, cast.kind == .cast {
      type.affinity = syntax.text.source(of: cast.token..<cast.range.upperBound)
    }
    return type
  }

  /// The name that SQLite gives a result column.
  func name(of expression: Expression, alias: Int?) -> String {
    let inner = expression.withoutParentheses
    let token = alias ?? (inner.kind == .column ? inner.token : nil)
    return SQLText.restoringNames(
      in: token.map { syntax.tokens[$0].text }
        ?? statement.compiled.text.withoutQualifiers(
          syntax.text.source(of: Range(expression.range))))
  }
}
