// Enforces the rate limits and quotas of tokens and streams, and reports them in response headers.
import NIOCore
import Wire

extension Request {
  /// Counts the request against its token's limits. A rejected request is not counted.
  /// - Throws: `rate_limited`
  package func countUse(readsMuch: Bool) throws(Problem) {
    guard let quota = access.basis?.token.quota else { return }
    meter(by: quota)
    try count(against: quota, readsMuch: readsMuch)
  }

  /// Counts an append against its stream's limits. A rejected append is not counted.
  /// - Throws: `rate_limited`
  package func countAppend(to stream: Stream) throws(Problem) {
    // Count only once, although a request may be served again after a catalog change.
    guard let quota = stream.quota, !quotas.contains(where: { $0.subject == quota.subject })
    else { return }
    quotas.append(quota)
    try count(against: quota, readsMuch: false)
  }

  private func count(against quota: Quota, readsMuch: Bool) throws(Problem) {
    let (bytes, now) = (exchange.body.readableBytes, loop.gateway.clock.monotonic)
    try quota.check { () throws(Quota.Refusal) in
      try quota.admit(bytes: bytes, readsMuch: readsMuch, at: now)
    }
  }

  /// Reserves `bytes` of the storage quotas until the response is sent.
  /// - Throws: `quota_full`
  package func holdRoom(for bytes: @autoclosure () -> Int, in stream: Stream) throws(Problem) {
    // Most requests have no quotas.
    if quotas.isEmpty { return }
    let bytes = bytes()
    if let quota = access.basis?.token.quota {
      try quota.check { () throws(Quota.Refusal) in
        try engine.countStored(bytes, quota, access.scopes, on: executor)
      }
    }
    quotaHold = try stream.quota?.check { () throws(Quota.Refusal) in
      do throws(Quota.Refusal) {
        return try engine.holdRoom(for: bytes, in: stream, on: executor)
      } catch {
        loop.gateway.quotaRejections.add(bytes, in: stream, at: loop.gateway.clock.now)
        throw error
      }
    }
  }

  /// Reserves one stream of the token's quota until the response is sent.
  /// - Throws: `quota_full`
  package func holdStream(_ name: String) throws(Problem) {
    guard let quota = access.basis?.token.quota else { return }
    quotaHold = try quota.check { () throws(Quota.Refusal) in
      try engine.holdStream(name, quota, access.scopes)
    }
  }

  /// Reserves the quota for the state of a live statement or preview, for as long as the caller keeps the result.
  package func holdTemporaryState(_ bytes: Int) throws(Problem) -> Quota.Hold? {
    guard let quota = access.basis?.token.quota else { return nil }
    return try quota.check { () throws(Quota.Refusal) in
      try engine.holdTemporaryState(bytes, quota, access.scopes, on: executor)
    }
  }

  /// Reserves the quota for the streams that a query or view will create, and for itself if it is new. The caller must
  /// keep the result until they exist.
  /// - Throws: `quota_full`
  package func holdQuery(isNew: Bool, streams: [String]) throws(Problem) -> [Quota.Hold] {
    // A forwarded request carries only the name of its token.
    guard let token = access.basis?.token ?? access.holder.flatMap(engine.token(named:)),
      let quota = token.quota
    else { return [] }
    var holds: [Quota.Hold?] = []
    if isNew, let max = quota.limits[.queries] {
      guard let hold = engine.holdQuery(quota, of: token.name, access.scopes) else {
        var problem = Problem(
          .quotaFull,
          "The token \(token.name) is limited to \(max) queries and views. Delete one first.",
          facts: Problem.limit("queries", max) + [("token", .text(token.name))])
        problem.retryAfter = .seconds(10)
        throw problem
      }
      holds.append(hold)
    }
    return try holds.compactMap { $0 } + holdStreams(streams, for: token)
  }

  /// Reserves the token's quota for those of `streams` that do not exist.
  /// - Throws: `quota_full`
  package func holdStreams(_ streams: [String], for token: Token?) throws(Problem) -> [Quota.Hold] {
    guard let token, let quota = token.quota else { return [] }
    var holds: [Quota.Hold?] = []
    for name in streams {
      let hold = try quota.check { () throws(Quota.Refusal) in
        try engine.holdStream(name, quota, token.spec.scopes)
      }
      holds.append(hold)
    }
    return holds.compactMap { $0 }
  }

  /// Counts a live stream or long poll against the token's live connections until it ends.
  /// - Throws: `quota_full`
  package func countLive() throws(Problem) { try metered?.enter() }

  /// Responds with `problem`. A browser's EventSource never reconnects after a status other than 200, so it receives a
  /// limit error as an event with a retry delay. A client that sends `Authorization` cannot be an EventSource.
  package func refuse(_ problem: Problem) {
    guard problem.errorCode == .rateLimited || problem.errorCode == .quotaFull,
      head.headers["authorization"] == nil, head.headers["accept"] == EventStream.mediaType
    else { return fail(problem) }
    noteRejection(problem)
    start(200, .live(contentType: EventStream.contentType))
    exchange.finish(problem, retry: problem.retryAfter ?? .seconds(1))
  }
}

