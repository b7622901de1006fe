// The recent delivery attempts of one webhook, kept in memory for troubleshooting.
import DequeModule
import Engine
import NIOCore
import Wire

/// One attempt to send a request to the endpoint.
struct WebhookAttempt: Sendable {
  enum Status: String, Sendable, CaseIterable { case succeeded, failed }
  enum Cause: String, Sendable {
    case delivery
    case resend
    case test
  }

  /// Increases with each attempt of the subscription. It is 0 until the attempt is added to the log.
  var serial: UInt64 = 0
  var cause: Cause
  /// The message's ID, which is the same for all of its attempts.
  var webhookID: String
  /// The records in the request, in order. Empty for a test message.
  var records: [AttemptRecords]
  /// The delivery count of the first record.
  var delivery: Int
  var startedAt: Timestamp
  var latency: Duration
  var status: Status
  var httpStatus: Int?
  /// A readable description of the failure.
  var error: String?
  /// The first `AttemptLog.answerBytesMax` bytes of the response body.
  var answer: ByteBuffer?
  /// Whether the response body was truncated.
  var isCut = false
  /// Nil if no retry is scheduled.
  var nextAttemptAt: Timestamp?

  /// The approximate memory use.
  var byteCount: Int {
    320 + (answer?.readableBytes ?? 0) + (error?.utf8.count ?? 0) + 48 * records.count
  }
}

/// The offsets of the records from one shard.
struct AttemptRecords: Sendable, Equatable {
  var shard: Int
  var offsets: [Offset]
}

/// Successes and failures have separate count and size limits, so that frequent successes cannot evict a rare failure.
struct AttemptLog: Sendable {
  static let answerBytesMax = 4 << 10
  private var succeeded: Ring
  private var failed: Ring
  private var nextSerial: UInt64 = 1

  init(countMax: Int = 100, failedCountMax: Int = 400, bytesMax: Int = 128 << 10) {
    succeeded = Ring(countMax: countMax, bytesMax: bytesMax)
    failed = Ring(countMax: failedCountMax, bytesMax: bytesMax)
  }

  /// Stores the attempt, and returns it with its serial number.
  @discardableResult
  mutating func add(_ attempt: WebhookAttempt) -> WebhookAttempt {
    var attempt = attempt
    attempt.serial = nextSerial
    nextSerial += 1
    if let answer = attempt.answer {
      // Copy the bytes, because a slice would keep the whole response alive.
      let kept = min(answer.readableBytes, Self.answerBytesMax)
      attempt.isCut = attempt.isCut || kept < answer.readableBytes
      attempt.answer =
        kept == 0 ? nil : ByteBuffer(bytes: answer.readableBytesView.prefix(kept))
    }
    if attempt.status == .failed { failed.add(attempt) } else { succeeded.add(attempt) }
    return attempt
  }

  subscript(serial: UInt64) -> WebhookAttempt? {
    failed.first { $0.serial == serial } ?? succeeded.first { $0.serial == serial }
  }

  /// Returns up to `limit` attempts that are older than `before`, newest first.
  func page(
    status: WebhookAttempt.Status?, before: UInt64?, limit: Int
  ) -> [WebhookAttempt] {
    var remaining = [Slice<Deque<WebhookAttempt>>]()
    if status != .succeeded { remaining.append(failed.older(than: before)) }
    if status != .failed { remaining.append(succeeded.older(than: before)) }
    var page: [WebhookAttempt] = []
    while page.count < limit {
      guard
        let newest = remaining.indices.filter({ !remaining[$0].isEmpty })
          .max(by: { remaining[$0].last!.serial < remaining[$1].last!.serial })
      else { break }
      page.append(remaining[newest].removeLast())
    }
    return page
  }

  var lastFailed: WebhookAttempt? { failed.newest }
  var last: WebhookAttempt? {
    guard let failure = failed.newest, let success = succeeded.newest else {
      return failed.newest ?? succeeded.newest
    }
    return failure.serial > success.serial ? failure : success
  }

  /// The newest attempts of one status, oldest first.
  private struct Ring: Sendable {
    private let countMax: Int
    private let bytesMax: Int
    private var entries: Deque<WebhookAttempt> = []
    private var bytes = 0

    init(countMax: Int, bytesMax: Int) {
      self.countMax = countMax
      self.bytesMax = bytesMax
    }

    var newest: WebhookAttempt? { entries.last }

