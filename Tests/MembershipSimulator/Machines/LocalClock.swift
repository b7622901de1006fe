// A machine's clocks: a monotonic clock with an arbitrary origin and drift, and a skewed wall clock.
import Membership
import Wire

struct LocalClock {
  /// The monotonic clock's reading at the start of the simulation.
  private let start: Int64
  /// The drift in parts per million.
  private let drift: Int64
  /// The wall clock's offset in milliseconds.
  var wallSkew: Int64

  static let exact = LocalClock(start: 0, drift: 0, wallSkew: 0)
  /// The true wall-clock time at the start of a simulation, in 2026.
  private static let wallStart: Int64 = 1_790_000_000_000

  private init(start: Int64, drift: Int64, wallSkew: Int64) {
    self.start = start
    self.drift = drift
    self.wallSkew = wallSkew
  }

  /// Draws a drift of up to 200 ppm, twice that of a cheap crystal, and a wall-clock skew of up to an hour.
  static func draw(_ random: inout Random) -> LocalClock {
    LocalClock(
      start: Int64(random.below(1 << 50)), drift: Int64(random.below(401)) - 200,
      wallSkew: random.oneIn(2) ? 0 : Int64(random.below(7_200_000)) - 3_600_000)
  }

  func instant(at now: Int64) -> Instant {
    Instant(nanoseconds: start + now + now / 1_000_000 * drift)
  }

  /// Returns the simulation time at which the monotonic clock reaches `instant`.
  func moment(of instant: Instant) -> Int64 {
    let passed = instant.nanoseconds - start
    var moment = passed - passed / 1_000_000 * drift
    // The line above only approximates the inverse of `instant(at:)`, so advance until the clock has reached `instant`.
    while self.instant(at: moment) < instant {
      moment += max(1, (instant.nanoseconds - self.instant(at: moment).nanoseconds) / 2)
    }
    return moment
  }

  func wallMilliseconds(at now: Int64) -> UInt64 {
    UInt64(Self.wallStart + now / 1_000_000 + wallSkew)
  }
}
