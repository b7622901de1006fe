// A connector's catalog entry: its settings, the streams that it uses, and its own two shards.
import Synchronization
import Wire

package struct ConnectorSpec: Sendable, Equatable {
  /// A reference to one incarnation of a stream.
  package struct Use: Sendable, Equatable {
    package var name: String
    package var incarnation: UInt64
    package init(name: String, incarnation: UInt64) {
      self.name = name
      self.incarnation = incarnation
    }
  }
  /// The streams that the connector reads or appends to, without duplicates. Each is bound when it is first named.
  package var streams: [Use]
  /// The settings that the IO module interprets. The Engine only stores them.
  package var settings: JSONValue
  /// The name of the token that created the connector. Nil if that is unknown.
  package var createdBy: String?
  package var configurers = Configurers()
  package var cleanup = JournalCleanup()
  package init(streams: [Use], settings: JSONValue) {
    self.streams = streams
    self.settings = settings
  }

  /// A sink's dead-letter stream. Any stream with this name serves, so it is not in `streams`.
  package var deadLetter: String? { settings["sink"]?["dead_letter"]?["stream"]?.asString }
}

/// One revision of a connector. A change creates a new object that shares the journal and the log.
package final class Connector: Sendable {
  package let name: String
  package let spec: ConnectorSpec
  package let createdAt: Timestamp
  /// The revision of the catalog entry, which is part of the ETag.
  package let revision: Revision
  /// The shard that stores the connector's checkpoints. It belongs to no stream and is deleted with the connector.
  package let journal: Shard
  /// A hidden one-shard stream that stores the connector's log lines. It is deleted with the connector.
  package let log: Stream

  init(
    name: String, spec: ConnectorSpec, createdAt: Timestamp, revision: Revision, journal: Shard,
    log: Stream
  ) {
    self.name = name
    self.spec = spec
    self.createdAt = createdAt
    self.revision = revision
    self.journal = journal
    self.log = log
  }

  /// Distinguishes this connector from all earlier and later ones with the same name.
  package var incarnation: UInt64 { journal.id.rawValue }
  package var version: EntryVersion { EntryVersion(incarnation: incarnation, revision: revision) }

  package var shards: [Shard] { [journal] + log.shards }
}

// MARK: - Engine

extension Engine {
  /// Returns the current connector with this name. It is cheap, and any thread may call it.
  package func connector(named name: String) -> Connector? {
    catalog.connectors.entry(named: name)
  }

  /// Returns up to `limit` connectors that start with `prefix` and sort after `after`, in order of name.
  package func connectors(prefix: String, after: String?, limit: Int) -> [Connector] {
    catalog.connectors.entries(prefix: prefix, after: after, limit: limit)
  }

  /// Returns the connectors that have this access to the stream.
  package func connectors(that access: StreamReference.Access, _ stream: Stream) -> [Connector] {
    catalog.users(of: stream, .connector).compactMap { $0 as? Connector }.filter {
      $0.streamReferences.contains { $0.access == access && $0.refers(to: stream) }
    }
  }

  /// The number of connectors, queries, inboxes and subscriptions that write to the stream.
  package func writerCount(of stream: Stream) -> Int {
    (ResourceKind.protectingStreams + [.inbox]).flatMap { catalog.users(of: stream, $0) }.count {
      $0.streamReferences.contains { $0.access == .write && $0.refers(to: stream) }
    }
  }

  /// Returns the source that keeps a table equal to a database's. Only such a source declares its database's types.
  package func capturer(of stream: Stream) -> Connector? {
    guard stream.table != nil, stream.spec.columns?.hasDatabaseTypes == true,
      writerCount(of: stream) == 1
    else { return nil }
    return connectors(that: .write, stream).first { $0.spec.settings["sink"] == nil }
  }

  /// Returns the stream that `use` refers to, or nil if it was deleted, even if the name has been reused.
  package func stream(of use: ConnectorSpec.Use) -> Stream? {
    catalog.stream(named: use.name, incarnation: use.incarnation)
  }

  /// Calls `watcher`, on any thread, after each creation, change or deletion of a connector, in order per name.
  /// Replaces the previous watcher.
  package func watchConnectors(
    _ watcher: @escaping @Sendable (_ before: Connector?, _ now: Connector?) -> Void
  ) {
    connectorChanges.watch(watcher)
  }

  // MARK: Running

  /// The result of a request to run a connector.
  package enum RunGrant: Sendable, Equatable {
    /// This node may run the connector. The epoch is higher than all earlier ones, even across restarts.
    case granted(epoch: UInt64)
    case refused(reason: String)
  }

  /// Requests permission for one run of the connector. A single server combines its epoch with a counter, which needs
  /// no write. A cluster node claims a new epoch, because another node may have run the connector with a later one.
  package func grantRun(
    of connector: Connector, on executor: any Executor,
    reply: @escaping @Sendable (RunGrant) -> Void
  ) {
    runEpochs.grant(connector.journal, to: "connector", of: self, on: executor, reply: reply)
  }
}

/// Issues the epochs with which connectors and queries run. The high bits hold the node's epoch, and the low bits a run
/// number.
final class RunEpochs: Sendable {
  private static let runBits: UInt64 = 24
  private let runs = Atomic<UInt64>(0)

  /// - Parameter noun: The kind of resource that `journal` belongs to, for messages.
  func grant(
    _ journal: Shard, to noun: String, of engine: Engine, on executor: any Executor,
    reply: @escaping @Sendable (Engine.RunGrant) -> Void
  ) {
    let grantIn: @Sendable (Epoch) -> Void = { [self] epoch in
      let grant = next(for: journal, noun, of: engine, in: epoch)
      engine.services.mailboxes.post(to: executor) { reply(grant) }
    }
    guard let cluster = engine.services.cluster else { return grantIn(engine.epoch) }
    guard cluster.home(of: journal) == .here else {
      return executor.execute { reply(.refused(reason: "the \(noun) runs on another node")) }
    }
    cluster.epochs.raise(above: cluster.epochs.current, on: executor) { claimed in
      switch claimed {
      case .success(let epoch): grantIn(epoch)
      case .failure(let error): reply(.refused(reason: "\(error)"))
      }
    }
  }

  private func next(for journal: Shard, _ noun: String, of engine: Engine, in epoch: Epoch)
    -> Engine.RunGrant
  {
    if engine.hasStopped { return .refused(reason: "the server is shutting down") }
    if journal.isRemoved { return .refused(reason: "the \(noun) was deleted") }
    let run = runs.wrappingAdd(1, ordering: .relaxed).newValue
    if run < 1 << Self.runBits { return .granted(epoch: epoch.rawValue << Self.runBits | run) }
    return .refused(
      reason: "the server has reached its limit of \(noun) runs and must be restarted")
  }
}

/// Notifies the watcher of connector changes.
final class ConnectorChanges: Sendable {
  typealias Watcher = Directory<Connector>.Watcher
  private let services: OwnerServices
  private let box = WatcherBox<Watcher>()

  init(_ services: OwnerServices) { self.services = services }

  func watch(_ watcher: @escaping Watcher) { box.watcher = watcher }

  /// Call this after a change is durable, in order per connector. Any thread may call it.
  func announce(_ before: Connector?, _ now: Connector?) {
    if let before, now == nil {
      for shard in before.shards { services.remove(shard) }
    }
    box.watcher?(before, now)
  }
}
