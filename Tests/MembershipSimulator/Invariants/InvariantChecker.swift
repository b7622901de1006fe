// Checks the cluster-wide invariants during a simulation.
import Membership
import Wire

/// The ground truth about one member ID across restarts.
final class Node {
  let id: MemberID
  /// The greatest claim that any process with this ID has made about itself.
  var issued: Claim?
  /// The persisted snapshot.
  var disk: Snapshot?
  /// The latest process with this ID.
  var process: Process?
  /// The generations that ended with a graceful leave.
  var departed: Set<UInt64> = []
  var clock: LocalClock
  var metadata: Metadata
  var host: Int

  init(id: MemberID, clock: LocalClock, host: Int) {
    self.id = id
    self.clock = clock
    self.host = host
    metadata = Metadata()
  }
}

final class InvariantChecker {
  /// A timer that is later than this counts as a stall, as in `Swim`.
  static let stall: Int64 = 100_000_000
  static let datagramBytesMax = 1200
  static let frameBytesMax = 65_536
  /// The retention period of 72 hours, less a margin for clock drift.
  private static let retention = 71 * 3600 * Settings.second
  /// One second, plus a margin for the check interval.
  static let leaveMax: Int64 = 1_500_000_000

  let world: World
  let settings: Settings
  private(set) var nodes: [Node] = []
  private var indexByID: [MemberID: Int] = [:]
  /// All processes, including those that have ended.
  var allProcesses: [Process] = []
  private(set) var propagations: [Propagation] = []
  var counts = Counts()
  /// Whether no packets are lost and no pause exceeds 3 s. In such runs, no running member may be declared dead.
  var isCalm: Bool

  init(_ world: World, _ settings: Settings) {
    self.world = world
    self.settings = settings
    isCalm = settings.isCalm
  }

  // MARK: Nodes

  func addNode(_ node: Node) -> Int {
    indexByID[node.id] = nodes.count
    nodes.append(node)
    return nodes.count - 1
  }

  func nodeIndex(of id: MemberID) -> Int? { indexByID[id] }

  /// Returns another running process with the same ID.
  func twin(of process: Process) -> Process? {
    allProcesses.last { $0 !== process && $0.isRunning && $0.member == process.member }
  }

  // MARK: Checks after each step

  /// - Parameter events: The events that the step emitted.
  func check(_ process: Process, _ events: [Event]) {
    checkOwn(process)
    for event in events { check(event, by: process) }
    guard world.violation == nil else { return }
    if process.swim.queuedRumours > settings.updatesMax {
      world.violate("queues are bounded", "\(name(process)) queues \(process.swim.queuedRumours)")
    }
    if process.swim.openStreams > settings.streamsMax {
      world.violate("streams are bounded", "\(name(process)) has \(process.swim.openStreams)")
    }
    let hash = process.swim.viewHash
    if let known = process.observation?.hash, known == hash,
      process.bugInjector?.hidesClaims != true
    {
      // The digest is unchanged, so the claims are too.
    } else if process.observation != nil {
      checkRecords(process, hash)
    }
    if !propagations.isEmpty { observe(process) }
  }

  func name(_ process: Process) -> String { "\(nodes[process.member].id)#\(process.number)" }

  private func checkOwn(_ process: Process) {
    let node = nodes[process.member]
    let claim = process.swim.claim
    process.observation?.note(ownGeneration: claim.generation, at: world.now)
    if let issued = node.issued, claim <= issued {
      return
    }
    node.issued = claim
  }

  private func checkRecords(_ process: Process, _ hash: UInt64) {
    process.observation?.recordChecked(hash)
    for member in process.swim.members {
      guard let nodeIndex = indexByID[member.id] else {
        world.violate(
          "only real members are known", "\(name(process)) holds \(member.id) \(member.claim)")
        return
      }
      let claim = process.bugInjector?.claim(of: member.id) ?? member.claim
      if let before = process.observation?.take(claim, of: nodeIndex) {
        world.violate(
          "claims only grow",
          "\(name(process)) held \(before) of \(member.id), now \(claim)")
      }
      guard let issued = nodes[nodeIndex].issued else {
        world.violate(
          "only real members are known", "\(name(process)) holds \(member.id), never started")
        return
      }
      let isIssued =
        member.claim.generation < issued.generation
        || member.claim.generation == issued.generation
          && member.claim.incarnation <= issued.incarnation
      if !isIssued {
        world.violate(
          "only its owner raises an incarnation",
          "\(name(process)) holds \(member.claim) of \(member.id), which issued \(issued)")
      }
    }
    checkRetention(process)
  }

