// Detects pauses of the local process, so that it does not mistake them for failures of other members.
import Wire

extension Swim {
  /// A timer that is later than this indicates a stall. On an idle machine, timers are a few milliseconds late.
  private static let lateness = Duration.milliseconds(100)
  /// After a longer stall, other members may have declared this node dead.
  private static let longPause = Duration.seconds(2)

  /// After a stall, shifts all deadlines, worsens the health score and suppresses accusations for one period.
  ///
  /// - Parameter last: The time of the previous step. Lateness is measured from no earlier than this, because an input
  ///   can move a deadline into the past, for example by confirming a suspicion.
  mutating func detectStall(since last: Instant) {
    guard has(.stallShift), let expected = timers.earliest.map({ max($0, last) }),
      now - expected > Self.lateness
    else { return }
    let lost = now - expected
    stalled += lost
    now = expected
    counters.stalls += 1
    health.note(.stalled)
    mutedUntil = now + probePeriod
    guard lost > Self.longPause, departure == nil else { return }
    for member in roster.draw(3, from: .present, random: &random) { sendUntrackedPing(member) }
  }
}
