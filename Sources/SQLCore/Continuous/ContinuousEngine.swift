// Runs one continuous query or view with its state file, synchronously, inside a worker process.
//
// - `ContinuousStatement` compiles the SQL, and `SourceUse` and `ViewOutline` reject what cannot be maintained.
// - A `ContinuousOperator` evaluates each step: per record, as a view, or by event time.
// - `StateFile` holds all state as ordered keys and values, and logs each change for the journal.
//
// The methods mirror `ContinuousSession`, which states their contract. See docs/sql-reference.md for the semantics.
import CSQLite
import NIOCore
import Wire

/// After `step`, `replay` or `commit` has thrown, the caller must release the engine, which rolls back.
package final class ContinuousEngine {
  package let opening: SessionOpening

  private let statement: ContinuousStatement
  private let state: StateFile
  private let latestTables: [LatestTable]
  private let evaluator: any ContinuousOperator
  private let reader: ViewFileReader
  private let stateBytesMax: Int
  private let recordBytesMax: Int

  package static func validate(_ definition: ContinuousDefinition) throws(SQLError)
    -> ContinuousPlan
  {
    try ContinuousEngine(definition, path: ":memory:", isTemporary: true, stateBytesMax: .max)
      .opening.plan
  }

  /// Deletes a state file that no engine has open.
  package static func removeFiles(at path: String) { StateFile.remove(at: path) }

  /// - Parameters:
  ///   - isTemporary: Whether steps return no changes. The caller still deletes the file.
  ///   - recordBytesMax: The size limit of an output record. An input record that leads to a larger one is rejected.
  package init(
    _ definition: ContinuousDefinition, path: String, isTemporary: Bool, stateBytesMax: Int,
    recordBytesMax: Int = 1 << 20
  ) throws(SQLError) {
    let statement = try ContinuousStatement(definition)
    let state = try StateFile.open(path: path, isTemporary: isTemporary)
    self.statement = statement
    self.state = state
    self.stateBytesMax = stateBytesMax
    self.recordBytesMax = recordBytesMax
    latestTables = statement.inputs.indices.filter { statement.inputs[$0].role == .latest }.map {
      LatestTable(input: $0, of: statement, in: state)
    }
    evaluator = try Self.makeOperator(for: statement, state: state)
    reader = ViewFileReader(of: state)
    var plan = ContinuousPlan(
      kind: statement.kind, inputs: statement.inputs,
      columns: RowEncoder(statement.compiled).columns.map(\.name),
      isStateless: evaluator is PerRecordOperator && latestTables.isEmpty,
      usesEventTime: statement.usesEventTime)
    plan.warnings = statement.compiled.takeObservations().warnings
    opening = SessionOpening(plan: plan, version: try state.version(), size: try state.size())
  }

  deinit {
    if state.connection.isCorrupt { StateFile.remove(at: state.path) }
  }

  private static func makeOperator(for statement: ContinuousStatement, state: StateFile)
    throws(SQLError) -> any ContinuousOperator
  {
    guard !statement.usesEventTime else { return try EventTimeOperator(statement, state: state) }
    guard statement.kind == .view else { return try PerRecordOperator(statement) }
    let outline = try ViewOutline(statement)
    return outline.showsCurrentValues
      ? try CurrentValueView(statement, outline: outline, state: state)
      : try AggregateView(statement, outline: outline, state: state)
  }

  /// - Parameter timeLimit: The CPU time. It is checked between the steps of SQLite's virtual machine, so the caller
  ///   must kill a process that is stuck in a single one.
  package func step(_ step: ContinuousStep, timeLimit: Duration) throws(SQLError) -> StepResult {
    try state.begin()
    statement.connection.deadline = .cpuTime(timeLimit)
    let bytesBefore = try state.size().bytes
    let output = StepOutput(for: step, recordBytesMax: recordBytesMax, timeLimit: timeLimit)
    do throws(SQLError) {
      for table in latestTables { try table.apply(step, output: output) }
      try evaluator.run(step, output: output)
    } catch {
      guard error == .interrupted else { throw error }
      throw SQLError(
        .limitExceeded,
        "The statement exceeded the time limit of \(DurationText.format(timeLimit)) for one step. "
          + "Raise --query-timeout, or simplify the statement.")
    }
    var result = output.finish()
    if let sweep = step.sweep { result.sweep = try state.sweep(sweep) }
    result.changes = try state.takeChanges()
    result.size = try state.size()
    result.fields = statement.compiled.takeObservations()
    result.fields.notes.formUnion(latestTables.compactMap(\.scanWarning))
    // A step that frees space succeeds even above the limit.
    guard result.size.bytes <= max(stateBytesMax, bytesBefore) else {
      throw SQLError(
        .limitExceeded,
        "The state would grow to \(result.size.bytes) bytes. The limit is "
          + "\(ByteCount.format(stateBytesMax)). Raise --query-state-bytes-max and resume, or "
          + "create a statement with fewer groups, a shorter window or `keep`.")
    }
    return result
  }

  package func replay(_ changes: [ByteBuffer]) throws(SQLError) { try state.replay(changes) }

  package func commit(_ version: StateVersion) throws(SQLError) { try state.commit(version) }

  package func rows(_ request: RowsRequest) throws(SQLError) -> RowsPage {
    guard statement.kind == .view else { throw SQLError(.invalid, "Only a view has rows.") }
    return try reader.rows(request)
  }

  package func release(snapshot: Int) { reader.release(snapshot: snapshot) }

  /// Empties the page cache, for the benefit of other sessions in the process.
  package func releaseMemory() { sqlite3_db_release_memory(state.connection.handle) }
}
