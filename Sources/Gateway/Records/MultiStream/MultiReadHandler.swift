// Handles `GET /v1/records`, which reads a list of streams or all streams with a prefix on one connection.
import GatewayCore
import Wire

package enum MultiReadHandler {
  package static func read(_ request: Request) throws(Problem) {
    let parameters = try request.query(StreamSelection.parameters)
    let selection = try StreamSelection(parameters)
    try selection.authorize(request)
    let query = try readQuery(parameters, of: request)
    let cursor = try cursor(parameters, of: request, selection)
    if cursor?.isEnded == true, query.format == .events {
      return request.respond(204, Headers(), nil)
    }
    if request.isHead, query.isLive { return request.respondHead(200, query.liveHeaders) }
    let start = MultiReadStart(request, selection, query, cursor)
    guard request.engine.isClustered else { return start.run() }
    // A stream that this node does not know yet would be reported as removed.
    let held = Confined(start, to: request.executor)
    request.engine.refreshCatalog(on: request.executor) { error in
      if let error { return held.value.fail(Problem(error, of: .stream)) }
      held.value.run()
    }
  }

  private static func readQuery(_ parameters: Query, of request: Request) throws(Problem)
    -> ReadQuery
  {
    let accept = Headers(request.head.headers.all("accept").map { ("accept", $0) })
    let query = try ReadQuery(
      parameters.without(["cursor", "lastEventId"]), accept,
      waitMax: request.loop.configuration.waitMax)
    if case .offset = query.start {
      throw Query.invalid(
        "from", "An offset applies to one shard. Use earliest, tail, -N or @TIME.")
    }
    if query.isLive, query.filter.remaining != nil {
      throw Query.invalid("limit", "This parameter does not apply to a live multi-stream read.")
    }
    guard query.isLive || query.format == .page else {
      throw Problem(
        .notAcceptable,
        "Several streams can be read as \(ReadFormat.json), or with live=sse or live=ndjson.")
    }
    return query
  }

  /// `Last-Event-ID` takes precedence over `cursor`. The part after the dot binds an event ID to a ticket.
  private static func cursor(
    _ parameters: Query, of request: Request, _ selection: StreamSelection
  ) throws(Problem) -> MultiCursor? {
    var (name, text) = ("cursor", parameters["cursor"])
    let last = request.head.headers["last-event-id"] ?? parameters["lastEventId"]
    if let last, !last.isEmpty { (name, text) = ("Last-Event-ID", last) }
    guard let text else { return nil }
    return try MultiCursor(
      decoding: String(text.prefix { $0 != "." }), for: selection, parameter: name)
  }
}

/// Brings the tails of the selected streams up to date, resolves `from` in each, and starts the reader.
private final class MultiReadStart {
  private let request: Request
  private let selection: StreamSelection
  private let query: ReadQuery
  private let isResuming: Bool
  private var cursor: MultiCursor
  private let order: CreationOrder
  /// The streams that may have events, and the offsets that `from` selects in them.
  private var starts: [(stream: Stream, offsets: [Offset])] = []
  private var pendingCount = 1
  private var failure: Problem?

  init(_ request: Request, _ selection: StreamSelection, _ query: ReadQuery, _ cursor: MultiCursor?)
  {
    self.request = request
    self.selection = selection
    self.query = query
    isResuming = cursor != nil
    order = CreationOrder(for: request)
    self.cursor = cursor ?? MultiCursor(for: selection)
    self.cursor.isEnded = false
  }

  func run() {
    do throws(Problem) {
      let streams = try selection.streams(in: request.engine, for: request.access.scopes)
      _ = try cursor.countRemovedFromSummary(streams, selection, request.access.scopes)
      let unfinished = streams.filter(cursor.mayHaveEvents)
      // A node of a cluster learns which streams are closed only when it resolves them.
      if !request.engine.isClustered {
        try checkLimit(unfinished.filter(isFollowed))
      }
      if request.engine.isClustered || !isResuming {
        for stream in unfinished { try resolve(stream) }
      }
    } catch {
      failure = error
    }
    finishOne()
  }

  private func isFollowed(_ stream: Stream) -> Bool { !selection.names.isEmpty || !stream.isClosed }