extension Access {
  /// Checks the limits before the body is read, without counting the request.
  /// - Throws: `rate_limited`
  func checkUse(at now: Duration) throws(Problem) {
    guard let quota = basis?.token.quota else { return }
    try quota.check(early: now) { () throws(Quota.Refusal) in
      try quota.admit(bytes: 1, readsMuch: false, isComing: true, at: now)
    }
  }
}

extension Gateway {
  /// Rejects an append before its body is read, if the stream is over a limit.
  /// - Throws: `rate_limited`, `quota_full`
  func checkAppendLimits(_ head: RequestHead, to name: String, _ access: Access) throws(Problem) {
    guard let stream = engine.stream(named: name), let quota = stream.quota,
      access.scopes.allow(.appendToStreams, on: name)
    else { return }
    // A retry of a stored append must succeed even if the stream is now full.
    let isDeduplicated =
      ["idempotency-key", "producer-id"].contains {
        head.sharedHeaders[$0] != nil
      } || head.query?.contains("deduplicate=body") == true
    let now = clock.monotonic
    try quota.check(early: now) { () throws(Quota.Refusal) in
      try quota.admit(bytes: 1, readsMuch: false, isComing: true, at: now)
      do throws(Quota.Refusal) {
        if !isDeduplicated { try engine.checkRoom(in: stream) }
      } catch {
        quotaRejections.add(1, in: stream, at: clock.now)
        throw error
      }
    }
  }
}

extension Quota {
  /// Runs `body` and converts its rejection into a `Problem`.
  /// - Parameter now: set if no handler will run, so that the problem itself carries the rate limit headers.
  /// - Throws: `rate_limited`, `quota_full`
  fileprivate func check<Value>(
    early now: Duration? = nil, _ body: () throws(Refusal) -> Value
  ) throws(Problem) -> Value {
    do throws(Refusal) {
      return try body()
    } catch {
      var problem = Problem(error, of: subject)
      if let now { RateLimitFields.add(for: [self], at: now, to: &problem.headers) }
      throw problem
    }
  }
}

extension Problem {
  fileprivate init(_ refusal: Quota.Refusal, of subject: Quota.Subject) {
    let max = refusal.max
    let owner: (kind: String, name: String) =
      switch subject {
      case .token(let name): ("token", name)
      case .stream(let name): ("stream", name)
      }
    let isStream = owner.kind == "stream"
    let detail =
      switch refusal.limit {
      case .requestsPerSecond:
        "is limited to \(max) \(isStream ? "appends" : "requests") per second"
      case .bytesPerSecond: "is limited to \(max) bytes per second"
      case .liveConnections: "is limited to \(max) live connections; close one first"
      case .queries: "is limited to \(max) queries and views; delete one first"
      case .streams:
        "cannot create a stream while it can manage or has created \(max) or more streams"
      case .storedBytes:
        isStream
          ? "is limited to \(max) stored bytes; trim it or wait for retention to remove records"
          : "is limited to \(max) stored bytes in its streams and views; trim them to append again"
      }
    let isRate = refusal.limit == .requestsPerSecond || refusal.limit == .bytesPerSecond
    self.init(
      isRate ? .rateLimited : .quotaFull,
      "The \(owner.kind) \(owner.name) \(detail). The request was not applied; retry later.",
      facts: Self.limit(refusal.limit.rawValue, max) + [(owner.kind, .text(owner.name))])
    retryAfter = refusal.wait
  }
}

/// The header fields `RateLimit-Policy` and `RateLimit` of draft-ietf-httpapi-ratelimit-headers-10.
enum RateLimitFields {
  static let policy = "ratelimit-policy"
  static let current = "ratelimit"
  /// Integers in structured fields have at most 15 digits (RFC 9651 §3.3.1).
  private static let max = 999_999_999_999_999

  static func add(
    for quotas: [Quota], at now: Duration, to fields: inout [(name: String, value: String)]
  ) {
    var policies: [String] = []
    var limits: [String] = []
    for quota in quotas {
      for rest in quota.rests(at: now) {
        let name = name(of: rest, quota.subject)
        let unit: String? =
          switch rest.limit {
          case .bytesPerSecond: "content-bytes"
          case .liveConnections: "concurrent-requests"
          default: nil
          }
        let isRate = rest.limit != .liveConnections
        policies.append(
          "\"\(name)\";q=\(min(rest.max, max))" + (unit.map { ";qu=\"\($0)\"" } ?? "")
            + (isRate ? ";w=1" : ""))
        limits.append(
          "\"\(name)\";r=\(min(rest.left, max))" + (isRate ? ";t=\(seconds(rest.wait))" : ""))
      }
    }
    if policies.isEmpty { return }
    fields.append((policy, policies.joined(separator: ", ")))
    fields.append((current, limits.joined(separator: ", ")))
  }

