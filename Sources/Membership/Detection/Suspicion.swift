// The suspicion timeout, which shrinks as more members confirm the suspicion.
import Glibc
import Wire

/// The time that a suspect has to refute (Lifeguard §IV.B). With C of K expected confirmations, the timeout is max −
/// (max − min) · log(C + 1) / log(K + 1). A node that is losing packets gets no confirmations and must wait, while a
/// real crash is confirmed quickly.
package struct Suspicion: Sendable {
  /// The lower bound of the timeout. It lets gossip reach every member several times, and it tolerates a pause of 3 s,
  /// such as a garbage collection or a live migration.
  static let leastMin = Duration.seconds(4)
  /// Lifeguard's beta, with memberlist's value. An unconfirmed suspicion lasts at least 24 s.
  static let maxFactor = 6
  /// The timeout after two members saw both UDP and TCP refused. It is still long enough for a live suspect to refute.
  static let refusedTimeout = Duration.milliseconds(500)
  /// The maximum of Lifeguard's K.
  static let furtherMax = 3

  /// The estimated time at which the suspect stopped responding.
  package private(set) var startedAt: Instant
  /// The number of confirmations that reduce the timeout to `min` (Lifeguard's K).
  package let furtherExpected: Int
  package let min: Duration
  package let max: Duration
  /// The distinct accusers. At most K + 1 are kept, because more would not change the timeout.
  package private(set) var accusers: [MemberID] = []
  private var refusalReporters: [MemberID] = []

  /// - Parameter accuser: Nil if the update named no accuser.
  package init(
    startedAt: Instant, furtherExpected: Int, min: Duration, max: Duration, by accuser: MemberID?,
    isRefused: Bool
  ) {
    precondition(furtherExpected >= 0 && min <= max, "\(furtherExpected) further, \(min)…\(max)")
    self.startedAt = startedAt
    self.furtherExpected = furtherExpected
    self.min = min
    self.max = max
    if let accuser { confirm(by: accuser, isRefused: isRefused) }
  }

  /// Counts an accuser. Returns true if that added information, which the caller should gossip.
  @discardableResult
  package mutating func confirm(by accuser: MemberID, isRefused: Bool) -> Bool {
    var isNew = false
    if accusers.count <= furtherExpected, !accusers.contains(accuser) {
      accusers.append(accuser)
      isNew = true
    }
    if isRefused, refusalReporters.count < 2, !refusalReporters.contains(accuser) {
      refusalReporters.append(accuser)
      isNew = true
    }
    return isNew
  }

  /// Whether two members saw refusals. A single report could be caused by a firewall on one path.
  package var isRefusedByTwo: Bool { refusalReporters.count >= 2 }

  package var timeout: Duration {
    let decayed = Self.timeout(
      further: Swift.max(0, accusers.count - 1), of: furtherExpected, min: min, max: max)
    return isRefusedByTwo ? Swift.min(decayed, Self.refusedTimeout) : decayed
  }

  package var deadline: Instant { startedAt + timeout }

  /// Postpones the deadline by the duration of a local stall.
  package mutating func shift(by lateness: Duration) { startedAt += lateness }

  /// Evaluates Lifeguard's formula in whole milliseconds.
  static func timeout(further: Int, of expected: Int, min: Duration, max: Duration) -> Duration {
    guard expected > 0, further < expected else { return min }
    let share = log(Double(further + 1)) / log(Double(expected + 1))
    let decay = Double((max - min).milliseconds) * share
    return Swift.max(min, max - .milliseconds(Int64(decay.rounded())))
  }

  /// Returns the minimum timeout for a cluster size: four gossip rounds per doubling of the size, and at least 4 s.
  package static func min(members: Int, gossipInterval: Duration) -> Duration {
    Swift.max(leastMin, gossipInterval * (4 * ceilingOfLog2(members)))
  }

  /// Returns K for a cluster size. The first accuser and the suspect cannot confirm.
  package static func furtherExpected(members: Int) -> Int {
    Swift.min(furtherMax, Swift.max(0, members - 2))
  }
}

/// Returns ⌈log2 count⌉, or 0 if `count` is 1 or less.
func ceilingOfLog2(_ count: Int) -> Int {
  count <= 1 ? 0 : Int.bitWidth - (count - 1).leadingZeroBitCount
}
