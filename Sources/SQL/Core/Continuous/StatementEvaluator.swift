// Evaluates the steps of one statement, in its half of a state file.
import SQLErasure
import Wire

package final class StatementEvaluator: StepEvaluator {
  let statement: ContinuousStatement
  package let plan: ContinuousPlan
  package let bank: StateBank
  private let state: StateFile
  private let latestTables: [LatestTable]
  private let evaluator: any ContinuousOperator
  /// Set if `evaluator` is one.
  private let eventTime: EventTimeOperator?

  package init(_ statement: ContinuousStatement, in state: StateFile) throws(SQLError) {
    (self.statement, self.state) = (statement, state)
    bank = StateBank(ofStatement: statement.definition.statementNumber)
    state.bank = bank
    latestTables = statement.inputs.indices.filter { statement.inputs[$0].role == .latest }.map {
      LatestTable(input: $0, of: statement, in: state)
    }
    let view = statement.kind == .view ? try ViewSelect(statement) : nil
    evaluator = try Self.makeOperator(for: statement, view: view, state: state)
    eventTime = evaluator as? EventTimeOperator
    var plan = statement.makePlan()
    plan.isStateless = evaluator is PerRecordOperator && latestTables.isEmpty
    plan.usesPanes = eventTime?.usesPanes == true
    plan.sharesDistinctValues = (evaluator as? AggregateView)?.sharedDistinctLayout != nil
    let keyColumns = evaluator.keyResults.map { result in result.map { plan.columns[$0] } ?? "" }
    if keyColumns.first?.isEmpty == false { plan.keyColumns = keyColumns }
    self.plan = plan
  }

  package var definition: ContinuousDefinition { statement.definition }
  /// Nil unless several `DISTINCT` aggregates share their values.
  package var sharedDistinctLayout: DistinctLayout? {
    (evaluator as? AggregateView)?.sharedDistinctLayout
  }

  package func stageRows() -> [Int] { [] }

  package func failedRows() throws(SQLError) -> Int {
    try (evaluator as? TableView)?.failedRows() ?? 0
  }

  /// Returns how many rows the stored tables have gained since the last call.
  func takeAddedInputRows() -> Int {
    guard let view = evaluator as? TableView else { return 0 }
    defer { view.addedRows = 0 }
    return view.addedRows
  }

  private static func makeOperator(
    for statement: ContinuousStatement, view: ViewSelect?, state: StateFile
  )
    throws(SQLError) -> any ContinuousOperator
  {
    guard !statement.usesEventTime else { return try EventTimeOperator(statement, state: state) }
    guard let view else { return try PerRecordOperator(statement) }
    if statement.definition.keepsTable { return TableKeeper(statement, state: state) }
    if statement.isOverTables { return try TableView(statement, view: view, state: state) }
    if !view.select.isAggregate { return try TopRecordsView(statement, view: view, state: state) }
    return view.showsCurrentValues
      ? try CurrentValueView(statement, view: view, state: state)
      : try AggregateView(statement, view: view, state: state)
  }

  package func run(_ step: ContinuousStep, recordBytesMax: Int, timeLimit: Duration)
    throws(SQLError)
    -> StepResult
  {
    state.bank = bank
    statement.connection.deadline = .cpuTime(timeLimit)
    let output = StepOutput(for: step, recordBytesMax: recordBytesMax, timeLimit: timeLimit)
    // All parts of a window's result must see the same lookup tables.
    let defersLookups =
      !latestTables.isEmpty && eventTime != nil ? try Emitter.writtenRows(in: state) > 0 : false
    do throws(SQLError) {
      for table in latestTables where !defersLookups { try table.apply(step, output: output) }
      try evaluator.run(step, output: output)
    } catch {
      throw error == .interrupted ? .stepTimeout(timeLimit) : error
    }
    if !statement.definition.keepsTable, statement.stage == nil {
      ChangeData.check(step, of: statement)
    }
    var result = output.finish()
    result.hasMore = result.hasMore || defersLookups
    result.fields.merge(statement.compiled.takeObservations())
    result.fields.notes.formUnion(latestTables.compactMap(\.scanWarning))
    return result
  }

  // MARK: Erasure

  package func trace(ofInput input: Int) -> InputTrace {
    guard statement.inputs[input].role == .latest else { return evaluator.trace(ofInput: input) }
    return statement.kind == .view ? .lookedUp : InputTrace()
  }

  package var recomputesRows: Bool { evaluator is TableView }

  package func retractor(of target: ErasureTarget) -> Retractor {
    guard let table = latestTables.first(where: { $0.input == target.input }) else {
      return evaluator.retractor(of: target)
    }
    return Retractor(
      searches: [StateSearch(latestRecordsIn: table.store.keyspace, target)],
      needsLaterRecords: true)
  }

  package func correct(_ step: ContinuousStep, recordBytesMax: Int, timeLimit: Duration)
    throws(SQLError) -> StepResult
  {
    guard statement.kind == .query else {
      return try run(step, recordBytesMax: recordBytesMax, timeLimit: timeLimit)
    }
    statement.connection.deadline = .cpuTime(timeLimit)
    let output = StepOutput(for: step, recordBytesMax: recordBytesMax, timeLimit: timeLimit)
    for table in latestTables { try table.apply(step, output: output) }
    try eventTime?.restore(step, output: output)
    return output.finish()
  }
}

extension SQLError {
  static func stepTimeout(_ limit: Duration) -> SQLError {
    SQLError(
      .limitExceeded,
      "The statement exceeded the time limit of \(DurationText.format(limit)) for one step. "
        + "Raise --query-timeout, or simplify the statement.")
  }
}
