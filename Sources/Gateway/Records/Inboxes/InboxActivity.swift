// Counts an inbox's requests on this node, keeps its latest rejections, and applies its rate limits.
import GatewayCore
import NIOCore
import Synchronization
import Wire

/// Why a request to an inbox was not stored. The problem never quotes a secret or a signature.
package struct InboxRejection: Error, Sendable {
  package enum Reason: String, CaseIterable, Sendable {
    case missingSignature = "missing_signature"
    case invalidSignature = "invalid_signature"
    case invalidTimestamp = "invalid_timestamp"
    case tooLarge = "too_large"
    case rateLimited = "rate_limited"
    case invalidBody = "invalid_body"
    case quotaFull = "quota_full"
    case deduplicationFull = "deduplication_full"
    case streamNotFound = "stream_not_found"
    case unavailable
  }

  let reason: Reason
  let problem: Problem

  /// Creates the rejection of a sender that could not be verified.
  init(_ reason: Reason, _ detail: String) {
    var problem = Problem(.invalidSignature, detail, facts: [("reason", .text(reason.rawValue))])
    problem.headers = [("www-authenticate", "Signature")]
    (self.reason, self.problem) = (reason, problem)
  }

  init(_ problem: Problem) {
    var problem = problem
    reason =
      switch problem.errorCode {
      case .rateLimited: .rateLimited
      case .quotaFull: .quotaFull
      case .idempotencyFull: .deduplicationFull
      case .streamNotFound: .streamNotFound
      case _ where problem.status == 413: .tooLarge
      default: problem.status == 400 || problem.status == 415 ? .invalidBody : .unavailable
      }
    if reason == .deduplicationFull {
      problem.detail =
        "The shard has reached its limit on delivery IDs, which are kept for three days. Retry "
        + "later, or raise --delivery-ids-max."
    }
    self.problem = problem
  }
}

package struct InboxCounts: Sendable {
  var accepted = 0
  var duplicates = 0
  var rejected: [InboxRejection.Reason: Int] = [:]

  /// The metrics for the sum of all inboxes. There are none until an inbox has received a request.
  package var samples: [MetricSample] {
    if accepted + duplicates == 0, rejected.isEmpty { return [] }
    return [("accepted", accepted), ("duplicate", duplicates)].map { result, count in
      MetricSample(
        "millrace_inbox_events_total", .counter, "Verified webhooks that inboxes acknowledged.",
        labels: [("result", result)], value: Double(count))
    }
      + InboxRejection.Reason.allCases.map { reason in
        MetricSample(
          "millrace_inbox_rejections_total", .counter, "Requests that inboxes rejected, by reason.",
          labels: [("reason", reason.rawValue)], value: Double(rejected[reason] ?? 0))
      }
  }
}

/// The requests that an inbox has rejected on this node since it last accepted one.
package struct RejectionStreak: Sendable {
  /// The number of consecutive rejections that make an inbox a problem.
  package static let length = RejectionRule.count

  /// The times of the last `length` rejections, oldest first.
  package var times: [Timestamp]
  /// The reason for the last one.
  package var reason: InboxRejection.Reason
}

/// A correctly signed event that an inbox has rejected on this node, and has not stored since.
package struct RefusedEvent: Sendable {
  fileprivate static let countMax = 100

  fileprivate var byteCount: Int
  fileprivate var hash: UInt64
  package var time: Timestamp
  package var reason: InboxRejection.Reason

  /// Hashes only both ends, because a large body would stall the event loop.
  fileprivate static func hash(of body: ByteBuffer) -> UInt64 {
    body.withUnsafeReadableBytes { bytes in
      KeyHash.xxh64(
        .init(rebasing: bytes.prefix(64 << 10)),
        seed: KeyHash.xxh64(.init(rebasing: bytes.suffix(64 << 10))))
    }
  }
}

