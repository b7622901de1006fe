// A token bucket for rate limits.
import Wire

/// A rate limiter that refills at a steady rate. A caller may take more than the bucket holds and leave it in debt, so
/// that a request larger than the burst is not rejected forever. Times are monotonic.
public struct TokenBucket: Sendable {
  public struct Rate: Sendable {
    public let perSecond: Double
    /// The capacity of the bucket.
    public let burst: Double

    public init(perSecond: Double, burst: Double) {
      self.perSecond = perSecond
      self.burst = burst
    }

    /// Creates a rate with a burst of one second.
    public init(perSecond: Int) {
      self.init(perSecond: Double(perSecond), burst: Double(perSecond))
    }
  }

  /// The tokens that have been taken and not yet refilled.
  private var used = 0.0
  private var asOf = Duration.zero
  public init() {}

  /// Returns the available tokens, or a negative number if the bucket is in debt.
  public mutating func left(of rate: Rate, at now: Duration) -> Double {
    if now > asOf {
      used = max(0, used - (now - asOf) / .seconds(1) * rate.perSecond)
      asOf = now
    }
    return rate.burst - used
  }

  /// Returns the time until `count` tokens are available, or nil if they are available now.
  public mutating func wait(for count: Double = 1, of rate: Rate, at now: Duration) -> Duration? {
    let missing = count - left(of: rate, at: now)
    return missing > 0 ? .seconds(missing / rate.perSecond) : nil
  }

  /// Takes `count` tokens, even if that leaves the bucket in debt.
  public mutating func take(_ count: Int = 1, of rate: Rate, at now: Duration) {
    _ = left(of: rate, at: now)
    used += Double(count)
  }
}