    mutating func add(_ attempt: WebhookAttempt) {
      entries.append(attempt)
      bytes += attempt.byteCount
      while entries.count > 1, entries.count > countMax || bytes > bytesMax {
        bytes -= entries.removeFirst().byteCount
      }
    }

    func older(than serial: UInt64?) -> Slice<Deque<WebhookAttempt>> {
      let all = entries[...]
      guard let serial else { return all }
      // A linear scan is fast enough, because the log is small and rarely read.
      return all.prefix { $0.serial < serial }
    }

    func first(where isWanted: (WebhookAttempt) -> Bool) -> WebhookAttempt? {
      entries.first(where: isWanted)
    }
  }
}

// MARK: - Attempt outcome

/// Classifies the result of an attempt.
enum AttemptOutcome: Equatable, Sendable {
  /// The endpoint returned 2xx.
  case delivered
  /// The endpoint is healthy but rejects this record.
  case refused
  /// Any other failure, such as no response, a redirect, 401 or 5xx. It may affect all records.
  case failed
  /// The endpoint returned 410 and wants no more deliveries.
  case gone
  /// The attempt failed locally and says nothing about the endpoint, so it does not count.
  case void

  init(status: Int) {
    switch status {
    case 200...299: self = .delivered
    case 410: self = .gone
    case 400, 406, 409, 412...415, 422, 424, 428, 431, 451: self = .refused
    default: self = .failed
    }
  }

  /// Whether the endpoint's application failed, possibly only for this record. 502 to 504 mean that it is unavailable.
  static func isOwnError(status: Int) -> Bool {
    (500...599).contains(status) && !(502...504).contains(status)
  }
}

/// Parses `Retry-After`, which is a number of seconds or a date (RFC 9110 §10.2.3).
enum RetryAfter {
  /// The longest delay that an endpoint can request.
  static let max = Duration.seconds(3600)

  /// Returns the delay, between zero and `max`, or nil if `text` is invalid.
  static func parse(_ text: String, now: Timestamp) -> Duration? {
    let text = text.trimmed()
    if !text.isEmpty, text.utf8.allSatisfy({ $0 &- 48 < 10 }) {
      // A number that overflows `Int` is also above `max`.
      return min(.seconds(Int(text) ?? .max >> 1), max)
    }
    guard let seconds = DateText.parse(text) else { return nil }
    let wait = seconds.subtractingReportingOverflow(Int(now.milliseconds / 1000))
    return wait.overflow ? nil : min(.seconds(Swift.max(wait.partialValue, 0)), max)
  }
}

// MARK: - Attempt result
//
// Interprets an endpoint's response for the core, the attempt log and the metrics.

struct AttemptResult: Sendable {
  let result: WebhookCore.Result
  let httpStatus: Int?
  /// The reason for the failure, or nil on success.
  let error: String?
  private let answer: ByteBuffer?
  private let isCut: Bool

  init(_ received: Result<OutboundAnswer, OutboundFailure>, now: Timestamp) {
    switch received {
    case .success(let response):
      httpStatus = response.status
      let outcome = AttemptOutcome(status: response.status)
      let mayWait = response.status == 429 || response.status == 503
      result = WebhookCore.Result(
        outcome: outcome, latency: response.latency,
        retryAfter: mayWait ? response.retryAfter.flatMap { RetryAfter.parse($0, now: now) } : nil,
        isOwnError: AttemptOutcome.isOwnError(status: response.status))
      error = outcome == .delivered ? nil : Self.errorText(for: response)
      answer = response.body
      isCut = response.isCut
    case .failure(let failure):
      httpStatus = nil
      result = WebhookCore.Result(
        outcome: failure.isAboutEndpoint ? .failed : .void, latency: failure.latency)
      error = failure.text
      answer = nil
      isCut = false
    }
  }

