// The part of the engine that differs between kinds of statements.
import SQLErasure
import Wire

protocol ContinuousOperator: AnyObject {
  /// Takes in the step's batches, except those of `latest` inputs, which have already been applied. Records the
  /// progress, output and rejections in `output`, and writes to the state file, whose transaction is open.
  ///
  /// A replay can change the file between steps, so a step reads what it needs from the file. After an error, the
  /// operator is not used again.
  func run(_ step: ContinuousStep, output: StepOutput) throws(SQLError)
  /// See `AggregatePlan.keyResults`.
  var keyResults: [Int?] { get }

  /// This method and the next are not called for `latest` inputs.
  func trace(ofInput input: Int) -> InputTrace
  func retractor(of target: ErasureTarget) -> Retractor
}

extension ContinuousOperator {
  var keyResults: [Int?] { [] }
}
