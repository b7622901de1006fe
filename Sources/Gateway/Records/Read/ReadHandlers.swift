// Handles reads: parses the request and chooses a page, a streamed response or a live response.
import GatewayCore
import NIOCore
import Wire

package enum ReadHandlers {
  /// `GET /v1/streams/{stream}/records`: reads all shards. Records are ordered only within each shard.
  package static func readStream(exporter: @escaping Exporter) -> Route.Handler {
    { request throws(Problem) in
      try read(request, exporter) { () throws(Problem) in (try request.stream(), nil) }
    }
  }

  /// `GET /v1/streams/{stream}/shards/{shard}/records`.
  package static func readShard(exporter: @escaping Exporter) -> Route.Handler {
    { request throws(Problem) in
      try read(request, exporter) { () throws(Problem) in
        let stream = try request.stream()
        return (stream, try request.shard(of: stream).index)
      }
    }
  }

  /// `GET /v1/connectors/{connector}/logs`: a connector's log is an ordinary stream with one shard.
  package static func readLogs(_ request: Request) throws(Problem) {
    try read(request, nil) { () throws(Problem) in (try request.connector().log, 0) }
  }

  package static func staysOpen(_ request: Request) throws(Problem) -> Bool {
    let query = try ReadQuery(request)
    return query.isLive || query.wait != nil
  }

  /// - Parameter exporter: Nil for a route without the trait `exports`.
  private static func read(
    _ request: Request, _ exporter: Exporter?,
    _ find: () throws(Problem) -> (stream: Stream, shardIndex: Int?)
  ) throws(Problem) {
    _ = try request.name()
    let query = try ReadQuery(request)
    if query.export != nil { try request.rejectCrossSite() }
    // Check this before looking up the stream. A client that received the end event must get 204 even if the stream was
    // deleted.
    if query.hasEnded { return request.respond(204, Headers(), nil) }
    if request.loop.isDraining { return fail(request, query, .stopping) }
    let (stream, shardIndex) = try find()
    let target = try ReadTarget(stream, shardIndex, query)
    if request.isHead, let export = query.export { return export.respondToProbe(request) }
    if request.isHead, query.isLive, query.filter.sql == nil {
      return request.respondHead(200, query.format.liveHeaders)
    }
    ReadPlan.resolve(query, target, on: request.loop.tails) { result in
      switch result {
      case .failure(let problem): fail(request, query, problem)
      case .success(let plan): respond(request, plan, exporter)
      }
    }
  }

  private static func respond(_ request: Request, _ plan: ReadPlan, _ exporter: Exporter?) {
    if let exporter, let format = plan.query.export, format != .ndjson {
      do throws(Problem) {
        try exporter(request, .records(ExportScans(request, plan)), format)
      } catch {
        request.fail(error)
      }
    } else if plan.query.isLive {
      if request.isHead { return request.respondHead(200, plan.query.liveHeaders) }
      do throws(Problem) { try request.countLive() } catch { return request.refuse(error) }
      respondLive(request, plan)
    } else if plan.query.isPage {
      PageReader(plan, for: request) { PageResponse.send($0, $1) }.start()
    } else {
      StreamedResponse(request, plan).start()
    }
  }

  // MARK: Live

  private static func respondLive(_ request: Request, _ plan: ReadPlan) {
    let (query, target, range) = (plan.query, plan.target, plan.range)
    let exchange = request.exchange
    let tails = request.loop.tails
    // Shutdown may have begun while the offsets were being resolved.
    if tails.isDraining { return fail(request, query, .stopping) }
    var liveFilter: LiveFilter?
    if let sql = query.filter.sql {
      do throws(Problem) {
        liveFilter = try LiveFilter(sql, meter: request.metered, in: tails.liveFilters)
      } catch {
        return fail(request, query, error)
      }
    }
    var headers = query.liveHeaders
    var cursor = target.scope.cursor(at: range.start)
    if query.format == .events { cursor.mark = request.access.mark }
    if query.format == .lines {
      // NDJSON cannot report a gap once the response has started, so report it now.
      if let slot = firstTrimmed(target, range) {
        return request.fail(
          ReadProblem.trimmed(
            target, slot: slot, offsets: range.start, earliest: target.shards[slot].earliest))
      }
      headers.fields.append((ReadHeader.cursor, cursor.encoded()))
      if query.filter.remaining == nil, query.filter.until == nil,
        target.shards.allSatisfy({ $0.finalTail != nil })
      {
        headers.fields.append((ReadHeader.closed, "true"))
      }
    }
    request.start(200, headers)
    if query.format == .events {
      exchange.write(
        BodyChunk { buffer in
          LiveEventEncoder.writeOpen(
            ["stream": target.stream.name], heartbeat: tails.settings.heartbeatInterval,
            retry: tails.settings.reconnectDelay, at: cursor, into: &buffer)
        })
    }
    let tailRequest = TailRequest(
      stream: target.stream, shardIndex: target.shardIndex, format: query.liveFormat,
      filter: query.filter.allowsSharedEncoding ? nil : query.filter, mark: cursor.mark,
      liveFilter: liveFilter)
    TailReader(tailRequest, from: range.start, exchange, on: tails).start()
  }

  private static func firstTrimmed(_ target: ReadTarget, _ range: ReadRange) -> Int? {
    guard range.isFixed else { return nil }
    let shards = target.shards
    return shards.indices.first { range.start[$0] < shards[$0].earliest }
  }

  static func fail(_ request: Request, _ query: ReadQuery, _ problem: Problem) {
    fail(request, isEvents: query.format == .events, problem)
  }

  /// Sends a retryable error as an event, because a browser's EventSource stops reconnecting after any status but 200.
  static func fail(_ request: Request, isEvents: Bool, _ problem: Problem) {
    guard isEvents, problem.retryable else { return request.fail(problem) }
    request.start(200, ReadFormat.events.liveHeaders)
    request.exchange.finish(problem, retry: request.loop.tailSettings.errorRetryDelay)
  }
}

/// The response headers for formats whose body cannot carry a cursor or a filter's reports.
enum ReadHeader {
  static let cursor = "millrace-cursor"
  static let upToDate = "millrace-up-to-date"
  /// The stream is closed, and no records follow those of this response.
  static let closed = "millrace-closed"
  /// The state of a view whose rows have stopped following its input.
  static let viewState = "millrace-view-state"
  static let skipped = "millrace-skipped"
  static let skippedCount = "millrace-skipped-count"
  static let warnings = "millrace-warnings"
}
