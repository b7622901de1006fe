// Keeps a record that is always rate limited from taking the turn of every other record.

/// A receiver can limit one account or channel, and accept the rest. Each refusal pauses the whole webhook.
struct RateLimitBackoff: Sendable {
  private static let recordsMax = 4096
  private static let factorMax = 32
  /// Lets another record go first when the pause ends.
  private static let yield = Duration.milliseconds(50)

  private var refusals: [UInt64: (at: Duration, factor: Int)] = [:]

  /// Returns the delay for a record or batch that was asked to wait for `pause`.
  mutating func delay(of identity: UInt64, pause: Duration, succeededAt: Duration?, now: Duration)
    -> Duration
  {
    guard var (refusedAt, factor) = refusals[identity] else {
      if refusals.count == Self.recordsMax { refusals = [:] }
      refusals[identity] = (now, 1)
      return pause
    }
    let hasOtherSucceeded = succeededAt.map { $0 > refusedAt } ?? false
    let delay = hasOtherSucceeded ? min(pause * factor, RetryAfter.max) : pause
    (refusedAt, factor) = (now, hasOtherSucceeded ? min(2 * factor, Self.factorMax) : factor)
    refusals[identity] = (refusedAt, factor)
    return delay + Self.yield
  }

  mutating func forget(_ identity: UInt64) {
    if !refusals.isEmpty { refusals[identity] = nil }
  }
}
