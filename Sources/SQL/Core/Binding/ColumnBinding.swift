// Binds the names of columns and `*`, and derives the columns of a result.
import Wire

extension Binder {
  func bind(column: Expression) throws(SQLError) -> Fragment? {
    try checkExists(column)
    var name = source(column.range)
    // In `WHERE`, `ON` and `GROUP BY`, a declared column takes precedence over a result column of the same name.
    if !column.isQualified, [.condition, .from, .groupBy].contains(column.clause),
      names.result(named: column.name, in: column.select) != nil,
      let item = names.source(of: column), let qualifier = qualifier(of: item),
      types.table(of: item)?.columns.contains(where: { $0.name == tokens[column.token].text })
        == true
    {
      name = "\(qualifier).\(name)"
    }
    let namesResult =
      column.clause == .orderBy
      && (column.select.query.selects.count > 1 || names.expression(ofTerm: column) !== column)
    return namesResult ? name : normalized(name, of: types.column(of: column))
  }

  /// Gives equal times the same text, by which joins and groups compare them.
  private func normalized(_ value: Fragment, of column: DeclaredColumn?) -> Fragment {
    guard let column, column.hasManySpellings, let type = column.type else { return value }
    return "cast_time(\(value), \(type.sqlLiteral))"
  }

  /// Rejects a column of `USING` that one side lacks, or whose text does not identify its value.
  func checkJoinColumns(of select: Select) throws(SQLError) {
    for (index, item) in select.sources.enumerated() {
      for token in item.joinColumnTokens {
        let (name, sides) = (tokens[token].text, [select.sources[..<index], [item]])
        let isMissing = sides.contains { side in
          side.allSatisfy { types.columnNames(of: $0)?.contains(name) == false }
        }
        guard !isMissing || TableColumns.Metadata.named(name) != nil else {
          throw text.error("The column \(name) does not exist on both sides of USING.", at: token)
        }
        let origins = sides.joined().compactMap { names.origin(ofColumn: name, in: $0) }
        guard origins.contains(where: { types.column(at: $0)?.hasManySpellings == true }) else {
          continue
        }
        throw text.error("Compare the times in \(name) with ON instead of USING.", at: token)
      }
    }
  }

  /// Rejects a name that only inputs with complete columns could have, and that they do not have.
  private func checkExists(_ column: Expression) throws(SQLError) {
    let (name, select) = (tokens[column.token].text, column.select)
    guard case let complete = types.inputs.filter(\.isComplete), !complete.isEmpty,
      TableColumns.Metadata.named(name) == nil, !name.hasPrefix(DeclaredColumn.changeFieldPrefix),
      !name.contains("("), column.clause != .orderBy || select.query.selects.count == 1,
      column.isQualified || column.clause == .result
        || names.result(named: column.name, in: select) == nil
    else { return }
    if names.source(of: column) != nil {
      // The resolver ignores case.
      guard case .column(let item, _) = names.origin(of: column), item === names.source(of: column),
        types.table(of: item)?.isComplete == true, types.column(of: column) == nil
      else { return }
    } else if column.isQualified {
      let scopes = sequence(first: select, next: \.query.outer)
      let item = scopes.lazy.flatMap(\.sources).first {
        $0.qualifier.map(names.folded) == names.folded(column.token - 2)
      }
      guard let item, types.columnNames(of: item) != nil else { return }
    } else if types.declaresAnywhere(column.name), complete.count < types.inputs.count {
      return
    }
    let known = complete.flatMap(\.columns).map(\.name)
    let similar =
      known.first { $0 != name && $0.asciiLowercased == column.name }
      ?? Spelling.nearest(to: name, among: known.filter { $0 != name })
    let advice =
      tokens[column.token].isDoubleQuoted
      ? "For text, write \(name.sqlLiteral)."
      : "For a field that only earlier records have, write _value->>\(name.sqlLiteral)."
    throw error(
      "The column \(name) does not exist. " + (similar.map { "Did you mean \($0)?" } ?? advice),
      at: column)
  }

  private func qualifier(of item: Source) -> String? {
    guard let token = item.qualifier else { return nil }
    let isPublic = token == item.range.lowerBound && tokens[token].text.hasPrefix("public.")
    return (isPublic ? types.table(of: item)?.name ?? tokens[token].text : tokens[token].text)
      .sqlQuoted
  }

  // MARK: Stars

