// Maintains a view by adding each record to the accumulators of its groups.
import CSQLite
import NIOCore
import SQLErasure
import Wire

/// A step works on copies of the groups in memory and saves them at its end, so each group changes at most once.
///
/// The first attempt computes each group's row once, after all records. If that fails, or a record fails after it has
/// changed a group, the step starts again and checks the rows after each record, so that it can reject exactly the
/// records at fault. A step therefore costs at most two passes, however many of its records fail.
final class AggregateView: ContinuousOperator {
  private final class Group {
    /// The number of the group's key in `keys`.
    let number: Int
    let saved: GroupStore.Saved?
    var accumulators: [Accumulator] = []
    var distinctList: DistinctValues.List?
    /// Whether an accepted record belongs to the group.
    var isChanged = false
    /// The position of the row in `rows`. It is empty if `HAVING` excludes the group.
    var row = 0..<0

    init(number: Int, saved: GroupStore.Saved?) { (self.number, self.saved) = (number, saved) }
  }

  /// A group as it was before the current record.
  private struct Undo {
    let group: Group
    let accumulators: [Accumulator]
    let distinctList: DistinctValues.List?
  }

  /// The memory that the groups of a step may use before it stops taking records, and that one record may add.
  private static let stepBytesMax = 24 << 20
  private static let recordBytesMax = 64 << 20
  /// The approximate memory of a group besides its bytes and accumulators.
  private static let overheadBytes = 256
  private static let tooLarge = SQLError(
    .failed,
    "The groups of one record need more than \(ByteCount.format(recordBytesMax)). Produce fewer or "
      + "smaller rows for each record.")

  /// Whether `DISTINCT` aggregates with the same argument share their values, and small groups keep them in a list.
  /// This selects the stored form, so it must never change for a statement that has state.
  private let sharesDistinctEntries: Bool

  private let plan: AggregatePlan
  private let slots: [SlotInputs.Slot]
  private let distinctSets: [[Int]]
  /// The slots whose rounding errors follow all accumulators.
  private let sums: [Int]
  private let isGroupedByKey: Bool
  private let connection: SQLConnection
  private let input: DerivedStatement
  private let recordRun: RecordRun
  private let writer: GroupRowWriter
  private let source: ContinuousPlan.Input
  private let feed: SourceFeed
  private let store: GroupStore
  private let distinctValues: DistinctValues

  private var keys = KeyTable()
  private var groups: [Group] = []
  private var rows = ByteBuffer()
  private var groupBytes = 0
  private var usedBytes: Int { groupBytes + distinctValues.usedBytes }
  /// The columns of the input statement's current row.
  private var columns: [(value: OpaquePointer?, isNull: Bool)]
  /// For the first slot of each set, the bits of the slots that see the current row's value for the first time.
  private var newBits: [UInt8]
  /// Set while each record is checked. The keys are the numbers of the groups.
  private var undo: [Int: Undo]?
  private var hasChangedGroup = false
  private var key = ByteBuffer()
  private var scratch = ByteBuffer()

  init(_ statement: ContinuousStatement, view: ViewSelect, state: StateFile) throws(SQLError) {
    plan = try AggregatePlan(view, compiled: statement.compiled)
    let inputs = SlotInputs(plan)
    (slots, distinctSets) = (inputs.slots, inputs.sets)
    sharesDistinctEntries = inputs.sets.contains { $0.count > 1 }
    columns = Array(repeating: (nil, true), count: inputs.columns.count)
    newBits = Array(repeating: 0, count: inputs.slots.count)
    sums = plan.slots.enumerated().filter(\.element.function.adds).map(\.offset)
    isGroupedByKey = plan.isGroupedByKey
    connection = statement.connection
    input = try statement.derive(plan.inputSQL(selecting: inputs.columns))
    recordRun = RecordRun(input, of: statement)
    writer = try GroupRowWriter(
      plan, of: statement, inputKinds: inputs.kinds(input.resultKinds, asIn: plan))
    feed = SourceFeed(for: statement)
    source = statement.inputs[0]
    store = try GroupStore(
      for: statement, view, in: state, hasDistinctValues: !inputs.sets.isEmpty,
      rowsCanFail: statement.connection.isExact && plan.outputSQL != nil)
    distinctValues = DistinctValues(in: state, store: store)
  }

  var keyResults: [Int?] { plan.keyResults }

  var sharedDistinctLayout: DistinctLayout? {
    guard sharesDistinctEntries else { return nil }
    return DistinctLayout(
      sets: distinctSets, groups: store.groupKeyspaces, values: store.distinctKeyspace,
      accumulators: store.accumulators)
  }

  func trace(ofInput input: Int) -> InputTrace {
    plan.rowKeyLayout(of: source.table).map { InputTrace(rowKey: $0) } ?? .ungrouped
  }

