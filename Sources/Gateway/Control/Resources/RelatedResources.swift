// Lists the resources that use a stream, and those that a token created.
import IO
import Wire

enum RelatedResources {
  /// The number of resources in the details of a token.
  private static let shownMax = 100
  /// Streams come last, because they are the most numerous and the only kind that does nothing by itself.
  private static let kinds: [ResourceKind] = [
    .query, .view, .connector, .inbox, .subscription, .stream,
  ]

  private struct Entry {
    let kind: ResourceKind
    let name: String

    var key: String { "\(kind.rawValue)/\(name)" }
    var document: JSONObject { ["type": .string(kind.rawValue), "name": .string(name)] }
  }

  /// Returns up to `limit` entries after the one with the key `after`, in the order of `kinds` and then by name.
  /// - Parameter names: Returns the names of one kind, in order.
  private static func entries(
    after: String?, limit: Int, _ names: (ResourceKind, _ after: String?, _ limit: Int) -> [String]
  ) throws(Problem) -> [Entry] {
    let parts = after?.split(separator: "/", maxSplits: 1).map(String.init)
    guard let first = parts.map({ parts in kinds.firstIndex { $0.rawValue == parts.first } }) ?? 0
    else { throw Page.invalidToken }
    var found: [Entry] = []
    for kind in kinds[first...] where found.count < limit {
      found += names(kind, kind == kinds[first] ? parts?.last : nil, limit - found.count)
        .map { Entry(kind: kind, name: $0) }
    }
    return found
  }

  // MARK: Tokens

  /// `GET /v1/tokens/{token}/resources`. The token need not exist, so that the list is available after a revocation.
  static func ofToken(_ request: Request) throws(Problem) {
    let page = try Page(try request.query(["page_size", "page_token"]))
    let (token, ledger) = (try request.clientName(), request.engine.catalog.ledger)
    let found = try entries(after: page.after, limit: page.size + 1) {
      ledger.created(by: token, $0, after: $1, limit: $2)
    }
    let (shown, next) = page.cut(found) { $0.key }
    request.respond(page, shown, next: next) { $0.document }
  }

  /// Adds the first resources that `token` created to its details.
  static func add(createdBy token: String, to document: inout JSONObject, _ engine: Engine) {
    let found = try? entries(after: nil, limit: shownMax + 1) {
      engine.catalog.ledger.created(by: token, $0, after: $1, limit: $2)
    }
    guard let found, !found.isEmpty else { return }
    document["resources"] = .array(found.prefix(shownMax).map { .object($0.document) })
    if found.count > shownMax { document["more_resources"] = true }
  }

  // MARK: Streams

  /// `GET /v1/streams/{stream}/resources`.
  nonisolated(nonsending) static func ofStream(_ request: Request) async throws(Problem) {
    let page = try Page(try request.query(["page_size", "page_token"]))
    let (stream, catalog, scopes) = (
      try request.stream(), request.engine.catalog, request.access.scopes
    )
    // A client with narrow scopes can cause a scan of all of the stream's subscriptions.
    let (items, next) = try await request.compute { () throws(Problem) in
      let found = try entries(after: page.after, limit: page.size + 1) { kind, after, limit in
        let own =
          kind == .view && stream.view != nil && after ?? "" < stream.name ? [stream.name] : []
        let names = catalog.ledger.users(
          of: stream.name, kind, prefix: "", after: after, limit: .max)
        return Array(
          (own.isEmpty ? names : (own + names).sorted()).lazy.filter { name in
            catalog.user(kind, named: name).map {
              $0.isVisible(to: scopes) && !$0.access(to: stream).isEmpty
            } ?? false
          }.prefix(limit))
      }
      let (shown, next) = page.cut(found) { $0.key }
      let items = shown.compactMap { entry -> JSONObject? in
        guard let user = catalog.user(entry.kind, named: entry.name) else { return nil }
        var document = entry.document
        document["access"] = .array(user.access(to: stream).map { $0 == .read ? "read" : "write" })
        document.storeCreator(user.createdBy)
        return document
      }
      return (items, next)
    }
    request.respond(page, items, next: next) { $0 }
  }
}

extension StreamUser {
  /// Whether a client with `scopes` may know that the resource exists.
  func isVisible(to scopes: Scopes) -> Bool {
    switch resourceKind {
    case .subscription: scopes.allow(.anyOfSubscriptions, on: name)
    case .connector: scopes.allow(.connectors)
    case .query: scopes.allow(.manageQueries, on: name)
    case .view: scopes.allow(.anyOfViews, on: name)
    case .inbox: streamReferences.allSatisfy { scopes.allow(.anyOfStreams, on: $0.name) }
    case .stream, .token: false
    }
  }

  /// Each way in which the resource uses this incarnation of the stream. A view writes its own stream.
  fileprivate func access(to stream: Stream) -> [StreamReference.Access] {
    if resourceKind == .view, name == stream.name { return [.write] }
    let references = streamReferences.filter { $0.refers(to: stream) }
    return [.read, .write].filter { access in references.contains { $0.access == access } }
  }
}
