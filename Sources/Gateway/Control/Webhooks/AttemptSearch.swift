// Finds a webhook's attempts in its journal and in its runner's memory.
import DequeModule
import Engine
import Wire

/// The conditions that an attempt must meet.
struct AttemptQuery: Sendable {
  static let parameters = ["status", "since", "until", "shard", "offset", "webhook_id"]

  var status: WebhookAttempt.Status?
  /// The inclusive and the exclusive bound of the attempt's start time.
  var since: Timestamp?
  var until: Timestamp?
  var shard: Int?
  var offset: Offset?
  var webhookID: String?
  var serials: Range<UInt64> = 0..<UInt64.max

  func matches(_ attempt: WebhookAttempt) -> Bool {
    guard serials.contains(attempt.serial), attempt.status == status ?? attempt.status,
      attempt.webhookID == webhookID ?? attempt.webhookID,
      since.map({ $0 <= attempt.startedAt }) ?? true, until.map({ attempt.startedAt < $0 }) ?? true
    else { return false }
    return shard == nil && offset == nil
      || attempt.records.contains { run in
        run.shard == shard ?? run.shard && offset.map(run.offsets.contains) ?? true
      }
  }
}

extension AttemptQuery {
  init(_ query: Query) throws(Problem) {
    if let text = query["status"] {
      status = WebhookAttempt.Status(rawValue: text)
      guard status != nil else {
        throw Query.invalid("status", "The value must be succeeded or failed.")
      }
    }
    since = try Self.time("since", in: query)
    until = try Self.time("until", in: query)
    if let since, let until, until < since {
      throw Query.invalid("until", "The value must not be earlier than since.")
    }
    shard = try query.integer("shard", in: 0...Int(UInt16.max))
    offset = try query.integer("offset", in: 0...Int.max).map { Offset(UInt64($0)) }
    webhookID = query["webhook_id"]
  }

  private static func time(_ name: String, in query: Query) throws(Problem) -> Timestamp? {
    guard let text = query[name] else { return nil }
    guard let time = RFC3339.parse(text.hasPrefix("@") ? String(text.dropFirst()) : text) else {
      throw Query.invalid(
        name,
        "The value must be a time with a time zone, such as 2026-01-01T00:00:00Z. Write a literal "
          + "+ as %2B.")
    }
    return time
  }
}

/// One search, which reads the journal's segments from the newest to the oldest until it has enough attempts. Confined
/// to the journal's executor.
final class AttemptSearch {
  /// The attempts, newest first.
  typealias Reply = (Result<[WebhookAttempt], Problem>) -> Void

  private static let readBytes = 64 << 10

  private let engine: Engine
  private let subscription: Subscription
  private var query: AttemptQuery
  private let limit: Int
  private let reply: Reply
  private var segments: [JournalSegment] = []
  /// The matches in memory. They include attempts that are not durable yet, and failures that successes have displaced.
  private var recent: [WebhookAttempt] = []
  private var found: [WebhookAttempt] = []
  /// The newest matches of the segment that is being read, oldest first.
  private var inSegment = Deque<WebhookAttempt>()

  init(
    _ query: AttemptQuery, limit: Int, of subscription: Subscription, _ engine: Engine,
    reply: @escaping Reply
  ) {
    self.query = query
    self.limit = limit
    self.subscription = subscription
    self.engine = engine
    self.reply = reply
    let oldest = engine.steadyTime(over: AttemptRetention.age) + (.zero - AttemptRetention.age)
    self.query.since = max(query.since ?? oldest, oldest)
  }

  private var confined: Confined<AttemptSearch> {
    Confined(self, to: subscription.journal.executor)
  }

  func start(_ log: AttemptLog?) {
    recent = log?.page(status: query.status, before: nil, limit: .max).filter(query.matches) ?? []
    let search = confined
    engine.webhookJournal(of: subscription, on: search.executor) {
      let search = search.value
      switch $0 {
      case .success(let journal):
        search.segments = journal.segments
        search.readNextSegment()
      case .failure(.streamReplaced): search.finish()
      case .failure(let error): search.reply(.failure(Problem(error)))
      }
    }
  }

  private func readNextSegment() {
    // A batch that was written again after a failure can be in two segments.
    let newest = found.last?.serial ?? .max
    found += inSegment.reversed().filter { $0.serial < newest }
    inSegment = []
    while found.count < limit, let segment = segments.popLast() {
      if segment.serialBefore < query.serials.lowerBound { segments = [] }
      guard segment.serialBefore + 1 < query.serials.upperBound, !segment.offsets.isEmpty,
        query.since.map({ $0 <= segment.endedAt }) ?? true
      else { continue }
      return read(segment.offsets)
    }
    finish()
  }

  private func read(_ offsets: Range<Offset>) {
    let search = confined
    engine.read(
      subscription.journal, from: offsets.lowerBound, bytesMax: Self.readBytes, on: search.executor
    ) { outcome in
      // The delay lets the event loop poll its sockets during a long search.
      search.executor.schedule(after: .microseconds(10)) { search.value.receive(outcome, offsets) }
    }
  }

  private func receive(_ outcome: ReadOutcome, _ offsets: Range<Offset>) {
    do throws(LogError) {
      if let chunk = try outcome.chunk(), let failure = collect(chunk, offsets) {
        return reply(.failure(Problem(.storageFailed, failure, applied: .no)))
      }
    } catch {
      return reply(.failure(Problem(error)))
    }
    let next = outcome.nextOffset ?? offsets.upperBound
    if next < offsets.upperBound { read(next..<offsets.upperBound) } else { readNextSegment() }
  }

  /// Adds the chunk's matches to `inSegment`. Returns a message if a record is invalid.
  private func collect(_ chunk: FrameChunk, _ offsets: Range<Offset>) -> String? {
    var failure: String?
    chunk.forEachRecord(from: offsets.lowerBound) { record in
      guard offsets.contains(record.offset) else { return false }
      record.forEachHeader { name, value in
        guard name.elementsEqual(AttemptBatch.header.utf8) else { return }
        guard let bytes = Base64.decode(value), let attempts = try? AttemptFormat.read(bytes) else {
          failure =
            "The attempt history of subscription \(subscription.name) is corrupt at offset "
            + "\(record.offset) of its journal. Use since to list newer attempts."
          return
        }
        for attempt in attempts
        where query.matches(attempt) && attempt.serial > inSegment.last?.serial ?? 0 {
          inSegment.append(attempt)
          if inSegment.count > limit { inSegment.removeFirst() }
        }
      }
      return failure == nil
    }
    return failure
  }

  private func finish() {
    let stored = Set(found.map(\.serial))
    let all = found + recent.filter { !stored.contains($0.serial) }
    reply(.success(Array(all.sorted { $0.serial > $1.serial }.prefix(limit))))
  }
}
