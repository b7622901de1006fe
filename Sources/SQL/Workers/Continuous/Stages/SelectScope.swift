// Plans one `SELECT`: its sources, conditions, grouping, results and order.
import Wire

final class SelectScope {
  /// The stage of a `SELECT` whose groups need further work, such as a subquery in `HAVING`.
  struct Groups {
    let item: Block.Item
    let relation: Relation
    /// The field of each term and aggregate, by its SQL.
    var fields: [String: String] = [:]
  }

  let select: Select
  let outer: SelectScope?
  let planner: StagePlanner
  /// The block that evaluates the expressions which are planned next.
  private(set) var block = Block()
  /// The block that reads the sources. It differs from `block` while `groups` is set.
  private var rowBlock: Block
  var groups: Groups?
  /// The columns of each source.
  var columns: [ObjectIdentifier: [Block.Column]] = [:]
  /// The text of the expressions that have been replaced, such as subqueries.
  var replacements: [ObjectIdentifier: String] = [:]
  /// The item whose `LEFT JOIN` condition is being planned.
  private(set) var joining: Block.Item?

  var names: NameResolver { planner.names }
  var tokens: [SQLToken] { planner.syntax.tokens }

  init(_ select: Select, outer: SelectScope?, _ planner: StagePlanner) {
    (self.select, self.outer, self.planner, rowBlock) = (select, outer, planner, block)
  }

  func plan(order: [OrderTerm], ranksMax: Int64?) throws(SQLError) -> Block {
    let start = select.query.range.lowerBound
    guard select.rows.isEmpty else { throw planner.refusal("VALUES", at: start) }
    guard !select.hasNestedJoin else {
      throw planner.refusal("a join in parentheses, unlike a subquery,", at: select.sourcesEnd)
    }
    // The inner joins before a RIGHT or FULL join must be complete when it is planned.
    for run in select.sources.chunkedBeforeRightJoins {
      for source in run {
        try source.keepsAllRows
          ? addKeepingAllRows(source) : add(source, isOptional: source.isOptional)
      }
      for source in run where !source.isOptional && !source.keepsAllRows {
        block.conditions += try joinConditions(of: source, areRequired: true)
      }
    }
    block.conditions += try conditions(select.condition, areRequired: true)
    let sorted = order.map { names.expression(ofTerm: $0.expression) }
    if select.isAggregate { try group(outputs: select.results.compactMap(\.expression) + sorted) }
    let numbered = try addResults(ranksMax: ranksMax)
    if let numbered, let window = numbered.window {
      guard !select.isDistinct else {
        throw planner.refusal("DISTINCT with row_number()", at: start)
      }
      block.per = try window.partition.map(sortColumn)
      try addOrder(window.order, by: window.order.map(\.expression))
      if block.order.isEmpty { block.order = [(block.numberColumn ?? "", "")] }
      block.limit = ranksMax
      if ranksMax == 1 { block.numberColumn = nil }
    }
    try addOrder(order, by: sorted)
    guard block.items.first.map({ $0.outerConditions == nil && $0.relation != nil }) == true else {
      throw planner.refusal("a SELECT that does not start with a stream or an aggregate", at: start)
    }
    guard select.isDistinct else { return block }
    guard block.order.allSatisfy({ !$0.column.hasPrefix(StageText.hidden) }) else {
      throw planner.refusal("DISTINCT with an order by other values", at: start)
    }
    let sorting = block.order
    block.order = []
    let distinct = try planner.distinct(block, at: start)
    distinct.order = sorting
    return distinct
  }

  /// Plans an expression that names no row, as a stage with one row.
  func relation(computing expression: Expression, as name: String) throws(SQLError) -> Relation {
    let (outerBlock, outerGroups) = (block, groups)
    (block, groups) = (Block(), nil)
    defer { (block, groups) = (outerBlock, outerGroups) }
    let text = try sql(expression)
    block.columns = [.init(name: name, sql: text)]
    return planner.relation(of: [block])
  }

  // MARK: Sources

  func add(_ source: Source, isOptional: Bool) throws(SQLError) {
    let item: Block.Item
    if case .function(let arguments) = source.kind {
      item = try planner.newItem(nil)
      let list = try arguments.map(sql).joined(separator: ", ")
      item.call = "\(names.folded(source.range.lowerBound))(\(list))"
    } else if let relation = planner.knownRelation(of: source) {
      item = try planner.newItem(relation)
    } else {
      guard let (columnNames, query) = names.subquery(of: source) else {
        throw planner.refusal("this table", at: source.range.lowerBound)
      }
      let ranksMax = ranksMax(of: source)
      let inner = try planner.block(of: query, outer: outer, ranksMax: ranksMax)
      rename(inner, to: columnNames)
      if try merge(inner, as: source, isOptional: isOptional) { return }
      let relation = planner.relation(of: [inner])
      if ranksMax == nil { planner.share(relation, as: query) }
      item = try planner.newItem(relation)
    }
    columns[ObjectIdentifier(source)] = planner.columns(of: item)
    guard isOptional else { return block.items.append(item) }
    try appendOptional(item, as: source, conditions: [])
  }

