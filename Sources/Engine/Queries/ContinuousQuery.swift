// The catalog entry of a continuous query or a view, and the Engine's operations on it.
import Storage
import Wire

package struct QuerySpec: Sendable, Equatable {
  package struct Input: Sendable, Equatable {
    package var stream: ConnectorSpec.Use
    /// The offset in each shard from which this generation reads.
    package var start: [Offset]
  }
  /// The statement and its options, which the IO module interprets. The Engine only stores them.
  package var settings: JSONValue
  /// One for each table of the statement, so a stream can occur more than once.
  package var inputs: [Input] = []
  /// Nil for a view, which appends to its own stream.
  package var into: ConnectorSpec.Use?
  package var deadLetter: ConnectorSpec.Use?
  package var isPaused = false
  /// The number of resets.
  package var generation: UInt64 = 0

  var outputs: [ConnectorSpec.Use] { [into, deadLetter].compactMap { $0 } }
  var uses: [ConnectorSpec.Use] { inputs.map(\.stream) + outputs }
}

/// The requested configuration of a query or view, before its stream names are resolved.
package struct QueryDraft: Sendable {
  package var settings: JSONValue
  package var inputs: [(stream: String, start: SubscriptionStart)]
  package var into: String?
  package var deadLetter: String?

  package init(
    settings: JSONValue, inputs: [(stream: String, start: SubscriptionStart)], into: String?,
    deadLetter: String?
  ) {
    self.settings = settings
    self.inputs = inputs
    self.into = into
    self.deadLetter = deadLetter
  }
}

/// One revision of a query or view. A change creates a new object that shares the journal.
package final class ContinuousQuery: Sendable {
  package enum Kind: String, Sendable, CaseIterable {
    /// Appends its results to a stream that exists independently.
    case query
    /// Keeps its results as rows. It is part of the catalog entry of the stream with the same name, which receives its
    /// changes, so that the two are created and deleted atomically.
    case view
  }

  package let kind: Kind
  package let name: String
  package let spec: QuerySpec
  package let createdAt: Timestamp
  package let revision: Revision
  /// The shard that stores the steps. The query runs on the node that owns it (`Engine.home(of:)`).
  package let journal: Shard

  init(
    kind: Kind, name: String, spec: QuerySpec, createdAt: Timestamp, revision: Revision,
    journal: Shard
  ) {
    self.kind = kind
    self.name = name
    self.spec = spec
    self.createdAt = createdAt
    self.revision = revision
    self.journal = journal
  }

  /// Distinguishes this query or view from all others, including earlier and later ones with the same name.
  package var incarnation: UInt64 { journal.id.rawValue }
  package var version: EntryVersion { EntryVersion(incarnation: incarnation, revision: revision) }

  /// The producer ID with which it appends to every shard. Clients cannot use this prefix.
  package var producer: String { Self.producerPrefix + String(incarnation) }
  static let producerPrefix = "_query."
}

extension Engine {
  package typealias QueryReply<Value> = @Sendable (Result<Value, CatalogError>) -> Void

  package enum QueryOutcome: Sendable {
    case created(ContinuousQuery)
    case exists(ContinuousQuery)
  }

  /// Returns the current query or view with this name. It is cheap, and any thread may call it.
  package func query(_ kind: ContinuousQuery.Kind, named name: String) -> ContinuousQuery? {
    catalog.query(kind, named: name)
  }

  /// Returns up to `limit` queries or views that start with `prefix` and sort after `after`, in order of name.
  package func queries(
    _ kind: ContinuousQuery.Kind, prefix: String, after: String?, limit: Int
  ) -> [ContinuousQuery] {
    catalog.queries(kind, prefix: prefix, after: after, limit: limit)
  }

  /// All queries, followed by all views.
  package var allQueries: [ContinuousQuery] { catalog.allQueries }

  /// The queries and views that read or append to this incarnation of the stream, other than the stream's own view.
  package func queries(using stream: Stream) -> [ContinuousQuery] { catalog.queries(using: stream) }

  /// Returns the stream that receives the results: a query's `into`, or a view's own stream. Nil if it was deleted.
  package func output(of query: ContinuousQuery) -> Stream? {
    guard query.kind == .view else { return query.spec.into.flatMap(stream(of:)) }
    return stream(named: query.name).flatMap {
      $0.view?.incarnation == query.incarnation ? $0 : nil
    }
  }

  /// Reloads a query or view from the store, like `learn(_:named:on:then:)`.
  package func learnQuery(
    _ kind: ContinuousQuery.Kind, named name: String, on executor: any Executor,
    then: @escaping @Sendable (CatalogError?) -> Void
  ) {
    guard kind == .query else { return learn(.stream, named: name, on: executor, then: then) }
    catalog.queries.refresh(name, on: executor) { then($0.map(CatalogError.unreadable)) }
  }

