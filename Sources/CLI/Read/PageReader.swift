// Reads several streams page by page. A page is either processed completely or requested again, so each record is
// delivered once even if a connection or the server fails.
import Glibc
import Wire

/// The read position in a stream, or in one of its shards.
final class Source {
  enum State {
    case due(Duration)
    case asking(Transfer)
    case answered(Client.Outcome)
    case ended
  }

  let stream: String
  let shard: Int?
  fileprivate(set) var state = State.due(.zero)
  /// The query parameter for the next page: `from` at first, and then `cursor`.
  fileprivate var place: (name: String, value: String)
  /// Whether the reader has reached the tail at least once.
  fileprivate(set) var isCaughtUp = false
  /// The current page contains only records that were appended after the source caught up.
  fileprivate(set) var isLive = false
  fileprivate var patience: Patience
  /// For each shard that is not finished yet, the offset at which to stop.
  fileprivate var ends: [Int: UInt64]

  init(_ stream: String, shard: Int?, from: String, patience: Duration, ends: [Int: UInt64] = [:]) {
    self.stream = stream
    self.shard = shard
    place = ("from", from)
    self.patience = Patience(patience)
    self.ends = ends
  }

  /// Whether all records that existed at the start have been read.
  var isReadOnce: Bool { isCaughtUp || hasEnded }
  fileprivate var hasEnded: Bool { if case .ended = state { true } else { false } }

  var name: String { shard.map { "\(stream)/\($0)" } ?? stream }
}

final class PageReader {
  struct Settings {
    var key: String?
    var until: String?
    /// Whether to wait for new records after reaching the tail.
    var follows = false
    /// The total number of records to read, if it is known.
    var limit: Int?
    /// How long to keep retrying while the server is unavailable.
    var patience = Duration.seconds(60)
  }

  private static let recordsMax = 10_000
  private static let bytesMax = 4 << 20
  private static let wait = Duration.seconds(20)
  /// Limits concurrent requests when not following, because each needs a connection and memory for a page.
  private static let requestsMax = 4

  let client: Client
  private let settings: Settings
  private(set) var sources: [Source]
  private var left: Int
  /// Other work that shares the client, called in every iteration. It returns the time of its next step, and whether
  /// reading should pause.
  var beside: ((_ now: Duration) -> (next: Duration?, isFull: Bool))?
  private let pipe = Terminal.output.pipe

  init(_ client: Client, _ sources: [Source], _ settings: Settings) {
    self.client = client
    self.sources = sources
    self.settings = settings
    left = settings.limit ?? .max
  }

  /// Receives each record as the server wrote it, and returns false to stop.
  typealias Take = (Source, JSONSlice) throws(Fault) -> Bool

  /// Returns when all sources have ended, the limit is reached, or a callback returns false.
  /// - Parameter afterPage: called after each page, and returns false to stop.
  func run(_ take: Take, pause: () throws(Fault) -> Bool) throws(Fault) {
    defer {
      for source in sources {
        if case .asking(let transfer) = source.state { client.cancel(transfer) }
      }
    }
    while true {
      let now = Clock.now
      var next = now + .seconds(60)
      for source in sources {
        if case .answered(let outcome) = source.state {
          let goesOn = try handle(outcome, of: source, take)
          guard try pause(), goesOn else { return }
        }
      }
      let other = beside?(now)
      next = min(next, other?.next ?? next)
      for source in sources where other?.isFull != true {
        guard case .due(let time) = source.state else { continue }
        if time > now {
          next = min(next, time)
        } else if settings.follows || client.runningCount < Self.requestsMax {
          ask(source)
        }
      }
      if sources.allSatisfy(\.hasEnded) { return }
      try client.turn(for: max(.zero, next - now), watching: settings.follows ? pipe : nil)
      // Exit when the reader of the pipe does (`| head`), even if there is nothing to write.
      if settings.follows, Terminal.output.isUnread { Interruption.end(by: SIGPIPE) }
    }
  }

  // MARK: - Requests

