// Decides which stream an unqualified name means, from the fields that the streams have.
import Wire

/// The results are exact, so a binding never depends on which records happened to be read first.
package protocol FieldPresence: AnyObject {
  /// Whether the field is declared, or any record has it. Nil if the stream has no records or cannot be read.
  func has(_ field: String, in stream: String) throws(SQLError) -> Bool?
  /// Whether a name that no stream has is bound to one of them anyway.
  var allowsGuesses: Bool { get }
}

extension FieldPresence {
  var allowsGuesses: Bool { true }
}

final class NameBinder {
  struct Binding {
    var token: Int
    var qualifier: Int
    /// The streams in which the name must be a column. It is empty for a result column of a subquery.
    var streams: [String]
  }

  private let text: SQLText
  private let tree: SyntaxTree
  /// Knows only the columns that subqueries and table-valued functions name.
  private let names: NameResolver
  private let presence: any FieldPresence
  /// The unqualified names that have not been bound.
  private var unbound: [Expression] = []
  private var aggregated: Set<Int> = []
  /// The columns that are compared with other columns, as those of an outer row usually are.
  private var paired: Set<Int> = []
  private var streamsOfSource: [ObjectIdentifier: [String]] = [:]

  init(_ tree: SyntaxTree, presence: any FieldPresence) {
    (self.text, self.tree) = (tree.text, tree)
    self.presence = presence
    names = NameResolver(text.tokens) { _, _ in false }
    for expression in tree.selects.flatMap(\.expressions) {
      expression.forEach { part in
        if part.isAggregate { part.forEach { aggregated.insert($0.token) } }
        if part.isComparison, part.children.allSatisfy({ $0.contains { $0.kind == .column } }) {
          part.forEach { paired.insert($0.token) }
        }
        guard part.kind == .column, !part.isQualified,
          TableColumns.Metadata.named(text.tokens[part.token].text) == nil
        else { return }
        unbound.append(part)
      }
    }
  }

  /// Binds the names that a subquery's only stream never has. SQLite would read them as NULL without an error.
  func bindOuterNames() throws(SQLError) -> [Binding] {
    try bind { column in
      guard let outer = column.select.query.outer, !isNamed(column, in: column.select) else {
        return false
      }
      let count = column.select.sources.count { !streams(behind: $0).isEmpty }
      // A subquery over json_each() passes the name on to the subquery around it.
      return count == 1 || (count == 0 && outer.query.outer != nil)
    }
  }

  /// Binds each use of a name that SQLite has found in several tables.
  func bind(ambiguous name: String) throws(SQLError) -> [Binding] {
    try bind { names.tokens[$0.token].text == name }
  }

  private func bind(where isChosen: (Expression) -> Bool) throws(SQLError) -> [Binding] {
    var bindings: [Binding] = []
    for column in unbound where isChosen(column) && !meansAlias(column) {
      guard let source = try source(of: column) else { continue }
      let qualifier = source.qualifier ?? source.range.upperBound
      let streams = isNamed(column, by: source) ? [] : streams(behind: source)
      bindings.append(Binding(token: column.token, qualifier: qualifier, streams: streams))
    }
    let bound = Set(bindings.map(\.token))
    unbound.removeAll { bound.contains($0.token) }
    return bindings
  }

