// The records of one input that wait for the watermark, in the order of their event times.
import NIOCore
import Wire

/// A record's key is the prefix of its session's group, if any, and then its event time, shard and offset. The order in
/// which the statement sees records therefore does not depend on how they were divided into steps.
final class TimedTable {
  let input: Int
  let connection: SQLConnection
  /// Whether the statement or an expression reads `_headers`.
  var needsHeaders: Bool
  let store: RecordStore
  /// Set only during validation.
  let declaration: DeclaredTable?
  /// If set, it holds what the statement needs of the records, and `store` stays empty.
  var panes: PaneStore?

  private let state: StateFile
  private let time: RecordExpression
  private var start = ByteBuffer()
  private var end = ByteBuffer()
  private var hasNotedSeconds = false

  /// Becomes the source of the input's table.
  init(input: Int, of statement: ContinuousStatement, in state: StateFile) throws(SQLError) {
    self.input = input
    self.state = state
    connection = statement.connection
    store = RecordStore(input: input, of: statement.compiled, in: state)
    declaration = statement.definition.knownTables.first {
      $0.name == statement.inputs[input].table
    }
    time = try RecordExpression(
      statement.timeExpression(ofInput: input), option: "time", owner: connection,
      table: declaration)
    needsHeaders = store.format.keepsHeaders || time.usesHeaders
    statement.tables[input].source = store
  }

  func eventTime(of row: RecordRow) throws(SQLError) -> EventTime {
    let result = try time.evaluate(for: row) { EventTime($0, of: row, expression: time.text) }
    if case .valid(let time) = result, TimeFunctions.likelySeconds.contains(time), !hasNotedSeconds
    {
      hasNotedSeconds = true
      connection.notes.insert(
        "Event times are in January or February 1970. If `time` gives seconds, multiply it by 1000."
      )
    }
    return result
  }

  func add(_ row: RecordRow, time: Int64, group: RawBytes = .empty) throws(SQLError) {
    if let panes { return try panes.add(row, time: time, group: group) }
    Self.writeKey(group, time, into: &start)
    start.writeInteger(row.shard, endianness: .big)
    start.writeInteger(row.offset, endianness: .big)
    try store.put(row, at: start.rawBytes)
    state.rowCount += 1
  }

  /// Limits the statement's later scans to these times.
  func show(_ times: Range<Int64>, group: RawBytes = .empty) {
    if let panes { return panes.show(times, group: group) }
    setBounds(times, group: group)
    store.show(from: start.rawBytes, to: end.rawBytes)
  }

  func delete(_ times: Range<Int64>, group: RawBytes = .empty) throws(SQLError) {
    if let panes { return try panes.delete(times, group: group) }
    setBounds(times, group: group)
    state.rowCount -= try store.delete(from: start.rawBytes, to: end.rawBytes)
  }

  // MARK: Tables without groups

  /// Promises that `show` stays within these times until the next call.
  func setSpan(_ times: Range<Int64>) {
    setBounds(times, group: .empty)
    store.setSpan(from: start.rawBytes, to: end.rawBytes)
  }

  func firstTime() throws(SQLError) -> Int64? {
    if let panes { return try panes.firstTime() }
    var first: Int64?
    try store.scan(from: .empty, to: nil) { key, _ in
      first = Self.time(in: key)
      return false
    }
    return first
  }

  /// Visits the records before `limit` in order, until `body` returns false, and deletes those for which it returned
  /// true. `body` may run the statement.
  /// - Returns: Whether no record before `limit` remains.
  func consume(before limit: Int64, _ body: (RecordRow, _ time: Int64) throws(SQLError) -> Bool)
    throws(SQLError) -> Bool
  {
    var (count, isComplete) = (0, true)
    Self.writeKey(.empty, limit, into: &end)
    try store.scan(from: .empty, to: end.rawBytes) { key, row throws(SQLError) in
      isComplete = try body(row, Self.time(in: key))
      if isComplete { count += 1 } else { end = ByteBuffer(bytes: key) }
      return isComplete
    }
    if count > 0 { state.rowCount -= try store.delete(from: .empty, to: end.rawBytes) }
    return isComplete
  }

  private func setBounds(_ times: Range<Int64>, group: RawBytes) {
    Self.writeKey(group, times.lowerBound, into: &start)
    Self.writeKey(group, times.upperBound, into: &end)
  }

  private static func writeKey(_ group: RawBytes, _ time: Int64, into key: inout ByteBuffer) {
    key.clear()
    key.writeBytes(group)
    key.writeOrdered(time)
  }

  private static func time(in key: RawBytes) -> Int64 {
    var decoder = StateDecoder(key)
    return decoder.ordered()
  }
}
