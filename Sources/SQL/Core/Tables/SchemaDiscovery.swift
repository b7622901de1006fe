// Works out the tables and columns of a statement from SQLite's complaints about unknown names.
import Wire

/// Streams have no schema, so a name is a field exactly if SQLite finds nothing else that it could refer to.
struct SchemaDiscovery {
  static let fieldsMax = 500

  let tree: SyntaxTree
  /// The text of `tree` with the names that SQLite needs.
  private(set) var text: SQLText
  private(set) var columns = TableColumns()
  /// The lowercase names whose spellings have been distinguished.
  private var distinguished: Set<String> = []
  private let columnTokens: [Int]
  private let aliasTokens: [Int]
  /// The alias that each term of `ORDER BY` names, by their tokens. Such a term ignores case, as in standard SQL.
  private var orderingAliases: [Int: Int] = [:]

  init(_ tree: SyntaxTree, on connection: SQLConnection) throws(SQLError) {
    (self.tree, text) = (tree, tree.text)
    (columnTokens, aliasTokens) = (tree.columnTokens, tree.aliasTokens)
    text.makeLiteralsExact(in: tree, using: connection)
    for term in tree.queries.flatMap(\.order).map(\.expression) {
      let value = term.kind == .collate ? term.children[0] : term
      guard value.kind == .column, !value.isQualified else { continue }
      orderingAliases[value.token] = result(namedBy: value)?.nameToken
    }
    distinguishStreams()
    for index in columnTokens {
      let name = text.tokens[index].text
      // `_Key` is a field, not the metadata column.
      if TableColumns.Metadata.named(name.asciiLowercased) != nil { distinguishSpellings(of: name) }
      // SQLite would read such a name as the row ID of a subquery.
      if ["oid", "rowid", "_rowid_"].contains(name.asciiLowercased), !isField(name),
        !aliasTokens.contains(where: { text.tokens[$0].text == name })
      {
        try declare(name, at: index)
      }
    }
    try declareSubqueryFields()
    try findHiddenFields()
  }

  /// Reacts to "no such column". Throws if the statement already had every chance to find the column.
  /// - Parameter reported: The name in SQLite's message, with its qualifiers.
  mutating func addColumn(reported: String, offset: Int?) throws(SQLError) {
    let name = SQLText.restoringNames(in: reported)
    let candidates = columns(named: name)
    let hinted = offset.flatMap(text.token(atRewrittenOffset:)) ?? 0
    guard let column = candidates.first(where: { $0.token >= hinted }) ?? candidates.first else {
      throw text.error("Unknown column \(name). Put a field's name in double quotes.", at: hinted)
    }
    let qualifier = column.isQualified ? text.tokens[column.token - 2].text : nil
    guard try add(text.tokens[column.token].text, qualifier: qualifier, at: column.token) else {
      throw unknown(column)
    }
  }

  mutating func apply(_ bindings: [NameBinder.Binding]) throws(SQLError) {
    for binding in bindings {
      text.qualify(binding.token, with: binding.qualifier)
      let name = text.tokens[binding.token].text
      guard !binding.streams.isEmpty else { continue }
      if !isField(name) { try declare(name, at: binding.token) }
      guard let field = columns.fields.firstIndex(where: { $0.name == name }) else { continue }
      columns.fields[field].withheldFrom.subtract(binding.streams)
    }
  }

  /// Reacts to a column of `USING` that is not in both tables.
  mutating func addJoinColumn(reported: String) throws(SQLError) {
    let name = SQLText.restoringNames(in: reported)
    let index = tree.sources.flatMap(\.joinColumnTokens).first { text.tokens[$0].text == name }
    guard try add(name, qualifier: nil, at: index) else {
      throw text.error("The column \(name) of USING is not in both tables.", at: index)
    }
  }

  private func isField(_ name: String) -> Bool { columns.fields.contains { $0.name == name } }

  /// Returns false if nothing changed.
  private mutating func add(_ name: String, qualifier: String?, at index: Int?) throws(SQLError)
    -> Bool
  {
    if let metadata = TableColumns.Metadata.named(name) {
      return columns.visibleMetadata.insert(metadata).inserted
    }
    guard let known = columns.fields.firstIndex(where: { $0.name == name }) else {
      try declare(name, at: index)
      return true
    }
    let withheld = columns.fields[known].withheldFrom
    let named = tree.sources.filter { source in
      source.isNamed
        && source.qualifier.map { text.tokens[$0].text.asciiLowercased }
          == qualifier?.asciiLowercased
    }
    let released = withheld.intersection(named.map(tree.name))
    columns.fields[known].withheldFrom.subtract(released.isEmpty ? withheld : released)
    return !withheld.isEmpty
  }

  private mutating func declare(_ name: String, at index: Int?) throws(SQLError) {
    guard columns.fields.count < Self.fieldsMax else {
      throw text.error("SQL can name at most \(Self.fieldsMax) fields.", at: index)
    }
    distinguishSpellings(of: name)
    let token = columnTokens.first { text.tokens[$0].text == name && orderingAliases[$0] == nil }
    let internalName = token.map(text.internalName) ?? name
    guard
      !columns.fields.contains(where: {
        $0.internalName.asciiLowercased == internalName.asciiLowercased
      })
    else { throw text.error("The field \(name) is ambiguous. Put it in double quotes.", at: index) }
    columns.fields.append(
      .init(name: name, internalName: internalName, withheldFrom: streamsShadowing(name)))
  }

