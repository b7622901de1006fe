// Runs a statement for one source record after another, without restarting it where that has the same result.
import Wire

/// Starting and ending a run of SQLite costs more than evaluating a simple statement, and builds each `IN` list again.
/// A statement that has at most one row for each record is therefore left at its row, and its scan continues with the
/// next record that `SourceFeed` shows. A record without a row, or an error, ends the run.
final class RecordRun: SteppedStatement {
  private let statement: any SteppedStatement
  private let canContinue: Bool
  private var isAtRow = false

  /// - Parameter statement: Has the `FROM` clause of `source`, and neither groups, sorts nor limits its rows.
  init(_ statement: any SteppedStatement, of source: ContinuousStatement) {
    self.statement = statement
    let selects = source.compiled.tree.selects
    canContinue = selects.count == 1 && selects[0].soleTable != nil && !selects[0].hasWindowCall
  }

  var handle: OpaquePointer? { statement.handle }

  /// Returns whether the current record has another row.
  func step() throws(SQLError) -> Bool {
    guard !isAtRow else { return false }
    let hasRow = try statement.step()
    isAtRow = hasRow && canContinue
    return hasRow
  }

  /// Ends the current record.
  func reset() {
    if !isAtRow { statement.reset() }
    isAtRow = false
  }

  /// Ends the run. Call it after the last record of a step.
  func end() { statement.reset() }
}
