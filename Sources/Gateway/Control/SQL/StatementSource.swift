// Gives a SQL statement access to the streams that its client may read.
import IO
import Wire

/// How much a statement has read.
struct ScanTotals {
  var records = 0
  var bytes = 0
  /// The records that the scans in progress have not reached. Later scans can add to it.
  var remainingRecords = 0
}

/// Opens streams and runs the scans of one statement. Must be used only on the request's event loop.
final class StatementSource {
  /// The number of stream names that are compared with a misspelled one.
  private static let suggestionCandidatesMax = 2000

  private let request: Request
  private var snapshots: [String: StreamSnapshot] = [:]
  private var scans: [Int: StreamScan] = [:]
  private var rowTables: [String: any RowTable] = [:]
  private let fresh: Bool
  private let preview: QueryPreview.Results?
  /// The only table of a statement that exports the records of a read.
  private let export: ExportScans?
  /// Whether the tables have been brought to one commit, which happens before the first scan.
  private var isAligned = false
  private var scanned = ScanTotals()
  private var trimmedCount = 0
  /// About views that do not follow their inputs, and about change records that are read as plain events.
  private(set) var warnings: [String] = []
  /// Whether the statement names the delete marker, and so handles change records itself.
  var expectsChanges = false

  /// - Parameter fresh: Whether views first catch up with their inputs.
  init(
    _ request: Request, fresh: Bool = false, preview: QueryPreview.Results? = nil,
    export: ExportScans? = nil
  ) {
    self.export = export
    rowTables[TableExport.tableName] = export
    self.request = request
    self.fresh = fresh
    self.preview = preview
    if let preview {
      rowTables[QueryPreview.Results.tableName] = preview.table
      scanned = preview.scanned
    }
  }

  /// The streams and views that have been authorized.
  var openedNames: [String] {
    Set((Array(snapshots.keys) + rowTables.keys).map(HistoryName.stream)).sorted()
  }

  /// What the catalog says about a table that has been opened.
  func declaration(of table: String) -> DeclaredTable {
    let stream =
      preview == nil && export == nil
      ? request.engine.stream(named: HistoryName.stream(of: table)) : nil
    return stream?.declaration(as: table) ?? DeclaredTable(name: table, columns: [])
  }

  /// A warning if `sql` names a column that none of its inputs has, because they are all tables.
  func recordOnlyWarning(in sql: String) -> String? {
    guard snapshots.isEmpty, preview == nil, export == nil else { return nil }
    return rowTables.keys.sorted().first { request.engine.stream(named: $0)?.table != nil }
      .flatMap { RecordOnlyColumns.warning(in: sql, table: $0) }
  }

  var totals: ScanTotals {
    var totals = scanned
    totals.remainingRecords = scans.values.reduce(0) { $0 + $1.remainingCount }
    return totals
  }

  /// Describes the records that were deleted before a scan reached them, if there are any.
  var trimWarning: String? {
    let count = scans.values.reduce(trimmedCount) { $0 + $1.trimmedCount }
    return count == 0
      ? nil : "\(count) records were trimmed while the statement ran, and are not in the result."
  }

  /// The reason that a stream cannot be opened.
  enum OpenFailure {
    /// An error in the statement, to which the runner adds the position.
    case statement(SQLError)
    case request(Problem)
  }

  /// Authorizes `table` and fixes the stream's tails. Calls `reply` with nil on success.
  func open(_ table: String, reply: @escaping (OpenFailure?) -> Void) {
    if snapshots[table] != nil || rowTables[table] != nil { return reply(nil) }
    let name = HistoryName.stream(of: table)
    guard ResourceName.isReadableStream(name) else { return reportMissing(name, reply) }
    do throws(Problem) {
      try request.require(.readStreams, on: name)
    } catch {
      return suggestion(for: name) { hint in
        var problem = error
        problem.detail += hint
        reply(.request(problem))
      }
    }
    let engine = request.engine
    guard engine.isClustered else { return fixTails(of: table, reply) }
    // Another node may have created or replaced the stream a moment ago.
    let confined = Confined((self, reply), to: request.executor)
    engine.refreshCatalog(.stream, named: name, on: request.executor) { error in
      let (source, reply) = confined.value
      if let error, engine.stream(named: name) == nil {
        return reply(.request(Problem(error, of: .stream)))
      }
      source.fixTails(of: table, reply)
    }
  }

