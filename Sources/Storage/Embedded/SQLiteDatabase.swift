// A minimal wrapper for SQLite connections and prepared statements.
import CSQLite
import Glibc
import StorageCore

/// `@unchecked` because it owns a C pointer. Its owner must use it from one thread at a time.
package final class SQLiteDatabase: @unchecked Sendable {
  fileprivate let handle: OpaquePointer
  private var isClosed = false

  /// Opens or creates the file in WAL mode, with a sync at each commit.
  package init(path: String, readOnly: Bool = false) throws(MetaError) {
    if !readOnly { try Self.restrictPermissions(path) }
    var handle: OpaquePointer?
    let flags =
      SQLITE_OPEN_NOMUTEX
      | (readOnly ? SQLITE_OPEN_READONLY : SQLITE_OPEN_READWRITE | SQLITE_OPEN_CREATE)
    let code = sqlite3_open_v2(path, &handle, flags, nil)
    guard code == SQLITE_OK, let handle else {
      let reason = String(cString: sqlite3_errstr(code))
      sqlite3_close_v2(handle)
      throw .failed("\(path): \(reason)")
    }
    self.handle = handle
    sqlite3_extended_result_codes(handle, 1)
    sqlite3_busy_timeout(handle, 5000)
    if !readOnly {
      try run("PRAGMA journal_mode = WAL")
      try run("PRAGMA synchronous = FULL")
    }
  }

  /// SQLite would create a world-readable file. Its auxiliary files inherit the mode that is set here.
  private static func restrictPermissions(_ path: String) throws(MetaError) {
    let descriptor = open(path, O_RDWR | O_CREAT | O_CLOEXEC, PosixDisk.fileMode)
    guard descriptor >= 0 else { throw .failed("\(path): \(String(cString: strerror(errno)))") }
    // A failure is ignored, because the file may belong to another user who has granted access to it.
    _ = fchmod(descriptor, PosixDisk.fileMode)
    _ = Glibc.close(descriptor)
  }

  /// Allocates the write-ahead log of the open database at `path` up to the size at which SQLite starts to reuse it
  /// (1,000 pages), so that commits need no new disk space. Returns whether that succeeded.
  static func preallocateLog(of path: String) -> Bool {
    // SQLite takes no locks on this file, so closing a second descriptor releases none.
    let descriptor = open(path + "-wal", O_RDWR | O_CLOEXEC)
    guard descriptor >= 0 else { return false }
    defer { _ = Glibc.close(descriptor) }
    return posix_fallocate(descriptor, 0, 1100 * 4096) == 0
  }

  deinit { close() }

  package func close() {
    guard !isClosed else { return }
    isClosed = true
    sqlite3_close_v2(handle)
  }

  /// Copies this connection's view of the database to a new file, without syncing it.
  package func copy(to path: String) throws(MetaError) {
    try Self.restrictPermissions(path)
    var target: OpaquePointer?
    let flags = SQLITE_OPEN_NOMUTEX | SQLITE_OPEN_READWRITE
    defer { sqlite3_close_v2(target) }
    guard sqlite3_open_v2(path, &target, flags, nil) == SQLITE_OK,
      sqlite3_exec(target, "PRAGMA journal_mode = OFF; PRAGMA synchronous = OFF", nil, nil, nil)
        == SQLITE_OK,
      let copying = sqlite3_backup_init(target, "main", handle, "main")
    else { throw .failed("\(path): \(String(cString: sqlite3_errmsg(target)))") }
    let code = sqlite3_backup_step(copying, -1)
    sqlite3_backup_finish(copying)
    guard code == SQLITE_DONE else {
      throw .failed("\(path): \(String(cString: sqlite3_errstr(code)))")
    }
  }

  /// Runs statements without parameters or results.
  package func run(_ sql: String) throws(MetaError) {
    guard sqlite3_exec(handle, sql, nil, nil, nil) == SQLITE_OK else { throw failure() }
  }

  package func prepare(_ sql: String) throws(MetaError) -> SQLiteStatement {
    try SQLiteStatement(sql, in: self)
  }

  /// Returns the errors from SQLite's integrity check, which are empty if the file is intact.
  package func integrityErrors() throws(MetaError) -> [String] {
    let rows = try prepare("PRAGMA integrity_check")
    var integrityErrors: [String] = []
    while try rows.step() { integrityErrors.append(rows.text(0)) }
    return integrityErrors == ["ok"] ? [] : integrityErrors
  }

  /// Runs `body` in a transaction, and rolls back if it throws. Throws `.undecided` if the commit's outcome is unknown.
  package func transaction(_ body: () throws(MetaError) -> Void) throws(MetaError) {
    try run("BEGIN IMMEDIATE")
    do {
      try body()
    } catch {
      rollBack()
      throw error
    }
    guard sqlite3_exec(handle, "COMMIT", nil, nil, nil) == SQLITE_OK else {
      let code = sqlite3_errcode(handle)
      let reason = String(cString: sqlite3_errmsg(handle))
      rollBack()
      // On a full disk the commit's last page was not written, so the transaction certainly had no effect.
      throw code & 0xff == SQLITE_FULL ? .failed(reason) : .undecided(reason)
    }
  }

  private func rollBack() {
    if sqlite3_get_autocommit(handle) == 0 { sqlite3_exec(handle, "ROLLBACK", nil, nil, nil) }
  }

  fileprivate func failure() -> MetaError { .failed(String(cString: sqlite3_errmsg(handle))) }
}

