// Exponential backoff for internal retries. Redeliveries follow the schedule of their subscription instead.

/// A delay that doubles with each consecutive failure, up to a maximum. The caller counts the failures.
package struct Backoff: Sendable {
  package let initial: Duration
  package let maximum: Duration

  package init(from initial: Duration, upTo maximum: Duration) {
    self.initial = initial
    self.maximum = maximum
  }

  /// Returns `initial` for the first failure, and twice the previous delay for each later one.
  package func delay(afterFailures failures: Int) -> Duration {
    // Thirty doublings turn a millisecond into twelve days, and cannot overflow a `Duration`.
    min(initial * (1 << min(max(failures - 1, 0), 30)), maximum)
  }
}
