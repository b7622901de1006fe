// Handles GET in the Durable Streams protocol: catch-up reads, long polls and server-sent events.
import GatewayCore
import NIOCore
import Wire

package struct DurableRead {
  private enum Live: String {
    case longPoll = "long-poll"
    case sse
  }

  private let request: Request
  private let stream: Stream
  private let live: Live?
  private let clientCursor: String?
  private var query = ReadQuery()

  package static func handle(_ request: Request) throws(Problem) {
    _ = try request.name()
    let parameters = try request.query(ignoringAllBut: ["offset", "live", "cursor", "lastEventId"])
    let live = parameters["live"].flatMap(Live.init)
    guard live != nil || parameters["live"] == nil else {
      throw Query.invalid("live", "The value must be long-poll or sse.")
    }
    var offset = parameters["offset"]
    if live == .sse, let id = request.head.headers["last-event-id"] ?? parameters["lastEventId"],
      !id.isEmpty
    {
      // Status 204 stops an EventSource, even if the stream has expired in the meantime.
      guard let resumed = DurableEventEncoder.offset(inEventID: id) else {
        return request.respond(204, Headers([("cache-control", "no-store")]), nil)
      }
      offset = resumed
    }
    guard offset != nil || live == nil else {
      throw Query.invalid(
        "offset", "A live read requires this parameter. Use -1 for the beginning.")
    }
    try DurableRead(request, from: offset ?? "-1", live, cursor: parameters["cursor"]).start()
  }

  private init(_ request: Request, from offset: String, _ live: Live?, cursor: String?)
    throws(Problem)
  {
    self.request = request
    self.live = live
    clientCursor = cursor
    stream = try request.durableStream()
    query.format = .durable(stream.durableMode)
    query.start = try Self.start(offset, in: stream)
    query.isLive = live == .sse
    // Only its size limits a page, because some clients read just one unless they follow the stream.
    query.filter.remaining = ReadQuery.bytesMaxDefault
    if live == .longPoll {
      query.wait = min(
        request.loop.configuration.longPollTimeout, request.loop.configuration.waitMax)
    }
  }

  private static func start(_ text: String, in stream: Stream) throws(Problem) -> ReadQuery.Start {
    if text == "-1" { return .earliest }
    if text == "now" { return .tail }
    guard let offset = DurableOffset(text) else {
      throw Query.invalid(
        "offset", "The value must be -1, now, or a Stream-Next-Offset that this stream returned.")
    }
    if offset.isBeginning { return .earliest }
    guard offset.belongs(to: stream) else {
      throw Problem(
        .streamReplaced,
        "The offset \(text) does not belong to the stream \"\(stream.name)\". Either it comes from "
          + "another stream, or this stream was recreated or restored from a backup. Read again "
          + "from offset -1.")
    }
    return .offset(offset.position)
  }

  private func start() throws(Problem) {
    if request.loop.isDraining { return fail(.stopping) }
    ReadPlan.resolve(query, try ReadTarget(stream, nil, query), on: request.loop.tails) { result in
      switch result {
      case .failure(let problem): fail(problem)
      case .success(let plan) where live == .sse: prepareEvents(from: plan.range)
      case .success(var plan):
        // A catch-up read from `now` must return no data, even if some has just arrived.
        if live == nil, query.start == .tail { plan = plan.endingAtStart }
        PageReader(plan, for: request) { _, result in
          do throws(Problem) { send(try result.get()) } catch { fail(error) }
        }.start()
      }
    }
  }

  private var now: Timestamp { request.loop.gateway.clock.now }

  // MARK: Pages

  private func send(_ page: RecordPage) {
    let end = page.cursor.positions[0]
    let isUpToDate = page.isUpToDate || page.isClosed
    var headers = Headers([(DurableHeader.nextOffset, stream.durableOffset(end))])
    if isUpToDate { headers.fields.append((DurableHeader.upToDate, "true")) }
    if page.isClosed {
      headers.fields.append((DurableHeader.closed, "true"))
    } else if live != nil {
      let cursor = DurableCursor.next(after: clientCursor, at: now)
      headers.fields.append((DurableHeader.cursor, String(cursor)))
    }
    if live != nil, page.recordCount == 0 {
      headers.fields.append(("cache-control", "no-store"))
      return request.respond(204, headers, nil)
    }
    headers.fields.append(("cache-control", cacheControl(page)))
    if query.start != .tail {
      // A 304 cannot remove a header from a cached response, so the tag covers both flags.
      var state = page.isClosed ? ":c" : isUpToDate ? "" : ":p"
      if page.erasureGeneration > 0 { state += ":e\(page.erasureGeneration)" }
      let tag =
        "\"\(stream.incarnation):\(page.plan.range.start[0]):\(stream.durableOffset(end))\(state)\""
      headers.fields.append(("etag", tag))
      let known = request.head.headers.all("if-none-match").joined(separator: ",")
      if !known.isEmpty, EntityTags(known).matchesWeakly(tag) {
        return request.respond(304, headers, nil)
      }
    }
    headers.fields.append(("content-type", stream.fullContentType))
    request.loop.metrics.countRead(records: page.recordCount)
    request.loop.metrics.countServed(records: page.recordCount, bytes: page.byteCount)
    request.respond(200, headers, parts: page.body)
  }

  private func cacheControl(_ page: RecordPage) -> String {
    if query.start == .tail { return "no-store" }
    // A shared cache must not serve the page to a client that is not authorized to read it.
    let isPrivate = request.access.holder != nil || request.head.headers["authorization"] != nil
    // Only an explicit offset identifies the incarnation, so `-1` could be answered with a deleted stream's data.
    guard page.plan.range.isFixed, live != nil || !page.isUpToDate else {
      return isPrivate ? "private, no-cache" : "no-cache"
    }
    // No cache may serve the page after the stream could have expired.
    let lifecycle = stream.spec.lifecycle
    let life = lifecycle.idleTTL ?? lifecycle.expiresAt.map { $0 - now }
    let seconds = max(0, life?.components.seconds ?? .max)
    let stale = seconds > 60 ? ", stale-while-revalidate=\(min(300, seconds - 60))" : ""
    return "\(isPrivate ? "private" : "public"), max-age=\(min(60, seconds))\(stale)"
  }

  // MARK: Server-sent events

  private func prepareEvents(from range: ReadRange) {
    guard stream.durableMode == .text, !stream.shards.areExhausted(at: range.start) else {
      return follow(from: range, TextBoundary())
    }
    var isDisconnected = false
    request.exchange.onClose = { isDisconnected = true }
    let proceed = Confined(
      { (result: Result<TextBoundary, LogError>) in
        guard !isDisconnected else { return }
        request.exchange.onClose = nil
        switch result {
        case .success(let boundary): follow(from: range, boundary)
        case .failure(let error): fail(Problem(error))
        }
      }, to: request.executor)
    TextBoundary.read(
      before: range.start[0], in: stream.shards[0], request.engine, on: request.executor
    ) { proceed.value($0) }
  }

  private func follow(from range: ReadRange, _ boundary: TextBoundary) {
    let (tails, shard, start) = (request.loop.tails, stream.shards[0], range.start[0])
    // Shutdown may have begun while the offset was being resolved.
    if tails.isDraining { return fail(.stopping) }
    if range.isFixed, start < shard.earliest { return request.fail(trimmed) }
    do throws(Problem) { try request.countLive() } catch { return request.refuse(error) }
    let encoder = DurableEventEncoder(
      stream, mark: request.access.mark, clock: tails.clock,
      cursorMin: DurableCursor.minimum(after: clientCursor, at: now))
    var headers = eventHeaders
    if stream.shards.areExhausted(at: range.start) {
      headers.fields += [
        (DurableHeader.nextOffset, stream.durableOffset(start)), (DurableHeader.upToDate, "true"),
        (DurableHeader.closed, "true"),
      ]
    }
    request.start(200, headers)
    if start >= shard.tail, shard.finalTail == nil {
      request.exchange.write(
        BodyChunk { encoder.writeControl(at: start, isUpToDate: true, isClosed: false, into: &$0) })
    }
    let tailRequest = TailRequest(
      stream: stream, shardIndex: nil, format: .durable(encoder), filter: nil,
      mark: request.access.mark)
    let reader = TailReader(tailRequest, from: range.start, request.exchange, on: tails)
    reader.boundary = boundary
    reader.start()
  }

  private var eventHeaders: Headers {
    var headers = Headers([
      ("content-type", ReadFormat.eventStream), ("cache-control", "no-cache, no-transform"),
      ("x-accel-buffering", "no"),
    ])
    if stream.durableMode == .binary {
      headers.fields.append((DurableHeader.dataEncoding, "base64"))
    }
    return headers
  }

  // MARK: Errors

  private var trimmed: Problem {
    Problem(
      .trimmed,
      "The records at this offset have been trimmed. Read from offset -1 to get those that remain.",
      facts: [("earliest", .text(stream.durableOffset(stream.shards[0].earliest)))])
  }

  private func fail(_ problem: Problem) {
    switch problem.errorCode {
    case .trimmed: request.fail(trimmed)
    case .beyondTail:
      let tail = stream.durableOffset(stream.shards[0].tail)
      request.fail(
        Query.invalid("offset", "The value is beyond the tail of the stream, which is \(tail)."))
    default:
      // A browser's EventSource stops reconnecting after any status but 200. It cannot send `Authorization`.
      let headers = request.head.headers
      guard live == .sse, problem.retryable, headers["authorization"] == nil,
        headers["accept"] == ReadFormat.eventStream
      else { return request.fail(problem) }
      request.start(200, eventHeaders)
      request.exchange.finish(problem, retry: request.loop.tailSettings.errorRetryDelay)
    }
  }
}

extension ReadPlan {
  fileprivate var endingAtStart: ReadPlan {
    var range = range
    range.stops = range.start
    return ReadPlan(query: query, target: target, range: range)
  }
}
