// Reloads catalog entries that other nodes of a cluster may have changed.
import Wire

extension Engine {
  public enum CatalogKind: String, Sendable { case stream, subscription, connector, token }

  /// Starts applying the catalog changes of other nodes.
  package func followCatalog() {
    for directory in catalog.directories { directory.follow(on: lanes[0]) }
  }

  /// Reloads one entry from the store, because a client may arrive with a name that it just created on another node.
  /// Calls `then` on `executor`, with an error if the store cannot be read. This is needed only in a cluster
  /// (`isClustered`).
  public func refreshCatalog(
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
  public func refreshCatalog(
    on executor: any Executor, then: @escaping @Sendable (CatalogError?) -> Void
  ) {
    catalog.catchUp(on: executor, then: then)
  }

  public var isClustered: Bool { services.cluster != nil }
}
