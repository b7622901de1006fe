// The in-memory catalog of all resources. The code that changes it is in `Engine/Control/Resources`.
import Synchronization
import Wire

/// The offsets of shards that have records but no handle yet. Thread-safe.
package final class PrefilledShards: Sendable {
  private let summaries = Mutex<[ShardID: ShardSummary]>([:])

  package func add(_ summary: ShardSummary, of shard: ShardID) {
    summaries.withLock { $0[shard] = summary }
  }
  package func take(_ shard: ShardID) -> ShardSummary? {
    summaries.withLock { $0.removeValue(forKey: shard) }
  }
}

/// Creates `Shard` handles from the state that the log store recovered.
struct ShardFactory: Sendable {
  let log: any LogStore
  let prefilled = PrefilledShards()

  func shards(_ ids: [ShardID], of stream: String? = nil) -> [Shard] {
    let recovered = log.recovered
    let times = (log.base as? any RecoveredTimestamps)?.recoveredTimestamps
    let empty = ShardSummary(earliest: .zero, tail: .zero, bytes: 0)
    return ids.enumerated().map { index, id in
      Shard(
        id: id, index: index, shardCount: ids.count, executor: log.executor(of: id),
        summary: recovered[id] ?? prefilled.take(id) ?? empty, streamName: stream,
        lastRecordAt: times?[id])
    }
  }
}

package struct CatalogLimits: Sendable {
  package var streamsMax = 100_000
  package var shardsMax = 200_000
  /// Replaces `shardsMax` in a cluster when a stream with an expiry or a content type is created.
  package var shortStreamShardsMax = 3000
  package var shardsPerStreamMax = 1024
  package var subscriptionsMax = 100_000
  package var connectorsMax = 10_000
  package var queriesPerNodeMax = 256
  package var tablesMax = 2000
  package var tokensMax = 1_000_000
  package init() {}
}

