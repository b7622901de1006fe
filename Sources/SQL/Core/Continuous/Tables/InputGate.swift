// Prepares the records of one input of a stage for storage: gives them keys, and lets time pass for them.
//
// A stage does not read the clock. It reads a time that is stored in the headers of each row, so that a row can be
// retracted exactly as it was added. When a comparison with `now()` is due to change its result for a row, a timer
// replaces the row with one that has a later time. A row that can never pass the stage's conditions is not stored.
import NIOCore
import Wire

final class InputGate {
  /// The difference between the sides of a comparison with the clock, which changes by one in each millisecond.
  struct Gap {
    var sql: String
    var grows: Bool
  }

  /// One occurrence of the input in `FROM`.
  struct Use {
    var alias: String
    var table: String
    /// The conditions that name no other table, without and with the clock.
    var filter: String
    var timeFilter: String
    var gaps: [Gap]
  }

  struct Rules {
    enum Kind {
      case table
      /// The result of an earlier stage, where only `null` deletes.
      case stage
      /// Each record is a row, whose key is its position.
      case stream
    }

    var kind: Kind
    var uses: [Use] = []

    var readsClock: Bool { uses.contains { !$0.gaps.isEmpty } }
  }

  private static let clockName = StageText.hidden + "now"
  private static let keyName = StageText.hidden + "key"

  static func clock(of alias: String) -> String { "ms(\(alias)._headers ->> '\(clockName)')" }

  static func originalKey(of alias: String) -> String {
    "CAST(\(alias)._headers ->> '\(keyName)' AS TEXT)"
  }

  private let rules: Rules
  private let table: ContinuousStatement.Table
  private let state: StateFile
  private let timers: KeyRange
  private let keepsOriginalKey: Bool
  private let feed = SourceFeed(includesHeaders: false)
  /// One for each use: whether the row passes the filters, and its gaps.
  private var tests: [DerivedStatement] = []
  private var key = ByteBuffer()
  private var headers = ByteBuffer()

  /// Returns nil if the input's records are stored as they are.
  init?(input: Int, of statement: ContinuousStatement, in state: StateFile) throws(SQLError) {
    guard let rules = statement.stage?.inputs[statement.inputs[input].table],
      rules.kind == .stream || rules.readsClock
    else { return nil }
    (self.rules, self.state, table) = (rules, state, statement.tables[input])
    timers = KeyRange(
      prefix: statement.keyScope[.timers].start.followed(by: ByteBuffer(integer: UInt8(input))))
    keepsOriginalKey = rules.uses.contains {
      statement.definition.sql.contains(Self.originalKey(of: $0.alias))
    }
    for use in rules.uses {
      let filters = [use.filter, use.timeFilter].map { "CASE WHEN \($0) THEN 1 END" }
      let columns = (filters + use.gaps.map(\.sql)).joined(separator: ", ")
      tests.append(try statement.derive("SELECT \(columns) FROM \(use.table)"))
    }
  }

  /// Returns the record as it is stored. Its bytes are valid until the next call.
  func admit(_ record: RecordRow, nowMilliseconds: Int64) -> RecordRow {
    var row = stamp(
      record, nowMilliseconds, key: keepsOriginalKey && rules.kind == .stream ? record.key : nil)
    guard rules.kind == .stream else { return row }
    key.clear()
    key.writeString("[\(row.shard),\(row.offset)]")
    row.key = key.rawBytes
    return row
  }

  /// Returns the row with another time. Its headers are valid until the next call.
  func stamp(_ row: RecordRow, _ nowMilliseconds: Int64, key: RawBytes? = nil) -> RecordRow {
    headers.clear()
    headers.writeObject(row.headers) { $0.elementsEqual(Self.clockName.utf8) ? .remove : .keep }
    headers.moveWriterIndex(to: headers.writerIndex - 1)
    if headers.readableBytes > 1 { headers.writeASCII(",") }
    headers.writeString("\"\(Self.clockName)\":\(nowMilliseconds)")
    if let key {
      headers.writeString(",\"\(Self.keyName)\":")
      JSONText.writeEscapedString(key, into: &headers)
    }
    headers.writeASCII("}")
    var stamped = row
    stamped.headers = headers.rawBytes
    return stamped
  }

  /// Returns whether a stamped row can ever matter, and the next time at which one of its comparisons can change.
  func examine(_ row: RecordRow) throws(SQLError) -> (isKept: Bool, dueMilliseconds: Int64?) {
    let store = table.source
    table.source = feed
    defer { table.source = store }
    feed.show(row)
    let time = Array(Self.clockName.utf8).withUnsafeBytes {
      JSONMembers.value(named: $0, in: row.headers).flatMap { Int64($0.string) }
    }
    var (isKept, due) = (false, Int64?.none)
    for (use, test) in zip(rules.uses, tests) {
      defer { test.reset() }
      guard try test.step(), SQLValue(test[0]).number != nil else { continue }
      if SQLValue(test[1]).number != nil { isKept = true }
      for (index, gap) in use.gaps.enumerated() {
        guard let size = SQLValue(test[2 + index]).exactInteger, size.magnitude < 1 << 62,
          let now = time
        else { continue }
        // A comparison changes when its sides become equal, or a millisecond later.
        let equalAt = gap.grows ? now - size : now + size
        if equalAt >= now { due = min(due ?? .max, max(equalAt, now + 1)) }
      }
    }
    return (isKept || due != nil, due)
  }

  func setTimer(at milliseconds: Int64, for key: RawBytes, isSet: Bool) throws(SQLError) {
    var entry = timers.start
    entry.writeOrdered(milliseconds)
    entry.writeBytes(key)
    if isSet { try state.put(entry, ByteBuffer()) } else { try state.delete(entry) }
  }

  func firstTimer() throws(SQLError) -> (milliseconds: Int64, key: ByteBuffer)? {
    try state.first(1, in: timers).first?.key.dropping(first: timers.start.readableBytes).decode {
      ($0.ordered(), ByteBuffer(bytes: $0.rest))
    }
  }
}
