// Reads the committed rows of a view, on connections that do not see the open transaction of a step.
import CSQLite
import NIOCore
import Wire

final class ViewFileReader {
  private let state: StateFile
  private var latest: ViewSnapshot?
  private var pinned: [Int: ViewSnapshot] = [:]

  init(of state: StateFile) { self.state = state }

  func rows(_ request: RowsRequest) throws(SQLError) -> RowsPage {
    let snapshot = try snapshot(numbered: request.snapshot)
    defer {
      if request.snapshot == nil { snapshot.end() }
      // The next step then fails, and the file is rebuilt.
      if snapshot.connection.isCorrupt { _ = state.connection.markCorrupt() }
    }
    return try snapshot.read(request.selection)
  }

  func release(snapshot: Int) { pinned[snapshot] = nil }

  private func snapshot(numbered number: Int?) throws(SQLError) -> ViewSnapshot {
    if let existing = number.map({ pinned[$0] }) ?? latest { return existing }
    guard number == nil || pinned.count < RowsRequest.snapshotsMax else {
      throw SQLError(
        .busy, "The view is being scanned \(pinned.count) times, which is the limit. Retry later.")
    }
    let snapshot = try ViewSnapshot(path: state.path)
    if let number { pinned[number] = snapshot } else { latest = snapshot }
    return snapshot
  }
}

/// A connection whose first read pins the latest commit until `end`.
private final class ViewSnapshot {
  let connection: StateConnection
  private let selectKey, selectRange, selectVersion: OpaquePointer?

  init(path: String) throws(SQLError) {
    connection = try StateConnection(path: path)
    try connection.execute("PRAGMA cache_size = -256; PRAGMA cell_size_check = ON")
    selectKey = try connection.prepare(StateFile.selectKey)
    selectRange = try connection.prepare(StateFile.selectRange)
    selectVersion = try connection.prepare(StateFile.selectVersion)
  }

  func end() { try? connection.execute("ROLLBACK") }

  func read(_ selection: RowsRequest.Selection) throws(SQLError) -> RowsPage {
    if sqlite3_get_autocommit(connection.handle) != 0 { try connection.execute("BEGIN") }
    let version = try StateVersion(selectedBy: selectVersion, on: connection)
    var page = RowsPage(rows: [], hasMore: false, version: version)
    let keys = KeyRange(.rows, in: try visibleBank())
    var start = keys.start
    let end = keys.end
    defer {
      sqlite3_reset(selectKey)
      sqlite3_reset(selectRange)
      withExtendedLifetime((start, end)) {}
    }
    switch selection {
    case .key(let key):
      start.writeImmutableBuffer(key)
      try connection.start(selectKey, start.rawBytes)
      if try connection.step(selectKey) { page.rows = [try row(of: selectKey)] }
    case .page(let after, let rowsMax, let bytesMax):
      if let after {
        // No key lies between a key and that key followed by a zero byte.
        start.writeImmutableBuffer(after)
        start.writeInteger(UInt8(0))
      }
      try connection.start(selectRange, start.rawBytes, end.rawBytes)
      var bytes = 0
      while try connection.step(selectRange) {
        let row = try row(of: selectRange)
        bytes += row.value.readableBytes + (row.key?.readableBytes ?? 0)
        page.hasMore = !page.rows.isEmpty && (page.rows.count >= rowsMax || bytes > bytesMax)
        if page.hasMore { break }
        page.rows.append(row)
      }
    }
    return page
  }

  private func visibleBank() throws(SQLError) -> StateBank {
    defer { sqlite3_reset(selectKey) }
    try connection.start(selectKey, StatementSwitch.visibleKey.rawBytes)
    guard try connection.step(selectKey) else { return .first }
    var decoder = StateDecoder(try connection.entry(of: selectKey).value)
    return StateBank(ofStatement: decoder.signed())
  }

  private func row(of statement: OpaquePointer?) throws(SQLError) -> OutputRecord {
    let entry = try connection.entry(of: statement)
    return OutputRecord(
      key: ByteBuffer(bytes: entry.key.part(from: 1, to: entry.key.count)),
      value: ByteBuffer(bytes: GroupStore.row(in: entry.value)))
  }
}
