// The records of one input in the state file, as a table that a statement can scan and join.
import CSQLite
import NIOCore
import Wire

/// The owner chooses each record's key, which determines the order of scans. The first scan that compares columns for
/// equality creates an index on their hash, with a copy of each record so that a lookup searches one tree. SQLite
/// maintains the index from then on, also during a replay.
///
/// An equality of expressions is answered from a temporary `IndexedCopy`, which lasts until the records change.
final class RecordStore: TableSource {
  /// A copy costs about as much as this many scans.
  private static let scansBeforeCopy = 4
  /// An index that returns this many rows for each lookup is as good as a copy.
  private static let rowsPerLookupMax = 8

  let acceptsConstraints = true
  let format: StateRecord
  /// Whether a scan had no equality that an index could answer.
  private(set) var hasScannedAll = false

  /// The number of rows that such scans have supplied.
  var fullyScannedRows: Int {
    scans.values.reduce(0) {
      $0 + ($1.equalities.isEmpty && $1.expressions.isEmpty ? $1.rowCount : 0)
    }
  }

  /// Whether each record is stored under its own `_key`, which then needs no index.
  var isKeyed = false
  /// Whether to index expressions in the file, because the records change too often for a copy.
  var indexesExpressions = false

  private let state: StateFile
  private var keyScans: [ObjectIdentifier: Scan] = [:]
  private let prefix: [UInt8]
  private let columns: TableColumns
  /// The full keys between which scans see records.
  private var visibleStart = ByteBuffer()
  private var visibleEnd = ByteBuffer()
  /// Includes the visible keys. A copy covers these keys, so that it can serve several visible ranges.
  private var span: (start: ByteBuffer, end: ByteBuffer)?
  private var scans: [ObjectIdentifier: Scan] = [:]
  /// For each plan with join keys, its scans since the last change, the scan's `rowCount` before them, and its copy.
  private var copies: [ObjectIdentifier: (scans: Int, firstRow: Int, copy: IndexedCopy?)] = [:]
  /// Reads the records for a copy.
  private var copyScan: Scan?
  /// The number of records in the last copy, or a guess.
  private var copiedRows = 250
  private let owner: SQLConnection
  private var fullKey = ByteBuffer()
  private var value = ByteBuffer()

  /// - Parameter input: The index of the input, which separates its keys from those of other stores.
  init(input: Int, of statement: CompiledStatement, in state: StateFile) {
    self.state = state
    prefix = [Keyspace.records.byte(in: state.bank), UInt8(input)]
    format = StateRecord(for: statement)
    columns = statement.columns
    owner = statement.connection
    show(from: .empty, to: nil)
  }

  var keyspace: KeyRange { KeyRange(prefix: ByteBuffer(bytes: prefix)) }

  func contains(_ key: RawBytes) throws(SQLError) -> Bool { try state.get(expand(key)) != nil }

  /// Returns a copy that `StateRecord.read` can decode.
  func get(_ key: RawBytes) throws(SQLError) -> ByteBuffer? {
    try state.get(expand(key)).map { ByteBuffer(bytes: $0) }
  }

  func put(_ row: RecordRow, at key: RawBytes, sourceKey: RawBytes? = nil) throws(SQLError) {
    discardCopies()
    value.clear()
    format.write(row, sourceKey: sourceKey, into: &value)
    try state.put(expand(key), value.rawBytes)
  }

  func delete(_ key: RawBytes) throws(SQLError) {
    discardCopies()
    try state.delete(expand(key))
  }

  /// Deletes the records from `start` to before `end`, and returns their number. Nil stands for no upper bound.
  @discardableResult
  func delete(from start: RawBytes, to end: RawBytes?) throws(SQLError) -> Int {
    discardCopies()
    let last = upperBound(end)
    defer { withExtendedLifetime(last) {} }
    return try state.delete(from: expand(start), to: last.rawBytes)
  }

  /// Visits keys and records in order, under the rules of `StateFile.scan`.
  func scan(
    from start: RawBytes, to end: RawBytes?, _ body: (RawBytes, RecordRow) throws(SQLError) -> Bool
  ) throws(SQLError) {
    let last = upperBound(end)
    defer { withExtendedLifetime(last) {} }
    try state.scan(from: expand(start), to: last.rawBytes) { entry throws(SQLError) in
      try body(entry.key.part(from: 2, to: entry.key.count), StateRecord.read(entry.value))
    }
  }

  /// Limits the statement's later scans to the keys from `start` to before `end`.
  func show(from start: RawBytes, to end: RawBytes?) {
    if span == nil { discardCopies() }
    visibleStart.clear()
    visibleStart.writeBytes(expand(start))
    visibleEnd = upperBound(end)
  }

