// Stores the current rows of a declared table, in the layout of a view's rows.
import NIOCore
import Wire

/// A row is the unchanged value of its key's latest record, so no SQL runs.
final class TableKeeper: ContinuousOperator {
  private let feed = SourceFeed(includesHeaders: false)
  private let store: GroupStore
  private let name: String

  init(_ statement: ContinuousStatement, state: StateFile) {
    name = statement.inputs[0].table
    store = GroupStore(in: state)
    store.reportsChanges = false
  }

  func run(_ step: ContinuousStep, output: StepOutput) throws(SQLError) {
    // The new row of each key. It is empty if the key has none.
    var rows: [ByteBuffer: ByteBuffer] = [:]
    try feed.forEachRecord(of: step, output: output) { record throws(SQLError) in
      guard let key = record.key else {
        throw SQLError(.failed, ChangeData.explainMissingKey(in: name))
      }
      guard record.isJSON else {
        throw SQLError(.failed, "The record is not JSON, so it cannot be a row of \(name).")
      }
      rows[ByteBuffer(bytes: key)] =
        record.isDelete ? ByteBuffer() : ByteBuffer(bytes: record.value)
      return true
    }
    for (key, row) in Array(rows).sortedByKey(\.key) {
      try store.setRow(row, of: key, output: output)
    }
  }
}