  /// - Parameter pending: the number of records that were received but not yet counted against the limit.
  private func ask(_ source: Source, behind taken: Int = 0) {
    let path =
      source.shard.map { Request.path("streams", source.stream, "shards", String($0), "records") }
      ?? Request.path("streams", source.stream, "records")
    var query = [source.place]
    if let key = settings.key { query.append(("key", key)) }
    if let until = settings.until { query.append(("until", until)) }
    query.append(("limit", String(min(left - taken, Self.recordsMax))))
    query.append(("max_bytes", String(Self.bytesMax)))
    var request = Request("GET", path, query: query)
    if settings.follows, source.isCaughtUp {
      request.query.append(("wait", DurationText.format(Self.wait)))
      request.timeout = Self.wait + .seconds(20)
    }
    request.headers = [("accept", "application/json")]
    source.state = .asking(
      client.begin(request) { outcome in
        if !source.hasEnded { source.state = .answered(outcome) }
      })
  }

  // MARK: - Responses

  private func handle(
    _ outcome: Client.Outcome, of source: Source, _ take: Take
  ) throws(Fault) -> Bool {
    guard case .success(let answer) = outcome, answer.isSuccess else {
      try handle(Trouble(outcome, client.server), of: source)
      return true
    }
    source.patience.renew()
    guard let page = Page(answer.body) else { throw Problem(answer).fault(client.server) }
    source.place = ("cursor", page.cursor)
    source.isLive = source.isCaughtUp
    if page.isUpToDate { source.isCaughtUp = true }
    if page.isUpToDate, !settings.follows {
      source.state = .ended
    } else if page.records.count < left, beside == nil {
      // Prefetch, so that the server prepares the next page while this one is written.
      ask(source, behind: page.records.count)
    } else {
      source.state = .due(.zero)
    }
    let hadEnds = !source.ends.isEmpty
    for record in page.records where !hadEnds || isBeforeEnd(record, of: source) {
      left -= 1
      guard try take(source, record), left > 0 else { return false }
    }
    if hadEnds, source.ends.isEmpty { source.state = .ended }
    return true
  }

  /// Returns whether the record existed when the command started, and removes finished shards from `ends`.
  private func isBeforeEnd(_ record: JSONSlice, of source: Source) -> Bool {
    guard let (shard, offset) = StoredRecord.position(of: record) else { return true }
    guard let end = source.ends[shard] else { return false }
    if offset + 1 >= end { source.ends[shard] = nil }
    return offset < end
  }

  // MARK: - Errors

  private func handle(_ trouble: Trouble, of source: Source) throws(Fault) {
    let problem = trouble.fault.problem
    switch problem?.code {
    case "trimmed":
      guard let cursor = problem?.document["cursor"]?.asString else { throw trouble.fault }
      Messages.notice(
        "\(source.name): some records were deleted by retention or trimming before they could be "
          + "read")
      source.place = ("cursor", cursor)
      source.state = .due(.zero)
      return
    case "too_many_shards":
      guard let count = problem?.document["shard_count"]?.asInteger else { throw trouble.fault }
      split(source, into: Int(count))
      return
    case "stream_replaced" where settings.follows:
      Messages.notice(
        "\(source.name) was deleted and recreated; reading the new stream from the beginning")
      source.place = ("from", "earliest")
      source.state = .due(.zero)
      return
    default: break
    }
    // If the server has never responded, a wrong URL is more likely than a restart.
    if trouble.isTransient, client.hasAnswered || !trouble.isUnsent,
      let pause = source.patience.pause(after: trouble)
    {
      client.say(pause, because: trouble)
      source.state = .due(Clock.now + pause)
      return
    }
    source.state = .ended
    guard source.isCaughtUp, !sources.allSatisfy(\.hasEnded) else { throw trouble.fault }
    Messages.notice("\(source.name): \(trouble.fault.reason)")
  }

  private func split(_ source: Source, into count: Int) {
    source.state = .ended
    sources += (0..<count).map { shard in
      let end = source.ends[shard]
      return Source(
        source.stream, shard: shard, from: source.place.value, patience: settings.patience,
        ends: end.map { [shard: $0] } ?? [:])
    }
  }
}

/// One response to a read request.
struct Page {
  let records: [JSONSlice]
  let cursor: String
  let isUpToDate: Bool

  /// Returns nil if `body` is not a page.
  init?(_ body: [UInt8]) {
    var (records, cursor, isUpToDate): ([JSONSlice]?, String, Bool) = (nil, "", false)
    JSONSlice(body[...]).forEachMember { name, member in
      switch name {
      case "records": records = member.elements
      case "cursor": cursor = member.text
      case "up_to_date": isUpToDate = member.source == "true"
      default: break
      }
      return true
    }
    guard let records, !cursor.isEmpty else { return nil }
    (self.records, self.cursor, self.isUpToDate) = (records, cursor, isUpToDate)
  }
}
