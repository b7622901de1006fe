// Injects faults and operator actions: crashes, restarts, pauses, partitions, packet loss and key rotation.
import Membership
import NIOCore
import Wire

final class FaultInjector {
  let cluster: Cluster
  let world: World
  let checker: InvariantChecker
  let settings: Settings
  var random: Random
  /// The first members keep their addresses and serve as join addresses.
  private let seeds = 3
  var rotation: Rotation?
  private(set) var faults = 0
  /// When each process was last paused.
  private var pausedAt: [Int: Int64] = [:]
  private var isOver = false

  init(_ cluster: Cluster, _ settings: Settings, seed: UInt64) {
    self.cluster = cluster
    self.settings = settings
    world = cluster.world
    checker = cluster.checker
    random = Random(seed: seed)
    if settings.isSealed { rotation = Rotation(&random) }
  }

  // MARK: Start and end

  func begin() {
    for _ in 0..<settings.members { addNode() }
    if settings.isWarm { return beginWarm() }
    for member in checker.nodes.indices {
      let delay = settings.startSpan > 0 ? Int64(random.below(Int(settings.startSpan))) : 0
      world.add(.boot(member), after: delay)
    }
    guard settings.hasFaults else { return }
    world.add(.injector, after: settings.startSpan + Int64(random.below(Int(Settings.second))))
  }

  private func addNode() {
    let number = checker.nodes.count
    guard let id = MemberID("n\(number)") else {
      preconditionFailure("n\(number) is not a valid member ID")
    }
    _ = checker.addNode(
      Node(id: id, clock: LocalClock.draw(&random), host: cluster.addHost()))
  }

  private func beginWarm() {
    for member in checker.nodes.indices { boot(member) }
    let rumours = cluster.processes.compactMap { process in
      process.swim.member(checker.nodes[process.member].id)?.rumour(at: Instant(nanoseconds: 0))
    }
    for process in cluster.processes {
      process.swim.adopt(rumours, at: process.clock.instant(at: world.now))
      guard process.observation != nil else { continue }
      for (member, rumour) in rumours.enumerated() where member != process.member {
        process.observation?.know(rumour.claim, of: member)
      }
    }
    if settings.hasFaults { world.add(.injector, after: 2 * Settings.second) }
  }

  /// Heals all faults and injects no more.
  func end() {
    isOver = true
    world.note("the faults are over")
    cluster.conditions = NetworkConditions()
    cluster.partitions.heal()
    for process in cluster.running {
      process.lag = 0
      if process.isFrozen { world.add(.thaw(process), after: 0) }
    }
    for member in 0..<min(seeds, checker.nodes.count) where !isRunning(member) { boot(member) }
  }

  private func isRunning(_ member: Int) -> Bool {
    checker.nodes[member].process?.isRunning == true
  }

  // MARK: Starting processes

  func boot(_ member: Int) {
    let node = checker.nodes[member]
    guard !isRunning(member), cluster.hosts[node.host].process == nil else { return }
    var peers = (0..<min(seeds, checker.nodes.count)).filter { $0 != member }
      .map { cluster.hosts[checker.nodes[$0].host].endpoint }
    if settings.isWarm && world.now == 0 { peers = [] }
    for peer in node.disk?.peers ?? [] where !peers.contains(peer.endpoint) {
      peers.append(peer.endpoint)
    }
    let generation = max(
      (node.disk?.generation ?? 0) + 1, node.clock.wallMilliseconds(at: world.now))
    let profile = Profile(endpoint: cluster.hosts[node.host].endpoint, metadata: node.metadata)
    let keyring = rotation?.keyring(for: cluster.processes.count)
    // Like the real driver, persist the generation before starting.
    node.disk = Snapshot(generation: generation, peers: node.disk?.peers ?? [], keys: [])
    cluster.recentKeys = rotation?.all
    let (seed, session) = (random.next(), random.next())
    let issuedBefore = node.issued
    let process = cluster.start(member, node, watched: member < settings.watched) { now, actions in
      Swim(
        settings.swim, id: node.id, profile: profile, generation: generation, keyring: keyring,
        label: PacketRewriter.label, peers: peers, seed: seed, session: session, at: now,
        into: &actions)
    }
    checker.counts.starts += 1
    guard checker.isCalm, world.now > 0, issuedBefore.map({ process.swim.claim > $0 }) ?? true
    else { return }
    let others = cluster.running.filter { knowsOthers($0) }
    checker.expectPropagation(
      .joined, of: member, process.swim.claim, to: others, limit: 12 * Settings.second)
  }

