// The gateway's interface to cluster membership, and the reports that the cluster routes return.
import Wire

/// One node, as seen by this node.
public struct NodeReport: Sendable, Equatable {
  public enum Status: String, CaseIterable, Sendable { case alive, suspect, dead, leaving, left }

  public var id: NodeID
  /// The status is `leaving` while the node hands over its resources.
  public var status: Status
  public var isDraining: Bool
  /// Whether the node can reach the cluster store. If not, other nodes serve its resources.
  public var reachesStore = true
  /// The generation changes when the node restarts. The incarnation increases when the node announces new state.
  public var generation: UInt64
  public var incarnation: UInt64
  /// The node's HTTP URL, or nil if it advertises none.
  public var address: String?
  public var zone: String?
  public var version: String?
  /// When the node entered its current status, as far as this node knows.
  public var since: Timestamp

  public init(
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
public struct ClusterReport: Sendable, Equatable {
  public enum Store: String, Sendable { case file, nats }

  public struct View: Sendable, Equatable {
    /// Sixteen hexadecimal digits, which are equal on all nodes that have the same view.
    public var id: String
    public var nodes: [NodeID]
    public init(id: String, nodes: [NodeID]) {
      self.id = id
      self.nodes = nodes
    }
  }

  /// The cluster's name, or nil on a single server.
  public var name: String?
  public var store: Store
  /// The node that produced the report.
  public var node: NodeID
  /// The latest stable member list, or nil before the first one.
  public var view: View?
  /// The number of views adopted since startup.
  public var viewChanges: Int
  /// The nodes sorted by ID, including those that left or failed in the last few days.
  public var nodes: [NodeReport]

  public init(
    name: String?, store: Store, node: NodeID, view: View?, viewChanges: Int, nodes: [NodeReport]
  ) {
    self.name = name
    self.store = store
    self.node = node
    self.view = view
    self.viewChanges = viewChanges
    self.nodes = nodes.sorted { $0.id < $1.id }
  }

  public subscript(id: NodeID) -> NodeReport? { nodes.first { $0.id == id } }

  /// Whether another live node could take over the resources of `node`.
  public func hasHeir(of node: NodeID) -> Bool {
    nodes.contains { $0.id != node && $0.status == .alive }
  }
}

/// The reason why a node could not be drained or resumed.
public enum DrainError: Error, Sendable, Equatable {
  case unknown
  /// The node is dead or has left.
  case notThere
  /// No other node can take over its resources.
  case noHeir
  /// The node did not respond, but may have received the request.
  case unreachable(String)
}

/// Provides cluster membership to the gateway. Implementations must be thread-safe.
public protocol ClusterSource: AnyObject, Sendable {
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
