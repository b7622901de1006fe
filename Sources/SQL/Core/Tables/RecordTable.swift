// The virtual table that presents a stream's records as rows.
import CSQLite
import Wire

final class RecordTable {
  let stream: String
  let internalName: String
  /// The plans that were offered for the latest compilation. A cursor finds its plan by index.
  private(set) var plans: [ScanPlan] = []
  private var columns = TableColumns()
  private let source: any TableSource
  /// By the name of a field. The default is `rounded`.
  var longNumbers: [String: (LongNumbers, isOrdered: Bool)] = [:] {
    didSet { plans.forEach(markSlots) }
  }
  private unowned let connection: SQLConnection

  init(stream: String, internalName: String, source: any TableSource, connection: SQLConnection) {
    self.stream = stream
    self.internalName = internalName
    self.source = source
    self.connection = connection
  }

  /// Makes the table available with these columns, replacing an earlier declaration. No statement may be using it.
  func declare(_ columns: TableColumns) throws(SQLError) {
    self.columns = columns
    plans = []
    connection.readableTables.insert(internalName.asciiLowercased)
    // A module without xCreate is a table of the same name, so nothing is written to the schema.
    let status = sqlite3_create_module(
      connection.handle, internalName, Self.module.pointer,
      Unmanaged.passUnretained(self).toOpaque())
    guard status == SQLITE_OK else { throw connection.takeError(status: status) }
  }

  private func markSlots(of plan: ScanPlan) {
    let slots = plan.scanner.pointee.slots
    for index in slots.indices where !longNumbers.isEmpty {
      (slots[index].longNumbers, slots[index].isOrdered) =
        longNumbers[slots[index].name.string] ?? (.rounded, false)
    }
  }

  private func rejectLongNumber(in field: Int) -> Int32 {
    guard !connection.isRetracting else { return SQLITE_OK }
    let name = columns.fields[field].name
    connection.checks.longField = (name, stream)
    let message = "The field \(name) has a number with more digits than 64 bits hold. "
    return connection.fail(SQLError(.failed, message + LongNumbers.advice(about: name)))
  }

  private static func of(_ table: UnsafeMutablePointer<sqlite3_vtab>?) -> RecordTable {
    Unmanaged.fromOpaque(VirtualTable.owner(of: table)).takeUnretainedValue()
  }

  private static let module = VirtualTable.Module { module in
    module.xConnect = { _, owner, _, _, result, _ in
      let table = Unmanaged<RecordTable>.fromOpaque(owner.unsafelyUnwrapped).takeUnretainedValue()
      let status = table.connection.declareVirtualTable(table.columns.definition(for: table.stream))
      if status == SQLITE_OK { result?.pointee = VirtualTable.allocate(owner: owner) }
      return status
    }
    module.xBestIndex = { table, info in
      guard let info else { return SQLITE_MISUSE }
      let table = RecordTable.of(table)
      info.pointee.idxNum = Int32(table.plans.count)
      table.plans.append(
        ScanPlan(
          stream: table.stream, columns: table.columns,
          acceptsConstraints: table.source.acceptsConstraints, hints: table.connection.hints,
          info: info))
      table.plans.last.map(table.markSlots)
      if table.source.hasSingleRow {
        (info.pointee.estimatedRows, info.pointee.estimatedCost) = (1, 1)
      } else if table.source.isSmall {
        info.pointee.estimatedRows = max(info.pointee.estimatedRows / 100, 2)
      }
      return SQLITE_OK
    }
    module.xFindFunction = { _, _, name, function, _ in
      guard let index = name.flatMap({ ScanHint.index(inFunctionName: String(cString: $0)) }) else {
        return 0
      }
      function?.pointee = ScanHint.function
      return SQLITE_INDEX_CONSTRAINT_FUNCTION + Int32(index)
    }
    module.xOpen = { _, result in
      result?.pointee = VirtualTable.allocate(cursor: RecordCursor())
      return SQLITE_OK
    }
    module.xClose = { cursor in
      RecordCursor.at(cursor).pointee.endPass()
      RecordCursor.at(cursor).deinitialize(count: 1).deallocate()
      return SQLITE_OK
    }
    module.xFilter = { cursor, planIndex, _, count, arguments in
      let table = RecordTable.of(cursor?.pointee.pVtab)
      let plan = table.plans[Int(planIndex)]
      let cursor = RecordCursor.at(cursor)
      cursor.pointee.endPass()
      do throws(SQLError) {
        let arguments = Array(UnsafeBufferPointer(start: arguments, count: Int(count)))
        cursor.pointee.startPass(plan, supply: try table.source.open(plan, arguments: arguments))
        try cursor.pointee.refill()
        return SQLITE_OK
      } catch {
        return table.connection.fail(error)
      }
    }
    module.xNext = { base in
      let cursor = RecordCursor.at(base)
      if cursor.pointee.advance() { return SQLITE_OK }
      do throws(SQLError) {
        try cursor.pointee.refill()
        return SQLITE_OK
      } catch {
        return RecordTable.of(base?.pointee.pVtab).connection.fail(error)
      }
    }
    module.xEof = { RecordCursor.at($0).pointee.isAtEnd ? 1 : 0 }
    module.xColumn = { cursor, context, column in
      let status = RecordCursor.at(cursor).pointee.setResult(of: context, column: Int(column))
      guard status == SQLITE_MISMATCH else { return status }
      return RecordTable.of(cursor?.pointee.pVtab).rejectLongNumber(
        in: Int(column) - TableColumns.firstField)
    }
  }
}

