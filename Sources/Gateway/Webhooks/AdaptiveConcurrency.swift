// Finds the concurrency that a webhook endpoint can sustain.
import Wire

/// Adapts the number of concurrent requests to an endpoint's capacity. It uses additive increase and multiplicative
/// decrease (Chiu and Jain, 1989), TCP's slow start (RFC 5681 §3.1), and a decrease on rising latency like Gradient2 in
/// Netflix's concurrency-limits. All times are monotonic.
struct AdaptiveConcurrency: Sendable {
  /// The configured upper limit.
  private(set) var max: Int
  private var limit = 1.0
  /// Below this threshold the limit grows by one per success, and above it by one per round of successes.
  private var slowStartBelow: Double
  private var decreasedAt: Duration?
  /// The short-term and long-term moving averages of successful requests' latency, in seconds.
  private var shortLatency: Double?
  private var longLatency: Double = 0

  init(max: Int) {
    self.max = max
    slowStartBelow = Double(max)
  }

  /// The current limit, from 1 to `max`.
  var current: Int { Int(limit) }

  mutating func change(max: Int) {
    self.max = max
    limit = min(limit, Double(max))
    slowStartBelow = Double(max)
  }

  /// - Parameter inFlight: includes this request. The limit grows only while at least half of it is in use.
  mutating func succeeded(latency: Duration, startedAt: Duration, inFlight: Int, now: Duration) {
    let seconds = latency / .seconds(1)
    let short = shortLatency.map { $0 + (seconds - $0) / 16 } ?? seconds
    longLatency = shortLatency == nil ? seconds : longLatency + (short - longLatency) / 512
    shortLatency = short
    if short > 2 * longLatency + Self.slack {
      return decrease(to: 0.9, startedAt: startedAt, now: now)
    }
    guard Double(inFlight) * 2 >= limit else { return }
    limit = min(limit + (limit < slowStartBelow ? 1 : 1 / limit), Double(max))
  }

  mutating func failed(startedAt: Duration, now: Duration) {
    decrease(to: 0.5, startedAt: startedAt, now: now)
  }

  /// Returns to slow start after an outage.
  mutating func restart() {
    slowStartBelow = Swift.max(limit / 2, 2)
    limit = 1
    shortLatency = nil
  }

  /// Ignores requests that started before the last decrease, because they report the same overload.
  private mutating func decrease(to share: Double, startedAt: Duration, now: Duration) {
    if let decreasedAt, startedAt < decreasedAt { return }
    decreasedAt = now
    limit = Swift.max(limit * share, 1)
    slowStartBelow = limit
  }

  /// Latency increases below this many seconds are noise.
  private static let slack = 0.02
}
