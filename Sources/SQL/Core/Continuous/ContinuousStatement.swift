// The compiled statement of a query or view, with its inputs. It checks what all kinds of definitions have in common.
import CSQLite
import Wire

package final class ContinuousStatement {
  /// A table of the statement, whose records an operator supplies.
  final class Table: TableSource {
    var source: (any TableSource)?
    /// These two apply to the statements that are prepared from now on.
    var hasSingleRow: Bool
    var isSmall: Bool
    var acceptsConstraints: Bool { !hasSingleRow }

    fileprivate init(isSource: Bool, hasWindow: Bool) {
      hasSingleRow = isSource && !hasWindow
      isSmall = isSource
    }

    func open(_ plan: ScanPlan, arguments: [OpaquePointer?]) throws(SQLError) -> any RowSupply {
      guard let source else { preconditionFailure("the table \(plan.stream) has no source") }
      return try source.open(plan, arguments: arguments)
    }
  }

  package enum Role {
    /// The statement is maintained as it stands.
    case single
    /// The statement of a view that is split into stages or run again. It may have any form.
    case whole(any FieldPresence)
    case stage(StageOptions)
  }

  package let definition: ContinuousDefinition
  /// Nil unless the statement is a stage.
  private(set) var stage: StageOptions?
  let kind: ContinuousDefinition.Kind
  package let compiled: CompiledStatement
  /// The sources in the order of the text, and then the entries of `join`.
  package let inputs: [ContinuousPlan.Input]
  /// One for each input.
  let tables: [Table]
  let usesEventTime: Bool
  /// Whether this is a view whose sources are tables.
  let isOverTables: Bool
  package let parameters: StatementParameters

  var connection: SQLConnection { compiled.connection }

  /// Binds the definition's parameters. With a window, the operator binds `:start` and `:end`.
  package init(_ definition: ContinuousDefinition, as role: Role = .single) throws(SQLError) {
    usesEventTime = definition.usesEventTime
    var presence: (any FieldPresence)?
    if case .whole(let fields) = role { presence = fields }
    var fieldKinds: [String: ValueKind] = [:]
    if case .stage(let options) = role { (stage, fieldKinds) = (options, options.fieldKinds) }
    let isWhole = presence != nil
    let tree = try Self.boundTree(of: definition, isDeterministic: !isWhole)
    let text = tree.text
    parameters = try StatementParameters(json: definition.parameters)
    let isNew = definition.bound == nil
    var definition = definition
    var bound = definition.bound ?? BoundStatement(sql: String(decoding: text.bytes, as: UTF8.self))
    bound.resultSchema = bound.resultSchema ?? text.resultSchema
    definition.bound = bound
    let connection = try SQLConnection(isDeterministic: !isWhole)
    connection.isExact = bound.isExact
    let unjoined = Set(tree.sources.filter(\.isNamed).map(tree.name)).subtracting(
      definition.joins.map(\.table))
    let impliedTables = unjoined.intersection(definition.views).filter {
      !tree.commonTableNames.contains($0.asciiLowercased)
    }
    definition.tables += impliedTables
    isOverTables =
      definition.kind != .query && !usesEventTime && !unjoined.isDisjoint(with: definition.tables)
    let catalog = TableCatalog(definition, isOverTables: isOverTables || isWhole)
    let bounds: [String: ValueKind] =
      definition.window == nil ? fieldKinds : [":start": .instant, ":end": .instant]
    let compiled = try CompiledStatement(
      tree, on: connection, source: catalog,
      parameterKinds: parameters.kinds(in: text.tokens).merging(bounds) { $1 }, presence: presence,
      isRepeated: true,
      openStream: { name in definition.declaredTables.first { $0.name == name }?.columns ?? [] })
    self.compiled = compiled
    // A `WITH` query that nothing uses can name a table.
    definition.tables.removeAll { impliedTables.contains($0) && catalog.tables[$0] == nil }
    if isNew { definition.bound?.resultSchema = compiled.markingDecimals(in: bound.resultSchema) }
    self.definition = definition
    try parameters.bind(to: compiled, reserved: definition.window == nil ? [] : ["start", "end"])
    inputs = try Self.inputs(
      of: definition, tree: tree, tables: Set(catalog.tables.keys),
      isOverTables: isOverTables || isWhole
    ).map { input in
      var input = input
      input.isTable = definition.tables.contains(input.table)
      input.fields = compiled.fields(of: input.table)
      return input
    }
    tables = inputs.compactMap { catalog.tables[$0.table] }
    let aggregates = SourceUse(of: inputs[0].table, in: tree).aggregates
    let isView = isOverTables || !definition.per.isEmpty || aggregates && !usesEventTime
    kind = definition.kind ?? (isView ? .view : .query)
    if let problem = optionProblem ?? unknownTableProblem ?? (isWhole ? nil : tableProblem) {
      throw SQLError(.invalid, problem)
    }
  }

  /// Returns the parts of the plan that do not depend on the evaluator, and takes the warnings of the compilation.
  package func makePlan() -> ContinuousPlan {
    var plan = ContinuousPlan(
      kind: kind, inputs: inputs, columns: RowEncoder(compiled).columns.map(\.name),
      isStateless: false, usesEventTime: usesEventTime)
    plan.bound = definition.bound
    if connection.isExact { plan.hiddenFields = compiled.hiddenFields }
    plan.warnings = compiled.takeObservations().warnings
    return plan
  }

  var keyScope: KeyScope {
    KeyScope(bank: StateBank(ofStatement: definition.statementNumber), stage: stage?.number ?? 0)
  }

  /// Rejects a statement whose result would depend on seeing several source records at once.
  /// - Parameter allowsAggregates: Whether aggregates, `DISTINCT`, `ORDER BY` and `LIMIT` may apply to the rows of one
  ///   source record, as they do in an interval join.
  func checkSourceUse(allowsAggregates: Bool) throws(SQLError) {
    try SourceUse(of: inputs[0].table, in: compiled.tree).check(allowsAggregates: allowsAggregates)
  }

  /// Prepares SQL that reads the same tables and has the same parameter numbers.
  /// - Parameter columnKinds: The kinds of the columns that are not fields.
  func derive(_ sql: String, columnKinds: [String: ValueKind] = [:]) throws(SQLError)
    -> DerivedStatement
  {
    let derived = try DerivedStatement(sql, from: compiled, columnKinds: columnKinds)
    try parameters.bind(
      to: compiled, derived: derived, reserved: definition.window == nil ? [] : ["start", "end"])
    return derived
  }

  private static func boundTree(of definition: ContinuousDefinition, isDeterministic: Bool)
    throws(SQLError) -> SyntaxTree
  {
    let (size, limit) = (definition.sql.utf8.count, StatementRun.textBytesMax)
    guard size <= limit else {
      throw SQLError(.invalid, "The statement has \(size) bytes. The limit is \(limit).")
    }
    let text = SQLText(definition.bound?.sql ?? definition.sql, in: .statement)
    var tree = try SyntaxTree(query: text, isUnbound: definition.bound == nil)
    if definition.bound == nil {
      tree = try Binder.bind(tree, followsAppendOrder: !definition.usesEventTime) { name in
        definition.knownTables.first { $0.name == name }.map { table in
          // The rows of a table have their own order.
          var table = table
          table.hasSeveralShards = table.hasSeveralShards && !definition.tables.contains(name)
          return table
        }
      }
    }
    let subject = definition.kind == .view ? "A view" : "A continuous query"
    if isDeterministic { try tree.checkIsDeterministic(subject) }
    return tree
  }

  private static func inputs(
    of definition: ContinuousDefinition, tree: SyntaxTree, tables: Set<String>, isOverTables: Bool
  )
    throws(SQLError) -> [ContinuousPlan.Input]
  {
    let text = tree.text
    var unlisted = tables
    for join in definition.joins where unlisted.remove(join.table) == nil {
      throw SQLError(
        .invalid,
        "`join` lists \(join.table), but the statement does not read a table of that name. Use the "
          + "name that follows FROM or JOIN, not its alias.")
    }
    let sources = tree.sources.filter(\.isNamed).map(\.nameToken).filter {
      unlisted.remove(text.tokens[$0].text) != nil
    }
    guard !sources.isEmpty else {
      throw text.error(
        "The statement has no source. It must read one stream that is not listed in `join`.", at: 0)
    }
    guard sources.count == 1 || definition.window != nil || isOverTables else {
      let (first, second) = (text.tokens[sources[0]].text, text.tokens[sources[1]].text)
      let interval =
        definition.kind == .view
        ? ", or both in `tables` to follow the changes of both"
        : ", or with \"before\" and \"after\" to join the records around each source record"
      throw text.error(
        "The statement reads \(first) and \(second), but only one stream can be the source. List "
          + "the other in `join`, as in "
          + "{\"\(second)\":{\"latest\":true}}\(interval).", at: sources[1])
    }
    return sources.map {
      let name = text.tokens[$0].text
      return .init(table: name, stream: HistoryName.stream(of: name), role: .source)
    }
      + definition.joins.map {
        .init(
          table: $0.table, stream: HistoryName.stream(of: $0.stream),
          role: $0.kind == .latest ? .latest : .interval)
      }
  }

  private var unknownTableProblem: String? {
    definition.tables.first { name in !inputs.contains { $0.table == name } }.map {
      "`tables` lists \($0), but the statement does not read a table of that name. Use the name "
        + "that follows FROM or JOIN, not its alias."
    }
  }

  private var tableProblem: String? {
    guard let table = inputs.first(where: { $0.isTable && $0.role != .latest })?.table else {
      return nil
    }
    if usesEventTime {
      return "A window or an interval join cannot retract its results, so \(table) cannot be a "
        + "table. Create a view that groups by tumble(time, '1h')."
    }
    if definition.key != nil { return "A query over a table keeps its keys, so it has no `key`." }
    guard isOverTables else { return nil }
    if definition.keepMilliseconds != nil {
      return "A view over tables has no `keep`, because its rows last as long as those of \(table)."
    }
    guard let other = inputs.first(where: { !$0.isTable || $0.role == .latest })?.table else {
      return nil
    }
    return definition.joins.contains { $0.table == other }
      ? "A view over the table \(table) follows all of its inputs. Move \(other) from `join` to "
        + "`tables`."
      : "\(table) is a table, but \(other) is not. List \(other) in `tables` too, or look up "
        + "rows for each of its records with \"join\":{\"\(table)\":{\"latest\":true}}."
  }

  private var optionProblem: String? {
    if kind == .view, definition.window != nil {
      return "A view has no `window`. Group by tumble(time, '1h') for windows that update live, or "
        + "create a query."
    }
    if kind == .view, usesEventTime {
      return "A view supports only `latest` joins. Write the interval join into a stream with a "
        + "query, and create the view over that stream."
    }
    if kind == .view, definition.key != nil {
      return "A view has no `key`, because the GROUP BY terms are the key of its rows."
    }
    if kind == .query, definition.keepMilliseconds != nil { return "Only a view has `keep`." }
    if let keep = definition.keepMilliseconds, keep <= 0 { return "`keep` must be positive." }
    if !usesEventTime, definition.time != nil {
      return "`time` has no effect without a window or an interval join. Remove it."
    }
    return nil
  }
}

