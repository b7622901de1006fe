// A SQLite connection that can only run queries, with its authorizer, deadline and error reporting.
import CSQLite
import Glibc
import NIOCore
import Wire

final class SQLConnection {
  let handle: OpaquePointer
  /// Whether the clock and `random()` are unavailable.
  let isDeterministic: Bool
  /// Whether the statements decide what the holder of a ticket may see. See TicketRules.swift.
  var isTicket = false
  /// See `BoundStatement.isExact`.
  var isExact = true
  /// Set while a view retracts a row. The row's values must not prevent that, so they cause no errors.
  var isRetracting = false
  var deadline = Deadline.never
  /// The value of `ms('now')`, which is the same throughout a statement.
  var statementTime = Timestamp(milliseconds: 0)
  /// The error of a callback, which takes precedence over SQLite's own description.
  var callbackError: SQLError?
  /// Warnings from functions and encoders.
  var notes: Set<String> = []
  let checks = ValueChecks()
  /// By the index in the name of their function.
  private(set) var hints: [ScanHint] = []
  /// Set if the outermost `SELECT` combines its rows before they are sorted.
  var groups: GroupTable?
  /// Counts the calls of `RewriteFunctions.sequence`.
  var sequence: Int64 = 0
  /// Whether the thread offers its core to others while a statement runs.
  var yieldsOften = false
  private var lastYieldNanoseconds: Int64 = 0
  /// Reused by functions for their results.
  var scratch = ByteBuffer()
  /// The internal names of the tables that statements may read.
  var readableTables: Set<String> = ["json_each", "json_tree"]
  private var isDeclaringTable = false
  private var helper: HelperDatabase?

  init(isDeterministic: Bool) throws(SQLError) {
    self.isDeterministic = isDeterministic
    handle = try HelperDatabase.open(":memory:")
    var status = millrace_sqlite_restrict(handle)
    if status == SQLITE_OK, !isDeterministic {
      // The cache size is also the size of the runs that a sort writes to its temporary file.
      status = sqlite3_exec(
        handle, "PRAGMA temp_store = FILE; PRAGMA cache_size = -4096", nil, nil, nil)
    }
    if status == SQLITE_OK { status = TimeOrder.register(on: self) }
    guard status == SQLITE_OK else { throw SQLError(sqliteStatus: status, of: handle) }
    sqlite3_drop_modules(handle, nil)
    sqlite3_limit(handle, SQLITE_LIMIT_ATTACHED, 0)
    sqlite3_limit(handle, SQLITE_LIMIT_WORKER_THREADS, 0)
    sqlite3_limit(handle, SQLITE_LIMIT_LENGTH, 256 << 20)
    try FunctionCatalog.register(on: self)
    try JSONEachTable.register(on: self)
    sqlite3_progress_handler(
      handle, 100, { SQLConnection.from($0).checkProgress() }, pointer)
    sqlite3_set_authorizer(
      handle,
      { pointer, action, first, second, database, _ in
        SQLConnection.from(pointer).allows(action, first, second, in: database)
          ? SQLITE_OK : SQLITE_DENY
      }, pointer)
  }

  deinit { sqlite3_close_v2(handle) }

  /// An unretained reference for SQLite's callbacks.
  var pointer: UnsafeMutableRawPointer { Unmanaged.passUnretained(self).toOpaque() }

  @inline(always)
  static func from(_ pointer: UnsafeMutableRawPointer?) -> SQLConnection {
    Unmanaged.fromOpaque(pointer.unsafelyUnwrapped).takeUnretainedValue()
  }

  /// Fails the statement because of a value. If this returns, the caller continues with SQLite's result or NULL.
  func reject(_ message: String, value: SQLValue = .null) throws(SQLError) {
    guard !isRetracting else { return }
    guard isExact else { return _ = notes.insert(message) }
    var shown = ByteBuffer()
    _ = value.writeJSON(into: &shown)
    if case .null = value { throw SQLError(.failed, message) }
    let text = String(buffer: shown.getSlice(at: 0, length: 80) ?? shown)
    throw SQLError(
      .failed, "\(message) The value is \(text)\(shown.readableBytes > 80 ? "…" : ".")")
  }

  /// Returns 1 to stop the statement.
  func checkProgress() -> Int32 {
    // A waking event loop does not always preempt the worker, and would then wait for the next timer tick.
    if yieldsOften, case let now = Deadline.preciseNanoseconds, now - lastYieldNanoseconds > 100_000
    {
      sched_yield()
      lastYieldNanoseconds = Deadline.preciseNanoseconds
    }
    return deadline.hasPassed() ? 1 : 0
  }

