// Propagates catalog changes between the nodes of a cluster.
import NIOCore
import Storage
import Wire

/// Tells another node to reload one catalog entry.
struct CatalogNotification {
  /// The message type. It differs from the first byte of every other peer message.
  private static let messageType: UInt8 = 101
  /// Nil for a query, which the public enum has no case for.
  var kind: Engine.CatalogKind?
  var name: String

  var message: ByteBuffer {
    var buffer = ByteBuffer(integer: Self.messageType)
    buffer.writePeer(kind?.rawValue ?? ContinuousQuery.Kind.query.rawValue)
    buffer.writePeer(name)
    return buffer
  }

  /// Returns nil if the message has another type.
  init?(_ message: ByteBuffer) {
    guard message.getInteger(at: message.readerIndex) == Self.messageType else { return nil }
    var reader = PeerReader(message)
    guard (try? reader.byte()) != nil, let text = try? reader.text(),
      let name = try? reader.text()
    else { return nil }
    (kind, self.name) = (Engine.CatalogKind(rawValue: text), name)
    guard kind != nil || text == ContinuousQuery.Kind.query.rawValue else { return nil }
  }

  init(_ kind: ContinuousQuery.Kind, _ name: String) {
    self.kind = kind == .view ? .stream : nil
    self.name = name
  }

  /// Reloads the entry, and calls `then` on `executor`.
  func apply(
    to engine: Engine, on executor: any Executor, then: @escaping @Sendable (CatalogError?) -> Void
  ) {
    guard let kind else { return engine.learnQuery(.query, named: name, on: executor, then: then) }
    engine.learn(kind, named: name, on: executor, then: then)
  }

  init(_ kind: Engine.CatalogKind, _ name: String) {
    self.kind = kind
    self.name = name
  }
}

extension Engine {
  /// Replies with the result of a catalog change after the other nodes have loaded it. Their watches lag by a few
  /// milliseconds, and a client that has the response must not see the old entry on another node.
  func propagate<Value: Sendable>(
    _ result: Result<Value, CatalogError>, of change: CatalogNotification,
    on executor: any Executor,
    reply: @escaping @Sendable (Result<Value, CatalogError>) -> Void
  ) {
    let mailboxes = services.mailboxes
    guard case .success = result, let router else {
      return mailboxes.post(to: executor) { reply(result) }
    }
    router.broadcast(change.message, on: executor) { reply(result) }
  }

  /// Propagates an entry if it was created, and replies with the outcome that `created` or `exists` builds.
  func propagate<Entry, Outcome: Sendable>(
    _ result: Result<Directory<Entry>.Ensured, CatalogError>, of change: CatalogNotification,
    created: (Entry) -> Outcome, exists: (Entry) -> Outcome, on executor: any Executor,
    reply: @escaping @Sendable (Result<Outcome, CatalogError>) -> Void
  ) {
    switch result {
    case .failure(let error): propagate(.failure(error), of: change, on: executor, reply: reply)
    case .success(.created(let entry)):
      propagate(.success(created(entry)), of: change, on: executor, reply: reply)
    case .success(.exists(let entry)):
      services.mailboxes.post(to: executor) { [found = exists(entry)] in reply(.success(found)) }
    }
  }
}

// MARK: - The shared catalog

extension Engine {
  public enum CatalogKind: String, Sendable { case stream, subscription, connector, token }

  /// Starts applying the catalog changes of other nodes.
  func followCatalog() {
    let lane = lanes[0]
    meta.watch(StoredStream.bucket) { [catalog] in catalog.streams.handleChange($0, on: lane) }
    meta.watch(StoredSubscription.bucket) { [catalog] in
      catalog.subscriptions.handleChange($0, on: lane)
    }
    meta.watch(StoredConnector.bucket) { [catalog] in catalog.connectors.handleChange($0, on: lane)
    }
    meta.watch(StoredQuery.bucket) { [catalog] in catalog.queries.handleChange($0, on: lane) }
    meta.watch(StoredToken.bucket) { [catalog] in catalog.tokens.handleChange($0, on: lane) }
    meta.watch(StoredInbox.bucket) { [catalog] in catalog.inboxes.handleChange($0, on: lane) }
  }

  /// Reloads one entry from the store, because a client may arrive with a name that it just created on another node.
  /// Calls `then` on `executor`, with an error if the store cannot be read. This is needed only in a cluster
  /// (`isOneOfSeveral`).
  public func learn(
    _ kind: CatalogKind, named name: String, on executor: any Executor,
    then: @escaping @Sendable (CatalogError?) -> Void
  ) {
    let completed: @Sendable (MetaError?) -> Void = { then($0.map(CatalogError.unreadable)) }
    switch kind {
    case .stream: catalog.streams.refresh(name, on: executor, then: completed)
    case .subscription: catalog.subscriptions.refresh(name, on: executor, then: completed)
    case .connector: catalog.connectors.refresh(name, on: executor, then: completed)
    case .token: catalog.tokens.refresh(name, on: executor, then: completed)
    }
  }

  /// Loads every change that other nodes made before this call.
  public func learnAll(
    on executor: any Executor, then: @escaping @Sendable (CatalogError?) -> Void
  ) {
    catalog.catchUp(on: executor, then: then)
  }

  public var isOneOfSeveral: Bool { services.cluster != nil }
}