  /// Declares the unqualified names in subqueries over streams. SQLite would report no error for such a name if the
  /// enclosing query had a column or alias of that name, and would silently use that one.
  private mutating func declareSubqueryFields() throws(SQLError) {
    for column in tree.columns where !column.isQualified {
      let (name, select) = (text.tokens[column.token].text, column.select)
      guard select.query !== tree.root, !select.sources.isEmpty,
        select.sources.allSatisfy(tree.isStream), TableColumns.Metadata.named(name) == nil,
        !isField(name), column.clause == .result || result(namedBy: column) == nil
      else { continue }
      try declare(name, at: column.token)
    }
  }

  /// Handles the names that SQLite resolves without an error although they could be fields.
  private mutating func findHiddenFields() throws(SQLError) {
    for column in tree.columns where !column.isQualified {
      let (name, sources) = (text.tokens[column.token].text, column.select.sources)
      guard sources.contains(where: tree.isStream), !columns.hiddenNames.contains(name),
        columns.hiddenNames.count < Self.fieldsMax
      else { continue }
      if JSONEachTable.columnNames.contains(column.name), sources.contains(where: \.isFunction) {
        columns.hiddenNames.append(name)
      } else if [.condition, .from, .groupBy].contains(column.clause),
        let aliased = result(namedBy: column)?.expression
      {
        guard aliased.contains(where: \.isAggregate), !aliased.contains(where: { $0.window != nil })
        else {
          columns.hiddenNames.append(name)
          columns.hidingAliases.insert(name)
          continue
        }
        // The result of an aggregate does not exist yet in these clauses.
        while try add(name, qualifier: nil, at: column.token) {}
      }
    }
  }

  /// Returns the streams in which a column `name` would hide a result column of the same `SELECT`, although nothing
  /// shows that they have such a field. An example is `SELECT o.*, u.name`.
  private func streamsShadowing(_ name: String) -> Set<String> {
    var shadowing = tree.selects.filter { $0.aliasTokens.contains { text.tokens[$0].text == name } }
    var needing: [Select] = []
    for column in tree.columns
    where column.clause == .result && text.tokens[column.token].text == name {
      if !column.isQualified {
        needing.append(column.select)
      } else if column.select.hasStar {
        shadowing.append(column.select)
      }
    }
    let streams = [shadowing, needing].map {
      $0.flatMap(\.sources).filter(\.isNamed).map(tree.name)
    }
    return Set(streams[0]).subtracting(streams[1])
  }

  /// Returns the result column that has the column's name as its alias, preferably with the same case.
  private func result(namedBy column: Expression) -> Select.Result? {
    let matches = column.select.results.filter { result in
      result.expression != nil
        && result.nameToken.map { text.tokens[$0].text.asciiLowercased } == column.name
    }
    let name = text.tokens[column.token].text
    return matches.first { $0.nameToken.map { text.tokens[$0].text } == name } ?? matches.first
  }

  // MARK: Case

  /// Gives each spelling of `name` its own column, if there are several. The lowercase spelling keeps its name.
  private mutating func distinguishSpellings(of name: String) {
    let folded = name.asciiLowercased
    guard distinguished.insert(folded).inserted else { return }
    let uses = (columnTokens + aliasTokens).filter {
      text.tokens[$0].text.utf8.count == folded.utf8.count
        && text.tokens[$0].text.asciiLowercased == folded
    }
    let spellings = Set(uses.map { text.tokens[$0].text }).ordered()
    guard spellings.count > 1 || TableColumns.Metadata.named(folded) != nil else { return }
    for index in uses {
      let spelling = text.tokens[orderingAliases[index] ?? index].text
      if spelling != folded {
        text.distinguish(index, number: spellings.firstIndex(of: spelling) ?? 0)
      }
    }
  }

  /// Renames the streams whose names differ only in case, or could be those of SQLite's own tables.
  private mutating func distinguishStreams() {
    let streams = tree.sources.filter(tree.isStream)
    let names = Set(streams.map(tree.name)).ordered()
    let spellingCounts = Dictionary(names.map { ($0.asciiLowercased, 1) }, uniquingKeysWith: +)
    let unaliased = Set(
      streams.filter { source in
        source.qualifier.map { text.tokens[$0].text.asciiLowercased }
          == tree.name(of: source).asciiLowercased
      }.map(tree.name))
    let qualifiers = text.tokens.indices.filter {
      text.syntax(at: $0 + 1) == "." && unaliased.contains(text.tokens[$0].text)
    }
    for index in streams.map(\.nameToken) + qualifiers {
      let name = text.tokens[index].text
      let folded = name.asciiLowercased
      guard spellingCounts[folded, default: 0] > 1 || SQLConnection.isBuiltInTable(folded),
        let number = names.firstIndex(of: name)
      else { continue }
      text.distinguish(index, number: number)
    }
  }
}
