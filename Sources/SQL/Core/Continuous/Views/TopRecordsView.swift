// Maintains a top list of a stream's records: `SELECT * FROM bids ORDER BY price DESC LIMIT 10`.
import NIOCore
import Wire

/// A row's key is its record's shard and offset, and its number if the record has several rows.
final class TopRecordsView: ContinuousOperator {
  private let feed: SourceFeed
  private let select: DerivedStatement
  private let encoder: RowEncoder
  private let top: TopList?
  private var row = ByteBuffer()

  init(_ statement: ContinuousStatement, outline: ViewOutline, state: StateFile) throws(SQLError) {
    top = try TopList(for: statement, outline, in: state, keepsDisplaced: false)
    select = try statement.derive(
      outline.text.source(of: 0..<max(outline.from.upperBound, outline.condition.upperBound)))
    encoder = RowEncoder(statement.compiled, derived: select)
    feed = SourceFeed(for: statement)
  }

  func run(_ step: ContinuousStep, output: StepOutput) throws(SQLError) {
    var rows: [ByteBuffer: ByteBuffer] = [:]
    var usedBytes = 0
    try feed.forEachRecord(of: step, output: output) { record throws(SQLError) in
      defer { select.reset() }
      var found: [(key: ByteBuffer, row: ByteBuffer)] = []
      while try select.step() {
        row.clear()
        try encoder.writeObject(into: &row)
        let key = ByteBuffer(
          string: "[\(record.shard),\(record.offset)\(found.isEmpty ? "" : ",\(found.count)")]")
        try output.checkSize(key: key.rawBytes, value: row.rawBytes)
        found.append((key, ByteBuffer(bytes: row.rawBytes)))
        usedBytes += 256 + row.readableBytes
      }
      for (key, row) in found {
        top?.change(key.rawBytes, from: .empty, to: row.rawBytes)
        rows[key] = row
      }
      return usedBytes < 4 * StepResult.outputBytesTarget
    }
    try top?.update(output: output) { rows[$0] }
  }
}
