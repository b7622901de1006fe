// Runs a query with a window or an interval join: holds its records, and emits results as the watermark passes them.
//
// Wire/SQL/ContinuousStep.swift explains how the watermark moves, and docs/event-time.md what users can rely on.
import CSQLite
import NIOCore
import SQLErasure
import Wire

/// Decides how long records are held and when the statement runs over them. It keeps nothing in memory between steps.
protocol TimeGrouping: AnyObject {
  /// Starts a series of calls of `isLate` and `add`.
  func begin(at watermark: Int64) throws(SQLError)
  /// Whether every window or interval that the record belongs to has closed.
  func isLate(_ row: RecordRow, time: Int64, in table: TimedTable) throws(SQLError) -> Bool
  /// Whether a record that is not late can also belong to a window or interval that has closed. Call it before `add`.
  func isPartlyLate(_ row: RecordRow, time: Int64, in table: TimedTable) throws(SQLError) -> Bool
  /// Stores a record that is not late. Has no effect if it throws an error that the record caused.
  func add(_ row: RecordRow, time: Int64, to table: TimedTable) throws(SQLError)
  /// Ends a series of calls of `add`.
  func flush() throws(SQLError)
  /// Emits what the watermark completes and drops the records that are no longer needed.
  /// - Returns: False if `emitter` ended the step first.
  func close(upTo watermark: Int64, with emitter: inout Emitter) throws(SQLError) -> Bool
  /// Returns the lowest watermark for which `close` has work.
  func nextClose() throws(SQLError) -> Int64?
}

/// The byte that follows `Keyspace.eventTime` in a key.
package enum EventTimeKey: UInt8 {
  case watermark, closedWindows, sessionsByGroup, sessionsByEnd
  /// See `Emitter.writtenRows`.
  case writtenRows
  /// A stored time before which source records are rejected, because their joined records are no longer held.
  case earliestSource
  /// The watermark at which a record last started a session in the past, where it can overlap a closed one.
  case overlappingSessions

  package var prefix: ByteBuffer { ByteBuffer(bytes: [Keyspace.eventTime.rawValue, rawValue]) }
  var end: ByteBuffer { ByteBuffer(bytes: [Keyspace.eventTime.rawValue, rawValue + 1]) }
}

/// Invariant: records are accepted only when the stored watermark completes nothing that is still held. A record can
/// therefore never enter a window that has closed, and a backlog of output stops the input.
final class EventTimeOperator: ContinuousOperator {
  private struct RecordID: Hashable {
    var stream: String
    var shard: Int32
    var offset: Int64
  }

  private let statement: ContinuousStatement
  private let state: StateFile
  private let writer: QueryOutputWriter
  /// One for each input, except that a `latest` input has none.
  private let tables: [TimedTable?]
  private let grouping: any TimeGrouping
  private let panes: PaneStore?
  private let immediate: ImmediateJoin?
  private let filter: RecordExpression?
  private let buffer = RowBuffer()
  /// The records that this step has rejected. A self-join reads each record twice, but must reject it only once.
  private var rejected: Set<RecordID> = []

  init(_ statement: ContinuousStatement, state: StateFile) throws(SQLError) {
    try statement.checkEventTime()
    self.statement = statement
    self.state = state
    var tables: [TimedTable?] = []
    for (index, input) in statement.inputs.enumerated() {
      tables.append(
        input.role == .latest ? nil : try TimedTable(input: index, of: statement, in: state))
    }
    self.tables = tables
    let timed = tables.compactMap { $0 }
    immediate = try ImmediateJoin(statement, tables: timed)
    filter = try statement.definition.windowFilter.map { text throws(SQLError) in
      try RecordExpression(
        text, option: "window.where", owner: statement.connection, table: timed[0].declaration)
    }
    for table in timed where filter?.usesHeaders == true { table.needsHeaders = true }
    guard let window = statement.definition.window else {
      (grouping, panes) = (IntervalJoin(statement, tables: timed, state: state), nil)
      writer = try QueryOutputWriter(statement)
      return
    }
    let grid = try WindowGrid(window)
    if case .session(let gap, let by) = window {
      grouping = try SessionWindows(gap: gap, by: by, tables: timed, state: state)
    } else {
      grouping = FixedWindows(grid: grid, tables: timed, state: state)
    }
    panes = try PaneStore(statement, grid: grid, in: state)
    timed[0].panes = panes
    writer = try QueryOutputWriter(
      statement, derived: panes.flatMap { panes in panes.merge.map { ($0, panes) } })
  }

