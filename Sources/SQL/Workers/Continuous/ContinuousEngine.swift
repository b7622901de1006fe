// Runs one continuous query or view with its state file, synchronously, inside a worker process.
//
// - `ContinuousStatement` compiles the SQL, and `SourceUse` and `ViewSelect` reject what cannot be maintained.
// - `EvaluatorChoice` then splits a view into stages, or runs it again if it has `refresh`.
// - A `ContinuousOperator` evaluates each step: per record, as a view, or by event time.
// - `StateFile` holds all state as ordered keys and values, and logs each change for the journal.
//
// The methods mirror `ContinuousSession`, which states their contract. See docs/sql-reference.md for the semantics.
import NIOCore
import SQLErasure
import StateMigrations
import Wire

/// After `step`, `replay` or `commit` has thrown, the caller must release the engine, which rolls back.
package final class ContinuousEngine {
  package let opening: SessionOpening

  private let state: StateFile
  private let current: any StepEvaluator
  private let replacement: (any StepEvaluator)?
  /// Nil once the file is known to match the definition.
  private var pendingSwitch: StatementSwitch?
  /// Empty once the state is known to have the current form.
  private var migrations: [StateMigration]
  /// The erasure whose search has begun.
  private var eraser: StateEraser?
  private let reader: ViewFileReader
  private let stateBytesMax: Int
  private let recordBytesMax: Int

  package static func validate(_ definition: ContinuousDefinition) throws(SQLError)
    -> ContinuousPlan
  {
    let state = try StateFile.open(path: ":memory:", isTemporary: true)
    var plans: [ContinuousPlan] = []
    for part in [definition] + definition.replacement {
      switch try EvaluatorChoice(part, isValidated: false, in: state) {
      case .ready(let evaluator): plans.append(evaluator.plan)
      case .needsFields(let plan): return plan
      }
    }
    return plan(plans[0], replacement: plans.dropFirst().first)
  }

  package static func trace(_ definition: ContinuousDefinition) throws(SQLError) -> StatementTrace {
    let state = try StateFile.open(path: ":memory:", isTemporary: true)
    var trace = StatementTrace()
    for (index, part) in ([definition] + definition.replacement).enumerated() {
      let evaluator = try Self.evaluator(of: part, in: state)
      trace.inputs += evaluator.plan.inputs.indices.map { evaluator.trace(ofInput: $0) }
      trace.recomputesRows = trace.recomputesRows || evaluator.recomputesRows
      if index == 0 { trace.isStateless = evaluator.plan.isStateless }
    }
    return trace
  }

  private static func plan(_ current: ContinuousPlan, replacement: ContinuousPlan?)
    -> ContinuousPlan
  {
    var plan = current
    plan.inputs += replacement?.inputs ?? []
    if replacement != nil { plan.keyColumns = [] }
    return plan
  }

  private static func evaluator(of definition: ContinuousDefinition, in state: StateFile)
    throws(SQLError) -> any StepEvaluator
  {
    guard case .ready(let evaluator) = try EvaluatorChoice(definition, isValidated: true, in: state)
    else {
      throw SQLError(
        .invalid, "Several inputs can have a column of the statement. Qualify it, as in t.name.")
    }
    return evaluator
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
    let state = try StateFile.open(path: path, isTemporary: isTemporary)
    self.state = state
    self.stateBytesMax = stateBytesMax
    self.recordBytesMax = recordBytesMax
    replacement = try definition.replacement.first.map { next throws(SQLError) in
      try Self.evaluator(of: next, in: state)
    }
    current = try Self.evaluator(of: definition, in: state)
    if current.plan.kind == .view {
      pendingSwitch = StatementSwitch(definition: definition, state: state)
    }
    reader = ViewFileReader(of: state)
    var size = try state.size()
    (size.stageRows, size.failedRows) = (try current.stageRows(), try current.failedRows())
    migrations = [current, replacement].compactMap { $0.flatMap { StateMigration($0, in: state) } }
    var plan = Self.plan(current.plan, replacement: replacement?.plan)
    plan.preventsRollback = migrations.contains(where: \.preventsRollback)
    opening = SessionOpening(plan: plan, version: try state.version(), size: size)
  }

  deinit {
    if state.isCorrupt { StateFile.remove(at: state.path) }
  }

  /// - Parameter timeLimit: The CPU time. It is checked between the steps of SQLite's virtual machine, so the caller
  ///   must kill a process that is stuck in a single one.
  package func step(_ step: ContinuousStep, timeLimit: Duration) throws(SQLError) -> StepResult {
    try state.begin()
    let bytesBefore = try state.size().bytes
    var result = try evaluate(step, timeLimit: timeLimit)
    if let sweep = step.sweep { result.sweep = try state.sweep(sweep) }
    try finish(&result)
    // A step that frees space succeeds even above the limit.
    guard result.size.bytes <= max(stateBytesMax, bytesBefore) else {
      throw SQLError(
        .limitExceeded,
        "The state would grow to \(result.size.bytes) bytes. The limit is "
          + "\(ByteCount.format(stateBytesMax)). Raise --query-state-bytes-max and resume, or "
          + "create a statement with fewer groups, a shorter window or `keep`.")
    }
    if Invariants.isEnabled { checkInvariants(of: result, for: step) }
    return result
  }

  private func finish(_ result: inout StepResult) throws(SQLError) {
    let (stageRows, failedRows) = (try current.stageRows(), try current.failedRows())
    result.changes = try state.takeChanges()
    result.size = try state.size()
    (result.size.stageRows, result.size.failedRows) = (stageRows, failedRows)
  }

  package func search(_ request: StateErasureRequest?) throws(SQLError) -> StateSearchProgress {
    if let request {
      for migration in migrations where try migration.isPending { return .postponed }
      if try StateEraser.mustWait(for: current, in: state) { return .postponed }
      let evaluators: [any StepEvaluator] = replacement.map { [current, $0] } ?? [current]
      eraser = StateEraser(request, evaluators: evaluators, in: state)
    }
    return try eraser?.search() ?? .postponed
  }

  /// The limit on the state's size does not apply, because an erasure must always be possible.
  package func retract(keeping later: ContinuousStep, timeLimit: Duration) throws(SQLError)
    -> RetractionResult
  {
    guard let eraser = eraser.take() else { preconditionFailure("a retraction needs a search") }
    try state.begin()
    var result = RetractionResult()
    result.neededLaterRecords = eraser.needsLaterRecords
    // This frees the state of the previous statement, which has not been searched.
    while let differences = try pendingSwitch?.advance() { result.step.output += differences }
    pendingSwitch = nil
    let output = try eraser.retract(
      keeping: later, recordBytesMax: recordBytesMax, timeLimit: timeLimit)
    let start = result.step.output.count
    result.removals = start..<start + output.removals.count
    result.step.output += output.removals + output.results
    try finish(&result.step)
    return result
  }

  package func sweep(_ sweep: ContinuousStep.Sweep) throws(SQLError) -> StepResult {
    try state.begin()
    var result = StepResult()
    result.sweep = try state.sweep(sweep)
    try finish(&result)
    return result
  }

  private func checkInvariants(of result: StepResult, for step: ContinuousStep) {
    precondition(
      result.isValid(for: step, inputCount: opening.plan.inputs.count),
      "the step's progress or rejections do not match its batches")
    precondition(state.bank == current.bank, "the size is not that of the current statement")
  }

  /// Evaluates the replacement too, whose inputs follow those of the current statement and whose rows are not emitted.
  private func evaluate(_ step: ContinuousStep, timeLimit: Duration) throws(SQLError) -> StepResult
  {
    var combined = StepResult()
    combined.progress = step.batches.map { .init(end: $0.records.range.lowerBound) }
    if let differences = try pendingSwitch?.advance() {
      (combined.output, combined.hasMore) = (differences, true)
      return combined
    }
    pendingSwitch = nil
    while let migration = migrations.last {
      try migration.advance()
      combined.hasMore = try migration.isPending
      guard !combined.hasMore else { return combined }
      migrations.removeLast()
    }
    guard let replacement else {
      return try current.run(step, recordBytesMax: recordBytesMax, timeLimit: timeLimit)
    }
    for (evaluator, first) in [(replacement, current.plan.inputs.count), (current, 0)] {
      let positions = step.batches.indices.filter {
        evaluator.plan.inputs.indices.contains(step.batches[$0].input - first)
      }
      var part = step
      // Readers switch to the replacement once it has caught up, so its rows must not wait for an interval.
      if evaluator === replacement { part.refreshesNow = true }
      part.batches = positions.map {
        .init(input: step.batches[$0].input - first, records: step.batches[$0].records)
      }
      var result = try evaluator.run(part, recordBytesMax: recordBytesMax, timeLimit: timeLimit / 2)
      for (position, progress) in zip(positions, result.progress) {
        combined.progress[position] = progress
      }
      for index in result.rejected.indices { result.rejected[index].input += first }
      combined.rejected += result.rejected
      combined.hasMore = combined.hasMore || result.hasMore
      // The current statement comes last, so its output remains.
      (combined.output, combined.nextExpiryMilliseconds) = (
        result.output, result.nextExpiryMilliseconds
      )
      combined.awaitsRefresh = result.awaitsRefresh
      if evaluator === replacement { combined.fields = result.fields }
    }
    return combined
  }

  package func replay(_ changes: [ByteBuffer]) throws(SQLError) { try state.replay(changes) }

  package func commit(_ version: StateVersion) throws(SQLError) { try state.commit(version) }

  package func rows(_ request: RowsRequest) throws(SQLError) -> RowsPage {
    guard current.plan.kind == .view else { throw SQLError(.invalid, "Only a view has rows.") }
    return try reader.rows(request)
  }

  package func release(snapshot: Int) { reader.release(snapshot: snapshot) }

  /// Empties the caches, for the benefit of other sessions in the process.
  package func releaseMemory() { state.releaseMemory() }
}