  func retractor(of target: ErasureTarget) -> Retractor {
    let layout = target.input == nil ? RowKeyLayout.recordKey : plan.rowKeyLayout(of: source.table)
    if let layout { return store.retractor(layout, target) }
    let sets = distinctSets.map { $0[0] }.filter { plan.slots[$0].keyTable == source.table }
    guard plan.readsOnce(source.table) else { return Retractor() }
    return distinctValues.retractor(of: target, in: sets, hasLists: sharesDistinctEntries)
  }

  func run(_ step: ContinuousStep, output: StepOutput) throws(SQLError) {
    defer { discardGroups() }
    let before = output.result
    let isDone = step.skipsFailedWindow ? false : try addUnchecked(step, output: output)
    if !isDone {
      output.restart(from: before)
      discardGroups()
      try feed.forEachRecord(of: step, output: output) { _ throws(SQLError) in
        try addChecked(output: output)
        return usedBytes < Self.stepBytesMax
      }
      try writeRows(bytesMax: .max, output: output)
    }
    if Invariants.isEnabled { checkInvariants() }
    try save(nowMilliseconds: step.nowMilliseconds, output: output)
    try store.finish(step, output: output)
    if feed.hasShownTombstone {
      connection.notes.insert(source.undeclaredTableWarning("deletes keys with null"))
    }
  }

  /// These hold when the step's groups are ready to be saved.
  private func checkInvariants() {
    precondition(undo == nil, "a record is neither accepted nor undone")
    for group in groups where group.isChanged {
      precondition(group.accumulators.count == slots.count, "a slot has no accumulator")
      precondition(group.row.upperBound <= rows.writerIndex, "a group's row was discarded")
    }
  }

  /// Returns false if the step must start again.
  private func addUnchecked(_ step: ContinuousStep, output: StepOutput) throws(SQLError) -> Bool {
    var isSpoiled = false
    try feed.forEachRecord(of: step, output: output) { _ throws(SQLError) in
      hasChangedGroup = false
      do throws(SQLError) {
        try addRecord()
      } catch {
        guard hasChangedGroup, error.isCausedByRecord else { throw error }
        isSpoiled = true
      }
      return !isSpoiled && usedBytes < Self.stepBytesMax
    }
    do throws(SQLError) {
      if !isSpoiled { try writeRows(bytesMax: Self.recordBytesMax, output: output) }
      return !isSpoiled
    } catch {
      guard error.isCausedByRecord else { throw error }
      return false
    }
  }

  /// Adds the current record, or changes nothing if it fails or makes a row too large.
  private func addChecked(output: StepOutput) throws(SQLError) {
    undo = [:]
    distinctValues.beginUndo()
    defer { undo = nil }
    var failure: SQLError?
    do throws(SQLError) {
      try addRecord()
      rows.clear()
      for earlier in (undo ?? [:]).values {
        failure = try writeRow(of: earlier.group, output: output) ?? failure
        guard rows.writerIndex <= Self.recordBytesMax else { throw Self.tooLarge }
      }
      groupBytes += rows.writerIndex
      for earlier in (undo ?? [:]).values { earlier.group.isChanged = true }
    } catch {
      for earlier in (undo ?? [:]).values {
        earlier.group.accumulators = earlier.accumulators
        earlier.group.distinctList = earlier.distinctList
      }
      distinctValues.undo()
      throw error
    }
    guard let failure else { return }
    throw SQLError(.failed, "The record counts, but its group now has no row. \(failure.message)")
  }

  private func addRecord() throws(SQLError) {
    defer { recordRun.reset() }
    let limit = usedBytes + Self.recordBytesMax
    while try recordRun.step() {
      let group = try currentGroup()
      hasChangedGroup = true
      if undo == nil {
        group.isChanged = true
      } else if undo?[group.number] == nil {
        undo?[group.number] = Undo(
          group: group, accumulators: group.accumulators, distinctList: group.distinctList)
      }
      try addRow(to: group)
      guard usedBytes <= limit else { throw Self.tooLarge }
    }
  }

  private func addRow(to group: Group) throws(SQLError) {
    for index in columns.indices {
      let value = input[index]
      columns[index] = (value, sqlite3_value_type(value) == SQLITE_NULL)
    }
    // This comes first, because a sum converts its argument.
    for set in distinctSets { newBits[set[0]] = try addDistinctValue(of: set, to: group) }
    for index in slots.indices {
      let slot = slots[index]
      guard slot.bit == 0 ? hasValue(slot) : newBits[slot.set] & slot.bit != 0 else { continue }
      let (function, deciding) = (slot.function, columns[slot.deciding].value)
      if function.hasRank || function == .min || function == .max,
        TimeOrder.isAmbiguous(SQLValue(deciding))
      {
        connection.notes.insert(TimeOrder.ambiguousNote)
      }
      if function.adds { try connection.requireNumber(deciding) }
      groupBytes += try group.accumulators[index].add(
        function, columns[slot.argument].value, rank: function.hasRank ? SQLValue(deciding) : .null)
    }
  }

