// Derives the problems of the shards and journals that a node cannot open or read.
import Engine
import Wire

enum ShardHealth {
  private static let guide = "\"Repair a cluster's shard\" in docs/troubleshooting.md"

  /// Returns one problem for each resource that `scopes` may see. For a client that monitors the cluster, one more
  /// problem counts the other resources without naming them.
  static func problems(visibleTo scopes: Scopes, _ gateway: Gateway) -> [HealthProblem] {
    visible(problems(in: gateway.engine), to: scopes, gateway)
  }

  /// This node's answer to `NodeQuestion.unreadableShards`, which also covers unreadable objects in the bucket.
  static func answer(for scopes: Scopes, _ gateway: Gateway) -> JSONValue {
    let inBucket = StreamHealth.tierFailures(in: gateway.engine, of: [.objects, .corruption])
    let all = visible(problems(in: gateway.engine) + inBucket, to: scopes, gateway)
    return [
      "items": .array(all.prefix(10).map { $0.document(for: scopes) }), "total": .int(all.count),
    ]
  }

  private static func visible(_ all: [HealthProblem], to scopes: Scopes, _ gateway: Gateway)
    -> [HealthProblem]
  {
    let visible = all.filter { $0.isVisible(to: scopes) }
    guard visible.count < all.count, scopes.allow(.monitoring), let since = all.map(\.since).min()
    else { return visible }
    let node = gateway.cluster.report.node
    let summary = HealthProblem(
      kind: .shardUnreadable, severity: .critical, resource: .init(kind: .node, name: node.text),
      since: since,
      message: "Node \(node) cannot open or read the shards of "
        + HealthProblem.count(all.count - visible.count, "resource")
        + " outside this token's scopes.",
      nextStep: "Run `millrace problems` with the scope `admin` to see the names.")
    return [summary] + visible
  }

  private static func problems(in engine: Engine) -> [HealthProblem] {
    // The problem `pool_missing` covers the hundreds of shards in a lost pool.
    let lostPools = (engine.poolStatus?.missing ?? []).map { " \($0) is missing" }
    let findings = engine.shardHealth.findings.filter { finding in
      !lostPools.contains { finding.damage.reason.contains($0) }
    }
    guard !findings.isEmpty else { return [] }
    let labels = ShardLabels(engine)
    return Dictionary(grouping: findings) { labels[$0.shard]?.resource }.values.compactMap {
      guard let first = $0.first, let label = labels[first.shard] else { return nil }
      let others = Set($0.map(\.shard.id)).count - 1
      var problem = HealthProblem(
        kind: .shardUnreadable, severity: .critical, resource: label.resource,
        since: $0.map(\.since).min() ?? first.since,
        message: label.sentence(first.damage.predicate)
          + (others > 0 ? " This also affects \(HealthProblem.count(others, "other shard"))." : ""),
        nextStep: engine.isClustered
          ? "Check that all NATS servers are running. Then run `millrace verify --url URL` "
            + "to find all affected records, and follow \(guide)."
          : "Check the disk and the file permissions, and run `millrace verify DIR`."
      )
      if label.resource.kind == .subscription {
        let stream = engine.subscription(named: label.resource.name)?.spec.stream
        problem.stream = ResourceName.systemStreams.first { $0 == stream }
      }
      return problem
    }
    .sorted { $0.resource.name < $1.resource.name }
  }
}

/// Finds the resource that a shard belongs to.
struct ShardLabels {
  struct Label {
    var resource: HealthProblem.Resource
    /// Such as "shard 2" or "the journal".
    var part: String
    /// The number of a stream's shard.
    var index: Int?

    func sentence(_ predicate: String) -> String {
      HealthProblem.sentence("\(part) of \(resource.kind.rawValue) \(resource.name) \(predicate)")
    }
  }

  private let engine: Engine
  private var others: [ShardID: Label] = [:]

  init(_ engine: Engine) {
    self.engine = engine
    for connector in engine.connectors(prefix: "", after: nil, limit: .max) {
      for shard in connector.shards {
        others[shard.id] = Label(
          resource: .init(kind: .connector, name: connector.name),
          part: shard === connector.journal ? "the journal" : "the log")
      }
    }
    for query in engine.allQueries {
      others[query.journal.id] = Label(
        resource: .init(query),
        part: "the journal")
    }
  }

  /// Nil if the resource was deleted.
  subscript(shard: Shard) -> Label? {
    if let label = others[shard.id] { return label }
    if let name = shard.streamName {
      return Label(
        resource: .init(kind: .stream, name: name), part: "shard \(shard.index)", index: shard.index
      )
    }
    let name =
      engine.services.cluster?.shards[shard.id]?.subscription
      ?? engine.subscriptions(prefix: "", after: nil, limit: .max).first { $0.journal === shard }?
      .name
    guard let name else { return nil }
    return Label(resource: .init(kind: .subscription, name: name), part: "the journal")
  }
}
