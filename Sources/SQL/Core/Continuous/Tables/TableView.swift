// Maintains a view over tables: retracts the joined rows of a key's old record, and adds those of its new one.
import CSQLite
import NIOCore
import SQLErasure
import Wire

/// Collects joined rows with their signs, in any order, and applies their sum at the end of a step.
protocol DeltaSink: AnyObject {
  /// The result list of the statements whose rows it takes.
  var columns: String { get }
  /// The approximate memory of what it has collected.
  var usedBytes: Int { get }
  /// Called once for each statement, before any of its rows.
  func prepare(_ delta: DerivedStatement) throws(SQLError)
  /// Takes the statement's current row. An error has no effect, and does not depend on the sign.
  /// - Parameter cause: The record to report if the view's row cannot be computed afterwards.
  func add(_ row: DerivedStatement, sign: Int64, cause: RejectedRecord, output: StepOutput)
    throws(SQLError)
  func save(to store: GroupStore, output: StepOutput) throws(SQLError)
  /// Returns where the keys of the view's rows have the record keys of this table, if they do.
  func rowKeyLayout(of table: String) -> RowKeyLayout?
}

/// Invariant: the view's rows, with what the sink has collected, equal the statement over the stored records.
final class TableView: ContinuousOperator {
  private struct Table {
    let name: String
    let store: RecordStore
    let kind: InputGate.Rules.Kind
    let gate: InputGate?
    /// Whether the input is a plain stream, whose stored records keep their original keys for erasures.
    let keepsSourceKeys: Bool
    var deltas: [(statement: DerivedStatement, weight: Int64)] = []
  }

  private static let stepBytesMax = 16 << 20
  private static let timersPerStepMax = 16_384

  private(set) var keyResults: [Int?] = []
  /// The number of rows that the inputs have gained since the caller last reset it.
  var addedRows = 0
  /// One for each input.
  private var tables: [Table] = []
  private let sink: any DeltaSink
  private let store: GroupStore
  private let state: StateFile
  private let feed: SourceFeed
  private let connection: SQLConnection
  private let keyParameter: Int
  private let publishesCommits: Bool
  private let isStage: Bool
  /// Nil if a failed change is simply rejected.
  private let deferred: DeferredChanges?
  private let joinsTables: Bool
  /// The stored records of plain streams that the current erasure has yet to retract.
  private var erasedRecords: [(input: Int, key: ByteBuffer)] = []

  init(_ statement: ContinuousStatement, view: ViewSelect, state: StateFile) throws(SQLError) {
    (connection, self.state) = (statement.connection, state)
    publishesCommits = statement.definition.publishesCommits
    isStage = statement.stage != nil
    keyParameter = Int(sqlite3_bind_parameter_count(statement.compiled.handle)) + 1
    store = try GroupStore(for: statement, view, in: state)
    let (join, condition): (JoinDeltas, String)
    if view.select.isAggregate, !view.showsCurrentValues {
      let plan = try AggregatePlan(view, compiled: statement.compiled, hasLists: true)
      (join, condition, keyResults) = (
        try JoinDeltas(from: plan.from, of: view), plan.condition, plan.keyResults
      )
      sink = GroupDeltas(plan, join, of: statement, in: state)
    } else {
      join = try JoinDeltas(from: view.sql(view.from), of: view)
      condition = [view.select.condition, view.select.having].compactMap { $0 }.map {
        "(\(view.sql($0)))"
      }.joined(separator: " AND ")
      sink = RowDeltas(view, join, of: statement)
    }
    feed = SourceFeed(includesHeaders: StateRecord(for: statement.compiled).keepsHeaders)
    joinsTables = join.items.count { $0.table != nil } > 1
    deferred =
      joinsTables || connection.isExact
      ? DeferredChanges(in: state, scope: statement.keyScope) : nil
    if connection.isExact { (sink as? GroupDeltas)?.failures = deferred }
    let deltas = join.deltas(where: condition, key: "?\(keyParameter)")
    for (index, input) in statement.inputs.enumerated() {
      let kind = statement.stage?.inputs[input.table]?.kind ?? .table
      var table = Table(
        name: input.table,
        store: RecordStore(
          input: (statement.stage?.firstInput ?? 0) + index, of: statement.compiled, in: state),
        kind: kind, gate: try InputGate(input: index, of: statement, in: state),
        keepsSourceKeys: kind == .stream && !input.table.hasPrefix(StageText.namePrefix))
      (table.store.isKeyed, table.store.indexesExpressions) = (true, true)
      statement.tables[index].source = table.store
      for delta in deltas where delta.table == input.table {
        let derived = try statement.derive("SELECT \(sink.columns) \(delta.clauses)")
        try sink.prepare(derived)
        table.deltas.append((derived, delta.weight))
      }
      tables.append(table)
    }
  }

