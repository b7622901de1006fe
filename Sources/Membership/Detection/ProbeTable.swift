// The state of the probes in progress.

struct Probe: Sendable {
  /// The low bits of the sequence number identify the attempt, so a retried ping still yields a valid round-trip sample
  /// (compare Karn's rule, RFC 6298 §3).
  static let attemptBits: UInt32 = 3
  static let attemptsMax = 6
  /// The attempt number of all pings other than direct UDP probes.
  static let helpersAttempt: UInt32 = 7

  let target: MemberID
  let endpoint: Endpoint
  let claim: Claim
  let startedAt: Instant
  let deadline: Instant
  /// Whether evidence triggered the probe, in which case it uses UDP and TCP from the start.
  var isUrgent: Bool
  /// The number of UDP pings sent. `attemptAt` is the time of the last one.
  var attempts = 0
  var attemptAt: Instant
  var nextAttemptAt: Instant
  var helpers: [MemberID] = []
  var hasRequestedIndirectPings = false
  /// The indirect probers that reported no response from the target.
  var nacks: [MemberID] = []
  var stream: StreamID?
  var isRefusedByDatagram = false
  var isRefusedByStream = false
  /// Whether a TCP ping was disconnected before its ack, which suggests that the process is exiting or starting.
  var hasBrokenStream = false

  var isRefused: Bool { isRefusedByDatagram && isRefusedByStream }
  var dueAt: Instant { min(nextAttemptAt, deadline) }
}

/// Limits hints to one per member and period. A live member with a broken gateway would cause one for every request.
struct HintLimiter: Sendable {
  private var recent: [(member: MemberID, at: Instant)] = []

  /// Returns whether the hint should start a probe.
  mutating func admit(_ member: MemberID, at now: Instant, period: Duration) -> Bool {
    recent.removeAll { now - $0.at >= period }
    guard recent.count < ProbeTable.countMax, !recent.contains(where: { $0.member == member })
    else { return false }
    recent.append((member, now))
    return true
  }
}

/// Holds at most one probe per member.
struct ProbeTable: Sendable {
  static let countMax = 64

  private var probes: [UInt32: Probe] = [:]
  /// The probe numbers in start order.
  private(set) var numbers: [UInt32] = []
  private var numberOf: [MemberID: UInt32] = [:]

  var count: Int { numbers.count }
  var isFull: Bool { numbers.count >= Self.countMax }

  subscript(number: UInt32) -> Probe? { probes[number] }
  func number(for target: MemberID) -> UInt32? { numberOf[target] }

  mutating func insert(_ probe: Probe, as number: UInt32) {
    probes[number] = probe
    numbers.append(number)
    numberOf[probe.target] = number
  }

  mutating func update(_ number: UInt32, _ change: (inout Probe) -> Void) {
    guard probes[number] != nil else { return }
    change(&probes[number]!)
  }

  mutating func remove(_ number: UInt32) -> Probe? {
    guard let probe = probes.removeValue(forKey: number) else { return nil }
    numbers.removeAll { $0 == number }
    numberOf[probe.target] = nil
    return probe
  }

  func numbers(at endpoint: Endpoint) -> [UInt32] {
    numbers.filter { probes[$0]!.endpoint == endpoint }
  }
}

/// Numbers the probes. In a sequence number, the highest bit marks relayed pings and the lowest bits hold the attempt.
struct ProbeNumbers: Sendable {
  private static let mask: UInt32 = 0x7fff_ffff >> Probe.attemptBits
  private var last: UInt32

  init(after number: UInt32) { last = number & Self.mask }

  mutating func next() -> UInt32 {
    last = (last + 1) & Self.mask
    return last
  }

  /// Returns the sequence number for a ping that belongs to no probe.
  mutating func nextSequence() -> UInt32 { Self.sequence(next()) }

  static func sequence(_ number: UInt32, attempt: UInt32 = Probe.helpersAttempt) -> UInt32 {
    number << Probe.attemptBits | attempt
  }
}