  /// Checks that no record was removed before its retention period ended.
  private func checkRetention(_ process: Process) {
    guard let claims = process.observation?.claims else { return }
    guard claims.count(where: { $0 != nil }) > process.swim.memberCount else { return }
    for (nodeIndex, claim) in claims.enumerated() {
      guard let claim, process.swim.member(nodes[nodeIndex].id) == nil else { continue }
      if claim.status.isPresent || world.now < Self.retention {
        world.violate(
          "the dead are kept", "\(name(process)) forgot \(claim) of \(nodes[nodeIndex].id)")
      }
      process.observation?.forget(nodeIndex)
    }
  }

  // MARK: Events

  private func check(_ event: Event, by process: Process) {
    switch event {
    case .joined(let member), .refuted(let member), .left(let member), .updated(let member):
      follow(event, member, process)
    case .died(let member):
      follow(event, member, process)
      checkDeath(of: member, by: process)
    case .suspected(let member, let accuser):
      follow(event, member, process)
      counts.suspicions += 1
      if !process.isStressed, let accused = nodeIndex(of: member.id).flatMap({ nodes[$0].process }),
        accused.isRunning, !accused.isStressed
      {
        counts.suspicionsAmongHealthy += 1
      }
      let sinceThaw = world.now - process.thawedAt
      if accuser == nodes[process.member].id, settings.hasFaults, process.thawedAt >= 0,
        sinceThaw < 1_000_000_000,
        // The update could come from another process with the same ID, so check this process's counter.
        process.swim.counters.accusations > process.accusationsBefore
      {
        world.violate(
          "no accusation within a period after a stall",
          "\(name(process)) accuses \(member.id), \(sinceThaw / 1_000_000) ms after its stall")
      }
    case .view(let view):
      counts.views += 1
      world.note(
        "\(name(process)) view \(String(view.id, radix: 16)) of \(view.members.count)")
      if let reason = process.observation?.publish(view, at: world.now) {
        world.violate("views are stable", "\(name(process)) published \(view.id): \(reason)")
      }
    case .superseded:
      counts.superseded += 1
      world.note("\(name(process)) superseded")
    }
  }

  private func follow(_ event: Event, _ member: Member, _ process: Process) {
    if process.observation != nil {
      world.note("\(name(process)) \(Self.verb(event)) \(member.id) \(member.claim)")
    }
    guard let nodeIndex = indexByID[member.id] else {
      return world.violate("only real members are known", "\(name(process)) reports \(member.id)")
    }
    if let reason = process.observation?.follow(
      event, of: nodeIndex, member, at: world.now)
    {
      world.violate(
        "events are in order",
        "\(name(process)) \(Self.verb(event)) \(member.id) \(member.claim): \(reason)")
    }
  }

  static func verb(_ event: Event) -> String {
    switch event {
    case .joined: "joined"
    case .suspected(_, let accuser): "suspected by \(accuser?.text ?? "hearsay")"
    case .refuted: "refuted"
    case .died: "died"
    case .left: "left"
    case .updated: "updated"
    case .view: "view"
    case .superseded: "superseded"
    }
  }

  private func checkDeath(of member: Member, by process: Process) {
    guard let nodeIndex = indexByID[member.id] else { return }
    let node = nodes[nodeIndex]
    // A process that lost its state and has a slow clock starts below its earlier generation. The earlier generation's
    // death can arrive first, and the process then moves above it.
    if let held = process.swim.member(member.id)?.claim,
      held.generation > member.claim.generation
    {
      return
    }
    if node.departed.contains(member.claim.generation) {
      counts.leavesSeenAsDeaths += 1
      if isCalm {
        world.violate(
          "a leave is not seen as a death", "\(name(process)) holds \(member.id) for dead")
      }
    }
    guard let accused = node.process, accused.isRunning,
      accused.swim.claim.generation == member.claim.generation, accused.leavingAt == nil
    else { return counts.deaths += 1 }
    counts.falseDeaths += 1
    if !accused.isStressed { counts.falseDeathsOfHealthy += 1 }
    if !accused.isStressed && !process.isStressed { counts.falseDeathsAmongHealthy += 1 }
    if isCalm {
      world.violate(
        "without loss, pauses of 3 s cause no death",
        "\(name(process)) holds \(name(accused)) for dead, which runs")
    }
  }

