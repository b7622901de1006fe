// Balances load between nodes. The node with the lowest ID polls the others, and moves a shard if one is overloaded.
import EngineCore
import NIOCore
import Synchronization
import Wire

/// Measures the load at every interval, and performs the moves that `LoadBalancer` decides. Confined to the first lane.
final class Balancer {
  private weak var engine: Engine?
  private let cluster: Cluster
  private let meta: any MetaStore
  private let time: any TimeSource
  private let lane: any Executor
  private var meter = LoadMeter()
  private var core: LoadBalancer

  init(_ engine: Engine, _ cluster: Cluster) {
    self.engine = engine
    self.cluster = cluster
    meta = engine.meta
    time = engine.services.time
    lane = engine.lanes[0]
    core = LoadBalancer(cluster.balancing)
  }

  func start() {
    let balancer = Confined(self, to: lane)
    // A measurement visits every shard, so a large cluster takes fewer of them.
    let factor = 1 + cluster.shards.counts.single / 10_000
    lane.schedule(after: cluster.balancing.interval * factor) {
      let balancer = balancer.value
      guard let engine = balancer.engine, !engine.hasStopped else { return }
      balancer.measure()
      balancer.start()
    }
  }

  private func measure() {
    let own = cluster.shards.filter { $0.work > 0 }.filter { cluster.home(of: $0.shard) == .here }
    let load = meter.measure(
      own.map { ($0.shard.id, $0.shard.work, $0.stream != nil) }, now: time.monotonic)
    cluster.stats.load.withLock { $0 = load }
    let nodes = cluster.ownerNodes
    guard nodes.count > 1, nodes[0] == cluster.node else { return core.forget() }
    poll(nodes, own: load)
  }

  private func poll(_ nodes: [NodeID], own: NodeLoad) {
    let balancer = Confined(self, to: lane)
    let survey = Confined(LoadSurvey(nodes, own) { balancer.value.rebalance($0) }, to: lane)
    for node in nodes.dropFirst() {
      cluster.peers.call(
        node, NodeLoad.request, within: cluster.balancing.interval / 2, on: lane
      ) { survey.value.receive($0, from: node) }
    }
  }

  private func rebalance(_ loads: [(node: NodeID, load: NodeLoad)]) {
    // A node that did not respond may be about to leave, and the view may have changed.
    guard loads.map(\.node) == cluster.ownerNodes else { return core.forget() }
    var pins = cluster.pins
    let changes = core.decide(loads, pinned: pins.pins.map(\.shard), now: time.monotonic)
    if changes.isEmpty { return }
    pins.drop { cluster.shards[$0.shard] == nil || changes.idle.contains($0.shard) }
    if let move = changes.move { pins.pin(move.shard, to: move.to) }
    write(pins, moves: changes.move == nil ? 0 : 1)
  }

  private func write(_ pins: PinnedShards, moves: Int) {
    meta.put(
      PinnedShards.bucket, PinnedShards.key, pins.encoded,
      if: pins.revision == Revision(0) ? .absent : .at(pins.revision), on: lane
    ) { [weak engine, cluster] result in
      // After a conflict or an unknown outcome, the catalog watch delivers the stored value to every node.
      guard case .success(let revision) = result else { return }
      cluster.stats.moves.wrappingAdd(moves, ordering: .relaxed)
      var pins = pins
      pins.revision = revision
      if let engine { PlacementMonitor(engine: engine, cluster: cluster).apply(pins) }
    }
  }
}

/// Collects the loads of several nodes as their responses arrive.
private final class LoadSurvey {
  private var loads: [(node: NodeID, load: NodeLoad)]
  private var missing: Int
  private let then: ([(node: NodeID, load: NodeLoad)]) -> Void

  /// - Parameter then: Receives the loads of the nodes that responded, sorted by node ID.
  init(
    _ nodes: [NodeID], _ own: NodeLoad,
    then: @escaping ([(node: NodeID, load: NodeLoad)]) -> Void
  ) {
    loads = [(nodes[0], own)]
    missing = nodes.count - 1
    self.then = then
  }

  func receive(_ response: Result<ByteBuffer, PeerError>, from node: NodeID) {
    if case .success(let message) = response, let load = try? NodeLoad(message) {
      loads.append((node, load))
    }
    missing -= 1
    if missing == 0 { then(loads.ordered { $0.node < $1.node }) }
  }
}

extension NodeLoad {
  static let request = PeerMessageType.nodeLoad.emptyMessage
  static func isRequest(_ message: ByteBuffer) -> Bool { message == request }
}
