// A temporary copy of the records of one scan, indexed on the columns that its plan compares.
import CSQLite
import NIOCore
import Wire

/// A lookup returns a superset of the matching rows, which SQLite then checks.
///
/// SQLite does not say whether a comparison converts text such as '5' to a number, which it does if the other operand
/// is a `CAST` or a numeric metadata column. The index therefore stores converted values. Equal values stay equal, but
/// their order can change, so a range is used only if neither side has such text.
///
/// A record can have several rows of join keys. The indexed columns are then in a second table.
final class IndexedCopy: RowSupply {
  private let database: HelperDatabase
  private let table: String
  private let constraints: [ScanPlan.Constraint]
  /// The indexed columns: those compared for equality, and then at most one that is compared with a range.
  private let columns: [Int]
  /// The column whose text is stored as the keys of `TimeOrder`.
  private let timeColumn: Int?
  private let keyReader: JoinKeyReader?
  /// The columns of `keyReader`'s rows.
  private let keyColumns: [Int]
  /// Whether an expression failed for a record, so that only the statement itself can say what happens to it.
  private var hasFailedKey = false
  /// The indexed columns that contain text that looks like a number.
  private var columnsWithNumericText: Set<Int> = []
  /// The lookup for each set of constraints, which has one bit for each.
  private var lookups: [Int: OpaquePointer] = [:]
  private var lookup: OpaquePointer?
  private let row = UnsafeMutablePointer<RecordRow>.allocate(capacity: 1)

  /// The number of columns before the indexed ones.
  private static let storedColumns = 8

  private var indexedTable: String { keyReader == nil ? table : table + "_keys" }

  /// - Parameter position: Returns the position of the row that `records` has just supplied, if lookups have ranges.
  init(
    of records: any RowSupply, plan: ScanPlan, in database: HelperDatabase, owner: SQLConnection,
    position: (() -> RawBytes)? = nil
  )
    throws(SQLError)
  {
    self.database = database
    table = database.newTableName()
    constraints = plan.constraints
    let keys = constraints.compactMap(\.key)
    keyReader = keys.isEmpty ? nil : try? JoinKeyReader(keys, owner: owner)
    keyColumns = keyReader == nil ? [] : constraints.filter { $0.key != nil }.map(\.column)
    let ranges = constraints.filter { $0.comparison == .atLeast || $0.comparison == .atMost }
    let equalities = constraints.filter { $0.comparison == .equal && $0.key == nil }
    let equal = Set(keyColumns + equalities.map(\.column)).ordered()
    let range = ranges.first { !$0.isLiteral && !equal.contains($0.column) }
    columns = equal + (range.map { [$0.column] } ?? [])
    timeColumn = range?.ordersTimes == true ? range?.column : nil

    let stored = "CREATE TABLE \(table)(value, key, headers, at, time, shard, json, position"
    let indexed = columns.map { ", \(Self.name(of: $0)) NUMERIC" }.joined()
    try database.execute(
      stored + (keyReader == nil ? "" : "); CREATE TABLE \(indexedTable)(record, position")
        + indexed + ")")
    try fill(from: records, plan: plan, position: position)
    keyReader?.finish()
    guard !columns.isEmpty else { return }
    let names =
      columns.map(Self.name).joined(separator: ", ") + (position == nil ? "" : ", position")
    try database.execute("CREATE INDEX \(table)_index ON \(indexedTable)(\(names))")
  }

  deinit { row.deallocate() }

  /// Frees the copy's space for reuse.
  func drop() throws(SQLError) {
    try database.execute("DELETE FROM \(table); DELETE FROM \(indexedTable)")
  }

