// Decides when the records of a subscription with a `delay` are due.
import Wire

/// Stops each cursor at its first record that is not due. Later records stay in the log, so the gate needs constant
/// memory per cursor. Records are released in the order of their offsets.
struct DelayGate {
  /// The current time on both clocks.
  struct Time {
    var monotonic: Duration
    /// The wall clock without its recent forward steps, which would release records early.
    var wall: Timestamp
  }

  private struct Hold {
    var offset: Offset
    var appendedAt: Timestamp
    /// The monotonic time of the next check, or nil if it has passed.
    var checkAt: Duration?
  }

  /// All records below `tail` existed at the monotonic time `at`. They are therefore due one delay later, even if the
  /// wall clock has stepped back since they were appended.
  private struct Observation {
    var tail: Offset
    var at: Duration
  }

  /// The minimum lets one pass release many records of a busy stream. The maximum notices changes of the wall clock.
  static let checkInterval = Duration.milliseconds(10)...Duration.seconds(10)

  private var holds: [CursorID: Hold] = [:]
  private var observations: [CursorID: Observation] = [:]

  var nextDue: Duration? { holds.values.compactMap(\.checkAt).min() }

  func isHolding(_ cursor: CursorID) -> Bool { holds[cursor]?.checkAt != nil }

  mutating func tick(_ now: Duration) {
    for (cursor, hold) in holds where hold.checkAt.map({ $0 <= now }) ?? false {
      holds[cursor]?.checkAt = nil
    }
  }

  /// Returns whether the record at `offset` is known not to be due, in which case it need not be read.
  mutating func holds(_ cursor: CursorID, at offset: Offset, delay: Duration, now: Time) -> Bool {
    guard let hold = holds[cursor], hold.offset == offset else {
      holds[cursor] = nil
      return false
    }
    return hold.checkAt != nil
      || check(cursor, at: offset, appendedAt: hold.appendedAt, delay: delay, now: now) != nil
  }

  /// Returns the first offset from `start` that is not due and its remaining wait, or nil if the whole chunk is due.
  mutating func firstHeld(
    in chunk: FrameChunk, from start: Offset, _ cursor: CursorID, tail: Offset, delay: Duration,
    now: Time
  ) -> (offset: Offset, wait: Duration)? {
    var held: (offset: Offset, wait: Duration)?
    chunk.forEachRecord(from: start) { record in
      held = check(cursor, at: record.offset, appendedAt: record.timestamp, delay: delay, now: now)
        .map { (record.offset, $0) }
      return held == nil
    }
    if let held, observations[cursor].map({ $0.tail <= held.offset }) ?? true {
      observations[cursor] = Observation(tail: max(tail, chunk.end), at: now.monotonic)
    }
    return held
  }

  /// Holds the cursor at the record and returns the remaining wait, or returns nil if the record is due.
  private mutating func check(
    _ cursor: CursorID, at offset: Offset, appendedAt: Timestamp, delay: Duration, now: Time
  ) -> Duration? {
    var wait = delay - (now.wall - appendedAt)
    if wait > .zero, let seen = observations[cursor], offset < seen.tail {
      wait = min(wait, seen.at + delay - now.monotonic)
    }
    guard wait > .zero else { return nil }
    let pause = min(max(wait, Self.checkInterval.lowerBound), Self.checkInterval.upperBound)
    holds[cursor] = Hold(offset: offset, appendedAt: appendedAt, checkAt: now.monotonic + pause)
    return wait
  }
}
