// Switches a view's readers to the rows of a new statement, and frees the half of the state file that is unused.
import NIOCore
import Wire

/// Readers switch in one commit. The differences between the old and the new rows follow in the view's changes, over
/// as many steps as they need. They are harmless to a client that has read the new rows already.
package struct StatementSwitch {
  /// The number of the statement whose rows are visible.
  static let visibleKey = ByteBuffer(bytes: [0x70, 0])
  /// The number of the statement that is being built.
  private static let buildingKey = ByteBuffer(bytes: [0x70, 1])
  /// Exists while differences remain, and has the key of the next new row to compare.
  private static let cursorKey = ByteBuffer(bytes: [0x70, 2])
  private static let pageRows = 20_000

  let definition: ContinuousDefinition
  let state: StateFile

  package init(definition: ContinuousDefinition, state: StateFile) {
    (self.definition, self.state) = (definition, state)
  }

  private var bank: StateBank { StateBank(ofStatement: definition.statementNumber) }

  /// Brings the file in line with the definition.
  /// - Returns: The next differences, or nil if the statements can take in records.
  package func advance() throws(SQLError) -> [OutputRecord]? {
    if try state.number(at: Self.visibleKey) != definition.statementNumber {
      try state.put(Self.visibleKey, number: definition.statementNumber)
      try state.put(Self.cursorKey, KeyRange(.rows, in: bank).start)
    }
    if let cursor = try state.get(Self.cursorKey) {
      if let changes = try differences(from: cursor) { return changes }
      try state.delete(Self.cursorKey)
    }
    let building = definition.replacement.first?.statementNumber ?? 0
    if try state.number(at: Self.buildingKey) != building {
      try state.clear(bank.other)
      try state.put(Self.buildingKey, number: building)
    }
    return nil
  }

  /// First reports the new rows that differ, and then the old rows that have no successor.
  private func differences(from cursor: ByteBuffer) throws(SQLError) -> [OutputRecord]? {
    func row(_ value: ByteBuffer) -> ByteBuffer { value.decode { ByteBuffer(bytes: $0.sized()) } }
    let (new, old) = (KeyRange(.rows, in: bank), KeyRange(.rows, in: bank.other))
    var changes: [OutputRecord] = []
    let page = try state.first(Self.pageRows, in: KeyRange(start: cursor, end: new.end))
    for (key, value) in page {
      let group = key.dropping(first: 1)
      if try state.get(old.start.followed(by: group)).map(row) != row(value) {
        changes.append(OutputRecord(key: group, value: row(value)))
      }
    }
    if let last = page.last {
      try state.put(Self.cursorKey, last.key.successor)
      // Readers of a small view get its additions and removals in one step, and never see both sets of rows.
      guard try state.first(1, in: KeyRange(start: last.key.successor, end: new.end)).isEmpty else {
        return changes
      }
    }
    let rest = try state.first(Self.pageRows, in: old)
    guard let last = rest.last else { return changes.isEmpty ? nil : changes }
    for group in rest.map({ $0.key.dropping(first: 1) })
    where try state.get(new.start.followed(by: group)) == nil {
      changes.append(OutputRecord(key: group, value: ByteBuffer(staticString: "null")))
    }
    try state.delete(KeyRange(start: old.start, end: last.key.successor))
    return changes
  }
}
