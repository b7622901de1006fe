// The steps that the handlers of all resources share: changing the catalog, deleting, showing and listing.
import Engine
import Wire

extension ResourceKind {
  /// The plural in API paths.
  fileprivate var collection: String {
    switch self {
    case .query: "queries"
    case .inbox: "inboxes"
    case .stream, .subscription, .connector, .view, .token: rawValue + "s"
    }
  }

  func path(_ name: String) -> String { "/v1/\(collection)/\(name)" }

  func problem(_ error: CatalogError) -> Problem {
    switch self {
    case .stream, .subscription, .connector, .token: Problem(error, of: self)
    case .query: Problem(error, of: ContinuousQuery.Kind.query)
    case .view: Problem(error, of: ContinuousQuery.Kind.view)
    case .inbox: Problem(inbox: error)
    }
  }
}

extension Request {
  /// Returns the result of an operation on a resource of this kind.
  nonisolated(nonsending) func change<Value: Sendable>(
    _ kind: ResourceKind, _ operation: (@escaping CatalogReply<Value>) -> Void
  ) async throws(Problem) -> Value {
    try checkNotAbandoned()
    return try await wait(operation).mapError(kind.problem).get()
  }

  /// Returns the revision that `If-Match` requires, or nil if any revision is acceptable.
  /// - Throws: `revision_mismatch` if `version` does not match.
  func expectedRevision(of version: EntryVersion, _ kind: ResourceKind) throws(Problem) -> Revision?
  {
    guard let condition = try header("if-match") else { return nil }
    let tags = EntityTags(condition)
    if tags.isAny { return nil }
    guard tags.matchesStrongly(EntityTags.tag(of: version)) else {
      throw kind.problem(.revisionMismatch(version))
    }
    return version.revision
  }

  /// Checks `If-Match`, passes the required revision to `operation`, and responds with 204 once that has succeeded.
  /// - Parameter stream: The stream that is deleted with the resource.
  nonisolated(nonsending) func delete(
    _ kind: ResourceKind, _ version: EntryVersion, with stream: Stream? = nil,
    _ operation: (Revision?, @escaping CatalogReply<Void>) -> Void
  ) async throws(Problem) {
    let revision = try expectedRevision(of: version, kind)
    try checkNotAbandoned()
    let result: Result<Void, CatalogError> = await wait { operation(revision, $0) }
    guard case .failure(let error) = result else { return respond(204, Headers(), nil) }
    guard case .inUse = error, let stream else { throw kind.problem(error) }
    throw Problem(error, deleting: stream, for: self)
  }

  /// Responds with the document of one resource and its ETag.
  /// - Parameter isCreated: Whether this request created the resource.
  func show(
    _ document: JSONObject, of kind: ResourceKind, _ name: String, _ version: EntryVersion,
    isCreated: Bool = false, caching: [(name: String, value: String)] = noStore
  ) {
    var headers = [("etag", EntityTags.tag(of: version))] + caching
    if isCreated { headers.append(("location", kind.path(name))) }
    respond(document, status: isCreated ? 201 : 200, headers: headers)
  }
}

extension Page {
  /// A page of resources in order of name.
  init(ofNames query: Query) throws(Problem) {
    try self.init(query)
    guard after.map(ResourceName.isValid) ?? true else { throw Page.invalidToken }
  }

  /// Returns the items of this page, and the key of its last item if `found` has more.
  func cut<Item>(_ found: [Item], key: (Item) -> String) -> (items: [Item], next: String?) {
    (Array(found.prefix(size)), found.count > size ? key(found[size - 1]) : nil)
  }
}