  private func hasValue(_ slot: SlotInputs.Slot) -> Bool {
    !columns[slot.deciding].isNull && !columns[slot.filter].isNull
  }

  /// Returns the bits of the slots that see the current row's value for the first time.
  private func addDistinctValue(of set: [Int], to group: Group) throws(SQLError) -> UInt8 {
    var (bits, column) = (UInt8(0), 0)
    for index in set where hasValue(slots[index]) {
      (bits, column) = (bits | slots[index].bit, slots[index].argument)
    }
    guard bits != 0 else { return 0 }
    return try distinctValues.add(
      bits, to: SQLValue(columns[column].value), set: set[0], group: key.rawBytes,
      list: &group.distinctList, isStored: group.saved != nil)
  }

  /// Returns the group of the input statement's current row, and sets `key`.
  private func currentGroup() throws(SQLError) -> Group {
    GroupKey.write(0..<plan.termCount, of: input, isAlwaysText: isGroupedByKey, into: &key)
    if let number = keys.number(of: key.rawBytes) { return groups[number] }
    try GroupKey.checkSize(key.rawBytes)
    let group = Group(number: groups.count, saved: try store.load(key.rawBytes))
    if let saved = group.saved {
      saved.withAccumulators { bytes in
        var decoder = StateDecoder(bytes)
        if sharesDistinctEntries { group.distinctList = DistinctValues.list(from: &decoder) }
        group.accumulators = slots.map { Accumulator($0.function, from: &decoder) }
        for index in sums where !decoder.isAtEnd {
          group.accumulators[index].roundingError = decoder.real()
        }
      }
    } else {
      group.accumulators = Array(repeating: Accumulator(), count: slots.count)
      if sharesDistinctEntries { group.distinctList = [] }
    }
    keys.add(key.rawBytes)
    groups.append(group)
    groupBytes +=
      Self.overheadBytes + key.readableBytes + 3 * (group.saved?.byteCount ?? 0)
      + slots.count * MemoryLayout<Accumulator>.stride
    return group
  }

  private func writeRows(bytesMax: Int, output: StepOutput) throws(SQLError) {
    // A statement without GROUP BY has its row before any record arrives.
    if plan.termCount == 0, case let group = try currentGroup(), group.saved == nil {
      group.isChanged = true
    }
    rows.clear()
    for group in groups where group.isChanged {
      let failure = try writeRow(of: group, output: output)
      // Only the checked pass can name the record.
      if let failure, bytesMax != .max { throw failure }
      guard rows.writerIndex <= bytesMax else { throw Self.tooLarge }
    }
  }

  /// Returns the error of a row that cannot be computed, such as a ratio whose divisor is still 0. The group then has
  /// no row, and keeps its totals for later records.
  private func writeRow(of group: Group, output: StepOutput) throws(SQLError) -> SQLError? {
    let start = rows.writerIndex
    var failure: SQLError?
    do { try writer.write(group.accumulators, into: &rows) } catch {
      guard connection.isExact, error.isCausedByRecord else { throw error }
      rows.moveWriterIndex(to: start)
      failure = error
    }
    group.row = start..<rows.writerIndex
    try output.checkSize(key: keys[group.number], value: row(of: group))
    return failure
  }

  private func row(of group: Group) -> RawBytes {
    rows.rawBytes.part(from: group.row.lowerBound, to: group.row.upperBound)
  }

  /// Writes in the order of the keys, which visits each page of the file once, also in a replay.
  private func save(nowMilliseconds: Int64, output: StepOutput) throws(SQLError) {
    for (key, number) in keys.sorted(where: { groups[$0].isChanged }) {
      let group = groups[number]
      scratch.clear()
      if sharesDistinctEntries { DistinctValues.write(group.distinctList, into: &scratch) }
      for index in slots.indices {
        group.accumulators[index].write(slots[index].function, into: &scratch)
      }
      if sums.contains(where: { group.accumulators[$0].roundingError != 0 }) {
        for index in sums {
          scratch.writeInteger(group.accumulators[index].roundingError.bitPattern)
        }
      }
      try store.save(
        key, row: row(of: group), accumulators: scratch.rawBytes,
        replacing: group.saved, nowMilliseconds: nowMilliseconds, output: output)
    }
    try distinctValues.save()
  }

  private func discardGroups() {
    recordRun.end()
    distinctValues.discard()
    (keys, groups, rows, groupBytes) = (KeyTable(), [], ByteBuffer(), 0)
  }
}
