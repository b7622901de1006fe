// The virtual table from which the output statement of an `AggregatePlan` reads the slots of groups.
import CSQLite
import Wire

/// The moves return whether there is a row.
protocol SlotRows: AnyObject {
  func moveToFirst() throws(SQLError) -> Bool
  func moveToNext() throws(SQLError) -> Bool
  /// - Parameter isExtra: Whether to give the slot's second column. See `AggregatePlan.merged`.
  func setResult(of context: OpaquePointer?, slot: Int, isExtra: Bool)
}

/// A statement may open only one cursor on it.
final class SlotTable {
  private unowned let rows: any SlotRows
  private let connection: SQLConnection
  private let definition: String
  private var hasRow = false

  init(_ plan: AggregatePlan, rows: any SlotRows, on connection: SQLConnection) throws(SQLError) {
    self.rows = rows
    self.connection = connection
    let columns = plan.slots.indices.map {
      "\(AggregatePlan.columnName(ofSlot: $0)) \(plan.slots[$0].type ?? "BLOB"), "
        + "\(AggregatePlan.extraColumnName(ofSlot: $0)) BLOB"
    }
    definition = "CREATE TABLE x(\(columns.joined(separator: ", ")))"
    connection.readableTables.insert(AggregatePlan.groupTable)
    let status = sqlite3_create_module(
      connection.handle, AggregatePlan.groupTable, Self.module.pointer,
      Unmanaged.passUnretained(self).toOpaque())
    guard status == SQLITE_OK else { throw connection.takeError(status: status) }
  }

  private func move(isFirst: Bool) -> Int32 {
    do throws(SQLError) {
      hasRow = isFirst ? try rows.moveToFirst() : try rows.moveToNext()
      return SQLITE_OK
    } catch {
      return connection.fail(error)
    }
  }

  private static func of(_ cursor: UnsafeMutablePointer<sqlite3_vtab_cursor>?) -> SlotTable {
    Unmanaged.fromOpaque(VirtualTable.owner(of: cursor?.pointee.pVtab)).takeUnretainedValue()
  }

  private static let module = VirtualTable.Module { module in
    module.xConnect = { _, owner, _, _, result, _ in
      let table = Unmanaged<SlotTable>.fromOpaque(owner.unsafelyUnwrapped).takeUnretainedValue()
      let status = table.connection.declareVirtualTable(table.definition)
      if status == SQLITE_OK { result?.pointee = VirtualTable.allocate(owner: owner) }
      return status
    }
    module.xBestIndex = { _, info in
      info?.pointee.estimatedCost = 1
      return SQLITE_OK
    }
    module.xOpen = { _, result in
      result?.pointee = VirtualTable.allocate(cursor: sqlite3_vtab_cursor())
      return SQLITE_OK
    }
    module.xClose = { cursor in
      cursor?.deallocate()
      return SQLITE_OK
    }
    module.xFilter = { cursor, _, _, _, _ in SlotTable.of(cursor).move(isFirst: true) }
    module.xNext = { SlotTable.of($0).move(isFirst: false) }
    module.xEof = { SlotTable.of($0).hasRow ? 0 : 1 }
    module.xColumn = { cursor, context, column in
      SlotTable.of(cursor).rows.setResult(
        of: context, slot: Int(column) / 2, isExtra: column % 2 == 1)
      return SQLITE_OK
    }
  }
}
