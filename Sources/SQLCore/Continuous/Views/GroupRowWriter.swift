// Computes the row of a group from its accumulators.
import CSQLite
import NIOCore
import Wire

/// The plan's output statement reads the group as a virtual table with one row.
final class GroupRowWriter {
  private let plan: AggregatePlan
  private let columns: [RowEncoder.Column]
  private let connection: SQLConnection
  private var statement: DerivedStatement?
  private var accumulators: [Accumulator] = []

  /// - Parameter inputKinds: The kinds of the input statement's columns.
  init(_ plan: AggregatePlan, of source: ContinuousStatement, inputKinds: [ValueKind])
    throws(SQLError)
  {
    self.plan = plan
    columns = RowEncoder(source.compiled).columns
    connection = source.connection
    guard let sql = plan.outputSQL else { return }
    connection.readableTables.insert(AggregatePlan.groupTable)
    let status = sqlite3_create_module(
      connection.handle, AggregatePlan.groupTable, Self.module.pointer,
      Unmanaged.passUnretained(self).toOpaque())
    guard status == SQLITE_OK else { throw connection.takeError(status: status) }
    let kinds = plan.slots.enumerated().map { index, slot -> (String, ValueKind) in
      let input = inputKinds.dropFirst(slot.inputColumn).first ?? .unknown
      let keepsKind = slot.function.choosesValue || (slot.function == .sum && input == .decimal)
      return (AggregatePlan.columnName(ofSlot: index), keepsKind ? input : .number)
    }
    statement = try source.derive(sql, columnKinds: Dictionary(uniqueKeysWithValues: kinds))
  }

  /// Appends a JSON object, or nothing if `HAVING` excludes the group.
  func write(_ group: [Accumulator], into buffer: inout ByteBuffer) throws(SQLError) {
    accumulators = group
    defer {
      statement?.reset()
      accumulators = []
    }
    guard try statement?.step() ?? true else { return }
    for index in plan.results.indices {
      buffer.writeASCII(index == 0 ? "{" : ",")
      buffer.writeBytes(columns[index].label)
      let loss =
        switch plan.results[index] {
        case .slot(let slot):
          group[slot].withResult(plan.slots[slot].function) {
            Self.write($0, isField: plan.slots[slot].isField, into: &buffer)
          }
        case .computed(let column):
          Self.write(SQLValue(statement?[column]), isField: false, into: &buffer)
        }
      if let loss { connection.notes.insert(loss.note(about: "The column \(columns[index].name)")) }
    }
    buffer.writeASCII("}")
  }

  /// As in an ad-hoc statement, a computed boolean is a number.
  private static func write(_ value: SQLValue, isField: Bool, into buffer: inout ByteBuffer)
    -> JSONLoss?
  {
    guard !isField, case .boolean(let flag) = value else { return value.writeJSON(into: &buffer) }
    return SQLValue.integer(flag ? 1 : 0).writeJSON(into: &buffer)
  }

  private var definition: String {
    let columns = plan.slots.indices.map {
      "\(AggregatePlan.columnName(ofSlot: $0)) \(plan.slots[$0].type ?? "BLOB")"
    }
    return "CREATE TABLE x(\(columns.joined(separator: ", ")))"
  }

  private struct Cursor {
    /// Must be first, because SQLite addresses the cursor through it.
    var base = sqlite3_vtab_cursor()
    var isAtEnd = false

    static func at(_ cursor: UnsafeMutablePointer<sqlite3_vtab_cursor>?) -> UnsafeMutablePointer<
      Cursor
    > {
      UnsafeMutableRawPointer(cursor.unsafelyUnwrapped).assumingMemoryBound(to: Cursor.self)
    }
  }

  private static func at(_ pointer: UnsafeMutableRawPointer) -> GroupRowWriter {
    Unmanaged.fromOpaque(pointer).takeUnretainedValue()
  }

  private static let module = VirtualTable.Module { module in
    module.xConnect = { _, owner, _, _, result, _ in
      let writer = GroupRowWriter.at(owner.unsafelyUnwrapped)
      let status = writer.connection.declareVirtualTable(writer.definition)
      if status == SQLITE_OK { result?.pointee = VirtualTable.allocate(owner: owner) }
      return status
    }
    module.xBestIndex = { _, info in
      info?.pointee.estimatedCost = 1
      return SQLITE_OK
    }
    module.xOpen = { _, result in
      result?.pointee = VirtualTable.allocate(cursor: Cursor())
      return SQLITE_OK
    }
    module.xClose = { cursor in
      Cursor.at(cursor).deallocate()
      return SQLITE_OK
    }
    module.xFilter = { cursor, _, _, _, _ in
      Cursor.at(cursor).pointee.isAtEnd = false
      return SQLITE_OK
    }
    module.xNext = { cursor in
      Cursor.at(cursor).pointee.isAtEnd = true
      return SQLITE_OK
    }
    module.xEof = { Cursor.at($0).pointee.isAtEnd ? 1 : 0 }
    module.xColumn = { cursor, context, column in
      let writer = GroupRowWriter.at(VirtualTable.owner(of: cursor?.pointee.pVtab))
      writer.accumulators[Int(column)].withResult(writer.plan.slots[Int(column)].function) {
        $0.setResult(of: context)
      }
      return SQLITE_OK
    }
  }
}
