// Handles reads: parses the request and chooses a page, a streamed response or a live response.
import Engine
import NIOCore
import Wire

enum ReadHandlers {
  /// `GET /v1/streams/{stream}/records`: reads all shards. Records are ordered only within each shard.
  static func readStream(_ request: Request) throws(Problem) {
    try read(request) { () throws(Problem) in (try request.stream(), nil) }
  }

  /// `GET /v1/streams/{stream}/shards/{shard}/records`.
  static func readShard(_ request: Request) throws(Problem) {
    try read(request) { () throws(Problem) in
      let stream = try request.stream()
      return (stream, try request.shard(of: stream).index)
    }
  }

  /// `GET /v1/connectors/{connector}/logs`: a connector's log is an ordinary stream with one shard.
  static func readLogs(_ request: Request) throws(Problem) {
    try read(request) { () throws(Problem) in (try request.connector().log, 0) }
  }

  static func staysOpen(_ request: Request) throws(Problem) -> Bool {
    let query = try ReadQuery(request)
    return query.isLive || query.wait != nil
  }

  private static func read(
    _ request: Request, _ find: () throws(Problem) -> (stream: Stream, shardIndex: Int?)
  ) throws(Problem) {
    _ = try request.name()
    let query = try ReadQuery(request)
    // Check this before looking up the stream. A client that received the end event must get 204 even if the stream was
    // deleted.
    if query.hasEnded { return request.respond(204, Headers(), nil) }
    if request.loop.tails.isDraining { return fail(request, query, .stopping) }
    let (stream, shardIndex) = try find()
    let target = try ReadTarget(stream, shardIndex, query)
    let tails = request.loop.tails
    if request.isHead, query.isLive { return request.respondHead(200, query.format.liveHeaders) }
    ReadRangeResolver.find(target, query, tails.source, on: request.executor) { found in
      switch found {
      case .failure(let problem): fail(request, query, problem)
      case .success(let range): respond(request, query, target, range)
      }
    }
  }

  private static func respond(
    _ request: Request, _ query: ReadQuery, _ target: ReadTarget, _ range: ReadRange
  ) {
    if query.isLive {
      do throws(Problem) { try request.countLive() } catch { return request.refuse(error) }
      respondLive(request, query, target, range)
    } else if query.isPage {
      PageReader(request, query, target, range).start()
    } else {
      StreamedResponse(request, query, target, range).start()
    }
  }

  // MARK: Live

  private static func respondLive(
    _ request: Request, _ query: ReadQuery, _ target: ReadTarget, _ range: ReadRange
  ) {
    let exchange = request.exchange
    let tails = request.loop.tails
    // Shutdown may have begun while the offsets were being resolved.
    if tails.isDraining { return fail(request, query, .stopping) }
    var headers = query.format.liveHeaders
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
    }
    request.start(200, headers)
    if query.format == .events {
      exchange.write(
        BodyChunk { buffer in
          LiveEventEncoder.writeOpen(
            stream: target.stream.name, heartbeat: tails.settings.heartbeatInterval,
            retry: tails.settings.reconnectDelay, at: cursor, into: &buffer)
        })
    }
    let tailRequest = TailRequest(
      stream: target.stream, shardIndex: target.shardIndex, format: query.liveFormat,
      filter: query.filter, mark: cursor.mark)
    TailReader(tailRequest, from: range.start, exchange, on: tails).start()
  }

  private static func firstTrimmed(_ target: ReadTarget, _ range: ReadRange) -> Int? {
    guard range.isFixed else { return nil }
    let shards = target.shards
    return shards.indices.first { range.start[$0] < shards[$0].earliest }
  }

  /// Sends a retryable error as an event, because a browser's EventSource stops reconnecting after any status but 200.
  private static func fail(_ request: Request, _ query: ReadQuery, _ problem: Problem) {
    guard query.format == .events, problem.retryable else { return request.fail(problem) }
    request.start(200, query.format.liveHeaders)
    request.exchange.finish(problem, retry: request.loop.tails.settings.errorRetryDelay)
  }
}

class HistoryResponse {
  let request: Request
  let exchange: any Exchange
  let tails: TailHub
  let query: ReadQuery
  let target: ReadTarget
  let shards: [Shard]
  let range: ReadRange
  let history: HistoryReader
  var isFinished = false

  init(
    _ request: Request, _ query: ReadQuery, _ target: ReadTarget, _ range: ReadRange,
    key: [UInt8]?
  ) {
    self.request = request
    exchange = request.exchange
    tails = request.loop.tails
    self.query = query
    self.target = target
    self.range = range
    shards = target.shards
    history = HistoryReader(
      shards, HistoryScan(from: range.start, to: range.stops ?? target.tails), key: key,
      on: tails)
  }
}

