// Handles the routes that read the rows of a view or table. Every node serves them, and fetches rows from the owner.
import GatewayCore
import NIOCore
import QueryRuntime
import Wire

package enum RowHandlers {
  private static let parameters =
    ["fresh", "live", "cursor", "event", "lastEventId", "ticket"] + RowFilter.parameters
  private static let pageBytesMax = 4 << 20

  /// `GET /v1/views/{view}/rows`.
  package static func list(exporter: @escaping Exporter) -> Route.Handler {
    { request throws(Problem) in
      let query = try request.query(
        ["page_size", "page_token"] + parameters + ExportFormat.parameters + ["include_key"])
      guard let format = try ExportFormat(query) else { return try list(request, query) }
      try request.rejectCrossSite()
      guard try RowFilter(query, of: request) == nil else {
        throw Query.invalid(
          "format",
          "An export has all rows, so it allows neither `where`, `select` nor a ticket with a "
            + "condition. Read the rows in pages, or with live=ndjson.")
      }
      for name in ["page_size", "page_token", "cursor", "event", "lastEventId"]
      where query[name] != nil {
        throw Query.invalid(
          name, "This parameter does not apply with `format`, which returns all rows.")
      }
      let (reader, fresh) = (try ViewReader(request), try query.flag("fresh") ?? true)
      let includesKey = try query.flag("include_key")
      if request.isHead { return format.respondToProbe(request) }
      func export(includesKey: Bool) throws(Problem) {
        try exporter(
          request, .view(name: reader.stream.name, fresh: fresh, includesKey: includesKey), format)
      }
      if let includesKey { return try export(includesKey: includesKey) }
      reader.findWhetherColumnsIdentifyRows(fresh: fresh) { result in
        do throws(Problem) { try export(includesKey: !result.get()) } catch { request.fail(error) }
      }
    }
  }

  private static func list(_ request: Request, _ query: Query) throws(Problem) {
    guard try query.flag("include_key") != false else {
      throw Query.invalid("include_key", "Only a response with `format` can omit the keys.")
    }
    let filter = try RowFilter(query, of: request)
    if try followIfLive(request, query, keys: nil, filter: filter) { return }
    let (page, reader) = (try Page(query), try ViewReader(request))
    let after = page.after.map { ByteBuffer(string: $0) }
    let fresh = try query.flag("fresh") ?? (after == nil)
    if let filter {
      return FilteredPage(
        request, reader, filter, fresh: fresh, rowsMax: page.size, bytesMax: pageBytesMax
      ) { step, warnings in
        // Only a page with all matching rows describes a copy from which a live read can continue.
        let isComplete = after == nil && step.next == nil
        let cursor = isComplete ? RowChecksum(of: step.found.rows).text : LiveRows.snapshotID
        respond(request, with: step, as: page, cursor: cursor, of: reader, filterWarnings: warnings)
      }.start(after: after)
    }
    let selection = RowsRequest.Selection.page(
      after: after, rowsMax: page.size, bytesMax: pageBytesMax)
    reader.read(RowsRequest(selection), fresh: fresh) { result in
      switch result {
      case .failure(let problem): request.fail(problem)
      case .success(let found):
        let step = RowScan.Step(found: found, next: found.hasMore ? found.rows.last?.key : nil)
        let cursor = reader.cursor(at: found.offsets).encoded()
        respond(request, with: step, as: page, cursor: cursor, of: reader)
      }
    }
  }

  private static func respond(
    _ request: Request, with step: RowScan.Step, as page: Page, cursor: String,
    of reader: ViewReader, filterWarnings: [String] = []
  ) {
    let found = step.found
    request.loop.metrics.countRead(records: found.rows.count)
    var members: JSONObject = ["cursor": .string(cursor)]
    if found.state.isStale { members["view_state"] = .string(found.state.rawValue) }
    var warnings =
      found.hasStoppedUpstream
      ? found.warnings(about: reader.view) : found.upstreamWarnings(about: reader.view)
    warnings += filterWarnings
    if !warnings.isEmpty { members["warnings"] = .texts(warnings) }
    let next = step.next.map { String(buffer: $0) }
    request.respondJSON(headers: Request.noStore + found.headers(reader, filterWarnings)) {
      buffer in
      page.write(found.rows, next: next, members: members, into: &buffer) {
        $0.write(into: &$1)
      }
    }
  }

  /// `GET /v1/views/{view}/rows/{key}`.
  package static func get(_ request: Request) throws(Problem) {
    let query = try request.query(parameters)
    guard let key = PercentCoding.decoded(request.rawSecondParameter, plusIsSpace: false) else {
      throw Problem(
        .badName,
        "The key has invalid percent-encoding or is not valid UTF-8. Write a literal % as %25.",
        facts: [("name", .text(request.rawSecondParameter))])
    }
    let isTable = request.engine.stream(named: try request.name())?.table != nil
    let (keys, filter) = (storedKeys(for: key, isTable: isTable), try RowFilter(query, of: request))
    if try followIfLive(request, query, keys: keys, filter: filter) { return }
    let reader = try ViewReader(request)
    func find(_ keys: ArraySlice<ByteBuffer>, fresh: Bool) {
      let scan = RowScan(
        reader, keys: Array(keys.prefix(1)), filter: filter, fresh: fresh, meter: request.metered)
      scan.read(after: nil) { result in
        switch result {
        case .failure(let problem): request.fail(problem)
        case .success(let step):
          let (found, warnings) = (step.found, scan.takeWarnings())
          guard let row = found.rows.first else {
            if keys.count > 1, warnings.isEmpty { return find(keys.dropFirst(), fresh: fresh) }
            return request.fail(
              missingRow(key, of: reader, in: found, isFiltered: filter != nil, warnings))
          }
          request.loop.metrics.countRead(records: 1)
          let text =
            filter == nil
            ? reader.cursor(at: found.offsets).encoded() : RowChecksum(of: [row]).text
          let cursor = (ReadHeader.cursor, text)
          request.respondJSON(headers: Request.noStore + [cursor] + found.headers(reader, warnings))
          {
            $0.writeImmutableBuffer(row.value)
          }
        }
      }
    }
    find(keys[...], fresh: try query.flag("fresh") ?? true)
  }

  /// Returns the keys that `text` can mean, in order of preference.
  ///
  /// A view quotes a text key that looks like JSON, to keep the groups `5` and `"5"` apart, but a client that asks for
  /// `5` wants whichever exists. A table stores its keys unchanged, so there `"5"` is the key of an unrelated row.
  package static func storedKeys(for text: String, isTable: Bool) -> [ByteBuffer] {
    // URLs cannot have these path segments, so clients quote them.
    if text == "\".\"" || text == "\"..\"" {
      return [ByteBuffer(string: text.filter { $0 == "." })]
    }
    let exact = ByteBuffer(string: text)
    let isJSON = exact.withUnsafeReadableBytes { (try? JSONScanner.value($0)) != nil }
    guard isJSON, !isTable else { return [exact] }
    // JSON encoders differ in their spaces and escapes.
    let compact = (try? JSONValue.parse(text)).flatMap { $0.asArray == nil ? nil : $0.text() }
    let others = [compact, JSONValue.string(text).text()].compactMap {
      $0.map(ByteBuffer.init(string:))
    }
    return [exact] + others.filter { $0 != exact }
  }

  private static func missingRow(
    _ key: String, of reader: ViewReader, in rows: ViewRows, isFiltered: Bool,
    _ filterWarnings: [String]
  ) -> Problem {
    let rule =
      reader.view.kind == .table
      ? "that of the row's records"
      : "the value of the GROUP BY term, or a JSON array if there are several terms or none"
    var problem = Problem(
      .rowNotFound,
      "The \(reader.view.kind.rawValue) \"\(reader.stream.name)\" has no "
        + (isFiltered ? "matching row with this key. " : "row with this key. ")
        + "The key is \(rule).",
      facts: [("view", .text(reader.stream.name)), ("key", .text(key))])
    for warning in rows.warnings(about: reader.view) + filterWarnings {
      problem.detail += " " + warning
    }
    problem.headers = rows.headers(reader, filterWarnings)
    return problem
  }

  // MARK: Live

  /// Starts a live response and returns true if the client asked for one.
  private static func followIfLive(
    _ request: Request, _ query: Query, keys: [ByteBuffer]?, filter: RowFilter?
  ) throws(Problem) -> Bool {
    guard let format = try liveFormat(request, query) else {
      for name in ["cursor", "event", "lastEventId"] where query[name] != nil {
        throw Query.invalid(name, "This parameter requires live=sse or live=ndjson.")
      }
      return false
    }
    for name in ["page_size", "page_token"] where query[name] != nil {
      throw Query.invalid(name, "This parameter does not apply to a live read.")
    }
    var fresh = try query.flag("fresh") ?? false
    var start = LiveRows.Start.nothing
    if let text = query["cursor"] { start = try Self.start(at: text, "cursor", filter) }
    if format != .lines, let last = request.head.headers["last-event-id"] ?? query["lastEventId"],
      !last.isEmpty
    {
      // The part after the dot binds the ID to a ticket.
      let id = String(last.prefix { $0 != "." })
      start = id == LiveRows.snapshotID ? .nothing : try Self.start(at: id, "Last-Event-ID", filter)
      // A browser gives up after an error status, which it would get if the view were paused meanwhile.
      fresh = false
    }
    if format != .lines, case .offsets(let cursor) = start, cursor.isEnded {
      request.respond(204, Headers(), nil)
      return true
    }
    let reader = try ViewReader(request)
    guard reader.stream.shards.count <= LiveRows.shardsMax else {
      throw Query.invalid(
        "live",
        "A table with more than \(LiveRows.shardsMax) shards has no live rows. Follow a view of it."
      )
    }
    let rows = LiveRows(request, reader, format: format, keys: keys, filter: filter)
    do throws(Problem) {
      if !request.isHead { try request.countLive() }
      rows.start(from: start, fresh: fresh)
    } catch {
      request.refuse(error)
    }
    return true
  }

  private static func start(at cursor: String, _ name: String, _ filter: RowFilter?)
    throws(Problem) -> LiveRows.Start
  {
    if filter != nil {
      if cursor == LiveRows.snapshotID { return .nothing }
      if RowChecksum.isWellFormed(cursor) { return .checksum(cursor) }
    }
    return .offsets(try ReadQuery.cursor(cursor, name))
  }

  private static func liveFormat(_ request: Request, _ query: Query) throws(Problem) -> LiveFormat?
  {
    let offered = [ReadFormat.json, ReadFormat.eventStream]
    let accepted = MediaRange.best(
      of: offered, type: { $0 }, for: request.head.headers.all("accept"))
    let live = query["live"] ?? (accepted == ReadFormat.eventStream ? "sse" : nil)
    guard live != nil || accepted != nil else {
      throw Problem(
        .notAcceptable,
        "Rows are available as \(offered.joined(separator: " or ")), or with live=ndjson. For "
          + "all rows in one response, add format=ndjson or format=csv.",
        facts: [("offered", .text(offered.joined(separator: ", ")))])
    }
    guard var format = try LiveFormat(parameter: live) else { return nil }
    if let text = query["event"] {
      guard let name = EventFormat.Name(rawValue: text), format != .lines || name == .record else {
        throw Query.invalid("event", "The value must be record, or message with live=sse.")
      }
      if format != .lines { format = .events(EventFormat(name: name)) }
    }
    return format
  }
}

extension LiveFormat {
  /// Parses the value of `live`. Returns nil if there is none.
  package init?(parameter: String?) throws(Problem) {
    guard let parameter else { return nil }
    self = try ReadFormat(accept: [], live: parameter) == .lines ? .lines : .events(EventFormat())
  }
}

extension ViewRows {
  fileprivate func headers(_ reader: ViewReader, _ filterWarnings: [String]) -> [(
    name: String, value: String
  )] {
    (state.isStale ? [(ReadHeader.viewState, state.rawValue)] : [])
      + FilterReportHeaders().fields(
        warnings: upstreamWarnings(about: reader.view) + filterWarnings)
  }
}
