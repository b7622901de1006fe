// Classifies the result of a webhook request.
import Engine
import HTTPTransport
import NIOCore
import Wire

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
  let result: WebhookRetryController.Result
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
      result = WebhookRetryController.Result(
        outcome: outcome, latency: response.latency,
        retryAfter: response.rateLimitPause.map { min($0, RetryAfter.max) }
          ?? (mayWait ? response.retryAfter.flatMap { RetryAfter.parse($0, now: now) } : nil),
        isOwnError: AttemptOutcome.isOwnError(status: response.status),
        isRateLimit: response.status == 429)
      error = outcome == .delivered ? nil : Self.errorText(for: response)
      answer = response.body
      isCut = response.isCut
    case .failure(let failure):
      httpStatus = nil
      result = WebhookRetryController.Result(
        outcome: failure.isAboutEndpoint ? .failed : .void, latency: failure.latency,
        retryAfter: failure.outagePause, isOutage: failure.outagePause != nil)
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
  func explained(_ verdict: DeliveryOutcome) -> DeliveryOutcome {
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