/// The response headers for formats whose body cannot carry a cursor.
enum ReadHeader {
  static let cursor = "millrace-cursor"
  static let upToDate = "millrace-up-to-date"
}

/// How values are delimited in a raw response.
enum RawFraming: String, Sendable {
  /// Each value is followed by a line feed. Valid only for JSON values, which contain none.
  case newline
  /// Each value is preceded by its length, as four big-endian bytes.
  case length
}

enum ReadFormat: Equatable, Sendable {
  /// One JSON document.
  case page
  /// NDJSON.
  case lines
  /// Only the values, from a single shard.
  case raw(RawFraming)
  case events

  static let json = "application/json"
  static let ndjson = "application/x-ndjson"
  static let octets = "application/octet-stream"
  static let eventStream = "text/event-stream"
  static let offered = "\(json), \(ndjson), \(octets);framing=newline|length, \(eventStream)"

  var contentType: String {
    switch self {
    case .page: Self.json
    case .lines: Self.ndjson
    case .raw(let framing): "\(Self.octets);framing=\(framing.rawValue)"
    case .events: "\(Self.eventStream); charset=utf-8"
    }
  }

  /// The headers of a live response, which tell proxies not to cache or buffer it.
  var liveHeaders: Headers {
    Headers([
      ("content-type", contentType), ("cache-control", "no-cache, no-transform"),
      ("x-accel-buffering", "no"), ("vary", "Accept"),
    ])
  }

  /// Selects the format by `live`, or else by the highest quality in `Accept`. Ties go to the most specific media
  /// range, and then to the first. The default is JSON.
  init(accept: [String], live: String?) throws(Problem) {
    switch live {
    case nil: break
    case "sse":
      self = .events
      return
    case "ndjson":
      self = .lines
      return
    default: throw Query.invalid("live", "The value must be sse or ndjson.")
    }
    let ranges = accept.flatMap { $0.split(separator: ",") }.compactMap { MediaRange($0) }
    if ranges.isEmpty {
      self = .page
      return
    }
    let excluded = ranges.filter { $0.quality == 0 }.map(\.type)
    var best: (format: ReadFormat, range: MediaRange)?
    for range in ranges where range.quality > 0 {
      guard let format = Self.format(for: range, excluding: excluded) else { continue }
      if let best, !range.isBetter(than: best.range) { continue }
      best = (format, range)
    }
    guard let best else {
      throw Problem(
        .notAcceptable, "Records are available as \(Self.offered).",
        facts: [("offered", .text(Self.offered))])
    }
    self = best.format
  }

  /// Whether `Accept` allows server-sent events. A missing header allows any format.
  static func acceptsEvents(_ accept: [String]) -> Bool {
    let ranges = accept.flatMap { $0.split(separator: ",") }.compactMap { MediaRange($0) }
    let wanted = [eventStream, "text/*", "*/*"]
    // The most specific media range takes precedence (RFC 9110 §12.5.1).
    let best = wanted.lazy.compactMap { type in ranges.first { $0.type == type } }.first
    return ranges.isEmpty || (best?.quality ?? 0) > 0
  }

  private static func format(for range: MediaRange, excluding excluded: [String]) -> ReadFormat? {
    switch range.type {
    case ndjson: .lines
    case eventStream: .events
    case json: .page
    case octets: RawFraming(rawValue: range.framing ?? "newline").map { .raw($0) }
    case "application/*", "*/*":
      if !excluded.contains(json) { .page } else { excluded.contains(ndjson) ? nil : .lines }
    case "text/*": excluded.contains(eventStream) ? nil : .events
    default: nil
    }
  }
}

/// One media range of an Accept header.
private struct MediaRange {
  /// The media type in lower case, without parameters.
  let type: String
  var quality = 1.0
  var framing: String?

  init?(_ text: Substring) {
    var parts = text.split(separator: ";", omittingEmptySubsequences: false).map { $0.trimmed() }
    guard !parts[0].isEmpty else { return nil }
    type = parts.removeFirst().lowercased()
    for part in parts {
      guard let equals = part.firstIndex(of: "=") else { continue }
      let name = part[..<equals].trimmed().lowercased()
      let value = part[part.index(after: equals)...].trimmed().filter { $0 != "\"" }
      if name == "q" { quality = min(1, max(0, Double(value) ?? 1)) }
      if name == "framing" { framing = value.lowercased() }
    }
  }

  private var specificity: Int { type == "*/*" ? 0 : type.hasSuffix("/*") ? 1 : 2 }

  func isBetter(than other: MediaRange) -> Bool {
    if quality != other.quality { return quality > other.quality }
    return specificity > other.specificity
  }
}
