// Runs one ad-hoc statement and sends its rows to the host.
import Glibc
import NIOCore
import Wire

final class StatementRun {
  static let textBytesMax = 256 << 10
  /// The size at which encoded rows are sent.
  private static let sendBytes = 64 << 10
  /// The longest that rows wait for more while the statement reads records.
  private static let sendDelayNanoseconds: Int64 = 200_000_000
  /// A result with `*` is held until its columns are known. A larger one is computed a second time instead.
  var heldBytesMax = 32 << 20

  private let request: SQLStatement
  private let host: any StatementHost
  private let timeLimit: Duration
  private let connection: SQLConnection
  private let source: StreamSource
  private var opened: [String: Result<DeclaredTable, SQLError>] = [:]
  private var output = ByteBuffer()
  private var outputRows = 0
  /// The fields that earlier runs have turned into decimals, each with the error that ended its run.
  private var longFields: [(name: String, stream: String, cause: SQLError)] = []
  private var hasSentColumns = false
  private var hasSentRows = false
  /// The running statement, until its early warnings have been sent.
  private var unreported: CompiledStatement?
  private var lastSendNanoseconds = Deadline.nowNanoseconds

  init(_ request: SQLStatement, host: any StatementHost, timeLimit: Duration) throws(SQLError) {
    self.request = request
    self.host = host
    self.timeLimit = timeLimit
    connection = try SQLConnection(isDeterministic: false)
    source = StreamSource(host: host, connection: connection)
    connection.deadline = .wallTime(timeLimit)
    connection.yieldsOften = true
    connection.isTicket = request.isTicket
    var now = timespec()
    clock_gettime(CLOCK_REALTIME, &now)
    connection.statementTime.milliseconds =
      Int64(now.tv_sec) * 1000 + Int64(now.tv_nsec) / 1_000_000
  }

  /// A field whose numbers turn out to be long counts as a declared decimal, and the statement starts again. Only
  /// such statements pay for long decimals.
  func run() throws(SQLError) -> FieldObservations {
    do {
      return try execute()
    } catch {
      guard !hasSentRows, let (name, stream) = connection.checks.longField,
        var table = try? opened[stream]?.get(), !table.columns.contains(where: { $0.name == name })
      else { throw error }
      table.columns.append(
        DeclaredColumn(name: name, scale: DeclaredColumn.anyScale, type: "numeric"))
      opened[stream] = .success(table)
      let next = try StatementRun(request, host: host, timeLimit: timeLimit)
      (next.opened, next.hasSentColumns) = (opened, hasSentColumns)
      (next.connection.deadline, next.source.scanCount) = (connection.deadline, source.scanCount)
      next.longFields = longFields + [(name, stream, error)]
      next.connection.checks.notes = connection.checks.notes.union([
        "The statement ran again to keep all digits of \(name). To avoid that, declare the field "
          + "as numeric."
      ])
      return try next.run()
    }
  }

  private func execute() throws(SQLError) -> FieldObservations {
    do throws(SQLError) {
      let statement = try compile()
      unreported = statement
      defer {
        statement.reset()
        unreported = nil
      }
      let encoder = RowEncoder(statement)
      let outcome = Result<Void, SQLError> { () throws(SQLError) in
        try writeRows(of: statement, encoder: encoder)
      }
      // A field that also has other values is no decimal.
      for (name, stream, cause) in longFields
      where !connection.checks.typesOfField(name, stream).isSubset(of: [.number, .null]) {
        connection.checks.longField = nil
        throw cause
      }
      try outcome.get()
      unreported = nil
      try statement.checkNames()
      try connection.checks.requireNoFaults()
      try send()
      encoder.noteBooleans()
      return statement.takeObservations()
    } catch {
      if [.invalid, .failed].contains(error.kind), connection.checks.longField == nil,
        let cause = longFields.last?.cause, error != cause
      {
        throw SQLError(.failed, "\(cause.message) With all digits: \(error.message)")
      }
      guard error == .interrupted else { throw error }
      throw SQLError(
        .limitExceeded,
        "The statement exceeded the time limit of \(DurationText.format(timeLimit)). Conditions on "
          + "_time, _offset, _shard or _key reduce the records that it reads.")
    }
  }

  func compile() throws(SQLError) -> CompiledStatement {
    guard request.text.utf8.count <= Self.textBytesMax else {
      throw SQLError(
        .invalid,
        "The statement has \(request.text.utf8.count) bytes. The limit is \(Self.textBytesMax).")
    }
    let written = try SyntaxTree(query: SQLText(request.text, in: .statement), isUnbound: true)
    // Compilation reports a stream that cannot be opened, with its position.
    let tree = try Binder.bind(written, isTicket: request.isTicket) { [unowned self] in
      try? table(named: $0)
    }
    let parameters = try StatementParameters(json: request.parameters)
    source.willRead = { [unowned self] () throws(SQLError) in
      let waited = Deadline.nowNanoseconds - lastSendNanoseconds
      if outputRows > 0, waited > Self.sendDelayNanoseconds { try send() }
    }
    // A view numbers its rows differently in a lookup, and these joins recognize a row by its offset.
    source.usesKeyIndex = !tree.tokens.contains { $0.syntax == "right" || $0.syntax == "full" }
    source.comparesExactly = !tree.tokens.contains {
      ["cast", "_offset", "_shard", "_time"].contains($0.text.asciiLowercased)
    }
    let fields = StreamFields(of: tree, source: source, open: open)
    defer { fields.close() }
    let statement = try CompiledStatement(
      tree, on: connection, source: source, parameterKinds: parameters.kinds(in: tree.tokens),
      presence: fields, openStream: open)
    try parameters.bind(to: statement)
    return statement
  }