/// Creates a table for each stream that compilation finds.
private final class TableCatalog: TableSource {
  let acceptsConstraints = false
  private(set) var tables: [String: ContinuousStatement.Table] = [:]
  private let definition: ContinuousDefinition
  private let isOverTables: Bool

  package init(_ definition: ContinuousDefinition, isOverTables: Bool) {
    (self.definition, self.isOverTables) = (definition, isOverTables)
  }

  func source(forTable name: String) -> any TableSource {
    let table = ContinuousStatement.Table(
      isSource: !isOverTables && !definition.joins.contains { $0.table == name },
      hasWindow: definition.window != nil
    )
    tables[name] = table
    return table
  }

  func open(_ plan: ScanPlan, arguments: [OpaquePointer?]) -> any RowSupply {
    preconditionFailure("each table has its own source")
  }
}

/// A statement that the engine has built from parts of the user's.
final class DerivedStatement {
  private(set) var handle: OpaquePointer?
  private(set) var resultColumns: [ResultColumn] = []
  private(set) var resultKinds: [ValueKind] = []
  private let connection: SQLConnection

  fileprivate init(
    _ sql: String, from original: CompiledStatement, columnKinds: [String: ValueKind]
  ) throws(SQLError) {
    connection = original.connection
    let status = sqlite3_prepare_v2(connection.handle, sql, -1, &handle, nil)
    guard status != SQLITE_OK else {
      resultColumns = ResultColumn.all(of: handle)
      let rewriter = original.parse(sql, columnKinds: columnKinds)
      try original.replace(&handle, using: rewriter)
      resultKinds = rewriter?.resultKinds ?? []
      return
    }
    let error = connection.takeError(status: status)
    guard error.kind == .failed else { throw error }
    throw SQLError(
      .invalid,
      "The statement cannot be maintained as a view. \(error.message) Use aliases of result "
        + "columns only in WHERE, GROUP BY and HAVING.")
  }

  deinit { sqlite3_finalize(handle) }

  /// Returns whether the statement produced a row. After an error, it must be reset.
  func step() throws(SQLError) -> Bool {
    let status = sqlite3_step(handle)
    guard status == SQLITE_ROW || status == SQLITE_DONE else {
      throw connection.takeError(status: status)
    }
    return status == SQLITE_ROW
  }

  func reset() {
    sqlite3_reset(handle)
    connection.callbackError = nil
  }

  /// Returns a column of the current row.
  subscript(column: Int) -> OpaquePointer? { sqlite3_column_value(handle, Int32(column)) }
}
