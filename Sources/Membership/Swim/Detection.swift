// How long a suspected member has to refute: long for one accuser, shorter with each further one.
import Glibc
import Wire

/// Lifeguard §IV.B: the time decays from `max` to `min` as independent accusers join,
/// max − (max − min) · log(C + 1) / log(K + 1) for C of K further ones. A node whose own packets get lost accuses alone
/// and has to wait; of a crash all are soon sure.
public struct Suspicion: Sendable {
  /// SWIM's suspicion time in memberlist's terms: gossip reaches everyone several times over. And a pause of 3 s
  /// passes: a collector, a live migration.
  public static let leastMin = Duration.seconds(4)
  /// Lifeguard's beta, as in memberlist: whoever accuses alone, perhaps because it hears nobody, waits 24 s.
  public static let maxFactor = 6
  /// When two members saw UDP and TCP refused: the process is gone. Enough for it to refute if it is not.
  public static let refusedTimeout = Duration.milliseconds(500)
  /// Lifeguard's K.
  public static let furtherMax = 3

  /// When the silence began: at the accuser when the failed probe did, at others when they heard of it.
  public private(set) var startedAt: Instant
  /// How many further accusers shorten it, K.
  public let furtherExpected: Int
  public let min: Duration
  public let max: Duration
  /// Each counted once; not more than are needed: K + 1, and two that saw it refused.
  public private(set) var accusers: [MemberID] = []
  private var refusing: [MemberID] = []

  /// - Parameter accuser: None if it came without one, as part of a whole view.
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

  /// Counts an accuser. True if that was news, and worth telling others.
  @discardableResult
  public mutating func confirm(by accuser: MemberID, isRefused: Bool) -> Bool {
    var isNews = false
    if accusers.count <= furtherExpected, !accusers.contains(accuser) {
      accusers.append(accuser)
      isNews = true
    }
    if isRefused, refusing.count < 2, !refusing.contains(accuser) {
      refusing.append(accuser)
      isNews = true
    }
    return isNews
  }

  /// Seen by two members, who cannot both be cut off from it in the same way by chance.
  public var isRefusedByTwo: Bool { refusing.count >= 2 }

  public var timeout: Duration {
    let decayed = Self.timeout(
      further: Swift.max(0, accusers.count - 1), of: furtherExpected, min: min, max: max)
    return isRefusedByTwo ? Swift.min(decayed, Self.refusedTimeout) : decayed
  }

  public var deadline: Instant { startedAt + timeout }

  /// Time in which the node did not run does not count.
  public mutating func shift(by lateness: Duration) { startedAt += lateness }

  /// Lifeguard's formula, in whole milliseconds.
  static func timeout(further: Int, of expected: Int, min: Duration, max: Duration) -> Duration {
    guard expected > 0, further < expected else { return min }
    let share = log(Double(further + 1)) / log(Double(expected + 1))
    let decay = Double((max - min).milliseconds) * share
    return Swift.max(min, max - .milliseconds(Int64(decay.rounded())))
  }

  /// The shortest time for a silent member of a cluster of `members`: at least 4 s, and four gossip rounds for each
  /// doubling of the cluster.
  public static func min(members: Int, gossipInterval: Duration) -> Duration {
    Swift.max(leastMin, gossipInterval * (4 * ceilingOfLog2(members)))
  }

  /// K for a cluster of `members`: with the accuser and the accused there are not more.
  public static func furtherExpected(members: Int) -> Int {
    Swift.min(furtherMax, Swift.max(0, members - 2))
  }
}

/// ⌈log2 count⌉; 0 for 1 and less.
func ceilingOfLog2(_ count: Int) -> Int {
  count <= 1 ? 0 : Int.bitWidth - (count - 1).leadingZeroBitCount
}

// MARK: - Doubt of oneself
//
// Doubt of oneself: a node that misses much is likely to be the slow one.

/// Lifeguard's local health multiplier (Dadgar, Phillips, Currey, DSN 2018, §IV.A): a saturating count. What the node
/// waits for, it waits for `multiplier` times as long.
public struct LocalHealth: Sendable {
  /// Lifeguard's S, as in memberlist: nine times as long at most.
  public static let scoreMax = 8

  public enum Sign: Hashable, Sendable {
    /// A probe was answered in time.
    case success
    /// A probe was answered by nobody.
    case missedAck
    /// So many helpers did not even say that they had no answer.
    case missedNacks(Int)
    /// Others suspected this node.
    case refuted
    /// The node did not run for a while.
    case stalled
  }

  /// 0 is healthy.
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

// MARK: - Round trips
//
// How long an answer takes here, learnt from those that came.

/// RFC 6298 §2's estimate, in nanoseconds. One for all members: they share a network, and a single one gives a sample
/// only once a round.
public struct RoundTrip: Sendable {
  /// Schedulers of busy machines are late by tens of milliseconds.
  public static let timeoutMin = Duration.milliseconds(50)
  /// Leaves three quarters of the probe period of 1 s to the helpers; until the first sample, too.
  public static let timeoutMax = Duration.milliseconds(250)

