// The suspicion timeout, which shrinks as more members confirm the suspicion.
import Glibc
import Wire

/// The time that a suspect has to refute (Lifeguard §IV.B). With C of K expected confirmations, the timeout is max −
/// (max − min) · log(C + 1) / log(K + 1). A node that is losing packets gets no confirmations and must wait, while a
/// real crash is confirmed quickly.
public struct Suspicion: Sendable {
  /// The lower bound of the timeout. It lets gossip reach every member several times, and it tolerates a pause of 3 s,
  /// such as a garbage collection or a live migration.
  public static let leastMin = Duration.seconds(4)
  /// Lifeguard's beta, with memberlist's value. An unconfirmed suspicion lasts at least 24 s.
  public static let maxFactor = 6
  /// The timeout after two members saw both UDP and TCP refused. It is still long enough for a live suspect to refute.
  public static let refusedTimeout = Duration.milliseconds(500)
  /// The maximum of Lifeguard's K.
  public static let furtherMax = 3

  /// The estimated time at which the suspect stopped responding.
  public private(set) var startedAt: Instant
  /// The number of confirmations that reduce the timeout to `min` (Lifeguard's K).
  public let furtherExpected: Int
  public let min: Duration
  public let max: Duration
  /// The distinct accusers. At most K + 1 are kept, because more would not change the timeout.
  public private(set) var accusers: [MemberID] = []
  private var refusalReporters: [MemberID] = []

