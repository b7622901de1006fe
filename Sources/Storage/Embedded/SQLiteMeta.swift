// The SQLite implementation of `MetaStore`. Queued changes share one transaction and one sync.
import StorageCore
import Wire

package final class SQLiteMeta: MetaStore {
  private typealias Finish = @Sendable (Result<Revision, MetaError>) -> Void

  private enum Change: Sendable {
    case put([UInt8])
    case delete
  }

  private struct Request: Sendable {
    var bucket: String
    var key: String
    var change: Change
    var condition: MetaCondition
    var finish: Finish
  }

  /// The changes for the next transaction. Confined to the store's executor.
  private final class Queue {
    var requests: [Request] = []
    /// Nil before the first use, and after `close`, because SQLite does not close a database that has statements.
    var table: SQLiteEntryTable?
    var isClosed = false
    var isPaused = false
    var isLogPreallocated = false
  }

  package let path: String
  private let database: SQLiteDatabase
  package let executor: any Executor
  private let queue: Confined<Queue>
  private let reserve: DiskReserve?

  /// Opens or creates the database. All changes run on `executor`, which must be allowed to block.
  package convenience init(path: String, on executor: any Executor) throws(MetaError) {
    try self.init(path: path, on: executor, reserve: nil)
  }

  /// - Parameter reserve: lets the store open, and change or delete existing entries, while the disk is full.
  package init(path: String, on executor: any Executor, reserve: DiskReserve?) throws(MetaError) {
    self.reserve = reserve
    self.path = path
    self.executor = executor
    queue = Confined(Queue(), to: executor)
    database = try reserve.writeDatabase { () throws(MetaError) in try Self.open(path) }
  }

  static func open(_ path: String) throws(MetaError) -> SQLiteDatabase {
    let database = try SQLiteDatabase(path: path)
    try database.run(
      """
      CREATE TABLE IF NOT EXISTS entries (
        bucket TEXT, key TEXT, value BLOB, revision INTEGER,
        PRIMARY KEY (bucket, key)) WITHOUT ROWID;
      CREATE TABLE IF NOT EXISTS counter (
        id INTEGER PRIMARY KEY CHECK (id = 1), revision INTEGER);
      INSERT OR IGNORE INTO counter VALUES (1, 0);
      """)
    return database
  }

  private func transaction(usesReserve: Bool, _ body: () throws(MetaError) -> Void)
    throws(MetaError)
  {
    try (usesReserve ? reserve : nil).writeDatabase { () throws(MetaError) in
      try database.transaction(body)
    }
    guard let reserve else { return }
    reserve.refill()
    // Space that the reserve releases can be taken by a program that is still writing. Space in the log cannot.
    if !queue.value.isLogPreallocated {
      queue.value.isLogPreallocated = SQLiteDatabase.preallocateLog(of: path)
    }
  }

  /// Uses its own connection, so any thread may call it.
  package func list(_ bucket: String) throws(MetaError) -> [MetaRecord] {
    try Self.list(bucket, at: path)
  }

  /// Reads the database at `path` without modifying it.
  package static func list(_ bucket: String, at path: String) throws(MetaError) -> [MetaRecord] {
    let reader = try SQLiteDatabase(path: path, readOnly: true)
    defer { reader.close() }
    let rows = try reader.prepare(
      "SELECT key, value, revision FROM entries WHERE bucket = ? ORDER BY key")
    try rows.bind(.text(bucket))
    var records: [MetaRecord] = []
    while try rows.step() {
      records.append(
        MetaRecord(key: rows.text(0), value: rows.bytes(1), revision: Revision(rows.unsigned(2))))
    }
    return records
  }

  package func get(
    _ bucket: String, _ key: String, on executor: any Executor,
    reply: @escaping @Sendable (Result<MetaRecord?, MetaError>) -> Void
  ) {
    self.executor.execute { [self] in
      let result: Result<MetaRecord?, MetaError>
      do throws(MetaError) {
        guard !queue.value.isClosed else { throw .failed("the store is closed") }
        var record: MetaRecord?
        try transaction(usesReserve: true) { () throws(MetaError) in
          // A commit whose sync failed could still take effect after a crash. This write overwrites it in SQLite's log.
          let table = try entryTable()
          try table.setLastRevision(Revision(table.lastRevision().rawValue + 1))
          record = try table.find(bucket, key)
        }
        result = .success(record)
      } catch {
        result = .failure(error)
      }
      executor.execute { reply(result) }
    }
  }

  package func put(
    _ bucket: String, _ key: String, _ value: [UInt8], if condition: MetaCondition,
    on executor: any Executor, reply: @escaping @Sendable (Result<Revision, MetaError>) -> Void
  ) {
    submit(
      Request(bucket: bucket, key: key, change: .put(value), condition: condition) { result in
        executor.execute { reply(result) }
      })
  }

  package func delete(
    _ bucket: String, _ key: String, if condition: MetaCondition, on executor: any Executor,
    reply: @escaping @Sendable (Result<Void, MetaError>) -> Void
  ) {
    submit(
      Request(bucket: bucket, key: key, change: .delete, condition: condition) { result in
        executor.execute { reply(result.map { _ in }) }
      })
  }

  package func close(reply: @escaping @Sendable () -> Void) {
    executor.execute { [self] in
      queue.value.isPaused = false
      commitQueued()
      queue.value.isClosed = true
      queue.value.table = nil
      database.close()
      reply()
    }
  }

  /// Queues changes without committing them until `resumeChanges` is called. `reply` runs on the store's executor.
  package func pauseChanges(then reply: @escaping @Sendable () -> Void) {
    executor.execute { [self] in
      queue.value.isPaused = true
      reply()
    }
  }

  package func resumeChanges() {
    executor.execute { [self] in
      queue.value.isPaused = false
      commitQueued()
    }
  }

  private func submit(_ request: Request) {
    executor.execute { [self] in
      let queue = queue.value
      guard !queue.isClosed else { return request.finish(.failure(.failed("the store is closed"))) }
      queue.requests.append(request)
      // Requests that are already queued on the executor run first, and so join this transaction.
      if queue.requests.count == 1 { executor.execute { self.commitQueued() } }
    }
  }

  private func commitQueued() {
    guard !queue.value.isPaused else { return }
    let requests = queue.value.requests
    queue.value.requests = []
    guard !requests.isEmpty else { return }
    var results: [Result<Revision, MetaError>] = []
    do {
      // Creating entries must not use up the reserve that deleting them needs.
      let usesReserve = requests.contains { $0.condition != .absent }
      try transaction(usesReserve: usesReserve) { () throws(MetaError) in
        results = []
        let table = try entryTable()
        let before = try table.lastRevision()
        var last = before
        for request in requests { results.append(try apply(request, to: table, last: &last)) }
        if last != before { try table.setLastRevision(last) }
      }
    } catch {
      results = requests.map { _ in .failure(error) }
    }
    for (request, result) in zip(requests, results) { request.finish(result) }
  }

  /// A failed condition is returned as a result. Any other error is thrown and aborts the whole transaction.
  private func apply(_ request: Request, to table: SQLiteEntryTable, last: inout Revision)
    throws(MetaError) -> Result<Revision, MetaError>
  {
    let current = try table.find(request.bucket, request.key)?.revision
    let holds =
      switch request.condition {
      case .absent: current == nil
      case .at(let revision): current == revision
      case .always: true
      }
    guard holds else { return .failure(.conflict(current)) }
    switch request.change {
    case .put(let value):
      last = Revision(last.rawValue + 1)
      try table.put(request.bucket, request.key, value, at: last)
      return .success(last)
    case .delete:
      try table.delete(request.bucket, request.key)
      return .success(current ?? Revision(0))
    }
  }

  private func entryTable() throws(MetaError) -> SQLiteEntryTable {
    if let table = queue.value.table { return table }
    let table = try SQLiteEntryTable(database)
    queue.value.table = table
    return table
  }
}
