// Reads the committed rows of a view, on connections that do not see the open transaction of a step.
import CSQLite
import NIOCore
import Wire

package final class ViewFileReader {
  private let state: StateFile
  private var latest: ViewSnapshot?
  private var pinned: [Int: ViewSnapshot] = [:]

  package init(of state: StateFile) { self.state = state }

  package func rows(_ request: RowsRequest) throws(SQLError) -> RowsPage {
    let snapshot = try snapshot(numbered: request.snapshot)
    defer {
      if request.snapshot == nil { snapshot.end() }
      // The next step then fails, and the file is rebuilt.
      if snapshot.connection.isCorrupt { _ = state.connection.markCorrupt() }
    }
    return try snapshot.read(request.selection)
  }

  package func release(snapshot: Int) { pinned[snapshot] = nil }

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
  private let reader: StateReader
  private let selectVersion: OpaquePointer?

  package init(path: String) throws(SQLError) {
    connection = try StateConnection(path: path)
    try connection.execute("PRAGMA cache_size = -256; PRAGMA cell_size_check = ON")
    reader = try StateReader(on: connection, MergeTreeTuning())
    selectVersion = try connection.prepare(StateFile.selectVersion)
  }

  func end() { try? connection.execute("ROLLBACK") }

  func read(_ selection: RowsRequest.Selection) throws(SQLError) -> RowsPage {
    if sqlite3_get_autocommit(connection.handle) != 0 { try connection.execute("BEGIN") }
    let version = try StateVersion(selectedBy: selectVersion, on: connection)
    try reader.trees.load(forWriting: false)
    var page = RowsPage(rows: [], hasMore: false, version: version)
    let keys = KeyRange(.rows, in: try visibleBank())
    var start = keys.start
    let end = keys.end
    defer {
      reader.releaseValue()
      withExtendedLifetime((start, end)) {}
    }
    switch selection {
    case .key(let key):
      start.writeImmutableBuffer(key)
      if let value = try reader.get(start.rawBytes) {
        page.rows = [row(of: StateEntry(key: start.rawBytes, value: value))]
      }
    case .page(let after, let rowsMax, let bytesMax):
      if let after {
        // No key lies between a key and that key followed by a zero byte.
        start.writeImmutableBuffer(after)
        start.writeInteger(UInt8(0))
      }
      var bytes = 0
      try reader.scan(from: start.rawBytes, to: end.rawBytes) { entry in
        let row = row(of: entry)
        bytes += row.value.readableBytes + (row.key?.readableBytes ?? 0)
        page.hasMore = !page.rows.isEmpty && (page.rows.count >= rowsMax || bytes > bytesMax)
        if !page.hasMore { page.rows.append(row) }
        return !page.hasMore
      }
    }
    return page
  }

  private func visibleBank() throws(SQLError) -> StateBank {
    defer { reader.releaseValue() }
    guard let value = try reader.get(StatementSwitch.visibleKey.rawBytes) else { return .first }
    var decoder = StateDecoder(value)
    return StateBank(ofStatement: decoder.signed())
  }

  private func row(of entry: StateEntry) -> OutputRecord {
    OutputRecord(
      key: ByteBuffer(bytes: entry.key.part(from: 1, to: entry.key.count)),
      value: ByteBuffer(bytes: GroupStore.row(in: entry.value)))
  }
}
