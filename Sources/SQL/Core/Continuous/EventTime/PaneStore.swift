// Stores the partial aggregates of a window's groups instead of its records, and merges them when the window closes.
import CSQLite
import NIOCore
import Wire

/// An entry's key is the prefix of its session's group, if any, the start of its pane, the `GROUP BY` terms and the
/// arguments of `DISTINCT` aggregates. An entry without a value marks a pane whose records failed `WHERE`, because
/// such a window still has a count.
final class PaneStore: SlotRows, ObjectEncoder {
  private final class Partial {
    var accumulators: [Accumulator] = []
    var isStored = false
  }

  private static let pendingBytesMax = 24 << 20

  private(set) var merge: DerivedStatement?
  private let plan: AggregatePlan
  private let slots: [AggregatePlan.Slot]
  /// How each slot is accumulated within a pane.
  private let functions: [Accumulator.Function]
  private let keyColumns: [Int]
  private let grid: WindowGrid
  private let input: DerivedStatement
  private let run: RecordRun
  private let feed: SourceFeed
  private let objectWriter: ObjectWriter
  private let columns: [RowEncoder.Column]
  private let connection: SQLConnection
  private let state: StateFile
  private let scan: OpaquePointer?
  private var table: SlotTable?
  private var pendingKeys = KeyTable()
  private var pending: [Partial] = []
  private var pendingBytes = 0
  private var visible = KeyRange(.panes, in: .first)
  private var current: [Accumulator] = []
  private var key = ByteBuffer()
  private var scratch = ByteBuffer()

  /// Returns nil if the statement needs the window's records. Stored queries depend on this choice, so a later version
  /// may accept more statements but never fewer.
  init?(_ statement: ContinuousStatement, grid: WindowGrid, in state: StateFile) throws(SQLError) {
    guard statement.definition.usesPanes, let view = try? ViewSelect(statement),
      view.select.isAggregate,
      view.select.soleTable != nil,
      // Merging would lose the booleans in built JSON, and the collations and tie-breakers of ORDER BY.
      !view.tokens.contains(where: { Self.unsupported.contains($0.text.asciiLowercased) }),
      !view.select.order.contains(where: {
        view.tokens[$0.expression.range].contains { $0.text == "_time" }
      }),
      let plan = try? AggregatePlan(view, compiled: statement.compiled, mergesPanes: true),
      !plan.slots.contains(where: {
        $0.function.isSpread || $0.isDistinct && $0.function.choosesValue
      }),
      let sql = plan.outputSQL, let input = try? statement.derive(plan.inputSQL),
      sqlite3_bind_parameter_count(input.handle) == 0
    else { return nil }
    (self.plan, slots, self.grid, self.input, self.state) = (plan, plan.slots, grid, input, state)
    let isKey = plan.slots.indices.map { $0 < plan.termCount || plan.slots[$0].isDistinct }
    keyColumns = zip(slots, isKey).filter(\.1).map(\.0.inputColumn)
    functions = zip(slots.map(\.function), isKey).map { function, isKey in
      isKey
        ? .first : function.choosesValue && function != .min && function != .max ? .minBy : function
    }
    (columns, connection) = (view.columns, statement.connection)
    (run, objectWriter) = (RecordRun(input, of: statement), ObjectWriter(view.columns))
    feed = SourceFeed(includesHeaders: false)
    scan = try state.connection.prepare(StateFile.selectRange)
    table = try SlotTable(plan, rows: self, on: connection)
    // The output statement has the numbers of `:start` and `:end` instead of their names.
    var kinds = plan.columnKinds(input.resultKinds)
    for name in [":start", ":end"] {
      kinds["?\(sqlite3_bind_parameter_index(statement.compiled.handle, name))"] = .instant
    }
    merge = try statement.derive(sql, columnKinds: kinds)
    statement.tables[0].source = feed
  }

  private static let unsupported = Set(
    words:
      "collate json json_array json_insert json_object json_quote json_replace json_set")

