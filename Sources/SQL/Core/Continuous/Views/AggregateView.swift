// Maintains a view by adding each record to the accumulators of its groups.
import CSQLite
import NIOCore
import Wire

/// A step works on copies of the groups in memory and saves them at its end, so each group changes at most once.
///
/// The first attempt computes each group's row once, after all records. If that fails, or a record fails after it has
/// changed a group, the step starts again and checks the rows after each record, so that it can reject exactly the
/// records at fault. A step therefore costs at most two passes, however many of its records fail.
final class AggregateView: ContinuousOperator {
  private final class Group {
    let key: ByteBuffer
    let saved: GroupStore.Saved?
    var accumulators: [Accumulator] = []
    /// Whether an accepted record belongs to the group.
    var isChanged = false
    /// The position of the row in `rows`. It is empty if `HAVING` excludes the group.
    var row = 0..<0

    init(key: ByteBuffer, saved: GroupStore.Saved?) { (self.key, self.saved) = (key, saved) }
  }

  /// What one record has changed, for undoing it.
  private struct Undo {
    var groups: [ObjectIdentifier: (group: Group, accumulators: [Accumulator])] = [:]
    var distinctValues: [ByteBuffer] = []
  }

  /// The memory that the groups of a step may use before it stops taking records, and that one record may add.
  private static let stepBytesMax = 24 << 20
  private static let recordBytesMax = 64 << 20
  /// The approximate memory of a group or `DISTINCT` value besides its bytes and accumulators.
  private static let overheadBytes = 256
  private static let tooLarge = SQLError(
    .failed,
    "The groups of one record need more than \(ByteCount.format(recordBytesMax)). Produce fewer or "
      + "smaller rows for each record.")

  private let plan: AggregatePlan
  private let slots: [AggregatePlan.Slot]
  /// The slots whose rounding errors follow all accumulators, where earlier releases ignore them.
  private let sums: [Int]
  private let isGroupedByKey: Bool
  private let connection: SQLConnection
  private let input: DerivedStatement
  private let writer: GroupRowWriter
  private let source: ContinuousPlan.Input
  private let feed: SourceFeed
  private let state: StateFile
  private let store: GroupStore

  private var groups: [ByteBuffer: Group] = [:]
  /// The keys of the `DISTINCT` values that are new in this step.
  private var distinctValues: Set<ByteBuffer> = []
  private var rows = ByteBuffer()
  private var usedBytes = 0
  /// Set while each record is checked.
  private var undo: Undo?
  private var hasChangedGroup = false
  private var key = ByteBuffer()
  private var scratch = ByteBuffer()

  init(_ statement: ContinuousStatement, outline: ViewOutline, state: StateFile) throws(SQLError) {
    plan = try AggregatePlan(outline, compiled: statement.compiled)
    slots = plan.slots
    sums = plan.slots.enumerated().filter(\.element.function.adds).map(\.offset)
    isGroupedByKey = plan.isGroupedByKey
    connection = statement.connection
    input = try statement.derive(plan.inputSQL)
    writer = try GroupRowWriter(plan, of: statement, inputKinds: input.resultKinds)
    feed = SourceFeed(for: statement)
    self.state = state
    source = statement.inputs[0]
    store = try GroupStore(
      for: statement, outline, in: state, hasDistinctValues: slots.contains(where: \.isDistinct))
  }

  var keyResult: Int? { plan.keyResult }

