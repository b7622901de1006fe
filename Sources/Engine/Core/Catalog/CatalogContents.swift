// A snapshot of the stored catalog, which is loaded once at startup before the log store is opened.
import Wire

/// The reason that the catalog could not be loaded: a store failure or a corrupt document.
package enum CatalogLoadError: Error, Sendable {
  case store(MetaError)
  /// The store has this format version, which is above `StoreFormat.latest`.
  case newerFormat(Int)
  /// A document that this version cannot read.
  case document(key: String, reason: String)
}

/// The resource that a shard belongs to, under the name that clients use.
package enum ShardName: Sendable, Equatable {
  case shard(stream: String, index: Int)
  case journal(subscription: String)
  case checkpoints(connector: String)
  case log(connector: String)
  /// The journal of a query, view or table.
  case query(ContinuousQuery.Kind, name: String)

  package var stream: String? { if case .shard(let stream, _) = self { stream } else { nil } }
  package var index: Int? { if case .shard(_, let index) = self { index } else { nil } }
  package var subscription: String? { if case .journal(let name) = self { name } else { nil } }
  package var connector: String? {
    switch self {
    case .checkpoints(let name), .log(let name): name
    case .shard, .journal, .query: nil
    }
  }

  package var query: (kind: ContinuousQuery.Kind, name: String)? {
    if case .query(let kind, let name) = self { (kind, name) } else { nil }
  }
}

