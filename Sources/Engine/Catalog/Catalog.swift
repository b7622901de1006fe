// The in-memory catalog of streams, subscriptions, connectors, queries and tokens, and the rules for changing streams.
import Storage
import Synchronization
import Wire

/// Creates `Shard` handles from the state that the log store recovered.
struct ShardFactory: Sendable {
  let log: any LogStore
  let prefilled = PrefilledShards()

  func shards(_ ids: [ShardID], of stream: String? = nil) -> [Shard] {
    let recovered = log.recovered
    let times = (log as? any RecoveredTimestamps)?.recoveredTimestamps
    let empty = ShardSummary(earliest: .zero, tail: .zero, bytes: 0)
    return ids.enumerated().map { index, id in
      Shard(
        id: id, index: index, shardCount: ids.count, executor: log.executor(of: id),
        summary: recovered[id] ?? prefilled.take(id) ?? empty, streamName: stream,
        lastRecordAt: times?[id])
    }
  }
}

public struct CatalogLimits: Sendable {
  public var streamsMax = 100_000
  public var shardsMax = 200_000
  /// Replaces `shardsMax` in a cluster when a stream with an expiry or a content type is created.
  package var shortStreamShardsMax = 3000
  public var shardsPerStreamMax = 1024
  public var subscriptionsMax = 100_000
  public var connectorsMax = 10_000
  package var queriesPerNodeMax = 256
  public var tokensMax = 1_000_000
  public init() {}
}

final class Catalog: Sendable {
  typealias Reply<Value> = @Sendable (Result<Value, CatalogError>) -> Void

  let streams: Directory<Stream>
  let subscriptions: Directory<Subscription>
  let connectors: Directory<Connector>
  let queries: Directory<ContinuousQuery>
  let tokens: Directory<Token>
  let inboxes: Directory<Inbox>
  let tokenIndex = TokenIndex()
  let ledger = CatalogLedger()
  let streamWatchers = StreamWatchers()
  let shardIDs: ShardIDs
  let features: FeatureGate
  let expiries: ExpirySchedule
  let prefilled: PrefilledShards
  let time: any TimeSource
  let limits: CatalogLimits
  private let meta: any MetaStore

  /// - Parameters:
  ///   - index: Receives every shard in the catalog. Nil on a single server.
  ///   - streamRemoved: Called for each deleted stream.
  ///   - subscriptionChanged: Called for each change of a subscription, in order per name.
  ///   - connectorChanged: Called for each change of a connector, in order per name.
  ///   - queryChanged: Called for each change of a query or view, in order per name.
  init(
    _ contents: CatalogContents, meta: any MetaStore, maker: ShardFactory, index: ShardIndex?,
    time: any TimeSource, limits: CatalogLimits, cluster: Cluster? = nil,
    streamRemoved: @escaping @Sendable (Stream) -> Void,
    subscriptionChanged: @escaping Directory<Subscription>.Watcher,
    connectorChanged: @escaping Directory<Connector>.Watcher,
    queryChanged: @escaping Directory<ContinuousQuery>.Watcher = { _, _ in }
  ) {
    self.time = time
    self.limits = limits
    self.meta = meta
    shardIDs = ShardIDs(contents.shardIDs, meta: meta)
    features = FeatureGate(contents, meta: meta, cluster: cluster)
    prefilled = maker.prefilled
    let (ledger, expiries) = (ledger, ExpirySchedule(time))
    self.expiries = expiries
    let registerQuery: Directory<ContinuousQuery>.Watcher = { before, now in
      ledger.replace(query: before, with: now)
      index?.replace(before.map { [$0.journal] }, with: now.map { [$0.journal] }, of: nil)
    }
    let streamWatchers = streamWatchers
    streams = Directory(
      contents.streams, meta: meta, gate: features, isShared: index != nil,
      make: { document, revision, before in
        document.stream(
          revision: revision,
          shards: before?.shards ?? maker.shards(document.shards, of: document.name),
          view: document.view?.query(.view, revision: revision, before: before?.view, maker: maker),
          before: before, schedule: expiries)
      },
      changed: { before, now in
        ledger.replace(before, with: now)
        index?.replace(before?.shards, with: now?.shards, of: (now ?? before)?.name)
        expiries.replace(before, with: now)
        if let before, now == nil { streamRemoved(before) }
        streamWatchers.replace(before, with: now)
        guard (now ?? before)?.view != nil else { return }
        registerQuery(before?.view, now?.view)
        queryChanged(before?.view, now?.view)
      })
    // Streams are reloaded before the entries that refer to them. Otherwise a new stream would appear to be deleted.
    let knowStreams: @Sendable (any Executor, @escaping @Sendable (MetaError?) -> Void) -> Void = {
      [streams] in streams.reloadStale(on: $0, then: $1)
    }
    subscriptions = Directory(
      contents.subscriptions, meta: meta, gate: features, isShared: index != nil,
      make: { document, revision, before in
        document.subscription(
          revision: revision, journal: before?.journal ?? maker.shards([document.journal])[0],
          local: before?.local)
      },
      changed: { before, now in
        ledger.replace(before, with: now)
        index?.replace((before?.journal).map { [$0] }, with: (now?.journal).map { [$0] }, of: nil)
        subscriptionChanged(before, now)
      }, prepare: knowStreams)
    connectors = Directory(
      contents.connectors, meta: meta, gate: features, isShared: index != nil,
      make: { $0.connector(revision: $1, before: $2, maker: maker) },
      changed: { before, now in
        ledger.replace(before, with: now)
        index?.replace(before?.shards, with: now?.shards, of: nil)
        connectorChanged(before, now)
      }, prepare: knowStreams)
    queries = Directory(
      contents.queries, meta: meta, gate: features, isShared: index != nil,
      make: { $0.query(.query, revision: $1, before: $2, maker: maker) },
      changed: { before, now in
        registerQuery(before, now)
        queryChanged(before, now)
      }, prepare: knowStreams)
    tokens = Directory(
      contents.tokens, meta: meta, gate: features, isShared: index != nil,
      make: { Token($0, revision: $1, before: $2) },
      changed: { [tokenIndex] in tokenIndex.replace($0, with: $1) })
    inboxes = Directory(
      contents.inboxes, meta: meta, gate: features, isShared: index != nil,
      make: { Inbox($0, revision: $1, before: $2) }, changed: { _, _ in }, prepare: knowStreams)
    registerStoredEntries(in: index, registerQuery)
  }

