// Evaluates the steps of a view with `refresh`: stores its inputs, runs its statement again, and emits the differences.
import CSQLite
import NIOCore
import SQLErasure
import Wire

/// A table is stored by key. A stream is stored by time, shard and offset, so that `keep` deletes one range.
package final class RefreshEvaluator: StepEvaluator {
  package let plan: ContinuousPlan
  package let bank: StateBank
  private let statement: ContinuousStatement
  private let state: StateFile
  private let intervalMilliseconds: Int64
  private var stores: [RecordStore] = []
  private let rows: GroupStore
  private let feed: SourceFeed
  private let encoder: RowEncoder
  /// The result columns that identify a row, if the statement has such.
  private let keyColumns: [Int32]?
  /// Exists while the rows match the stored inputs.
  private let currentKey: ByteBuffer
  /// When the last run began, and when the next one is due. Both are nil before the first step.
  private var times: (last: Int64, next: Int64)?
  private var key = ByteBuffer()

  package init(_ statement: ContinuousStatement, intervalMilliseconds: Int64, in state: StateFile)
    throws(SQLError)
  {
    let definition = statement.definition
    guard definition.joins.isEmpty, definition.per.isEmpty else {
      throw SQLError(
        .invalid,
        "A view with `refresh` has no `join` and no `per`. List the inputs in `tables`, and use "
          + "row_number() for a top list of each group.")
    }
    guard definition.keepMilliseconds == nil || statement.inputs.contains(where: { !$0.isTable })
    else {
      throw SQLError(
        .invalid, "`keep` drops the old records of plain streams, but all inputs are tables.")
    }
    (self.statement, self.state, self.intervalMilliseconds) = (
      statement, state, intervalMilliseconds
    )
    bank = StateBank(ofStatement: definition.statementNumber)
    state.bank = bank
    rows = GroupStore(in: state)
    currentKey = KeyRange(.refresh, in: bank).start
    encoder = RowEncoder(statement.compiled)
    feed = SourceFeed(includesHeaders: StateRecord(for: statement.compiled).keepsHeaders)
    keyColumns = encoder.columns.contains(where: \.isStar) ? nil : Self.keyColumns(of: statement)
    var plan = statement.makePlan()
    let tree = statement.compiled.tree
    plan.readsClock = tree.expressions.contains(where: tree.isVolatile)
    for (index, input) in statement.inputs.enumerated() {
      stores.append(RecordStore(input: index, of: statement.compiled, in: state))
      stores[index].isKeyed = input.isTable
      statement.tables[index].source = stores[index]
      guard !input.isTable, definition.keepMilliseconds == nil else { continue }
      plan.warnings.append(
        "The view stores the records of \(input.table) permanently, so its state grows with that "
          + "stream. Set `keep` to drop the old ones.")
    }
    self.plan = plan
  }

  private static func keyColumns(of statement: ContinuousStatement) -> [Int32]? {
    guard let syntax = statement.compiled.parse(), syntax.tree.root.selects.count == 1,
      case let select = syntax.tree.root.selects[0], select.isAggregate || select.isDistinct,
      select.results.allSatisfy({ $0.expression != nil })
    else { return nil }
    let results = select.results.compactMap(\.expression).map(syntax.signature)
    guard select.isAggregate else { return results.indices.map(Int32.init) }
    let positions = select.groupTerms.compactMap {
      results.firstIndex(of: syntax.signature(syntax.names.expression(ofTerm: $0)))
    }
    return positions.count == select.groupTerms.count ? positions.map(Int32.init) : nil
  }

  package func stageRows() -> [Int] { [] }
  package func failedRows() -> Int { 0 }

  package func trace(ofInput input: Int) -> InputTrace { .earlierRows }

  package var recomputesRows: Bool { true }

  package func retractor(of target: ErasureTarget) -> Retractor {
    guard let input = target.input else { return Retractor() }
    guard !statement.inputs[input].isTable else {
      return Retractor(
        searches: [StateSearch(latestRecordsIn: stores[input].keyspace, target)],
        needsLaterRecords: true)
    }
    let search = stores[input].search(target) { [state, currentKey] () throws(SQLError) in
      try state.delete(currentKey)
    }
    return Retractor(searches: [search])
  }

  package func run(_ step: ContinuousStep, recordBytesMax: Int, timeLimit: Duration)
    throws(SQLError)
    -> StepResult
  {
    state.bank = bank
    let output = StepOutput(for: step, recordBytesMax: recordBytesMax, timeLimit: timeLimit)
    let now = step.nowMilliseconds
    var times = self.times ?? (now, now)
    let wasCurrent = try state.get(currentKey) != nil
    let (hasDropped, nextDrop) = try dropOldRecords(step)
    var isCurrent = try !store(step, output: output) && !hasDropped && wasCurrent
    let hasRecordsLeft = output.result.hasMore
    // Large differences take several steps.
    try rows.saveCommit(isPartial: false, output: output) {}
    // A run waits for the records that precede its due time, so that it is not repeated throughout a backlog.
    if !isCurrent || plan.readsClock, !step.isPartial, !hasRecordsLeft, output.byteCount == 0,
      !output.result.hasMore,
      step.expiryMilliseconds >= (step.refreshesNow ? times.last : times.next)
    {
      let start = Deadline.nowNanoseconds
      try refresh(step, output: output, timeLimit: timeLimit)
      isCurrent = true
      times = (now, now + (Deadline.nowNanoseconds - start) / 1_000_000 + intervalMilliseconds)
    }
    // A clock that was set back must not delay the next run.
    self.times = times.last > now ? (now, now) : times
    if isCurrent, !wasCurrent { try state.put(currentKey, ByteBuffer()) }
    if wasCurrent, !isCurrent { try state.delete(currentKey) }
    ChangeData.check(step, of: statement)
    var result = output.finish()
    result.awaitsRefresh = !isCurrent
    result.nextExpiryMilliseconds =
      !isCurrent || plan.readsClock ? times.next : nextDrop.map { max($0, times.next) }
    result.fields.merge(statement.compiled.takeObservations())
    return result
  }

  /// Returns whether an input has changed.
  private func store(_ step: ContinuousStep, output: StepOutput) throws(SQLError) -> Bool {
    var hasChanged = false
    try feed.forEachRecord(of: step, inputs: stores.indices, output: output) {
      row throws(SQLError) in
      let (input, store) = (statement.inputs[feed.input], stores[feed.input])
      if !input.isTable {
        guard row.timeMilliseconds >= oldestKept(step) else { return true }
        key.clear()
        for number in [row.timeMilliseconds, Int64(row.shard), row.offset] {
          key.writeOrdered(number)
        }
        try store.put(row, at: key.rawBytes)
      } else if let key = row.key {
        if row.isDelete { try store.delete(key) } else { try store.put(row, at: key) }
      } else {
        throw SQLError(.failed, ChangeData.explainMissingKey(in: input.table))
      }
      hasChanged = true
      return true
    }
    return hasChanged
  }

  private func oldestKept(_ step: ContinuousStep) -> Int64 {
    statement.definition.keepMilliseconds.map { step.nowMilliseconds - $0 } ?? .min
  }

  /// Applies `keep`. Also returns a time before which it drops nothing more, unless no record is left.
  private func dropOldRecords(_ step: ContinuousStep) throws(SQLError) -> (Bool, next: Int64?) {
    guard let keep = statement.definition.keepMilliseconds else { return (false, nil) }
    var (hasDropped, next) = (false, step.batches.isEmpty ? nil : step.nowMilliseconds)
    key.clear()
    key.writeOrdered(oldestKept(step))
    for (store, input) in zip(stores, statement.inputs) where !input.isTable {
      var oldest: Int64?
      try store.scan(from: .empty, to: nil) { _, row in
        oldest = row.timeMilliseconds
        return false
      }
      guard let oldest else { continue }
      next = min(next ?? .max, Int64(clamping: Int128(oldest) + Int128(keep) + 1))
      guard oldest < oldestKept(step) else { continue }
      try store.delete(from: .empty, to: key.rawBytes)
      hasDropped = true
    }
    return (hasDropped, next)
  }

  private func refresh(_ step: ContinuousStep, output: StepOutput, timeLimit: Duration)
    throws(SQLError)
  {
    statement.connection.deadline = .cpuTime(timeLimit)
    statement.connection.statementTime.milliseconds = step.nowMilliseconds
    let changes: [(key: ByteBuffer, row: ByteBuffer)]
    do {
      changes = try differences(output)
    } catch {
      guard error.isCausedByRecord else {
        throw error == .interrupted ? .stepTimeout(timeLimit) : error
      }
      // Skipping the run would leave outdated rows that look current, and the next run would fail too.
      throw SQLError(
        .failed,
        "The refresh failed. \(error.message) Correct the row that causes this and resume. If "
          + "it is a record of a plain stream, change the statement with a rebuild, and then "
          + "reset the view.")
    }
    let bytes = changes.reduce(0) { $0 + $1.key.readableBytes + $1.row.readableBytes + 32 }
    let isLarge = bytes > StepResult.outputBytesTarget
    try rows.saveCommit(isPartial: isLarge, output: output) { () throws(SQLError) in
      for (key, row) in changes.sortedByKey(\.key) { try rows.setRow(row, of: key, output: output) }
    }
    if isLarge { output.result.hasMore = true }
  }

  /// Runs the statement, and returns the rows that differ from the stored ones. A removed row is empty.
  private func differences(_ output: StepOutput) throws(SQLError) -> [(
    key: ByteBuffer, row: ByteBuffer
  )] {
    defer { statement.compiled.reset() }
    var changes: [(key: ByteBuffer, row: ByteBuffer)] = []
    // How often each key has occurred. Equal rows get numbered keys.
    var counts: [ByteBuffer: Int] = [:]
    var row = ByteBuffer()
    while try statement.compiled.step() {
      row.clear()
      try encoder.writeObject(into: &row)
      writeKey(of: row)
      if let count = counts[key] {
        counts[key] = count + 1
        key.writeString(":\(count)")
      }
      let owned = ByteBuffer(bytes: key.rawBytes)
      counts[owned] = 1
      try output.checkSize(key: key.rawBytes, value: row.rawBytes)
      if try rows.row(of: owned) != row { changes.append((owned, ByteBuffer(bytes: row.rawBytes))) }
    }
    encoder.noteBooleans()
    let range = KeyRange(.rows, in: bank)
    defer { withExtendedLifetime(range) {} }
    try state.scan(from: range.start.rawBytes, to: range.end.rawBytes) { entry in
      let stored = ByteBuffer(bytes: entry.key.dropFirst())
      if counts[stored] == nil { changes.append((stored, ByteBuffer())) }
      return true
    }
    return changes
  }

  private func writeKey(of row: ByteBuffer) {
    key.clear()
    let values = keyColumns?.map { SQLValue(sqlite3_column_value(statement.compiled.handle, $0)) }
    if let values, values.count == 1 {
      GroupKey.write(single: values[0], isAlwaysText: false, into: &key)
    } else if let values {
      key.writeASCII("[")
      for (index, value) in values.enumerated() {
        if index > 0 { key.writeASCII(",") }
        GroupKey.write(element: value, into: &key)
      }
      key.writeASCII("]")
    }
    guard values == nil || key.readableBytes > GroupKey.bytesMax - 32 else { return }
    key.clear()
    key.writeString("~" + String(row.withUnsafeReadableBytes { KeyHash.xxh64($0) }, radix: 16))
  }
}
