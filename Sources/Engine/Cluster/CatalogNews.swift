// A change of the catalog is answered once the other nodes show it, too.
import NIOCore
import Storage
import Wire

/// What one node tells all others: look up this name.
struct CatalogNews {
  /// The first byte of what is said to a node, not to one of its shards; `NodeLoad` has another.
  private static let word: UInt8 = 101
  var kind: Engine.CatalogKind
  var name: String

  var message: ByteBuffer {
    var buffer = ByteBuffer(integer: Self.word)
    buffer.writePeer(kind.rawValue)
    buffer.writePeer(name)
    return buffer
  }

  /// nil: the message is something else.
  init?(_ message: ByteBuffer) {
    guard message.getInteger(at: message.readerIndex) == Self.word else { return nil }
    var reader = PeerReader(message)
    guard (try? reader.byte()) != nil, let text = try? reader.text(),
      let kind = Engine.CatalogKind(rawValue: text), let name = try? reader.text()
    else { return nil }
    (self.kind, self.name) = (kind, name)
  }

  init(_ kind: Engine.CatalogKind, _ name: String) {
    self.kind = kind
    self.name = name
  }
}

extension Engine {
  /// A node that stands still or is cut off is not waited for any longer.
  private static let newsPatience = Duration.seconds(1)

  /// Replies with what became of a change, on `executor`. Nodes follow the catalog some milliseconds behind, and
  /// whoever has this answer must not find on another node what was before.
  func answer<Value: Sendable>(
    _ result: Result<Value, CatalogError>, to change: CatalogNews, on executor: any Executor,
    reply: @escaping @Sendable (Result<Value, CatalogError>) -> Void
  ) {
    let mailboxes = services.mailboxes
    guard case .success = result, let cluster = services.cluster else {
      return mailboxes.post(to: executor) { reply(result) }
    }
    tellOthers(change.message, in: cluster, on: executor) { reply(result) }
  }

  /// Calls `then` on `executor` once each other node has answered `news`, or was waited for long enough.
  func tellOthers(
    _ news: ByteBuffer, in cluster: Cluster, on executor: any Executor,
    then: @escaping @Sendable () -> Void
  ) {
    let (others, mailboxes) = (cluster.others, services.mailboxes)
    guard !others.isEmpty else { return mailboxes.post(to: executor, then) }
    let all = JoinAll<Void>(others.count) { _ in mailboxes.post(to: executor, then) }
    for (place, node) in others.enumerated() {
      cluster.peers.call(node, news, within: Self.newsPatience, on: executor) { _ in
        all.finish(place)
      }
    }
  }
}

// MARK: - The shared catalog
//
// The catalog as several nodes share it: each takes over what the others change.

extension Engine {
  public enum CatalogKind: String, Sendable { case stream, subscription, connector, token }

  /// From now on takes over what other nodes change in the catalog.
  func followCatalog() {
    let lane = lanes[0]
    meta.watch(StoredStream.bucket) { [catalog] in catalog.streams.heard($0, on: lane) }
    meta.watch(StoredSubscription.bucket) { [catalog] in
      catalog.subscriptions.heard($0, on: lane)
    }
    meta.watch(StoredConnector.bucket) { [catalog] in catalog.connectors.heard($0, on: lane) }
    meta.watch(StoredToken.bucket) { [catalog] in catalog.tokens.heard($0, on: lane) }
  }

  /// Takes over what the store says of `name` now, for a client may come here with what another node has just told it.
  /// Calls `then` on `executor`, with why that is not known if it is not. Only in a cluster is there anything to learn
  /// (`isOneOfSeveral`).
  public func learn(
    _ kind: CatalogKind, named name: String, on executor: any Executor,
    then: @escaping @Sendable (CatalogError?) -> Void
  ) {
    let told: @Sendable (MetaError?) -> Void = { then($0.map(CatalogError.unreadable)) }
    switch kind {
    case .stream: catalog.streams.refresh(name, on: executor, then: told)
    case .subscription: catalog.subscriptions.refresh(name, on: executor, then: told)
    case .connector: catalog.connectors.refresh(name, on: executor, then: told)
    case .token: catalog.tokens.refresh(name, on: executor, then: told)
    }
  }

  /// The same of everything that other nodes have changed before this call.
  public func learnAll(
    on executor: any Executor, then: @escaping @Sendable (CatalogError?) -> Void
  ) {
    catalog.catchUp(on: executor, then: then)
  }

  public var isOneOfSeveral: Bool { services.cluster != nil }
}
