// The input statement of an `AggregatePlan` with each repeated argument and filter evaluated once.
//
//     count(*) FILTER (WHERE paid), count(DISTINCT user), count(DISTINCT user) FILTER (WHERE paid)
//
// reads only the columns `CASE WHEN paid THEN 1 END` and `user`.
import Wire

struct SlotInputs {
  /// Where one slot finds its values.
  struct Slot {
    let function: Accumulator.Function
    let argument: Int
    /// The rank if the function has one, and otherwise the argument. The slot ignores a row in which it is NULL.
    let deciding: Int
    /// Another column that must not be NULL. It equals `deciding` if that already applies the filter.
    let filter: Int
    /// For `DISTINCT`, the first slot that shares the set of values, and this slot's bit in it. Otherwise the bit is 0.
    var set = 0
    var bit: UInt8 = 0
  }

  private struct Column: Hashable {
    var sql: String
    /// A sum converts text to a number in place, which other functions must not see.
    var isConverted = false
  }

  private(set) var slots: [Slot] = []
  /// The slots of each set of `DISTINCT` values.
  private(set) var sets: [[Int]] = []
  /// The `GROUP BY` terms come first.
  private(set) var columns: [String] = []
  private var positions: [Column: Int] = [:]

  /// Up to eight `DISTINCT` aggregates with the same argument share a set. The assignment of sets and bits is part of
  /// the stored state.
  init(_ plan: AggregatePlan) {
    columns = Array(plan.inputColumns[..<plan.termCount])
    for (position, sql) in columns.enumerated() { positions[Column(sql: sql)] = position }
    // A filter must still prevent the errors and warnings of an argument that nothing else evaluates.
    let unfiltered = Set(plan.slots.filter { $0.filter == nil }.map(\.argument))
    var openSets: [String: Int] = [:]
    for (index, slot) in plan.slots.enumerated() {
      let function = slot.function
      var input: Slot
      if function == .count, let filter = slot.filter, unfiltered.contains(slot.argument) {
        let argument = position(of: Column(sql: slot.argument))
        input = Slot(
          function: function, argument: argument, deciding: argument,
          filter: position(of: Column(sql: AggregatePlan.filtered("1", by: filter))))
      } else {
        let sql = plan.inputColumns[slot.inputColumn]
        let argument = position(
          of: Column(sql: sql, isConverted: function.adds || function.isSpread))
        let deciding =
          function.hasRank
          ? position(of: Column(sql: plan.inputColumns[slot.inputColumn + 1])) : argument
        input = Slot(function: function, argument: argument, deciding: deciding, filter: deciding)
      }
      if slot.isDistinct {
        let set = openSets[slot.argument] ?? sets.count
        if set == sets.count { sets.append([]) }
        input.bit = 1 << sets[set].count
        sets[set].append(index)
        input.set = sets[set][0]
        openSets[slot.argument] = sets[set].count < UInt8.bitWidth ? set : nil
      }
      slots.append(input)
    }
  }

  /// Converts the kinds of `columns` to those of the plan's own input columns.
  func kinds(_ kinds: [ValueKind], asIn plan: AggregatePlan) -> [ValueKind] {
    var result = [ValueKind](repeating: .unknown, count: plan.inputColumns.count)
    for (slot, input) in zip(plan.slots, slots) where input.argument < kinds.count {
      result[slot.inputColumn] = kinds[input.argument]
    }
    return result
  }

  private mutating func position(of column: Column) -> Int {
    if let known = positions[column] { return known }
    positions[column] = columns.count
    columns.append(column.sql)
    return columns.count - 1
  }
}
