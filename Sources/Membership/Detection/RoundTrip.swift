// Derives the ping timeout from measured round-trip times.
import Wire

/// The estimator of RFC 6298 §2. All members share one estimate, because they share a network and each member yields
/// only one sample per probe round.
package struct RoundTrip: Sendable {
  /// Allows for scheduling delays on busy machines, which reach tens of milliseconds.
  static let timeoutMin = Duration.milliseconds(50)
  /// Leaves three quarters of the 1 s probe period for indirect probes. It also applies before the first sample.
  static let timeoutMax = Duration.milliseconds(250)

  private var smoothed: Int64?
  private var variation: Int64 = 0

  package init() {}

  /// The smoothed round-trip time (SRTT), or nil before the first sample.
  package var estimate: Duration? { smoothed.map { .nanoseconds($0) } }

  package mutating func add(_ sample: Duration) {
    let sample = min(max(0, sample.nanoseconds), 60_000_000_000)
    guard let smoothed else {
      self.smoothed = sample
      variation = sample / 2
      return
    }
    variation += (abs(smoothed - sample) - variation) / 4
    self.smoothed = smoothed + (sample - smoothed) / 8
  }

  /// SRTT + 4·RTTVAR, clamped to the limits above.
  package var timeout: Duration {
    guard let smoothed else { return Self.timeoutMax }
    return min(max(.nanoseconds(smoothed + 4 * variation), Self.timeoutMin), Self.timeoutMax)
  }
}
