// A private temporary database for the engine's own statements.
import CSQLite
import Wire

final class HelperDatabase {
  private let handle: OpaquePointer
  private var statements: [String: OpaquePointer] = [:]
  private var tableCount = 0

  /// - Parameter owner: The connection whose deadline applies. It outlives every use of this database.
  init(isInMemory: Bool, owner: SQLConnection) throws(SQLError) {
    // SQLite keeps a database without a name in its cache, and moves it to an unlinked file when that is full.
    handle = try Self.open(isInMemory ? ":memory:" : "")
    sqlite3_progress_handler(
      handle, 1000, { SQLConnection.from($0).checkProgress() }, owner.pointer)
    try execute(
      """
      PRAGMA journal_mode = OFF; PRAGMA secure_delete = OFF; PRAGMA temp_store = FILE;
      PRAGMA cache_size = -16384; BEGIN
      """)
  }

  deinit {
    for statement in statements.values { sqlite3_finalize(statement) }
    sqlite3_close_v2(handle)
  }

  static func open(_ path: String) throws(SQLError) -> OpaquePointer {
    var handle: OpaquePointer?
    let flags = SQLITE_OPEN_READWRITE | SQLITE_OPEN_CREATE | SQLITE_OPEN_NOMUTEX
    let status = sqlite3_open_v2(path, &handle, flags, nil)
    if status == SQLITE_OK, let handle { return handle }
    defer { sqlite3_close_v2(handle) }
    throw SQLError(sqliteStatus: status, of: handle)
  }

  func newTableName() -> String {
    tableCount += 1
    return "copy\(tableCount)"
  }

  func execute(_ sql: String) throws(SQLError) {
    try check(sqlite3_exec(handle, sql, nil, nil, nil))
  }

  /// Returns a cached statement that is ready to be bound. The database owns it.
  func statement(_ sql: String) throws(SQLError) -> OpaquePointer? {
    var statement = statements[sql]
    sqlite3_reset(statement)
    if statement == nil {
      try check(sqlite3_prepare_v2(handle, sql, -1, &statement, nil))
      statements[sql] = statement
    }
    return statement
  }

  /// Returns whether the statement produced a row.
  func step(_ statement: OpaquePointer?) throws(SQLError) -> Bool {
    let status = sqlite3_step(statement)
    if status != SQLITE_ROW, status != SQLITE_DONE { try check(status) }
    return status == SQLITE_ROW
  }

  func check(_ status: Int32) throws(SQLError) {
    guard status == SQLITE_OK else { throw SQLError(sqliteStatus: status, of: handle) }
  }
}