  /// Rounds up to at least one second, like `Retry-After`.
  private static func seconds(_ wait: Duration) -> Int {
    Int(clamping: Swift.max(1, (wait.milliseconds + 999) / 1000))
  }

  private static func name(of rest: Quota.Rest, _ subject: Quota.Subject) -> String {
    let name =
      switch rest.limit {
      case .requestsPerSecond: "requests"
      case .bytesPerSecond: rest.isOfAnswers ? "answer-bytes" : "request-bytes"
      default: "live-connections"
      }
    if case .stream = subject { return "stream-" + name }
    return name
  }
}

/// Converts limits to and from JSON, such as `{"requests_per_second":100,"bytes_per_second":"1048576"}`.
package enum LimitsDocument {
  package static let countMax = 1_000_000_000

  /// Returns nil if there are no limits.
  package static func value(_ limits: Limits) -> JSONValue? {
    if limits.isEmpty { return nil }
    let members = LimitKind.allCases.compactMap { kind -> (String, JSONValue)? in
      limits[kind].map { max in
        (kind.rawValue, kind.isBytes ? .string(String(max)) : .integer(Int64(max)))
      }
    }
    return .object(JSONObject(members))
  }

  /// Parses the field `limits` of `document`. A null value removes that limit.
  package static func changes(
    in document: JSONFields, _ kinds: [LimitKind]
  ) throws(Problem) -> Field<LimitChanges> {
    guard let object = try document.object("limits", known: kinds.map(\.rawValue))
    else { return .absent }
    var changes: LimitChanges = [:]
    for kind in kinds {
      let name = kind.rawValue
      if kind.isBytes {
        if case .set(let max) = try object.bytesOrNull(name) { changes[kind] = .some(max) }
      } else if object[name] == .null {
        changes[kind] = .some(nil)
      } else if let max = try object.integer(name, in: 1...countMax) {
        changes[kind] = .some(max)
      }
    }
    return .set(changes)
  }
}

/// Counts a response against a token's limits. A response that exceeds the byte rate gets the same backpressure as it
/// would from a slow client.
package final class MeteredExchange: ExchangeWrapper {
  package let exchange: any Exchange
  private let quota: Quota
  private let clock: any TimeSource
  private let executor: any Executor
  private var isLive = false
  private var isClosed = false
  /// The timer that resumes the response. Set only while it is throttled.
  private var rest: ScheduledJob?

  init(_ exchange: any Exchange, _ quota: Quota, _ clock: any TimeSource, on executor: any Executor)
  {
    self.exchange = exchange
    self.quota = quota
    self.clock = clock
    self.executor = executor
    exchange.onClose = { [self] in
      isClosed = true
      end()
      let close = onClose
      onClose = nil
      close?()
    }
  }

  deinit { if isLive { quota.leave() } }

  /// Counts this exchange as a live connection.
  func enter() throws(Problem) {
    if isLive || isClosed { return }
    try quota.check { () throws(Quota.Refusal) in try quota.enter() }
    isLive = true
  }

  private func end() {
    rest?.cancel()
    rest = nil
    if isLive { quota.leave() }
    isLive = false
  }

  /// Breaks the reference cycle with the wrapped exchange once the response is finished.
  private func finished() {
    end()
    onClose = nil
    exchange.onClose = nil
  }

  package func respond(_ status: Int, _ headers: Headers, _ body: ByteBuffer?) -> Bool {
    end()
    quota.answered(body?.readableBytes ?? 0, at: clock.monotonic)
    let isTaken = exchange.respond(status, headers, body)
    finished()
    return isTaken
  }

  package func write(_ chunk: BodyChunk) {
    quota.answered(chunk.bytes.readableBytes, at: clock.monotonic)
    exchange.write(chunk)
    slowDown()
  }

  /// Counts bytes that SQL has scanned as if they had been sent.
  package func countScanned(_ bytes: Int) {
    quota.answered(bytes, at: clock.monotonic)
    slowDown()
  }

  /// Whether the response must pause because the token has exceeded its byte rate.
  package var isThrottled: Bool { rest != nil }

  /// The bytes that wait for the client. Unlike `unsentBytes`, this ignores throttling.
  package var bufferedBytes: Int { exchange.unsentBytes }

  package func finish() {
    end()
    exchange.finish()
    finished()
  }

  package func abort() {
    end()
    exchange.abort()
    finished()
  }

  private func slowDown() {
    guard rest == nil, !isClosed, let wait = quota.rest(at: clock.monotonic) else { return }
    let quotaHold = Confined(self, to: executor)
    rest = executor.schedule(after: min(wait, .seconds(1))) {
      let metered = quotaHold.value
      guard metered.rest != nil else { return }
      metered.rest = nil
      metered.slowDown()
      if metered.rest == nil { metered.onDrain?() }
    }
  }

  package var unsentBytes: Int { rest == nil ? exchange.unsentBytes : .max }
  package var onClose: (() -> Void)? {
    didSet { if isClosed, onClose != nil { closeLater() } }
  }
}
