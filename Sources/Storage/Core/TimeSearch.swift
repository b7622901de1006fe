// Searches a shard by time when some of its records were stamped by a clock that was ahead.
import Wire

extension Timestamp {
  /// The largest clock difference that counts as ordinary skew. A record's timestamp is lower than the previous
  /// record's only if the clock is more than `skewMax` behind that record.
  public static let skewMax = Duration.seconds(60)

  /// Whether this time is later than `now` by more than ordinary skew.
  public func isFarAhead(of now: Timestamp) -> Bool { self > now + Self.skewMax }
}

/// Finds where a read from `time` starts. The caller visits frames in offset order.
///
/// The result is the first frame at or after `time`, with one exception: frames stamped in the future are skipped if a
/// later frame is older than `time`, because that proves that they were appended before `time`.
public struct TimeSearch: Sendable {
  package let time: Timestamp
  /// Timestamps after this one do not show when their frame was appended.
  public let horizon: Timestamp
  /// The offset at which the current run of frames stamped after `horizon` starts, or nil outside such a run. If the
  /// shard ends during the run, this offset is the result.
  package private(set) var candidate: Offset?

  /// The horizon is normally `now + skewMax`. If `time` is in the future, this node's clock may be behind, so the
  /// horizon is at least as far after `time` as `time` is after `now`.
  public init(for time: Timestamp, now: Timestamp) {
    self.time = time
    horizon = max(now + Timestamp.skewMax, time > now ? time + (time - now) : now)
  }

  /// - Returns: the result of the search, or nil if it continues with the next frame.
  package mutating func visit(_ offset: Offset, stamped timestamp: Timestamp) -> Offset? {
    if timestamp < time {
      candidate = nil
    } else if timestamp > horizon {
      candidate = candidate ?? offset
    } else {
      return timestamp == time ? offset : candidate ?? offset
    }
    return nil
  }
}
