// A prepared statement with the tables that it reads, and what it has observed about their fields.
import CSQLite
import Wire

package final class CompiledStatement {
  static let streamsMax = 32

  let connection: SQLConnection
  /// The statement that runs.
  private(set) var handle: OpaquePointer?
  /// The result columns of the statement as it was written.
  private(set) var resultColumns: [ResultColumn] = []
  /// These two come from `StatementRewriter`. Their keys are positions among the tokens of `text.rewritten`.
  private(set) var scalesOfSums: [Int: Int] = [:]
  private(set) var longAggregates: [Int: [Bool]] = [:]
  private var declaredColumns = DeclaredColumns()
  private var schema: SchemaDiscovery
  private var tables: [RecordTable] = []
  private let parameterKinds: [String: ValueKind]
  private lazy var dashedNames = tree.dashedNames
  private lazy var likelyStrings = Set(tree.likelyStrings.map { text.tokens[$0].text })

  package var text: SQLText { schema.text }
  /// Has the same tokens as `text`.
  package var tree: SyntaxTree { schema.tree }
  var columns: TableColumns { schema.columns }
  var usesHeaders: Bool { plans.contains(where: \.usesHeaders) }
  var hasDecimals: Bool {
    declaredColumns.contains { $0.scale != nil }
      || connection.isExact && text.tokens.contains { ["decimal", "numeric"].contains($0.syntax) }
  }
  private var plans: some Sequence<ScanPlan> { tables.lazy.flatMap(\.plans) }

  /// - Parameters:
  ///   - presence: Set for a statement whose names are bound by the fields that its streams have. It counts as
  ///     ad hoc, unless it `isRepeated`.
  ///   - openStream: Authorizes each stream that the text names, and returns its declared columns.
  init(
    _ tree: SyntaxTree, on connection: SQLConnection, source: any TableSource,
    parameterKinds: [String: ValueKind] = [:], presence: (any FieldPresence)? = nil,
    isRepeated: Bool = false,
    openStream: (String) throws(SQLError) -> [DeclaredColumn] = { _ in [] }
  ) throws(SQLError) {
    try tree.checkPitfalls()
    self.connection = connection
    self.parameterKinds = parameterKinds
    schema = try SchemaDiscovery(tree, on: connection)
    connection.checks.typesOfField = { [unowned self] name, stream in
      columns.fields.firstIndex { $0.name == name }.map { types(ofField: $0, in: stream) } ?? []
    }
    connection.checks.spellingsOfField = { [unowned self] name, stream in
      guard let field = columns.fields.firstIndex(where: { $0.name == name }) else { return 0 }
      var spellings: UInt64 = 0
      for plan in plans where plan.stream == stream && plan.slotOfField[field] >= 0 {
        spellings |= plan.scanner.pointee.slots[plan.slotOfField[field]].timeSpellings
      }
      return spellings
    }
    let binder = presence.map { NameBinder(tree, presence: $0) }
    var hasBoundOuterNames = false
    while true {
      guard let (message, offset) = try prepare() else {
        // This can read records, so it waits until the statement is known to be valid.
        guard !hasBoundOuterNames, let bindings = try binder?.bindOuterNames(), !bindings.isEmpty
        else { break }
        hasBoundOuterNames = true
        try schema.apply(bindings)
        continue
      }
      if connection.deadline.hasPassed() { throw .interrupted }
      if let name = message.removing(prefix: "no such table: ") {
        try addTable(internalName: name, source: source, openStream: openStream)
      } else if let name = Self.unknownColumn(in: message) {
        try schema.addColumn(reported: name, offset: offset)
      } else if let rest = message.removing(prefix: "cannot join using column ") {
        let suffix = " - column not present in both tables"
        try schema.addJoinColumn(reported: String(rest.dropLast(suffix.count)))
      } else if let name = message.removing(prefix: "ambiguous column name: "),
        let bindings = try binder?.bind(ambiguous: SQLText.restoringNames(in: name)),
        !bindings.isEmpty
      {
        try schema.apply(bindings)
      } else {
        throw schema.explain(message, offset: offset)
      }
    }
    guard handle != nil, sqlite3_stmt_readonly(handle) != 0 else {
      throw text.error("Only SELECT statements are allowed.", at: 0)
    }
    try tree.checkLiteralArguments()
    resultColumns = ResultColumn.all(of: handle).map {
      ResultColumn(internalName: schema.text.withoutQualifiers($0.internalName), field: $0.field)
    }
    let rewriter = parse(isAdHoc: presence != nil && !isRepeated)
    rewriter?.rewritesOuterJoins = presence != nil
    if let rewriter, connection.isExact {
      connection.checks.longNumbers = rewriter.chooseLongNumbers()
    }
    try replace(&handle, using: rewriter)
    (scalesOfSums, longAggregates) = (
      rewriter?.scalesOfSums ?? [:], rewriter?.longAggregates ?? [:]
    )
    if connection.isExact { markLongNumbers() }
    if let presence, !isRepeated {
      try checkGuesses(rewriter?.names.guessedFields ?? [:], presence)
    }
    if text.rejectsMistakes, let (message, offset) = rewriter?.firstMistake {
      throw text.error(message, at: schema.text.token(atRewrittenOffset: offset))
    }
  }

  deinit { sqlite3_finalize(handle) }

  /// Rejects a field that resolves to the first stream of a subquery's `*`, although only another stream has it.
  private func checkGuesses(_ guesses: [String: String], _ presence: any FieldPresence)
    throws(SQLError)
  {
    for (name, stream) in guesses where try presence.has(name, in: stream) != true {
      for table in tables where try presence.has(name, in: table.stream) == true {
        throw text.error(
          StatementRewriter.explainGuess(of: name, in: stream),
          at: tree.columns.first { text.tokens[$0.token].text == name }?.token)
      }
    }
  }

  private func markLongNumbers() {
    for table in tables {
      var choices = table.longNumbers
      defer { table.longNumbers = choices }
      for name in columns.fields.map(\.name) {
        let declared = declaredColumns[name, in: table.stream]
        let uses = connection.checks.uses(ofField: name, in: table.stream)
        choices[name] = (
          declared.map { $0.mayBeLong ? .decimal : .rounded }
            ?? connection.checks.longNumbers[name] ?? .rejected,
          isOrdered: declared?.mayBeLong != true && uses.contains(.ordered)
        )
      }
    }
  }

  /// Returns the syntax tree with its names and types, or nil if the statement exceeds the parser's limits.
  /// - Parameters:
  ///   - sql: Another statement that reads this one's tables.
  ///   - columnKinds: The kinds of the columns that are not fields.
  package func parse(
    _ sql: String? = nil, columnKinds: [String: ValueKind] = [:], isAdHoc: Bool = false
  )
    -> StatementRewriter?
  {
    StatementRewriter(
      sql ?? String(decoding: schema.text.rewritten, as: UTF8.self), columns: columns,
      declaredColumns: declaredColumns, declared: parameterKinds.merging(columnKinds) { $1 },
      hasDecimals: hasDecimals, isAdHoc: isAdHoc, on: connection)
  }

  /// Applies the rules of `StatementRewriter`, which leave `text` and the layout of a view's state as they are.
  /// - Parameter statement: The prepared form of the rewriter's text.
  func replace(_ statement: inout OpaquePointer?, using rewriter: StatementRewriter?)
    throws(SQLError)
  {
    if rewriter == nil { try acceptUnchecked() }
    guard let rewritten = rewriter?.rewrite() else { return }
    var replacement: OpaquePointer?
    switch sqlite3_prepare_v2(connection.handle, rewritten, -1, &replacement, nil) {
    case SQLITE_OK:
      sqlite3_finalize(statement)
      statement = replacement
    case SQLITE_ERROR: try acceptUnchecked()
    case let status: throw connection.takeError(status: status)
    }
  }

  private func acceptUnchecked() throws(SQLError) {
    guard !connection.isTicket else {
      throw text.error("An expression is nested too deeply for a ticket. Simplify it.", at: 0)
    }
    guard !text.rejectsMistakes else {
      throw text.error(SQLText.nestedTooDeeply, at: 0)
    }
    connection.checks.notes.insert(StatementRewriter.uncheckedNote)
  }

  /// Returns the top-level fields that the statement names for a stream. A field counts for every stream if the text
  /// does not show which one it belongs to.
  func fields(of stream: String) -> [String] {
    let joined = tree.selects.flatMap(\.joinColumnTokens)
    return columns.fields.map(\.name).filter { name in
      connection.checks.streamsOfField[name]?.contains(stream) != false
        || joined.contains { text.tokens[$0].text == name }
    }
  }

  /// Returns whether the statement produced a row. After an error, it must be reset.
  func step() throws(SQLError) -> Bool {
    let status = sqlite3_step(handle)
    guard status == SQLITE_ROW || status == SQLITE_DONE else {
      throw connection.takeError(status: status)
    }
    return status == SQLITE_ROW
  }

  /// Ends the current run and closes its scans.
  func reset() {
    sqlite3_reset(handle)
    connection.callbackError = nil
  }

  /// See `ContinuousPlan.hiddenFields`.
  var hiddenFields: [ContinuousDefinition.InputField] {
    plans.flatMap { plan in
      plan.hiddenNames.filter(self.columns.hidingAliases.contains).map {
        .init(table: plan.stream, name: $0)
      }
    }
  }

  /// Rejects the names that a run has shown to mean something else than they appear to.
  func checkNames() throws(SQLError) {
    for plan in plans {
      for (name, slot) in zip(plan.hiddenNames, plan.scanner.pointee.slots[plan.fields.count...])
      where !slot.types.isEmpty && columns.hidingAliases.contains(name) {
        throw SQLError(.failed, SQLError.explainHiddenField(name, of: plan.stream))
      }
    }
    try checkQuotedNames()
  }

  /// Rejects `country = "DE"` if no record has such a field.
  private func checkQuotedNames() throws(SQLError) {
    guard !likelyStrings.isEmpty else { return }
    let fields = takeObservations(keeping: true).fields
    for index in tree.likelyStrings where fields[text.tokens[index].text]?.occurred == false {
      let name = text.tokens[index].text
      throw text.error(
        "Double quotes name a field, and no record has this one. For text, write '\(name)'.",
        at: index)
    }
  }

  /// Returns the types that a field has had so far, in one stream or in all.
  func types(ofField field: Int, in stream: String? = nil) -> FieldScanner.Types {
    var types: FieldScanner.Types = []
    for table in tables where stream == nil || table.stream == stream {
      for plan in table.plans where plan.slotOfField[field] >= 0 {
        types.formUnion(plan.types(ofSlot: plan.slotOfField[field]))
      }
    }
    return types
  }

  /// Returns the observations since the previous call. A field is listed only if a record was searched for it.
  /// - Parameter keeps: Whether the next call returns them too.
  func takeObservations(keeping keeps: Bool = false) -> FieldObservations {
    var all = connection.checks.takeObservations(keeping: keeps)
    let lookups = all.records
    all.records = 0
    for plan in plans where plan.scanner.pointee.records > 0 {
      all.merge(observations(of: plan))
      if !keeps { plan.scanner.pointee.resetObservations() }
    }
    if all.records == 0 { all.records = lookups }
    all.notes.formUnion(connection.notes)
    if !keeps { connection.notes = [] }
    return all
  }

  private func observations(of plan: ScanPlan) -> FieldObservations {
    var observations = FieldObservations()
    observations.records = plan.scanner.pointee.records
    for (slot, index) in plan.fields.enumerated() {
      let name = columns.fields[index].name
      let types = plan.types(ofSlot: slot)
      var field = FieldObservations.Field()
      field.occurred = !types.isEmpty || declaredColumns[name, in: plan.stream] != nil
      if !field.occurred {
        field.similarName =
          likelyStrings.contains(name)
          ? "the text '\(name)', in single quotes"
          : plan.scanner.pointee.similarNames[slot] ?? dashedNames[name]
      }
      // `*` makes a scan look for the fields of the other streams too.
      let streams = connection.checks.streamsOfField[name] ?? [plan.stream]
      observations.fields[name] = field
      field.wasText = types.contains(.text)
      field.wasNumber = types.contains(.number)
      let uses = connection.checks.uses(ofField: name, in: plan.stream)
      field.isComparedWithText = uses.contains(.text)
      field.isComparedWithNumber = uses.contains(.number)
      // Fields of the same name in different streams can have different types.
      let isShared = streams.count > 1 && streams.contains(plan.stream)
      observations.fields[
        isShared ? FieldObservations.name(ofField: name, in: plan.stream) : name] =
        field
    }
    if !plan.fields.isEmpty { observations.notes.formUnion(plan.notesAboutRecordsWithoutFields) }
    for (name, slot) in zip(plan.hiddenNames, plan.scanner.pointee.slots[plan.fields.count...])
    where !slot.types.isEmpty {
      observations.notes.insert(
        "The stream \(plan.stream) has a field \(name), but that name refers to a result column "
          + "or to json_each() here. For the field, qualify it with the stream or its alias.")
    }
    return observations
  }

  /// Compiles the text with the current columns. Returns SQLite's complaint, or nil on success.
  private func prepare() throws(SQLError) -> (message: String, offset: Int?)? {
    sqlite3_finalize(handle.take())
    for table in tables { try table.declare(schema.columns) }
    let sql = (schema.text.rewritten + [0]).map { CChar(bitPattern: $0) }
    let status = sqlite3_prepare_v2(connection.handle, sql, Int32(sql.count), &handle, nil)
    if status == SQLITE_OK { return nil }
    if status == SQLITE_AUTH {
      throw text.error("Only SELECT statements over streams are allowed.", at: 0)
    }
    guard status == SQLITE_ERROR else { throw connection.takeError(status: status) }
    let offset = Int(sqlite3_error_offset(connection.handle))
    return (String(cString: sqlite3_errmsg(connection.handle)), offset < 0 ? nil : offset)
  }

  private func addTable(
    internalName: String, source: any TableSource,
    openStream: (String) throws(SQLError) -> [DeclaredColumn]
  ) throws(SQLError) {
    let name = SQLText.restoringNames(in: internalName)
    let index = tree.sources.first { $0.isNamed && tree.name(of: $0) == name }?.nameToken
    guard let index, !tables.contains(where: { $0.stream == name }) else {
      throw text.error(
        "Unknown table \(name). Name a stream after FROM.",
        at: text.tokens.firstIndex { $0.text == name })
    }
    guard tables.count < Self.streamsMax else {
      throw text.error("A statement can read at most \(Self.streamsMax) streams.", at: index)
    }
    do {
      declaredColumns.add(try openStream(name), of: name)
    } catch var error {
      error.position = error.position ?? text.position(of: index)
      throw error
    }
    tables.append(
      RecordTable(
        stream: name, internalName: internalName, source: source.source(forTable: name),
        connection: connection))
  }

  private static func unknownColumn(in message: String) -> String? {
    guard let name = message.removing(prefix: "no such column: ") else { return nil }
    // Newer versions of SQLite add advice to a name in double quotes.
    let advice = "\" - should this be a string literal in single-quotes?"
    return name.hasSuffix(advice) ? String(name.dropFirst().dropLast(advice.count)) : name
  }
}

/// A column of a prepared statement's result.
struct ResultColumn {
  /// The name in SQLite. See `SQLText.restoringNames`.
  var internalName: String
  /// The field that the column shows unchanged, if any.
  var field: Int?

  static func all(of statement: OpaquePointer?) -> [ResultColumn] {
    (0..<sqlite3_column_count(statement)).map { index in
      let type = sqlite3_column_decltype(statement, index).map { String(cString: $0) }
      return ResultColumn(
        internalName: sqlite3_column_name(statement, index).map { String(cString: $0) } ?? "",
        field: type.flatMap(TableColumns.field))
    }
  }
}
