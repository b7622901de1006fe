// The nodes, network and stores of a simulated cluster, and the member list that each node sees.
import Engine
import NIOCore
import Wire

final class SimCluster {
  let world: World
  let time: SimTime
  let settings: ClusterSettings
  let network: SimNetwork
  let servers: Confined<SimLogServers>
  let witness: EpochChecker
  private(set) var nodes: [SimNode]
  /// The faults on every node's connection to the store.
  private(set) var storeFaults = SimLogFaults()
  private var random: Random
  private let director: SimExecutor
  private var due: [() -> Void] = []

  /// Nil in runs without continuous queries.
  let queryWorkload: QueryWorkload?
  /// Nil in runs without a bucket.
  let tier: SimTier?

  init(_ world: World, _ settings: ClusterSettings, seed: UInt64) {
    self.world = world
    self.settings = settings
    time = SimTime(world)
    queryWorkload =
      settings.hasQueries
      ? QueryWorkload(world, seed: seed, commitsEarly: settings.bug == .stepCommittedEarly) : nil
    random = Random(seed: seed)
    network = SimNetwork(world, seed: random.next())
    witness = EpochChecker(world)
    let worker = SimExecutor(world.makeThread("servers", mayBlock: false))
    servers = Confined(SimLogServers(seed: random.next()), to: worker)
    nodes = (1...settings.nodes).map { SimNode("n\($0)") }
    director = SimExecutor(world.makeThread("director", mayBlock: false))
    tier =
      settings.isTiered
      ? SimTier(world, FaultInjector(seed: seed), seed: seed, cluster: settings) : nil
  }

  func drawRandom() -> Random { Random(seed: random.next()) }

  // MARK: Actions between steps

  /// Calls `body` after `delay`, between two steps. A node can only be killed between steps.
  func later(_ delay: Duration, _ body: @escaping () -> Void) {
    let held = Held((cluster: self, body: body))
    director.schedule(after: delay) { held.value.cluster.due.append(held.value.body) }
  }

  func doWhatIsDue() {
    while !due.isEmpty { due.removeFirst()() }
  }

  // MARK: Nodes

  var running: [SimNode] { nodes.filter { $0.process?.isServing ?? false } }

  /// Starts a node, and retries until it is serving.
  func start(_ node: SimNode) {
    world.note("\(node.name) starts")
    node.start(self)
    awaitStart(node)
  }

  private func awaitStart(_ node: SimNode) {
    later(.milliseconds(2)) { [self] in
      guard let process = node.process else { return }
      if let reason = process.startError {
        world.note("\(process.name) cannot start: \(reason)")
        end(node)
        return start(node)
      }
      guard process.isServing else { return awaitStart(node) }
      world.note("\(process.name) is there, epoch \(process.engine.epoch)")
      publishViews()
    }
  }

  /// Kills the process of `node`.
  func end(_ node: SimNode) {
    guard let process = node.process else { return }
    world.note("\(process.name) ends")
    node.end()
    network.broke(process)
    publishViews()
  }

  func change(_ faults: SimLogFaults) {
    storeFaults = faults
    for node in nodes { node.process?.change(faults) }
  }

  /// The number of shard moves for load balancing, counted once for each node that was notified.
  private(set) var moves = 0

  func moved(_ shard: MovedShard, seenBy name: String) {
    moves += 1
    world.note("\(name) learns that \(shard.stream)/\(shard.index) goes to \(shard.node)")
  }

  // MARK: Views

  /// Sends each node its current member list, after a random delay.
  func publishViews() {
    for node in nodes {
      later(.microseconds(random.below(random.oneIn(4) ? 150_000 : 20_000))) { [self] in
        tell(node, view(of: node))
      }
    }
  }

  func tell(_ node: SimNode, _ view: ClusterView) {
    guard let process = node.process, process.isServing else { return }
    if process.view == view { return }
    let names = view.nodes.map { $0.id.text + ($0.isDraining ? " (drains)" : "") }
    world.note("\(process.name) sees \(names.joined(separator: ", "))")
    process.take(view)
  }

  private func view(of node: SimNode) -> ClusterView {
    ClusterView(
      nodes: nodes.filter { other in
        other === node
          || other.process?.isServing ?? false && !other.isConsideredDead && sees(node, other)
      }.map { ClusterNode(id: $0.id, isDraining: $0.isDraining) })
  }

  /// Nodes probe indirectly through each other, so only a fully isolated node is invisible or sees no others.
  private func sees(_ node: SimNode, _ other: SimNode) -> Bool { !isAlone(node) && !isAlone(other) }

  private func isAlone(_ node: SimNode) -> Bool {
    nodes.allSatisfy { other in
      other === node
        || network.cuts.isSuperset(of: [
          SimNetwork.Link(from: node.name, to: other.name),
          SimNetwork.Link(from: other.name, to: node.name),
        ])
    }
  }
}

/// Observes every frame that nodes write, and checks that each epoch has only one writer.
final class EpochChecker {
  private let world: World
  private var writers: [Epoch: String] = [:]

  init(_ world: World) { self.world = world }

  /// - Parameter writer: The name of the node's process, which differs after each restart.
  func sees(_ payload: [ByteBuffer], to subject: String, by writer: String) {
    let isPooled = subject.hasPrefix("pool.")
    guard isPooled || subject.hasSuffix(".log"),
      let bytes = payload.dropFirst(isPooled ? 1 : 0).first,
      let frame = try? Frame(checking: bytes)
    else { return }
    let known = writers[frame.epoch] ?? writer
    writers[frame.epoch] = known
    if known != writer {
      world.violate("one writer per epoch", "\(subject): \(frame.epoch) of \(known) and \(writer)")
    }
  }
}