  private func appendOptional(_ item: Block.Item, as source: Source, conditions: [Block.Condition])
    throws(SQLError)
  {
    joining = item
    item.outerConditions = try conditions + joinConditions(of: source, areRequired: false)
    joining = nil
    block.items.append(item)
  }

  /// Applies the list of columns of a common table expression.
  private func rename(_ inner: Block, to columnNames: [Int]) {
    let positions = inner.columns.indices.filter { inner.columns[$0].role == .result }
    var renamed: [String: String] = [:]
    for (index, token) in zip(positions, columnNames) {
      let name = SQLText.restoringNames(in: tokens[token].text)
      renamed[inner.columns[index].name] = name
      inner.columns[index].name = name
    }
    inner.order = inner.order.map { (renamed[$0.column] ?? $0.column, $0.direction) }
    inner.per = inner.per.map { renamed[$0] ?? $0 }
    inner.numberColumn = inner.numberColumn.map { renamed[$0] ?? $0 }
  }

  /// Returns false if the subquery needs a stage of its own.
  private func merge(_ inner: Block, as source: Source, isOptional: Bool) throws(SQLError) -> Bool {
    guard inner.isPlain, !isOptional || inner.canBeOptional(with: inner.columns) else {
      return false
    }
    columns[ObjectIdentifier(source)] = inner.columns
    if isOptional {
      try appendOptional(inner.items[0], as: source, conditions: inner.conditions)
    } else {
      block.items += inner.items
      block.conditions += inner.conditions
    }
    return true
  }

  func joinConditions(of source: Source, areRequired: Bool) throws(SQLError)
    -> [Block.Condition]
  {
    var all = try conditions(source.condition, areRequired: areRequired)
    for token in source.joinColumnTokens {
      planner.needsStages = true
      let name = SQLText.restoringNames(in: tokens[token].text)
      let left = select.sources.first { names.origin(ofColumn: tokens[token].text, in: $0) != nil }
      var sides = [left ?? source, source].compactMap {
        planner.column(named: name, in: columns[ObjectIdentifier($0)] ?? [])
      }
      if let merged = mergedColumn(named: name, before: source) { sides[0] = merged }
      guard left !== source, sides.count == 2 else {
        throw planner.refusal("this USING", at: token)
      }
      all.append(.init(sql: sides.map(Self.operand).joined(separator: " = ")))
    }
    return all
  }

  /// - Parameter areRequired: Whether a row that fails them leaves the block, so that a subquery can be an inner join.
  private func conditions(_ condition: Expression?, areRequired: Bool) throws(SQLError)
    -> [Block.Condition]
  {
    var all: [Block.Condition] = []
    for term in condition?.operands(of: "and") ?? [] {
      if areRequired, try joinRequired(term) { continue }
      var planned = Block.Condition(sql: try sql(term))
      if term.isEquality, outer != nil,
        !term.contains(where: { $0.kind == .collate || $0.kind == .row })
      {
        planned.sides = try term.children.map { side throws(SQLError) in
          .init(name: "", sql: try sql(side), type: planner.type(of: side))
        }
      }
      all.append(planned)
    }
    return all
  }

  /// Returns the highest value of a subquery's `row_number()` that the conditions of this `SELECT` accept.
  private func ranksMax(of source: Source) -> Int64? {
    let clauses = [source.condition] + (source.isOptional ? [] : [select.condition])
    var limits: [Int64] = []
    for term in clauses.flatMap({ $0?.operands(of: "and") ?? [] }) {
      let isBetween = term.kind == .between && tokens[term.token - 1].syntax != "not"
      guard term.isEquality || term.isInequality || isBetween else { continue }
      let isReversed = term.name.hasPrefix(">") || planner.integer(term.children[0]) != nil
      let (rank, bound) = (
        term.children[isReversed ? 1 : 0], term.children[isReversed ? 0 : term.children.count - 1]
      )
      guard !(isReversed && (isBetween || term.name.hasPrefix("<"))),
        names.source(of: rank.withoutParentheses) === source,
        let call = names.origin(of: rank).expression, call.name == "row_number",
        call.select.query === names.subquery(of: source)?.query, let number = planner.integer(bound)
      else { continue }
      limits.append(max(1, ["<", ">"].contains(term.name) ? number - 1 : number))
    }
    return limits.min()
  }

  // MARK: Groups

