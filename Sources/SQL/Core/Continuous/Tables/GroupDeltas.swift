// Collects the changes of an aggregating view over tables, and applies them to its groups.
import CSQLite
import NIOCore
import SQLErasure
import Wire

/// A group stores its number of rows, and for each slot a value or an `ExactTotal`. A slot that chooses a value, or is
/// `DISTINCT`, also stores each of its *members* with a count. The chosen value is that of the first member. A
/// list has no stored value, and is read from its members.
final class GroupDeltas: DeltaSink {
  /// Each change of a group reads all of its lists.
  private static let listBytesMax = 16 << 20

  private final class Group {
    var rowCount: Int64 = 0
    /// One for each slot. `values` has the terms and the chosen values.
    var values: [OwnedValue]
    var totals: [ExactTotal]
    /// By the slot's number and the member's key.
    var members: [ByteBuffer: (value: OwnedValue, count: Int64)] = [:]
    var cause: RejectedRecord?

    init(slots: Int) {
      values = Array(repeating: .null, count: slots)
      totals = Array(repeating: ExactTotal(), count: slots)
    }
  }

  let columns: String
  private(set) var usedBytes = 0
  /// Receives the groups whose rows cannot be computed.
  var failures: DeferredChanges?
  private let plan: AggregatePlan
  private let slots: [AggregatePlan.Slot]
  private let isGroupedByKey: Bool
  private let hasMembers: Bool
  /// The columns that order joined rows by the appends of their records.
  private let positionColumns: Range<Int>
  private let statement: ContinuousStatement
  private let state: StateFile
  private var writer: GroupRowWriter?
  private var groups: [ByteBuffer: Group] = [:]
  private var arguments: [(slot: Int, value: OwnedValue, member: ByteBuffer?)] = []
  private var key = ByteBuffer()
  private var scratch = ByteBuffer()

  init(
    _ plan: AggregatePlan, _ join: JoinDeltas, of statement: ContinuousStatement,
    in state: StateFile
  ) {
    (self.plan, slots, self.statement, self.state) = (plan, plan.slots, statement, state)
    isGroupedByKey = plan.isGroupedByKey
    hasMembers = slots[plan.termCount...].contains { $0.function.choosesValue || $0.isDistinct }
    let needsPosition = slots[plan.termCount...].contains {
      $0.function.choosesValue && ![.min, .max].contains($0.function)
    }
    let position = join.items.flatMap { item in
      (item.table == nil ? ["key"] : ["_time", "_offset"]).map { "\(item.qualifier).\($0)" }
    }
    let all = plan.inputColumns + (needsPosition ? position : [])
    positionColumns = plan.inputColumns.count..<all.count
    columns = all.joined(separator: ", ")
  }

  private var isExact: Bool { statement.connection.isExact }

  func rowKeyLayout(of table: String) -> RowKeyLayout? { plan.rowKeyLayout(of: table) }

  func prepare(_ delta: DerivedStatement) throws(SQLError) {
    if writer == nil {
      writer = try GroupRowWriter(plan, of: statement, inputKinds: delta.resultKinds)
    }
  }

  func add(_ row: DerivedStatement, sign: Int64, cause: RejectedRecord, output: StepOutput)
    throws(SQLError)
  {
    GroupKey.write(0..<plan.termCount, of: row, isAlwaysText: isGroupedByKey, into: &key)
    try GroupKey.checkSize(key.rawBytes)
    try readArguments(of: row)
    let group = groups[key] ?? addGroup(of: row)
    group.rowCount += sign
    group.cause = cause
    for (slot, value, member) in arguments {
      guard let member else {
        group.totals[slot].add(value, sign: sign, for: slots[slot].function, isExact: isExact)
        continue
      }
      let count = (group.members[member]?.count ?? 0) + sign
      group.members[member] = count == 0 ? nil : (value, count)
      usedBytes += 192 + member.readableBytes
    }
  }

