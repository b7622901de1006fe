// One way to read a table that was offered to SQLite's planner: the columns it needs and the conditions it can use.
import CSQLite
import NIOCore
import Wire

final class ScanPlan {
  /// A condition that narrows a scan. SQLite checks it again for each row, so a source may return more rows.
  struct Constraint {
    enum Comparison: String {
      case equal = "="
      case atLeast = ">="
      case atMost = "<="
      /// An `IN` list, which arrives as a whole.
      case list = "IN"
    }

    var column: Int
    var comparison: Comparison
    /// Whether the value is a literal, and so is the same in each pass.
    var isLiteral: Bool

    /// Whether text is compared in `TimeOrder`.
    var ordersTimes = false
    /// Set for an equality with an expression. `column` is then negative, and differs for each key.
    var key: JoinKey?

    var isOnField: Bool { column >= TableColumns.firstField || key != nil }
  }

  let stream: String
  let constraints: [Constraint]
  /// The fields that must equal a literal, which is given as a `GroupKey`, or else the argument of a constraint.
  private var equalFields: [(name: String, literal: ByteBuffer?, argument: Int)] = []
  /// Set if the statement wants only the newest rows.
  private(set) var newest: NewestRows?
  /// The indices of the fields that the statement reads through this plan, in the order of the scanner's slots.
  let fields: [Int]
  /// The names in the scanner's remaining slots. See `TableColumns.hiddenNames`.
  let hiddenNames: [String]
  /// The scanner's slot for each field of the statement, or -1.
  let slotOfField: UnsafeMutableBufferPointer<Int>
  let scanner = UnsafeMutablePointer<FieldScanner>.allocate(capacity: 1)
  /// Whether the statement reads `_value` or `*`.
  let usesWholeValue: Bool
  let usesHeaders: Bool

  /// Chooses the constraints, and reports them and the cost in `info`.
  init(
    stream: String, columns: TableColumns, acceptsConstraints: Bool, hints: [ScanHint],
    info: UnsafeMutablePointer<sqlite3_index_info>
  ) {
    func isUsed(_ column: Int) -> Bool { info.pointee.colUsed >> min(column, 63) & 1 != 0 }
    self.stream = stream
    usesWholeValue = isUsed(TableColumns.star) || isUsed(TableColumns.Metadata.value.rawValue)
    usesHeaders = isUsed(TableColumns.Metadata.headers.rawValue)
    fields = columns.fields.indices.filter { isUsed(TableColumns.firstField + $0) }
    slotOfField = .allocate(capacity: columns.fields.count)
    slotOfField.initialize(repeating: -1)
    for (slot, field) in fields.enumerated() { slotOfField[field] = slot }
    let names = fields.map { columns.fields[$0].name }
    hiddenNames = columns.hiddenNames.filter { !names.contains($0) }
    scanner.initialize(to: FieldScanner(names: names + hiddenNames))

    var constraints: [Constraint] = []
    // A row costs ten times as much as a step in one of SQLite's own tables.
    var rows = 1e5
    for index in 0..<Int(info.pointee.nConstraint) where constraints.count < 16 {
      let offered = info.pointee.aConstraint[index]
      guard acceptsConstraints, offered.usable != 0,
        offered.iColumn < TableColumns.firstField + columns.fields.count
      else { continue }
      let hint = Int(offered.op) - Int(SQLITE_INDEX_CONSTRAINT_FUNCTION)
      var usable = hint < 0 ? Self.constraint(index, of: info) : nil
      switch hints.indices.contains(hint) ? hints[hint] : nil {
      case .key(let key):
        usable = Constraint(column: -1 - hint, comparison: .equal, isLiteral: false, key: key)
      case .newest(let rows): newest = rows
      case nil: break
      }
      if offered.op == SQLITE_INDEX_CONSTRAINT_EQ, offered.iColumn >= TableColumns.firstField,
        case let literal = Self.literalKey(index, of: info), literal != nil || usable != nil
      {
        equalFields.append(
          (
            columns.fields[Int(offered.iColumn) - TableColumns.firstField].name, literal,
            constraints.count
          ))
      }
      guard let constraint = usable else { continue }
      constraints.append(constraint)
      info.pointee.aConstraintUsage[index].argvIndex = Int32(constraints.count)
      let isShard = constraint.column == TableColumns.Metadata.shard.rawValue
      rows /= constraint.comparison == .equal && !isShard ? 10_000 : 4
    }
    self.constraints = constraints
    info.pointee.estimatedRows = Int64(max(rows, 2))
    // Every plan costs more than half of a full scan, because it may have to read or copy the whole stream. SQLite then
    // never answers an OR with several scans, and prefers to stream a table past a small subquery.
    info.pointee.estimatedCost = 1e6 * (0.6 + 0.4 / Double(1 + 2 * constraints.count))
  }