  /// Starts a pass. The previous pass must have been closed.
  /// - Parameter positions: The first position and the one after the last. Pass it in all lookups or in none.
  func lookUp(_ arguments: [OpaquePointer?], within positions: (RawBytes, RawBytes)? = nil)
    throws(SQLError) -> any RowSupply
  {
    var used = 0
    for (index, constraint) in constraints.enumerated()
    where constraint.comparison != .list && columns.contains(constraint.column) && !hasFailedKey
      && constraint.ordersTimes == (constraint.column == timeColumn)
    {
      let isOrderKept =
        !columnsWithNumericText.contains(constraint.column)
        && !Self.isNumericText(SQLValue(arguments[index]))
      if constraint.comparison == .equal || isOrderKept { used |= 1 << index }
    }
    if lookups[used] == nil {
      var conditions = constraints.enumerated().filter { used >> $0.offset & 1 != 0 }.map {
        " AND \(Self.name(of: $1.column)) \($1.comparison.rawValue) ?\($0 + 1)"
      }.joined()
      if positions != nil {
        conditions +=
          " AND position >= ?\(constraints.count + 1) AND position < ?\(constraints.count + 2)"
      }
      if keyReader != nil, used != 0 {
        conditions = " AND rowid IN (SELECT record FROM \(indexedTable) WHERE 1\(conditions))"
      }
      lookups[used] = try database.statement(
        "SELECT value, key, headers, at, time, shard, json FROM \(table) WHERE 1" + conditions)
    }
    lookup = lookups[used]
    sqlite3_reset(lookup)
    for index in constraints.indices where used >> index & 1 != 0 {
      try database.check(
        bind(SQLValue(arguments[index]), of: constraints[index].column, to: lookup, at: index + 1))
    }
    if let (start, end) = positions {
      try database.check(SQLValue.blob(start).bind(to: lookup, at: constraints.count + 1))
      try database.check(SQLValue.blob(end).bind(to: lookup, at: constraints.count + 2))
    }
    return self
  }

  func nextRows() throws(SQLError) -> UnsafeBufferPointer<RecordRow> {
    guard try database.step(lookup) else { return UnsafeBufferPointer(start: nil, count: 0) }
    func bytes(_ column: Int32) -> RawBytes {
      SQLValue.bytes(of: sqlite3_column_value(lookup, column))
    }
    row.initialize(
      to: RecordRow(
        value: bytes(0), key: sqlite3_column_type(lookup, 1) == SQLITE_NULL ? nil : bytes(1),
        headers: bytes(2), offset: sqlite3_column_int64(lookup, 3),
        timeMilliseconds: sqlite3_column_int64(lookup, 4), shard: sqlite3_column_int(lookup, 5),
        form: RecordRow.Form(rawValue: UInt8(sqlite3_column_int(lookup, 6))) ?? .opaque))
    return UnsafeBufferPointer(start: row, count: 1)
  }

  func close(at index: Int) { sqlite3_reset(lookup) }

  private func fill(from records: any RowSupply, plan: ScanPlan, position: (() -> RawBytes)?)
    throws(SQLError)
  {
    func insertion(into table: String, count: Int) throws(SQLError) -> OpaquePointer? {
      let places = Array(repeating: "?", count: count).joined(separator: ", ")
      return try database.statement("INSERT INTO \(table) VALUES (\(places))")
    }
    let insert = try insertion(
      into: table, count: Self.storedColumns + (keyReader == nil ? columns.count : 0))
    let insertKeys =
      keyReader == nil ? nil : try insertion(into: indexedTable, count: 2 + columns.count)
    var rowID: Int64 = 0
    var reduced = ByteBuffer()
    while case let rows = try records.nextRows(), !rows.isEmpty {
      for row in rows {
        plan.scanner.pointee.scan(row)
        var status = SQLITE_OK
        func bind(_ value: SQLValue, _ position: Int) {
          status = max(status, value.bind(to: insert, at: position))
        }
        if plan.usesWholeValue {
          bind(.blob(row.value), 1)
        } else {
          Self.writeFields(of: plan.scanner.pointee, into: &reduced)
          reduced.withUnsafeReadableBytes { bind(.blob($0), 1) }
        }
        bind(row.key.map(SQLValue.blob) ?? .null, 2)
        bind(.blob(row.headers), 3)
        bind(.integer(row.offset), 4)
        bind(.integer(row.timeMilliseconds), 5)
        bind(.integer(Int64(row.shard)), 6)
        bind(
          .integer(Int64(plan.usesWholeValue ? row.form.rawValue : RecordRow.Form.json.rawValue)), 7
        )
        if let position = position?() {
          bind(.blob(position), 8)
          if let insertKeys {
            try database.check(SQLValue.blob(position).bind(to: insertKeys, at: 2))
          }
        }
        try database.check(status)
        if keyReader == nil {
          try bindIndexed(of: row, plan, keys: nil, to: insert, after: Self.storedColumns)
        }
        _ = try database.step(insert)
        sqlite3_reset(insert)
        rowID += 1
        do throws(SQLError) {
          try keyReader?.read(row) { keys throws(SQLError) in
            sqlite3_bind_int64(insertKeys, 1, rowID)
            try bindIndexed(of: row, plan, keys: keys, to: insertKeys, after: 2)
            _ = try database.step(insertKeys)
            sqlite3_reset(insertKeys)
          }
        } catch {
          guard error.isCausedByRecord else { throw error }
          hasFailedKey = true
        }
      }
    }
  }

