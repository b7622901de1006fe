// The Lifeguard experiment: pauses some members repeatedly and counts false positives among the healthy ones.
import Membership
import Simulator
import Wire

/// A combination of enabled mechanisms, which is one row of the result table.
package enum Arm: String, CaseIterable, Sendable {
  case all
  case none
  /// Only the mechanisms that the paper describes.
  case lifeguard
  case withoutLocalHealth
  case withoutDecay
  case withoutBuddy
  case withoutNacks
  case withoutStallShift
  case withoutTCPPing
  case withoutLifelines
  case withoutEvidence
  case withoutWatch
  case noneTimersFirst
  case lifeguardTimersFirst
  case allTimersFirst

  var mechanisms: Mechanisms {
    switch self {
    case .all, .allTimersFirst: .all
    case .none, .noneTimersFirst: [.antiEntropy]
    case .lifeguard, .lifeguardTimersFirst:
      [.antiEntropy, .localHealth, .decayingSuspicion, .buddy, .nacks, .tcpPing]
    case .withoutLocalHealth: .all.subtracting(.localHealth)
    case .withoutDecay: .all.subtracting(.decayingSuspicion)
    case .withoutBuddy: .all.subtracting(.buddy)
    case .withoutNacks: .all.subtracting(.nacks)
    case .withoutStallShift: .all.subtracting(.stallShift)
    case .withoutTCPPing: .all.subtracting(.tcpPing)
    case .withoutLifelines: .all.subtracting(.lifelines)
    case .withoutEvidence: .all.subtracting(.evidence)
    case .withoutWatch: .all.subtracting(.watch)
    }
  }

  var readsFirst: Bool {
    switch self {
    case .noneTimersFirst, .lifeguardTimersFirst, .allTimersFirst: false
    default: true
    }
  }

  var label: String {
    switch self {
    case .all: "everything"
    case .none: "plain SWIM"
    case .lifeguard: "SWIM with Lifeguard's three and the TCP ping"
    case .withoutLocalHealth: "everything but local health"
    case .withoutDecay: "everything but decaying suspicion"
    case .withoutBuddy: "everything but the buddy system"
    case .withoutNacks: "everything but nacks"
    case .withoutStallShift: "everything but the shift after a stall"
    case .withoutTCPPing: "everything but the TCP ping"
    case .withoutLifelines: "everything but lifelines"
    case .withoutEvidence: "everything but evidence"
    case .withoutWatch: "everything but the watch of neighbours"
    case .noneTimersFirst: "plain SWIM, timers before sockets"
    case .lifeguardTimersFirst: "with Lifeguard's three, timers before sockets"
    case .allTimersFirst: "everything, timers before sockets"
    }
  }
}

/// The number of members that are paused repeatedly, and the length of each pause.
struct Stress: Hashable, Sendable {
  var members: Int
  var milliseconds: Int
}

/// The measurements of one or more runs.
struct Measurement: Sendable {
  /// Suspicions and deaths of healthy members that healthy members reported.
  var suspicions = 0
  var falseAmongHealthy = 0
  /// False deaths that any member reported: of healthy members, and of all running members.
  var falseOfHealthy = 0
  var falseOfAnyone = 0
  /// The time until the first and the last healthy member detected a power loss or a killed process.
  var silencedFirst = Latencies()
  var silencedAll = Latencies()
  var killedFirst = Latencies()
  var killedAll = Latencies()
  var bytes = 0
  var memberSeconds = 0

  static func += (sum: inout Measurement, other: Measurement) {
    sum.suspicions += other.suspicions
    sum.falseAmongHealthy += other.falseAmongHealthy
    sum.falseOfHealthy += other.falseOfHealthy
    sum.falseOfAnyone += other.falseOfAnyone
    sum.silencedFirst += other.silencedFirst
    sum.silencedAll += other.silencedAll
    sum.killedFirst += other.killedFirst
    sum.killedAll += other.killedAll
    sum.bytes += other.bytes
    sum.memberSeconds += other.memberSeconds
  }
}

