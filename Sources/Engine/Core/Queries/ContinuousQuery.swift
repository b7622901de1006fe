// The catalog entry of a continuous query or a view, and the Engine's lookups of it.
import Synchronization
import Wire

package struct QuerySpec: Sendable, Equatable {
  package struct Input: Sendable, Equatable {
    package var stream: ConnectorSpec.Use
    /// The offset in each shard from which this generation reads.
    package var start: [Offset]
    /// Whether the stream is known to belong to a view.
    package var isView: Bool
    /// Whether the stream is a declared table whose rows are read first. `start` then does not apply.
    package var isTable: Bool

    package init(
      stream: ConnectorSpec.Use, start: [Offset], isView: Bool = false, isTable: Bool = false
    ) {
      self.isView = isView
      self.isTable = isTable
      self.stream = stream
      self.start = start
    }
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
  /// Whether a restore lost the journal, so that running this generation would repeat its output.
  package var needsReset = false
  /// The number of this generation's rejected records whose loss an operator has accepted.
  package var dismissedRejections = 0
  /// The name of the token that created the query or view. Nil if that is unknown.
  package var createdBy: String?
  package var erasures = StateErasures()
  /// When a view stopped reading each of these streams, by name. Its earlier rows can still have their data.
  package var formerInputs: [String: Timestamp] = [:]

  /// The dead-letter stream, if the server has created it because the settings name none.
  package var rejectedStream: ConnectorSpec.Use? {
    settings["dead_letter"] == nil ? deadLetter : nil
  }

  package init(
    settings: JSONValue, inputs: [Input] = [], into: ConnectorSpec.Use? = nil,
    deadLetter: ConnectorSpec.Use? = nil, isPaused: Bool = false, generation: UInt64 = 0,
    createdBy: String? = nil
  ) {
    self.settings = settings
    self.inputs = inputs
    self.into = into
    self.deadLetter = deadLetter
    self.isPaused = isPaused
    self.generation = generation
    self.createdBy = createdBy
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
    /// Keeps the latest record of each key of the stream with the same name, and is part of that stream's entry. It
    /// has no output, because the stream itself has the changes.
    case table
  }

  package let kind: Kind
  package let name: String
  package let spec: QuerySpec
  package let createdAt: Timestamp
  package let revision: Revision
  /// The shard that stores the steps. The query runs on the node that owns it (`Engine.home(of:)`).
  package let journal: Shard
  package let stateSize: StateSizeCell

  init(
    kind: Kind, name: String, spec: QuerySpec, createdAt: Timestamp, revision: Revision,
    journal: Shard, stateSize: StateSizeCell
  ) {
    self.kind = kind
    self.name = name
    self.spec = spec
    self.createdAt = createdAt
    self.revision = revision
    self.journal = journal
    self.stateSize = stateSize
  }

  /// Distinguishes this query or view from all others, including earlier and later ones with the same name.
  package var incarnation: UInt64 { journal.id.rawValue }
  package var version: EntryVersion { EntryVersion(incarnation: incarnation, revision: revision) }

  /// The name of the stream that receives the results.
  package var outputName: String { spec.into?.name ?? name }

  /// The producer ID with which it appends to every shard. Clients cannot use this prefix.
  package var producer: String { Self.producerPrefix + String(incarnation) }
  static let producerPrefix = "_query."
}

/// The last size of a query's state that this node has learned, for quotas. All revisions share one. Thread-safe.
package final class StateSizeCell: Sendable {
  private let value = Atomic(0)

  package var bytes: Int {
    get { value.load(ordering: .relaxed) }
    set { value.store(newValue, ordering: .relaxed) }
  }
}

extension Engine {
  /// Returns the current query or view with this name. It is cheap, and any thread may call it.
  package func query(_ kind: ContinuousQuery.Kind, named name: String) -> ContinuousQuery? {
    switch kind {
    case .query: catalog.queries.entry(named: name)
    case .view: stream(named: name)?.view
    case .table: stream(named: name)?.table
    }
  }

  /// Returns up to `limit` queries or views that start with `prefix` and sort after `after`, in order of name.
  package func queries(
    _ kind: ContinuousQuery.Kind, prefix: String, after: String?, limit: Int
  ) -> [ContinuousQuery] {
    guard kind != .query else {
      return catalog.queries.entries(prefix: prefix, after: after, limit: limit)
    }
    return catalog.ledger.names(of: kind, prefix: prefix, after: after, limit: limit)
      .compactMap { query(kind, named: $0) }
  }

  /// All queries, followed by all views and all tables.
  package var allQueries: [ContinuousQuery] {
    ContinuousQuery.Kind.allCases.flatMap { queries($0, prefix: "", after: nil, limit: .max) }
  }

  /// The queries and views that read or append to this incarnation of the stream, other than the stream's own view.
  package func queries(using stream: Stream) -> [ContinuousQuery] {
    (catalog.users(of: stream, .query) + catalog.users(of: stream, .view))
      .compactMap { $0 as? ContinuousQuery }
  }

  /// The queries whose `into` is the stream.
  package func queries(writing stream: Stream) -> [ContinuousQuery] {
    catalog.users(of: stream, .query).compactMap { $0 as? ContinuousQuery }
      .filter { $0.spec.into == stream.use }
  }

  /// Returns the stream that receives the results: a query's `into`, or the stream of a view or table. Nil if it
  /// was deleted.
  package func output(of query: ContinuousQuery) -> Stream? {
    guard query.kind != .query else { return query.spec.into.flatMap(stream(of:)) }
    return stream(named: query.name).flatMap {
      $0.rows?.incarnation == query.incarnation ? $0 : nil
    }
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
