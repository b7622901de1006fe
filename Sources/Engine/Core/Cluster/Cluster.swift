// The Engine's cluster state: this node's ID, the current view and the placement of shards.
import Synchronization
import Wire

/// The configuration that makes an Engine a node of a cluster.
package struct ClusterConfiguration: Sendable {
  package var node: NodeID
  package var peers: any PeerNetwork
  /// How long a call searches for a shard's owner. It must exceed the time to detect a dead node and take over its
  /// shards.
  package var maxWait = Duration.seconds(15)
  /// The length of an owner's lease. An owner may serve reads for this long after the log last confirmed its ownership.
  /// A new owner waits this long unless the previous one released the shard.
  package var ownerTerm = Duration.milliseconds(400)
  package var balancing = BalancingSettings()
  /// The details to publish in the store. If nil, the node publishes nothing and does not check for other nodes.
  package var identity: NodeIdentity?
  /// Called on every node, from any thread, for each shard that is moved to balance the load.
  package var moved: @Sendable (MovedShard) -> Void = { _ in }
  /// Returns a further reason that this node must not serve yet, or nil. It is called with each view.
  package var hold: @Sendable () -> String? = { nil }
  package init(node: NodeID, peers: any PeerNetwork) {
    self.node = node
    self.peers = peers
  }
}