  /// Unlike `allQueries`, this does not depend on the ledger.
  private var allStoredQueries: [ContinuousQuery] {
    queries.entries(prefix: "", after: nil, limit: .max)
      + streams.entries(prefix: "", after: nil, limit: .max).compactMap(\.view)
  }

  /// Does for the entries that were loaded at startup what the directories' watchers do for later ones.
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
    }
    for subscription in subscriptions.entries(prefix: "", after: nil, limit: .max) {
      ledger.replace(nil, with: subscription)
      index?.replace(nil, with: [subscription.journal], of: nil)
    }
    for connector in connectors.entries(prefix: "", after: nil, limit: .max) {
      ledger.replace(nil, with: connector)
      index?.replace(nil, with: connector.shards, of: nil)
    }
  }

  /// Rejects new changes. Those that are already queued still run.
  func stop() {
    streams.stop()
    subscriptions.stop()
    connectors.stop()
    queries.stop()
    tokens.stop()
    inboxes.stop()
    shardIDs.stop()
  }
}

// MARK: Streams

extension Catalog {
  func ensureStream(
    _ name: String, _ fields: StreamFields, content: InitialContent? = nil, createOnly: Bool,
    on executor: any Executor,
    reply: @escaping Reply<Directory<Stream>.Ensured>
  ) {
    streams.ensure(
      name, createOnly: createOnly, on: executor,
      differences: { fields.differences(from: $0.spec) },
      draft: { [self] reply in
        draft(name, fields.spec, on: executor) { drafted in
          guard let content, case .success(let document) = drafted else { return reply(drafted) }
          content.write(for: document, reply: reply)
        }
      },
      reply: reply)
  }

  /// Returns a description of the limit that a new stream would exceed, or nil if there is none.
  private func exceededLimit(_ name: String, _ spec: StreamSpec) -> String? {
    if spec.shardCount > limits.shardsPerStreamMax {
      return "A stream can have at most \(limits.shardsPerStreamMax) shards."
    }
    if ResourceName.isSystemStream(name) { return nil }
    if streams.count >= limits.streamsMax {
      return "This node has reached its limit of \(limits.streamsMax) streams. Delete a stream or "
        + "raise --streams-max."
    }
    let shardCount = ledger.shardCount + spec.shardCount
    guard streams.isShared else {
      guard shardCount > limits.shardsMax else { return nil }
      return "The stream would exceed this node's limit of \(limits.shardsMax) shards. Use fewer "
        + "shards or raise --shards-max."
    }
    let isShort = !spec.lifecycle.isEmpty && limits.shortStreamShardsMax < limits.shardsMax
    let (limit, flag) =
      isShort
      ? (limits.shortStreamShardsMax, "short-stream-shards-max") : (limits.shardsMax, "shards-max")
    guard shardCount > limit else { return nil }
    return "The stream would exceed the cluster's limit of \(limit) shards, each of which is a "
      + "NATS stream. Delete streams, let them expire sooner, or raise --\(flag) on every node."
  }

