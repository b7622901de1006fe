// Injects seeded packet loss and delay, for tests and benchmarks.
import Wire

/// Drops or delays outgoing datagrams, which also reorders them. Streams are not affected, because TCP retransmits.
package struct Impairment: Sendable {
  /// The fraction of datagrams to drop, in 0...1.
  package var loss: Double
  /// The range of the uniformly distributed delay.
  package var delay: ClosedRange<Duration>
  /// When the impairment applies, relative to the member's start.
  package var window: Range<Duration>
  private var random: Random

  package init(
    seed: UInt64, loss: Double = 0, delay: ClosedRange<Duration> = .zero ... .zero,
    window: Range<Duration> = .zero ..< .seconds(1 << 32)
  ) {
    precondition(0...1 ~= loss, "a loss of \(loss)")
    self.loss = loss
    self.delay = delay
    self.window = window
    random = Random(seed: seed)
  }

  enum Decision: Equatable {
    case sent
    case late(Duration)
    case lost
  }

  /// Decides what happens to a datagram that is sent `elapsed` after the start.
  mutating func decision(after elapsed: Duration) -> Decision {
    guard window.contains(elapsed) else { return .sent }
    // Always draw both numbers, so that changing one setting does not affect the other's random sequence.
    let isLost = Double(random.next() >> 11) * 0x1p-53 < loss
    let spread = (delay.upperBound - delay.lowerBound).nanoseconds
    let extra = random.next() % UInt64(spread + 1)
    if isLost { return .lost }
    let late = delay.lowerBound + .nanoseconds(Int64(extra))
    return late > .zero ? .late(late) : .sent
  }
}
