// Reads several streams page by page. A page is either processed completely or requested again, so each record is
// delivered once even if a connection or the server fails.
import Glibc
import Wire

/// The read position in a stream, or in one of its shards.
package final class ReadSource {
  enum State {
    case due(Duration)
    case requesting(Transfer)
    case responded(Client.Outcome)
    case ended
  }

  package let stream: String
  let shard: Int?
  fileprivate(set) var state = State.due(.zero)
  /// The query parameter for the next page: `from` at first, and then `cursor`.
  fileprivate var start: (name: String, value: String)
  /// Whether the reader has reached the tail at least once.
  fileprivate(set) var isCaughtUp = false
  /// The current page contains only records that were appended after the source caught up.
  package fileprivate(set) var isLive = false
  fileprivate var retryPolicy: RetryPolicy
  /// For each shard that is not finished yet, the offset at which to stop.
  fileprivate var ends: [Int: UInt64]

  package init(
    _ stream: String, shard: Int?, from: String, retryPolicy: Duration, ends: [Int: UInt64] = [:]
  ) {
    self.stream = stream
    self.shard = shard
    start = ("from", from)
    self.retryPolicy = RetryPolicy(retryPolicy)
    self.ends = ends
  }

  /// Whether all records that existed at the start have been read.
  package var hasReadExisting: Bool { isCaughtUp || hasEnded }
  fileprivate var hasEnded: Bool { if case .ended = state { true } else { false } }

  var name: String { shard.map { "\(stream)/\($0)" } ?? stream }
}