  /// Promises that `show` stays within these keys until the next call.
  func setSpan(from start: RawBytes, to end: RawBytes) {
    discardCopies()
    span = (ByteBuffer(bytes: expand(start)), upperBound(end))
  }

  func open(_ plan: ScanPlan, arguments: [OpaquePointer?]) throws(SQLError) -> any RowSupply {
    if isKeyed, let lookup = try lookUpKey(plan, arguments: arguments) { return lookup }
    let scan = try scan(for: plan)
    if scan.hasJoinKeys, let copy = try copy(replacing: scan, for: plan) {
      if Invariants.isEnabled { checkInvariants() }
      return try copy.lookUp(arguments, within: (visibleStart.rawBytes, visibleEnd.rawBytes))
    }
    try state.connection.start(scan.statement, visibleStart.rawBytes, visibleEnd.rawBytes)
    if !scan.expressions.isEmpty {
      try bindHash(of: scan.expressions, in: arguments, to: scan, at: 4)
    }
    if !scan.equalities.isEmpty {
      try bindHash(of: scan.equalities, in: arguments, to: scan, at: 3)
    } else if scan.expressions.isEmpty, !scan.hasJoinKeys || indexesExpressions {
      hasScannedAll = true
    }
    return scan
  }

  private func checkInvariants() {
    guard let span else { return }
    precondition(
      !visibleStart.precedes(span.start) && !span.end.precedes(visibleEnd),
      "a copy lacks some of the visible records")
  }

  /// Returns nil unless the plan compares `_key` with a value that SQLite does not convert.
  private func lookUpKey(_ plan: ScanPlan, arguments: [OpaquePointer?]) throws(SQLError) -> Scan? {
    guard
      let index = plan.constraints.firstIndex(where: {
        $0.column == TableColumns.Metadata.key.rawValue
      }),
      SQLValue(arguments[index]).number == nil
    else { return nil }
    var scan = keyScans[ObjectIdentifier(plan)]
    if scan == nil {
      scan = Scan(
        try state.connection.prepare(StateFile.selectKey), equalities: [], on: state.connection)
      keyScans[ObjectIdentifier(plan)] = scan
    }
    try state.connection.start(scan?.statement, expand(SQLValue.bytes(of: arguments[index])))
    return scan
  }

  private func bindHash(
    of constraints: [Int], in arguments: [OpaquePointer?], to scan: Scan, at position: Int32
  ) throws(SQLError) {
    var hash = RecordHash()
    for index in constraints {
      let value = SQLValue(arguments[index])
      // NULL equals nothing, and an empty range keeps the scan from visiting every record without the column.
      if case .null = value { try state.connection.start(scan.statement, .empty, .empty) }
      hash.add(value)
    }
    sqlite3_bind_int64(scan.statement, position, hash.value)
  }

  /// Returns nil while scanning is cheaper.
  private func copy(replacing scan: Scan, for plan: ScanPlan) throws(SQLError) -> IndexedCopy? {
    var entry = copies[ObjectIdentifier(plan)] ?? (0, scan.rowCount, nil)
    entry.scans += 1
    let wastedRows = scan.rowCount - entry.firstRow - entry.scans * Self.rowsPerLookupMax
    let isCheaper =
      scan.equalities.isEmpty
      ? entry.scans > Self.scansBeforeCopy && wastedRows > 0
      : wastedRows > Self.scansBeforeCopy * copiedRows
    if entry.copy == nil, isCheaper {
      let records = try scanSpan()
      defer { records.close(at: 0) }
      let database = try HelperDatabase(isInMemory: false, owner: owner)
      entry.copy = try IndexedCopy(of: records, plan: plan, in: database, owner: owner) {
        records.key
      }
      copiedRows = records.rowCount
    }
    copies[ObjectIdentifier(plan)] = entry
    return entry.copy
  }

  private func scanSpan() throws(SQLError) -> Scan {
    let scan: Scan
    if let copyScan {
      scan = copyScan
    } else {
      scan = Scan(
        try state.connection.prepare(StateFile.selectRange), equalities: [], on: state.connection)
      copyScan = scan
    }
    scan.rowCount = 0
    try state.connection.start(
      scan.statement, (span?.start ?? visibleStart).rawBytes, (span?.end ?? visibleEnd).rawBytes)
    return scan
  }

  private func discardCopies() { if !copies.isEmpty { copies = [:] } }