/// A reusable prepared statement.
package final class SQLiteStatement {
  private let database: SQLiteDatabase
  private let handle: OpaquePointer

  fileprivate init(_ sql: String, in database: SQLiteDatabase) throws(MetaError) {
    var handle: OpaquePointer?
    guard
      sqlite3_prepare_v3(database.handle, sql, -1, UInt32(SQLITE_PREPARE_PERSISTENT), &handle, nil)
        == SQLITE_OK, let handle
    else { throw database.failure() }
    self.database = database
    self.handle = handle
  }

  deinit { sqlite3_finalize(handle) }

  package func bind(_ values: SQLiteValue...) throws(MetaError) { try bind(all: values) }

  func bind(all values: [SQLiteValue]) throws(MetaError) {
    for (index, value) in values.enumerated() {
      let parameter = Int32(index + 1)
      let code =
        switch value {
        case .null: sqlite3_bind_null(handle, parameter)
        case .integer(let number): sqlite3_bind_int64(handle, parameter, number)
        case .text(let text): sqlite3_bind_text(handle, parameter, text, -1, transient)
        case .bytes(let bytes):
          // An empty array may have no address, which SQLite would bind as NULL.
          bytes.isEmpty
            ? sqlite3_bind_zeroblob(handle, parameter, 0)
            : sqlite3_bind_blob(handle, parameter, bytes, Int32(bytes.count), transient)
        }
      guard code == SQLITE_OK else { throw database.failure() }
    }
  }

  /// Runs the statement to completion and resets it.
  package func run() throws(MetaError) {
    while try step() {}
  }

  /// Advances to the next row. If there is none, it resets the statement and returns false.
  package func step() throws(MetaError) -> Bool {
    let code = sqlite3_step(handle)
    if code == SQLITE_ROW { return true }
    defer { sqlite3_reset(handle) }
    guard code == SQLITE_DONE else { throw database.failure() }
    return false
  }

  package func reset() { sqlite3_reset(handle) }

  func isNull(_ column: Int32) -> Bool { sqlite3_column_type(handle, column) == SQLITE_NULL }
  package func integer(_ column: Int32) -> Int64 { sqlite3_column_int64(handle, column) }
  package func unsigned(_ column: Int32) -> UInt64 { UInt64(bitPattern: integer(column)) }
  package func text(_ column: Int32) -> String { String(decoding: bytes(column), as: UTF8.self) }
  func bytes(_ column: Int32) -> [UInt8] {
    let count = Int(sqlite3_column_bytes(handle, column))
    return Array(UnsafeRawBufferPointer(start: sqlite3_column_blob(handle, column), count: count))
  }
}

package enum SQLiteValue {
  case null
  case integer(Int64)
  case text(String)
  case bytes([UInt8])

  /// Stores the bit pattern. SQL comparisons are correct for values below 2⁶³.
  package static func unsigned(_ value: UInt64) -> SQLiteValue {
    .integer(Int64(bitPattern: value))
  }
}

/// `SQLITE_TRANSIENT`, which makes SQLite copy a bound value. Swift cannot import that macro.
private let transient = unsafeBitCast(-1, to: sqlite3_destructor_type.self)
