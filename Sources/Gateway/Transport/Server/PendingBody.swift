// Decides how long the transport waits for a request body that arrives below the minimum rate.

/// The application's terms for a body that is still arriving. The transport keeps this value until it frees the body.
package struct PendingBody {
  /// In intervals of `TransportLimits.bodyStallTime`, which by default makes 30 minutes and 90 seconds.
  private static let slowIntervalsMax = 60
  private static let silentIntervalsMax = 3

  private let hold: AnyObject?
  private let mayBeSlow: Bool
  private var slowIntervals = 0
  private var silentIntervals = 0

  /// - Parameter mayBeSlow: Whether the client may still be producing the body while it sends it.
  package init(retaining hold: AnyObject? = nil, mayBeSlow: Bool = false) {
    self.hold = hold
    self.mayBeSlow = mayBeSlow
  }

  /// Counts an interval in which `bytes` arrived. Returns whether the request has timed out.
  mutating func timesOut(afterReceiving bytes: Int, _ limits: TransportLimits) -> Bool {
    silentIntervals = bytes == 0 ? silentIntervals + 1 : 0
    guard bytes < limits.bytesRequired(within: limits.bodyStallTime) else { return false }
    slowIntervals += 1
    return !mayBeSlow || slowIntervals >= Self.slowIntervalsMax
      || silentIntervals >= Self.silentIntervalsMax
  }
}
