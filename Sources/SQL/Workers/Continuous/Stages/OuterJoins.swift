// Plans `RIGHT` and `FULL` joins with `LEFT` joins, which a stage can maintain.
//
//     a RIGHT JOIN b ON c   is   b LEFT JOIN a ON c
//     a FULL JOIN b ON c    is   a LEFT JOIN b ON c   UNION ALL   b LEFT JOIN a ON c WHERE a._key IS NULL
import Wire

extension SelectScope {
  /// Joins the source with everything that the block has so far.
  func addKeepingAllRows(_ source: Source) throws(SQLError) {
    planner.needsStages = true
    let earlier = Array(select.sources.prefix { $0 !== source })
    let left = try takeItem(providing: earlier)
    try add(source, isOptional: false)
    let right = try takeItem(providing: [source])
    guard source.condition?.contains(where: { $0.query != nil || readsClock($0) }) != true else {
      throw planner.refusal(
        "a subquery or the clock in the condition of a RIGHT or FULL join",
        at: source.range.lowerBound)
    }
    let conditions = try joinConditions(of: source, areRequired: false)
    func join(_ kept: Block.Item, _ optional: Block.Item) -> Block {
      let joined = Block()
      joined.items = [kept, optional].map { Block.Item(alias: $0.alias, relation: $0.relation) }
      joined.items[1].outerConditions = conditions
      return joined
    }
    let swapped = join(right, left)
    guard source.isOptional else { return block.items = swapped.items }
    let identity = left.relation?.isAppendOnly == true ? "_offset" : "_key"
    swapped.conditions = [.init(sql: "\(left.alias).\(identity) IS NULL")]
    block.items = [try stage([join(left, right), swapped], providing: earlier + [source])]
  }

  /// Returns the value of a column that `USING` merges in a `RIGHT` or `FULL` join, or nil for any other column.
  func mergedColumn(named name: String, before end: Source? = nil) -> String? {
    let sources = select.sources.prefix { $0 !== end }
    let joining = sources.filter { $0.joinColumnTokens.contains { columnName(at: $0) == name } }
    guard joining.contains(where: \.keepsAllRows) else { return nil }
    let first = sources.first { names.origin(ofColumn: name, in: $0) != nil }
    let values = ([first].compactMap { $0 } + joining).compactMap {
      planner.column(named: name, in: columns[ObjectIdentifier($0)] ?? [])
    }
    return "coalesce(\(values.joined(separator: ", ")), NULL)"
  }

  private func columnName(at token: Int) -> String {
    SQLText.restoringNames(in: tokens[token].text)
  }

  /// Empties the block, and returns one item with the same rows.
  private func takeItem(providing sources: [Source]) throws(SQLError) -> Block.Item {
    let taken = Block()
    (taken.items, taken.conditions) = (block.items, block.conditions)
    (block.items, block.conditions) = ([], [])
    guard taken.items.first?.relation != nil, taken.items[0].relation?.input?.role != .latest else {
      throw planner.refusal("a RIGHT or FULL join with this table", at: select.sourcesEnd)
    }
    let all = sources.flatMap { columns[ObjectIdentifier($0)] ?? [] }
    return taken.conditions.isEmpty && taken.canBeOptional(with: all)
      ? taken.items[0] : try stage([taken], providing: sources)
  }

  /// Makes the blocks a stage that has the used columns of the sources, which then refer to the returned item.
  private func stage(_ blocks: [Block], providing sources: [Source]) throws(SQLError) -> Block.Item
  {
    let relation = planner.relation(of: blocks)
    let item = try planner.newItem(relation)
    for source in sources {
      columns[ObjectIdentifier(source)] = try usedColumns(of: source).map { original in
        var column = original
        let field = planner.addField(
          to: relation, type: column.type, blocks.map { _ in column.sql })
        column.sql = planner.reference(to: field, of: item, type: column.type)
        return column
      }
    }
    return item
  }

  /// Returns the source's named columns, and the fields that the statement reads through its `*`.
  private func usedColumns(of source: Source) throws(SQLError) -> [Block.Column] {
    let all = columns[ObjectIdentifier(source)] ?? []
    var used = all.filter { $0.star == nil }
    guard used.count < all.count else { return used }
    for star in select.results
    where star.expression == nil
      && names.sources(ofStar: star, in: select).contains(where: { $0 === source })
    {
      throw planner.refusal(
        "* over this RIGHT or FULL join, unlike named or declared columns,", at: select.sourcesEnd)
    }
    var references = select.sources.flatMap(\.joinColumnTokens).map { ($0, Block.ValueType()) }
    for value in selects(in: select.query).flatMap(\.expressions) {
      value.forEach {
        if names.source(of: $0) === source { references.append(($0.token, planner.type(of: $0))) }
      }
    }
    for (token, type) in references.reversed() {
      guard case let name = columnName(at: token), !used.contains(where: { $0.name == name }),
        let sql = planner.column(named: name, in: all)
      else { continue }
      used.append(.init(name: name, sql: sql, type: type, role: .hidden))
    }
    return used
  }
}

extension [Source] {
  /// Starts a new part at each `RIGHT` or `FULL` join.
  var chunkedBeforeRightJoins: [[Source]] {
    reduce(into: [[]]) { parts, source in
      if source.keepsAllRows { parts.append([]) }
      parts[parts.count - 1].append(source)
    }
  }
}
