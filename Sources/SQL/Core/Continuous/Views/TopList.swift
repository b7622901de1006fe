// Maintains the rows that `ORDER BY … LIMIT n` selects, overall or for each value of the columns in `per`.
import NIOCore
import Wire

/// A change costs a few lookups, whatever the number of candidates is. Invariants for each list:
///
/// - Each candidate is either listed or waiting, and every listed one precedes every waiting one.
/// - Candidates wait only while `limit` are listed.
/// - The listed candidates are stored in reverse order, so that both sides of the boundary come first in a scan.
final class TopList {
  private struct Candidate {
    /// The sort key, which ends with the row's key.
    var rank: ByteBuffer
    var key: ByteBuffer
  }

  private struct Changes {
    var removed: [Candidate] = []
    var added: [Candidate] = []
  }

  private struct Direction {
    var isDescending: Bool
    var hasNullsFirst: Bool
  }

  private enum Part: UInt8 { case count, listed, waiting }

  private let limit: Int64
  private let per: [[UInt8]]
  private let order: [(name: [UInt8], term: Direction, isDecimal: Bool)]
  /// False if no row is ever removed, so that one which has left the list cannot return.
  private let keepsDisplaced: Bool
  /// The column that has each row's position in its list.
  private let numberColumn: [UInt8]?
  private let state: StateFile
  private let connection: SQLConnection
  private let prefix: ByteBuffer
  private let rows: GroupStore
  /// By the prefix of each list's keys.
  private var changes: [ByteBuffer: Changes] = [:]

  /// Returns nil if the statement has no top list.
  init?(
    for statement: ContinuousStatement, _ view: ViewSelect, in state: StateFile,
    keepsDisplaced: Bool
  ) throws(SQLError) {
    let per = statement.definition.per
    guard !view.select.order.isEmpty || !view.limit.isEmpty || !per.isEmpty else { return nil }
    guard !view.select.order.isEmpty, let limit = Int64(view.sql(view.limit)), limit > 0 else {
      throw view.error(
        "A top list needs both ORDER BY and LIMIT with a positive number, and no OFFSET. To sort "
          + "or page through all rows, do so in the statement that reads the view.",
        at: view.tokens.firstIndex { $0.syntax == "order" || $0.syntax == "limit" } ?? 0)
    }
    for name in per where !view.columns.contains(where: { $0.isStar || $0.name == name }) {
      throw SQLError(
        .invalid,
        "`per` names \(name), which is not a result column. The columns are "
          + "\(view.columns.map(\.name).joined(separator: ", ")).")
    }
    let decimals = statement.compiled.parse()?.longOrderTerms ?? []
    order = try view.select.order.enumerated().map { index, term throws(SQLError) in
      (
        Array(try Self.column(of: term.expression, in: view).utf8),
        Direction(
          isDescending: term.isDescending, hasNullsFirst: term.hasNullsFirst ?? !term.isDescending),
        decimals.contains(index)
      )
    }
    (self.limit, self.per, self.keepsDisplaced, self.state) = (
      limit, per.map { Array($0.utf8) }, keepsDisplaced, state
    )
    connection = statement.connection
    prefix = statement.keyScope[.ranking].start
    rows = GroupStore(in: state, scope: statement.keyScope)
    numberColumn = statement.stage?.numberColumn.map { Array($0.utf8) }
  }

  private static func column(of term: Expression, in view: ViewSelect) throws(SQLError)
    -> String
  {
    if let index = view.result(sortedBy: term) { return view.columns[index].name }
    let name = SQLText.restoringNames(in: view.tokens[term.token].text)
    guard view.columns.contains(where: \.isStar), view.select.sources.count(where: \.isNamed) == 1,
      term.kind == .column,
      TableColumns.Metadata.named(name) == nil, !view.columns.contains(where: { $0.name == name })
    else {
      throw view.error(
        "A view can be ordered only by its result columns. Select this term with a name, and "
          + "order by that name.", at: term.range.lowerBound)
    }
    return name
  }

  /// Notes a change for the next `update`, at most one for each key. An absent row is empty.
  func change(_ key: RawBytes, from old: RawBytes, to new: RawBytes) {
    if !old.isEmpty {
      changes[list(of: old), default: Changes()].removed.append(candidate(key, old))
    }
    if !new.isEmpty { changes[list(of: new), default: Changes()].added.append(candidate(key, new)) }
  }

  /// Stores and emits the rows that have entered or left a list, or have changed in it.
  func update(output: StepOutput, row: (_ key: ByteBuffer) throws(SQLError) -> ByteBuffer?)
    throws(SQLError)
  {
    defer { changes = [:] }
    var (entered, left) = (Set<ByteBuffer>(), Set<ByteBuffer>())
    for (list, changes) in Array(changes).sortedByKey(\.key) {
      try apply(changes, to: list, entered: &entered, left: &left)
    }
    for key in Array(left.subtracting(entered)).sortedByKey(\.self) {
      try rows.setRow(ByteBuffer(), of: key, output: output)
    }
    guard let numberColumn else {
      for key in Array(entered).sortedByKey(\.self) {
        guard let row = try row(key) else { throw state.connection.markCorrupt() }
        try rows.setRow(row, of: key, output: output)
      }
      return
    }
    for list in Array(changes.keys).sortedByKey(\.self) {
      for (index, key) in try listedKeys(of: list).enumerated() {
        guard let row = try entered.contains(key) ? row(key) : rows.row(of: key) else {
          throw state.connection.markCorrupt()
        }
        try rows.setRow(Self.setting(numberColumn, to: index + 1, in: row), of: key, output: output)
      }
    }
  }

