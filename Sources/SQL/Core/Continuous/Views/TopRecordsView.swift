// Maintains a top list of a stream's records: `SELECT * FROM bids ORDER BY price DESC LIMIT 10`.
import NIOCore
import SQLErasure
import Wire

/// A row's key is its record's shard and offset, and its number if the record has several rows.
final class TopRecordsView: ContinuousOperator {
  private let feed: SourceFeed
  private let select: DerivedStatement
  private let encoder: RowEncoder
  private let top: TopList?
  private let listed: GroupStore
  private var row = ByteBuffer()

  init(_ statement: ContinuousStatement, view: ViewSelect, state: StateFile) throws(SQLError) {
    top = try TopList(for: statement, view, in: state, keepsDisplaced: false)
    select = try statement.derive(view.tree.text.source(of: view.filtering))
    encoder = RowEncoder(statement.compiled, derived: select)
    feed = SourceFeed(for: statement)
    listed = GroupStore(in: state, scope: statement.keyScope)
  }

  func trace(ofInput input: Int) -> InputTrace {
    InputTrace(gap: "The rows of this top list do not store the keys of their records.")
  }

  /// The list stays shorter until new records arrive, because it has not kept the rows that left it.
  func retractor(of target: ErasureTarget) -> Retractor {
    guard target.input == nil, let top else { return Retractor() }
    let removal = StateSearch.Removal.call { [listed] key, _ throws(SQLError) in
      guard let row = try listed.row(of: key) else { return }
      withExtendedLifetime((key, row)) { top.change(key.rawBytes, from: row.rawBytes, to: .empty) }
    }
    var retractor = Retractor()
    retractor.searches = listed.groupKeyspaces.map {
      StateSearch($0, removal) { key, _ in target.keys.contains(key) }
    }
    retractor.finish = { output throws(SQLError) in try top.update(output: output) { _ in nil } }
    return retractor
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
