// Works out the tables and columns of a statement from SQLite's complaints about unknown names.
import Wire

/// Streams have no schema, so a name is a field exactly if SQLite finds nothing else that it could refer to.
struct SchemaDiscovery {
  static let fieldsMax = 500

  private(set) var text: SQLText
  private(set) var columns = TableColumns()
  /// The lowercase names whose spellings have been distinguished.
  private var distinguished: Set<String> = []

  private var outline: StatementOutline { text.outline }

  init(_ text: SQLText) throws(SQLError) {
    self.text = text
    distinguishStreams()
    for index in outline.indices(with: .column) {
      let name = text.tokens[index].text
      // `_Key` is a field, not the metadata column.
      if TableColumns.Metadata.named(name.asciiLowercased) != nil {
        distinguishSpellings(of: name)
      }
    }
    for index in outline.indices(with: .column)
    where ["oid", "rowid", "_rowid_"].contains(text.tokens[index].text.asciiLowercased) {
      // SQLite would read such a name as the row ID of a subquery.
      let name = text.tokens[index].text
      let isAlias = outline.indices(with: .alias).contains { text.tokens[$0].text == name }
      if !isAlias, !columns.fields.contains(where: { $0.name == name }) {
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
    let candidates = text.columns(named: name)
    let hinted = offset.flatMap(text.token(atRewrittenOffset:)) ?? 0
    guard let index = candidates.first(where: { $0 >= hinted }) ?? candidates.first else {
      throw text.error("Unknown column \(name). Put a field's name in double quotes.", at: hinted)
    }
    let qualifier = outline.isQualified(index) ? text.tokens[index - 2].text : nil
    guard try add(text.tokens[index].text, qualifier: qualifier, at: index) else {
      throw text.unknownColumn(at: index)
    }
  }

  mutating func apply(_ bindings: [NameBinder.Binding]) throws(SQLError) {
    for binding in bindings {
      text.qualify(binding.token, with: binding.qualifier)
      let name = text.tokens[binding.token].text
      guard !binding.streams.isEmpty else { continue }
      if !columns.fields.contains(where: { $0.name == name }) {
        try declare(name, at: binding.token)
      }
      guard let field = columns.fields.firstIndex(where: { $0.name == name }) else { continue }
      columns.fields[field].withheldFrom.subtract(binding.streams)
    }
  }

  /// Reacts to a column of `USING` that is not in both tables.
  mutating func addJoinColumn(reported: String) throws(SQLError) {
    let name = SQLText.restoringNames(in: reported)
    let index = text.columns(named: name).first { outline.contexts[$0].clause == .from }
    guard try add(name, qualifier: nil, at: index) else {
      throw text.error("The column \(name) of USING is not in both tables.", at: index)
    }
  }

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
    let named = outline.scopes.flatMap(\.tables).filter {
      $0.qualifier == qualifier?.asciiLowercased
    }
    let released = withheld.intersection(named.map { text.tokens[$0.token].text })
    columns.fields[known].withheldFrom.subtract(released.isEmpty ? withheld : released)
    return !withheld.isEmpty
  }

  private mutating func declare(_ name: String, at index: Int?) throws(SQLError) {
    guard columns.fields.count < Self.fieldsMax else {
      throw text.error("SQL can name at most \(Self.fieldsMax) fields.", at: index)
    }
    distinguishSpellings(of: name)
    let token = outline.indices(with: .column).first {
      text.tokens[$0].text == name && !isOrderingByAlias($0)
    }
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
    for index in outline.indices(with: .column) where !outline.isQualified(index) {
      let token = text.tokens[index]
      guard let scope = outline.contexts[index].scope, case let query = outline.scopes[scope],
        query.isNested, !query.hasOtherSources, !query.tables.isEmpty,
        query.tables.allSatisfy(outline.isStream), !["true", "false"].contains(token.syntax),
        TableColumns.Metadata.named(token.text) == nil,
        !columns.fields.contains(where: { $0.name == token.text }),
        outline.contexts[index].clause == .result || alias(of: token.text, in: scope) == nil
      else { continue }
      try declare(token.text, at: index)
    }
  }

  /// Handles the names that SQLite resolves without an error although they could be fields.
  private mutating func findHiddenFields() throws(SQLError) {
    let aliases = Set(outline.indices(with: .alias).map { text.tokens[$0].text.asciiLowercased })
    let tableFunctionScopes = outline.indices(with: .tableFunction).map {
      outline.contexts[$0].scope
    }
    for index in outline.indices(with: .column) where !outline.isQualified(index) {
      let (name, context) = (text.tokens[index].text, outline.contexts[index])
      guard let scope = context.scope,
        outline.scopes[scope].tables.contains(where: outline.isStream),
        !columns.hiddenNames.contains(name), columns.hiddenNames.count < Self.fieldsMax
      else { continue }
      if tableFunctionScopes.contains(scope),
        JSONEachTable.columnNames.contains(name.asciiLowercased)
      {
        columns.hiddenNames.append(name)
      } else if [.other, .from, .groupBy].contains(context.clause),
        aliases.contains(name.asciiLowercased), let alias = alias(of: name, in: scope)
      {
        guard isAggregate(before: alias) else {
          columns.hiddenNames.append(name)
          continue
        }
        // The result of an aggregate does not exist yet in these clauses.
        while try add(name, qualifier: nil, at: index) {}
      }
    }
  }

  /// Whether the result column with this alias calls an aggregate, and not as a window function.
  private func isAggregate(before alias: Int) -> Bool {
    var isAggregate = false
    for index in (0..<alias).reversed()
    where outline.contexts[index].scope == outline.contexts[alias].scope {
      let syntax = outline.syntax(at: index)
      if syntax == "over" { return false }
      if syntax == "," && outline.contexts[index].isTopLevel { break }
      isAggregate = isAggregate || outline.isAggregateCall(index)
    }
    return isAggregate
  }

  /// Returns the streams in which a column `name` would hide a result column of the same `SELECT`, although nothing
  /// shows that they have such a field. An example is `SELECT o.*, u.name`.
  private func streamsShadowing(_ name: String) -> Set<String> {
    var shadowing: Set<String> = []
    var needed: Set<String> = []
    for index in text.tokens.indices where text.tokens[index].text == name {
      let context = outline.contexts[index]
      guard let scope = context.scope.map({ outline.scopes[$0] }), context.clause == .result,
        context.role == .alias || context.role == .column
      else { continue }
      let streams = scope.tables.map { text.tokens[$0.token].text }
      if context.role == .column, !outline.isQualified(index) {
        needed.formUnion(streams)
      } else if context.role == .alias || !scope.stars.isEmpty {
        shadowing.formUnion(streams)
      }
    }
    return shadowing.subtracting(needed)
  }

  // MARK: Case

  /// Gives each spelling of `name` its own column, if there are several. The lowercase spelling keeps its name.
  private mutating func distinguishSpellings(of name: String) {
    let folded = name.asciiLowercased
    guard distinguished.insert(folded).inserted else { return }
    let uses = text.tokens.indices.filter {
      [.column, .alias].contains(outline.contexts[$0].role)
        && text.tokens[$0].text.utf8.count == folded.utf8.count
        && text.tokens[$0].text.asciiLowercased == folded
    }
    let spellings = Set(uses.map { text.tokens[$0].text }).ordered()
    guard spellings.count > 1 || TableColumns.Metadata.named(folded) != nil else { return }
    for index in uses {
      let model = isOrderingByAlias(index) ? orderingAlias(index) ?? index : index
      let spelling = text.tokens[model].text
      if spelling != folded {
        text.distinguish(index, number: spellings.firstIndex(of: spelling) ?? 0)
      }
    }
  }

  /// Whether the token is an `ORDER BY` term that names a result column, which ignores case as in standard SQL.
  private func isOrderingByAlias(_ index: Int) -> Bool { orderingAlias(index) != nil }

  private func orderingAlias(_ index: Int) -> Int? {
    let context = outline.contexts[index]
    guard context.clause == .orderBy, context.isTopLevel, let scope = context.scope,
      ["by", ","].contains(outline.syntax(at: index - 1)),
      index + 1 == text.tokens.count
        || ["asc", "desc", "nulls", "collate", "limit", ",", ")", ";"].contains(
          outline.syntax(at: index + 1))
    else { return nil }
    return alias(of: text.tokens[index].text, in: scope)
  }

  /// Returns the token that gives a result column this name, preferably with the same case.
  private func alias(of name: String, in scope: Int) -> Int? {
    let aliases = outline.indices(with: .alias).filter { outline.contexts[$0].scope == scope }
    return aliases.first { text.tokens[$0].text == name }
      ?? aliases.first { text.tokens[$0].text.asciiLowercased == name.asciiLowercased }
  }

  /// Renames the streams whose names differ only in case, or could be those of SQLite's own tables.
  private mutating func distinguishStreams() {
    let tables = outline.indices(with: .table)
    let names = Set(tables.map { text.tokens[$0].text }).ordered()
    let spellingCounts = Dictionary(names.map { ($0.asciiLowercased, 1) }, uniquingKeysWith: +)
    let qualifiers = Set(
      outline.scopes.flatMap(\.tables).filter {
        $0.qualifier == text.tokens[$0.token].text.asciiLowercased
      }.map { text.tokens[$0.token].text })
    for index in tables + outline.indices(with: .qualifier) {
      let name = text.tokens[index].text
      let folded = name.asciiLowercased
      guard spellingCounts[folded, default: 0] > 1 || SQLConnection.isBuiltInTable(folded),
        !outline.commonTables.contains(folded), let number = names.firstIndex(of: name),
        outline.contexts[index].role == .table || qualifiers.contains(name)
      else { continue }
      text.distinguish(index, number: number)
    }
  }
}