  func draft(
    _ name: String, _ spec: StreamSpec, on executor: any Executor,
    reply: @escaping Reply<StoredStream>
  ) {
    if let reason = exceededLimit(name, spec) { return reply(.failure(.limit(reason))) }
    // A fork accepts the offsets of its source, which depend on the source's restores.
    let source = spec.lifecycle.fork.flatMap {
      stream(named: $0.source, incarnation: $0.sourceIncarnation)
    }
    shardIDs.allocate(spec.shardCount, on: executor) { [time] taken in
      reply(
        taken.map { ids in
          var document = StoredStream(name: name, spec: spec, createdAt: time.now, shards: ids)
          if let source { document.restores = source.restores }
          return document
        })
    }
  }

  func changeStream(
    _ name: String, _ fields: StreamFields, ifRevision: Revision?, on executor: any Executor,
    reply: @escaping Reply<Stream>
  ) {
    streams.change(
      name, ifRevision: ifRevision, on: executor,
      edit: { [time] stream, reply in
        if case .set(let count) = fields.shardCount, count != stream.spec.shardCount {
          return reply(.failure(.fixed(field: "shards")))
        }
        var document = stream.document
        fields.patch(&document.spec)
        let (old, new) = (stream.spec.lifecycle, document.spec.lifecycle)
        guard new.contentType == old.contentType else {
          return reply(.failure(.fixed(field: "content_type")))
        }
        guard new.expiry == nil || name != ResourceName.auditStream else {
          let field = new.idleTTL == nil ? "expires_at" : "idle_ttl"
          return reply(.failure(.invalid(field: field, reason: "the audit stream cannot expire.")))
        }
        if new.expiry != old.expiry { document.usedAt = new.expiry == nil ? nil : time.now }
        reply(.success(document))
      },
      reply: reply)
  }

  /// Sets `used_at`, unless the stream has been deleted or has lost its idle TTL.
  func storeUse(
    of stream: Stream, at time: Timestamp, on executor: any Executor, reply: @escaping Reply<Stream>
  ) {
    streams.change(
      stream.name, ifRevision: nil, on: executor,
      edit: { current, reply in
        var document = current.document
        // Another write may have renewed it in the meantime.
        if current.incarnation == stream.incarnation, current.usedAt == stream.usedAt,
          current.spec.lifecycle.idleTTL != nil
        {
          document.usedAt = time
        }
        reply(.success(document))
      },
      reply: reply)
  }

  /// Returns the stream with this name and incarnation, or nil if it was deleted or recreated.
  func stream(named name: String, incarnation: UInt64) -> Stream? {
    streams.entry(named: name).flatMap { $0.incarnation == incarnation ? $0 : nil }
  }

  /// Loads every change committed before this call. Calls `then` on `executor`, with an error if that failed.
  func catchUp(
    on executor: any Executor, then: @escaping @Sendable (CatalogError?) -> Void
  ) {
    // The store delivers pending watch notifications before any response, so this read acts as a barrier.
    meta.get(StoredStream.bucket, "-", on: executor) { [self] result in
      if let error = result.failure { return then(.unreadable(error)) }
      let directories: [any Reloadable] = [
        streams, subscriptions, connectors, queries, tokens, inboxes,
      ]
      Self.reloadStale(directories[...], on: executor, then: then)
    }
  }

  /// Reloads the directories in order, and stops at the first error.
  private static func reloadStale(
    _ directories: ArraySlice<any Reloadable>, on executor: any Executor,
    then: @escaping @Sendable (CatalogError?) -> Void
  ) {
    guard let first = directories.first else { return then(nil) }
    first.reloadStale(on: executor) { error in
      if let error { return then(.unreadable(error)) }
      reloadStale(directories.dropFirst(), on: executor, then: then)
    }
  }

