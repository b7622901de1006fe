// Computes how long a failed connector waits before it is retried.
import Wire

/// Starts at 1 s and doubles up to 5 min. A jitter of ±20% keeps connectors that failed together from retrying
/// together.
struct RetryDelay: Sendable {
  private static let backoff = Backoff(from: .seconds(1), upTo: .seconds(300))
  private var failures = 0

  mutating func next(random: inout Random) -> Duration {
    failures += 1
    let wait = Int(Self.backoff.delay(afterFailures: failures).milliseconds)
    return .milliseconds(wait - wait / 5 + random.below(wait / 5 * 2 + 1))
  }

  mutating func reset() { failures = 0 }
}