  /// The types that a slot has had. Text counts only if it was read or could have been compared by an index.
  func types(ofSlot slot: Int) -> FieldScanner.Types {
    let (types, hasReadText) = (
      scanner.pointee.slots[slot].types, scanner.pointee.slots[slot].hasReadText
    )
    return hasReadText || !types.contains(.number) || constraints.contains(where: \.isOnField)
      ? types : types.subtracting(.text)
  }

  /// Warnings about the scanned records whose content no field can show.
  var notesAboutRecordsWithoutFields: [String] {
    let hasMet = scanner.pointee.hasMet
    guard hasMet.opaque || hasMet.array else { return [] }
    let subject = "Some records" + (stream == SQLText.filterTable ? "" : " of \(stream)")
    let opaque =
      "\(subject) are not JSON objects, so all their fields are NULL. The column _value has their "
      + "text or bytes."
    let array =
      "\(subject) are JSON arrays, so all their fields are NULL. Append a batch with split=true "
      + "to store each element as a record."
    return (hasMet.opaque ? [opaque] : []) + (hasMet.array ? [array] : [])
  }

  deinit {
    slotOfField.deallocate()
    scanner.pointee.free()
    scanner.deinitialize(count: 1).deallocate()
  }

  /// Adds the equalities by which a view can find a single row.
  func addGroupKeys(to scan: inout TableScan, arguments: [OpaquePointer?]) {
    scan.equalFields = equalFields.map(\.name)
    scan.groupKeys = equalFields.map { $0.literal ?? Self.groupKey(arguments[$0.argument]) }
  }

  private static func groupKey(_ value: OpaquePointer?) -> ByteBuffer {
    var key = ByteBuffer()
    GroupKey.write(single: SQLValue(value), isAlwaysText: false, into: &key)
    return key
  }

  private static func literalKey(_ index: Int, of info: UnsafeMutablePointer<sqlite3_index_info>)
    -> ByteBuffer?
  {
    var value: OpaquePointer?
    guard sqlite3_stricmp(sqlite3_vtab_collation(info, Int32(index)), "BINARY") == 0,
      sqlite3_vtab_in(info, Int32(index), -1) == 0,
      sqlite3_vtab_rhs_value(info, Int32(index), &value) == SQLITE_OK
    else { return nil }
    return groupKey(value)
  }

  private static func constraint(
    _ index: Int, of info: UnsafeMutablePointer<sqlite3_index_info>
  ) -> Constraint? {
    let offered = info.pointee.aConstraint[index]
    let column = Int(offered.iColumn)
    let metadata = TableColumns.Metadata(rawValue: column)
    guard column > TableColumns.star, metadata != .value, metadata != .headers
    else { return nil }
    var comparison: Constraint.Comparison
    switch Int32(offered.op) {
    case SQLITE_INDEX_CONSTRAINT_EQ: comparison = .equal
    case SQLITE_INDEX_CONSTRAINT_GT, SQLITE_INDEX_CONSTRAINT_GE: comparison = .atLeast
    case SQLITE_INDEX_CONSTRAINT_LT, SQLITE_INDEX_CONSTRAINT_LE: comparison = .atMost
    default: return nil
    }
    let collation = sqlite3_vtab_collation(info, Int32(index))
    let ordersTimes =
      comparison != .equal && sqlite3_stricmp(collation, TimeOrder.collationName) == 0
    guard ordersTimes || sqlite3_stricmp(collation, "BINARY") == 0 else { return nil }
    var value: OpaquePointer?
    let isLiteral = sqlite3_vtab_rhs_value(info, Int32(index), &value) == SQLITE_OK
    // No index helps with a field and a constant.
    if metadata == nil, isLiteral { return nil }
    if metadata == .key, comparison != .equal { return nil }
    if sqlite3_vtab_in(info, Int32(index), -1) != 0 {
      // SQLite would otherwise start one pass for each item.
      guard metadata != nil, metadata != .key else { return nil }
      sqlite3_vtab_in(info, Int32(index), 1)
      comparison = .list
    }
    return Constraint(
      column: column, comparison: comparison, isLiteral: isLiteral, ordersTimes: ordersTimes)
  }
}