  /// - Parameters:
  ///   - force: Whether to delete a stream that is in use. Its readers then fail with `.streamReplaced`.
  ///   - isView: Whether the request is to delete a view. Only such a request deletes a view's stream.
  func deleteStream(
    _ name: String, ifRevision: Revision?, force: Bool, isView: Bool = false,
    on executor: any Executor,
    reply: @escaping Reply<Void>
  ) {
    guard force || !streams.isShared else {
      // Another node may have just created a subscription or connector for this stream.
      return catchUp(on: executor) { [self] unknown in
        if let unknown { return reply(.failure(unknown)) }
        deleteKnown(
          name, ifRevision: ifRevision, force: force, isView: isView, on: executor, reply: reply)
      }
    }
    deleteKnown(
      name, ifRevision: ifRevision, force: force, isView: isView, on: executor, reply: reply)
  }

  private func deleteKnown(
    _ name: String, ifRevision: Revision?, force: Bool, isView: Bool, on executor: any Executor,
    reply: @escaping Reply<Void>
  ) {
    streams.delete(
      name, ifRevision: ifRevision, on: executor,
      allow: { [self] stream throws(CatalogError) in
        guard isView == (stream.view != nil) else {
          throw isView ? .notFound : .belongsToView(name)
        }
        if force { return }
        let (subscriptions, connectors) = (subscriptions(using: stream), connectors(using: stream))
        guard subscriptions.count + connectors.count == 0, !isUsedByQuery(stream) else {
          throw .inUse(subscriptions: subscriptions, connectors: connectors)
        }
      },
      reply: reply)
  }

  /// The subscriptions that read this incarnation, send dead letters to this name, or have claimed the stream.
  private func subscriptions(using stream: Stream) -> StreamUsers {
    users(of: stream, .subscription) { name in
      guard let spec = subscriptions.entry(named: name)?.spec else { return false }
      return spec.deadLetter == stream.name
        || (spec.stream == stream.name && spec.streamIncarnation == stream.incarnation)
    }
  }

  /// The connectors that use this incarnation or have claimed the stream.
  private func connectors(using stream: Stream) -> StreamUsers {
    let use = ConnectorSpec.Use(name: stream.name, incarnation: stream.incarnation)
    return users(of: stream, .connector) { name in
      connectors.entry(named: name)?.spec.streams.contains(use) ?? false
    }
  }

  private func users(
    of stream: Stream, _ kind: StreamUserKind, where isUser: (String) -> Bool
  ) -> StreamUsers {
    let users = ledger.users(of: stream.name, kind, prefix: "", after: nil, limit: .max)
      .filter(isUser)
    let others = Set(ledger.claims(on: stream.name, kind)).subtracting(users).sorted()
    return StreamUsers(users + others)
  }
}

// MARK: - Subscriptions

extension Catalog {
  /// Resolves a start position to one offset per shard of the stream.
  typealias StartResolver =
    @Sendable (Stream, SubscriptionStart, _ reply: @escaping Reply<[Offset]>) -> Void

  /// Returns the stream that the subscription reads, or nil if it was deleted, even if the name has been reused.
  func source(of subscription: Subscription) -> Stream? {
    stream(named: subscription.spec.stream, incarnation: subscription.spec.streamIncarnation)
  }

  private func checkSource(of subscription: Subscription) throws(CatalogError) {
    guard source(of: subscription) != nil else {
      throw .streamReplaced(subscription.spec.stream)
    }
  }

  // MARK: Creating

  /// - Parameter freshSecret: The signing secret for a webhook whose request specifies none.
  func ensureSubscription(
    _ name: String, _ fields: SubscriptionFields, createOnly: Bool, freshSecret: SigningSecret,
    resolveStart: @escaping StartResolver, on executor: any Executor,
    reply: @escaping Reply<Directory<Subscription>.Ensured>
  ) {
    // The claims are held until the subscription is visible or its creation has failed.
    let claims = StreamClaims(of: .subscription, name, in: self)
    subscriptions.ensure(
      name, createOnly: createOnly, on: executor,
      differences: { [self] subscription throws(CatalogError) in
        try checkSource(of: subscription)
        return fields.differences(from: subscription.spec)
      },
      draft: { [self] reply in
        let spec: SubscriptionSpec
        do throws(CatalogError) {
          spec = try draft(fields, freshSecret: freshSecret)
        } catch {
          return reply(.failure(error))
        }
        bind(spec, claims, resolveStart: resolveStart, on: executor) { [self] bound in
          proceed(with: bound, or: reply) { spec in
            shardIDs.allocate(1, on: executor) { [time] taken in
              reply(
                taken.map { ids in
                  StoredSubscription(
                    name: name, spec: spec, createdAt: time.now, journal: ids[0])
                })
            }
          }
        }
      },
      reply: { result in
        claims.release()
        reply(result)
      })
  }