  private func listedKeys(of list: ByteBuffer) throws(SQLError) -> [ByteBuffer] {
    let range = KeyRange(prefix: key(list, .listed))
    defer { withExtendedLifetime(range) {} }
    var keys: [ByteBuffer] = []
    try state.scan(from: range.start.rawBytes, to: range.end.rawBytes) { entry in
      keys.append(ByteBuffer(bytes: entry.value))
      return true
    }
    return keys.reversed()
  }

  private static func setting(_ name: [UInt8], to number: Int, in row: ByteBuffer) -> ByteBuffer {
    var result = ByteBuffer()
    row.withUnsafeReadableBytes { bytes in
      result.writeObject(bytes) { member in
        member.elementsEqual(name) ? .replace("\(number)") : .keep
      }
    }
    return result
  }

  private func apply(
    _ changes: Changes, to list: ByteBuffer, entered: inout Set<ByteBuffer>,
    left: inout Set<ByteBuffer>
  ) throws(SQLError) {
    let storedCount = try state.number(at: key(list, .count))
    var count = storedCount
    for candidate in changes.removed {
      let isListed = try state.get(key(list, .listed, candidate)) != nil
      try state.delete(key(list, isListed ? .listed : .waiting, candidate))
      guard isListed else { continue }
      count -= 1
      left.insert(candidate.key)
    }
    var added = changes.added.sortedByKey(\.rank)[...]
    while true {
      let waiting = keepsDisplaced && count < limit ? try first(in: list, .waiting) : nil
      let isNew = added.first.map { waiting?.rank.precedes($0.rank) != true } ?? false
      guard let best = isNew ? added.first : waiting else { break }
      if count < limit {
        count += 1
      } else {
        guard let worst = try first(in: list, .listed), best.rank.precedes(worst.rank) else {
          break
        }
        try state.delete(key(list, .listed, worst))
        if keepsDisplaced { try state.put(key(list, .waiting, worst), worst.key) }
        left.insert(worst.key)
      }
      if isNew { added.removeFirst() } else { try state.delete(key(list, .waiting, best)) }
      try state.put(key(list, .listed, best), best.key)
      entered.insert(best.key)
    }
    for candidate in added where keepsDisplaced {
      try state.put(key(list, .waiting, candidate), candidate.key)
    }
    if Invariants.isEnabled { try checkInvariants(of: list, count: count) }
    guard count != storedCount else { return }
    if count == 0 {
      try state.delete(key(list, .count))
    } else {
      try state.put(key(list, .count), number: count)
    }
  }

  /// Reads only the two candidates at the boundary.
  private func checkInvariants(of list: ByteBuffer, count: Int64) throws(SQLError) {
    let worst = try first(in: list, .listed)
    precondition((0...limit).contains(count), "a list has \(count) of \(limit) rows")
    precondition((worst == nil) == (count == 0), "the count does not match the list")
    guard let waiting = try first(in: list, .waiting) else { return }
    precondition(count == limit, "a candidate waits although the list has room")
    precondition(worst?.rank.precedes(waiting.rank) == true, "a better candidate is waiting")
  }

  private func first(in list: ByteBuffer, _ part: Part) throws(SQLError) -> Candidate? {
    guard let entry = try state.first(1, in: KeyRange(prefix: key(list, part))).first else {
      return nil
    }
    var rank = entry.key.dropping(first: list.readableBytes + 1)
    if part == .listed { rank.invert(from: 0) }
    return Candidate(rank: rank, key: entry.value)
  }

  private func key(_ list: ByteBuffer, _ part: Part, _ candidate: Candidate? = nil) -> ByteBuffer {
    var key = list
    key.writeInteger(part.rawValue)
    if let candidate { key.writeImmutableBuffer(candidate.rank) }
    if part == .listed { key.invert(from: list.readableBytes + 1) }
    return key
  }

  private func list(of row: RawBytes) -> ByteBuffer {
    var list = prefix
    for name in per { withValue(name, in: row) { list.writeSortKey($0) } }
    return list
  }

  private func candidate(_ key: RawBytes, _ row: RawBytes) -> Candidate {
    var rank = ByteBufferAllocator().buffer(capacity: 32)
    for (name, term, isDecimal) in order {
      withValue(name, in: row, isDecimal: isDecimal) { value in
        guard case .null = value else {
          return rank.writeSortKey(value, isDescending: term.isDescending)
        }
        rank.writeInteger(term.hasNullsFirst ? UInt8.min : .max)
      }
    }
    // With the length first, keys that are numbers or offsets keep their order.
    let start = rank.readableBytes
    rank.writeInteger(UInt16(key.count))
    rank.writeBytes(key)
    if order[0].term.isDescending { rank.invert(from: start) }
    return Candidate(rank: rank, key: ByteBuffer(bytes: key))
  }

  /// - Parameter isDecimal: Whether `body` receives the key of a number instead of its value.
  private func withValue(
    _ name: [UInt8], in row: RawBytes, isDecimal: Bool = false, _ body: (SQLValue) -> Void
  ) {
    let json = name.withUnsafeBytes { JSONMembers.value(named: $0, in: row) }
    if json == nil {
      connection.notes.insert(
        "Some rows have no field \(String(decoding: name, as: UTF8.self)), so the top list "
          + "treats it as NULL.")
    }
    SQLValue.decoding(json: json ?? .empty) { value in
      let digits = value.number == nil ? value : .json(json ?? .empty)
      guard isDecimal, let key = LongDecimalFunctions.sortKey(of: digits) else {
        return body(value)
      }
      key.withUnsafeBytes { body(.blob($0)) }
    }
  }
}
