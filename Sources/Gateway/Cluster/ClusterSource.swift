// The seam to whoever knows the nodes: what `/v1/cluster` shows, and the one thing that it changes.
import Engine
import Wire

/// A node as this one knows it.
public struct NodeReport: Sendable, Equatable {
  public enum Status: String, CaseIterable, Sendable { case alive, suspect, dead, leaving, left }

  public var id: NodeID
  /// `leaving` while it gives away what it has.
  public var status: Status
  public var isDraining: Bool
  /// Else others serve what it had.
  public var reachesStore = true
  /// One for each life, and one for each time that it had something new to say in it.
  public var generation: UInt64
  public var incarnation: UInt64
  /// The URL of its HTTP; nil if it told none.
  public var address: String?
  public var zone: String?
  public var version: String?
  /// Since when it is alive, suspect, dead or gone, as far as this node knows.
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

/// The cluster as one node sees it now.
public struct ClusterReport: Sendable, Equatable {
  public enum Store: String, Sendable { case file, nats }

  public struct View: Sendable, Equatable {
    /// 16 hexadecimal digits, the same at all nodes that see the same.
    public var id: String
    public var nodes: [NodeID]
    public init(id: String, nodes: [NodeID]) {
      self.id = id
      self.nodes = nodes
    }
  }

  /// The same at all nodes; nil on a machine alone.
  public var name: String?
  public var store: Store
  /// The one that says all this.
  public var node: NodeID
  /// Who all are there, once that has settled; nil until it has for the first time.
  public var view: View?
  /// Views taken since the start.
  public var viewChanges: Int
  /// By id, those that are gone for some days too.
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

  /// Whether somebody could take what `node` gives away.
  public func hasHeir(of node: NodeID) -> Bool {
    nodes.contains { $0.id != node && $0.status == .alive }
  }
}

/// Why a node does not drain.
public enum DrainError: Error, Sendable, Equatable {
  case unknown
  /// It is dead or has left.
  case notThere
  /// Nobody is there to take what it has.
  case noHeir
  /// It does not answer; it may have heard it.
  case unreachable(String)
}

/// From any thread.
public protocol ClusterSource: AnyObject, Sendable {
  var report: ClusterReport { get }
  /// nil where nothing will ever happen: on a server alone.
  var events: ClusterEvents? { get }
  /// Has `node` give away all that it serves and take nothing new; or ends that. Replies on `executor` once the node
  /// knows, which is before it has given anything away.
  func setDraining(
    _ isDraining: Bool, of node: NodeID, on executor: any Executor,
    reply: @escaping @Sendable (Result<Void, DrainError>) -> Void)
}

/// A server that is in no cluster: one node, which owns everything.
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

// MARK: - Shard homes
//
// How much each node serves: where the Engine says that each shard is at home, counted.

public struct ShardHomes: Sendable, Equatable {
  public struct Counts: Sendable, Equatable {
    /// Shards of streams.
    public var shards = 0
    public var subscriptions = 0
    public var connectors = 0
    public var isEmpty: Bool { self == Counts() }
    public init() {}
  }

  public private(set) var total = Counts()
  public private(set) var nodes: [NodeID: Counts] = [:]
  /// At home nowhere at the moment.
  public private(set) var nowhere = Counts()
  /// Why so, of one of them.
  public private(set) var reason: String?

  /// Of nothing.
  public init() {}

  /// Looks at everything that there is: some nanoseconds a shard.
  public init(_ engine: Engine, here: NodeID) {
    var own = Counts()
    Self.forEach(engine.streams) { stream in
      for shard in stream.shards { count(engine.home(of: shard), &own, \.shards) }
    }
    Self.forEach(engine.subscriptions) { count(engine.home(of: $0.journal), &own, \.subscriptions) }
    Self.forEach(engine.connectors) { count(engine.home(of: $0.journal), &own, \.connectors) }
    if !own.isEmpty { nodes[here] = own }
  }

  public subscript(node: NodeID) -> Counts { nodes[node] ?? Counts() }

  private mutating func count(
    _ home: Engine.Home, _ own: inout Counts, _ kind: WritableKeyPath<Counts, Int>
  ) {
    total[keyPath: kind] += 1
    switch home {
    case .here: own[keyPath: kind] += 1
    case .node(let node): nodes[node, default: Counts()][keyPath: kind] += 1
    case .nowhere(let cause):
      nowhere[keyPath: kind] += 1
      if reason == nil { reason = cause }
    }
  }

  /// A slice at a time, so that the catalog is never held for long.
  private static func forEach<Entry>(
    _ entries: (_ prefix: String, _ after: String?, _ limit: Int) -> [Entry],
    _ body: (Entry) -> Void
  ) where Entry: NamedEntry {
    var after: String?
    while true {
      let slice = entries("", after, 500)
      for entry in slice { body(entry) }
      guard slice.count == 500, let last = slice.last else { return }
      after = last.name
    }
  }
}

private protocol NamedEntry { var name: String { get } }
extension Stream: NamedEntry {}
extension Subscription: NamedEntry {}
extension Connector: NamedEntry {}

extension Engine.Home {
  /// The node's name; nil for nowhere.
  func name(_ own: String) -> String? {
    switch self {
    case .here: own
    case .node(let node): node.text
    case .nowhere: nil
    }
  }
}