/// Thread-safe. Unverified requests never use up a limit that verified requests need.
package final class InboxActivity: Sendable {
  private struct State {
    var counts = InboxCounts()
    /// Has a group for each reason, so that junk cannot displace the failures of the real sender.
    var latest = RejectionHistory(groupsMax: InboxRejection.Reason.allCases.count, requestsMax: 20)
    var requests = TokenBucket()
    var acceptedAt: Timestamp?
    var streak: RejectionStreak?
    /// Oldest first.
    var refused: [RefusedEvent] = []
    var dividedAt: Timestamp?
  }

  let throttle = VerificationThrottle()
  let nonces = NonceCache()
  private let state = Mutex(State())

  /// Checks the inbox's rate limit.
  /// - Parameter isVerified: Whether to count the request as well.
  func admit(limit: Int?, isVerified: Bool, at now: Duration) throws(InboxRejection) {
    guard let limit else { return }
    let rate = TokenBucket.Rate(perSecond: limit)
    let wait = state.withLock { state -> Duration? in
      let wait = state.requests.wait(of: rate, at: now)
      if wait == nil, isVerified { state.requests.take(of: rate, at: now) }
      return wait
    }
    guard let wait else { return }
    var problem = Problem(
      .rateLimited, "The inbox is limited to \(limit) requests per second. Retry later.",
      facts: Problem.limit("requests_per_second", limit))
    problem.retryAfter = wait
    throw InboxRejection(problem)
  }

  func count(isDuplicate: Bool, of gateway: Gateway) {
    func add(to counts: inout InboxCounts) {
      if isDuplicate { counts.duplicates += 1 } else { counts.accepted += 1 }
    }
    let now = gateway.clock.now
    state.withLock { state in
      add(to: &state.counts)
      (state.acceptedAt, state.streak) = (now, nil)
    }
    gateway.records.inboxCounts.withLock { add(to: &$0) }
  }

  func noteRefused(_ body: ByteBuffer, _ reason: InboxRejection.Reason, at now: Timestamp) {
    noteStored(body)
    let event = RefusedEvent(
      byteCount: body.readableBytes, hash: RefusedEvent.hash(of: body), time: now, reason: reason)
    state.withLock { $0.refused = $0.refused.suffix(RefusedEvent.countMax - 1) + [event] }
  }

  func noteStored(_ body: ByteBuffer) {
    state.withLock { state in
      guard state.refused.contains(where: { $0.byteCount == body.readableBytes }) else { return }
      let hash = RefusedEvent.hash(of: body)
      state.refused.removeAll { $0.hash == hash }
    }
  }

  /// When an event was last too large for one record.
  package var dividedAt: Timestamp? {
    get { state.withLock { $0.dividedAt } }
    set { state.withLock { $0.dividedAt = newValue } }
  }

  package var lastRefused: RefusedEvent? { state.withLock { $0.refused.last } }

  func record(_ rejection: InboxRejection, from origin: RequestOrigin, of gateway: Gateway) {
    let reason = rejection.reason
    let entry = RejectedRequest(rejection.problem, from: origin, at: gateway.clock.now)
    state.withLock { state in
      state.counts.rejected[reason, default: 0] += 1
      state.latest.add(entry, RejectionHistory.Cause(reason: reason.rawValue))
      let earlier = state.streak?.times.suffix(RejectionStreak.length - 1) ?? []
      state.streak = RejectionStreak(times: earlier + [entry.time], reason: reason)
    }
    gateway.records.inboxCounts.withLock { $0.rejected[reason, default: 0] += 1 }
  }

  package var acceptedAt: Timestamp? { state.withLock { $0.acceptedAt } }
  package var streak: RejectionStreak? { state.withLock { $0.streak } }

  /// This node's part of the response to `GET /v1/inboxes/{inbox}/rejections`.
  package var report: JSONValue {
    let (counts, latest) = state.withLock { ($0.counts, $0.latest) }
    let items = latest.groups.reversed().flatMap { group in
      group.requests.reversed().map { request -> JSONValue in
        var item = request.document
        item["reason"] = .string(group.cause.reason)
        return .object(item)
      }
    }
    return [
      "accepted": .int(counts.accepted), "duplicates": .int(counts.duplicates),
      "rejected": .object(JSONObject(counts.rejected.map { ($0.key.rawValue, .int($0.value)) })),
      "items": .array(items),
    ]
  }
}

extension Inbox {
  package var localActivity: InboxActivity { activity.get { InboxActivity() } }
}