  var usesPanes: Bool { panes != nil }

  func run(_ step: ContinuousStep, output: StepOutput) throws(SQLError) {
    let endsInput = step.watermarkMilliseconds == .max
    var emitter = Emitter(statement, writer: writer, state: state, step: step, output: output)
    let watermark = try advanceWatermark(to: endsInput ? nil : step.watermarkMilliseconds)
    var isComplete = try grouping.close(upTo: watermark, with: &emitter)
    if isComplete { isComplete = try takeIn(step, watermark: watermark, output: output) }
    if isComplete, endsInput {
      isComplete = try grouping.close(upTo: advanceWatermark(to: .max), with: &emitter)
    }
    output.result.hasMore = !isComplete
    output.result.nextCloseMilliseconds = try grouping.nextClose()
    output.result.earliestOpenMilliseconds = try (grouping as? SessionWindows)?.earliestStart()
    if Invariants.isEnabled { checkInvariants(of: output.result, watermark: watermark) }
  }

  private func checkInvariants(of result: StepResult, watermark: Int64) {
    guard let nextClose = result.nextCloseMilliseconds else { return }
    precondition(result.hasMore || nextClose > watermark, "a closed window still has records")
    precondition(
      result.earliestOpenMilliseconds ?? .min < nextClose, "a session ends before any starts")
  }

  private func advanceWatermark(to requested: Int64?) throws(SQLError) -> Int64 {
    let stored = try state.time(.watermark)
    guard let requested, case let watermark = min(requested, EventTime.afterAll), watermark > stored
    else { return stored }
    try state.setTime(.watermark, to: watermark)
    return watermark
  }

  /// Returns false if records remain.
  private func takeIn(_ step: ContinuousStep, watermark: Int64, output: StepOutput)
    throws(SQLError) -> Bool
  {
    defer { rejected = [] }
    try grouping.begin(at: watermark)
    var (isFull, isComplete) = (false, true)
    for (index, batch) in step.batches.enumerated() where isComplete {
      guard let table = tables[batch.input] else { continue }
      var progress = output.result.progress[index]
      try buffer.forEachRow(of: batch.records, includingHeaders: table.needsHeaders) {
        row throws(SQLError) in
        if isFull {
          isComplete = false
          return false
        }
        do throws(SQLError) {
          switch try table.eventTime(of: row) {
          case .invalid(let reason, let message): reject(row, of: table, reason, message, output)
          case .valid(let time):
            progress.highestTimeMilliseconds = max(progress.highestTimeMilliseconds ?? time, time)
            guard try filter?.evaluate(for: row, { $0.number ?? 0 != 0 }) ?? true else { break }
            if try grouping.isLate(row, time: time, in: table) {
              reject(row, of: table, .late, Self.explainLate(time, watermark: watermark), output)
            } else {
              let isPartlyLate =
                time < watermark ? try grouping.isPartlyLate(row, time: time, in: table) : false
              try immediate?.writeMatches(of: row, time: time, in: table, to: output)
              try grouping.add(row, time: time, to: table)
              guard isPartlyLate else { break }
              let message =
                Self.explainLate(time, watermark: watermark)
                + " The record counts only in the windows or intervals that were still open."
              reject(row, of: table, .late, message, output)
            }
          }
        } catch {
          let isSkipped = error.kind == .limitExceeded && step.skipsFailedWindow
          guard error.isCausedByRecord || (isSkipped && state.isInTransaction) else { throw error }
          reject(row, of: table, .error, error.message, output)
        }
        progress.end = row.streamOffset + 1
        isFull = output.isFull
        return true
      }
      if isComplete { progress.end = batch.records.range.upperBound }
      output.result.progress[index] = progress
    }
    try grouping.flush()
    try panes?.flush()
    if let filter { output.result.fields = filter.takeObservations() }
    return isComplete
  }

