// The tables of an ad-hoc statement that consist of rows instead of stored records.
import IO
import NIOCore
import Wire

/// Must be used only on the request's event loop.
protocol RowTable: AnyObject {
  /// Calls `reply` with the scan's next rows, or with nil at its end.
  func next(_ scan: TableScan, reply: @escaping StreamScan.Reply)
  func close(scan id: Int)
  /// Called once, when the statement has ended.
  func release()
}

/// The rows of a view or table. All scans of the statement see the same commit.
final class ViewTable: RowTable {
  private static let pageBytesMax = 256 << 10

  private struct Position {
    var lastKey: ByteBuffer?
    var offset = Offset.zero
    var hasMore = true
  }

  private let reader: ViewReader
  private let fresh: Bool
  private let time: Timestamp
  /// A random number, so that statements on different nodes do not share a snapshot.
  private let snapshot = SecretBytes.generate(count: 7).reduce(0) { $0 << 8 | Int($1) }
  /// The offsets of the changes at the pinned commit. Nil until the first page has arrived.
  private var pinnedAt: [Offset]?
  private var positions: [Int: Position] = [:]
  private var isReleased = false
  /// Set if `pin` has read every row, so that the scans do not depend on the view any more.
  private var allRows: ViewRows?
  /// The rows that replace pinned ones, by their keys. An empty row removes its key.
  private var changes: [ByteBuffer: ByteBuffer] = [:]
  private lazy var changedKeys = changes.keys.sorted { $0.precedes($1) }
  /// Called with a warning if the view is not following its input.
  private let warn: (String) -> Void

  /// - Parameter time: The value of `_time`.
  init(_ reader: ViewReader, fresh: Bool, time: Timestamp, warn: @escaping (String) -> Void) {
    self.warn = warn
    self.reader = reader
    self.fresh = fresh
    self.time = time
  }

  var stream: Stream { reader.stream }

  /// Replies with the offsets of the changes that the pinned rows include.
  func pin(reply: @escaping (Result<[Offset], Problem>) -> Void) {
    readPinned(.page(after: nil, rowsMax: 100, bytesMax: 16 << 10)) { [self] result in
      if case .success(let page) = result, !page.hasMore { allRows = page }
      reply(result.map(\.offsets))
    }
  }

  /// Applies changes that follow the pinned rows. Call it before the first scan.
  func overlay(_ batch: ScanBatch) {
    batch.chunk.forEachRecord(from: batch.range.lowerBound) { record in
      guard record.offset < batch.range.upperBound else { return false }
      guard record.fitsTable, let key = record.key else { return true }
      let isDelete = stream.view == nil ? record.deletesKey : record.isTombstone
      changes[ByteBuffer(bytes: key)] = isDelete ? ByteBuffer() : ByteBuffer(bytes: record.value)
      return true
    }
  }

  func next(_ scan: TableScan, reply: @escaping StreamScan.Reply) {
    let position = positions[scan.id] ?? Position()
    guard position.hasMore else { return reply(.success(nil)) }
    let selection: RowsRequest.Selection =
      scan.key.map { .key(ByteBuffer(bytes: $0)) }
      ?? .page(after: position.lastKey, rowsMax: 10_000, bytesMax: Self.pageBytesMax)
    guard scan.key == nil, !scan.equalFields.isEmpty, positions[scan.id] == nil else {
      return read(selection, for: scan, reply: reply)
    }
    reader.findColumns { [self] columns, _ in
      guard let (_, key) = zip(scan.equalFields, scan.groupKeys).first(where: { [$0.0] == columns })
      else {
        return read(selection, for: scan, reply: reply)
      }
      read(.key(key), for: scan) { [self] result in
        guard case .success(nil) = result else { return reply(result) }
        // The statement reports a row whose key has the other type, as "5" has beside 5.
        let text = String(buffer: key)
        let other = text.hasPrefix("\"") ? String(text.dropFirst().dropLast()) : "\"\(text)\""
        guard Double(text) != nil || Double(other) != nil else { return reply(result) }
        read(.key(.init(string: other)), for: scan, reply: reply)
      }
    }
  }