  /// The columns that a `*` stands for, or nil if some are unknown. Those of `USING` come first, and only once.
  func columns(ofStar star: Select.Result, in select: Select, allowsMore: Bool = false)
    -> [(name: String, of: Source?)]?
  {
    var all: [(name: String, of: Source?)] = []
    for item in names.sources(ofStar: star, in: select) {
      guard let own = types.columnNames(of: item, allowsMore: allowsMore), item.qualifier != nil
      else { return nil }
      let joined = star.nameToken == nil ? item.joinColumnTokens.map { tokens[$0].text } : []
      all =
        joined.map { ($0, nil) } + (all + own.map { ($0, item) }).filter { !joined.contains($0.0) }
    }
    return all.isEmpty ? nil : all
  }

  func reference(to column: (name: String, of: Source?)) -> Fragment {
    let origin = column.of.flatMap { names.origin(ofColumn: column.name, in: $0) }
    return normalized(
      "\(column.of.flatMap(qualifier).map { $0 + "." } ?? "")\(column.name.sqlQuoted)",
      of: origin.flatMap(types.column(at:)))
  }

  /// Names the columns of each `*` where whole records would give another result, or none.
  func expandedStars(of select: Select) -> [Hole] {
    let query = select.query
    guard select.results.contains(where: { $0.expression == nil }) else { return [] }
    let lists = query.selects.map { arm in
      arm.results.flatMap {
        $0.expression == nil ? columns(ofStar: $0, in: arm)?.map(\.name) ?? [] : [""]
      }
    }
    // The fields of whole records would all be taken from the first of them.
    let isJoinInSubquery =
      select.sources.count > 1 && query.parent != nil && !select.isExistenceTest
      && !tokens.contains { $0.isName && $0.text.hasPrefix("_") }
    guard
      Set(lists).count > 1 || query.hasSetOperation || select.isDistinct
        || !select.joinColumns.isEmpty || isJoinInSubquery
        || select.sources.contains(where: \.keepsAllRows),
      !query.order.contains(where: { $0.expression.kind == .literal }),
      query.selects.allSatisfy({ arm in
        arm.results.allSatisfy { $0.expression != nil || columns(ofStar: $0, in: arm) != nil }
      })
    else { return [] }
    return select.results.filter { $0.expression == nil }.map { star in
      let list: [Fragment] = (columns(ofStar: star, in: select) ?? []).map {
        "\(reference(to: $0)) AS \($0.name.sqlQuoted)"
      }
      return ((star.nameToken ?? star.starToken)...star.starToken, "\(list)")
    }
  }

  // MARK: Results

  /// A cast with `::` keeps the name of its column, and any other expression is named after its text.
  func name(of result: Select.Result, _ value: Expression) -> String {
    var inner = value.withoutParentheses
    while inner.kind == .cast, tokens[inner.token - 1].syntax == "::" { inner = inner.children[0] }
    return (result.nameToken ?? (inner.kind == .column ? inner.token : nil)).map { tokens[$0].text }
      ?? text.source(of: Range(value.range))
  }

  /// A JSON Schema of the results. Returns nil unless an input has declared columns and all names are known.
  func resultSchema(of query: Query) -> String? {
    guard types.inputs.contains(where: { !$0.columns.isEmpty }) else { return nil }
    let select = query.selects[0]
    var (properties, taken) = (JSONObject(), UniqueNames())
    func add(_ name: String, _ origin: NameResolver.Origin) {
      let unique = String(decoding: taken.claim(Array(name.utf8)), as: UTF8.self)
      properties[unique] = .object(schema(ofValuesFrom: origin))
    }
    for (index, result) in select.results.enumerated() {
      if let value = result.expression {
        let isCompound = query.selects.count > 1
        add(
          name(of: result, value),
          isCompound ? names.origin(ofResult: index, of: query) : names.origin(of: value))
        continue
      }
      guard let columns = columns(ofStar: result, in: select, allowsMore: true) else { return nil }
      for (name, item) in columns {
        add(name, names.origin(ofColumn: name, in: item ?? select.sources[0]) ?? .unknown)
      }
    }
    // A star also passes on the columns that an input gains later.
    let hasStar = select.results.contains { $0.expression == nil }
    let document: JSONValue = [
      "properties": .object(properties), "additionalProperties": .bool(hasStar),
    ]
    return document.text()
  }

  private func schema(ofValuesFrom origin: NameResolver.Origin) -> JSONObject {
    let type = types.infer(origin)
    var column = types.column(at: origin) ?? DeclaredColumn(name: "", type: type.name)
    if case .enumeration(let labels) = type { column.labels = labels }
    if column.name.isEmpty, origin.expression.map({ types.isFloating($0) }) == true {
      column.type = "double precision"
    }
    column.isKey = false
    // A destination sees the type of a computed number in its values, and a computed boolean is 1 or 0.
    let isComputed = column.name.isEmpty
    var schema = type == .boolean || isComputed && type.isNumeric ? [:] : type.jsonSchema
    schema["millrace"] = .object(column.details)
    return schema
  }
}
