// Maintains a view of the newest record of each key: `SELECT * FROM users GROUP BY _key`.
import NIOCore
import SQLErasure
import Wire

/// SQL lets the ungrouped columns come from any record of the group, and this view chooses the newest one that passes
/// `WHERE`. The key has no row if that record fails `HAVING`, or after a `null` value.
final class CurrentValueView: ContinuousOperator {
  private let feed: SourceFeed
  private let store: GroupStore
  /// Returns the row if the record passes `WHERE` and `HAVING`.
  private let select: DerivedStatement
  /// Returns a row if the record passes `WHERE`. It is nil without `HAVING`.
  private let matches: DerivedStatement?
  private let encoder: RowEncoder
  private var row = ByteBuffer()

  init(_ statement: ContinuousStatement, view: ViewSelect, state: StateFile) throws(SQLError) {
    let start = view.tree.text.source(of: 0..<view.from.upperBound)
    let condition = view.select.condition.map(view.sql) ?? "1"
    let filtered = "\(start) WHERE (\(condition))"
    if let having = view.select.having.map(view.sql) {
      select = try statement.derive("\(start) WHERE CASE WHEN \(condition) THEN \(having) END")
      matches = try statement.derive(filtered)
    } else {
      (select, matches) = (try statement.derive(filtered), nil)
    }
    encoder = RowEncoder(statement.compiled, derived: select)
    feed = SourceFeed(for: statement)
    store = try GroupStore(for: statement, view, in: state)
  }

  func trace(ofInput input: Int) -> InputTrace { InputTrace(rowKey: .recordKey) }

  func retractor(of target: ErasureTarget) -> Retractor { store.retractor(.recordKey, target) }

  func run(_ step: ContinuousStep, output: StepOutput) throws(SQLError) {
    // The new row of each key. It is empty if the key has none.
    var rows: [ByteBuffer: ByteBuffer] = [:]
    var usedBytes = 0
    try feed.forEachRecord(of: step, output: output) { record throws(SQLError) in
      guard try writeRow(of: record) else { return true }
      guard let key = record.key else {
        throw SQLError(
          .failed,
          "The record has no key, but the view shows the current value of each key. Append records "
            + "with a key, or add WHERE _key IS NOT NULL.")
      }
      try GroupKey.checkSize(key)
      try output.checkSize(key: key, value: row.rawBytes)
      rows[ByteBuffer(bytes: key)] = ByteBuffer(bytes: row.rawBytes)
      usedBytes += 64 + key.count + row.readableBytes
      return usedBytes < StepResult.outputBytesTarget
    }
    for (key, row) in Array(rows).sortedByKey(\.key) {
      try store.setRow(row, of: key, nowMilliseconds: step.nowMilliseconds, output: output)
    }
    try store.finish(step, output: output)
  }

  /// Sets `row`, which stays empty if the record removes its key. Returns false if the record has no effect.
  private func writeRow(of record: RecordRow) throws(SQLError) -> Bool {
    row.clear()
    if record.isTombstone, record.key != nil { return true }
    defer {
      select.reset()
      matches?.reset()
    }
    guard try select.step() else { return try matches?.step() ?? false }
    try encoder.writeObject(into: &row)
    return true
  }
}
