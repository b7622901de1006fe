// A prepared statement with the tables that it reads, and what it has observed about their fields.
import CSQLite
import Wire

final class CompiledStatement {
  static let streamsMax = 32

  let connection: SQLConnection
  private(set) var handle: OpaquePointer?
  private(set) var comparisons: FieldComparisons
  private var schema: SchemaDiscovery
  private var tables: [RecordTable] = []
  private lazy var dashedNames = text.outline.dashedNames

  var text: SQLText { schema.text }
  var columns: TableColumns { schema.columns }
  var usesHeaders: Bool { plans.contains(where: \.usesHeaders) }
  private var plans: some Sequence<ScanPlan> { tables.lazy.flatMap(\.plans) }

  /// - Parameter openStream: Authorizes each stream that the text names.
  init(
    _ text: SQLText, on connection: SQLConnection, source: any TableSource,
    parameterKinds: [String: SQLToken.Kind] = [:], openStream: (String) throws(SQLError) -> Void
  ) throws(SQLError) {
    var text = text
    try text.checkTableFunctions()
    try text.checkPitfalls()
    text.makeLiteralsExact(using: connection)
    text.convertComparedDates()
    self.connection = connection
    comparisons = FieldComparisons(text.outline, parameterKinds: parameterKinds)
    connection.comparedPaths = comparisons.paths
    schema = try SchemaDiscovery(text)
    while let (message, offset) = try prepare() {
      if connection.deadline.hasPassed() { throw .interrupted }
      if let name = message.removing(prefix: "no such table: ") {
        try addTable(internalName: name, source: source, openStream: openStream)
      } else if let name = Self.unknownColumn(in: message) {
        try schema.addColumn(reported: name, offset: offset)
      } else if let rest = message.removing(prefix: "cannot join using column ") {
        let suffix = " - column not present in both tables"
        try schema.addJoinColumn(reported: String(rest.dropLast(suffix.count)))
      } else {
        throw schema.text.explain(message, offset: offset)
      }
    }
    guard handle != nil, sqlite3_stmt_readonly(handle) != 0 else {
      throw text.error("Only SELECT statements are allowed.", at: 0)
    }
    try text.checkLiteralArguments()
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

  /// Ends the current run and closes its scans.
  func reset() {
    sqlite3_reset(handle)
    connection.callbackError = nil
  }

  /// Returns the types that a field has had so far, in any table.
  func types(ofField field: Int) -> FieldScanner.Types {
    var types: FieldScanner.Types = []
    for plan in plans where plan.slotOfField[field] >= 0 {
      types.formUnion(plan.scanner.pointee.slots[plan.slotOfField[field]].types)
    }
    return types
  }

  /// Returns the observations since the previous call. A field is listed only if a record was searched for it.
  func takeObservations() -> FieldObservations {
    var all = FieldObservations()
    for plan in plans where plan.scanner.pointee.records > 0 {
      var observations = FieldObservations()
      observations.records = plan.scanner.pointee.records
      for (slot, index) in plan.fields.enumerated() {
        let name = schema.columns.fields[index].name
        let types = plan.scanner.pointee.slots[slot].types
        observations.fields[name] = field(
          name, types: types, similarName: plan.scanner.pointee.similarNames[slot])
        observations.notes.formUnion(comparisons.notes(about: name, types: types))
      }
      for (name, slot) in zip(plan.hiddenNames, plan.scanner.pointee.slots[plan.fields.count...])
      where !slot.types.isEmpty {
        observations.notes.insert(
          "The stream \(plan.stream) has a field \(name), but that name refers to a result column "
            + "or to json_each() here. For the field, qualify it with the stream or its alias."
        )
      }
      plan.scanner.pointee.resetObservations()
      all.merge(observations)
    }
    all.notes.formUnion(comparisons.notes.union(connection.notes))
    connection.notes = []
    for index in connection.comparedPaths.indices {
      if let note = connection.comparedPaths[index].takeNote() { all.notes.insert(note) }
    }
    return all
  }

  private func field(
    _ name: String, types: FieldScanner.Types, similarName: String?
  ) -> FieldObservations.Field {
    var field = FieldObservations.Field()
    field.occurred = !types.isEmpty
    field.wasText = types.contains(.text)
    field.wasNumber = types.contains(.number)
    field.isComparedWithText = comparisons.withText.contains(name)
    field.isComparedWithNumber = comparisons.withNumber.contains(name)
    guard !field.occurred else { return field }
    let isLikelyText = comparisons.likelyStrings.contains { text.tokens[$0].text == name }
    field.similarName =
      isLikelyText ? "the text '\(name)', in single quotes" : similarName ?? dashedNames[name]
    return field
  }

  /// Compiles the text with the current columns. Returns SQLite's complaint, or nil on success.
  private func prepare() throws(SQLError) -> (message: String, offset: Int?)? {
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
    internalName: String, source: any TableSource, openStream: (String) throws(SQLError) -> Void
  ) throws(SQLError) {
    let name = SQLText.restoringNames(in: internalName)
    let named = text.tokens.indices.filter { text.tokens[$0].text == name }
    guard let index = named.first(where: { text.outline.contexts[$0].role == .table }),
      !tables.contains(where: { $0.stream == name })
    else {
      throw text.error("Unknown table \(name). Name a stream after FROM.", at: named.first)
    }
    guard tables.count < Self.streamsMax else {
      throw text.error("A statement can read at most \(Self.streamsMax) streams.", at: index)
    }
    do {
      try openStream(name)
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
