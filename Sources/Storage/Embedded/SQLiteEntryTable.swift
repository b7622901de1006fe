// The prepared statements with which `SQLiteMeta` reads and changes its tables.
import StorageCore
import Wire

/// Preparing a statement costs more than running it, so each is prepared once. Must be used inside a transaction.
struct SQLiteEntryTable {
  private let select: SQLiteStatement
  private let insert: SQLiteStatement
  private let remove: SQLiteStatement
  private let selectCounter: SQLiteStatement
  private let updateCounter: SQLiteStatement

  init(_ database: SQLiteDatabase) throws(MetaError) {
    select = try database.prepare(
      "SELECT value, revision FROM entries WHERE bucket = ? AND key = ?")
    insert = try database.prepare("INSERT OR REPLACE INTO entries VALUES (?, ?, ?, ?)")
    remove = try database.prepare("DELETE FROM entries WHERE bucket = ? AND key = ?")
    selectCounter = try database.prepare("SELECT revision FROM counter")
    updateCounter = try database.prepare("UPDATE counter SET revision = ?")
  }

  func find(_ bucket: String, _ key: String) throws(MetaError) -> MetaRecord? {
    try select.bind(.text(bucket), .text(key))
    guard try select.step() else { return nil }
    defer { select.reset() }
    return MetaRecord(key: key, value: select.bytes(0), revision: Revision(select.unsigned(1)))
  }

  func put(_ bucket: String, _ key: String, _ value: [UInt8], at revision: Revision)
    throws(MetaError)
  {
    try insert.bind(.text(bucket), .text(key), .bytes(value), .unsigned(revision.rawValue))
    try insert.run()
  }

  func delete(_ bucket: String, _ key: String) throws(MetaError) {
    try remove.bind(.text(bucket), .text(key))
    try remove.run()
  }

  /// All keys share one counter, so a key that is deleted and recreated never repeats a revision.
  func lastRevision() throws(MetaError) -> Revision {
    guard try selectCounter.step() else { throw .failed("the revision counter is missing") }
    defer { selectCounter.reset() }
    return Revision(selectCounter.unsigned(0))
  }

  func setLastRevision(_ revision: Revision) throws(MetaError) {
    try updateCounter.bind(.unsigned(revision.rawValue))
    try updateCounter.run()
  }
}
