// The set of reachable nodes, as the membership protocol reports it.
import Wire

/// A reachable node.
public struct ClusterNode: Sendable, Equatable {
  public var id: NodeID
  /// The node is about to leave, so it hands over its shards and accepts no new ones.
  public var isDraining: Bool
  /// The node cannot reach the store although others can, so it must not own shards.
  public var isCutOff: Bool
  /// The peer protocol version that the node supports: 1 for Millrace 0.1, 2 up to 0.3, and 3 for later releases.
  public var messages: Int
  /// The names of the gated features that the node supports.
  package var features = Feature.names
  public init(
    id: NodeID, isDraining: Bool = false, isCutOff: Bool = false, messages: Int = 2
  ) {
    self.id = id
    self.isDraining = isDraining
    self.isCutOff = isCutOff
    self.messages = messages
  }
}

/// The stable set of reachable nodes. A view is only a hint: two nodes may disagree for a few seconds, and the log's
/// fencing keeps that safe.
public struct ClusterView: Sendable, Equatable {
  /// Sorted by ID.
  public var nodes: [ClusterNode]
  public init(nodes: [ClusterNode]) { self.nodes = nodes.ordered { $0.id < $1.id } }
}

extension Engine {
  /// The location of a shard's owner. A subscription or connector runs where its journal is owned.
  public enum Home: Sendable, Equatable {
    case here
    case node(NodeID)
    /// No node owns the shard at the moment, for the given reason.
    case nowhere(String)
  }

  /// Returns the location of the owner of a stream's shard or of a journal.
  public func home(of shard: Shard) -> Home { services.cluster?.home(of: shard) ?? .here }

  /// Calls `watcher` from any thread whenever subscriptions or connectors may have moved, or must stop because
  /// another store has taken over.
  public func watchPlacement(_ watcher: @escaping @Sendable () -> Void) {
    replacement.watch(watcher)
    services.cluster?.watch(watcher)
  }
}