  private func reject(
    _ row: RecordRow, of table: TimedTable, _ reason: RejectedRecord.Reason, _ message: String,
    _ output: StepOutput
  ) {
    let id = RecordID(
      stream: statement.inputs[table.input].stream, shard: row.shard, offset: row.offset)
    if rejected.insert(id).inserted { output.reject(row, ofInput: table.input, reason, message) }
  }

  // MARK: Erasure

  func trace(ofInput input: Int) -> InputTrace {
    let (table, keyColumn) = (statement.inputs[input].table, statement.definition.key)
    let keepsKey =
      statement.definition.window == nil
      ? input == 0 && keyColumn == nil : panes?.showsKey(of: table, as: keyColumn) == true
    if let sessions = grouping as? SessionWindows {
      let gap = "The sessions are not formed by the _key of one input, so they cannot be traced."
      return InputTrace(gap: sessions.isByKey ? nil : gap, keepsKey: keepsKey)
    }
    return panes?.hasKeys(of: table) == false ? .ungrouped : InputTrace(keepsKey: keepsKey)
  }

  func retractor(of target: ErasureTarget) -> Retractor {
    guard let input = target.input, let table = tables[input], trace(ofInput: input).gap == nil
    else { return Retractor() }
    if let search = (grouping as? SessionWindows)?.search(target)
      ?? panes?.search(of: statement.inputs[input].table, target)
    {
      return Retractor(searches: [search], needsLaterRecords: true)
    }
    let search = table.store.search(target) { [state] in state.rowCount -= 1 }
    return Retractor(searches: [search])
  }

  /// Adds records again that an erasure has removed with their panes or sessions, unless their windows have closed.
  func restore(_ step: ContinuousStep, output: StepOutput) throws(SQLError) {
    try grouping.begin(at: state.time(.closedWindows))
    for (index, batch) in step.batches.enumerated() {
      guard let table = tables[batch.input] else { continue }
      try buffer.forEachRow(of: batch.records, includingHeaders: table.needsHeaders) {
        row throws(SQLError) in
        do throws(SQLError) {
          try restore(row, to: table)
        } catch {
          guard error.isCausedByRecord else { throw error }
        }
        return true
      }
      output.result.progress[index].end = batch.records.range.upperBound
    }
    try grouping.flush()
    try panes?.flush()
  }

  private func restore(_ row: RecordRow, to table: TimedTable) throws(SQLError) {
    guard case .valid(let time) = try table.eventTime(of: row),
      try filter?.evaluate(for: row, { $0.number ?? 0 != 0 }) ?? true
    else { return }
    if let sessions = grouping as? SessionWindows {
      guard try sessions.wasErased(row, time: time) else { return }
    } else if try grouping.isLate(row, time: time, in: table) {
      return
    }
    try grouping.add(row, time: time, to: table)
  }

  private static func explainLate(_ time: Int64, watermark: Int64) -> String {
    "The event time \(EventTime.format(time)) is late: the watermark is at "
      + "\(EventTime.format(watermark)). To accept such records, raise `lateness` or `idle`."
  }
}

extension StateFile {
  /// False if SQLite has rolled back after an error, which a lack of memory can cause even in a read.
  var isInTransaction: Bool { sqlite3_get_autocommit(connection.handle) == 0 }

  /// Returns a stored time, or `EventTime.beforeAll`.
  package func time(_ key: EventTimeKey) throws(SQLError) -> Int64 {
    let key = key.prefix
    defer { withExtendedLifetime(key) {} }
    guard var decoder = try get(key.rawBytes).map(StateDecoder.init) else {
      return EventTime.beforeAll
    }
    return decoder.ordered()
  }

  package func setTime(_ key: EventTimeKey, to time: Int64) throws(SQLError) {
    try put(key.prefix, time: time)
  }

  func put(_ key: ByteBuffer, time: Int64) throws(SQLError) {
    var value = ByteBuffer()
    value.writeOrdered(time)
    defer { withExtendedLifetime((key, value)) {} }
    try put(key.rawBytes, value.rawBytes)
  }
}
