// Monotonic time.
import Wire

/// A reading of the monotonic clock, in nanoseconds. Instants from different processes cannot be compared.
package struct Instant: Comparable, Hashable, Sendable {
  package var nanoseconds: Int64

  package init(nanoseconds: Int64) { self.nanoseconds = nanoseconds }

  package static func < (left: Instant, right: Instant) -> Bool {
    left.nanoseconds < right.nanoseconds
  }

  // The operators are public because fuzz/ needs them, and `@testable` does not expose package operators.
  public static func + (instant: Instant, duration: Duration) -> Instant {
    Instant(nanoseconds: instant.nanoseconds + duration.nanoseconds)
  }

  public static func - (instant: Instant, duration: Duration) -> Instant {
    Instant(nanoseconds: instant.nanoseconds - duration.nanoseconds)
  }

  public static func += (instant: inout Instant, duration: Duration) {
    instant = instant + duration
  }

  /// Returns the time from `right` to `left`, which is negative if `left` is earlier.
  public static func - (left: Instant, right: Instant) -> Duration {
    .nanoseconds(left.nanoseconds - right.nanoseconds)
  }
}