  private func open(_ stream: String) throws(SQLError) -> [DeclaredColumn] {
    try table(named: stream).columns
  }

  private func table(named stream: String) throws(SQLError) -> DeclaredTable {
    let outcome = opened[stream] ?? Result { () throws(SQLError) in try host.open(stream: stream) }
    opened[stream] = outcome
    return try outcome.get()
  }

  private func writeRows(of statement: CompiledStatement, encoder: RowEncoder) throws(SQLError) {
    guard request.format == .object else { return try writeTable(of: statement, encoder: encoder) }
    try send(columns: encoder.columns.map(\.name))
    try forEachRow(of: statement) { () throws(SQLError) in
      try encoder.writeObject(into: &output)
      output.writeASCII("\n")
      try finishRow()
    }
  }

  /// Writes the formats whose columns must be known before the first row.
  private func writeTable(of statement: CompiledStatement, encoder: RowEncoder) throws(SQLError) {
    var layout = ResultLayout(encoder.columns)
    let isCSV = request.format.isCSV
    var row = ByteBuffer()
    func write(_ row: RawBytes) throws(SQLError) {
      try layout.write(row, as: request.format, into: &output)
      try finishRow()
    }
    let held = layout.hasStar ? try discoverColumns(of: statement, encoder, &layout) : nil
    if case let tables = opened.values.compactMap({ try? $0.get() }), tables.count == 1 {
      layout.include(members: tables[0].columns.map(\.name))
    }
    try send(columns: layout.names)
    if isCSV {
      CSVLine.write(header: layout.names, escapesFormulas: request.format == .csv, into: &output)
    }
    if var held {
      while let length = held.readInteger(as: Int.self), let row = held.readSlice(length: length) {
        if connection.deadline.hasPassed() { throw .interrupted }
        try row.withUnsafeReadableBytes(write)
      }
    } else if isCSV || layout.hasStar {
      try forEachRow(of: statement) { () throws(SQLError) in
        row.clear()
        try encoder.writeArray(into: &row)
        try row.withUnsafeReadableBytes(write)
      }
    } else {
      try forEachRow(of: statement) { () throws(SQLError) in
        try encoder.writeArray(into: &output)
        output.writeASCII("\n")
        try finishRow()
      }
    }
  }

  /// Runs the statement to find the members of `*`. Returns its rows, each after its length, unless they are too large.
  private func discoverColumns(
    of statement: CompiledStatement, _ encoder: RowEncoder, _ layout: inout ResultLayout
  ) throws(SQLError) -> ByteBuffer? {
    var held: ByteBuffer? = ByteBuffer()
    var row = ByteBuffer()
    try forEachRow(of: statement) { () throws(SQLError) in
      row.clear()
      try encoder.writeArray(into: &row)
      try row.withUnsafeReadableBytes { bytes throws(SQLError) in try layout.include(bytes) }
      if (held?.readableBytes ?? 0) + row.readableBytes > heldBytesMax - 8 { held = nil }
      held?.writeInteger(row.readableBytes)
      held?.writeImmutableBuffer(row)
    }
    statement.reset()
    source.restart()
    return held
  }

  private func forEachRow(
    of statement: CompiledStatement, _ body: () throws(SQLError) -> Void
  ) throws(SQLError) {
    var count = 0
    while try statement.step() {
      count += 1
      if let limit = request.rowsMax, count > limit {
        throw SQLError(
          .limitExceeded,
          "The result has more than \(limit) rows. Add LIMIT, or stream the rows with "
            + "?format=ndjson or ?format=csv.")
      }
      try body()
    }
  }

  private func finishRow() throws(SQLError) {
    outputRows += 1
    if output.readableBytes >= Self.sendBytes { try send() }
  }

  private func send(columns: [String]) throws(SQLError) {
    if !hasSentColumns { try host.columns(columns) }
    hasSentColumns = true
  }

  private func send() throws(SQLError) {
    guard output.readableBytes > 0 else { return }
    hasSentRows = true
    if let warnings = unreported.take()?.takeObservations(keeping: true).warnings, !warnings.isEmpty
    {
      host.earlyWarnings(warnings)
    }
    let start = Deadline.nowNanoseconds
    try host.rows(output, count: outputRows)
    lastSendNanoseconds = Deadline.nowNanoseconds
    connection.deadline.extend(byNanoseconds: lastSendNanoseconds - start)
    output.clear()
    outputRows = 0
  }
}