/// The position of one pass. SQLite calls it for each row and column, so those paths touch no class instance.
private struct RecordCursor {
  /// Must be first, because SQLite addresses the cursor through it.
  private var base = sqlite3_vtab_cursor()
  private var rows = UnsafeBufferPointer<RecordRow>(start: nil, count: 0)
  private var index = 0
  /// Whether the scanner holds the fields of the current row. Rows whose fields are not read are not scanned.
  private var isScanned = false
  private var scanner: UnsafeMutablePointer<FieldScanner>?
  private var slotOfField = UnsafeMutableBufferPointer<Int>(start: nil, count: 0)
  private var supply: (any RowSupply)?

  @inline(always)
  static func at(
    _ cursor: UnsafeMutablePointer<sqlite3_vtab_cursor>?
  ) -> UnsafeMutablePointer<RecordCursor> {
    UnsafeMutableRawPointer(cursor.unsafelyUnwrapped).assumingMemoryBound(to: RecordCursor.self)
  }

  var isAtEnd: Bool { index >= rows.count }

  mutating func startPass(_ plan: ScanPlan, supply: any RowSupply) {
    scanner = plan.scanner
    slotOfField = plan.slotOfField
    self.supply = supply
  }

  mutating func endPass() {
    supply?.close(at: index)
    supply = nil
    (rows, index) = (UnsafeBufferPointer(start: nil, count: 0), 0)
  }

  /// Returns false if the rows are used up.
  @inline(always)
  mutating func advance() -> Bool {
    index &+= 1
    isScanned = false
    return index < rows.count
  }

  mutating func refill() throws(SQLError) {
    (rows, index, isScanned) = (UnsafeBufferPointer(start: nil, count: 0), 0, false)
    if let next = try supply?.nextRows() { rows = next }
  }

  /// Returns `SQLITE_MISMATCH` for a number that `LongNumbers` rejects.
  @inline(always)
  mutating func setResult(of context: OpaquePointer?, column: Int) -> Int32 {
    guard let start = rows.baseAddress, index < rows.count, let scanner else { return SQLITE_OK }
    let row = start + index
    let field = column &- TableColumns.firstField
    guard field >= 0 else {
      Self.setResult(of: context, metadata: column, of: row.pointee)
      return SQLITE_OK
    }
    // The column that ends the star is always NULL.
    guard field < slotOfField.count else { return SQLITE_OK }
    let slot = slotOfField[field]
    guard slot >= 0 else { return SQLITE_INTERNAL }
    if !isScanned {
      scanner.pointee.scan(row.pointee)
      isScanned = true
    }
    let json = scanner.pointee.slots[slot].value
    if json.first ?? .max <= UInt8(ascii: "9"), json[0] != UInt8(ascii: "\"") {
      return Self.setResult(of: context, number: scanner.pointee.slots[slot])
    }
    SQLValue.decoding(json: json) { value in
      if case .text = value { scanner.pointee.slots[slot].hasReadText = true }
      value.setResult(of: context)
    }
    return SQLITE_OK
  }

  @inline(always)
  private static func setResult(of context: OpaquePointer?, number slot: FieldScanner.Slot) -> Int32
  {
    guard slot.longNumbers != .decimal else {
      SQLValue.decoding(json: slot.value, mayBeLong: true) { $0.setResult(of: context) }
      return SQLITE_OK
    }
    let value = JSONNumber.value(of: slot.value)
    if case .json = value, slot.isOrdered { return SQLITE_MISMATCH }
    guard let number = slot.longNumbers.read(value, from: slot.value) else {
      return SQLITE_MISMATCH
    }
    number.setResult(of: context)
    return SQLITE_OK
  }

  private static func setResult(of context: OpaquePointer?, metadata column: Int, of row: RecordRow)
  {
    switch TableColumns.Metadata(rawValue: column) {
    case nil where row.form != .opaque: SQLValue.json(row.document).setResult(of: context)
    case nil, .value: row.withValue { $0.setResult(of: context) }
    case .key: row.key.map(SQLValue.text)?.setResult(of: context)
    case .time: sqlite3_result_int64(context, row.timeMilliseconds)
    case .shard: sqlite3_result_int(context, row.shard)
    case .offset: sqlite3_result_int64(context, row.offset)
    case .headers: SQLValue.json(row.headers).setResult(of: context)
    }
  }
}
