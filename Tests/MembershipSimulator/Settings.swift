// The parameters of a simulation: cluster size and fault severity.
import Membership
import Wire

package struct Settings: Sendable {
  /// The initial size. A few more members may join later.
  package var members: Int
  package var nodesMax: Int
  /// A calm run has no loss, partitions or pauses over 3 s, so the strict invariants apply.
  package var isCalm: Bool
  package var isSealed: Bool
  /// The duration of the fault phase, in simulated nanoseconds.
  package var span: Int64
  /// The maximum time between two faults.
  package var faultEvery: Int64
  /// Members start at random times within this period.
  package var startSpan: Int64
  /// Preloads all member lists, because a thousand real joins would send 30 million updates.
  package var isWarm: Bool
  /// The number of members that are fully checked after each step.
  package var watched: Int
  /// The time limit for convergence after the last fault.
  package var healingMax: Int64
  package var hasFaults = true
  /// Whether sockets are read before timers fire after a pause, as in the real driver. The experiment tests both
  /// orders.
  package var readsFirst = true
  package var swim = SwimConfiguration()
  package var bug: PlantedBug?

  let updatesMax = 4096
  let streamsMax = 600

  static let second: Int64 = 1_000_000_000

  static func draw(_ random: inout Random) -> Settings {
    let members = 2 + random.below(random.oneIn(3) ? 30 : 11)
    var settings = Settings(
      members: members, nodesMax: members + random.below(4), isCalm: random.oneIn(2),
      isSealed: random.oneIn(4), span: Int64(30 + random.below(60)) * second,
      faultEvery: Int64(500 + random.below(5000)) * 1_000_000,
      startSpan: random.oneIn(2) ? 0 : Int64(random.below(5000)) * 1_000_000,
      isWarm: false, watched: .max, healingMax: 60 * second)
    settings.swim.awaitsPeers = true
    return settings
  }

  /// Returns settings for a given cluster size, randomly calm or not.
  static func large(_ members: Int, _ random: inout Random) -> Settings {
    Settings(
      members: members, nodesMax: members + 2, isCalm: random.oneIn(2), isSealed: false,
      span: 15 * second, faultEvery: 4 * second, startSpan: 0, isWarm: members > 200, watched: 8,
      healingMax: 90 * second)
  }

  /// Returns the maximum suspicion timeout for `count` members (see `Suspicion`).
  func suspicionMax(among count: Int) -> Int64 {
    let spread = 4 * swim.gossipInterval.nanoseconds * Int64(ceilLog2(count))
    return 6 * max(4 * Self.second, spread)
  }

  /// Returns the bound for detecting a crash: SWIM's round-robin bound plus the suspicion timeout.
  func crashKnownMax(among count: Int) -> Int64 {
    Int64(2 * count - 1) * swim.probePeriod.nanoseconds + suspicionMax(among: count)
  }
}

/// Returns ⌈log2 number⌉.
func ceilLog2(_ number: Int) -> Int {
  number <= 1 ? 0 : Int.bitWidth - (number - 1).leadingZeroBitCount
}