  private func addGroup(of row: DerivedStatement) -> Group {
    let group = Group(slots: slots.count)
    for term in 0..<plan.termCount { group.values[term] = OwnedValue(SQLValue(row[term])) }
    groups[ByteBuffer(bytes: key.rawBytes)] = group
    usedBytes += 512 + 4 * key.readableBytes + 64 * slots.count
    return group
  }

  private func readArguments(of row: DerivedStatement) throws(SQLError) {
    arguments.removeAll(keepingCapacity: true)
    for slot in plan.termCount..<slots.count {
      let (function, column) = (slots[slot].function, slots[slot].inputColumn)
      let deciding = SQLValue(row[function.hasRank ? column + 1 : column])
      if case .null = deciding { continue }
      var member: ByteBuffer?
      var value = OwnedValue.null
      if function.choosesValue {
        usedBytes += value.assign(SQLValue(row[column]))
        member = memberKey(of: value, rank: deciding, slot: slot, in: row)
      } else {
        if slots[slot].isDistinct {
          var distinct = ByteBuffer(integer: UInt16(slot))
          GroupKey.write(element: deciding, into: &distinct)
          member = distinct
        }
        if function.adds { try statement.connection.requireNumber(row[column]) }
        if function != .count { value = try ExactTotal.number(row[column], for: function) }
      }
      arguments.append((slot, value, member))
    }
  }

  /// The key ends with a hash of the value, because different values can have the same rank.
  private func memberKey(of value: OwnedValue, rank: SQLValue, slot: Int, in row: DerivedStatement)
    -> ByteBuffer
  {
    let function = slots[slot].function
    var member = ByteBufferAllocator().buffer(capacity: 32)
    member.writeInteger(UInt16(slot))
    if function != .first, function != .last {
      if TimeOrder.isAmbiguous(rank) { statement.connection.notes.insert(TimeOrder.ambiguousNote) }
      member.writeSortKey(rank, isDescending: function.prefersHighest)
    }
    if function != .min, function != .max {
      for column in positionColumns {
        member.writeSortKey(SQLValue(row[column]), isDescending: function.prefersLater)
      }
    }
    scratch.clear()
    value.write(into: &scratch)
    member.writeInteger(KeyHash.xxh64(scratch.rawBytes))
    return member
  }

  func save(to store: GroupStore, output: StepOutput) throws(SQLError) {
    defer { (groups, usedBytes) = ([:], 0) }
    // A statement without GROUP BY has its row before any record arrives.
    if plan.termCount == 0, groups.isEmpty, try store.load(RawBytes(literal: "[]")) == nil {
      groups[ByteBuffer(string: "[]")] = Group(slots: slots.count)
    }
    for (key, group) in Array(groups).sortedByKey(\.key) {
      let saved = try store.load(key.rawBytes)
      saved?.withAccumulators { include(stored: $0, in: group) }
      var prefix = ByteBuffer()
      if hasMembers {
        store.writeDistinctPrefix(of: key.rawBytes, into: &prefix)
        try saveMembers(of: group, prefix: prefix)
      }
      guard group.rowCount > 0 || plan.termCount == 0 else {
        try failures?.mark(group: key.rawBytes, hasFailed: false)
        if let saved { try store.remove(key.rawBytes, saved: saved, output: output) }
        continue
      }
      let row = try row(of: group, key: key, prefix: prefix, output: output)
      defer { withExtendedLifetime(row) {} }
      scratch.clear()
      scratch.writeSigned(group.rowCount)
      for slot in slots.indices {
        if slots[slot].function.choosesValue {
          group.values[slot].write(into: &scratch)
        } else {
          group.totals[slot].write(slots[slot].function, into: &scratch)
        }
      }
      try store.save(
        key.rawBytes, row: row.rawBytes, accumulators: scratch.rawBytes, replacing: saved,
        nowMilliseconds: 0, output: output)
    }
  }

