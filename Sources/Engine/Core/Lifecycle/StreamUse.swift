// Records when a stream is used, which postpones its expiry after an idle TTL.
import Synchronization
import Wire

/// The use of a stream on this node. It is part of the first shard's handle, which all revisions of a stream share.
/// Times are monotonic milliseconds.
package struct StreamUse: ~Copyable, Sendable {
  let lastUse = Atomic<Int64>(.min)
  /// The reads and uploads that are in progress.
  package let holders = Atomic<Int>(0)
  /// The appends whose body is still arriving.
  let writers = Atomic<Int>(0)
  /// When `close_after` was last changed, or when a rejected writer may retry. Earlier silence does not count.
  package let silenceStart = Atomic<Int64>(.min)
  /// The time before which no further attempt to close a silent stream starts. It is `.max` during an attempt.
  package let nextCloseAttempt = Atomic<Int64>(.min)
  /// A use at or after this time must be written to the catalog.
  package let renewalDue = Atomic<Int64>(.max)
  /// Set while the stream is being deleted because it has expired.
  package let isExpiring = Atomic<Bool>(false)
  /// The ID of the stream's only valid entry in the `ExpirySchedule`, or 0 if it has none.
  let scheduleEntry = Atomic<UInt64>(0)
  let starts = Mutex(StartHistory())
}

extension Stream {
  /// Restarts the idle TTL, if the stream has one. Any thread may call it.
  package func markUsed() {
    if case .idle = spec.lifecycle.expiry { schedule?.markUsed(self) }
  }

  /// Keeps the stream from expiring by idleness until the matching call of `endUse`.
  package func beginUse() {
    shards[0].use.holders.add(1, ordering: .sequentiallyConsistent)
    markUsed()
  }

  package func endUse() {
    // A later revision may have an idle TTL, even if this one has none.
    schedule?.markUsed(self)
    shards[0].use.holders.subtract(1, ordering: .sequentiallyConsistent)
  }
}

/// Keeps a stream from expiring by idleness until this object is released.
package final class StreamHold: Sendable {
  private let stream: Stream
  private let writerCount: Int

  /// - Parameter isWriter: Whether the hold also keeps the stream from being closed by `close_after`.
  package init(_ stream: Stream, isWriter: Bool = false) {
    self.stream = stream
    writerCount = isWriter ? 1 : 0
    stream.shards[0].use.writers.add(writerCount, ordering: .sequentiallyConsistent)
    stream.beginUse()
  }

  deinit {
    stream.endUse()
    stream.shards[0].use.writers.subtract(writerCount, ordering: .sequentiallyConsistent)
  }
}

/// Decides when an idle stream may be deleted. All times are monotonic.
///
/// Uses are kept in memory, so a restart or the loss of a node forgets some. The catalog's `used_at` bounds them: a use
/// more than `renewalInterval` after it rewrites it.
package struct IdleDeadline {
  /// The time that clients get to reconnect after a restart, unless the TTL is shorter.
  static let grace = Duration.seconds(60)

  var ttl: Duration
  /// The latest use that this node knows.
  var lastUse: Duration?
  /// The catalog's `used_at`.
  var storedUse: Duration
  /// The latest time at which uses may have been forgotten.
  var forgottenAt: Duration

  /// Returns nil if the grace period covers the whole TTL, so that no use needs to be stored.
  package static func renewalInterval(ttl: Duration) -> Duration? {
    ttl > grace ? max(ttl / 4, grace) : nil
  }

  var time: Duration {
    if let lastUse, lastUse >= forgottenAt { return lastUse + ttl }
    guard let interval = Self.renewalInterval(ttl: ttl) else { return forgottenAt + ttl }
    let forgotten = min(storedUse + interval, forgottenAt)
    return max(max(lastUse ?? forgotten, forgotten) + ttl, forgottenAt + Self.grace)
  }
}