  private func group(outputs: [Expression]) throws(SQLError) {
    var terms: [String] = []
    for term in select.groupTerms {
      let text = try sql(names.expression(ofTerm: term))
      terms.append(StageText.aliases(in: text).isEmpty ? "coalesce(\(text), NULL)" : text)
    }
    block.terms = terms
    let showsCurrentValues =
      select.sources.count == 1 && names.stream(of: select.sources[0]) != nil
      && terms == [block.items[0].alias + "._key"]
      && !select.outputs.contains { $0.contains(where: \.isAggregate) }
    guard
      !showsCurrentValues || block.readsOneStream || block.items[0].relation?.isAppendOnly == false
    else {
      planner.needsStages = true
      throw SQLError(
        .invalid,
        "With GROUP BY _key, WHERE chooses the newest record, so it cannot use now() or a "
          + "subquery. To test the current value, move that condition to HAVING.")
    }
    guard (outputs + (select.having.map { [$0] } ?? [])).contains(where: needsOwnStage) else {
      return block.having = try select.having.map(sql)
    }
    planner.needsStages = true
    if showsCurrentValues { block.columns = columns[ObjectIdentifier(select.sources[0])] ?? [] }
    let relation = planner.relation(of: [block])
    let item = try planner.newItem(relation)
    if showsCurrentValues {
      columns[ObjectIdentifier(select.sources[0])] = planner.columns(of: item)
    } else {
      groups = Groups(item: item, relation: relation)
    }
    block = Block()
    block.items = [item]
    block.conditions += try conditions(select.having, areRequired: true)
  }

  /// Whether the expression does more with a group than to compute with its terms and aggregates.
  private func needsOwnStage(_ expression: Expression) -> Bool {
    guard !expression.isAggregate else { return false }
    return expression.query != nil || expression.window != nil || readsClock(expression)
      || expression.parts.contains(where: needsOwnStage)
  }

  /// Returns the field of `groups` that has the value of an aggregate or a `GROUP BY` term, or nil for anything else.
  func groupField(for expression: Expression) throws(SQLError) -> String? {
    guard var known = groups else { return nil }
    let signature = planner.syntax.signature(expression)
    let term = select.groupTerms.map(names.expression(ofTerm:)).first {
      planner.syntax.signature($0) == signature
    }
    let isCertain = expression.isAggregate || term != nil
    guard
      isCertain
        || !expression.contains(where: { $0.isAggregate || needsOwnStage($0) || isAlias($0) })
    else { return nil }
    let later = block
    (block, groups) = (rowBlock, nil)
    defer { (block, groups) = (later, known) }
    let (text, type) = (try sql(term ?? expression), planner.type(of: expression))
    guard isCertain || rowBlock.terms?.contains(text) == true else { return nil }
    let field = known.fields[text] ?? planner.addField(to: known.relation, type: type, [text])
    known.fields[text] = field
    return planner.reference(to: field, of: known.item, type: type)
  }

  func isAlias(_ expression: Expression) -> Bool {
    expression.kind == .column && names.source(of: expression) == nil
  }

  // MARK: Results

  /// Returns the call of `row_number()`, if there is one.
  private func addResults(ranksMax: Int64?) throws(SQLError) -> Expression? {
    var (taken, numbered) = (UniqueNames(), Expression?.none)
    func add(_ column: Block.Column) {
      var column = column
      if column.star == nil, column.role == .result {
        column.name = String(decoding: taken.claim(Array(column.name.utf8)), as: UTF8.self)
      }
      block.columns.append(column)
    }
    for result in select.results {
      guard let value = result.expression else {
        guard groups == nil else { throw planner.refusal("* of a group", at: select.sourcesEnd) }
        for source in names.sources(ofStar: result, in: select) {
          guard result.nameToken != nil || !source.keepsAllRows || source.joinColumnTokens.isEmpty
          else { throw planner.refusal("* after this USING", at: source.range.lowerBound) }
          let joined = result.nameToken == nil ? source.joinColumnTokens.map(names.folded) : []
          for column in columns[ObjectIdentifier(source)] ?? []
          where column.role != .hidden && !joined.contains(column.name.asciiLowercased) {
            add(column)
          }
        }
        continue
      }
      let (name, call) = (
        planner.name(of: value, alias: result.nameToken), value.withoutParentheses
      )
      guard call.name == "row_number", let window = call.window, window.base == nil,
        ranksMax != nil, numbered == nil
      else {
        add(.init(name: name, sql: try sql(value), type: planner.type(of: value)))
        continue
      }
      add(.init(name: name, sql: "1"))
      (numbered, block.numberColumn) = (call, block.columns.last?.name)
    }
    return numbered
  }

  private func addOrder(_ terms: [OrderTerm], by values: [Expression]) throws(SQLError) {
    for (term, value) in zip(terms, values) {
      block.order.append((try sortColumn(value), planner.direction(of: term)))
    }
  }

  /// Returns the name of a column with this value, and adds a hidden one if necessary.
  private func sortColumn(_ value: Expression) throws(SQLError) -> String {
    let text = try sql(value)
    let known = block.columns.first {
      $0.sql == text && $0.role != .member && $0.name != block.numberColumn
    }
    if let known { return known.name }
    let name = planner.newName("order")
    block.columns.append(.init(name: name, sql: text, role: .hidden))
    return name
  }
}
