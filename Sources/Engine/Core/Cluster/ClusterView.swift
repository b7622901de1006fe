// The set of reachable nodes, as the membership protocol reports it.
import Wire

/// A reachable node.
package struct ClusterNode: Sendable, Equatable {
  package var id: NodeID
  /// The node is about to leave, so it hands over its shards and accepts no new ones.
  package var isDraining: Bool
  /// The node cannot reach the store although others can, so it must not own shards.
  package var isCutOff: Bool
  /// The latest store format that the node supports.
  package var format = StoreFormat.latest
  /// Whether the node is configured with a bucket. Without one, it cannot serve tiered streams.
  package var hasBucket = true

  package init(id: NodeID, isDraining: Bool = false, isCutOff: Bool = false) {
    self.id = id
    self.isDraining = isDraining
    self.isCutOff = isCutOff
  }
}

/// The stable set of reachable nodes. A view is only a hint: two nodes may disagree for a few seconds, and the log's
/// fencing keeps that safe.
package struct ClusterView: Sendable, Equatable {
  /// Sorted by ID.
  package var nodes: [ClusterNode]
  package init(nodes: [ClusterNode]) { self.nodes = nodes.ordered { $0.id < $1.id } }
}

extension Engine {
  /// The location of a shard's owner. A subscription or connector runs where its journal is owned.
  package enum Home: Sendable, Equatable {
    case here
    case node(NodeID)
    /// No node owns the shard at the moment, for the given reason.
    case nowhere(String)
  }

  /// Returns the location of the owner of a stream's shard or of a journal.
  package func home(of shard: Shard) -> Home { services.cluster?.home(of: shard) ?? .here }

  /// Calls `watcher` from any thread whenever subscriptions or connectors may have moved, or must stop because
  /// another store has taken over.
  package func watchPlacement(_ watcher: @escaping @Sendable () -> Void) {
    replacement.watch(watcher)
    services.cluster?.watch(watcher)
  }
}
