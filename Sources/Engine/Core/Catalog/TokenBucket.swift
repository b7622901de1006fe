// A token bucket for rate limits.
import Wire

/// A rate limiter that refills at a steady rate. A caller may take more than the bucket holds and leave it in debt, so
/// that a request larger than the burst is not rejected forever. Times are monotonic.
package struct TokenBucket: Sendable {
  package struct Rate: Sendable {
    package let perSecond: Double
    /// The capacity of the bucket.
    package let burst: Double

    package init(perSecond: Double, burst: Double) {
      self.perSecond = perSecond
      self.burst = burst
    }

    /// Creates a rate with a burst of one second.
    package init(perSecond: Int) {
      self.init(perSecond: Double(perSecond), burst: Double(perSecond))
    }
  }

  /// The tokens that have been taken and not yet refilled.
  private var used = 0.0
  private var asOf = Duration.zero
  package init() {}

  /// Returns the available tokens, or a negative number if the bucket is in debt.
  package mutating func left(of rate: Rate, at now: Duration) -> Double {
    if now > asOf {
      used = max(0, used - (now - asOf) / .seconds(1) * rate.perSecond)
      asOf = now
    }
    return rate.burst - used
  }

  /// Returns the time until `count` tokens are available, or nil if they are available now.
  package mutating func wait(for count: Double = 1, of rate: Rate, at now: Duration) -> Duration? {
    let missing = count - left(of: rate, at: now)
    return missing > 0 ? .seconds(missing / rate.perSecond) : nil
  }

  /// Takes `count` tokens, even if that leaves the bucket in debt.
  package mutating func take(_ count: Int = 1, of rate: Rate, at now: Duration) {
    _ = left(of: rate, at: now)
    used += Double(count)
  }
}
