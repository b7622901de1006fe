// Injects random, overlapping node, network and store faults into a simulated cluster.
import Engine
import Wire

final class ClusterFaultInjector {
  private let cluster: SimCluster
  private var random: Random
  private var isOver = false
  /// Counts of injected faults, for the report.
  private(set) var crashes = 0
  private(set) var drains = 0
  private(set) var pauses = 0
  private(set) var cuts = 0

  init(_ cluster: SimCluster, seed: UInt64) {
    self.cluster = cluster
    random = Random(seed: seed)
  }

  private func note(_ text: @autoclosure () -> String) { cluster.world.note(text()) }

  private func after(_ range: Range<Int>, _ body: @escaping () -> Void) {
    let milliseconds = range.lowerBound + random.below(range.count)
    cluster.later(.milliseconds(milliseconds), body)
  }

  func begin() {
    guard let longest = cluster.settings.faultInterval else { return }
    after(1..<Int(longest.milliseconds)) { [self] in
      guard !isOver else { return }
      injectFault()
      cluster.tier?.changeFaults()
      begin()
    }
  }

  /// Stops injecting faults, restarts and resumes all nodes, and heals all partitions.
  func end() {
    isOver = true
    note("troubles end")
    cluster.network.faultRates = .fair
    cluster.network.cut([])
    cluster.tier?.stopFaults()
    cluster.change(SimLogFaults())
    for node in cluster.nodes {
      node.isConsideredDead = false
      if node.process == nil, !node.hasFault { cluster.start(node) }
      if let process = node.process, process.isPaused { process.stand(still: false) }
    }
    cluster.publishViews()
  }

  /// Whether every node is serving and has no fault in progress.
  var isCalm: Bool { cluster.nodes.allSatisfy { $0.process?.isServing ?? false && !$0.hasFault } }

  private func injectFault() {
    let node = cluster.nodes[random.below(cluster.nodes.count)]
    switch random.below(13) {
    case 0, 1: crash(node)
    case 2: drain(node)
    case 3, 4: hold(up: node)
    case 5: isolate(node)
    case 6: cutOneWay(from: node)
    case 7, 8: sendWrongView(node)
    case 9: roughNetwork()
    case 10: roughStore()
    case 11: cutOffStore(from: node)
    default: if random.oneIn(4) { cluster.nodes.forEach(crash) }
    }
  }

  /// Reserves a node for a fault. Returns nil if it is not serving or already has a fault in progress.
  private func take(_ node: SimNode) -> NodeProcess? {
    guard !node.hasFault, let process = node.process, process.isServing else { return nil }
    node.hasFault = true
    return process
  }

  private func restart(_ node: SimNode) {
    node.hasFault = false
    if node.process == nil { cluster.start(node) }
  }

  // MARK: Nodes

  private func crash(_ node: SimNode) {
    guard take(node) != nil else { return }
    crashes += 1
    cluster.end(node)
    after(1..<200) { [self] in restart(node) }
  }

  /// Simulates a rolling upgrade: the node hands off its shards, stops and restarts.
  private func drain(_ node: SimNode) {
    guard cluster.running.filter({ !$0.isDraining }).count > 2, let process = take(node) else {
      return
    }
    drains += 1
    note("\(process.name) drains")
    node.isDraining = true
    cluster.publishViews()
    after(150..<250) { [self] in
      process.whenReleased { process.hasReleased = true }
      waitFor(process, for: .milliseconds(1500), until: { process.hasReleased }) { [self] in
        note("\(process.name) stops\(process.hasReleased ? "" : " with shards that it has")")
        process.stop()
        waitFor(process, for: .milliseconds(1500), until: { process.isStopped }) { [self] in
          cluster.end(node)
          after(1..<100) { [self] in restart(node) }
        }
      }
    }
  }

  private func waitFor(
    _ process: NodeProcess, for maxWait: Duration, until isDone: @escaping () -> Bool,
    then: @escaping () -> Void
  ) {
    if isDone() || maxWait <= .zero { return then() }
    cluster.later(.milliseconds(5)) { [self] in
      waitFor(process, for: maxWait - .milliseconds(5), until: isDone, then: then)
    }
  }

  /// Pauses the node's process and resumes it later. The other nodes may declare it dead in between.
  private func hold(up node: SimNode) {
    guard let process = take(node) else { return }
    pauses += 1
    note("\(process.name) pauses")
    process.stand(still: true)
    cluster.network.fellSilent(process)
    after(80..<130) { [self] in
      guard process.isPaused else { return }
      node.isConsideredDead = true
      cluster.publishViews()
    }
    after(5..<700) { [self] in
      note("\(process.name) resumes")
      process.stand(still: false)
      node.isConsideredDead = false
      node.hasFault = false
      // The other nodes soon see that it is alive, while it learns only late that it was declared dead.
      cluster.publishViews()
    }
  }

  /// Temporarily gives the node a wrong member list.
  private func sendWrongView(_ node: SimNode) {
    guard let process = node.process, process.isServing else { return }
    let some = cluster.nodes.filter { $0 === node || random.oneIn(2) }
    note("\(process.name) is misled")
    cluster.tell(node, ClusterView(nodes: some.map { ClusterNode(id: $0.id) }))
    after(5..<250) { [self] in cluster.publishViews() }
  }

  // MARK: Network and store

  private func cut(_ links: Set<SimNetwork.Link>, _ what: String) {
    cuts += 1
    note("cut: \(what)")
    cluster.network.cut(cluster.network.cuts.union(links))
    after(80..<130) { [self] in cluster.publishViews() }
    after(5..<500) { [self] in
      note("healed: \(what)")
      cluster.network.cut(cluster.network.cuts.subtracting(links))
      cluster.publishViews()
    }
  }

  private func isolate(_ node: SimNode) {
    var links: Set<SimNetwork.Link> = []
    for other in cluster.nodes where other !== node {
      links.insert(SimNetwork.Link(from: node.name, to: other.name))
      links.insert(SimNetwork.Link(from: other.name, to: node.name))
    }
    cut(links, "\(node.name) from all others")
  }

  private func cutOneWay(from node: SimNode) {
    let others = cluster.nodes.filter { $0 !== node }
    let other = others[random.below(others.count)]
    cut([SimNetwork.Link(from: node.name, to: other.name)], "\(node.name) to \(other.name)")
  }

  private func roughNetwork() {
    note("the network is rough")
    cluster.network.faultRates = .rough
    after(20..<300) { [self] in cluster.network.faultRates = .fair }
  }

  private func roughStore() {
    note("the store is rough")
    cluster.change(.rough)
    after(20..<300) { [self] in cluster.change(SimLogFaults()) }
  }

  private func cutOffStore(from node: SimNode) {
    guard let process = node.process else { return }
    note("\(process.name) does not reach the store")
    var faults = SimLogFaults()
    faults.isCutOff = true
    process.change(faults)
    after(20..<600) { [self] in process.change(cluster.storeFaults) }
  }
}