  private static func errorText(for answer: OutboundAnswer) -> String {
    let status = answer.status
    switch status {
    case 300...399:
      // The query and fragment may contain secrets.
      let target = answer.location.map { " to \($0.prefix { $0 != "?" && $0 != "#" }.prefix(500))" }
      return "the endpoint returned \(status)\(target ?? ""); redirects are not followed"
    case 410: return "the endpoint returned 410, so the webhook is disabled"
    default: return "the endpoint returned \(status)"
    }
  }

  /// Adds this attempt's error to the reason of an `exhausted` verdict.
  func explained(_ verdict: UnitVerdict) -> UnitVerdict {
    guard case .exhausted(let reason) = verdict, let error else { return verdict }
    return .exhausted(reason: "\(reason); last error: \(error)")
  }

  var httpClass: WebhookMetrics.StatusClass {
    guard let httpStatus else { return .none }
    switch httpStatus {
    case 200...299: return .success
    case 300...399: return .redirect
    case 400...499: return .clientError
    default: return .serverError
    }
  }

  func attempt(
    _ cause: WebhookAttempt.Cause, _ message: WebhookMessage, startedAt: Timestamp
  ) -> WebhookAttempt {
    WebhookAttempt(
      cause: cause, webhookID: message.id, records: message.records, delivery: message.delivery,
      startedAt: startedAt, latency: result.latency,
      status: result.outcome == .delivered ? .succeeded : .failed, httpStatus: httpStatus,
      error: error, answer: answer, isCut: isCut)
  }
}

// MARK: - Attempt text
//
// The JSON representations of a webhook's attempts and status.

/// A snapshot of a webhook's health.
struct WebhookStatus: Sendable {
  var circuit: Circuit.State
  var concurrency: Int
  var inFlight: Int
  var consecutiveFailures: Int
  /// No request starts before this time.
  var heldUntil: Timestamp?
  var lastSuccessAt: Timestamp?
  var lastFailure: WebhookAttempt?
}

extension WebhookStatus {
  /// The `webhook` member of a subscription's status response.
  var document: JSONValue {
    var document: JSONObject = [
      "circuit": .string(circuit.rawValue), "concurrency": .int(concurrency),
      "in_flight": .int(inFlight), "consecutive_failures": .int(consecutiveFailures),
    ]
    if let heldUntil { document["held_until"] = .time(heldUntil) }
    if let lastSuccessAt { document["last_success_at"] = .time(lastSuccessAt) }
    if let failure = lastFailure {
      var error: JSONObject = ["at": .time(failure.startedAt)]
      if let status = failure.httpStatus { error["http_status"] = .int(status) }
      error["error"] = .string(failure.error ?? "")
      document["last_error"] = .object(error)
    }
    return .object(document)
  }
}

enum AttemptDocument {
  /// - Parameter epoch: identifies the server process, because serial numbers restart with it.
  static func value(_ attempt: WebhookAttempt, epoch: UInt64) -> JSONValue {
    let records = attempt.records.map { run -> JSONValue in
      ["shard": .int(run.shard), "offsets": .array(run.offsets.map { .string("\($0.rawValue)") })]
    }
    // Round up, so that the latency is never shown as zero.
    let latency = attempt.latency + .microseconds(999)
    var document: JSONObject = [
      "id": .string(id(attempt.serial, epoch: epoch)), "cause": .string(attempt.cause.rawValue),
      "status": .string(attempt.status.rawValue), "webhook_id": .string(attempt.webhookID),
      "records": .array(records), "delivery": .int(attempt.delivery),
      "started_at": .time(attempt.startedAt), "latency": .string("\(latency.milliseconds)ms"),
    ]
    if let status = attempt.httpStatus { document["http_status"] = .int(status) }
    if let error = attempt.error { document["error"] = .string(error) }
    if let body = attempt.answer {
      if let text = text(of: body) {
        document["answer"] = .string(text)
      } else {
        document["answer_base64"] = .string(body.withUnsafeReadableBytes { Base64.encode($0) })
      }
      if attempt.isCut { document["answer_cut"] = true }
    }
    if let next = attempt.nextAttemptAt { document["next_attempt"] = .time(next) }
    return .object(document)
  }

  /// Decodes a body that is UTF-8, ignoring a truncated last character.
  private static func text(of body: ByteBuffer) -> String? {
    for cut in 0...min(3, body.readableBytes) {
      let bytes = body.readableBytesView.dropLast(cut)
      if let text = String(validating: bytes, as: UTF8.self) { return text }
    }
    return nil
  }

  static func id(_ serial: UInt64, epoch: UInt64) -> String { "\(epoch)-\(serial)" }

  /// Returns the serial number in `id`, or nil unless the ID is from this server process.
  static func serial(_ id: String, epoch: UInt64) -> UInt64? {
    let prefix = "\(epoch)-"
    guard id.hasPrefix(prefix) else { return nil }
    return UInt64(decimal: id.dropFirst(prefix.count))
  }
}
