// One SQLite connection to a state file.
import CSQLite
import NIOCore
import Wire

final class StateConnection {
  let handle: OpaquePointer
  /// Whether SQLite or a checksum has found the file to be corrupt.
  private(set) var isCorrupt = false
  private var statements: [OpaquePointer?] = []
  private let expressionHash = ExpressionHash()
  private var sizeStatements: (pages: OpaquePointer?, freePages: OpaquePointer?, pageBytes: Int)?
  private var stored = ByteBuffer()

  init(path: String) throws(SQLError) {
    var opened: OpaquePointer?
    let flags = SQLITE_OPEN_READWRITE | SQLITE_OPEN_CREATE | SQLITE_OPEN_NOMUTEX
    // This VFS locks out other processes and keeps the index of the write-ahead log on the heap.
    let status = sqlite3_open_v2(path, &opened, flags, "unix-excl")
    guard status == SQLITE_OK, let opened else {
      sqlite3_close_v2(opened)
      throw status == SQLITE_NOMEM ? .outOfMemory : Self.unusable(status)
    }
    handle = opened
    try check(RecordHash.register(on: handle))
    try check(expressionHash.register(on: handle))
  }

  deinit {
    for statement in statements { sqlite3_finalize(statement) }
    sqlite3_close_v2(handle)
  }

  func execute(_ sql: String) throws(SQLError) {
    try check(sqlite3_exec(handle, sql, nil, nil, nil))
  }

  /// Returns a statement that the connection owns.
  func prepare(_ sql: String) throws(SQLError) -> OpaquePointer? {
    var statement: OpaquePointer?
    try check(sqlite3_prepare_v2(handle, sql, -1, &statement, nil))
    statements.append(statement)
    return statement
  }

  /// Resets the statement and binds copies of the blobs to its first parameters.
  func start(_ statement: OpaquePointer?, _ first: RawBytes, _ second: RawBytes? = nil)
    throws(SQLError)
  {
    sqlite3_reset(statement)
    try check(SQLValue.blob(first).bind(to: statement, at: 1))
    if let second { try check(SQLValue.blob(second).bind(to: statement, at: 2)) }
  }

  /// Returns whether the statement produced a row.
  @discardableResult
  func step(_ statement: OpaquePointer?) throws(SQLError) -> Bool {
    let status = sqlite3_step(statement)
    if status != SQLITE_ROW, status != SQLITE_DONE { try check(status) }
    return status == SQLITE_ROW
  }

  /// Runs a statement that returns one integer.
  func integer(_ statement: OpaquePointer?) throws(SQLError) -> Int {
    defer { sqlite3_reset(statement) }
    return try step(statement) ? Int(sqlite3_column_int64(statement, 0)) : 0
  }

  /// Returns the size of the pages that are not free.
  func usedBytes() throws(SQLError) -> Int {
    if let (pages, freePages, pageBytes) = sizeStatements {
      return try (integer(pages) - integer(freePages)) * pageBytes
    }
    sizeStatements = try (
      prepare("PRAGMA page_count"), prepare("PRAGMA freelist_count"),
      integer(prepare("PRAGMA page_size"))
    )
    return try usedBytes()
  }

  /// Returns the checksum and the value, which are valid until the next call.
  func storedValue(of entry: StateEntry) -> RawBytes {
    stored.clear()
    stored.writeInteger(StateEntry.checksum(entry.key, entry.value), endianness: .little)
    stored.writeBytes(entry.value)
    return stored.rawBytes
  }

  /// Returns the entry in the first two columns of the current row, after verifying its checksum.
  func entry(of statement: OpaquePointer?) throws(SQLError) -> StateEntry {
    let key = SQLValue.bytes(of: sqlite3_column_value(statement, 0))
    let stored = SQLValue.bytes(of: sqlite3_column_value(statement, 1))
    guard let value = StateEntry.value(inStored: stored),
      stored.loadUnaligned(as: UInt32.self).littleEndian == StateEntry.checksum(key, value)
    else { throw sqlite3_errcode(handle) == SQLITE_NOMEM ? .outOfMemory : markCorrupt() }
    return StateEntry(key: key, value: value)
  }

  func markCorrupt() -> SQLError {
    isCorrupt = true
    return SQLError(.unavailable, "The state file is corrupt. It will be rebuilt from the journal.")
  }

  func check(_ status: Int32) throws(SQLError) {
    switch status & 0xff {
    case SQLITE_OK: return
    // The statements are fixed, so a plain error means that the schema is wrong.
    case SQLITE_CORRUPT, SQLITE_NOTADB, SQLITE_ERROR: throw markCorrupt()
    case SQLITE_NOMEM: throw .outOfMemory
    case SQLITE_FULL:
      throw SQLError(.diskFull, "The disk has no space for the state file. Free disk space.")
    default: throw Self.unusable(status)
    }
  }

  private static func unusable(_ status: Int32) -> SQLError {
    SQLError(
      .unavailable, "Cannot use the state file: \(String(cString: sqlite3_errstr(status))).")
  }
}

/// A key and its value. The bytes are borrowed.
struct StateEntry {
  var key: RawBytes
  var value: RawBytes

  /// The file stores this checksum before each value, because SQLite does not detect changed bytes.
  static func checksum(_ key: RawBytes, _ value: RawBytes) -> UInt32 {
    let start = key.isEmpty ? 0 : CRC32C.checksum(key)
    return value.isEmpty ? start : CRC32C.checksum(value, continuing: start)
  }

  static func value(inStored stored: RawBytes) -> RawBytes? {
    stored.count >= 4 ? stored.part(from: 4, to: stored.count) : nil
  }
}
