// Prepares the records of one input of a stage for storage, and finds the rows that a moving bound has passed.
//
// A stage reads neither the clock nor a scalar subquery that it compares rows with. It reads copies of their values
// from the headers of each row, so that a row can be retracted exactly as it was added. A row gets newer copies only
// when one of its comparisons can change. A row that can never pass the stage's conditions is not stored.
import NIOCore
import Wire

package final class InputGate {
  /// The difference between the sides of a comparison with the clock, which changes by one in each millisecond.
  package struct Gap {
    package var sql: String
    var grows: Bool

    package init(sql: String, grows: Bool) { (self.sql, self.grows) = (sql, grows) }
  }

  /// A comparison of each row with the only row of an earlier stage.
  package struct Threshold {
    /// The name of that row's column, and of its copy.
    package var name: String
    /// The compared value of the input's row.
    package var sql: String
    /// Whether only the rows that equal the former or the current value can change.
    var isEquality: Bool
    package var stage: UInt8 = 0

    package init(name: String, sql: String, isEquality: Bool) {
      (self.name, self.sql, self.isEquality) = (name, sql, isEquality)
    }
  }

  /// One occurrence of the input in `FROM`.
  package struct Use {
    package var alias: String
    var table: String
    /// The conditions that name no other table, without and with the clock.
    package var filter: String
    package var timeFilter: String
    package var gaps: [Gap]
    package var thresholds: [Threshold]

    package init(
      alias: String, table: String, filter: String, timeFilter: String, gaps: [Gap],
      thresholds: [Threshold]
    ) {
      (self.alias, self.table, self.filter, self.timeFilter) = (alias, table, filter, timeFilter)
      (self.gaps, self.thresholds) = (gaps, thresholds)
    }
  }

  package struct Rules {
    package enum Kind {
      case table
      /// The result of an earlier stage, where only `null` deletes.
      case stage
      /// Each record is a row, whose key is its position.
      case stream
    }

    package var kind: Kind
    package var uses: [Use] = []

    package init(kind: Kind) { self.kind = kind }

    package var readsClock: Bool { uses.contains { !$0.gaps.isEmpty } }
    package var changesRecords: Bool {
      kind == .stream || readsClock || uses.contains { !$0.thresholds.isEmpty }
    }
  }

  /// The last byte of a prefix. That of a threshold's index is its position.
  private enum Part: UInt8 { case timers = 254, appliedValues }

  private static let clockName = StageText.hidden + "now"
  private static let keyName = StageText.hidden + "key"

  package static func clock(of alias: String) -> String { "ms(\(header(clockName, of: alias)))" }
  package static func header(_ name: String, of alias: String) -> String {
    "\(alias)._headers ->> '\(name)'"
  }

  package static func originalKey(of alias: String) -> String {
    "CAST(\(header(keyName, of: alias)) AS TEXT)"
  }

  private let rules: Rules
  private let table: ContinuousStatement.Table
  private let state: StateFile
  private let bank: StateBank
  private let prefix: ByteBuffer
  private let keepsOriginalKey: Bool
  private let thresholds: [Threshold]
  /// The JSON of each threshold's current value.
  private var values: [ByteBuffer] = []
  private let feed = SourceFeed(includesHeaders: false)
  /// One for each use: whether the row passes the filters, its gaps, and its values for the thresholds.
  private var tests: [DerivedStatement] = []
  private var key = ByteBuffer()
  private var headers = ByteBuffer()

  /// Returns nil if the input's records are stored as they are.
  init?(input: Int, of statement: ContinuousStatement, in state: StateFile) throws(SQLError) {
    guard let rules = statement.stage?.inputs[statement.inputs[input].table], rules.changesRecords
    else { return nil }
    (self.rules, self.state, table) = (rules, state, statement.tables[input])
    (bank, thresholds) = (statement.keyScope.bank, rules.uses.flatMap(\.thresholds))
    prefix = statement.keyScope[.bounds].start.followed(by: ByteBuffer(integer: UInt8(input)))
    keepsOriginalKey =
      rules.kind == .stream
      && rules.uses.contains {
        statement.definition.sql.contains(Self.originalKey(of: $0.alias))
      }
    // A derived statement must number its parameters as the stage does.
    let tokens = statement.compiled.text.tokens
    let numbers = Dictionary(StatementParameters.numbers(in: tokens).map { (tokens[$0].text, $1) })
    { $1 }
    for use in rules.uses {
      let filters = [use.filter, use.timeFilter].map { "CASE WHEN \($0) THEN 1 END" }
      let columns = filters + use.gaps.map(\.sql) + use.thresholds.map(\.sql)
      var test = SQLText(
        "SELECT \(columns.joined(separator: ", ")) FROM \(use.table)", in: .statement)
      for (index, token) in test.tokens.enumerated() where token.kind == .parameter {
        test.replace(index, with: "?\(numbers[token.text] ?? 0)")
      }
      tests.append(try statement.derive(String(decoding: test.rewritten, as: UTF8.self)))
    }
  }

  private func start(_ part: UInt8) -> ByteBuffer { prefix.followed(by: ByteBuffer(integer: part)) }

  /// Returns the record as it is stored. Its bytes are valid until the next call.
  func admit(_ record: RecordRow, nowMilliseconds: Int64) -> RecordRow {
    var row = stamp(record, nowMilliseconds, key: keepsOriginalKey ? record.key : nil)
    guard rules.kind == .stream else { return row }
    key.clear()
    key.writeString("[\(row.shard),\(row.offset)]")
    row.key = key.rawBytes
    return row
  }

  /// Returns the row with the current time and thresholds. Its headers are valid until the next call.
  func stamp(_ row: RecordRow, _ nowMilliseconds: Int64, key: RawBytes? = nil) -> RecordRow {
    headers.clear()
    headers.writeObject(row.headers) {
      $0.starts(with: StageText.hidden.utf8) && !$0.elementsEqual(Self.keyName.utf8)
        ? .remove : .keep
    }
    headers.moveWriterIndex(to: headers.writerIndex - 1)
    if headers.readableBytes > 1 { headers.writeASCII(",") }
    headers.writeString("\"\(Self.clockName)\":\(nowMilliseconds)")
    for (threshold, value) in zip(thresholds, values) {
      headers.writeString(",\"\(threshold.name)\":")
      headers.writeImmutableBuffer(value)
    }
    if let key {
      headers.writeString(",\"\(Self.keyName)\":")
      JSONText.writeEscapedString(key, into: &headers)
    }
    headers.writeASCII("}")
    var stamped = row
    stamped.headers = headers.rawBytes
    return stamped
  }

  /// Returns the keys under which a stamped row waits for the clock and the thresholds, or nil if it can never matter.
  /// The value of such an entry is the row's key.
  func entries(of row: RecordRow, at key: RawBytes) throws(SQLError) -> [ByteBuffer]? {
    let store = table.source
    table.source = feed
    defer { table.source = store }
    feed.show(row)
    let time = Array(Self.clockName.utf8).withUnsafeBytes {
      JSONMembers.value(named: $0, in: row.headers).flatMap { Int64($0.string) }
    }
    var (isKept, due, entries, first) = (false, Int64?.none, [ByteBuffer](), 0)
    for (use, test) in zip(rules.uses, tests) {
      defer {
        test.reset()
        first += use.thresholds.count
      }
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
      for index in use.thresholds.indices {
        let value = SQLValue(test[2 + use.gaps.count + index])
        if case .null = value { continue }
        entries.append(start(UInt8(first + index)))
        entries[entries.count - 1].writeSortKey(value)
      }
    }
    if let due {
      entries.append(start(Part.timers.rawValue))
      entries[entries.count - 1].writeOrdered(due)
    }
    for index in entries.indices { entries[index].writeBytes(key) }
    return isKept || due != nil ? entries : nil
  }

  func firstTimer() throws(SQLError) -> (milliseconds: Int64, entry: StateFile.OwnedEntry)? {
    let timers = KeyRange(prefix: start(Part.timers.rawValue))
    return try state.first(1, in: timers).first.map { entry in
      (entry.key.dropping(first: timers.start.readableBytes).decode { $0.ordered() }, entry)
    }
  }

  /// Adopts the current values of the thresholds. Call it at the start of each step.
  /// - Returns: The entries of the rows that lie between a threshold's former and current value.
  func moveThresholds() throws(SQLError) -> [KeyRange] {
    values = []
    var passed: [KeyRange] = []
    let null = ByteBuffer(staticString: "null")
    // A comparison with NULL differs for every row, and an integer beyond 64 bits has no place among the numbers.
    func isOrdered(_ json: ByteBuffer) -> Bool {
      json != null && SQLValue.decoding(json: json.rawBytes) { $0.longDecimal == nil }
    }
    for (index, threshold) in thresholds.enumerated() {
      let rows = GroupStore(in: state, scope: KeyScope(bank: bank, stage: threshold.stage))
      let value =
        try rows.row(of: ByteBuffer(staticString: "[]"))?.withUnsafeReadableBytes { row in
          Array(threshold.name.utf8).withUnsafeBytes { JSONMembers.value(named: $0, in: row) }
            .map { ByteBuffer(bytes: $0) }
        } ?? null
      values.append(value)
      let appliedKey = start(Part.appliedValues.rawValue).followed(
        by: ByteBuffer(integer: UInt8(index)))
      let applied = try state.get(appliedKey) ?? null
      guard applied != value else { continue }
      try state.put(appliedKey, value)
      let prefix = start(UInt8(index))
      guard isOrdered(applied), isOrdered(value) else {
        passed.append(KeyRange(prefix: prefix))
        continue
      }
      let ends = [applied, value].map { Self.entries(near: $0, after: prefix) }.sortedByKey(\.start)
      let areApart = ends[0].end.rawBytes.precedes(ends[1].start.rawBytes)
      passed +=
        threshold.isEquality && areApart ? ends : [KeyRange(start: ends[0].start, end: ends[1].end)]
    }
    return passed
  }

  /// The entries that can equal a JSON value. The entry of a long decimal has a real, which can be off by a rounding.
  private static func entries(near json: ByteBuffer, after prefix: ByteBuffer) -> KeyRange {
    let keys = [-4.0, 4.0].map { steps in
      var key = prefix
      SQLValue.decoding(json: json.rawBytes) { value in
        key.writeSortKey(value.number.map { .real($0 + steps * $0.ulp) } ?? value)
      }
      return key
    }
    return KeyRange(start: keys[0], end: KeyRange(prefix: keys[1]).end)
  }
}
