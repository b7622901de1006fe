// The last attempts of one webhook, for people who look for what went wrong. In memory, since the start of the server.
import Engine
import NIOCore
import Wire

/// One request that was made, or tried to be.
struct WebhookAttempt: Sendable {
  enum Status: String, Sendable, CaseIterable { case succeeded, failed }
  enum Cause: String, Sendable {
    case delivery
    case resend
    case test
  }

  /// Grows with each attempt of the subscription; 0 until it is in the log.
  var serial: UInt64 = 0
  var cause: Cause
  /// The message's, the same for every attempt of it.
  var webhookID: String
  /// What it carried: offsets by shard, in order. Empty for a test.
  var records: [AttemptRecords]
  /// Of its first record.
  var delivery: Int
  var startedAt: Timestamp
  var latency: Duration
  var status: Status
  var httpStatus: Int?
  /// Why there is no answer, or what is wrong with it; for people.
  var error: String?
  /// The first `AttemptLog.answerBytesMax` bytes of the answer.
  var answer: ByteBuffer?
  /// True if the answer was longer than that.
  var isCut = false
  /// nil: there is none.
  var nextAttemptAt: Timestamp?

  /// What it takes in memory, about.
  var byteCount: Int {
    320 + (answer?.readableBytes ?? 0) + (error?.utf8.count ?? 0) + 48 * records.count
  }
}

/// Offsets of one shard.
struct AttemptRecords: Sendable, Equatable {
  var shard: Int
  var offsets: [Offset]
}

/// Bounded in count and bytes, each for those that succeeded and those that failed: a thousand successes a second must
/// not wash away the one failure that somebody looks for.
struct AttemptLog: Sendable {
  static let answerBytesMax = 4 << 10
  private var succeeded: Ring
  private var failed: Ring
  private var nextSerial: UInt64 = 1

  init(countMax: Int = 100, failedCountMax: Int = 400, bytesMax: Int = 128 << 10) {
    succeeded = Ring(countMax: countMax, bytesMax: bytesMax)
    failed = Ring(countMax: failedCountMax, bytesMax: bytesMax)
  }