  private func include(stored: RawBytes, in group: Group) {
    var decoder = StateDecoder(stored)
    group.rowCount += decoder.signed()
    for slot in slots.indices {
      if slots[slot].function.choosesValue {
        group.values[slot] = OwnedValue(from: &decoder)
      } else {
        group.totals[slot].add(ExactTotal(slots[slot].function, from: &decoder))
      }
    }
  }

  private func saveMembers(of group: Group, prefix: ByteBuffer) throws(SQLError) {
    var choosing: Set<Int> = []
    for (member, change) in Array(group.members).sortedByKey(\.key) {
      let (key, slot) = (
        prefix.followed(by: member), Int(member.getInteger(at: 0, as: UInt16.self) ?? 0)
      )
      let (before, value) = try state.get(key).map(Self.member) ?? (0, change.value)
      let count = before + change.count
      scratch.clear()
      scratch.writeSigned(count)
      value.write(into: &scratch)
      if count > 0 { try state.put(key, scratch) } else { try state.delete(key) }
      guard (before > 0) != (count > 0) else { continue }
      if slots[slot].listCall != nil { continue }
      if slots[slot].function.choosesValue {
        choosing.insert(slot)
      } else {
        group.totals[slot].add(
          value, sign: count > 0 ? 1 : -1, for: slots[slot].function, isExact: isExact)
      }
    }
    for slot in choosing {
      let members = KeyRange(prefix: prefix.followed(by: ByteBuffer(integer: UInt16(slot))))
      group.values[slot] =
        try state.first(1, in: members).first.map { Self.member($0.value).value } ?? .null
    }
  }

  /// Returns a JSON array that has each member as often as it occurs.
  private func list(in prefix: ByteBuffer) throws(SQLError) -> OwnedValue {
    var list = [UInt8(ascii: "[")]
    let members = KeyRange(prefix: prefix)
    defer { withExtendedLifetime(members) {} }
    try state.scan(from: members.start.rawBytes, to: members.end.rawBytes) {
      entry throws(SQLError) in
      guard case (let count, .json(let item)) = Self.member(ByteBuffer(bytes: entry.value)) else {
        return true
      }
      guard list.count + Int(count) * (item.count + 1) <= Self.listBytesMax else {
        throw SQLError(
          .failed,
          "The values of a list or percentile exceed \(Self.listBytesMax >> 20) MiB in one group. "
            + "Use smaller groups, or a view with `refresh`.")
      }
      for _ in 0..<count { list += list.count == 1 ? item : [UInt8(ascii: ",")] + item }
      return true
    }
    return .json(list + [UInt8(ascii: "]")])
  }

  private static func member(_ stored: ByteBuffer) -> (count: Int64, value: OwnedValue) {
    stored.decode { ($0.signed(), OwnedValue(from: &$0)) }
  }

  /// A group whose row cannot be computed has none until it changes again, and its last record is reported.
  private func row(of group: Group, key: ByteBuffer, prefix: ByteBuffer, output: StepOutput)
    throws(SQLError) -> ByteBuffer
  {
    var (row, hasFailed) = (ByteBuffer(), false)
    do throws(SQLError) {
      var results = group.values
      for slot in slots.indices where !slots[slot].function.choosesValue {
        results[slot] = try group.totals[slot].result(slots[slot].function)
      }
      for slot in slots.indices where slots[slot].listCall != nil {
        results[slot] = try list(in: prefix.followed(by: ByteBuffer(integer: UInt16(slot))))
      }
      try writer?.write(results, into: &row)
      try output.checkSize(key: key.rawBytes, value: row.rawBytes)
    } catch {
      guard error.isCausedByRecord else { throw error }
      hasFailed = true
      if var cause = group.cause {
        cause.message = "The record counts, but its group now has no row. \(error.message)"
        output.result.rejected.append(cause)
      } else {
        statement.connection.notes.insert(
          "A total could not be computed while it had no input. \(error.message)")
      }
      row.clear()
    }
    try failures?.mark(group: key.rawBytes, hasFailed: hasFailed)
    return row
  }
}