  private func scan(for plan: ScanPlan) throws(SQLError) -> Scan {
    if let scan = scans[ObjectIdentifier(plan)] { return scan }
    let equalities = plan.constraints.indices.filter {
      plan.constraints[$0].comparison == .equal && plan.constraints[$0].key == nil
    }
    var hashes: [(call: String, position: Int)] = []
    if !equalities.isEmpty {
      let names = equalities.map { literalName(ofColumn: plan.constraints[$0].column, in: plan) }
      hashes.append(("\(RecordHash.functionName)(v, \(names.joined(separator: ", ")))", 3))
    }
    var expressions: [Int] = []
    for (index, constraint) in plan.constraints.enumerated()
    where indexesExpressions && expressions.isEmpty {
      guard let call = constraint.key.flatMap({ ExpressionHash.call(for: $0, owner: owner) }) else {
        continue
      }
      hashes.append((call, 4))
      expressions = [index]
    }
    var sql = StateFile.selectRange
    if !hashes.isEmpty {
      let hash = hashes.map(\.call).joined(separator: ", ")
      let matches = hashes.map { "\($0.call) = ?\($0.position)" }.joined(separator: " AND ")
      let (bank, input) = (prefix[0] - Keyspace.records.rawValue, prefix[1])
      let index = "\(input < 32 ? "\(bank + input)" : "\(bank).\(input)") \(hash)".sqlQuoted
      // The unary plus keeps SQLite from using this condition for the search, instead of the visible range.
      let isOwn =
        "+k >= x'\(prefix.hexText)' AND +k < x'\(upperBound(nil).readableBytesView.hexText)'"
      try state.connection.execute(
        "CREATE INDEX IF NOT EXISTS \(index) ON state(\(hash), k, v) WHERE \(isOwn)")
      sql =
        "SELECT k, v FROM state INDEXED BY \(index) "
        + "WHERE k >= ?1 AND k < ?2 AND \(matches) AND \(isOwn) ORDER BY k"
    }
    let scan = Scan(try state.connection.prepare(sql), equalities: equalities, on: state.connection)
    scan.expressions = expressions
    scan.hasJoinKeys = expressions.isEmpty && plan.constraints.contains { $0.key != nil }
    scans[ObjectIdentifier(plan)] = scan
    return scan
  }

  private func literalName(ofColumn column: Int, in plan: ScanPlan) -> String {
    let name =
      TableColumns.Metadata(rawValue: column)?.name
      ?? columns.fields[column - TableColumns.firstField].name
    let mayBeLong = plan.scanner.pointee.slots.contains {
      $0.longNumbers == .decimal && $0.name.string == name
    }
    return "x'\(((mayBeLong ? [RecordHash.longMarker] : []) + name.utf8).hexText)'"
  }

  /// Returns the key with the store's prefix. It is valid until the next call.
  private func expand(_ key: RawBytes) -> RawBytes {
    fullKey.clear()
    fullKey.writeBytes(prefix)
    fullKey.writeBytes(key)
    return fullKey.rawBytes
  }

  private func upperBound(_ key: RawBytes?) -> ByteBuffer {
    key.map { ByteBuffer(bytes: expand($0)) } ?? ByteBuffer(bytes: [prefix[0], prefix[1] + 1])
  }

  private final class Scan: RowSupply {
    let statement: OpaquePointer?
    /// The positions of the plan's equality constraints.
    let equalities: [Int]
    /// The position of the constraint on an indexed expression, if any.
    var expressions: [Int] = []
    var hasJoinKeys = false
    /// The number of rows that all passes have supplied.
    var rowCount = 0
    /// The full key of the current row.
    private(set) var key = RawBytes.empty
    private let connection: StateConnection
    private let row = UnsafeMutablePointer<RecordRow>.allocate(capacity: 1)

    init(_ statement: OpaquePointer?, equalities: [Int], on connection: StateConnection) {
      self.statement = statement
      self.equalities = equalities
      self.connection = connection
    }

    deinit { row.deallocate() }

    func nextRows() throws(SQLError) -> UnsafeBufferPointer<RecordRow> {
      guard try connection.step(statement) else { return UnsafeBufferPointer(start: nil, count: 0) }
      let entry = try connection.entry(of: statement)
      key = entry.key
      rowCount += 1
      row.initialize(to: StateRecord.read(entry.value))
      return UnsafeBufferPointer(start: row, count: 1)
    }

    func close(at index: Int) { sqlite3_reset(statement) }
  }
}

extension Sequence<UInt8> {
  var hexText: String { map { ($0 < 16 ? "0" : "") + String($0, radix: 16) }.joined() }
}
