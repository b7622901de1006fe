// The interface through which the engine runs the steps of a definition.
import Wire

/// Evaluates the steps of one definition, in its half of a state file.
package protocol StepEvaluator: AnyObject {
  var plan: ContinuousPlan { get }
  var bank: StateBank { get }
  /// See `StateSize.stageRows`.
  func stageRows() throws(SQLError) -> [Int]
  func run(_ step: ContinuousStep, recordBytesMax: Int, timeLimit: Duration) throws(SQLError)
    -> StepResult
}
