// Searches a shard by time when some of its records were stamped by a clock that was ahead.
import Wire

extension Timestamp {
  /// The largest clock difference that counts as ordinary skew. Timestamps within a shard decrease only when the clock
  /// is further behind the previous record than this.
  public static let skewMax = Duration.seconds(60)

  /// Whether this time is later than `now` by more than ordinary skew.
  public func isFarAhead(of now: Timestamp) -> Bool { self > now + Self.skewMax }
}

/// Finds where a read from `time` starts. The caller visits frames in offset order.
///
/// The result is the first frame at or after `time`, with one exception: frames stamped in the future are skipped if a
/// later frame is older than `time`, because that proves that they were appended before `time`.
public struct TimeSearch: Sendable {
  let time: Timestamp
  /// Timestamps after this one do not show when their frame was appended.
  public let horizon: Timestamp
  /// The first of the consecutive frames beyond the horizon that were visited last. It is the result if the shard ends
  /// with them.
  private(set) var candidate: Offset?

  /// A `time` in the future moves the horizon too, so that correct timestamps are found while the clock is behind.
  public init(for time: Timestamp, now: Timestamp) {
    self.time = time
    horizon = max(now + Timestamp.skewMax, time > now ? time + (time - now) : now)
  }

  /// - Returns: the result of the search, or nil if it continues with the next frame.
  mutating func visit(_ offset: Offset, stamped timestamp: Timestamp) -> Offset? {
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