package final class Cluster: Sendable {
  private struct State {
    var quorum = QuorumCheck()
    var map = PlacementMap(serial: 0, nodes: [])
    /// The map before the last change of placement.
    var previousMap: PlacementMap?
    var pins = PinnedShards()
    /// The reason that this node may not own shards, or nil if it may.
    var refusal: String? = "the cluster nodes have not discovered each other yet"
    var watchers: [@Sendable () -> Void] = []
    /// All reachable nodes, including draining ones.
    var present: [NodeID] = []
    var lastView: ClusterView?
  }
  package let node: NodeID
  package let peers: any PeerNetwork
  let maxWait: Duration
  let ownerTerm: Duration
  package let epochs: NodeEpochs
  package let balancing: BalancingSettings
  package let moved: @Sendable (MovedShard) -> Void
  package let hold: @Sendable () -> String?
  package let stats = BalancingStats()
  package let shards = ShardIndex()
  package let freshness = CatalogFreshness()
  package let stalls = StallDetector()
  package let presence: NodePresence?
  private let state = Mutex(State())

  init(_ configuration: ClusterConfiguration, epochs: NodeEpochs) {
    node = configuration.node
    peers = configuration.peers
    maxWait = configuration.maxWait
    ownerTerm = configuration.ownerTerm
    balancing = configuration.balancing
    moved = configuration.moved
    hold = configuration.hold
    self.epochs = epochs
    presence = configuration.identity.map { NodePresence(configuration.node, $0, epochs.current) }
  }

  package func home(of shard: Shard) -> Engine.Home {
    let (map, refusal) = state.withLock { ($0.map, $0.refusal) }
    if let refusal { return .nowhere(refusal) }
    guard let index = map.node(of: shard) else {
      return .nowhere(Self.noNodes)
    }
    return map.nodes[index] == node ? .here : .node(map.nodes[index])
  }

  /// Counts what each node owns. Only the first call after a change of placement visits every shard.
  package var ownedCounts: [(home: Engine.Home, counts: ShardIndex.Owned)] {
    let (map, refusal) = state.withLock { ($0.map, $0.refusal) }
    return shards.owned(under: map).enumerated().map { index, counts in
      guard refusal == nil, !map.nodes.isEmpty else {
        return (.nowhere(refusal ?? Self.noNodes), counts)
      }
      return (map.nodes[index] == node ? .here : .node(map.nodes[index]), counts)
    }
  }

  private static let noNodes = "no node is available to own shards"

  /// Returns the other node that owned the shard before the last change of placement, if it is still reachable.
  func formerOwner(of shard: Shard) -> NodeID? {
    let (map, present) = state.withLock { ($0.previousMap, $0.present) }
    return map?.uncachedOwner(of: shard).flatMap { $0 != node && present.contains($0) ? $0 : nil }
  }

  /// Returns the owner that each shard will have once this node has started or stopped draining. Returns nil if the
  /// placement cannot be predicted, or if no other node owns shards.
  package func plannedOwners(of shards: [Shard], whenDraining isDraining: Bool) -> [NodeID?]? {
    let others = ownerNodes.filter { $0 != node }
    guard !others.isEmpty else { return nil }
    let map = PlacementMap(
      serial: 0, nodes: isDraining ? others : (others + [node]).ordered(), pins: pins.pins)
    return shards.map(map.uncachedOwner)
  }

  /// Groups `shards` by owner, and keeps their order.
  func groupedByOwner(_ shards: [Shard]) -> [(home: Engine.Home, shards: [Shard])] {
    var groups: [(home: Engine.Home, shards: [Shard])] = []
    for shard in shards {
      let home = home(of: shard)
      if let index = groups.firstIndex(where: { $0.home == home }) {
        groups[index].shards.append(shard)
      } else {
        groups.append((home, [shard]))
      }
    }
    return groups
  }

  /// The reason that this node is not serving, or nil.
  package var refusal: String? { state.withLock { $0.refusal } }

  /// Applies a view. Returns the watchers to notify, or nil if the placement did not change.
  /// - Parameters:
  ///   - conflict: A reason that this node must not serve with the view.
  ///   - isNew: False when the last view is reapplied, which has no effect if a newer one has arrived.
  ///   - canServe: Whether a node is able to serve the store. Otherwise it owns no shards.
  package func apply(
    _ view: ClusterView, conflict: String? = nil, isNew: Bool = true,
    canServe: (ClusterNode) -> Bool = { _ in true }
  ) -> [@Sendable () -> Void]? {
    state.withLock { state in
      if !isNew, state.lastView != view { return nil }
      state.lastView = view
      state.present = view.nodes.map(\.id)
      if let conflict {
        defer { state.refusal = conflict }
        return state.refusal == conflict ? nil : state.watchers
      }
      guard state.quorum.accepts(view) else {
        let refusal =
          "this node can reach only \(view.nodes.count) of the cluster's nodes, which is not a "
          + "quorum"
        defer { state.refusal = refusal }
        return state.refusal == refusal ? nil : state.watchers
      }
      let nodes = view.nodes.filter { !$0.isDraining && !$0.isCutOff && canServe($0) }.map(\.id)
      if state.refusal == nil, nodes == state.map.nodes { return nil }
      state.refusal = nil
      // A node that has just started owns what the others owned without it.
      state.previousMap =
        state.map.nodes.isEmpty
        ? PlacementMap(serial: 0, nodes: nodes.filter { $0 != node }, pins: state.pins.pins)
        : state.map
      state.map = PlacementMap(
        serial: state.map.serial + 1, nodes: nodes, pins: state.pins.pins)
      return state.watchers
    }
  }

  /// Applies `pins` unless a newer revision is known. Returns the watchers to notify, or nil if nothing moved.
  package func apply(_ pins: PinnedShards) -> [@Sendable () -> Void]? {
    state.withLock { state in
      guard pins.revision > state.pins.revision else { return nil }
      let isNew = pins.pins != state.pins.pins
      state.pins = pins
      if !isNew { return nil }
      state.previousMap = state.map
      state.map = PlacementMap(
        serial: state.map.serial + 1, nodes: state.map.nodes, pins: pins.pins)
      return state.watchers
    }
  }

  /// The latest pinned shards that this node knows.
  package var pins: PinnedShards { state.withLock { $0.pins } }

  /// The nodes that can own shards, sorted by ID. Empty while this node is not serving.
  package var ownerNodes: [NodeID] { state.withLock { $0.refusal == nil ? $0.map.nodes : [] } }

  /// The most recent view, even if it lacked a quorum.
  package var lastView: ClusterView? { state.withLock { $0.lastView } }

  /// A version number that changes whenever a shard may have moved.
  package var placement: UInt64 { state.withLock { $0.map.serial } }

  /// The error for a producer's request until the first view arrives. If the request waited for its owners instead, it
  /// would reach them without ordering information.
  var orderingError: AppendError? {
    state.withLock { state in
      state.lastView == nil ? state.refusal.map { .unavailable($0, applied: .no) } : nil
    }
  }

  /// The other reachable nodes.
  package var others: [NodeID] { state.withLock { $0.present.filter { $0 != node } } }

  func watch(_ watcher: @escaping @Sendable () -> Void) {
    state.withLock { $0.watchers.append(watcher) }
  }
}
