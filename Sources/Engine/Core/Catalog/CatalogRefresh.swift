// Reloads catalog entries that other nodes of a cluster may have changed.
import Wire

extension Engine {
  /// Starts applying the catalog changes of other nodes.
  package func followCatalog() {
    for directory in catalog.directories { directory.follow(on: lanes[0]) }
  }

  /// Reloads one entry from the store, because a client may arrive with a name that it just created on another node.
  /// Calls `then` on `executor`, with an error if the store cannot be read. This is needed only in a cluster
  /// (`isClustered`).
  package func refreshCatalog(
    _ kind: ResourceKind, named name: String, on executor: any Executor,
    then: @escaping @Sendable (CatalogError?) -> Void
  ) {
    catalog.directory(of: kind).refresh(name, on: executor) {
      then($0.map(CatalogError.unreadable))
    }
  }

  /// Loads every change that other nodes made before this call.
  package func refreshCatalog(
    on executor: any Executor, then: @escaping @Sendable (CatalogError?) -> Void
  ) {
    catalog.catchUp(on: executor, then: then)
  }

  package var isClustered: Bool { services.cluster != nil }
}