package final class Catalog: Sendable {
  package typealias Reply<Value> = @Sendable (Result<Value, CatalogError>) -> Void

  package let streams: Directory<Stream>
  package let subscriptions: Directory<Subscription>
  package let connectors: Directory<Connector>
  package let queries: Directory<ContinuousQuery>
  package let tokens: Directory<Token>
  package let inboxes: Directory<Inbox>
  package let tokenIndex = TokenIndex()
  package let ledger = CatalogLedger()
  let streamWatchers = StreamWatchers()
  package let erasures = ErasureIndex()
  package let cleanups = JournalCleanupIndex()
  package let shardIDs: ShardIDs
  package let layout: StoreLayout
  package let expiries: ExpirySchedule
  package let prefilled: PrefilledShards
  package let time: any TimeSource
  package let limits: CatalogLimits
  private let meta: any MetaStore

  /// - Parameters:
  ///   - index: Receives every shard in the catalog. Nil on a single server.
  ///   - streamRemoved: Called for each deleted stream.
  ///   - subscriptionChanged: Called for each change of a subscription, in order per name.
  ///   - connectorChanged: Called for each change of a connector, in order per name.
  ///   - queryChanged: Called for each change of a query or view, in order per name.
  init(
    _ contents: CatalogContents, meta: any MetaStore, maker: ShardFactory, index: ShardIndex?,
    time: any TimeSource, limits: CatalogLimits,
    streamRemoved: @escaping @Sendable (Stream) -> Void,
    subscriptionChanged: @escaping Directory<Subscription>.Watcher,
    connectorChanged: @escaping Directory<Connector>.Watcher,
    queryChanged: @escaping Directory<ContinuousQuery>.Watcher = { _, _ in }
  ) {
    self.time = time
    self.limits = limits
    self.meta = meta
    shardIDs = ShardIDs(contents.shardIDs, meta: meta)
    layout = StoreLayout(contents, meta: meta)
    prefilled = maker.prefilled
    let (ledger, expiries) = (ledger, ExpirySchedule(time))
    self.expiries = expiries
    let registerQuery: Directory<ContinuousQuery>.Watcher = { before, now in
      if (now ?? before)?.kind != .table { ledger.replace(before, with: now) }
      index?.replace(before.map { [$0.journal] }, with: now.map { [$0.journal] }, of: nil)
    }
    streams = Directory(
      contents.streams, meta: meta, layout: layout, isShared: index != nil,
      make: { $0.stream(revision: $1, before: $2, maker: maker, schedule: expiries) },
      changed: { [streamWatchers, erasures] before, now in
        ledger.replace(before, with: now)
        index?.replace(before?.shards, with: now?.shards, of: (now ?? before)?.name)
        expiries.replace(before, with: now)
        erasures.replace(before, with: now)
        if let before, now == nil { streamRemoved(before) }
        streamWatchers.replace(before, with: now)
        guard (now ?? before)?.rows != nil else { return }
        registerQuery(before?.rows, now?.rows)
        queryChanged(before?.rows, now?.rows)
      })
    // Streams are reloaded before the entries that refer to them. Otherwise a new stream would appear to be deleted.
    let knowStreams: Directory<Stream>.Preparation = streams.reloadStale(on:then:)
    subscriptions = Directory(
      contents.subscriptions, meta: meta, layout: layout, isShared: index != nil,
      make: { document, revision, before in
        document.subscription(
          revision: revision, journal: before?.journal ?? maker.shards([document.journal])[0],
          local: before?.local)
      },
      changed: { [cleanups] before, now in
        ledger.replace(before, with: now)
        cleanups.replace(before, with: now)
        let (old, new) = (before.map { [$0.journal] }, now.map { [$0.journal] })
        index?.replace(old, with: new, of: nil, subscription: now?.name)
        subscriptionChanged(before, now)
      }, prepare: knowStreams)
    connectors = Directory(
      contents.connectors, meta: meta, layout: layout, isShared: index != nil,
      make: { $0.connector(revision: $1, before: $2, maker: maker) },
      changed: { [cleanups] before, now in
        ledger.replace(before, with: now)
        cleanups.replace(before, with: now)
        index?.replace(before?.shards, with: now?.shards, of: nil)
        connectorChanged(before, now)
      }, prepare: knowStreams)
    queries = Directory(
      contents.queries, meta: meta, layout: layout, isShared: index != nil,
      make: { $0.query(.query, revision: $1, before: $2, maker: maker) },
      changed: { before, now in
        registerQuery(before, now)
        queryChanged(before, now)
      }, prepare: knowStreams)
    tokens = Directory(
      contents.tokens, meta: meta, layout: layout, isShared: index != nil,
      make: { Token($0, revision: $1, before: $2) },
      changed: { [tokenIndex] in tokenIndex.replace($0, with: $1) })
    inboxes = Directory(
      contents.inboxes, meta: meta, layout: layout, isShared: index != nil,
      make: { Inbox($0, revision: $1, before: $2) }, changed: { ledger.replace($0, with: $1) },
      prepare: knowStreams)
    registerStoredEntries(in: index, registerQuery)
  }

  /// Unlike `allQueries`, this does not depend on the ledger.
  private var allStoredQueries: [ContinuousQuery] {
    queries.entries(prefix: "", after: nil, limit: .max)
      + streams.entries(prefix: "", after: nil, limit: .max).compactMap(\.rows)
  }

  /// Does for the entries that were loaded at startup what the directories' watchers do for later ones.
  @_optimize(none)  // The optimizer of Swift 6.3.1 crashes on this function.
  private func registerStoredEntries(
    in index: ShardIndex?, _ registerQuery: Directory<ContinuousQuery>.Watcher
  ) {
    defer { for query in allStoredQueries { registerQuery(nil, query) } }
    for token in tokens.entries(prefix: "", after: nil, limit: .max) {
      tokenIndex.replace(nil, with: token)
    }
    for stream in streams.entries(prefix: "", after: nil, limit: .max) {
      ledger.replace(nil, with: stream)
      index?.replace(nil, with: stream.shards, of: stream.name)
      expiries.replace(nil, with: stream, isStored: true)
      erasures.replace(nil, with: stream)
    }
    for subscription in subscriptions.entries(prefix: "", after: nil, limit: .max) {
      ledger.replace(nil, with: subscription)
      cleanups.replace(nil, with: subscription)
      index?.replace(nil, with: [subscription.journal], of: nil, subscription: subscription.name)
    }
    for connector in connectors.entries(prefix: "", after: nil, limit: .max) {
      ledger.replace(nil, with: connector)
      cleanups.replace(nil, with: connector)
      index?.replace(nil, with: connector.shards, of: nil)
    }
    for inbox in inboxes.entries(prefix: "", after: nil, limit: .max) {
      ledger.replace(nil, with: inbox)
    }
  }

  /// Streams come first, because the other entries refer to them.
  var directories: [any AnyDirectory] {
    [streams, subscriptions, connectors, queries, tokens, inboxes]
  }

  package func directory(of kind: ResourceKind) -> any AnyDirectory {
    switch kind {
    case .stream, .view: streams
    case .subscription: subscriptions
    case .connector: connectors
    case .query: queries
    case .token: tokens
    case .inbox: inboxes
    }
  }

  /// Rejects new changes. Those that are already queued still run.
  package func stop() {
    for directory in directories { directory.stop() }
    shardIDs.stop()
  }

  /// Returns the stream with this name and incarnation, or nil if it was deleted or recreated.
  package func stream(named name: String, incarnation: UInt64) -> Stream? {
    streams.entry(named: name).flatMap { $0.incarnation == incarnation ? $0 : nil }
  }

  /// Loads every change committed before this call. Calls `then` on `executor`, with an error if that failed.
  package func catchUp(
    on executor: any Executor, then: @escaping @Sendable (CatalogError?) -> Void
  ) {
    // The store delivers pending watch notifications before any response, so this read acts as a barrier.
    meta.get(StoredStream.bucket, "-", on: executor) { [self] result in
      if let error = result.failure { return then(.unreadable(error)) }
      Self.reloadStale(directories[...], on: executor, then: then)
    }
  }

  /// Reloads the directories in order, and stops at the first error.
  private static func reloadStale(
    _ directories: ArraySlice<any AnyDirectory>, on executor: any Executor,
    then: @escaping @Sendable (CatalogError?) -> Void
  ) {
    guard let first = directories.first else { return then(nil) }
    first.reloadStale(on: executor) { error in
      if let error { return then(.unreadable(error)) }
      reloadStale(directories.dropFirst(), on: executor, then: then)
    }
  }

  /// Returns the stream that the subscription reads, or nil if it was deleted, even if the name has been reused.
  func source(of subscription: Subscription) -> Stream? {
    stream(named: subscription.spec.stream, incarnation: subscription.spec.streamIncarnation)
  }

  /// Returns the resources of `kind` that read or write this incarnation of the stream, in order of name.
  package func users(of stream: Stream, _ kind: ResourceKind) -> [any StreamUser] {
    ledger.users(of: stream.name, kind, prefix: "", after: nil, limit: .max)
      .compactMap { user(kind, named: $0) }
      .filter { $0.streamReferences.contains { $0.refers(to: stream) } }
  }

  package func user(_ kind: ResourceKind, named name: String) -> (any StreamUser)? {
    switch kind {
    case .subscription: subscriptions.entry(named: name)
    case .connector: connectors.entry(named: name)
    case .query: queries.entry(named: name)
    case .view: streams.entry(named: name)?.view
    case .inbox: inboxes.entry(named: name)
    case .stream, .token: nil
    }
  }
}
