// Computes the row of a group from its accumulators.
import CSQLite
import NIOCore
import Wire

final class GroupRowWriter: SlotRows {
  private let plan: AggregatePlan
  private let columns: [RowEncoder.Column]
  private let connection: SQLConnection
  private var table: SlotTable?
  private var statement: DerivedStatement?
  /// The result of each slot.
  private var values: [OwnedValue] = []

  /// - Parameter inputKinds: The kinds of the input statement's columns.
  init(_ plan: AggregatePlan, of source: ContinuousStatement, inputKinds: [ValueKind])
    throws(SQLError)
  {
    self.plan = plan
    columns = RowEncoder(source.compiled).columns
    connection = source.connection
    guard let sql = plan.outputSQL else { return }
    table = try SlotTable(plan, rows: self, on: connection)
    statement = try source.derive(sql, columnKinds: plan.columnKinds(inputKinds))
  }

  func write(_ group: [Accumulator], into buffer: inout ByteBuffer) throws(SQLError) {
    try write(
      group.indices.map { group[$0].withResult(plan.slots[$0].function) { OwnedValue($0) } },
      into: &buffer)
  }

  /// Appends a JSON object, or nothing if `HAVING` excludes the group.
  func write(_ results: [OwnedValue], into buffer: inout ByteBuffer) throws(SQLError) {
    values = results
    defer { statement?.reset() }
    guard try statement?.step() ?? true else { return }
    for index in plan.results.indices {
      buffer.writeASCII(index == 0 ? "{" : ",")
      buffer.writeBytes(columns[index].label)
      let loss =
        switch plan.results[index] {
        case .slot(let slot):
          results[slot].withValue {
            Self.write($0, isField: plan.slots[slot].isField, into: &buffer)
          }
        case .computed(let column):
          Self.write(SQLValue(statement?[column]), isField: false, into: &buffer)
        }
      if let loss { connection.notes.insert(loss.note(about: "The column \(columns[index].name)")) }
    }
    buffer.writeASCII("}")
  }

  func moveToFirst() -> Bool { true }
  func moveToNext() -> Bool { false }

  func setResult(of context: OpaquePointer?, slot: Int, isExtra: Bool) {
    values[slot].withValue { $0.setResult(of: context) }
  }

  /// As in an ad-hoc statement, a computed boolean is a number.
  static func write(_ value: SQLValue, isField: Bool, into buffer: inout ByteBuffer)
    -> JSONLoss?
  {
    guard !isField, case .boolean(let flag) = value else { return value.writeJSON(into: &buffer) }
    return SQLValue.integer(flag ? 1 : 0).writeJSON(into: &buffer)
  }
}