  /// - Parameter accuser: Nil if the update named no accuser.
  public init(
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
  public mutating func confirm(by accuser: MemberID, isRefused: Bool) -> Bool {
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
  public var isRefusedByTwo: Bool { refusalReporters.count >= 2 }

  public var timeout: Duration {
    let decayed = Self.timeout(
      further: Swift.max(0, accusers.count - 1), of: furtherExpected, min: min, max: max)
    return isRefusedByTwo ? Swift.min(decayed, Self.refusedTimeout) : decayed
  }

  public var deadline: Instant { startedAt + timeout }

  /// Postpones the deadline by the duration of a local stall.
  public mutating func shift(by lateness: Duration) { startedAt += lateness }

  /// Evaluates Lifeguard's formula in whole milliseconds.
  static func timeout(further: Int, of expected: Int, min: Duration, max: Duration) -> Duration {
    guard expected > 0, further < expected else { return min }
    let share = log(Double(further + 1)) / log(Double(expected + 1))
    let decay = Double((max - min).milliseconds) * share
    return Swift.max(min, max - .milliseconds(Int64(decay.rounded())))
  }

  /// Returns the minimum timeout for a cluster size: four gossip rounds per doubling of the size, and at least 4 s.
  public static func min(members: Int, gossipInterval: Duration) -> Duration {
    Swift.max(leastMin, gossipInterval * (4 * ceilingOfLog2(members)))
  }

  /// Returns K for a cluster size. The first accuser and the suspect cannot confirm.
  public static func furtherExpected(members: Int) -> Int {
    Swift.min(furtherMax, Swift.max(0, members - 2))
  }
}

/// Returns ⌈log2 count⌉, or 0 if `count` is 1 or less.
func ceilingOfLog2(_ count: Int) -> Int {
  count <= 1 ? 0 : Int.bitWidth - (count - 1).leadingZeroBitCount
}

// Estimates whether the local node is the slow one when its probes fail.

/// Lifeguard's local health multiplier (Dadgar, Phillips, Currey, DSN 2018, §IV.A), a saturating counter. The node
/// multiplies its probe period and timeouts by `multiplier`.
public struct LocalHealth: Sendable {
  /// Lifeguard's S, with memberlist's value. Timeouts grow by a factor of at most nine.
  public static let scoreMax = 8

  public enum Sign: Hashable, Sendable {
    /// A probe was acknowledged in time.
    case success
    /// A probe got no ack.
    case missedAck
    /// This many indirect probers sent neither an ack nor a nack.
    case missedNacks(Int)
    /// The node had to refute a suspicion about itself.
    case refuted
    /// The process was paused.
    case stalled
  }

  /// Zero means healthy.
  public private(set) var score = 0

  public init() {}

  public var multiplier: Int { score + 1 }

  public mutating func note(_ sign: Sign) {
    switch sign {
    case .success: score -= 1
    case .missedAck, .refuted, .stalled: score += 1
    case .missedNacks(let count): score += min(max(0, count), Self.scoreMax)
    }
    score = min(max(0, score), Self.scoreMax)
  }
}

// Derives the ping timeout from measured round-trip times.

/// The estimator of RFC 6298 §2. All members share one estimate, because they share a network and each member yields
/// only one sample per probe round.
public struct RoundTrip: Sendable {
  /// Allows for scheduling delays on busy machines, which reach tens of milliseconds.
  public static let timeoutMin = Duration.milliseconds(50)
  /// Leaves three quarters of the 1 s probe period for indirect probes. It also applies before the first sample.
  public static let timeoutMax = Duration.milliseconds(250)

  private var smoothed: Int64?
  private var variation: Int64 = 0

  public init() {}

  /// The smoothed round-trip time (SRTT), or nil before the first sample.
  public var estimate: Duration? { smoothed.map { .nanoseconds($0) } }

  public mutating func add(_ sample: Duration) {
    let sample = min(max(0, sample.nanoseconds), 60_000_000_000)
    guard let smoothed else {
      self.smoothed = sample
      variation = sample / 2
      return
    }
    variation += (abs(smoothed - sample) - variation) / 4
    self.smoothed = smoothed + (sample - smoothed) / 8
  }

  /// SRTT + 4·RTTVAR, clamped to the limits above.
  public var timeout: Duration {
    guard let smoothed else { return Self.timeoutMax }
    return min(max(.nanoseconds(smoothed + 4 * variation), Self.timeoutMin), Self.timeoutMax)
  }
}

// Selects ring neighbours and suspicion confirmers from the member list, without coordination.

/// Nodes with the same member list make the same selection. Each function scans the list once.
public enum Successors {
  /// The number of idle TCP connections that monitor each member. If one monitor crashes together with the member, two
  /// remain to report refusals.
  public static let lifelines = 3

  /// Returns the `count` present members that follow the local member on the ring.
  public static func next(_ count: Int, among roster: Roster) -> [Member] {
    let own = roster.own.id.place
    return best(count, of: roster.slots(.present), in: roster) { $0 &- own }
  }

  /// Returns the present member that precedes the local member on the ring.
  public static func previous(among roster: Roster) -> Member? {
    let own = roster.own.id.place
    return best(1, of: roster.slots(.present), in: roster) { own &- $0 }.first
  }

  /// Returns the `count` present members that probe a suspect immediately, which may include the local member. They are
  /// selected by rendezvous hashing (Thaler, Ravishankar, 1998) on the suspect and its claim, so they vary by
  /// suspicion.
  public static func confirmers(
    of suspect: Member, _ count: Int, among roster: Roster
  ) -> [Member] {
    let salt = ViewDigest.hash(idHash: suspect.id.place, claim: suspect.claim.with(.suspect))
    let own: [Int32] = roster.own.status.isPresent ? [Roster.ownSlot] : []
    return best(count, of: roster.slots(.present) + own, in: roster, except: suspect.id) {
      ViewDigest.mixed($0, salt)
    }
  }

  /// Returns the `count` members with the lowest scores, in ascending order. It copies only the records of candidates,
  /// because every node runs this for every suspicion.
  private static func best(
    _ count: Int, of slots: [Int32], in roster: Roster, except: MemberID? = nil,
    by score: (UInt64) -> UInt64
  ) -> [Member] {
    guard count > 0 else { return [] }
    var scores: [UInt64] = []
    var chosen: [Member] = []
    for slot in slots {
      let found = score(roster.ringPosition(inSlot: Int(slot)))
      if scores.count == count, found > scores[count - 1] { continue }
      guard let member = roster.member(inSlot: Int(slot)), member.id != except else { continue }
      var position = scores.count
      // Ties are ordered by ID.
      while position > 0,
        found < scores[position - 1]
          || found == scores[position - 1] && member.id < chosen[position - 1].id
      {
        position -= 1
      }
      scores.insert(found, at: position)
      chosen.insert(member, at: position)
      if scores.count > count {
        scores.removeLast()
        chosen.removeLast()
      }
    }
    return chosen
  }
}

// The order of probes: every member once per round, reshuffled for each round.

/// Round-robin selection (SWIM §4.3) bounds the detection time to 2N − 1 periods, whereas random selection bounds only
/// its average. Shuffling keeps nodes from probing the same member at the same time.
public struct ProbeSchedule: Sendable {
  /// The slots that remain in this round. The last one is probed next.
  private var remaining: [Int32] = []

  public init() {}

  /// Returns the next present member, or nil if the local member is alone.
  public mutating func next(in roster: Roster, random: inout Random) -> Member? {
    if remaining.isEmpty {
      remaining = roster.slots(.present)
      remaining.shuffle(using: &random)
    }
    guard let slot = remaining.popLast() else { return nil }
    guard let member = roster.member(inSlot: Int(slot)), member.status.isPresent else {
      preconditionFailure("`remove` must delete departed members from the probe order")
    }
    return member
  }

  /// Inserts a member at a random position in the current round. Call this when a member becomes present.
  public mutating func insert(_ id: MemberID, in roster: Roster, random: inout Random) {
    guard let slot = roster.slot(of: id) else { preconditionFailure("\(id) is not in the roster") }
    remaining.append(Int32(slot))
    remaining.swapAt(remaining.count - 1, random.below(remaining.count))
  }

  /// Removes a member that died or left. Call this while the member list still has its record.
  public mutating func remove(_ id: MemberID, in roster: Roster) {
    guard let slot = roster.slot(of: id), let index = remaining.firstIndex(of: Int32(slot))
    else { return }
    remaining.remove(at: index)
  }
}