  /// Builds the requested spec, without the stream's incarnation and start offsets, which `bind` adds.
  private func draft(
    _ fields: SubscriptionFields, freshSecret: SigningSecret
  ) throws(CatalogError) -> SubscriptionSpec {
    guard subscriptions.count < limits.subscriptionsMax else {
      throw .limit(
        "This node has reached its limit of \(limits.subscriptionsMax) subscriptions. Delete a "
          + "subscription or raise --subscriptions-max."
      )
    }
    guard case .set(let stream) = fields.stream else { throw .missing(field: "stream") }
    var spec = SubscriptionSpec(
      stream: stream, streamIncarnation: 0, start: .earliest, startPlaces: [])
    if case .set(let start) = fields.start { spec.start = start }
    if case .set(let ordering) = fields.ordering { spec.ordering = ordering }
    try fields.patch(&spec, freshSecret: freshSecret, now: time.now)
    return spec
  }

  /// Claims the streams that `spec` names, and fills in the source's incarnation and the start offsets.
  private func bind(
    _ spec: SubscriptionSpec, _ claims: StreamClaims, resolveStart: @escaping StartResolver,
    on executor: any Executor, reply: @escaping Reply<SubscriptionSpec>
  ) {
    claims.claim(spec.stream, field: "stream", on: executor) { [self] claimed in
      proceed(with: claimed, or: reply) { stream in
        claimDeadLetter(of: spec, claims, on: executor) { [self] claimed in
          proceed(with: claimed, or: reply) {
            resolveStart(stream, spec.start) { found in
              reply(
                found.map { places in
                  var bound = spec
                  bound.streamIncarnation = stream.incarnation
                  bound.startPlaces = places
                  return bound
                })
            }
          }
        }
      }
    }
  }

  private func claimDeadLetter(
    of spec: SubscriptionSpec, _ claims: StreamClaims, on executor: any Executor,
    reply: @escaping Reply<Void>
  ) {
    guard let deadLetter = spec.deadLetter else { return reply(.success(())) }
    claims.claimForAppending(deadLetter, field: "dead_letter.stream", on: executor) {
      reply($0.map { _ in })
    }
  }

  func proceed<Value, Other>(
    with result: Result<Value, CatalogError>, or reply: Reply<Other>, _ then: (Value) -> Void
  ) {
    switch result {
    case .success(let value): then(value)
    case .failure(let error): reply(.failure(error))
    }
  }

  // MARK: Changing

  func changeSubscription(
    _ name: String, _ fields: SubscriptionFields, ifRevision: Revision?, freshSecret: SigningSecret,
    on executor: any Executor, reply: @escaping Reply<Subscription>
  ) {
    let claims = StreamClaims(of: .subscription, name, in: self)
    subscriptions.change(
      name, ifRevision: ifRevision, on: executor,
      edit: { [self] subscription, reply in
        var document = subscription.document
        do throws(CatalogError) {
          try checkSource(of: subscription)
          try fields.patch(&document.spec, freshSecret: freshSecret, now: time.now)
        } catch {
          return reply(.failure(error))
        }
        let changed = document
        guard changed.spec.deadLetter != subscription.spec.deadLetter else {
          return reply(.success(changed))
        }
        claimDeadLetter(of: changed.spec, claims, on: executor) { claimed in
          reply(claimed.map { changed })
        }
      },
      reply: { result in
        claims.release()
        reply(result)
      })
  }

  /// Applies `rule` to this incarnation of the subscription. Fails with `.notFound` if the name has been reused.
  func edit(
    _ subscription: Subscription, ifRevision: Revision?, on executor: any Executor,
    by rule: @escaping @Sendable (inout SubscriptionSpec) throws(CatalogError) -> Void,
    reply: @escaping Reply<Subscription>
  ) {
    subscriptions.change(
      subscription.name, ifRevision: ifRevision, on: executor,
      edit: { [self] now, reply in
        guard now.incarnation == subscription.incarnation else {
          return reply(.failure(.notFound))
        }
        var document = now.document
        do throws(CatalogError) {
          try checkSource(of: now)
          try rule(&document.spec)
        } catch {
          return reply(.failure(error))
        }
        reply(.success(document))
      },
      reply: reply)
  }

