// The interface through which the engine runs the steps of a definition.
import SQLErasure
import Wire

/// Evaluates the steps of one definition, in its half of a state file.
package protocol StepEvaluator: AnyObject {
  var plan: ContinuousPlan { get }
  var bank: StateBank { get }
  /// See `StateSize.stageRows`.
  func stageRows() throws(SQLError) -> [Int]
  /// See `StateSize.failedRows`.
  func failedRows() throws(SQLError) -> Int
  func run(_ step: ContinuousStep, recordBytesMax: Int, timeLimit: Duration) throws(SQLError)
    -> StepResult

  func trace(ofInput input: Int) -> InputTrace
  /// See `StatementTrace.recomputesRows`.
  var recomputesRows: Bool { get }
  func retractor(of target: ErasureTarget) -> Retractor
  /// Like `run` for the records of an erasure, except that a query only changes its state and has no output.
  func correct(_ step: ContinuousStep, recordBytesMax: Int, timeLimit: Duration) throws(SQLError)
    -> StepResult
}

extension StepEvaluator {
  package func correct(_ step: ContinuousStep, recordBytesMax: Int, timeLimit: Duration)
    throws(SQLError) -> StepResult
  {
    try run(step, recordBytesMax: recordBytesMax, timeLimit: timeLimit)
  }
}
