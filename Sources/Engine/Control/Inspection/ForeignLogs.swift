// Detects JetStream logs that do not belong to the catalog, before a node starts serving.
import Wire

extension CatalogContents {
  /// Returns the first of `logs` whose shard ID this catalog never allocated. Such a log shows that the logs were
  /// written under a different catalog. List the logs before loading the catalog, or a new shard could match.
  package func stranger(among logs: [ReplicatedLogName]) -> ReplicatedLogName? {
    logs.first { log in
      guard let id = ShardLogID(log) else { return false }
      return id.shard >= shardsBelow
    }
  }
}
