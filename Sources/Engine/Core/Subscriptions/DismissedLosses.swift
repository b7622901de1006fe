// The losses of a subscription that an operator has accepted.

/// Each number is a total of the subscription's journal at the time of the dismissal. A problem is listed while the
/// journal has another total, so it survives restarts and returns with the next loss.
package struct DismissedLosses: Sendable, Equatable {
  /// The records that were deleted before they were settled.
  package var missed = 0
  /// The records that were dead-lettered or dropped.
  package var failed = 0

  package init() {}
}