  /// See `StateSize.failedRows`.
  func failedRows() throws(SQLError) -> Int {
    guard connection.isExact, let deferred else { return 0 }
    try deferred.load()
    let inputs = tables.indices.filter { tables[$0].kind != .stream } + [DeferredChanges.groups]
    return inputs.reduce(0) { $0 + deferred.count(ofInput: $1) }
  }

  func trace(ofInput input: Int) -> InputTrace {
    sink.rowKeyLayout(of: tables[input].name).map { InputTrace(rowKey: $0) } ?? .earlierRows
  }

  func retractor(of target: ErasureTarget) -> Retractor {
    guard let input = target.input else { return Retractor() }
    let keyspaces = [tables[input].store.keyspace, deferred?.keyspace(ofInput: input)]
      .compactMap { $0 }
    guard tables[input].keepsSourceKeys else {
      return Retractor(
        searches: keyspaces.map { StateSearch(latestRecordsIn: $0, target) },
        needsLaterRecords: true)
    }
    let removal = StateSearch.Removal.inStep { [self] key in erasedRecords.append((input, key)) }
    let searches = keyspaces.map { keyspace in
      StateSearch(keyspace, removal) { _, value in
        guard let key = StateRecord.sourceKey(in: value) else { return false }
        return target.includes(StateRecord.read(value), withKey: key)
      }
    }
    return Retractor(searches: searches)
  }

  func run(_ step: ContinuousStep, output: StepOutput) throws(SQLError) {
    var step = step
    // A change that a limit interrupts cannot be undone, so it cannot be skipped.
    step.skipsFailedWindow = false
    try deferred?.load()
    for input in tables.indices { try followThresholds(ofInput: input, step, output) }
    try feed.forEachRecord(of: step, inputs: tables.indices, output: output) {
      row throws(SQLError) in
      try apply(row, toInput: feed.input, step, output: output)
      return sink.usedBytes < Self.stepBytesMax
    }
    try retractErasedRecords(output)
    if joinsTables, try retryDeferred(step, output) { output.result.hasMore = true }
    for input in tables.indices { try runTimers(ofInput: input, step, output) }
    if publishesCommits {
      try store.saveCommit(isPartial: step.isPartial || output.result.hasMore, output: output) {
        () throws(SQLError) in try sink.save(to: store, output: output)
      }
    } else {
      try sink.save(to: store, output: output)
    }
    assert(sink.usedBytes == 0, "the next step would apply these changes again")
    try store.finish(step, output: output)
    for table in tables where table.store.hasScannedAll {
      guard !isStage else {
        // A subquery's only row, or a small table, costs little to read.
        guard table.kind != .stage, table.store.fullyScannedRows > 100_000 else { continue }
        connection.notes.insert(
          "All rows of \(table.name) are read whenever a table or subquery changes that is not "
            + "joined to it with =. If the view falls behind, use `refresh` instead.")
        continue
      }
      connection.notes.insert(
        "The whole table \(table.name) is read for each change of another one. To look up rows "
          + "instead, join the tables with = on their fields, without OR or json_each.")
    }
  }

  private func apply(
    _ record: RecordRow, toInput input: Int, _ step: ContinuousStep, output: StepOutput
  ) throws(SQLError) {
    let kind = tables[input].kind
    let isDelete = kind == .table ? record.isDelete : kind == .stage && record.isTombstone
    let row = tables[input].gate?.admit(record, nowMilliseconds: step.nowMilliseconds) ?? record
    guard let key = row.key else {
      throw SQLError(.failed, ChangeData.explainMissingKey(in: tables[input].name))
    }
    try changeOrDefer(
      key, to: isDelete ? nil : row, sourceKey: tables[input].keepsSourceKeys ? record.key : nil,
      Self.cause(row, input), output)
  }

