// The gateway's interface to cluster membership, and the reports that the cluster routes return.
import Wire

/// One node, as seen by this node.
package struct NodeReport: Sendable, Equatable {
  package enum Status: String, CaseIterable, Sendable { case alive, suspect, dead, leaving, left }

  package var id: NodeID
  /// The status is `leaving` while the node hands over its resources.
  package var status: Status
  package var isDraining: Bool
  /// Whether the node can reach the cluster store. If not, other nodes serve its resources.
  package var reachesStore = true
  /// The generation changes when the node restarts. The incarnation increases when the node announces new state.
  package var generation: UInt64
  package var incarnation: UInt64
  /// The node's HTTP URL, or nil if it advertises none.
  package var address: String?
  package var zone: String?
  package var version: String?
  /// When the node entered its current status, as far as this node knows.
  package var since: Timestamp

  package init(
    id: NodeID, status: Status, isDraining: Bool = false, generation: UInt64, incarnation: UInt64,
    address: String?, zone: String?, version: String?, since: Timestamp
  ) {
    self.id = id
    self.status = status
    self.isDraining = isDraining
    self.generation = generation
    self.incarnation = incarnation
    self.address = address
    self.zone = zone
    self.version = version
    self.since = since
  }
}

/// The current state of the cluster, as seen by one node.
package struct ClusterReport: Sendable, Equatable {
  package enum Store: String, Sendable { case file, nats }

  package struct View: Sendable, Equatable {
    /// Sixteen hexadecimal digits, which are equal on all nodes that have the same view.
    package var id: String
    package var nodes: [NodeID]
    package init(id: String, nodes: [NodeID]) {
      self.id = id
      self.nodes = nodes
    }
  }

  /// The cluster's name, or nil on a single server.
  package var name: String?
  package var store: Store
  /// The node that produced the report.
  package var node: NodeID
  /// The latest stable member list, or nil before the first one.
  package var view: View?
  /// The number of views adopted since startup.
  package var viewChanges: Int
  /// The nodes sorted by ID, including those that left or failed in the last few days.
  package var nodes: [NodeReport]

  package init(
    name: String?, store: Store, node: NodeID, view: View?, viewChanges: Int, nodes: [NodeReport]
  ) {
    self.name = name
    self.store = store
    self.node = node
    self.view = view
    self.viewChanges = viewChanges
    self.nodes = nodes.sorted { $0.id < $1.id }
  }

  package subscript(id: NodeID) -> NodeReport? { nodes.first { $0.id == id } }

  /// Whether another live node could take over the resources of `node`.
  package func hasHeir(of node: NodeID) -> Bool {
    nodes.contains { $0.id != node && $0.status == .alive }
  }
}

/// The reason why a node could not be drained or resumed.
package enum DrainError: Error, Sendable, Equatable {
  case unknown
  /// The node is dead or has left.
  case notThere
  /// No other node can take over its resources.
  case noHeir
  /// The node did not respond, but may have received the request.
  case unreachable(String)
}

/// Provides cluster membership to the gateway. Implementations must be thread-safe.
package protocol ClusterSource: AnyObject, Sendable {
  var report: ClusterReport { get }
  /// The membership events, or nil on a single server.
  var events: ClusterEvents? { get }
  /// Makes `node` hand over its resources and accept no new ones, or reverses that. Replies on `executor` once the node
  /// has received the request, which is before the handover.
  func setDraining(
    _ isDraining: Bool, of node: NodeID, on executor: any Executor,
    reply: @escaping @Sendable (Result<Void, DrainError>) -> Void)
}

/// The `ClusterSource` of a single server, which owns all resources.
final class SingleNode: ClusterSource {
  let report: ClusterReport
  var events: ClusterEvents? { nil }

  init(_ configuration: GatewayConfiguration, startedAt: Timestamp) {
    let node = NodeID(configuration.nodeName)
    report = ClusterReport(
      name: nil, store: .file, node: node,
      view: .init(id: String(repeating: "0", count: 16), nodes: [node]), viewChanges: 0,
      nodes: [
        NodeReport(
          id: node, status: .alive, generation: UInt64(max(0, startedAt.milliseconds)),
          incarnation: 0, address: nil, zone: nil, version: configuration.version,
          since: startedAt)
      ])
  }

  func setDraining(
    _ isDraining: Bool, of node: NodeID, on executor: any Executor,
    reply: @escaping @Sendable (Result<Void, DrainError>) -> Void
  ) {
    let error: DrainError? = node != report.node ? .unknown : isDraining ? .noHeir : nil
    executor.execute { reply(error.map { .failure($0) } ?? .success(())) }
  }
}
