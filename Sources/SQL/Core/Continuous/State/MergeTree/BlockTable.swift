// The SQLite tables that hold the blocks, filters and manifests of merge trees.
import CSQLite
import NIOCore
import Wire

/// A block is found by its run's number and its last key. The filters of a run are stored like blocks, under the
/// negated number. Every read verifies a checksum.
final class BlockTable {
  static let schema = """
    CREATE TABLE blocks(run INTEGER, last BLOB, data BLOB);
    CREATE INDEX blocks_by_key ON blocks(run, last);
    CREATE TABLE trees(keyspace INTEGER PRIMARY KEY, manifest BLOB)
    """

  let connection: StateConnection
  private let select, selectSizes, insert, deleteBefore: OpaquePointer?
  private let selectManifests, replaceManifest, deleteManifest: OpaquePointer?

  init(on connection: StateConnection) throws(SQLError) {
    self.connection = connection
    select = try connection.prepare(
      "SELECT last, data FROM blocks WHERE run = ?3 AND last >= ?1 ORDER BY last LIMIT 1")
    selectSizes = try connection.prepare(
      "SELECT last, length(data) - 4 FROM blocks WHERE run = ?3 AND last < ?1 ORDER BY last")
    insert = try connection.prepare("INSERT INTO blocks VALUES (?3, ?1, ?2)")
    deleteBefore = try connection.prepare("DELETE FROM blocks WHERE run = ?3 AND last < ?1")
    selectManifests = try connection.prepare("SELECT x'', manifest FROM trees ORDER BY keyspace")
    replaceManifest = try connection.prepare("REPLACE INTO trees VALUES (?3, ?1)")
    deleteManifest = try connection.prepare("DELETE FROM trees WHERE keyspace = ?1")
  }

  /// Passes the last key and the data of the first block that does not end before `key`. Returns nil if there is none.
  func read<Value>(run: Int, from key: RawBytes, _ body: (StateEntry) -> Value?) throws(SQLError)
    -> Value?
  {
    defer { sqlite3_reset(select) }
    try start(select, run, key)
    return try connection.step(select) ? body(connection.entry(of: select)) : nil
  }

  /// Passes the last key and the size of each block that ends before `key`.
  func list(run: Int, before key: RawBytes, _ body: (RawBytes, Int) -> Void) throws(SQLError) {
    defer { sqlite3_reset(selectSizes) }
    try start(selectSizes, run, key)
    while try connection.step(selectSizes) {
      body(
        SQLValue.bytes(of: sqlite3_column_value(selectSizes, 0)),
        Int(sqlite3_column_int64(selectSizes, 1)))
    }
  }

  func add(run: Int, last: RawBytes, data: RawBytes) throws(SQLError) {
    try start(insert, run, last, connection.storedValue(of: StateEntry(key: last, value: data)))
    try connection.step(insert)
  }

  /// Deletes the blocks that end before `key`.
  func delete(run: Int, before key: RawBytes) throws(SQLError) {
    try start(deleteBefore, run, key)
    try connection.step(deleteBefore)
  }

  /// Returns the manifests in the order of their keyspaces.
  func manifests() throws(SQLError) -> [TreeManifest] {
    defer { sqlite3_reset(selectManifests) }
    var manifests: [TreeManifest] = []
    while try connection.step(selectManifests) {
      manifests.append(TreeManifest(stored: try connection.entry(of: selectManifests).value))
    }
    return manifests
  }

  func save(_ manifest: TreeManifest) throws(SQLError) {
    let encoded = manifest.encoded
    defer { withExtendedLifetime(encoded) {} }
    let stored = connection.storedValue(of: StateEntry(key: .empty, value: encoded.rawBytes))
    try start(replaceManifest, manifest.keyspace.number, stored)
    try connection.step(replaceManifest)
  }

  func deleteManifest(of keyspace: KeyPrefix) throws(SQLError) {
    sqlite3_reset(deleteManifest)
    sqlite3_bind_int64(deleteManifest, 1, Int64(keyspace.number))
    try connection.step(deleteManifest)
  }

  private func start(
    _ statement: OpaquePointer?, _ number: Int, _ first: RawBytes, _ second: RawBytes? = nil
  ) throws(SQLError) {
    try connection.start(statement, first, second)
    sqlite3_bind_int64(statement, 3, Int64(number))
  }
}