  /// Calls `watcher`, on any thread, after each creation, change or deletion of a query or view, in order per name.
  /// Replaces the previous watcher.
  package func watchQueries(
    _ watcher: @escaping @Sendable (_ before: ContinuousQuery?, _ now: ContinuousQuery?) -> Void
  ) {
    queryChanges.watch(watcher)
  }

  /// Requests permission for one run of the query or view, as for a connector.
  package func grantRun(
    of query: ContinuousQuery, on executor: any Executor,
    reply: @escaping @Sendable (RunGrant) -> Void
  ) {
    runEpochs.grant(query.journal, to: query.kind.rawValue, of: self, on: executor, reply: reply)
  }

  // MARK: Changing

  /// Creates the query or view, or checks that the existing one matches. Missing output streams are created.
  /// - Parameter differences: Returns the names of the requested fields that differ from the existing entry.
  package func ensureQuery(
    _ kind: ContinuousQuery.Kind, _ name: String, _ draft: QueryDraft, createOnly: Bool,
    differences: @escaping @Sendable (ContinuousQuery) -> [String], on executor: any Executor,
    reply: @escaping QueryReply<QueryOutcome>
  ) {
    let binder = QueryBinder(kind, name, draft, engine: self, on: executor)
    let finish: QueryReply<Directory<ContinuousQuery>.Ensured> = { [self] result in
      binder.release()
      propagate(
        result, of: CatalogNotification(kind, name), created: QueryOutcome.created,
        exists: QueryOutcome.exists, on: executor, reply: reply)
    }
    binder.bindIfNew { [catalog] bound in
      catalog.proceed(with: bound, or: finish) { spec in
        catalog.ensureQuery(
          kind, name, spec, createOnly: createOnly, differences: differences, on: executor,
          reply: finish)
      }
    }
  }

  /// Pauses or resumes this incarnation. Setting the current state again has no effect.
  package func setPaused(
    _ isPaused: Bool, of query: ContinuousQuery, ifRevision: Revision?, on executor: any Executor,
    reply: @escaping QueryReply<ContinuousQuery>
  ) {
    catalog.change(query, ifRevision: ifRevision, on: executor) { spec in
      spec.isPaused = isPaused
    } reply: { [self] result in
      propagate(result, of: CatalogNotification(query.kind, query.name), on: executor, reply: reply)
    }
  }

  /// Starts a new generation, which is bound to the streams that now have the names in `draft`.
  package func reset(
    _ query: ContinuousQuery, to draft: QueryDraft, ifRevision: Revision?,
    on executor: any Executor, reply: @escaping QueryReply<ContinuousQuery>
  ) {
    let binder = QueryBinder(query.kind, query.name, draft, engine: self, on: executor)
    let finish: QueryReply<ContinuousQuery> = { [self] result in
      binder.release()
      propagate(result, of: CatalogNotification(query.kind, query.name), on: executor, reply: reply)
    }
    binder.rebind { [catalog] bound in
      catalog.proceed(with: bound, or: finish) { bound in
        catalog.change(query, ifRevision: ifRevision, on: executor) { spec in
          (spec.inputs, spec.into, spec.deadLetter) = (bound.inputs, bound.into, bound.deadLetter)
          spec.generation += 1
        } reply: {
          finish($0)
        }
      }
    }
  }

  /// Deletes the query or view with its journal. A view's stream is deleted with it, but a query's streams are not.
  /// - Parameter force: Whether to delete a view whose stream is in use instead of failing with `.inUse`.
  package func deleteQuery(
    _ kind: ContinuousQuery.Kind, _ name: String, ifRevision: Revision?, force: Bool,
    on executor: any Executor, reply: @escaping QueryReply<Void>
  ) {
    let finish: QueryReply<Void> = { [self] result in
      if kind == .view, force, case .success = result { endSubscriptions(of: name) }
      propagate(result, of: CatalogNotification(kind, name), on: executor, reply: reply)
    }
    guard kind == .query else {
      return catalog.deleteStream(
        name, ifRevision: ifRevision, force: force, isView: true, on: executor, reply: finish)
    }
    catalog.queries.delete(
      name, ifRevision: ifRevision, on: executor, allow: { _ in }, reply: finish)
  }
}

/// Notifies the watcher of changes to queries and views.
final class QueryChanges: Sendable {
  typealias Watcher = Directory<ContinuousQuery>.Watcher
  private let services: OwnerServices
  private let box = WatcherBox<Watcher>()

  init(_ services: OwnerServices) { self.services = services }

  func watch(_ watcher: @escaping Watcher) { box.watcher = watcher }

  /// Call this after a change is durable, in order per name. Any thread may call it.
  func announce(_ before: ContinuousQuery?, _ now: ContinuousQuery?) {
    if let before, now == nil { services.remove(before.journal) }
    box.watcher?(before, now)
  }
}
