// Reading: one URL, four ways. Finds out what is asked and where it begins, and hands over to the answer of that kind.
import Engine
import NIOCore
import Wire

enum ReadHandlers {
  /// `GET /v1/streams/{stream}/records`: all shards, ordered within each.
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

  /// `GET /v1/connectors/{connector}/logs`: a connector's log is a stream of one shard like any other.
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
    // Before the stream is looked for: it may be gone, and whoever was told of its end need not come back either.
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
    // It may have begun while the places were looked for.
    if tails.isDraining { return fail(request, query, .stopping) }
    var headers = query.format.liveHeaders
    var cursor = target.scope.cursor(at: range.start)
    if query.format == .events { cursor.mark = request.access.mark }
    if query.format == .lines {
      // It cannot speak of a gap later, and would have to break off.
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

  /// A browser's EventSource gives up for good on any answer but 200, so a trouble that passes is an event.
  private static func fail(_ request: Request, _ query: ReadQuery, _ problem: Problem) {
    guard query.format == .events, problem.retryable else { return request.fail(problem) }
    request.start(200, query.format.liveHeaders)
    request.exchange.finish(problem, retry: request.loop.tails.settings.errorRetryDelay)
  }
}

/// What an answer from history goes by, and reads with.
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

  /// - Parameter key: only records with it are needed; others may come all the same.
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

/// Headers of answers that have no room for them in their bodies.
enum ReadHeader {
  static let cursor = "millrace-cursor"
  static let upToDate = "millrace-up-to-date"
}

// MARK: - In which form
//
// In which form a read is answered: by `Accept` (RFC 9110 §12.5.1), unless `live` says.

/// How values lie one after another in a raw answer.
enum RawFraming: String, Sendable {
  /// Each value, then LF: for JSON, which is one line.
  case newline
  /// Four bytes big-endian, then as many of the value: for any bytes.
  case length
}

enum ReadFormat: Equatable, Sendable {
  /// One JSON document.
  case page
  /// NDJSON.
  case lines
  /// Values alone, of one shard.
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

  /// Of an answer that does not end by itself: nobody on its way may keep it or hold it back.
  var liveHeaders: Headers {
    Headers([
      ("content-type", contentType), ("cache-control", "no-cache, no-transform"),
      ("x-accel-buffering", "no"), ("vary", "Accept"),
    ])
  }

  /// The form that the client likes best; of several equally liked the one it named most exactly, then first.
  /// No header, or `*/*`, is JSON.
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

  /// Whether server-sent events are among what the client takes. No header takes anything.
  static func acceptsEvents(_ accept: [String]) -> Bool {
    let ranges = accept.flatMap { $0.split(separator: ",") }.compactMap { MediaRange($0) }
    let wanted = [eventStream, "text/*", "*/*"]
    // The most exact one counts (RFC 9110 §12.5.1).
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

/// One range of an Accept header.
private struct MediaRange {
  /// In lower case, without parameters.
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