  private var smoothed: Int64?
  private var variation: Int64 = 0

  public init() {}

  /// SRTT; nil before the first sample.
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

  /// How long to wait for an answer: SRTT + 4·RTTVAR within the limits.
  public var timeout: Duration {
    guard let smoothed else { return Self.timeoutMax }
    return min(max(.nanoseconds(smoothed + 4 * variation), Self.timeoutMin), Self.timeoutMax)
  }
}

// MARK: - Successors
//
// Who watches whom, and who looks again: chosen from the members alone, so that nobody has to be told.

/// All choose alike as far as they know the same members. Each looks at every member once and keeps the best few.
public enum Successors {
  /// How many hold a lifeline to a member: with three, two are left to see it refused when one goes down with it.
  public static let lifelines = 3

  /// The `count` present members that follow the roster's own on the ring of ids.
  public static func next(_ count: Int, among roster: Roster) -> [Member] {
    let own = roster.own.id.place
    return best(count, of: roster.slots(.present), in: roster) { $0 &- own }
  }

  /// The present member that precedes the roster's own.
  public static func previous(among roster: Roster) -> Member? {
    let own = roster.own.id.place
    return best(1, of: roster.slots(.present), in: roster) { own &- $0 }.first
  }

  /// The `count` present members, perhaps the own, that probe a suspect at once: by rendezvous hash (Thaler,
  /// Ravishankar, 1998) of member and claim, so that each suspicion has others.
  public static func confirmers(
    of suspect: Member, _ count: Int, among roster: Roster
  ) -> [Member] {
    let salt = ViewDigest.hash(place: suspect.id.place, claim: suspect.claim.with(.suspect))
    let own: [Int32] = roster.own.status.isPresent ? [Roster.ownSlot] : []
    return best(count, of: roster.slots(.present) + own, in: roster, except: suspect.id) {
      ViewDigest.mixed($0, salt)
    }
  }

  /// The `count` whose places have the least scores, the least first. Records are touched only where they may be among
  /// them: in a large cluster everyone does this at each suspicion.
  private static func best(
    _ count: Int, of slots: [Int32], in roster: Roster, except: MemberID? = nil,
    by score: (UInt64) -> UInt64
  ) -> [Member] {
    guard count > 0 else { return [] }
    var scores: [UInt64] = []
    var chosen: [Member] = []
    for slot in slots {
      let found = score(roster.place(inSlot: Int(slot)))
      if scores.count == count, found > scores[count - 1] { continue }
      guard let member = roster.member(inSlot: Int(slot)), member.id != except else { continue }
      var place = scores.count
      // Equal ones are in the order of their ids.
      while place > 0,
        found < scores[place - 1] || found == scores[place - 1] && member.id < chosen[place - 1].id
      {
        place -= 1
      }
      scores.insert(found, at: place)
      chosen.insert(member, at: place)
      if scores.count > count {
        scores.removeLast()
        chosen.removeLast()
      }
    }
    return chosen
  }
}

// MARK: - Whom to probe next
//
// Whom to probe next: everyone once a round, in an order that is new each round.

/// SWIM §4.3: round robin bounds the time until a crash is noticed, 2N − 1 periods, where drawing bounds it only on
/// average; the shuffle keeps members from probing in step.
public struct ProbeSchedule: Sendable {
  /// The slots that are still to be probed in this round, the next one last.
  private var rest: [Int32] = []

  public init() {}

  /// The next one that is present; nil if there is none but the node itself.
  public mutating func next(in roster: Roster, random: inout Random) -> Member? {
    if rest.isEmpty {
      rest = roster.slots(.present)
      rest.shuffle(using: &random)
    }
    guard let slot = rest.popLast() else { return nil }
    guard let member = roster.member(inSlot: Int(slot)), member.status.isPresent else {
      preconditionFailure("`remove` must delete departed members from the probe order")
    }
    return member
  }

  /// Puts one that came at a random place among those to be probed in this round. Call it when it comes to the
  /// roster or comes back to life.
  public mutating func insert(_ id: MemberID, in roster: Roster, random: inout Random) {
    guard let slot = roster.slot(of: id) else { preconditionFailure("\(id) is not in the roster") }
    rest.append(Int32(slot))
    rest.swapAt(rest.count - 1, random.below(rest.count))
  }

  /// Takes one out that is gone. Call it before the roster forgets it.
  public mutating func remove(_ id: MemberID, in roster: Roster) {
    guard let slot = roster.slot(of: id), let index = rest.firstIndex(of: Int32(slot))
    else { return }
    rest.remove(at: index)
  }
}