/// The paper's matrix (Dadgar, Phillips, Currey, DSN 2018, §V): stressed members × pause length.
package struct Lifeguard {
  package var members = 64
  /// The simulated duration of each run.
  package var seconds = 90
  package var seeds = 1
  var stressed = [1, 4, 16]
  var lengths = [250, 1000, 4000, 16_000]
  /// A stressed member runs for 1, 2, 4… 1,024 ms between pauses. With the shortest times, it is paused again before
  /// its pings are acknowledged.
  private let awakeDoublings = 11

  package init() {}

  /// - Parameter progress: Called with a summary line after each arm.
  package func run(_ progress: (String) -> Void) -> LifeguardResult {
    var result = LifeguardResult(self)
    for arm in Arm.allCases {
      for members in stressed {
        for length in lengths {
          let stress = Stress(members: members, milliseconds: length)
          for seed in 1...seeds { result.add(run(arm, stress, seed: UInt64(seed)), arm, stress) }
        }
      }
      progress(result.line(arm))
    }
    return result
  }

  private func run(_ arm: Arm, _ stress: Stress, seed: UInt64) -> Measurement {
    var settings = Settings(
      members: members, nodesMax: members, isCalm: false, isSealed: false, span: 0, faultEvery: 0,
      startSpan: 0, isWarm: true, watched: 0, healingMax: 0)
    settings.hasFaults = false
    settings.readsFirst = arm.readsFirst
    settings.swim.mechanisms = arm.mechanisms
    let simulation = MemberSimulation(seed: seed, settings, trace: Trace())
    simulation.injector.begin()
    let cluster = simulation.cluster
    var random = Random(seed: seed ^ 0x7374_7265_7373)
    simulation.advance(by: 10 * Settings.second)
    var processes = cluster.running
    processes.shuffle(using: &random)
    for process in processes.prefix(stress.members) {
      process.isStressed = true
      schedulePauses(process, stress, in: simulation, &random)
    }
    let healthy = Array(processes.dropFirst(stress.members))
    let span = Int64(seconds) * Settings.second
    // One machine loses power after a third of the run, and another's process is killed after two thirds.
    for (victim, isSilent) in zip(healthy.prefix(2), [true, false]) {
      simulation.advance(by: span / 3)
      simulation.injector.end(victim, isPowerLoss: isSilent, among: healthy)
    }
    simulation.advance(by: span - 2 * (span / 3))
    return measurement(of: simulation.outcome().counts)
  }

  /// Schedules all pauses of a process.
  private func schedulePauses(
    _ process: Process, _ stress: Stress, in simulation: MemberSimulation, _ random: inout Random
  ) {
    let length = Int64(stress.milliseconds) * 1_000_000
    let end = Int64(seconds) * Settings.second
    var at = Int64(random.below(stress.milliseconds)) * 1_000_000
    while at < end {
      simulation.world.add(.freeze(process, length), after: at)
      at += length + Int64(1 << random.below(awakeDoublings)) * 1_000_000
    }
  }

  private func measurement(of counts: Counts) -> Measurement {
    var measurement = Measurement()
    measurement.suspicions = counts.suspicionsAmongHealthy
    measurement.falseAmongHealthy = counts.falseDeathsAmongHealthy
    measurement.falseOfHealthy = counts.falseDeathsOfHealthy
    measurement.falseOfAnyone = counts.falseDeaths
    measurement.silencedFirst = counts.firsts[Propagation.Kind.silenced.rawValue]
    measurement.silencedAll = counts.spans[Propagation.Kind.silenced.rawValue]
    measurement.killedFirst = counts.firsts[Propagation.Kind.killed.rawValue]
    measurement.killedAll = counts.spans[Propagation.Kind.killed.rawValue]
    measurement.bytes = counts.bytes
    measurement.memberSeconds = members * (seconds + 10)
    return measurement
  }
}
