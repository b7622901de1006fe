// Detects pauses of the local process, so that it does not mistake them for failures of other members.

/// The caller's time, and a second clock that stops while the process is stalled.
struct StallClock: Sendable {
  /// A timer that is later than this indicates a stall. On an idle machine, timers are a few milliseconds late.
  private static let latenessMax = Duration.milliseconds(100)

  /// The caller's time. It never decreases.
  private(set) var clock: Instant
  /// `clock` minus `stalled`.
  private(set) var now: Instant
  /// The total duration of all stalls.
  private(set) var stalled = Duration.zero
  /// After a stall, the node raises no suspicions until this time.
  private(set) var mutedUntil: Instant

  init(at start: Instant) { (clock, now, mutedUntil) = (start, start, start) }

  /// Advances both clocks. If that overshoots `deadline`, `now` stops at the deadline and the stall is returned.
  mutating func advance(to time: Instant, deadline: Instant?, muting: Duration) -> Duration? {
    // An input can move a deadline into the past, for example by confirming a suspicion. That is not a stall.
    let expected = deadline.map { max($0, now) }
    clock = max(clock, time)
    now = clock - stalled
    guard let expected, now - expected > Self.latenessMax else { return nil }
    let lost = now - expected
    stalled += lost
    now = expected
    mutedUntil = now + muting
    return lost
  }
}
