// The entry points of the SQL engine, which runs synchronously inside a worker process.
//
// SQLite parses, plans and executes. This module presents records to it as rows:
//
// - Text: tokenizes the user's SQL, applies the rules that SQLite does not have, and explains errors.
// - Syntax: parses a statement, and works out what its names refer to.
// - Binding: gives a statement PostgreSQL's meaning, in the dialect that the other parts and SQLite understand.
// - Rewriting: corrects or observes what SQLite would silently read in an unexpected way.
// - Time: parses, orders and formats times, with time zones.
// - Tables: a virtual table for each stream, whose columns are discovered while the statement is compiled.
// - JSON: locates fields in stored records without copying them.
// - Functions: the allowlist, and the functions that replace or extend SQLite's.
// - Results: encodes rows as JSON or CSV.
// - Continuous: queries and views that run in steps and keep their state in a file. `ContinuousEngine`, which drives
//   them, and the planner of stages are in the unoptimized module `SQL`.
//
// `CompiledFilter` and `SQLEngine.run` both build on `CompiledStatement`. See docs/sql-reference.md for the semantics.
import CSQLite
import Glibc
import NIOCore
import Synchronization
import Wire

/// Supplies a statement's records and receives its result. Methods may block, and an error ends the statement.
package protocol StatementHost: AnyObject {
  /// Authorizes a stream. It is called once for each distinct name, before any other method.
  func open(stream: String) throws(SQLError) -> DeclaredTable
  /// Returns the scan's next records, or nil at its end. The calls for different scans can interleave.
  func next(_ scan: TableScan) throws(SQLError) -> ScanBatch?
  /// Ends a scan for which `next` has not returned nil.
  func close(_ scan: TableScan)
  /// Receives the column names, once and before any row.
  func columns(_ names: [String]) throws(SQLError)
  /// Receives the warnings so far, at most once, before the first rows of a statement that is still running.
  func earlyWarnings(_ warnings: [String])
  /// Receives complete encoded rows. `count` excludes the header of CSV.
  func rows(_ encoded: ByteBuffer, count: Int) throws(SQLError)
}

package enum SQLEngine {
  /// Prepares a worker process. Call it before anything else uses SQLite.
  package static func configureProcess(temporaryDirectory: String?) {
    _ = millrace_sqlite_use_one_thread()
    if let temporaryDirectory { setenv("SQLITE_TMPDIR", temporaryDirectory, 1) }
    setenv("TZ", "UTC0", 1)
    tzset()
    // Both need files, which the sandbox is about to take away.
    _ = TimeZone.files
    _ = Digest.sha256(RawBytes(literal: "0"))
  }

  /// Limits the heap of all connections in the process, including the state of aggregates.
  package static func limitMemory(toBytes bytes: Int) {
    sqlite3_hard_heap_limit64(Int64(bytes))
    // Near the soft limit, SQLite reuses cache pages and spills sorts to files instead of growing.
    sqlite3_soft_heap_limit64(Int64(bytes / 4 * 3))
  }

  /// Sets how errors state the limits, for example "16MiB (--filter-memory-bytes-max)".
  package static func describeLimits(memory: String, time: String) {
    limitTexts.withLock { $0 = (memory, time) }
  }

  static let limitTexts = Mutex<(memory: String, time: String)?>(nil)

  package static var memoryUsedBytes: Int { Int(sqlite3_memory_used()) }

  /// Runs one read-only statement to its end.
  /// - Parameter timeLimit: The wall time, excluding the time that `host.rows` blocks. It is checked between the steps
  ///   of SQLite's virtual machine, so the caller must kill a process that is stuck in a single step.
  package static func run(
    _ statement: SQLStatement, host: any StatementHost, timeLimit: Duration
  ) throws(SQLError) -> FieldObservations {
    try StatementRun(statement, host: host, timeLimit: timeLimit).run()
  }
}