  /// Calls `reply` with the scan's next batch, or with nil at its end.
  /// - Parameter scopes: The client's current scopes, which can be narrower than when the statement started.
  func next(_ scan: TableScan, scopes: Scopes, reply: @escaping StreamScan.Reply) {
    if let preview { return preview.table.next(scan, reply: reply) }
    if let export { return export.next(scan, reply: reply) }
    if fresh, !isAligned, rowTables[scan.stream] != nil {
      isAligned = true
      let tables = rowTables.ordered { $0.key < $1.key }.compactMap { $0.value as? ViewTable }
      return StatementCommit.align(tables, for: request) { [self] problem in
        if let problem {
          reply(.failure(problem))
        } else {
          next(scan, scopes: scopes, reply: reply)
        }
      }
    }
    let count: StreamScan.Reply = { [self] result in
      switch result {
      case .success(let batch?):
        let records = batch.range.upperBound.distance(from: batch.range.lowerBound)
        scanned.records += records
        scanned.bytes += batch.chunk.byteCount
        request.loop.metrics.countRead(records: records)
        request.metered?.countScanned(batch.chunk.byteCount)
        checkForChanges(in: batch, of: scan.stream)
      case .success(nil), .failure: close(scan.id)
      }
      reply(result)
    }
    let isAllowed = scopes.allow(.readStreams, on: HistoryName.stream(of: scan.stream))
    if isAllowed, let table = rowTables[scan.stream] { return table.next(scan, reply: count) }
    // The worker is not trusted to scan only the streams that it has opened.
    guard isAllowed, let snapshot = snapshots[scan.stream] else {
      let name = HistoryName.stream(of: scan.stream)
      let detail = "The token does not have the scope streams:read:\(name)."
      return reply(.failure(Problem(.forbidden, detail)))
    }
    let pass = scans[scan.id] ?? StreamScan(scan, of: snapshot, on: request.loop.tails)
    scans[scan.id] = pass
    pass.next(count)
  }

  func close(_ id: Int) {
    for table in rowTables.values { table.close(scan: id) }
    guard let scan = scans.removeValue(forKey: id) else { return }
    trimmedCount += scan.trimmedCount
    scan.end()
  }

  func closeAll() {
    scans.keys.forEach(close)
    for table in rowTables.values { table.release() }
    rowTables = [:]
  }

  /// Examines only the first record of the batch.
  private func checkForChanges(in batch: ScanBatch, of table: String) {
    guard !expectsChanges, snapshots[table] != nil, !table.hasSuffix(HistoryName.suffix) else {
      return
    }
    batch.chunk.forEachRecord(from: batch.range.lowerBound) { record in
      guard record.deleteMarker != nil else { return false }
      let warning =
        "The stream \(table) has change records with _ab_cdc_deleted_at, so each update and delete "
        + "counts as a new row. To read its current rows, declare it a table with PATCH "
        + "/v1/streams/\(table) and {\"table\":true}. To read each change as an event, write "
        + "\(table)\(HistoryName.suffix)."
      if !warnings.contains(warning) { warnings.append(warning) }
      return false
    }
  }

  private func fixTails(of table: String, _ reply: @escaping (OpenFailure?) -> Void) {
    let name = HistoryName.stream(of: table)
    guard let stream = request.engine.stream(named: name), !request.engine.hasExpired(stream) else {
      return reportMissing(name, reply)
    }
    do throws(Problem) {
      if table == name, let reader = try ViewReader(of: stream, request) {
        rowTables[name] = ViewTable(reader, fresh: fresh, time: request.loop.gateway.clock.now) {
          [weak self] in self?.warnings.append($0)
        }
        return reply(nil)
      }
    } catch {
      return reply(.request(error))
    }
    stream.markUsed()
    let confined = Confined((self, reply), to: request.executor)
    request.loop.tails.source.refresh(stream.shards, on: request.executor) { error in
      let (source, reply) = confined.value
      if let error { return reply(.request(Problem(LogError(error)))) }
      source.snapshots[table] = StreamSnapshot(stream)
      reply(nil)
    }
  }

  private func reportMissing(_ name: String, _ reply: @escaping (OpenFailure?) -> Void) {
    suggestion(for: name) { hint in
      reply(.statement(SQLError(.unknownStream, "The stream \"\(name)\" does not exist.\(hint)")))
    }
  }

  /// Calls `then` with a sentence that names a similar stream that the client may read, or with an empty string.
  private func suggestion(for name: String, then: @escaping (String) -> Void) {
    // With many streams, the likely candidates are those that start like the misspelled name.
    let prefixes = Set([0, 1, name.count / 2, name.count * 3 / 4].map { String(name.prefix($0)) })
    let names = prefixes.sorted().flatMap { prefix in
      request.access.scopes.visible(
        .readStreams, prefix: prefix, after: nil, limit: Self.suggestionCandidatesMax / 4,
        name: \.name, page: request.engine.streams
      ).map(\.name)
    }
    request.offload({ () throws(Problem) -> String? in
      names.first { $0.lowercased() == name.lowercased() }
        ?? names.first { $0.hasPrefix(name + ".") || $0.hasPrefix(name + "-") }
        ?? Spelling.nearest(to: name, among: names)
    }) { _, nearest in
      then(((try? nearest.get()) ?? nil).map { " Did you mean \"\($0)\"?" } ?? "")
    }
  }
}
