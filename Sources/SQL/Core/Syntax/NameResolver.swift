// Traces a name to the table, field or result column that SQLite binds it to.
import Wire

package final class NameResolver {
  /// Where a value comes from, after following parentheses, aliases and the columns of subqueries.
  package enum Origin {
    /// A field or a metadata column.
    case column(Source, name: String)
    /// One expression for each `SELECT` of a compound subquery.
    case expressions([Expression])
    case unknown

    package var expression: Expression? {
      if case .expressions(let all) = self, all.count == 1 { all[0] } else { nil }
    }
  }

  private struct Key: Hashable {
    var owner: ObjectIdentifier
    var name: String
  }

  /// Bounds the recursion through chains of subqueries.
  private static let depthMax = 100

  let tokens: [SQLToken]
  /// Whether a stream has a column with this lowercase internal name.
  private let hasColumn: (_ stream: String, _ name: String) -> Bool
  /// The fields that were taken from the first of several streams that a subquery's `*` covers, with that stream.
  private(set) var guessedFields: [String: String] = [:]
  private var origins: [Key: Origin?] = [:]
  private var aliases: [ObjectIdentifier: [String: Expression]] = [:]
  private var depth = 0

  init(_ tokens: [SQLToken], hasColumn: @escaping (String, String) -> Bool) {
    self.tokens = tokens
    self.hasColumn = hasColumn
  }

  /// Resolves the names of a compiled statement, whose streams have these columns.
  convenience init(_ tokens: [SQLToken], columns: TableColumns) {
    let fields = Dictionary(columns.fields.map { ($0.internalName.asciiLowercased, $0) }) { $1 }
    self.init(tokens) { stream, name in
      TableColumns.Metadata.named(name) != nil
        || fields[name]?.withheldFrom.contains(stream) == false
    }
  }

  /// Returns the subquery or common table expression that a source reads, and its explicit column names.
  package func subquery(of source: Source) -> (columns: [Int], query: Query)? {
    if case .subquery(let query) = source.kind { return (source.columnTokens, query) }
    return source.isNamed ? source.select.query.commonTable(named: folded(source.nameToken)) : nil
  }

  package func stream(of source: Source) -> String? {
    guard case .named = source.kind, subquery(of: source) == nil else { return nil }
    return SQLText.restoringNames(in: tokens[source.range.lowerBound].text)
  }

  /// Returns the item of a `FROM` clause that a column names directly. It is nil for an alias.
  package func source(of column: Expression) -> Source? { binding(of: column).source }

  /// Returns the result column that a column names by its alias.
  func aliased(by column: Expression) -> Expression? { binding(of: column).alias }

  /// Returns the result column that has this lowercase alias.
  package func result(named name: String, in select: Select) -> Expression? {
    let id = ObjectIdentifier(select)
    if aliases[id] == nil {
      let pairs = select.results.compactMap { result in
        result.expression.flatMap { value in result.nameToken.map { (folded($0), value) } }
      }
      aliases[id] = Dictionary(pairs) { first, _ in first }
    }
    return aliases[id]?[name]
  }

  /// Returns the result column that a term of `ORDER BY` or `GROUP BY` names or numbers, or the term itself.
  package func expression(ofTerm term: Expression) -> Expression {
    let (inner, select) = (term.withoutParentheses, term.select)
    if inner.kind == .literal, tokens[inner.token].kind == .number, let number = Int(inner.name),
      select.results.indices.contains(number - 1),
      select.results[..<number].allSatisfy({ $0.expression != nil })
    {
      return select.results[number - 1].expression ?? term
    }
    guard inner.kind == .column, !inner.isQualified else { return term }
    return
      (term.clause == .orderBy ? result(named: inner.name, in: select) : binding(of: inner).alias)
      ?? term
  }

  package func origin(of expression: Expression) -> Origin {
    let inner = expression.withoutParentheses
    depth += 1
    defer { depth -= 1 }
    guard depth < Self.depthMax else { return .unknown }
    if inner.kind == .subquery, let query = inner.query { return origin(ofResult: 0, of: query) }
    guard inner.kind == .column else { return .expressions([inner]) }
    let (source, alias) = binding(of: inner)
    if let alias { return origin(of: alias) }
    return source.flatMap { origin(ofColumn: tokens[inner.token].text, in: $0) } ?? .unknown
  }

  package func origin(ofResult index: Int, of query: Query) -> Origin {
    let arms = query.selects.compactMap { select in
      select.results.indices.contains(index)
        && select.results[..<index].allSatisfy({ $0.expression != nil })
        ? select.results[index].expression : nil
    }
    guard arms.count == query.selects.count else { return .unknown }
    return arms.count == 1 ? origin(of: arms[0]) : .expressions(arms)
  }

  /// Returns nil if the source has no such column.
  package func origin(ofColumn name: String, in source: Source) -> Origin? {
    let key = Key(owner: ObjectIdentifier(source), name: name.asciiLowercased)
    if let known = origins[key] { return known }
    depth += 1
    defer { depth -= 1 }
    guard depth < Self.depthMax else { return .unknown }
    // A recursive common table expression arrives here again.
    origins[key] = .some(.unknown)
    let found = findOrigin(ofColumn: name, in: source)
    origins[key] = .some(found)
    return found
  }

  /// Returns the sources whose columns the `*` of a result list passes on.
  package func sources(ofStar star: Select.Result, in select: Select) -> [Source] {
    guard let qualifier = star.nameToken.map(folded) else { return select.sources }
    return select.sources.filter { $0.qualifier.map(folded) == qualifier }
  }

  package func folded(_ token: Int) -> String { tokens[token].text.asciiLowercased }

  private func findOrigin(ofColumn name: String, in source: Source) -> Origin? {
    let key = name.asciiLowercased
    if case .function = source.kind {
      let isOfTree =
        folded(source.range.lowerBound) == "json_tree" && ["id", "parent"].contains(key)
      return isOfTree || JSONEachTable.columnNames.contains(key) ? .unknown : nil
    }
    guard let (columns, query) = subquery(of: source) else {
      return hasColumn(stream(of: source) ?? "", key)
        ? .column(source, name: SQLText.restoringNames(in: name)) : nil
    }
    guard columns.isEmpty else {
      return columns.firstIndex { folded($0) == key }.map { origin(ofResult: $0, of: query) }
    }
    let select = query.selects[0]
    if !select.rows.isEmpty { return key.hasPrefix("column") ? .unknown : nil }
    for (index, result) in select.results.enumerated() {
      guard let value = result.expression else {
        for inner in sources(ofStar: result, in: select) {
          guard let found = origin(ofColumn: name, in: inner) else { continue }
          noteGuess(found, from: inner)
          if query.selects.count == 1 { return found }
          // Each stream's metadata has the same meaning.
          if case .column(_, "_time") = found { return found }
          return .unknown
        }
        continue
      }
      let inner = value.withoutParentheses
      guard (result.nameToken.map(folded) ?? (inner.kind == .column ? inner.name : nil)) == key
      else { continue }
      return query.selects.count == 1 ? origin(of: value) : origin(ofResult: index, of: query)
    }
    return nil
  }

  private func noteGuess(_ found: Origin, from first: Source) {
    guard case .column(let source, let name) = found, TableColumns.Metadata.named(name) == nil,
      case let stars = first.select.results.filter({ $0.expression == nil }),
      stars.flatMap({ sources(ofStar: $0, in: first.select) }).contains(where: {
        $0 !== first && !first.select.joinColumns.contains(name.asciiLowercased)
          && origin(ofColumn: name, in: $0) != nil && !$0.isFunction
      })
    else { return }
    guessedFields[name] = stream(of: source)
  }

  private func binding(of column: Expression) -> (source: Source?, alias: Expression?) {
    guard column.kind == .column else { return (nil, nil) }
    let qualifier = column.isQualified ? folded(column.token - 2) : nil
    for select in sequence(first: column.select, next: \.query.outer) {
      let found = select.sources.first { source in
        (qualifier == nil || source.qualifier.map(folded) == qualifier)
          && origin(ofColumn: tokens[column.token].text, in: source) != nil
      }
      if let found { return (found, nil) }
      if qualifier == nil, select === column.select, column.clause != .result,
        let alias = result(named: column.name, in: select)
      {
        return (nil, alias)
      }
    }
    return (nil, nil)
  }
}
