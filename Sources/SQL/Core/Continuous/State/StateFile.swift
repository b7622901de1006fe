// The state of one query or view: an ordered key-value table in a SQLite file, and the log of its changes.
import CSQLite
import Glibc
import NIOCore
import Wire

/// The file is a cache of the journal. Invariants:
///
/// - Every write to the table happens between `begin` and `commit`, and is either replayed or in `changes`.
/// - The stored version is that of the table's contents, because one transaction writes both.
/// - The table `large` has the values of exactly those keys whose value in `state` is NULL.
/// - Each entry is either in the table or, if its keyspace is large, in one of the `MergeTrees`.
/// - Anything else in the file, such as an index, can be derived from the table.
package final class StateFile {
  /// The `user_version` of the file. It becomes `MergeTrees.format` with the first tree. A file with a later one is
  /// replaced.
  private static let format = 2
  /// A replay can touch every page many times, so it gets a larger cache until its commit. Both caches shrink when the
  /// process nears its memory limit.
  private static let stepCache = "PRAGMA cache_size = -32768"
  private static let replayCache = "PRAGMA cache_size = -131072"
  /// In `state`, an entry of this size would occupy an overflow page and leave most of it empty.
  private static let largeEntryBytes = 960..<4000
  private static let columns = "k, coalesce(v, (SELECT v FROM large WHERE large.k = state.k))"
  /// This statement and the next miss the entries of merge trees, so they suit only keyspaces that never move there.
  static let selectKey = "SELECT \(columns) FROM state WHERE k = ?1"
  static let selectRange = "SELECT \(columns) FROM state WHERE k >= ?1 AND k < ?2 ORDER BY k"
  static let selectVersion = "SELECT step, checkpoint FROM version"

  package let path: String
  let connection: StateConnection
  package var isCorrupt: Bool { connection.isCorrupt }
  /// The rows of a view, or the records that a query holds. Operators keep it current, and it is saved with each step.
  var rowCount: Int {
    get { rowCounts[bank == .first ? 0 : 1] }
    set { rowCounts[bank == .first ? 0 : 1] = newValue }
  }
  /// The half of the file that belongs to the statement which is being set up or evaluated.
  package var bank = StateBank.first
  private var rowCounts = [0, 0]
  private var savedRowCounts = [0, 0]
  private var hasLargeEntries: Bool
  private let insertLarge, deleteLarge, deleteLargeRange: OpaquePointer?
  private var changes = StateChanges()
  private let isTemporary: Bool
  private var isReplaying = false
  private let reader: StateReader
  private var trees: MergeTrees { reader.trees }
  private let insert, insertNew, deleteKey, deleteRange: OpaquePointer?
  private let selectVersion, updateVersion, pageCount: OpaquePointer?

  /// Opens the file, and replaces it if it is corrupt or has another format.
  package static func open(
    path: String, isTemporary: Bool, tuning: MergeTreeTuning = .forThisProcess
  )
    throws(SQLError) -> StateFile
  {
    do {
      let connection = try StateConnection(path: path)
      do {
        return try StateFile(path: path, connection: connection, isTemporary: isTemporary, tuning)
      } catch {
        guard connection.isCorrupt else { throw error }
      }
    }
    remove(at: path)
    return try StateFile(
      path: path, connection: StateConnection(path: path), isTemporary: isTemporary, tuning)
  }

  package static func remove(at path: String) {
    // A log without its database is ignored, but a database without its log can be inconsistent.
    for suffix in ["", "-wal", "-journal"] { unlink(path + suffix) }
  }

  private init(
    path: String, connection: StateConnection, isTemporary: Bool, _ tuning: MergeTreeTuning
  ) throws(SQLError) {
    self.path = path
    self.connection = connection
    self.isTemporary = isTemporary
    // NORMAL syncs only at checkpoints. A power failure can then lose commits, but cannot mix old and new pages.
    try connection.execute(
      """
      PRAGMA synchronous = OFF; PRAGMA journal_mode = WAL; PRAGMA secure_delete = OFF;
      \(Self.stepCache); PRAGMA temp_store = FILE;
      PRAGMA journal_size_limit = \(64 << 20); PRAGMA cell_size_check = ON;
      PRAGMA synchronous = \(isTemporary ? "OFF" : "NORMAL")
      """)
    let format = try connection.integer(connection.prepare("PRAGMA user_version"))
    let upgrade =
      "CREATE TABLE large(k BLOB UNIQUE, v BLOB); PRAGMA user_version = \(Self.format); COMMIT"
    if format == 0 {
      try connection.execute(
        """
        BEGIN; CREATE TABLE state(k BLOB PRIMARY KEY, v BLOB) WITHOUT ROWID;
        CREATE TABLE version(step, checkpoint); INSERT INTO version VALUES (0, x'');
        \(upgrade)
        """)
    } else if format == 1 {
      try connection.execute("BEGIN; \(upgrade)")
    } else if format != Self.format, format != MergeTrees.format {
      throw connection.markCorrupt()
    }
    hasLargeEntries = try connection.integer(connection.prepare("SELECT 1 FROM large")) == 1
    insertLarge = try connection.prepare(
      "INSERT INTO large VALUES (?1, ?2) ON CONFLICT DO UPDATE SET v = ?2")
    deleteLarge = try connection.prepare("DELETE FROM large WHERE k = ?1")
    deleteLargeRange = try connection.prepare("DELETE FROM large WHERE k >= ?1 AND k < ?2")
    reader = try StateReader(on: connection, tuning)
    insert = try connection.prepare("REPLACE INTO state VALUES (?1, ?2)")
    insertNew = try connection.prepare("INSERT OR IGNORE INTO state VALUES (?1, ?2)")
    deleteKey = try connection.prepare("DELETE FROM state WHERE k = ?1")
    deleteRange = try connection.prepare("DELETE FROM state WHERE k >= ?1 AND k < ?2")
    selectVersion = try connection.prepare(Self.selectVersion)
    updateVersion = try connection.prepare("UPDATE version SET step = ?1, checkpoint = ?2")
    pageCount = try connection.prepare("PRAGMA page_count")
    try trees.load(forWriting: true)
    _ = try version()
    try loadRowCount()
  }

  // MARK: Transactions

  /// Starts a transaction unless one is open.
  package func begin() throws(SQLError) {
    if connection.isCorrupt { throw connection.markCorrupt() }
    if sqlite3_get_autocommit(connection.handle) != 0 { try connection.execute("BEGIN") }
  }

  package func commit(_ version: StateVersion) throws(SQLError) {
    try begin()
    if Invariants.isEnabled { checkInvariants() }
    reader.releaseValue()
    try moveLargeKeyspaces()
    try trees.save()
    try version.withStored { entry throws(SQLError) in
      try connection.start(updateVersion, entry.key, connection.storedValue(of: entry))
    }
    try connection.step(updateVersion)
    // Quotas do not count the log, so it stays in proportion to the state: between 1 and 32 MiB.
    let logPages = min(max(4 * (try connection.integer(pageCount)), 256), 8192)
    sqlite3_wal_autocheckpoint(connection.handle, Int32(logPages))
    try connection.execute("COMMIT")
    if isReplaying { try connection.execute(Self.stepCache) }
    isReplaying = false
  }

  package func version() throws(SQLError) -> StateVersion {
    try StateVersion(selectedBy: selectVersion, on: connection)
  }

  /// Does not count the replaced entries that merge trees still hold, so that a deletion frees space at once.
  package func size() throws(SQLError) -> StateSize {
    StateSize(bytes: try connection.usedBytes() - trees.overheadBytes, rows: rowCount)
  }

  /// Frees the caches.
  package func releaseMemory() {
    sqlite3_db_release_memory(connection.handle)
    for tree in trees.all { tree.releaseMemory() }
  }

  // MARK: Large keyspaces

  /// Declares that the keys of a keyspace are mostly read one at a time, and never with SQL on `connection`.
  /// They then move to a merge tree when they become large. Call it before the first write or replay.
  /// - Parameter keyspace: All keys with a prefix of one to three bytes.
  func allowMergeTree(for keyspace: KeyRange) {
    keyspace.start.withUnsafeReadableBytes(trees.allow)
  }

  private func moveLargeKeyspaces() throws(SQLError) {
    try trees.moveEntries(from: reader) { keys throws(SQLError) in
      defer { withExtendedLifetime(keys) {} }
      try applyToTable(.deleteRange, keys.start.rawBytes, keys.end.rawBytes)
    }
  }

  // MARK: Entries

  /// Returns a value that is valid until the next `get` or write.
  func get(_ key: RawBytes) throws(SQLError) -> RawBytes? { try reader.get(key) }

  /// Visits the entries from `start` to before `end` in order, until `body` returns false. `body` may call `get`, but
  /// must not write or start another scan.
  func scan(
    from start: RawBytes, to end: RawBytes, _ body: (StateEntry) throws(SQLError) -> Bool
  ) throws(SQLError) {
    try reader.scan(from: start, to: end, body)
  }

  func put(_ key: RawBytes, _ value: RawBytes) throws(SQLError) { try write(.put, key, value) }

  /// Saves the lookup before a `put`. Returns false and changes nothing if the key exists or the entry is large.
  func putIfNew(_ key: RawBytes, _ value: RawBytes) throws(SQLError) -> Bool {
    if let tree = trees.tree(covering: key) {
      guard try tree.write(key, value, onlyIfNew: true) else { return false }
      if !isTemporary { changes.add(.put, key, value) }
      return true
    }
    let stored = connection.storedValue(of: StateEntry(key: key, value: value))
    guard !Self.largeEntryBytes.contains(key.count + stored.count) else { return false }
    try connection.start(insertNew, key, stored)
    reader.releaseValue()
    try connection.step(insertNew)
    guard sqlite3_changes(connection.handle) == 1 else { return false }
    trees.notePutInTable(key, value)
    if !isTemporary { changes.add(.put, key, value) }
    return true
  }

  func delete(_ key: RawBytes) throws(SQLError) { try write(.delete, key, .empty) }

  /// Deletes the entries from `start` to before `end`, and returns their number.
  @discardableResult
  func delete(from start: RawBytes, to end: RawBytes) throws(SQLError) -> Int {
    if !isTemporary { changes.add(.deleteRange, start, end) }
    return try applyDeletion(from: start, to: end)
  }

  /// Deletes everything in one half of the file.
  func clear(_ bank: StateBank) throws(SQLError) {
    try delete(bank.keys)
    let index = bank == .first ? 0 : 1
    (rowCounts[index], savedRowCounts[index]) = (0, 0)
  }

  // MARK: The journal

  /// Ends a step, and returns its changes.
  package func takeChanges() throws(SQLError) -> [ByteBuffer] {
    for index in rowCounts.indices where rowCounts[index] != savedRowCounts[index] {
      try put(Self.rowCountKeys[index], number: Int64(rowCounts[index]))
    }
    savedRowCounts = rowCounts
    let blocks = changes.take()
    if Invariants.isEnabled { checkInvariants() }
    return blocks
  }

  /// These hold from the end of a step until its commit.
  private func checkInvariants() {
    precondition(isInTransaction, "the step's writes are not in a transaction")
    precondition(changes.byteCount == 0, "the file would be ahead of the journal")
    precondition(rowCounts == savedRowCounts, "the row counts are not stored")
    precondition(rowCounts.allSatisfy { $0 >= 0 }, "more rows were removed than added")
  }

  package func replay(_ blocks: [ByteBuffer]) throws(SQLError) {
    try begin()
    if !isReplaying { try connection.execute(Self.replayCache) }
    isReplaying = true
    for block in blocks { try StateChanges.forEach(in: block, apply) }
    try moveLargeKeyspaces()
    try loadRowCount()
  }

  /// Adds the next entries to the changes.
  package func sweep(_ sweep: ContinuousStep.Sweep) throws(SQLError) -> StepResult.SweepProgress {
    let start = sweep.position ?? ByteBuffer()
    defer { withExtendedLifetime(start) {} }
    let before = changes.byteCount
    var progress = StepResult.SweepProgress.finished
    // No keyspace starts with a byte as high as this one.
    try scan(from: start.rawBytes, to: RawBytes(literal: "\u{7f}")) { entry in
      guard changes.byteCount - before < max(sweep.bytesMax, 1) else {
        progress = .continues(at: ByteBuffer(bytes: entry.key))
        return false
      }
      changes.add(.put, entry.key, entry.value)
      return true
    }
    return progress
  }

  private static let rowCountKeys = [StateBank.first, .second].map {
    KeyRange(.rowCount, in: $0).start
  }

  private func loadRowCount() throws(SQLError) {
    defer { reader.releaseValue() }
    for index in rowCounts.indices {
      rowCounts[index] = Int(try number(at: Self.rowCountKeys[index]))
    }
    savedRowCounts = rowCounts
  }

  private func write(_ operation: StateChanges.Operation, _ first: RawBytes, _ second: RawBytes)
    throws(SQLError)
  {
    if !isTemporary { changes.add(operation, first, second) }
    try apply(operation, first, second)
  }

  private func apply(_ operation: StateChanges.Operation, _ first: RawBytes, _ second: RawBytes)
    throws(SQLError)
  {
    if operation == .deleteRange {
      _ = try applyDeletion(from: first, to: second)
    } else if let tree = trees.tree(covering: first) {
      try tree.write(first, operation == .put ? second : nil)
    } else {
      if operation == .put { trees.notePutInTable(first, second) }
      try applyToTable(operation, first, second)
    }
  }

  private func applyDeletion(from start: RawBytes, to end: RawBytes) throws(SQLError) -> Int {
    var count = 0
    for tree in trees.trees(from: start, to: end) { count += try tree.delete(from: start, to: end) }
    try applyToTable(.deleteRange, start, end)
    return count + Int(sqlite3_changes(connection.handle))
  }

  private func applyToTable(
    _ operation: StateChanges.Operation, _ first: RawBytes, _ second: RawBytes
  ) throws(SQLError) {
    let (statement, large): (OpaquePointer?, OpaquePointer?)
    switch operation {
    case .put:
      let value = connection.storedValue(of: StateEntry(key: first, value: second))
      // The indexes on records need their values in `state`.
      if Self.largeEntryBytes.contains(first.count + value.count), first.count < value.count / 4,
        first.first.map({ $0 % StateBank.second.rawValue }) != Keyspace.records.rawValue
      {
        (statement, large, hasLargeEntries) = (insert, insertLarge, true)
        try connection.start(large, first, value)
        try connection.start(statement, first)
        sqlite3_bind_null(statement, 2)
      } else {
        (statement, large) = (insert, deleteLarge)
        try connection.start(statement, first, value)
      }
    case .delete:
      (statement, large) = (deleteKey, deleteLarge)
      try connection.start(statement, first)
    case .deleteRange:
      (statement, large) = (deleteRange, deleteLargeRange)
      try connection.start(statement, first, second)
    }
    if hasLargeEntries, large != insertLarge {
      try connection.start(large, first, operation == .deleteRange ? second : nil)
    }
    reader.releaseValue()
    if hasLargeEntries { try connection.step(large) }
    try connection.step(statement)
  }
}

extension StateVersion {
  /// Runs `StateFile.selectVersion`.
  init(selectedBy statement: OpaquePointer?, on connection: StateConnection) throws(SQLError) {
    defer { sqlite3_reset(statement) }
    guard try connection.step(statement) else { throw connection.markCorrupt() }
    // The number is the zero of a new file.
    guard sqlite3_column_type(statement, 0) != SQLITE_INTEGER else {
      self.init()
      return
    }
    let entry = try connection.entry(of: statement)
    var decoder = StateDecoder(entry.key)
    self.init(step: decoder.signed(), checkpoint: ByteBuffer(bytes: entry.value))
  }

  /// The version is stored like an entry, so that a checksum covers it.
  fileprivate func withStored(_ body: (StateEntry) throws(SQLError) -> Void) throws(SQLError) {
    var number = ByteBuffer()
    number.writeSigned(step)
    defer { withExtendedLifetime((number, checkpoint)) {} }
    try body(StateEntry(key: number.rawBytes, value: checkpoint.rawBytes))
  }
}