  /// Has no effect if it throws an error that the record caused.
  func add(_ row: RecordRow, time: Int64, group: RawBytes) throws(SQLError) {
    if pendingBytes > Self.pendingBytesMax { try flush() }
    feed.show(row)
    defer { run.reset() }
    let matches = try run.step()
    writeKey(group, time, into: &key)
    guard matches else {
      if plan.termCount == 0 { _ = try partial(slots: 0) }
      return
    }
    for slot in slots where slot.function.adds {
      try connection.requireNumber(input[slot.inputColumn])
    }
    key.writeASCII("[")
    for column in keyColumns {
      GroupKey.write(element: SQLValue(input[column]), into: &key)
      key.writeASCII(",")
    }
    var partial = try partial(slots: slots.count)
    // The record then gets an entry of its own, so that the window as a whole decides whether its sum overflows.
    for index in slots.indices
    where functions[index] == .sum
      && partial.accumulators[index].overflows(adding: input[slots[index].inputColumn])
    {
      key.writeMultipleIntegers(row.shard, row.offset)
      partial = try self.partial(slots: slots.count)
    }
    for index in slots.indices {
      let (function, column) = (slots[index].function, slots[index].inputColumn)
      let deciding = input[function.hasRank ? column + 1 : column]
      guard sqlite3_value_type(deciding) != SQLITE_NULL else { continue }
      if function.hasRank || function == .min || function == .max,
        TimeOrder.isAmbiguous(SQLValue(deciding))
      {
        connection.notes.insert(TimeOrder.ambiguousNote)
      }
      let rank: SQLValue =
        functions[index] == .minBy ? rank(deciding, for: function, row, time: time) : .null
      pendingBytes += try partial.accumulators[index].add(
        functions[index], input[column], rank: rank)
    }
  }

  /// Returns bytes that are lowest for the record whose value the function chooses.
  private func rank(
    _ deciding: OpaquePointer?, for function: Accumulator.Function, _ row: RecordRow, time: Int64
  ) -> SQLValue {
    scratch.clear()
    if function.hasRank {
      scratch.writeSortKey(SQLValue(deciding), isDescending: function.prefersHighest)
    }
    let start = scratch.readableBytes
    if function != .latest { scratch.writeOrdered(time) }
    scratch.writeMultipleIntegers(row.shard, row.offset)
    if function.prefersLater { scratch.invert(from: start) }
    return .blob(scratch.rawBytes)
  }

  private func partial(slots count: Int) throws(SQLError) -> Partial {
    if let number = pendingKeys.number(of: key.rawBytes) { return pending[number] }
    let partial = Partial()
    if let stored = try state.get(key.rawBytes) {
      decode(stored, into: &partial.accumulators)
      partial.isStored = true
      pendingBytes += stored.count
    } else {
      partial.accumulators = Array(repeating: Accumulator(), count: count)
    }
    pendingKeys.add(key.rawBytes)
    pending.append(partial)
    pendingBytes += 256 + key.readableBytes + count * MemoryLayout<Accumulator>.stride
    return partial
  }

  func flush() throws(SQLError) {
    run.end()
    let changed = pendingKeys.sorted { !pending[$0].isStored || !pending[$0].accumulators.isEmpty }
    for (key, number) in changed {
      let partial = pending[number]
      scratch.clear()
      for (accumulator, function) in zip(partial.accumulators, functions) {
        accumulator.write(function, into: &scratch)
        if function.adds { scratch.writeInteger(accumulator.roundingError.bitPattern) }
      }
      try state.put(key, scratch.rawBytes)
      if !partial.isStored { state.rowCount += 1 }
    }
    (pendingKeys, pending, pendingBytes) = (KeyTable(), [], 0)
  }

  private func decode(_ stored: RawBytes, into accumulators: inout [Accumulator]) {
    accumulators.removeAll(keepingCapacity: true)
    var decoder = StateDecoder(stored)
    for function in functions where !stored.isEmpty {
      var accumulator = Accumulator(function, from: &decoder)
      if function.adds { accumulator.roundingError = decoder.real() }
      accumulators.append(accumulator)
    }
  }

