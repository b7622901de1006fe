// Reads the entries of a state file on one connection, from the table `state` and from the merge trees.
import CSQLite
import NIOCore
import Wire

final class StateReader {
  let trees: MergeTrees
  private let connection: StateConnection
  private let select, selectRange: OpaquePointer?

  /// The caller loads `trees` before it reads.
  init(on connection: StateConnection, _ tuning: MergeTreeTuning) throws(SQLError) {
    self.connection = connection
    trees = try MergeTrees(on: connection, tuning)
    select = try connection.prepare(StateFile.selectKey)
    selectRange = try connection.prepare(StateFile.selectRange)
  }

  /// Returns a value that is valid until the next `get` or `releaseValue`.
  func get(_ key: RawBytes) throws(SQLError) -> RawBytes? {
    if let tree = trees.tree(covering: key) { return try tree.get(key) }
    try connection.start(select, key)
    return try connection.step(select) ? connection.entry(of: select).value : nil
  }

  func releaseValue() { sqlite3_reset(select) }

  /// See `StateFile.scan`.
  func scan(
    from start: RawBytes, to end: RawBytes, _ body: (StateEntry) throws(SQLError) -> Bool
  ) throws(SQLError) {
    var position = start
    for tree in trees.trees(from: start, to: end) {
      guard try scanTable(from: position, to: tree.keyspace.start.rawBytes, body),
        try tree.scan(
          from: start, to: end,
          { entry throws(SQLError) in
            try body(StateEntry(key: entry.key.bytes, value: entry.value ?? .empty))
          })
      else { return }
      position = tree.manifest.end.rawBytes
    }
    try scanTable(from: position, to: end, body)
  }

  /// Visits only the entries in the table `state`, and returns false if `body` did.
  @discardableResult
  func scanTable(
    from start: RawBytes, to end: RawBytes, _ body: (StateEntry) throws(SQLError) -> Bool
  ) throws(SQLError) -> Bool {
    defer { sqlite3_reset(selectRange) }
    try connection.start(selectRange, start, end)
    while try connection.step(selectRange) {
      guard try body(connection.entry(of: selectRange)) else { return false }
    }
    return true
  }
}