  func run(_ step: ContinuousStep, output: StepOutput) throws(SQLError) {
    defer { discardGroups() }
    let ranges = step.batches.filter { $0.input == 0 }.map(\.records.range)
    let records = ranges.reduce(0) { $0 + $1.upperBound.distance(from: $1.lowerBound) }
    groups.reserveCapacity(min(records, 1 << 14))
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
    for group in groups.values where group.isChanged {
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

  /// Adds the current record, or changes nothing if it or one of its rows fails.
  private func addChecked(output: StepOutput) throws(SQLError) {
    undo = Undo()
    defer { undo = nil }
    do throws(SQLError) {
      try addRecord()
      rows.clear()
      for (group, _) in (undo?.groups ?? [:]).values {
        try writeRow(of: group, output: output)
        guard rows.writerIndex <= Self.recordBytesMax else { throw Self.tooLarge }
      }
      usedBytes += rows.writerIndex
      for (group, _) in (undo?.groups ?? [:]).values { group.isChanged = true }
    } catch {
      for (group, accumulators) in (undo?.groups ?? [:]).values {
        group.accumulators = accumulators
      }
      distinctValues.subtract(undo?.distinctValues ?? [])
      throw error
    }
  }

  private func addRecord() throws(SQLError) {
    defer { input.reset() }
    let limit = usedBytes + Self.recordBytesMax
    while try input.step() {
      let group = try currentGroup()
      hasChangedGroup = true
      if undo == nil {
        group.isChanged = true
      } else if undo?.groups[ObjectIdentifier(group)] == nil {
        undo?.groups[ObjectIdentifier(group)] = (group, group.accumulators)
      }
      try addRow(to: group)
      guard usedBytes <= limit else { throw Self.tooLarge }
    }
  }

  private func addRow(to group: Group) throws(SQLError) {
    for index in slots.indices {
      let (function, column) = (slots[index].function, slots[index].inputColumn)
      let argument = input[column]
      let deciding = function.hasRank ? input[column + 1] : argument
      guard sqlite3_value_type(deciding) != SQLITE_NULL else { continue }
      if slots[index].isDistinct, try !isNew(SQLValue(argument), slot: index, of: group) {
        continue
      }
      if function.hasRank || function == .min || function == .max,
        TimeOrder.isAmbiguous(SQLValue(deciding))
      {
        connection.notes.insert(TimeOrder.ambiguousNote)
      }
      usedBytes += try group.accumulators[index].add(
        function, argument, rank: function.hasRank ? SQLValue(deciding) : .null)
    }
  }

  /// Returns whether the slot sees the value for the first time, and remembers the value.
  private func isNew(_ value: SQLValue, slot: Int, of group: Group) throws(SQLError) -> Bool {
    store.writeDistinctPrefix(of: group.key.rawBytes, into: &scratch)
    scratch.writeInteger(UInt16(slot))
    GroupKey.write(element: value, into: &scratch)
    if distinctValues.contains(scratch) { return false }
    if group.saved != nil, try state.get(scratch.rawBytes) != nil { return false }
    let copy = ByteBuffer(bytes: scratch.rawBytes)
    distinctValues.insert(copy)
    undo?.distinctValues.append(copy)
    usedBytes += Self.overheadBytes + copy.readableBytes
    return true
  }

  /// Returns the group of the input statement's current row.
  private func currentGroup() throws(SQLError) -> Group {
    GroupKey.write(0..<plan.termCount, of: input, isAlwaysText: isGroupedByKey, into: &key)
    if let group = groups[key] { return group }
    try GroupKey.checkSize(key.rawBytes)
    let group = Group(key: ByteBuffer(bytes: key.rawBytes), saved: try store.load(key.rawBytes))
    if let saved = group.saved {
      saved.withAccumulators { bytes in
        var decoder = StateDecoder(bytes)
        group.accumulators = slots.map { Accumulator($0.function, from: &decoder) }
        for index in sums where !decoder.isAtEnd {
          group.accumulators[index].roundingError = decoder.real()
        }
      }
    } else {
      group.accumulators = Array(repeating: Accumulator(), count: slots.count)
    }
    groups[group.key] = group
    usedBytes +=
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
    for group in groups.values where group.isChanged {
      try writeRow(of: group, output: output)
      guard rows.writerIndex <= bytesMax else { throw Self.tooLarge }
    }
  }

  private func writeRow(of group: Group, output: StepOutput) throws(SQLError) {
    let start = rows.writerIndex
    try writer.write(group.accumulators, into: &rows)
    group.row = start..<rows.writerIndex
    try output.checkSize(key: group.key.rawBytes, value: row(of: group))
  }

  private func row(of group: Group) -> RawBytes {
    rows.rawBytes.part(from: group.row.lowerBound, to: group.row.upperBound)
  }

  /// Writes in the order of the keys, which visits each page of the file once, also in a replay.
  private func save(nowMilliseconds: Int64, output: StepOutput) throws(SQLError) {
    for group in groups.values.filter(\.isChanged).sortedByKey(\.key) {
      scratch.clear()
      for index in slots.indices {
        group.accumulators[index].write(slots[index].function, into: &scratch)
      }
      if sums.contains(where: { group.accumulators[$0].roundingError != 0 }) {
        for index in sums {
          scratch.writeInteger(group.accumulators[index].roundingError.bitPattern)
        }
      }
      try store.save(
        group.key.rawBytes, row: row(of: group), accumulators: scratch.rawBytes,
        replacing: group.saved, nowMilliseconds: nowMilliseconds, output: output)
    }
    for value in Array(distinctValues).sortedByKey(\.self) {
      defer { withExtendedLifetime(value) {} }
      try state.put(value.rawBytes, .empty)
    }
  }

  private func discardGroups() {
    (groups, distinctValues, rows, usedBytes) = ([:], [], ByteBuffer(), 0)
  }
}

extension Array {
  /// Sorts by the bytes of a buffer that each element owns.
  func sortedByKey(_ key: (Element) -> ByteBuffer) -> [Element] {
    let keys = enumerated().map { (bytes: key($1).rawBytes, index: $0) }
    return keys.sorted { $0.bytes.precedes($1.bytes) }.map { self[$0.index] }
  }
}