  private func retractErasedRecords(_ output: StepOutput) throws(SQLError) {
    while let (input, key) = erasedRecords.popLast() {
      defer { withExtendedLifetime(key) {} }
      do throws(SQLError) {
        try changeOrDefer(key.rawBytes, to: nil, sourceKey: nil, Self.cause(nil, input), output)
      } catch {
        // `StateEraser` fails if the record is still stored at the end.
        guard error.isCausedByRecord else { throw error }
      }
      guard sink.usedBytes < Self.stepBytesMax else { break }
    }
    if !erasedRecords.isEmpty { output.result.hasMore = true }
  }

  private func changeOrDefer(
    _ key: RawBytes, to row: RecordRow?, sourceKey: RawBytes?, _ cause: RejectedRecord,
    _ output: StepOutput
  ) throws(SQLError) {
    let input = cause.input
    try deferred?.remove(key: key, input: input)
    do {
      try change(key, to: row, sourceKey: sourceKey, cause, output)
    } catch {
      guard error.isCausedByRecord, joinsTables || tables[input].kind != .stream else {
        throw error
      }
      // The view must not serve a row that has been replaced.
      if connection.isExact, row != nil { try change(key, to: nil, sourceKey: nil, cause, output) }
      guard
        try deferred?.add(
          row, key: key, sourceKey: sourceKey, input: input, tables[input].store.format) == true,
        joinsTables
      else { throw error }
      throw SQLError(
        error.kind,
        "\(error.message) The change is tried again when a joined row changes."
      )
    }
  }

  private func retryDeferred(_ step: ContinuousStep, _ output: StepOutput) throws(SQLError) -> Bool
  {
    try deferred?.retry { row, key, sourceKey, input throws(SQLError) in
      guard sink.usedBytes < 2 * Self.stepBytesMax else { return false }
      do throws(SQLError) {
        let stamped = row.map { tables[input].gate?.stamp($0, step.nowMilliseconds) ?? $0 }
        try change(key, to: stamped, sourceKey: sourceKey, Self.cause(row, input), output)
        return true
      } catch {
        guard error.isCausedByRecord else { throw error }
        return false
      }
    } ?? false
  }

  /// Gives the current time to the rows whose comparisons with the clock are due to change.
  private func runTimers(ofInput input: Int, _ step: ContinuousStep, _ output: StepOutput)
    throws(SQLError)
  {
    for count in 0... {
      guard let (due, entry) = try tables[input].gate?.firstTimer() else { return }
      let isDue = due <= step.nowMilliseconds
      guard isDue, count == 0 || count < Self.timersPerStepMax && sink.usedBytes < Self.stepBytesMax
      else {
        output.result.nextExpiryMilliseconds = min(
          output.result.nextExpiryMilliseconds ?? .max, due)
        if isDue { output.result.hasMore = true }
        return
      }
      try state.delete(entry.key)
      try stampAgain(entry.value, ofInput: input, step, output)
    }
  }

  private func followThresholds(ofInput input: Int, _ step: ContinuousStep, _ output: StepOutput)
    throws(SQLError)
  {
    for var passed in try tables[input].gate?.moveThresholds() ?? [] {
      while case let page = try state.first(1024, in: passed), let last = page.last {
        for entry in page { try stampAgain(entry.value, ofInput: input, step, output) }
        passed.start = last.key.successor
      }
    }
  }

  private func stampAgain(
    _ key: ByteBuffer, ofInput input: Int, _ step: ContinuousStep, _ output: StepOutput
  ) throws(SQLError) {
    guard let gate = tables[input].gate, let stored = try tables[input].store.get(key.rawBytes)
    else { return }
    defer { withExtendedLifetime((key, stored)) {} }
    let row = gate.stamp(StateRecord.read(stored.rawBytes), step.nowMilliseconds)
    var cause = Self.cause(row, input)
    cause.stored = OutputRecord(key: key, value: ByteBuffer(bytes: row.value))
    do {
      let sourceKey = StateRecord.sourceKey(in: stored.rawBytes)
      try change(key.rawBytes, to: row, sourceKey: sourceKey, cause, output)
    } catch {
      guard error.isCausedByRecord else { throw error }
      cause.message = "The row keeps the earlier result of its comparisons. \(error.message)"
      output.result.rejected.append(cause)
    }
  }