  private func checkLimit(_ streams: [Stream]) throws(Problem) {
    guard streams.reduce(0, { $0 + $1.shards.count }) <= StreamSelection.shardsMax else {
      throw StreamSelection.overLimit
    }
  }

  /// Puts `starts` into the cursor. A closed stream under a prefix needs an entry only if `from` is a time within it.
  private func recordStarts() throws(Problem) {
    guard !isResuming else { return try checkLimit(starts.map(\.stream).filter(isFollowed)) }
    if case .last(let count) = query.start { cursor.lastCount = count }
    var (entered, late, whole): ([Stream], [Stream], [Stream]) = ([], [], [])
    for (stream, offsets) in starts {
      if !isFollowed(stream), query.start != .earliest, offsets == cursor.lateStart(of: stream) {
        late.append(stream)
      } else if !isFollowed(stream), offsets == stream.shards.map(\.earliest) {
        whole.append(stream)
      } else {
        entered.append(stream)
        try checkLimit(entered)
        cursor[stream.incarnation] = MultiCursor.Entry(stream, in: selection, at: offsets)
      }
    }
    cursor.startsLate.replaceList(with: late, summarizing: order.isOld(excluding: whole))
  }

  private func resolve(_ stream: Stream) throws(Problem) {
    var single = ReadQuery()
    if !isResuming { single.start = query.start }
    let target = try ReadTarget(stream, nil, single)
    pendingCount += 1
    ReadPlan.resolve(single, target, on: request.loop.tails) { [self] result in
      switch result {
      case .success(let plan): starts.append((stream, plan.range.start))
      case .failure(let problem) where problem.errorCode.missing == .stream:
        // The stream was deleted in the meantime. The reader reports that if the client knows the stream.
        break
      case .failure(let problem): if !stream.shards[0].isRemoved { failure = problem }
      }
      finishOne()
    }
  }

  private func finishOne() {
    pendingCount -= 1
    guard pendingCount == 0 else { return }
    if let failure { return fail(failure) }
    do throws(Problem) { try recordStarts() } catch { return fail(error) }
    if request.loop.isDraining { return fail(.stopping) }
    if query.isLive || query.wait != nil {
      do throws(Problem) { try request.countLive() } catch { return request.refuse(error) }
    }
    MultiReader(request, selection, query, at: cursor).start()
  }

  func fail(_ problem: Problem) { ReadHandlers.fail(request, query, problem) }
}

extension StreamSelection {
  /// Whether the selection includes a name that starts with one of its `prefixes`.
  func includes(_ name: String) -> Bool {
    names.isEmpty ? name != ResourceName.auditStream : names.contains(name)
  }

  /// Identifies the part of a prefix that `scopes` may read. Returns 0 for all of it.
  func hash(of scopes: Scopes) -> UInt64 {
    guard case .prefix(let prefix) = self, !scopes.allow(.readStreams, on: prefix + "*") else {
      return 0
    }
    let patterns = scopes.onlyReading.all.compactMap(\.pattern).filter { $0.hasPrefix(prefix) }
    return KeyHash.xxh64(patterns.ordered().joined(separator: " ")) >> 32 | 1
  }

  /// Returns the selected streams that exist and that `scopes` may read, in order of name.
  /// - Throws: `too_many_shards`, or `forbidden` if a listed stream may no longer be read.
  func streams(in engine: Engine, for scopes: Scopes) throws(Problem) -> [Stream] {
    var streams: [Stream]
    switch self {
    case .names(let names):
      if let name = names.first(where: { !scopes.allow(.readStreams, on: $0) }) {
        throw Problem(.forbidden, "The token no longer has the scope streams:read:\(name).")
      }
      streams = names.compactMap { engine.stream(named: $0) }
    case .prefix(let prefix):
      streams = scopes.visible(
        .readStreams, prefix: prefix, after: nil, limit: Int(Int32.max), name: \.name,
        page: engine.streams(prefix:after:limit:))
      streams.removeAll { $0.name == ResourceName.auditStream }
    }
    // This rejects a stream with more shards than any whole-stream read supports.
    for stream in streams where stream.shards.count > 1 {
      _ = try ReadTarget(stream, nil, ReadQuery())
    }
    return streams.filter { !engine.hasExpired($0) }
  }
}