  /// - Parameter keys: The statement of `keyReader`.
  private func bindIndexed(
    of row: RecordRow, _ plan: ScanPlan, keys: OpaquePointer?, to insert: OpaquePointer?,
    after start: Int
  ) throws(SQLError) {
    var status = SQLITE_OK
    for (index, column) in columns.enumerated() {
      func add(_ value: SQLValue) {
        if Self.isNumericText(value) { columnsWithNumericText.insert(column) }
        status = max(status, bind(value, of: column, to: insert, at: start + 1 + index))
      }
      if let key = keyColumns.firstIndex(of: column) {
        add(SQLValue(sqlite3_column_value(keys, Int32(key))))
      } else {
        Self.withValue(of: column, in: row, plan: plan, add)
      }
    }
    try database.check(status)
  }

  /// Returns SQLite's result code.
  private func bind(
    _ value: SQLValue, of column: Int, to statement: OpaquePointer?, at position: Int
  ) -> Int32 {
    guard column == timeColumn, case .text(let text) = value else {
      return value.bind(to: statement, at: position)
    }
    return TimeOrder.withKey(text) { SQLValue.text($0).bind(to: statement, at: position) }
  }

  private static func name(of column: Int) -> String { column < 0 ? "k\(-column)" : "c\(column)" }

  /// Writes an object with only the scanned fields, which keeps the copy small.
  private static func writeFields(of scanner: FieldScanner, into buffer: inout ByteBuffer) {
    buffer.clear()
    buffer.writeASCII("{")
    for slot in scanner.slots where !slot.value.isEmpty {
      if buffer.readableBytes > 1 { buffer.writeASCII(",") }
      JSONText.writeEscapedString(slot.name, into: &buffer)
      buffer.writeASCII(":")
      buffer.writeBytes(slot.value)
    }
    buffer.writeASCII("}")
  }

  private static func withValue(
    of column: Int, in row: RecordRow, plan: ScanPlan, _ body: (SQLValue) -> Void
  ) {
    switch TableColumns.Metadata(rawValue: column) {
    case .key: body(row.key.map(SQLValue.text) ?? .null)
    case .time: body(.integer(row.timeMilliseconds))
    case .shard: body(.integer(Int64(row.shard)))
    case .offset: body(.integer(row.offset))
    default:
      let slot = plan.scanner.pointee.slots[plan.slotOfField[column - TableColumns.firstField]]
      // A decimal must find an equal number that the statement then rejects, instead of missing it.
      let isRejected =
        slot.value.count > JSONNumber.shortBytesMax
        && plan.constraints.contains { $0.column == column && $0.comparison == .equal }
        && SQLValue.decoding(json: slot.value) {
          slot.longNumbers.read($0, from: slot.value) == nil
        }
      SQLValue.decoding(
        json: slot.value, mayBeLong: slot.longNumbers == .decimal || isRejected, body)
    }
  }

  /// Whether SQLite might convert the value to a number. It is false for dates such as '2026-01-31'.
  private static func isNumericText(_ value: SQLValue) -> Bool {
    guard case .text(let bytes) = value else { return false }
    var isAfterDigit = false
    for byte in bytes {
      switch Unicode.Scalar(byte) {
      case "-" where isAfterDigit: return false
      case "0"..."9", "-", "+", ".", "e", "E", "\0"..." ": isAfterDigit = byte &- 0x30 <= 9
      default: return false
      }
    }
    return true
  }
}
