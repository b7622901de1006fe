// What tokens and streams may use: held against each request, and told with the answer.
import Engine
import NIOCore
import Wire

extension Request {
  /// Counts it against the limits of its sender, unless it is refused.
  /// - Throws: `rate_limited`
  func countUse(readsMuch: Bool) throws(Problem) {
    guard let quota = access.basis?.token.quota else { return }
    meter(by: quota)
    try count(against: quota, readsMuch: readsMuch)
  }

  /// Counts an append against the limits of its stream, unless it is refused.
  /// - Throws: `rate_limited`
  func countAppend(to stream: Stream) throws(Problem) {
    // It may be served again by what the catalog says then.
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

  /// Keeps room for `bytes` until the answer, if somebody has set a limit.
  /// - Throws: `quota_full`
  func holdRoom(for bytes: @autoclosure () -> Int, in stream: Stream) throws(Problem) {
    // Empty for most.
    if quotas.isEmpty { return }
    let bytes = bytes()
    if let quota = access.basis?.token.quota {
      try quota.check { () throws(Quota.Refusal) in
        try engine.countStored(bytes, quota, access.scopes, on: executor)
      }
    }
    quotaHold = try stream.quota?.check { () throws(Quota.Refusal) in
      try engine.holdRoom(for: bytes, in: stream, on: executor)
    }
  }

  /// Keeps a place for a stream that it makes until the answer.
  /// - Throws: `quota_full`
  func holdStream(_ name: String) throws(Problem) {
    guard let quota = access.basis?.token.quota else { return }
    quotaHold = try quota.check { () throws(Quota.Refusal) in
      try engine.holdStream(name, quota, access.scopes)
    }
  }

  /// Its answer goes on, or waits: it takes one of its sender's live connections until it is over.
  /// - Throws: `quota_full`
  func countLive() throws(Problem) { try metered?.enter() }

  /// Answers with a problem. A page's EventSource gives up for good on any answer but 200, so it hears of a limit by an
  /// event that says when to come back; whoever sends a token is none.
  func refuse(_ problem: Problem) {
    guard problem.code == .rateLimited || problem.code == .quotaFull,
      head.headers["authorization"] == nil, head.headers["accept"] == ReadFormat.eventStream
    else { return fail(problem) }
    start(200, ReadFormat.events.liveHeaders)
    exchange.finish(problem, retry: problem.retryAfter ?? .seconds(1))
  }
}

extension Access {
  /// Refuses a request by its head, if its body would be read for nothing.
  /// - Throws: `rate_limited`
  func checkUse(at now: Duration) throws(Problem) {
    guard let quota = basis?.token.quota else { return }
    try quota.check(early: now) { () throws(Quota.Refusal) in
      try quota.admit(bytes: 1, readsMuch: false, isComing: true, at: now)
    }
  }
}

extension Gateway {
  /// Refuses an append by its head, if its stream takes nothing at the moment.
  /// - Throws: `rate_limited`, `quota_full`
  func refuseAppend(_ head: RequestHead, to name: String, _ access: Access) throws(Problem) {
    guard let stream = engine.stream(named: name), let quota = stream.quota,
      access.scopes.allow(.appendToStreams, on: name)
    else { return }
    // It may have been stored before.
    let isDeduplicated = ["idempotency-key", "producer-id"].contains {
      head.sharedHeaders[$0] != nil
    }
    let now = clock.monotonic
    try quota.check(early: now) { () throws(Quota.Refusal) in
      try quota.admit(bytes: 1, readsMuch: false, isComing: true, at: now)
      if !isDeduplicated { try engine.checkRoom(in: stream) }
    }
  }
}

extension Quota {
  /// Does what one of its limits may refuse.
  /// - Parameter now: set for an answer that no handler gives: what is left is told with the problem.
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
      case .streams: "cannot create a stream while it can manage \(max) or more streams"
      case .storedBytes:
        isStream
          ? "is limited to \(max) stored bytes; trim it or wait for retention to remove records"
          : "is limited to \(max) stored bytes in its streams; trim them to append again"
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
  /// Integers of structured fields have 15 digits (RFC 9651 §3.3.1).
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

  /// As in `Retry-After`.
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

/// Limits in documents: `{"requests_per_second":100,"bytes_per_second":"1048576"}`.
enum LimitText {
  private static let countMax = 1_000_000_000

  /// nil if there are none.
  static func value(_ limits: Limits) -> JSONValue? {
    if limits.isEmpty { return nil }
    let members = LimitKind.allCases.compactMap { kind -> (String, JSONValue)? in
      limits[kind].map { max in
        (kind.rawValue, kind.isBytes ? .string(String(max)) : .integer(Int64(max)))
      }
    }
    return .object(JSONObject(members))
  }

  /// Those that the member `limits` of `document` names; null takes one away.
  static func changes(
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

/// Passes everything on to the exchange behind it, and counts it against the limits of a token. To whoever writes an
/// answer that is too fast for them it looks as if the client were slow.
final class MeteredExchange: ExchangeWrapper {
  let exchange: any Exchange
  private let quota: Quota
  private let clock: any TimeSource
  private let executor: any Executor
  private var isLive = false
  private var isClosed = false
  /// While it is too fast.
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

  /// Takes the place of a live connection.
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

  /// The answer is given: the two let go of each other.
  private func finished() {
    end()
    onClose = nil
    exchange.onClose = nil
  }

  func respond(_ status: Int, _ headers: Headers, _ body: ByteBuffer?) -> Bool {
    end()
    quota.answered(body?.readableBytes ?? 0, at: clock.monotonic)
    let isTaken = exchange.respond(status, headers, body)
    finished()
    return isTaken
  }

  func write(_ chunk: BodyChunk) {
    quota.answered(chunk.bytes.readableBytes, at: clock.monotonic)
    exchange.write(chunk)
    slowDown()
  }

  func finish() {
    end()
    exchange.finish()
    finished()
  }

  func abort() {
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

  var unsentBytes: Int { rest == nil ? exchange.unsentBytes : .max }
  var onClose: (() -> Void)? {
    didSet { if isClosed, onClose != nil { closeLater() } }
  }
}
