// The catalog's operations on queries, which have their own entries, and on views, which are part of their streams'.
import Storage
import Wire

extension Catalog {
  func query(_ kind: ContinuousQuery.Kind, named name: String) -> ContinuousQuery? {
    kind == .query ? queries.entry(named: name) : streams.entry(named: name)?.view
  }

  func queries(
    _ kind: ContinuousQuery.Kind, prefix: String, after: String?, limit: Int
  ) -> [ContinuousQuery] {
    guard kind == .view else { return queries.entries(prefix: prefix, after: after, limit: limit) }
    return ledger.views(prefix: prefix, after: after, limit: limit)
      .compactMap { query(.view, named: $0) }
  }

  var allQueries: [ContinuousQuery] {
    ContinuousQuery.Kind.allCases.flatMap { queries($0, prefix: "", after: nil, limit: .max) }
  }

  func queries(using stream: Stream) -> [ContinuousQuery] {
    ContinuousQuery.Kind.allCases.flatMap { kind in
      ledger.users(of: stream.name, StreamUserKind(kind), prefix: "", after: nil, limit: .max)
        .compactMap { query(kind, named: $0) }.filter { $0.spec.uses.contains(stream.use) }
    }
  }

  /// Whether a query or view uses the stream or is about to.
  func isUsedByQuery(_ stream: Stream) -> Bool {
    !queries(using: stream).isEmpty
      || [.query, .view].contains { !ledger.claims(on: stream.name, $0).isEmpty }
  }

  /// - Parameter spec: Nil if the caller found the name in use.
  func ensureQuery(
    _ kind: ContinuousQuery.Kind, _ name: String, _ spec: QuerySpec?, createOnly: Bool,
    differences: @escaping @Sendable (ContinuousQuery) -> [String],
    on executor: any Executor, reply: @escaping Reply<Directory<ContinuousQuery>.Ensured>
  ) {
    let draftQuery: @Sendable (@escaping Reply<StoredQuery>) -> Void = { [self] reply in
      guard let spec else {
        return reply(.failure(.failed("the name was deleted concurrently", applied: .no)))
      }
      shardIDs.allocate(1, on: executor) { [time] taken in
        reply(
          taken.map { StoredQuery(name: name, spec: spec, createdAt: time.now, journal: $0[0]) })
      }
    }
    guard kind == .view else {
      return queries.ensure(
        name, createOnly: createOnly, on: executor, differences: { differences($0) },
        draft: draftQuery, reply: reply)
    }
    streams.ensure(
      name, createOnly: false, on: executor,
      differences: { stream throws(CatalogError) in
        guard let view = stream.view else { throw .streamHasName(name) }
        if createOnly { throw .alreadyExists }
        return differences(view)
      },
      draft: { [self] reply in
        draft(name, StreamSpec(), on: executor) { [self] drafted in
          proceed(with: drafted, or: reply) { stream in
            draftQuery { view in reply(view.map(stream.with(view:))) }
          }
        }
      },
      reply: { result in
        reply(
          result.flatMap { ensured in
            switch ensured {
            case .created(let stream): Self.view(of: stream).map { .created($0) }
            case .exists(let stream): Self.view(of: stream).map { .exists($0) }
            }
          })
      })
  }

  /// Replaces the spec of this incarnation. Fails with `.notFound` if the name has been reused.
  func change(
    _ query: ContinuousQuery, ifRevision: Revision?, on executor: any Executor,
    edit: @escaping @Sendable (inout QuerySpec) -> Void,
    reply: @escaping Reply<ContinuousQuery>
  ) {
    let editQuery: @Sendable (ContinuousQuery?, @escaping Reply<StoredQuery>) -> Void = {
      now, reply in
      guard let now, now.incarnation == query.incarnation else { return reply(.failure(.notFound)) }
      var document = now.document
      edit(&document.spec)
      reply(.success(document))
    }
    guard query.kind == .view else {
      return queries.change(
        query.name, ifRevision: ifRevision, on: executor, edit: editQuery, reply: reply)
    }
    streams.change(
      query.name, ifRevision: ifRevision, on: executor,
      edit: { stream, reply in
        editQuery(stream.view) { reply($0.map(stream.document.with(view:))) }
      }, reply: { reply($0.flatMap(Self.view)) })
  }

  private static func view(of stream: Stream) -> Result<ContinuousQuery, CatalogError> {
    stream.view.map { .success($0) } ?? .failure(.notFound)
  }
}

extension StoredStream {
  fileprivate func with(view: StoredQuery) -> StoredStream {
    var document = self
    document.view = view
    return document
  }
}

extension CatalogError {
  /// The field of the `.invalid` error for a name that a stream has and a view needs, or the reverse.
  package static let nameField = "(name)"

  fileprivate static func streamHasName(_ name: String) -> CatalogError {
    .invalid(
      field: nameField,
      reason: "The stream \"\(name)\" already exists, and a view needs its name for the stream of "
        + "its changes. Choose another name.")
  }

  static func belongsToView(_ name: String) -> CatalogError {
    .invalid(
      field: nameField,
      reason: "The stream \"\(name)\" holds the changes of a view. Delete the view instead.")
  }
}
