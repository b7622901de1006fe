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
  private var pendingCount = 1
  private var failure: Problem?

  init(_ request: Request, _ selection: StreamSelection, _ query: ReadQuery, _ cursor: MultiCursor?)
  {
    self.request = request
    self.selection = selection
    self.query = query
    isResuming = cursor != nil
    self.cursor = cursor ?? MultiCursor(for: selection)
    self.cursor.isEnded = false
  }

  func run() {
    do throws(Problem) {
      for stream in try selection.streams(in: request.engine, for: request.access.scopes) {
        try resolve(stream)
      }
    } catch {
      failure = error
    }
    finishOne()
  }

  private func resolve(_ stream: Stream) throws(Problem) {
    var single = ReadQuery()
    if !isResuming { single.start = query.start }
    let target = try ReadTarget(stream, nil, single)
    pendingCount += 1
    ReadPlan.resolve(single, target, on: request.loop.tails) { [self] result in
      switch result {
      case .success(let plan) where !isResuming:
        cursor[stream.incarnation] = MultiCursor.Entry(stream, in: selection, at: plan.range.start)
      case .success: break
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
    if request.loop.isDraining { return fail(.stopping) }
    if query.isLive || query.wait != nil {
      do throws(Problem) { try request.countLive() } catch { return request.refuse(error) }
    }
    MultiReader(request, selection, query, at: cursor).start()
  }

  func fail(_ problem: Problem) { ReadHandlers.fail(request, query, problem) }
}

extension StreamSelection {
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
        .readStreams, prefix: prefix, after: nil, limit: Self.shardsMax + 2, name: \.name,
        page: engine.streams(prefix:after:limit:))
      streams.removeAll { $0.name == ResourceName.auditStream }
    }
    guard streams.reduce(0, { $0 + $1.shards.count }) <= Self.shardsMax else {
      throw Self.overLimit
    }
    // This rejects a stream with more shards than any whole-stream read supports.
    for stream in streams { _ = try ReadTarget(stream, nil, ReadQuery()) }
    return streams.filter { !engine.hasExpired($0) }
  }
}
