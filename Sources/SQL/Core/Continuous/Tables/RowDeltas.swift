// Collects the changes of a view over tables that has one row for each joined row.
import NIOCore
import SQLErasure
import Wire

/// A row has the key of its record, or in a join a JSON array of the keys of its records.
final class RowDeltas: DeltaSink {
  let columns: String
  private(set) var usedBytes = 0
  /// For each element of a key, the table whose record key it is.
  private let keyTables: [String?]
  private var keyCount: Int { keyTables.count }
  private let removesHiddenMembers: Bool
  private let compiled: CompiledStatement
  private var encoders: [ObjectIdentifier: RowEncoder] = [:]
  /// The rows of each key whose signs do not add up to zero.
  private var changes: [ByteBuffer: [(row: ByteBuffer, count: Int64)]] = [:]
  private var key = ByteBuffer()
  private var value = ByteBuffer()

  init(_ view: ViewSelect, _ join: JoinDeltas, of statement: ContinuousStatement) {
    let auxiliary = Set(statement.stage?.auxiliaryAliases.map(\.sqlQuoted) ?? [])
    removesHiddenMembers = statement.stage?.removesHiddenMembers == true
    let items = join.items.filter { !auxiliary.contains($0.qualifier) }
    let keys = items.enumerated().map { index, item in
      "\(item.qualifier).\(item.table == nil ? "fullkey" : "_key") AS \(SQLText.marker)key\(index)"
    }
    // The statements order the tables differently.
    let results = view.select.results.flatMap { result -> [String] in
      let first = result.expression?.range.lowerBound ?? result.nameToken
      guard let first else { return join.items.map { $0.qualifier + ".*" } }
      let last =
        result.expression.map { result.nameToken ?? $0.range.upperBound } ?? result.starToken
      return [view.tree.text.source(of: first..<last + 1)]
    }
    columns = (keys + results).joined(separator: ", ")
    keyTables = items.map(\.table)
    compiled = statement.compiled
  }

  func rowKeyLayout(of table: String) -> RowKeyLayout? {
    let positions = keyTables.indices.filter { keyTables[$0] == table }
    return positions.isEmpty ? nil : keyCount == 1 ? .recordKey : RowKeyLayout(positions: positions)
  }

  func prepare(_ delta: DerivedStatement) {
    encoders[ObjectIdentifier(delta)] = RowEncoder(compiled, derived: delta)
  }

  func add(_ row: DerivedStatement, sign: Int64, cause: RejectedRecord, output: StepOutput)
    throws(SQLError)
  {
    if keyCount == 1 {
      key.clear()
      key.writeBytes(SQLValue.bytes(of: row[0]))
    } else {
      GroupKey.write(0..<keyCount, of: row, isAlwaysText: true, into: &key)
    }
    value.clear()
    try encoders[ObjectIdentifier(row)]?.writeObject(into: &value)
    if removesHiddenMembers {
      var visible = ByteBuffer()
      visible.writeObject(value.rawBytes) {
        $0.starts(with: StageText.hidden.utf8) ? .remove : .keep
      }
      value = visible
    }
    try GroupKey.checkSize(key.rawBytes)
    try output.checkSize(key: key.rawBytes, value: value.rawBytes)
    var rows = changes.removeValue(forKey: key) ?? []
    if let index = rows.firstIndex(where: { $0.row == value }) {
      rows[index].count += sign
      if rows[index].count == 0 { rows.remove(at: index) }
    } else {
      rows.append((ByteBuffer(bytes: value.rawBytes), sign))
      usedBytes += 256 + 2 * value.readableBytes
    }
    if !rows.isEmpty { changes[ByteBuffer(bytes: key.rawBytes)] = rows }
  }

  func save(to store: GroupStore, output: StepOutput) throws(SQLError) {
    defer { (changes, usedBytes) = ([:], 0) }
    for (key, rows) in Array(changes).sortedByKey(\.key) {
      try store.setRow(rows.last { $0.count > 0 }?.row ?? ByteBuffer(), of: key, output: output)
    }
  }
}