  // MARK: Erasure

  /// Whether the panes are grouped by the `_key` of the source.
  func hasKeys(of table: String) -> Bool { plan.term(withKeyOf: table) != nil }

  /// Whether the result column with this name is that key.
  func showsKey(of table: String, as name: String?) -> Bool {
    guard let term = plan.term(withKeyOf: table) else { return false }
    return zip(columns, plan.results).contains { column, result in
      if case .slot(term) = result { column.name == name } else { false }
    }
  }

  /// Returns nil unless the panes are grouped by the `_key` of the source.
  func search(of table: String, _ target: ErasureTarget) -> StateSearch? {
    guard let term = plan.term(withKeyOf: table) else { return nil }
    let panes = KeyRange(.panes, in: .first)
    let removal = StateSearch.Removal.call { [state] key, _ throws(SQLError) in
      try state.delete(panes.start.followed(by: key))
      state.rowCount -= 1
    }
    return StateSearch(panes, removal) { [self] _, value in
      decode(value, into: &current)
      return current.dropFirst(term).first?.withResult(.first) { stored -> Bool in
        if case .text(let key) = stored { target.keys.contains(key) } else { false }
      } ?? false
    }
  }

  // MARK: Windows

  func show(_ times: Range<Int64>, group: RawBytes) {
    writeKey(group, times.lowerBound, into: &visible.start)
    writeKey(group, times.upperBound, into: &visible.end)
  }

  func delete(_ times: Range<Int64>, group: RawBytes) throws(SQLError) {
    sqlite3_reset(scan)
    show(times, group: group)
    state.rowCount -= try state.delete(visible)
  }

  func firstTime() throws(SQLError) -> Int64? {
    try state.first(1, in: KeyRange(.panes, in: .first)).first?.key.dropping(first: 1).decode {
      $0.ordered()
    }
  }

  private func writeKey(_ group: RawBytes, _ time: Int64, into key: inout ByteBuffer) {
    key.clear()
    key.writeInteger(Keyspace.panes.rawValue)
    key.writeBytes(group)
    key.writeOrdered(grid.startOfPane(containing: time))
  }

  func moveToFirst() throws(SQLError) -> Bool {
    try state.connection.start(scan, visible.start.rawBytes, visible.end.rawBytes)
    return try moveToNext()
  }

  func moveToNext() throws(SQLError) -> Bool {
    while try state.connection.step(scan) {
      decode(try state.connection.entry(of: scan).value, into: &current)
      if !current.isEmpty { return true }
    }
    return false
  }

  func setResult(of context: OpaquePointer?, slot: Int, isExtra: Bool) {
    switch (functions[slot], isExtra) {
    case (.avg, _):
      current[slot].withResult(isExtra ? .count : .total) { $0.setResult(of: context) }
    case (let function, false): current[slot].withResult(function) { $0.setResult(of: context) }
    case (.minBy, true): current[slot].rank.withValue { $0.setResult(of: context) }
    case (_, true):
      current[slot].withResult(.first) { if case .boolean = $0 { sqlite3_result_int(context, 1) } }
    }
  }

  func writeObject(into buffer: inout ByteBuffer) {
    for index in plan.results.indices {
      var (value, isBoolean) = (SQLValue(merge?[index]), false)
      if case .slot(let slot) = plan.results[index], slots[slot].isField,
        sqlite3_value_int(merge?[columns.count + slot]) == 1
      {
        (value, isBoolean) = (.boolean(value.exactInteger == 1), true)
      }
      if !isBoolean { value = value.computed }
      guard let loss = objectWriter.write(value, column: index, into: &buffer) else { continue }
      connection.notes.insert(loss.note(about: "The column \(columns[index].name)"))
    }
    objectWriter.finish(into: &buffer)
  }
}