  /// Replaces a row together with the entries of its gate. Has no effect if the change causes an error.
  private func change(
    _ key: RawBytes, to row: RecordRow?, sourceKey: RawBytes?, _ cause: RejectedRecord,
    _ output: StepOutput
  ) throws(SQLError) {
    let table = tables[cause.input]
    let old = try table.store.get(key)
    defer { withExtendedLifetime(old) {} }
    var (row, before, after) = (row, [ByteBuffer](), [ByteBuffer]())
    if let gate = table.gate {
      if let old { before = try gate.entries(of: StateRecord.read(old.rawBytes), at: key) ?? [] }
      if let new = row, let entries = try gate.entries(of: new, at: key) {
        after = entries
      } else {
        row = nil
      }
    }
    try replace(old, at: key, with: row, sourceKey: sourceKey, cause, output)
    addedRows += (row == nil ? 0 : 1) - (old == nil ? 0 : 1)
    for entry in before where !after.contains(entry) { try state.delete(entry) }
    for entry in after where !before.contains(entry) {
      try state.put(entry, ByteBuffer(bytes: key))
    }
  }

  private static func cause(_ row: RecordRow?, _ input: Int) -> RejectedRecord {
    RejectedRecord(
      input: input, shard: Int(row?.shard ?? 0), offset: row?.streamOffset ?? .zero, reason: .error,
      message: "")
  }

  /// Has no effect if the change causes an error.
  /// - Parameter row: Nil deletes the key.
  private func replace(
    _ old: ByteBuffer?, at key: RawBytes, with row: RecordRow?, sourceKey: RawBytes?,
    _ cause: RejectedRecord, _ output: StepOutput
  ) throws(SQLError) {
    let table = tables[cause.input]
    if old != nil { try collect(stored: key, sign: -1, cause, output) }
    guard let row else {
      if old != nil { try table.store.delete(key) }
      return
    }
    try table.store.put(row, at: key, sourceKey: sourceKey)
    do {
      try collect(key, sign: 1, cause, output)
    } catch {
      guard error.isCausedByRecord else { throw error }
      if let old {
        try table.store.put(StateRecord.read(old.rawBytes), at: key, sourceKey: sourceKey)
        try collect(stored: key, sign: 1, cause, output)
      } else {
        try table.store.delete(key)
      }
      throw error
    }
  }

  /// Like `collect`, for a row that the view has already accepted. Another join order could meet other values.
  private func collect(
    stored key: RawBytes, sign: Int64, _ cause: RejectedRecord, _ output: StepOutput
  )
    throws(SQLError)
  {
    connection.isRetracting = true
    defer { connection.isRetracting = false }
    try collect(key, sign: sign, cause, output)
  }

  /// Passes the joined rows of a stored record to the sink. After an error, it passes those rows again with the
  /// opposite sign, which needs no memory however many they are.
  private func collect(
    _ key: RawBytes, sign: Int64, _ cause: RejectedRecord, _ output: StepOutput, rowsMax: Int = .max
  ) throws(SQLError) {
    var count = 0
    do throws(SQLError) {
      for (statement, weight) in tables[cause.input].deltas {
        defer { statement.reset() }
        guard SQLValue.text(key).bind(to: statement.handle, at: keyParameter) == SQLITE_OK else {
          throw .outOfMemory
        }
        while count < rowsMax, try statement.step() {
          try sink.add(statement, sign: sign * weight, cause: cause, output: output)
          count += 1
        }
      }
    } catch {
      guard error.isCausedByRecord else { throw error }
      guard rowsMax == .max else {
        throw SQLError(.unavailable, "A rejected record could not be undone.")
      }
      try collect(key, sign: -sign, cause, output, rowsMax: count)
      throw error
    }
  }
}
