// A connector as it stands in the catalog: what it was given, the streams that it uses, and two shards of its own.
import Storage
import Synchronization
import Wire

public struct ConnectorSpec: Sendable, Equatable {
  /// One stream of a name, not another that has it since.
  public struct Use: Sendable, Equatable {
    public var name: String
    public var incarnation: UInt64
    public init(name: String, incarnation: UInt64) {
      self.name = name
      self.incarnation = incarnation
    }
  }
  /// The streams that it reads from or appends to, bound when they were named; each once.
  public var streams: [Use]
  /// What Sources/IO makes of it; the Engine only keeps it.
  public var settings: JSONValue
  public init(streams: [Use], settings: JSONValue) {
    self.streams = streams
    self.settings = settings
  }
}

/// What a request wants a connector to be.
public struct ConnectorDraft: Sendable {
  /// Streams to use, each with the field of the request that names it, for errors: `streams.0.stream`.
  public var streams: [(field: String, name: String)]
  public var settings: JSONValue
  public init(streams: [(field: String, name: String)], settings: JSONValue) {
    self.streams = streams
    self.settings = settings
  }
}

/// Immutable; a change makes a new one that shares the journal and the log.
public final class Connector: Sendable {
  public let name: String
  public let spec: ConnectorSpec
  public let createdAt: Timestamp
  /// Of its catalog entry: the ETag.
  public let revision: Revision
  /// A shard of its own, of no stream: its checkpoints. It goes with the connector.
  public let journal: Shard
  /// Its log lines: a stream of one shard that no list shows and no name finds. It goes with the connector.
  public let log: Stream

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

  /// Differs from every other connector that had or will have this name.
  public var incarnation: UInt64 { journal.id.rawValue }
  public var version: EntryVersion {
    EntryVersion(incarnation: incarnation, revision: revision)
  }

  /// What holds its records.
  var shards: [Shard] { [journal] + log.shards }
}

// MARK: - Engine connectors
//
// The Engine's control of connectors: looked up, made, changed, deleted, and given the right to run.

extension Engine {
  /// The connector of this name, as of now. Cheap; from any thread.
  public func connector(named name: String) -> Connector? {
    catalog.connectors.entry(named: name)
  }

  /// Up to `limit` connectors in name order that start with `prefix` and come after the name `after`.
  public func connectors(prefix: String, after: String?, limit: Int) -> [Connector] {
    catalog.connectors.entries(prefix: prefix, after: after, limit: limit)
  }

  /// The stream of this use; nil once it is gone, whatever has its name since.
  public func stream(of use: ConnectorSpec.Use) -> Stream? {
    catalog.stream(named: use.name, incarnation: use.incarnation)
  }

  // MARK: Changing

  public enum ConnectorOutcome: Sendable {
    case created(Connector)
    case exists(Connector)
  }

  /// Creates the connector that `draft` describes, or finds that there is one.
  /// - Parameters:
  ///   - createOnly: refuse with `.alreadyExists` instead of comparing.
  ///   - differences: what is wanted otherwise than it is, as names of fields.
  public func ensureConnector(
    _ name: String, createOnly: Bool,
    differences: @escaping @Sendable (Connector) throws(CatalogError) -> [String],
    draft: @escaping @Sendable () throws(CatalogError) -> ConnectorDraft,
    on executor: any Executor,
    reply: @escaping @Sendable (Result<ConnectorOutcome, CatalogError>) -> Void
  ) {
    catalog.ensureConnector(
      name, createOnly: createOnly, differences: differences, draft: draft, on: executor
    ) { [self] result in
      let outcome: Result<ConnectorOutcome, CatalogError> = result.map {
        switch $0 {
        case .created(let connector): .created(connector)
        case .exists(let connector): .exists(connector)
        }
      }
      guard case .success(.created) = result else {
        return services.mailboxes.post(to: executor) { reply(outcome) }
      }
      propagate(outcome, of: CatalogNotification(.connector, name), on: executor, reply: reply)
    }
  }