  /// Registers the hint's function, which is always true, and returns its index. Nil if there are too many.
  func add(_ hint: ScanHint) -> Int? {
    guard hints.count < ScanHint.countMax,
      sqlite3_create_function(
        handle, ScanHint.functionName(hints.count), 2, SQLITE_UTF8 | SQLITE_DETERMINISTIC, nil,
        ScanHint.function, nil, nil) == SQLITE_OK
    else { return nil }
    hints.append(hint)
    return hints.count - 1
  }

  /// A second connection for the engine's own statements, which user SQL cannot reach.
  func helperDatabase() throws(SQLError) -> HelperDatabase {
    if let helper { return helper }
    let opened = try HelperDatabase(isInMemory: isDeterministic, owner: self)
    helper = opened
    return opened
  }

  /// Declares the columns of the virtual table that is being connected, and returns SQLite's result code.
  func declareVirtualTable(_ definition: String) -> Int32 {
    isDeclaringTable = true
    defer { isDeclaringTable = false }
    return sqlite3_declare_vtab(handle, definition)
  }

  /// Records the error of a callback, and returns the result code that stops the statement.
  func fail(_ error: SQLError) -> Int32 {
    callbackError = callbackError ?? error
    return SQLITE_ERROR
  }

  /// Returns the error behind a result code of this connection.
  func takeError(status: Int32) -> SQLError {
    defer { callbackError = nil }
    return callbackError ?? SQLError(sqliteStatus: status, of: handle)
  }

  /// Returns the value that SQLite gives a numeric literal.
  func evaluateReal(_ literal: String) -> Double? {
    var statement: OpaquePointer?
    defer { sqlite3_finalize(statement) }
    guard sqlite3_prepare_v2(handle, "SELECT " + literal, -1, &statement, nil) == SQLITE_OK,
      sqlite3_step(statement) == SQLITE_ROW
    else { return nil }
    return sqlite3_column_double(statement, 0)
  }

  private func allows(
    _ action: Int32, _ first: UnsafePointer<CChar>?, _ second: UnsafePointer<CChar>?,
    in database: UnsafePointer<CChar>?
  ) -> Bool {
    if isDeclaringTable { return true }
    switch action {
    case SQLITE_SELECT, SQLITE_RECURSIVE: return true
    case SQLITE_FUNCTION:
      let name = second.map { String(cString: $0).asciiLowercased } ?? ""
      return FunctionCatalog.allows(name, isDeterministic: isDeterministic)
    case SQLITE_READ:
      let table = first.map { String(cString: $0).asciiLowercased } ?? ""
      // Counting the rows of a common table expression is reported as a read without a database.
      return readableTables.contains(table) || (database == nil && !Self.isBuiltInTable(table))
    default: return false
    }
  }

  /// Whether SQLite itself may provide a table with this lowercase name.
  static func isBuiltInTable(_ name: String) -> Bool {
    ["sqlite_", "pragma_", "json_", "jsonb_"].contains { name.hasPrefix($0) }
  }
}

extension SQLError {
  /// Stands for an expired deadline until the caller, which knows the limit, replaces it.
  static let interrupted = SQLError(.limitExceeded, "The time limit was exceeded.")

  static var outOfMemory: SQLError {
    let limit = Int(sqlite3_hard_heap_limit64(-1))
    let text = SQLEngine.limitTexts.withLock { $0?.memory } ?? "\(limit >> 20)MiB"
    let amount = limit >= 1 << 20 ? " of \(text)" : ""
    return SQLError(
      .limitExceeded,
      "The memory limit\(amount) was exceeded. Select fewer records or build smaller values.")
  }

  init(sqliteStatus status: Int32, of handle: OpaquePointer?) {
    switch status & 0xff {
    case SQLITE_INTERRUPT: self = .interrupted
    case SQLITE_NOMEM: self = .outOfMemory
    case SQLITE_TOOBIG:
      self.init(.limitExceeded, "A value exceeds the size limit of 256MiB.")
    case SQLITE_FULL, SQLITE_IOERR:
      self.init(
        .limitExceeded,
        "The statement exceeded the space for temporary files. Sort, group or join fewer records.")
    case SQLITE_CANTOPEN:
      self.init(.unavailable, "The SQL worker cannot create a temporary file.")
    default:
      let message = SQLText.restoringNames(in: String(cString: sqlite3_errmsg(handle)))
      self.init(.failed, SQLText.sentence(message))
    }
  }
}
