// The lease that lets a shard's owner in a cluster serve reads without asking the log.
import Wire

/// The log fences a former owner's writes, but that owner could still serve stale reads while it is stalled or
/// partitioned. Each write that the log accepts therefore grants a lease (Gray and Cheriton, 1989), counted from when
/// the write was sent. The next owner waits for that lease to expire, unless the shard was released.
struct OwnerLease {
  private let length: Duration
  /// The time at which the last accepted write was sent.
  private var renewedAt: Duration
  /// The in-flight frame whose commit will renew the lease, and the time at which it was sent.
  private var measured: (end: Offset, sent: Duration)?

  /// - Parameter asked: The time at which the owner requested to open the log.
  init(_ length: Duration, requestedAt: Duration) {
    self.length = length
    renewedAt = requestedAt
  }

  /// Whether the lease is valid. One eighth is reserved for clock drift and for delivering the response.
  func isValid(at now: Duration) -> Bool { now - renewedAt < length * 7 / 8 }

  /// Whether the lease should be renewed now, before callers have to wait for it.
  func needsRenewal(at now: Duration) -> Bool { now - renewedAt >= length / 2 }

  mutating func sent(upTo end: Offset, at now: Duration) {
    if measured == nil { measured = (end, now) }
  }

  mutating func accepted(upTo end: Offset) {
    guard let measured, measured.end <= end else { return }
    renewed(since: measured.sent)
    self.measured = nil
  }

  /// Records that the in-flight writes failed.
  mutating func lost() { measured = nil }

  mutating func renewed(since sent: Duration) { renewedAt = max(renewedAt, sent) }
}