  /// A recently started process may still be joining.
  private func knowsOthers(_ process: Process) -> Bool {
    world.now - process.startedAt > 12 * Settings.second
      && (process.swim.view?.members.count ?? 0) > 1
  }

  private func restart() {
    let candidates = checker.nodes.indices.filter { !isRunning($0) }
    guard let member = pick(candidates) else { return join() }
    let node = checker.nodes[member]
    switch random.below(6) {
    case 0:
      world.note("\(node.id) loses its state")
      node.disk = nil
    case 1:
      world.note("\(node.id) loses its state, its clock is an hour back")
      node.disk = nil
      node.clock.wallSkew -= 3_600_000
    case 2: node.clock.wallSkew += Int64(random.below(7_200_000)) - 3_600_000
    case 3 where member >= seeds:
      node.host = cluster.addHost()
      world.note("\(node.id) moves to \(cluster.hosts[node.host].endpoint)")
    default: break
    }
    boot(member)
  }

  private func join() {
    guard checker.nodes.count < settings.nodesMax else { return }
    addNode()
    boot(checker.nodes.count - 1)
  }

  // MARK: Faults

  func injectFault() {
    guard !isOver else { return }
    world.add(.injector, after: Int64(random.below(Int(settings.faultEvery))))
    faults += 1
    // Calm runs use only the faults below 100.
    switch random.below(settings.isCalm ? 100 : 160) {
    case ..<10: crash(isPowerLoss: false)
    case ..<16: crash(isPowerLoss: true)
    case ..<34: restart()
    case ..<39: leave()
    case ..<44: join()
    case ..<55: changeMetadata()
    case ..<69: pause()
    case ..<73: slowDown()
    case ..<78: sendHint()
    case ..<88: attack()
    case ..<92: changeConditions()
    case ..<100: rotate()
    case ..<112: divide()
    case ..<126: cluster.partitions.heal()
    case ..<134: cutPath()
    case ..<140: changeConditions()
    case ..<148: pause()
    case ..<152: duplicate()
    default: replay()
    }
  }

  func pick<Element>(_ elements: [Element]) -> Element? {
    elements.isEmpty ? nil : elements[random.below(elements.count)]
  }

  /// The processes that are running, not paused and not leaving.
  var awake: [Process] { cluster.running.filter { !$0.isFrozen && $0.leavingAt == nil } }

  private func crash(isPowerLoss: Bool) {
    guard cluster.running.count > max(2, settings.members / 2), let victim = pick(awake) else {
      return
    }
    end(victim, isPowerLoss: isPowerLoss)
  }

  private func end(_ victim: Process, isPowerLoss: Bool) {
    end(victim, isPowerLoss: isPowerLoss, among: checker.isCalm ? cluster.running : [])
  }

  /// Crashes a process, and expects those of `processes` that know it to detect the crash in time.
  func end(_ victim: Process, isPowerLoss: Bool, among processes: [Process]) {
    let claim = victim.swim.claim
    cluster.end(victim, isPowerLoss: isPowerLoss)
    checker.counts.crashes += 1
    let id = checker.nodes[victim.member].id
    let others = processes.filter {
      $0.isRunning && $0.swim.member(id)?.claim.generation == claim.generation
    }
    checker.expectPropagation(
      isPowerLoss ? .silenced : .killed, of: victim.member, claim.with(.dead), to: others,
      limit: settings.crashKnownMax(among: checker.nodes.count))
  }

  private func leave() {
    guard cluster.running.count > 2, let process = pick(awake), process.member >= seeds else {
      return
    }
    leave(process)
  }

  func leave(_ process: Process) {
    let node = checker.nodes[process.member]
    world.note("\(checker.name(process)) starts to leave")
    process.leavingAt = world.now
    let claim = process.swim.claim
    node.departed.insert(claim.generation)
    let others = cluster.running.filter {
      $0.swim.member(node.id)?.claim.generation == claim.generation
    }
    if checker.isCalm {
      checker.expectPropagation(
        .left, of: process.member, claim.with(.left), to: others, limit: 4 * Settings.second)
    }
    checker.counts.leaves += 1
    cluster.perform(.leave, process)
  }

