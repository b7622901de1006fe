// Tracks the consecutive failures of one operation and the time of its next attempt.
import EngineCore

package struct RetryState {
  /// The reason for the last failure, or nil after a success.
  package private(set) var reason: String?
  private(set) var retryAt: Duration?
  private var failures = 0

  var isBackingOff: Bool { retryAt != nil }

  mutating func fail(_ reason: String, now: Duration, _ tuning: SubscriptionTuning) {
    self.reason = reason
    failures += 1
    retryAt = now + tuning.retryDelay(afterFailures: failures)
  }

  mutating func succeed() {
    reason = nil
    failures = 0
  }

  /// Ends the backoff if it has elapsed.
  mutating func tick(_ now: Duration) {
    if let retryAt, retryAt <= now { self.retryAt = nil }
  }
}