  /// Gives the attempt its serial.
  @discardableResult
  mutating func add(_ attempt: WebhookAttempt) -> WebhookAttempt {
    var attempt = attempt
    attempt.serial = nextSerial
    nextSerial += 1
    if let answer = attempt.answer {
      // A copy: a slice would keep all of what was received.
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

  /// Up to `limit`, newest first, older than `before`.
  func page(
    status: WebhookAttempt.Status?, before: UInt64?, limit: Int
  ) -> [WebhookAttempt] {
    var rest = [ArraySlice<WebhookAttempt>]()
    if status != .succeeded { rest.append(failed.older(than: before)) }
    if status != .failed { rest.append(succeeded.older(than: before)) }
    var page: [WebhookAttempt] = []
    while page.count < limit {
      guard
        let newest = rest.indices.filter({ !rest[$0].isEmpty })
          .max(by: { rest[$0].last!.serial < rest[$1].last!.serial })
      else { break }
      page.append(rest[newest].removeLast())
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
    /// From `start` on they count; what is before has been let go of.
    private var entries: [WebhookAttempt] = []
    private var start = 0
    private var bytes = 0

    init(countMax: Int, bytesMax: Int) {
      self.countMax = countMax
      self.bytesMax = bytesMax
    }

    var newest: WebhookAttempt? { entries.last }

    mutating func add(_ attempt: WebhookAttempt) {
      entries.append(attempt)
      bytes += attempt.byteCount
      while entries.count - start > 1, entries.count - start > countMax || bytes > bytesMax {
        bytes -= entries[start].byteCount
        entries[start].answer = nil
        entries[start].error = nil
        start += 1
      }
      // Moved together once as many are gone as are left, so that adding costs the same whatever the size.
      if start > countMax {
        entries.removeFirst(start)
        start = 0
      }
    }

    func older(than serial: UInt64?) -> ArraySlice<WebhookAttempt> {
      let all = entries[start...]
      guard let serial else { return all }
      // Serials grow: a binary search would do, but a page is asked for by hand.
      return all.prefix { $0.serial < serial }
    }

    func first(where isWanted: (WebhookAttempt) -> Bool) -> WebhookAttempt? {
      entries[start...].first(where: isWanted)
    }
  }
}

// MARK: - Attempt outcome
//
// What an attempt's answer means: for the record, and for the endpoint.

/// One class for every way an attempt can end.
enum AttemptOutcome: Equatable, Sendable {
  /// 2xx.
  case delivered
  /// The endpoint lives and will not take this record. What it says is about the record, not about the endpoint.
  case refused
  /// Everything else: no answer, a redirect, 5xx, a password asked for. It may be about all records alike.
  case failed
  /// 410: nobody wants them any more.
  case gone
  /// Nothing was sent, or nothing can be known of the endpoint; the attempt is as good as not made.
  case void

  init(status: Int) {
    switch status {
    case 200...299: self = .delivered
    case 410: self = .gone
    case 400, 406, 409, 412...415, 422, 424, 428, 431, 451: self = .refused
    default: self = .failed
    }
  }

  /// Whether the endpoint's own program failed, perhaps over this record alone; 502 to 504 say that it is away.
  static func isOwnError(status: Int) -> Bool {
    (500...599).contains(status) && !(502...504).contains(status)
  }
}

/// `Retry-After`: a number of seconds or a date (RFC 9110 §10.2.3).
enum RetryAfter {
  /// Nobody may put us off for longer.
  static let max = Duration.seconds(3600)

  /// How long to wait; nil if the text is neither. At most `max`; a date that has passed is no wait.
  static func parse(_ text: String, now: Timestamp) -> Duration? {
    let text = text.trimmed()
    if !text.isEmpty, text.utf8.allSatisfy({ $0 &- 48 < 10 }) {
      // More digits than an Int has are more than `max`.
      return min(.seconds(Int(text) ?? .max >> 1), max)
    }
    guard let seconds = DateText.parse(text) else { return nil }
    let wait = seconds.subtractingReportingOverflow(Int(now.milliseconds / 1000))
    return wait.overflow ? nil : min(.seconds(Swift.max(wait.partialValue, 0)), max)
  }
}

// MARK: - Answers
//
// What came back from an endpoint, in the words of the core, of the log and of people.

struct AttemptAnswer: Sendable {
  let result: WebhookCore.Result
  let httpStatus: Int?
  /// Why it is no success; nil if it is.
  let error: String?
  private let answer: ByteBuffer?
  private let isCut: Bool

  init(_ received: Result<OutboundAnswer, OutboundFailure>, now: Timestamp) {
    switch received {
    case .success(let got):
      httpStatus = got.status
      let outcome = AttemptOutcome(status: got.status)
      let mayWait = got.status == 429 || got.status == 503
      result = WebhookCore.Result(
        outcome: outcome, latency: got.latency,
        retryAfter: mayWait ? got.retryAfter.flatMap { RetryAfter.parse($0, now: now) } : nil,
        isOwnError: AttemptOutcome.isOwnError(status: got.status))
      error = outcome == .delivered ? nil : Self.words(for: got)
      answer = got.body
      isCut = got.isCut
    case .failure(let failure):
      httpStatus = nil
      result = WebhookCore.Result(
        outcome: failure.isAboutEndpoint ? .failed : .void, latency: failure.latency)
      error = failure.text
      answer = nil
      isCut = false
    }
  }

  private static func words(for answer: OutboundAnswer) -> String {
    let status = answer.status
    switch status {
    case 300...399:
      // What follows the path may be secret.
      let target = answer.location.map { " to \($0.prefix { $0 != "?" && $0 != "#" }.prefix(500))" }
      return "the endpoint returned \(status)\(target ?? ""); redirects are not followed"
    case 410: return "the endpoint returned 410, so the webhook is disabled"
    default: return "the endpoint returned \(status)"
    }
  }

  /// The verdict with the last reason in it.
  func explained(_ verdict: UnitVerdict) -> UnitVerdict {
    guard case .exhausted(let reason) = verdict, let error else { return verdict }
    return .exhausted(reason: "\(reason); last error: \(error)")
  }

  var httpClass: WebhookFigures.StatusClass {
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
// Attempts and the state of a webhook as JSON.

/// How a webhook is doing.
struct WebhookStatus: Sendable {
  var circuit: Circuit.State
  var concurrency: Int
  var inFlight: Int
  var consecutiveFailures: Int
  /// Nothing begins before.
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

enum AttemptText {
  /// - Parameter epoch: of the server's life; serials begin anew with each.
  static func write(
    _ attempt: WebhookAttempt, epoch: UInt64, into buffer: inout ByteBuffer
  ) {
    buffer.writeString(
      "{\"id\":\"\(id(attempt.serial, epoch: epoch))\",\"cause\":\"\(attempt.cause.rawValue)\""
        + ",\"status\":\"\(attempt.status.rawValue)\",\"webhook_id\":\"\(attempt.webhookID)\"")
    buffer.writeString(",\"records\":[")
    for (place, records) in attempt.records.enumerated() {
      buffer.writeString("\(place > 0 ? "," : ""){\"shard\":\(records.shard),\"offsets\":[")
      for (place, offset) in records.offsets.enumerated() {
        if place > 0 { buffer.writeString(",") }
        JSONText.writeDecimalString(offset.rawValue, into: &buffer)
      }
      buffer.writeString("]}")
    }
    buffer.writeString("],\"delivery\":\(attempt.delivery),\"started_at\":\"")
    RFC3339.write(attempt.startedAt, into: &buffer)
    // Rounded up: nothing takes no time.
    let latency = attempt.latency + .microseconds(999)
    buffer.writeString("\",\"latency\":\"\(latency.milliseconds)ms\"")
    if let status = attempt.httpStatus { buffer.writeString(",\"http_status\":\(status)") }
    if let error = attempt.error {
      buffer.writeString(",\"error\":")
      JSONText.writeEscapedString(error, into: &buffer)
    }
    if let answer = attempt.answer {
      writeAnswer(answer, into: &buffer)
      if attempt.isCut { buffer.writeString(",\"answer_cut\":true") }
    }
    write("next_attempt", attempt.nextAttemptAt, into: &buffer)
    buffer.writeString("}")
  }

  /// As text if it is UTF-8 as far as it goes, but for a character cut off at the end.
  private static func writeAnswer(_ answer: ByteBuffer, into buffer: inout ByteBuffer) {
    answer.withUnsafeReadableBytes { bytes in
      for cut in 0...min(3, bytes.count) {
        let kept = UnsafeRawBufferPointer(rebasing: bytes[..<(bytes.count - cut)])
        guard FieldText.isUTF8(kept) else { continue }
        buffer.writeString(",\"answer\":")
        return JSONText.writeEscapedString(kept, into: &buffer)
      }
      buffer.writeString(",\"answer_base64\":\"")
      Base64.encode(bytes, into: &buffer)
      buffer.writeString("\"")
    }
  }

  static func write(
    _ name: StaticString, _ time: Timestamp?, into buffer: inout ByteBuffer
  ) {
    guard let time else { return }
    buffer.writeString(",\"\(name)\":\"")
    RFC3339.write(time, into: &buffer)
    buffer.writeString("\"")
  }

  static func id(_ serial: UInt64, epoch: UInt64) -> String { "\(epoch)-\(serial)" }

  /// The serial in an id of this life of the server; nil for any other text.
  static func serial(_ id: String, epoch: UInt64) -> UInt64? {
    let prefix = "\(epoch)-"
    guard id.hasPrefix(prefix) else { return nil }
    return UInt64(decimal: id.dropFirst(prefix.count))
  }
}