  func deleteSubscription(
    _ name: String, ifRevision: Revision?, on executor: any Executor, reply: @escaping Reply<Void>
  ) {
    subscriptions.delete(
      name, ifRevision: ifRevision, on: executor,
      allow: { _ throws(CatalogError) in }, reply: reply)
  }
}

// MARK: - Connectors

extension Catalog {
  typealias ConnectorDrafting = @Sendable () throws(CatalogError) -> ConnectorDraft
  typealias ConnectorEdit = @Sendable (Connector) throws(CatalogError) -> ConnectorDraft

  func ensureConnector(
    _ name: String, createOnly: Bool,
    differences: @escaping @Sendable (Connector) throws(CatalogError) -> [String],
    draft: @escaping ConnectorDrafting, on executor: any Executor,
    reply: @escaping Reply<Directory<Connector>.Ensured>
  ) {
    // The claims are held until the connector is visible or its creation has failed.
    let claims = StreamClaims(of: .connector, name, in: self)
    connectors.ensure(
      name, createOnly: createOnly, on: executor, differences: differences,
      draft: { [self] reply in
        guard connectors.count < limits.connectorsMax else {
          return reply(
            .failure(
              .limit(
                "This node has reached its limit of \(limits.connectorsMax) connectors. Delete a "
                  + "connector first.")))
        }
        let wanted: ConnectorDraft
        do throws(CatalogError) { wanted = try draft() } catch { return reply(.failure(error)) }
        bind(wanted.streams[...], wanted.unbound, to: [], claims, on: executor) { [self] bound in
          proceed(with: bound, or: reply) { spec in
            shardIDs.allocate(2, on: executor) { [time] taken in
              reply(
                taken.map { ids in
                  StoredConnector(
                    name: name, spec: spec, createdAt: time.now, journal: ids[0], log: ids[1])
                })
            }
          }
        }
      },
      reply: { result in
        claims.release()
        reply(result)
      })
  }

  func changeConnector(
    _ name: String, incarnation: UInt64?, ifRevision: Revision?, edit: @escaping ConnectorEdit,
    on executor: any Executor, reply: @escaping Reply<Connector>
  ) {
    let claims = StreamClaims(of: .connector, name, in: self)
    connectors.change(
      name, ifRevision: ifRevision, on: executor,
      edit: { [self] connector, reply in
        guard incarnation == nil || incarnation == connector.incarnation else {
          return reply(.failure(.notFound))
        }
        let wanted: ConnectorDraft
        do throws(CatalogError) { wanted = try edit(connector) } catch {
          return reply(.failure(error))
        }
        let known = connector.spec.streams
        bind(wanted.streams[...], wanted.unbound, to: known, claims, on: executor) { bound in
          reply(
            bound.map { spec in
              var document = connector.document
              document.spec = spec
              return document
            })
        }
      },
      reply: { result in
        claims.release()
        reply(result)
      })
  }

  /// Resolves the names in `remaining` to their current incarnations. A name that is already in `bound` keeps its
  /// incarnation, even if that stream has been deleted.
  /// `spec` contains the streams that are already resolved.
  private func bind(
    _ remaining: ArraySlice<(field: String, name: String)>, _ spec: ConnectorSpec,
    to bound: [ConnectorSpec.Use], _ claims: StreamClaims, on executor: any Executor,
    reply: @escaping Reply<ConnectorSpec>
  ) {
    var (remaining, spec) = (remaining, spec)
    while let (field, name) = remaining.popFirst() {
      if spec.streams.contains(where: { $0.name == name }) { continue }
      if let known = bound.first(where: { $0.name == name }) {
        spec.streams.append(known)
        continue
      }
      let (unresolved, before) = (remaining, spec)
      return claims.claim(name, field: field, on: executor) { [self] claimed in
        proceed(with: claimed, or: reply) { stream in
          if stream.view != nil, before.settings["sink"] == nil {
            return reply(.failure(.appendsToView(name, field: field)))
          }
          var spec = before
          spec.streams.append(ConnectorSpec.Use(name: stream.name, incarnation: stream.incarnation))
          bind(unresolved, spec, to: bound, claims, on: executor, reply: reply)
        }
      }
    }
    reply(.success(spec))
  }
}

private protocol Reloadable: Sendable {
  func reloadStale(on executor: any Executor, then: @escaping @Sendable (MetaError?) -> Void)
}

extension Directory: Reloadable {}