package final class PageFetcher {
  package struct Settings {
    package var key: String?
    /// The SQL of `--where` and `--select`.
    package var condition: String?
    package var projection: String?
    /// Whether their warnings and skipped records are printed.
    package var printsReports = true
    package var until: String?
    /// Whether to wait for new records after reaching the tail.
    package var follows = false
    /// The total number of records to read, if it is known.
    package var limit: Int?
    /// How long to keep retrying while the server is unavailable.
    package var retryPolicy = Duration.seconds(60)

    package init(
      key: String? = nil, condition: String? = nil, projection: String? = nil,
      printsReports: Bool = true, until: String? = nil, follows: Bool = false, limit: Int? = nil,
      retryPolicy: Duration = Duration.seconds(60)
    ) {
      self.key = key
      self.condition = condition
      self.projection = projection
      self.printsReports = printsReports
      self.until = until
      self.follows = follows
      self.limit = limit
      self.retryPolicy = retryPolicy
    }
  }

  private static let recordsMax = 10_000
  private static let bytesMax = 4 << 20
  private static let wait = Duration.seconds(20)
  /// Limits concurrent requests when not following, because each needs a connection and memory for a page.
  private static let requestsMax = 4

  let client: Client
  private let settings: Settings
  package private(set) var sources: [ReadSource]
  private var remaining: Int
  private var reporter = FilterReporter()
  /// Other work that shares the client, called in every iteration. It returns the time of its next step, and whether
  /// reading should pause.
  package var otherWork: ((_ now: Duration) -> (next: Duration?, isFull: Bool))?
  private let pipe = Terminal.output.pipe

  package init(_ client: Client, _ sources: [ReadSource], _ settings: Settings) {
    self.client = client
    self.sources = sources
    self.settings = settings
    remaining = settings.limit ?? .max
  }

  /// Receives each record as the server wrote it, and returns false to stop.
  package typealias RecordHandler = (ReadSource, JSONSlice) throws(CommandError) -> Bool

  /// Returns when all sources have ended, the limit is reached, or a callback returns false.
  /// - Parameter afterPage: called after each page, and returns false to stop.
  package func run(_ handler: RecordHandler, afterPage: () throws(CommandError) -> Bool)
    throws(CommandError)
  {
    defer {
      for source in sources {
        if case .requesting(let transfer) = source.state { client.cancel(transfer) }
      }
    }
    while true {
      let now = Clock.now
      var next = now + .seconds(60)
      for source in sources {
        if case .responded(let outcome) = source.state {
          let shouldContinue = try handle(outcome, of: source, handler)
          guard try afterPage(), shouldContinue else { return }
        }
      }
      let other = otherWork?(now)
      next = min(next, other?.next ?? next)
      for source in sources where other?.isFull != true {
        guard case .due(let time) = source.state else { continue }
        if time > now {
          next = min(next, time)
        } else if settings.follows || client.runningCount < Self.requestsMax {
          request(source)
        }
      }
      if sources.allSatisfy(\.hasEnded) { return }
      try client.poll(for: max(.zero, next - now), watching: settings.follows ? pipe : nil)
      // Exit when the reader of the pipe does (`| head`), even if there is nothing to write.
      if settings.follows, Terminal.output.isPipeClosed { Interruption.end(by: SIGPIPE) }
    }
  }

  // MARK: - Requests

  /// - Parameter pending: the number of records that were received but not yet counted against the limit.
  private func request(_ source: ReadSource, pending: Int = 0) {
    let path =
      source.shard.map {
        ClientRequest.path("streams", source.stream, "shards", String($0), "records")
      }
      ?? ClientRequest.path("streams", source.stream, "records")
    var query = [source.start]
    if let key = settings.key { query.append(("key", key)) }
    if let condition = settings.condition { query.append(("where", condition)) }
    if let projection = settings.projection { query.append(("select", projection)) }
    if let until = settings.until { query.append(("until", until)) }
    query.append(("limit", String(min(remaining - pending, Self.recordsMax))))
    query.append(("max_bytes", String(Self.bytesMax)))
    var request = ClientRequest("GET", path, query: query)
    if settings.follows, source.isCaughtUp {
      request.query.append(("wait", DurationText.format(Self.wait)))
      request.timeout = Self.wait + .seconds(20)
    }
    request.headers = [("accept", "application/json")]
    source.state = .requesting(
      client.begin(request) { outcome in
        if !source.hasEnded { source.state = .responded(outcome) }
      })
  }

  // MARK: - Responses

  private func handle(
    _ outcome: Client.Outcome, of source: ReadSource, _ handler: RecordHandler
  ) throws(CommandError) -> Bool {
    guard case .success(let response) = outcome, response.isSuccess else {
      try handle(RequestFailure(outcome, client.server), of: source)
      return true
    }
    source.retryPolicy.reset()
    guard let page = FetchedPage(response.body) else {
      throw ServerProblem(response).fault(client.server)
    }
    source.start = ("cursor", page.cursor)
    source.isLive = source.isCaughtUp
    if page.isUpToDate { source.isCaughtUp = true }
    if page.isClosed || page.isUpToDate && !settings.follows {
      source.state = .ended
    } else if page.records.count < remaining, otherWork == nil {
      // Prefetch, so that the server prepares the next page while this one is written.
      request(source, pending: page.records.count)
    } else {
      source.state = .due(.zero)
    }
    let isBounded = !source.ends.isEmpty
    if settings.printsReports {
      reporter.report(warnings: page.warnings, of: source.stream)
      reporter.report(skipped: page.skipped, of: source.stream)
    }
    for record in page.records where !isBounded || isBeforeEnd(record, of: source) {
      remaining -= 1
      guard try handler(source, record), remaining > 0 else { return false }
    }
    if isBounded { removePassedEnds(of: source, at: page.cursor) }
    if isBounded, source.ends.isEmpty { source.state = .ended }
    return true
  }

  /// Finishes the shards whose last existing record the server has skipped because of a filter.
  private func removePassedEnds(of source: ReadSource, at cursor: String) {
    guard let cursor = try? Cursor(decoding: cursor) else { return }
    for (slot, position) in cursor.positions.enumerated() {
      let shard = cursor.shardIndex ?? slot
      if let end = source.ends[shard], position.rawValue >= end { source.ends[shard] = nil }
    }
  }

  /// Returns whether the record existed when the command started, and removes finished shards from `ends`.
  private func isBeforeEnd(_ record: JSONSlice, of source: ReadSource) -> Bool {
    guard let (shard, offset) = StoredRecord.position(of: record) else { return true }
    guard let end = source.ends[shard] else { return false }
    if offset + 1 >= end { source.ends[shard] = nil }
    return offset < end
  }

  // MARK: - Errors

  private func handle(_ failure: RequestFailure, of source: ReadSource) throws(CommandError) {
    let problem = failure.fault.problem
    switch problem?.code {
    case "trimmed":
      guard let cursor = problem?.document["cursor"]?.asString else { throw failure.fault }
      Messages.notice(
        "\(source.name): some records were deleted by retention or trimming before they could be "
          + "read")
      source.start = ("cursor", cursor)
      source.state = .due(.zero)
      return
    case "too_many_shards":
      guard let count = problem?.document["shard_count"]?.asInteger else { throw failure.fault }
      split(source, into: Int(count))
      return
    case "stream_replaced" where settings.follows:
      Messages.notice(
        "\(source.name) was deleted and recreated; reading the new stream from the beginning")
      source.start = ("from", "earliest")
      source.state = .due(.zero)
      return
    default: break
    }
    // If the server has never responded, a wrong URL is more likely than a restart.
    if failure.isTransient, client.hasResponded || !failure.isUnsent,
      let pause = source.retryPolicy.pause(after: failure)
    {
      client.reportRetry(pause, because: failure)
      source.state = .due(Clock.now + pause)
      return
    }
    source.state = .ended
    guard source.isCaughtUp, !sources.allSatisfy(\.hasEnded), problem?.document["clause"] == nil
    else {
      throw failure.fault.pointing(into: [
        "where": settings.condition, "select": settings.projection,
      ])
    }
    Messages.notice("\(source.name): \(failure.fault.reason)")
  }

  private func split(_ source: ReadSource, into count: Int) {
    source.state = .ended
    sources += (0..<count).map { shard in
      let end = source.ends[shard]
      return ReadSource(
        source.stream, shard: shard, from: source.start.value, retryPolicy: settings.retryPolicy,
        ends: end.map { [shard: $0] } ?? [:])
    }
  }
}

/// One response to a read request.
struct FetchedPage {
  let records: [JSONSlice]
  let cursor: String
  let isUpToDate: Bool
  /// Whether the stream is closed and no records follow.
  let isClosed: Bool
  /// The records for which a SQL filter raised an error.
  private(set) var skipped: [JSONSlice] = []
  private(set) var warnings: [String] = []

  /// Returns nil if `body` is not a page.
  init?(_ body: [UInt8]) {
    var (records, cursor, isUpToDate): ([JSONSlice]?, String, Bool) = (nil, "", false)
    var (skipped, warnings): ([JSONSlice], [JSONSlice]) = ([], [])
    var isClosed = false
    JSONSlice(body[...]).forEachMember { name, member in
      switch name {
      case "records": records = member.elements
      case "skipped": skipped = member.elements ?? []
      case "warnings": warnings = member.elements ?? []
      case "closed": isClosed = member.source == "true"
      case "cursor": cursor = member.text
      case "up_to_date": isUpToDate = member.source == "true"
      default: break
      }
      return true
    }
    guard let records, !cursor.isEmpty else { return nil }
    (self.records, self.cursor, self.isUpToDate) = (records, cursor, isUpToDate)
    self.isClosed = isClosed
    (self.skipped, self.warnings) = (skipped, warnings.map(\.text))
  }
}