  private func changeMetadata() {
    guard let process = pick(awake) else { return }
    let node = checker.nodes[process.member]
    guard
      let metadata = try? Metadata(pairs: [
        ("load", "\(random.below(100))"), ("zone", "\(faults)"),
      ])
    else { preconditionFailure("that is no metadata") }
    node.metadata = metadata
    let id = node.id
    let before = process.swim.claim
    cluster.perform(.setMetadata(metadata), process)
    guard checker.isCalm, process.swim.claim > before else { return }
    let others = cluster.running.filter {
      $0.swim.member(id)?.claim.generation == before.generation
    }
    checker.expectPropagation(
      .updated, of: process.member, process.swim.claim, to: others, limit: 4 * Settings.second)
  }

  private func pause() {
    let frozen = cluster.running.count { $0.isFrozen }
    guard frozen < max(1, cluster.running.count / 4), let process = pick(awake) else { return }
    // Back-to-back pauses would exceed the 3 s limit of a calm run.
    if checker.isCalm, let last = pausedAt[process.number], world.now - last < 8 * Settings.second {
      return
    }
    pausedAt[process.number] = world.now
    let longest = settings.isCalm ? 3_000 : random.oneIn(2) ? 5_000 : 25_000
    let span = Int64(random.oneIn(3) ? longest : 50 + random.below(longest - 50)) * 1_000_000
    world.note("\(checker.name(process)) pauses for \(span / 1_000_000) ms")
    process.isStressed = true
    cluster.freeze(process, for: span)
  }

  private func slowDown() {
    guard let process = pick(awake) else { return }
    let longest = settings.isCalm ? 5_000_000 : 200_000_000
    process.lag = process.lag > 0 ? 0 : Int64(1 + random.below(longest))
    if !settings.isCalm { process.isStressed = true }
    world.note("\(checker.name(process)) lags by \(process.lag / 1000) µs")
  }

  private func sendHint() {
    guard let process = pick(awake), let other = pick(checker.nodes) else { return }
    cluster.hint(.connectionFailed, about: other.id, process)
  }

  private func changeConditions() {
    cluster.conditions =
      settings.isCalm
      ? .drawCalm(&random) : random.oneIn(2) ? .drawCalm(&random) : .drawStorm(&random)
    world.note("network: \(cluster.conditions)")
  }

  private func divide() {
    let count = 2 + random.below(2)
    let reach: Partitions.Reach = random.oneIn(4) ? .datagrams : .everything
    world.note("divided into \(count): \(reach)")
    cluster.partitions.divide(Array(cluster.hosts.indices), into: count, reach, &random)
  }

  private func cutPath() {
    guard let from = pick(awake), let to = pick(awake), from !== to else { return }
    switch random.below(4) {
    case 0: cluster.partitions.blockInbound(from.host)
    case 1: cluster.partitions.silence(from.host)
    default: cluster.partitions.cut(from: from.host, to: to.host)
    }
    world.note("\(checker.name(from)) and \(checker.name(to)) have a partial partition")
  }

  /// Starts a second process with the ID of a running one. One of them must stop.
  private func duplicate() {
    guard let process = pick(awake), process.member >= seeds else { return }
    let node = checker.nodes[process.member]
    guard cluster.running.count(where: { $0.member == process.member }) == 1 else { return }
    world.note("\(node.id) a second time")
    node.host = cluster.addHost()
    node.disk = nil
    node.process = nil
    boot(process.member)
  }

  private func replay() {
    guard let old = pick(cluster.captured) else { return }
    world.add(.datagram(old.bytes, from: old.from, to: old.to), after: 0)
  }

  private func rotate() {
    guard rotation != nil, let process = pick(awake) else { return }
    let running = Set(cluster.running.map(\.number))
    guard let keyring = rotation?.advance(process.number, among: running, &random) else { return }
    world.note("\(checker.name(process)) rotates: \(keyring.ids)")
    cluster.perform(.setKeyring(keyring), process)
  }

  private func attack() {
    guard let process = pick(awake) else { return }
    for _ in 0..<8 { cluster.attack(process, &random) }
  }
}