  private func read(
    _ selection: RowsRequest.Selection, for scan: TableScan, reply: @escaping StreamScan.Reply
  ) {
    let position = positions[scan.id] ?? Position()
    readPinned(selection) { [self] result in
      guard case .success(let page) = result else { return reply(result.map { _ in nil }) }
      let rows = changes.isEmpty ? page.rows : applyChanges(to: page, of: selection)
      positions[scan.id] = Position(
        lastKey: page.rows.last?.key, offset: position.offset + rows.count, hasMore: page.hasMore)
      guard !rows.isEmpty || !page.hasMore else { return next(scan, reply: reply) }
      reply(.success(ScanBatch(rows: rows, startingAt: position.offset, time: time)))
    }
  }

  private func readPinned(
    _ selection: RowsRequest.Selection, reply: @escaping (Result<ViewRows, Problem>) -> Void
  ) {
    if var page = allRows {
      if case .key(let key) = selection { page.rows.removeAll { $0.key != key } }
      return reply(.success(page))
    }
    reader.read(RowsRequest(selection, snapshot: snapshot), fresh: fresh && pinnedAt == nil) {
      [self] result in
      // A read that waited for the view pins its commit only now.
      guard !isReleased else { return reader.release(snapshot: snapshot) }
      guard case .success(let page) = result else { return reply(result) }
      guard page.offsets == pinnedAt ?? page.offsets else {
        let detail = "The view \"\(stream.name)\" restarted during the statement. Run it again."
        return reply(.failure(Problem(.sqlUnavailable, detail)))
      }
      if pinnedAt == nil { page.warnings(about: reader.view).forEach(warn) }
      pinnedAt = page.offsets
      reply(result)
    }
  }

  private func countChangedKeys(through key: ByteBuffer) -> Int {
    changedKeys.partitionPoint { !key.precedes($0) }
  }

  private func applyChanges(to page: ViewRows, of selection: RowsRequest.Selection)
    -> [OutputRecord]
  {
    let keys: [ByteBuffer]
    switch selection {
    case .key(let key): keys = [key]
    case .page(let after, _, _):
      let start = after.map(countChangedKeys) ?? 0
      let end = page.hasMore ? page.rows.last?.key.map(countChangedKeys) : nil
      keys = Array(changedKeys[start..<(end ?? changedKeys.count)])
    }
    let changed = keys.compactMap { key in
      changes[key].flatMap { $0.readableBytes == 0 ? nil : OutputRecord(key: key, value: $0) }
    }
    let kept = page.rows.filter { $0.key.flatMap { changes[$0] } == nil }
    return (kept + changed).sorted { ($0.key ?? ByteBuffer()).precedes($1.key ?? ByteBuffer()) }
  }

  func close(scan id: Int) { positions[id] = nil }

  func release() {
    isReleased = true
    reader.release(snapshot: snapshot)
  }
}

/// Rows that are held in memory.
final class MemoryTable: RowTable {
  private static let batchRowsMax = 1000

  private var batches: [ScanBatch] = []
  /// The index of each scan's next batch.
  private var positions: [Int: Int] = [:]
  private(set) var byteCount = 0

  var isEmpty: Bool { batches.isEmpty }

  func append(_ rows: some RandomAccessCollection<OutputRecord>, time: Timestamp) {
    var remaining = rows[...]
    while let batch = ScanBatch(
      rows: Array(remaining.prefix(Self.batchRowsMax)),
      startingAt: batches.last?.range.upperBound ?? .zero, time: time)
    {
      batches.append(batch)
      byteCount += batch.chunk.byteCount
      remaining = remaining.dropFirst(Self.batchRowsMax)
    }
  }

  func next(_ scan: TableScan, reply: @escaping StreamScan.Reply) {
    let index = positions[scan.id, default: 0]
    positions[scan.id] = index + 1
    reply(.success(index < batches.count ? batches[index] : nil))
  }

  func close(scan id: Int) { positions[id] = nil }
  func release() { batches = [] }
}