  /// Gives the connector the settings and streams that `edit` wants; its journal and log stay. A stream that it used
  /// before is the same one still, even if that is gone; others must exist.
  /// - Parameter incarnation: only this very connector, else `.notFound`.
  public func changeConnector(
    _ name: String, incarnation: UInt64?, ifRevision: Revision?,
    edit: @escaping @Sendable (Connector) throws(CatalogError) -> ConnectorDraft,
    on executor: any Executor,
    reply: @escaping @Sendable (Result<Connector, CatalogError>) -> Void
  ) {
    catalog.changeConnector(
      name, incarnation: incarnation, ifRevision: ifRevision, edit: edit, on: executor
    ) { [self] result in
      propagate(result, of: CatalogNotification(.connector, name), on: executor, reply: reply)
    }
  }

  /// Deletes the connector, its checkpoints and its log; the streams stay.
  public func deleteConnector(
    _ name: String, ifRevision: Revision?, on executor: any Executor,
    reply: @escaping @Sendable (Result<Void, CatalogError>) -> Void
  ) {
    catalog.deleteConnector(name, ifRevision: ifRevision, on: executor) { [self] result in
      propagate(result, of: CatalogNotification(.connector, name), on: executor, reply: reply)
    }
  }

  /// Calls `watcher`, from any thread, with every connector that is created, changed or deleted from now on, after it
  /// is; those of one name in order. One watcher: a later one takes the place of the earlier.
  public func watchConnectors(
    _ watcher: @escaping @Sendable (_ before: Connector?, _ now: Connector?) -> Void
  ) {
    connectorChanges.watch(watcher)
  }

  // MARK: Running

  /// Who may run a connector.
  public enum RunGrant: Sendable, Equatable {
    /// This node may. The epoch is above every one given before, by any life of this server.
    case granted(epoch: UInt64)
    case refused(reason: String)
  }

  /// Asks for the right to run the connector once. On one machine the epoch costs no write: it is the node's, and a
  /// count. In a cluster it is a new one, for other nodes may have run the connector since this one's was claimed.
  public func grantRun(
    of connector: Connector, on executor: any Executor,
    reply: @escaping @Sendable (RunGrant) -> Void
  ) {
    guard let cluster = services.cluster else {
      return grantRun(of: connector, in: epoch, on: executor, reply: reply)
    }
    guard cluster.home(of: connector.journal) == .here else {
      return executor.execute { reply(.refused(reason: "the connector runs on another node")) }
    }
    cluster.epochs.raise(above: cluster.epochs.current, on: executor) { [self] claimed in
      switch claimed {
      case .success(let epoch): grantRun(of: connector, in: epoch, on: executor, reply: reply)
      case .failure(let error): reply(.refused(reason: "\(error)"))
      }
    }
  }

  private func grantRun(
    of connector: Connector, in epoch: Epoch, on executor: any Executor,
    reply: @escaping @Sendable (RunGrant) -> Void
  ) {
    let grant: RunGrant
    if hasStopped {
      grant = .refused(reason: "the server is shutting down")
    } else if connector.journal.isRemoved {
      grant = .refused(reason: "the connector was deleted")
    } else if let run = connectorChanges.nextRun() {
      grant = .granted(epoch: epoch.rawValue << ConnectorChanges.runBits | run)
    } else {
      grant = .refused(
        reason: "the server has reached its limit of connector runs and must be restarted")
    }
    services.mailboxes.post(to: executor) { reply(grant) }
  }
}

/// Who hears that a connector was made, changed or deleted, and the count of runs.
final class ConnectorChanges: Sendable {
  typealias Watcher = Directory<Connector>.Watcher
  /// A run's number in the epoch that it is granted; the node's epoch lies above.
  static let runBits: UInt64 = 24
  private let services: OwnerServices
  private let box = WatcherBox<Watcher>()
  private let runs = Atomic<UInt64>(0)

  init(_ services: OwnerServices) { self.services = services }

  func watch(_ watcher: @escaping Watcher) { box.watcher = watcher }

  /// To be called once the change is durable; those of one connector in order. From any thread.
  func announce(_ before: Connector?, _ now: Connector?) {
    if let before, now == nil {
      for shard in before.shards { services.remove(shard) }
    }
    box.watcher?(before, now)
  }

  /// From 1 on; nil when there is no number left.
  func nextRun() -> UInt64? {
    let run = runs.wrappingAdd(1, ordering: .relaxed).newValue
    return run < 1 << Self.runBits ? run : nil
  }
}