package struct CatalogContents: Sendable {
  var streams: [(document: StoredStream, revision: Revision)] = []
  var subscriptions: [(document: StoredSubscription, revision: Revision)] = []
  var connectors: [(document: StoredConnector, revision: Revision)] = []
  var queries: [(document: StoredQuery, revision: Revision)] = []
  var tokens: [(document: StoredToken, revision: Revision)] = []
  var inboxes: [(document: StoredInbox, revision: Revision)] = []
  var shardIDs = ShardIDBlock()
  /// Whether a server has ever started on the store.
  package private(set) var hasEpoch = false
  /// Nil if the catalog has no entry for it.
  package private(set) var format: StoreFormat?
  package var flags: Set<StoreLayout.Flag> = []

  /// The buckets of the metadata store that make up the catalog.
  package static let buckets = [
    StoredStream.bucket, StoredSubscription.bucket, StoredConnector.bucket, StoredToken.bucket,
    StoredInbox.bucket, StoredQuery.bucket, ShardIDBlock.bucket,
  ]

  /// Reads every document. Blocks the calling thread.
  package static func load(_ meta: any MetaStore) throws(CatalogLoadError) -> CatalogContents {
    try load { bucket throws(MetaError) in try meta.list(bucket) }
  }

  package static func load(
    _ list: (String) throws(MetaError) -> [MetaRecord]
  ) throws(CatalogLoadError) -> CatalogContents {
    var contents = CatalogContents()
    // A newer format is reported first, because it can make documents unreadable.
    contents.format = try StoreFormat.find(in: records(in: StoreFormat.bucket, list))
    contents.streams = try documents(list)
    contents.subscriptions = try documents(list)
    contents.connectors = try documents(list)
    contents.queries = try documents(list)
    contents.tokens = try documents(list)
    contents.inboxes = try documents(list)
    for record in try records(in: ShardIDBlock.bucket, list) {
      if let flag = StoreLayout.Flag(rawValue: record.key) { contents.flags.insert(flag) }
      guard record.key == ShardIDBlock.key || record.key == epochKey else { continue }
      guard let value = UInt64(String(decoding: record.value, as: UTF8.self)) else {
        throw .document(key: record.key, reason: "the value is not a number")
      }
      if record.key == epochKey {
        contents.hasEpoch = true  // `claimEpoch` reads it again.
      } else {
        contents.shardIDs = ShardIDBlock(next: value, end: value, revision: record.revision)
      }
    }
    return contents
  }

  private static func records(
    in bucket: String, _ list: (String) throws(MetaError) -> [MetaRecord]
  ) throws(CatalogLoadError) -> [MetaRecord] {
    do {
      return try list(bucket)
    } catch {
      throw .store(error)
    }
  }

  private static func documents<Document: DirectoryDocument>(
    _ list: (String) throws(MetaError) -> [MetaRecord]
  ) throws(CatalogLoadError) -> [(document: Document, revision: Revision)] {
    let records = try records(in: Document.bucket, list)
    var documents: [(Document, Revision)] = []
    documents.reserveCapacity(records.count)
    for record in records {
      documents.append(
        (try Document(name: record.key, decoding: record.value), record.revision))
    }
    return documents
  }

  /// The shards of streams, subscriptions, connectors, queries and views; the log may drop all others.
  package var liveShards: Set<ShardID> {
    Set(streams.flatMap(\.document.shards)).union(subscriptions.map(\.document.journal))
      .union(connectors.flatMap { [$0.document.journal, $0.document.log] })
      .union(querySummaries.map(\.journal))
  }

  /// An exclusive upper bound on all shard IDs that have been allocated.
  package var shardsBelow: ShardID { ShardID(shardIDs.end) }

  package var hasTieredStreams: Bool { streams.contains { $0.document.spec.tier != nil } }

  /// Whether the catalog contains any token.
  package var hasTokens: Bool { !tokens.isEmpty }

  /// The resource that each shard belongs to.
  package var shardNames: [ShardID: ShardName] {
    var names: [ShardID: ShardName] = [:]
    for (name, shards, _) in summaries {
      for (index, id) in shards.enumerated() { names[id] = .shard(stream: name, index: index) }
    }
    for (name, journal, _) in subscriptionSummaries {
      names[journal] = .journal(subscription: name)
    }
    for (name, journal, log) in connectorSummaries {
      names[journal] = .checkpoints(connector: name)
      names[log] = .log(connector: name)
    }
    for (kind, name, journal) in querySummaries { names[journal] = .query(kind, name: name) }
    return names
  }

  /// The name, shards and settings of each stream, for offline tools.
  package var summaries: [(name: String, shards: [ShardID], spec: StreamSpec)] {
    streams.map { ($0.document.name, $0.document.shards, $0.document.spec) }
  }

  /// The name, journal and stream of each subscription, for offline tools.
  package var subscriptionSummaries: [(name: String, journal: ShardID, stream: String)] {
    subscriptions.map { ($0.document.name, $0.document.journal, $0.document.spec.stream) }
  }

  /// The name and shards of each connector, for offline tools.
  package var connectorSummaries: [(name: String, journal: ShardID, log: ShardID)] {
    connectors.map { ($0.document.name, $0.document.journal, $0.document.log) }
  }

  /// The name and journal of each query and view, for offline tools.
  package var querySummaries: [(kind: ContinuousQuery.Kind, name: String, journal: ShardID)] {
    queries.map { (.query, $0.document.name, $0.document.journal) }
      + streams.compactMap(\.document.view).map { (.view, $0.name, $0.journal) }
      + streams.compactMap(\.document.table).map { (.table, $0.name, $0.journal) }
  }

  package static let epochKey = "epoch"

  /// Durably claims an epoch above all earlier ones. It rereads the counter, because log recovery takes time, and in a
  /// cluster another process may have claimed an epoch since the catalog was loaded.
  package static func claimEpoch(
    _ meta: any MetaStore, attempts: Int = 5, on executor: any Executor,
    reply: @escaping @Sendable (Result<Epoch, CatalogError>) -> Void
  ) {
    meta.get(ShardIDBlock.bucket, epochKey, on: executor) { result in
      let last: MetaRecord?
      switch result {
      case .success(let record): last = record
      case .failure(let error): return reply(.failure(CatalogError(error)))
      }
      let before = last.map { UInt64(String(decoding: $0.value, as: UTF8.self)) } ?? 0
      // Treating an invalid counter as 0 would reuse epochs.
      guard let before else {
        return reply(.failure(.unreadable(.failed("the epoch counter is not a number"))))
      }
      let next = before + 1
      meta.put(
        ShardIDBlock.bucket, epochKey, Array(String(next).utf8),
        if: last.map { .at($0.revision) } ?? .absent, on: executor
      ) { result in
        if case .failure(.conflict) = result, attempts > 1 {
          return claimEpoch(meta, attempts: attempts - 1, on: executor, reply: reply)
        }
        reply(result.mapError(CatalogError.init).map { _ in Epoch(next) })
      }
    }
  }
}