  // MARK: Propagation deadlines

  /// Expects all of `processes` to learn of a change within `limit`.
  func expectPropagation(
    _ kind: Propagation.Kind, of member: Int, _ claim: Claim, to processes: [Process], limit: Int64
  ) {
    let id = nodes[member].id
    propagations.removeAll {
      $0.member == member && $0.kind != kind || $0.isKnown(claim) && $0.member == member
    }
    let waiting = processes.filter { $0.isRunning && !$0.isFrozen && $0.member != member }
    guard !waiting.isEmpty else { return }
    propagations.append(
      Propagation(
        kind: kind, member: member, id: id, claim: claim, since: world.now,
        deadline: world.now + limit, waiting: Set(waiting.map(\.number))))
  }

  private func observe(_ process: Process) {
    for index in propagations.indices.reversed()
    where propagations[index].waiting.contains(process.number) {
      guard propagations[index].isKnown(process.swim.member(propagations[index].id)?.claim) else {
        continue
      }
      if propagations[index].firstKnown == nil {
        propagations[index].firstKnown = world.now
        counts.firsts[propagations[index].kind.rawValue].add(world.now - propagations[index].since)
      }
      forget(process.number, index)
    }
  }

  private func forget(_ number: Int, _ index: Int) {
    propagations[index].waiting.remove(number)
    guard propagations[index].waiting.isEmpty else { return }
    let item = propagations.remove(at: index)
    guard item.firstKnown != nil else { return }
    counts.spans[item.kind.rawValue].add(world.now - item.since)
    world.note("all know: \(item.kind) \(item.id), \((world.now - item.since) / 1_000_000) ms")
  }

  /// Exempts a process that ended or was paused from the pending deadlines.
  func exempt(_ process: Process) {
    for index in propagations.indices.reversed() { forget(process.number, index) }
  }

  /// Cancels all pending deadlines.
  func clearPropagations() { propagations.removeAll() }

  func checkDeadlines() {
    for item in propagations where isCalm && world.now > item.deadline {
      world.violate(
        "changes propagate in time",
        "\(item.waiting.count) do not know after \((world.now - item.since) / 1_000_000) ms: "
          + "\(item.kind) \(item.id) \(item.claim); one is process \(item.waiting.min() ?? -1)")
    }
  }

  // MARK: Late views

  func checkViews(of processes: [Process]) {
    for process in processes where process.isRunning && !process.isFrozen {
      // A process with this much lag detects stalls repeatedly, which postpones its views.
      guard process.observation != nil, process.lag < Self.stall / 4 else { continue }
      if process.observation?.compare(presentView(of: process), at: world.now) == true {
        world.violate(
          "views are published within the hold time",
          "\(name(process)) has published none for 11 s, after "
            + "\(process.swim.counters.stalls) stalls")
      }
    }
  }

  /// Returns the view that the process would publish without debouncing.
  private func presentView(of process: Process) -> View {
    View(
      members: process.swim.members.filter(\.status.isPresent)
        .map { (id: $0.id, generation: $0.claim.generation) })
  }
}

extension InvariantChecker {
  /// Whether the latest process with the record's ID is running in the record's generation.
  func isRunning(_ member: Member) -> Bool {
    guard let nodeIndex = nodeIndex(of: member.id), let process = nodes[nodeIndex].process else {
      return false
    }
    return process.isRunning && process.swim.claim.generation == member.claim.generation
  }

  /// Checks the reason for which a state machine stopped itself.
  func stopped(_ process: Process, _ reason: StopReason) {
    world.note("\(name(process)) stops: \(reason)")
    let isLeaving = process.leavingAt != nil
    if reason == .left && !isLeaving {
      world.violate("a member leaves only on command", name(process))
    }
    if reason == .superseded && isCalm {
      world.violate("only a duplicate supersedes a member", name(process))
    }
  }

  /// Records that a process ended. A running duplicate then represents its ID.
  func ended(_ process: Process) {
    exempt(process)
    let node = nodes[process.member]
    if node.process === process, let other = twin(of: process) { node.process = other }
  }

  func checkLeavers(of processes: [Process]) {
    for process in processes where process.isRunning && !process.isFrozen {
      guard let since = process.leavingAt, isCalm else { continue }
      if world.now - since > Self.leaveMax {
        world.violate("a leave is over within a second", name(process))
      }
    }
  }
}
