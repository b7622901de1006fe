// The part of the engine that differs between kinds of statements, and the operator of per-record queries.
import Wire

protocol ContinuousOperator: AnyObject {
  /// Takes in the step's batches, except those of `latest` inputs, which have already been applied. Records the
  /// progress, output and rejections in `output`, and writes to the state file, whose transaction is open.
  ///
  /// A replay can change the file between steps, so a step reads what it needs from the file. After an error, the
  /// operator is not used again.
  func run(_ step: ContinuousStep, output: StepOutput) throws(SQLError)
}

/// Runs the statement once for each source record.
final class PerRecordOperator: ContinuousOperator {
  private let feed: SourceFeed
  private let writer: QueryOutputWriter

  init(_ statement: ContinuousStatement) throws(SQLError) {
    try statement.checkSourceUse(allowsAggregates: false)
    writer = try QueryOutputWriter(statement)
    feed = SourceFeed(for: statement)
  }

  func run(_ step: ContinuousStep, output: StepOutput) throws(SQLError) {
    try feed.forEachRecord(of: step, output: output) { row throws(SQLError) in
      try writer.writeRows(defaultKey: row.key, to: output)
      return true
    }
  }
}
