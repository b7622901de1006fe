// Stores the current rows of a declared table, in the layout of a view's rows.
import NIOCore
import SQLErasure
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

  func trace(ofInput input: Int) -> InputTrace { InputTrace(rowKey: .recordKey) }

  func retractor(of target: ErasureTarget) -> Retractor { store.retractor(.recordKey, target) }

  func run(_ step: ContinuousStep, output: StepOutput) throws(SQLError) {
    // Each change is a key and then its new row, which is empty if the key has none.
    var bytes = ByteBuffer()
    bytes.reserveCapacity(step.batches.reduce(0) { $0 + $1.records.chunk.byteCount })
    var changes: [(start: Int, rowStart: Int, end: Int)] = []
    try feed.forEachRecord(of: step, output: output) { record throws(SQLError) in
      guard let key = record.key else {
        throw SQLError(.failed, ChangeData.explainMissingKey(in: name))
      }
      guard record.isJSON else {
        throw SQLError(.failed, "The record is not JSON, so it cannot be a row of \(name).")
      }
      let start = bytes.writerIndex
      bytes.writeBytes(key)
      if !record.isDelete { bytes.writeBytes(record.value) }
      changes.append((start, start + key.count, bytes.writerIndex))
      return true
    }
    defer { withExtendedLifetime(bytes) {} }
    let all = bytes.rawBytes
    // The sort is stable, so the last change of a key stays the last.
    changes.sort {
      all.part(from: $0.start, to: $0.rowStart)
        .precedes(all.part(from: $1.start, to: $1.rowStart))
    }
    for (index, change) in changes.enumerated() {
      let key = all.part(from: change.start, to: change.rowStart)
      if let next = changes.dropFirst(index + 1).first,
        key.hasSameBytes(as: all.part(from: next.start, to: next.rowStart))
      {
        continue
      }
      try store.setPlainRow(
        all.part(from: change.rowStart, to: change.end), of: key, output: output)
    }
  }
}