  /// Returns nil if the name needs no qualifier, or if it really is ambiguous.
  private func source(of column: Expression) throws(SQLError) -> Source? {
    let name = names.tokens[column.token].text
    /// The source to use if no stream has the field, so that the statement runs and warns about it.
    var fallback: Source?
    var innerQualifiers: Set<String> = []
    for select in sequence(first: column.select, next: \.query.outer) {
      guard !select.joinColumns.contains(column.name) else { return nil }
      let candidates = select.sources.filter {
        isNamed(column, by: $0) || !streams(behind: $0).isEmpty
      }
      // An aggregate of an outer field would belong to the outer query.
      let isLast = select.query.outer == nil || aggregated.contains(column.token)
      if candidates.count == 1, isLast, fallback == nil, select === column.select { return nil }
      var owners: [Source] = []
      var empty: Source?
      for source in candidates {
        var answers: [Bool?] = isNamed(column, by: source) ? [true] : []
        for stream in streams(behind: source) where !answers.contains(true) {
          answers.append(try presence.has(name, in: stream))
        }
        if answers.contains(true) { owners.append(source) }
        if answers.allSatisfy({ $0 == nil }) { empty = empty ?? source }
      }
      if owners.count > 1 { return sortedResult(column, among: owners) }
      if let owner = owners.first {
        let isHidden = owner.qualifier.map { innerQualifiers.contains(names.folded($0)) } ?? false
        return isHidden || (candidates.count == 1 && select === column.select) ? nil : owner
      }
      if select === column.select, candidates.count > 1 { fallback = empty ?? candidates[0] }
      if !isLast, empty != nil, !presence.allowsGuesses { try checkIsNotOuter(column, of: select) }
      if isLast || empty != nil { break }
      innerQualifiers.formUnion(select.sources.compactMap { $0.qualifier.map(names.folded) })
    }
    guard let qualifier = fallback?.qualifier, !presence.allowsGuesses else { return fallback }
    throw text.error(
      "No input has a field \(name) yet. Check its spelling and case, or qualify it, as in "
        + "\(names.tokens[qualifier].text).\(name).", at: column.token)
  }

  /// Rejects a name in a subquery over an empty stream that could as well belong to the outer row.
  private func checkIsNotOuter(_ column: Expression, of select: Select) throws(SQLError) {
    guard let outer = select.query.outer, column.clause != .result else { return }
    let name = names.tokens[column.token].text
    for source in sequence(first: outer, next: \.query.outer).flatMap(\.sources) {
      var answers: [Bool?] = isNamed(column, by: source) ? [true] : []
      for stream in streams(behind: source) { answers.append(try presence.has(name, in: stream)) }
      guard answers.contains(true) || answers.contains(nil) && paired.contains(column.token),
        !presence.allowsGuesses
      else { continue }
      throw text.error(
        "The name \(name) is ambiguous, because the subquery's stream has no records yet and an "
          + "outer table can have that field too. Qualify it with its table.", at: column.token)
    }
  }

  /// In `SELECT o.id ... ORDER BY id`, the name means the result column.
  private func sortedResult(_ column: Expression, among owners: [Source]) -> Source? {
    guard column.select.order.contains(where: { $0.expression === column }) else { return nil }
    let shown = column.select.results.compactMap { $0.nameToken == nil ? $0.expression : nil }
      .filter { $0.isQualified && $0.name == column.name }
    guard shown.count == 1 else { return nil }
    return owners.first { $0.qualifier.map(names.folded) == names.folded(shown[0].token - 2) }
  }

  private func meansAlias(_ column: Expression) -> Bool {
    guard column.clause != .result,
      let result = names.result(named: column.name, in: column.select)
    else { return false }
    if column.select.order.contains(where: { $0.expression === column }) { return true }
    let precedesGrouping = ![.having, .orderBy].contains(column.clause)
    if result.contains(where: \.isAggregate), precedesGrouping || aggregated.contains(column.token)
    {
      return false
    }
    return !result.contains { $0.kind == .column && $0.name == column.name }
  }

  private func isNamed(_ column: Expression, in select: Select) -> Bool {
    select.sources.contains { isNamed(column, by: $0) }
  }

  private func isNamed(_ column: Expression, by source: Source) -> Bool {
    names.origin(ofColumn: column.name, in: source) != nil
  }

  /// Returns the streams whose fields a source has, directly or through `*`.
  private func streams(behind source: Source, depth: Int = 0) -> [String] {
    if let known = streamsOfSource[ObjectIdentifier(source)] { return known }
    streamsOfSource[ObjectIdentifier(source)] = []
    var streams = Set(names.stream(of: source).map { [$0] } ?? [])
    for select in names.subquery(of: source)?.query.selects ?? []
    where depth < SyntaxParser.nestingMax {
      for star in select.results where star.expression == nil {
        for inner in names.sources(ofStar: star, in: select) {
          streams.formUnion(self.streams(behind: inner, depth: depth + 1))
        }
      }
    }
    streamsOfSource[ObjectIdentifier(source)] = streams.ordered()
    return streams.ordered()
  }
}
