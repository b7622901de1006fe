// The table of a `latest` join: the newest record of each key.
import Wire

final class LatestTable {
  let store: RecordStore
  let input: Int
  private let name: String
  private let state: StateFile
  /// A view counts only its own rows.
  private let countsRows: Bool
  private let isTable: Bool
  private let buffer = RowBuffer()

  init(input: Int, of statement: ContinuousStatement, in state: StateFile) {
    self.input = input
    self.state = state
    name = statement.inputs[input].table
    countsRows = statement.kind == .query
    store = RecordStore(
      input: (statement.stage?.firstInput ?? 0) + input, of: statement.compiled, in: state)
    isTable = statement.inputs[input].isTable
    store.isKeyed = true
    statement.tables[input].source = store
  }

  /// A warning if the statement reads all rows for each source record.
  var scanWarning: String? {
    guard store.hasScannedAll else { return nil }
    return
      "The whole table \(name) is read for each source record. To look up rows instead, compare "
      + "one of its columns with =, as in JOIN \(name) ON \(name).id = ..., or in EXISTS instead "
      + "of IN."
  }

  func apply(_ step: ContinuousStep, output: StepOutput) throws(SQLError) {
    for (index, batch) in step.batches.enumerated() where batch.input == input {
      try buffer.forEachRow(of: batch.records, includingHeaders: store.format.keepsHeaders) {
        row throws(SQLError) in
        try apply(row, output: output)
        return true
      }
      output.result.progress[index].end = batch.records.range.upperBound
    }
  }

  private func apply(_ row: RecordRow, output: StepOutput) throws(SQLError) {
    guard let key = row.key else {
      return output.reject(
        row, ofInput: input, .error, ChangeData.explainMissingKey(in: name))
    }
    let existed = try store.contains(key)
    let isDelete = isTable ? row.isDelete : row.isTombstone
    if !isDelete {
      try store.put(row, at: key)
    } else if existed {
      try store.delete(key)
    }
    if countsRows { state.rowCount += (isDelete ? 0 : 1) - (existed ? 1 : 0) }
  }
}
