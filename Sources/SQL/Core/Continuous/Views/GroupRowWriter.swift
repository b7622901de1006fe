// Computes the row of a group from its accumulators.
import CSQLite
import NIOCore
import Wire

final class GroupRowWriter: SlotRows {
  private let plan: AggregatePlan
  private let columns: [RowEncoder.Column]
  private let connection: SQLConnection
  private let objectWriter: ObjectWriter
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
    objectWriter = ObjectWriter(columns)
    connection = source.connection
    guard let sql = plan.outputSQL else { return }
    table = try SlotTable(plan, rows: self, on: connection)
    statement = try source.derive(sql, columnKinds: plan.columnKinds(inputKinds))
  }

  func write(_ group: [Accumulator], into buffer: inout ByteBuffer) throws(SQLError) {
    values.removeAll(keepingCapacity: true)
    for index in group.indices { values.append(group[index].result(plan.slots[index].function)) }
    try writeValues(into: &buffer)
  }

  /// Appends a JSON object, or nothing if `HAVING` excludes the group.
  func write(_ results: [OwnedValue], into buffer: inout ByteBuffer) throws(SQLError) {
    values = results
    try writeValues(into: &buffer)
  }

  private func writeValues(into buffer: inout ByteBuffer) throws(SQLError) {
    defer { statement?.reset() }
    guard try statement?.step() ?? true else { return }
    for index in plan.results.indices {
      let loss =
        switch plan.results[index] {
        case .slot(let slot):
          values[slot].withValue {
            objectWriter.write(
              plan.slots[slot].isField ? $0 : $0.computed, column: index, into: &buffer)
          }
        case .computed(let column):
          objectWriter.write(SQLValue(statement?[column]).computed, column: index, into: &buffer)
        }
      if let loss { connection.notes.insert(loss.note(about: "The column \(columns[index].name)")) }
    }
    objectWriter.finish(into: &buffer)
  }

  func moveToFirst() -> Bool { true }
  func moveToNext() -> Bool { false }

  func setResult(of context: OpaquePointer?, slot: Int, isExtra: Bool) {
    values[slot].withValue { $0.setResult(of: context) }
  }
}

extension SQLValue {
  /// As in an ad-hoc statement, a computed boolean is a number.
  var computed: SQLValue {
    if case .boolean(let flag) = self { .integer(flag ? 1 : 0) } else { self }
  }
}
