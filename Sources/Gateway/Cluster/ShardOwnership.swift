// Counts the shards, subscriptions, connectors and queries that each node owns.
import Wire

public struct ShardOwnership: Sendable, Equatable {
  public struct Counts: Sendable, Equatable {
    /// The shards of streams, not counting journals.
    public var shards = 0
    public var subscriptions = 0
    public var connectors = 0
    /// Queries and views.
    package var queries = 0
    public var isEmpty: Bool { self == Counts() }
    public init() {}
  }

  public private(set) var total = Counts()
  public private(set) var nodes: [NodeID: Counts] = [:]
  /// The resources that currently have no owner.
  public private(set) var nowhere = Counts()
  /// The reason why one of those resources has no owner.
  public private(set) var reason: String?

  /// Creates empty counts.
  public init() {}

  /// Counts every resource in the catalog, which takes a few nanoseconds per shard.
  public init(_ engine: Engine, here: NodeID) {
    var own = Counts()
    Self.forEach(engine.streams) { stream in
      for shard in stream.shards { count(engine.home(of: shard), &own, \.shards) }
    }
    Self.forEach(engine.subscriptions) { count(engine.home(of: $0.journal), &own, \.subscriptions) }
    Self.forEach(engine.connectors) { count(engine.home(of: $0.journal), &own, \.connectors) }
    for query in engine.allQueries { count(engine.home(of: query.journal), &own, \.queries) }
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

  /// Iterates in batches, so that the catalog is never locked for long.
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
  /// Returns the owner's name, which is `own` for this node, or nil if there is no owner.
  func name(_ own: String) -> String? {
    switch self {
    case .here: own
    case .node(let node): node.text
    case .nowhere: nil
    }
  }
}
