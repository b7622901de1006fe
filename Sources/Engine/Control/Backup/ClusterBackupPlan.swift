// Derives the contents of a cluster's backup from its catalog.
import Wire

extension BackupPlan {
  package init(ofCluster documents: [String: [MetaRecord]]) throws {
    let contents = try CatalogContents.load { documents[$0] ?? [] }
    self.init(catalog: documents)
    catalog[ShardIDBlock.bucket] = StoreLayout.Flag.removed(from: catalog[ShardIDBlock.bucket])
    // No file has this creation time, so a server detects the restore even after `tar x`.
    catalog[RestoreSigns.bucket] = [
      MetaRecord(key: RestoreSigns.catalogFileKey, value: Array("-1".utf8), revision: Revision(1))
    ]
    var streams: [String: (retention: Retention, erasures: StreamErasures?)] = [:]
    for record in documents[StoredStream.bucket] ?? [] {
      let stream = try StoredStream(name: record.key, decoding: record.value)
      streams[stream.name] = (stream.spec.retention, stream.erasures)
    }
    shards = contents.shardNames.sorted { $0.key < $1.key }.map { id, name in
      var shard = Shard(id, name: Self.describe(name))
      if case .shard(let name, let index) = name, let stream = streams[name] {
        shard.retention = stream.retention
        shard.makeMask = { stream.erasures?.mask(ofShard: index) }
      }
      return shard
    }
  }

  private static func describe(_ name: ShardName) -> String {
    switch name {
    case .shard(let stream, let index): "shard \(index) of stream \(stream)"
    case .journal(let subscription): "the journal of subscription \(subscription)"
    case .checkpoints(let connector): "the journal of connector \(connector)"
    case .query(let kind, let name): "the journal of \(kind.rawValue) \(name)"
    case .log(let connector): "the log of connector \(connector)"
    }
  }
}

/// The catalog entry by which a data directory is recognized as a copy.
package enum RestoreSigns {
  package static let bucket = "node"
  /// The creation time of the catalog file that the previous process used.
  package static let catalogFileKey = "catalog_file"
}
