// Runs one seeded simulation: a period of faults, after which the cluster must converge.
import Membership
import Simulator
import Wire

package final class MemberSimulation {
  /// The interval between cluster-wide checks.
  private static let checkInterval: Int64 = 250_000_000
  /// How long views must stay equal after they converge.
  private static let stabilitySpan: Int64 = 15 * Settings.second
  /// How long dead members are retained.
  private static let retention: Int64 = 72 * 3600 * Settings.second
  /// The budget for a member's idle traffic, in bytes per second.
  private static let idleBytesMax = 300

  private let seed: UInt64
  let settings: Settings
  let world: World
  let checker: InvariantChecker
  let cluster: Cluster
  let injector: FaultInjector

  /// - Parameters:
  ///   - members: The cluster size, or nil for a random one.
  ///   - bug: A deliberate bug, to check that the simulator detects it.
  package convenience init(seed: UInt64, members: Int? = nil, trace: Trace, bug: PlantedBug? = nil)
  {
    var random = Random(seed: seed)
    var settings = members.map { Settings.large($0, &random) } ?? Settings.draw(&random)
    if let bug {
      settings.isCalm = bug.isCalm ?? settings.isCalm
      settings.isSealed = bug.isSealed ?? settings.isSealed
      if bug == .neverSynced { settings.swim.mechanisms.remove(.antiEntropy) }
    }
    settings.bug = bug
    self.init(seed: seed, settings, trace: trace)
  }

  package init(seed: UInt64, _ settings: Settings, trace: Trace) {
    self.seed = seed
    self.settings = settings
    world = World(trace: trace)
    checker = InvariantChecker(world, settings)
    var random = Random(seed: seed ^ 0x6d65_6d62_6572)
    cluster = Cluster(world, checker, seed: random.next(), bug: settings.bug)
    injector = FaultInjector(cluster, settings, seed: random.next())
  }

  package func run() -> Outcome {
    world.note("seed \(seed), \(settings.isCalm ? "calm" : "stormy"), \(settings.members) members")
    injector.begin()
    advance(by: settings.span)
    injector.end()
    settle()
    return outcome()
  }

  /// Tests the expiry of records after three days. One of five members dies and one leaves. The others are paused until
  /// shortly before the expiry, which makes the run fast.
  package static func runForgetting(seed: UInt64, trace: Trace) -> Outcome {
    var settings = Settings(
      members: 5, nodesMax: 5, isCalm: true, isSealed: false, span: 0, faultEvery: 0, startSpan: 0,
      isWarm: false, watched: .max, healingMax: 600 * Settings.second)
    settings.hasFaults = false
    let simulation = MemberSimulation(seed: seed, settings, trace: trace)
    simulation.forget()
    return simulation.outcome()
  }

  private func forget() {
    injector.begin()
    advance(by: 20 * Settings.second)
    let running = cluster.running
    guard running.count == settings.members else {
      return world.violate("all members start", "\(running.count) run")
    }
    injector.end(running[4], isPowerLoss: false, among: running)
    injector.leave(running[3])
    advance(by: 20 * Settings.second)
    // The pause exceeds the 3 s limit of a calm run.
    checker.isCalm = false
    let remaining = cluster.running
    for process in remaining { cluster.freeze(process, for: Self.retention - 60 * Settings.second) }
    advance(by: Self.retention)
    let deadline = world.now + settings.healingMax
    while world.violation == nil && world.now < deadline {
      advance(by: 10 * Settings.second)
    }
    for process in remaining where process.swim.memberCount != remaining.count {
      world.violate(
        "the dead are forgotten",
        "\(checker.name(process)) has \(process.swim.memberCount) records of \(remaining.count)")
    }
    if !areEqual { world.violate("views become equal after the last fault", disagreement) }
  }

  func outcome() -> Outcome {
    checker.counts.traffic(of: cluster.processes)
    return Outcome(
      seed: seed, members: settings.members, bug: settings.bug, violation: world.violation,
      seconds: Double(world.now / 1_000_000) / 1000, traceHash: world.trace.hash,
      traceLines: world.trace.lineCount, lastLines: world.trace.lastLines, counts: checker.counts)
  }

  /// - Parameter isOver: Evaluated every 250 ms of simulated time.
  func advance(by span: Int64, until isOver: () -> Bool = { false }) {
    let end = world.now + span
    while world.now < end && world.violation == nil && !isOver() {
      let checkAt = min(end, world.now + Self.checkInterval)
      while world.violation == nil, let event = world.next(until: checkAt) {
        switch event {
        case .boot(let member): injector.boot(member)
        case .injector: injector.injectFault()
        default: cluster.handle(event)
        }
      }
      checker.checkDeadlines()
      checker.checkLeavers(of: cluster.processes)
      checker.checkViews(of: cluster.processes)
    }
  }

  // MARK: Convergence

  private func settle() {
    let began = world.now
    advance(by: settings.healingMax) { self.areEqual && self.checker.propagations.isEmpty }
    guard world.violation == nil else { return }
    guard areEqual else {
      return world.violate("views become equal after the last fault", disagreement)
    }
    checker.counts.healing.add(world.now - began)
    world.note("all equal after \((world.now - began) / 1_000_000) ms")
    advance(by: Self.stabilitySpan)
    guard world.violation == nil else { return }
    checkStability()
  }

  /// Whether all nodes have the same records, in which exactly the running processes are alive.
  private var areEqual: Bool {
    let running = cluster.running
    guard let first = running.first else { return true }
    let hash = first.swim.viewHash
    guard running.allSatisfy({ $0.swim.viewHash == hash && !$0.isFrozen }) else { return false }
    var present = 0
    for member in first.swim.members where member.status.isPresent {
      guard member.status == .alive, checker.isRunning(member) else { return false }
      present += 1
    }
    return present == running.count
  }

  private var disagreement: String {
    let running = cluster.running
    guard let first = running.first else { return "no process is running" }
    var parts: [String] = []
    for member in first.swim.members.sorted(by: { $0.id < $1.id }) {
      let held = running.map { $0.swim.member(member.id)?.claim.description ?? "nothing" }
      if Set(held).count > 1 || member.status.isPresent != checker.isRunning(member) {
        parts.append("\(member.id): " + held.prefix(8).joined(separator: ", "))
      }
    }
    return "\(running.count) run (\(running.prefix(8).map { checker.name($0) })); "
      + parts.prefix(6).joined(separator: "; ")
  }

  private func checkStability() {
    guard areEqual else {
      return world.violate("views stay equal without faults", disagreement)
    }
    let running = cluster.running
    for process in running {
      for other in running
      where other !== process && other.member == process.member {
        world.violate(
          "one process per ID survives", "\(checker.name(process)) and \(checker.name(other)) run")
      }
      guard let view = process.swim.view, view.members.count == running.count else {
        world.violate(
          "views match the running processes",
          "\(checker.name(process)) reports \(process.swim.view?.members.count ?? 0), "
            + "\(running.count) run")
        return
      }
      if view.id != running[0].swim.view?.id {
        world.violate("views become equal after the last fault", "by their ids")
      }
    }
    checkIdleCost(running)
  }

  private func checkIdleCost(_ running: [Process]) {
    let before = running.reduce(0) { $0 + $1.traffic.bytes }
    let began = world.now
    advance(by: 10 * Settings.second)
    let bytes = running.reduce(0) { $0 + $1.traffic.bytes } - before
    let seconds = Int((world.now - began) / Settings.second)
    guard seconds > 0, !running.isEmpty else { return }
    let each = bytes / seconds / running.count
    checker.counts.idleBytes = max(checker.counts.idleBytes, each)
    if each > Self.idleBytesMax {
      world.violate("idle, a member sends at most \(Self.idleBytesMax) bytes per second", "\(each)")
    }
  }
}
