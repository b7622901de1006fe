// Counts the shards, subscriptions, connectors and queries that each node owns.
import Wire

package struct ShardOwnership: Sendable, Equatable {
  package struct Counts: Sendable, Equatable {
    /// The shards of streams, not counting journals.
    package var shards = 0
    package var subscriptions = 0
    package var connectors = 0
    /// Queries and views.
    package var queries = 0
    package var isEmpty: Bool { self == Counts() }
    package init() {}
  }

  package private(set) var total = Counts()
  package private(set) var nodes: [NodeID: Counts] = [:]
  /// The resources that currently have no owner.
  package private(set) var nowhere = Counts()
  /// The reason why one of those resources has no owner.
  package private(set) var reason: String?

  /// Creates empty counts.
  package init() {}

  /// A node does this every second, so in a cluster it must not visit every stream.
  package init(_ engine: Engine, here: NodeID) {
    var own = Counts()
    if let cluster = engine.services.cluster {
      for (home, counts) in cluster.ownedCounts {
        count(home, &own, \.shards, by: counts.shards)
        count(home, &own, \.subscriptions, by: counts.subscriptions)
      }
    } else {
      let streams = engine.streams(prefix: "", after: nil, limit: .max)
      count(.here, &own, \.shards, by: streams.reduce(0) { $0 + $1.shards.count })
      count(.here, &own, \.subscriptions, by: engine.catalog.subscriptions.count)
    }
    for connector in engine.connectors(prefix: "", after: nil, limit: .max) {
      count(engine.home(of: connector.journal), &own, \.connectors)
    }
    for query in engine.allQueries { count(engine.home(of: query.journal), &own, \.queries) }
    if !own.isEmpty { nodes[here] = own }
  }

  package subscript(node: NodeID) -> Counts { nodes[node] ?? Counts() }

  private mutating func count(
    _ home: Engine.Home, _ own: inout Counts, _ kind: WritableKeyPath<Counts, Int>,
    by number: Int = 1
  ) {
    guard number > 0 else { return }
    total[keyPath: kind] += number
    switch home {
    case .here: own[keyPath: kind] += number
    case .node(let node): nodes[node, default: Counts()][keyPath: kind] += number
    case .nowhere(let cause):
      nowhere[keyPath: kind] += number
      if reason == nil { reason = cause }
    }
  }
}

extension Engine.Home {
  /// Returns the owner's name, which is `own` for this node, or nil if there is no owner.
  func name(_ own: String) -> String? {
    switch self {
    case .here: own
    case .node(let node): node.text
    case .nowhere: nil
    }
  }
}
