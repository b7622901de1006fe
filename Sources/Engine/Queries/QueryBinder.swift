// Resolves the stream names of a query or view that is being created or reset, and checks how it connects them.
import Storage
import Wire

/// Serves one request. The streams that it binds can be deleted only by force until `release`.
///
/// Binding waits for exclusive access to each stream, so it must precede the change of the entry. A view's entry is a
/// stream's, and two views that name each other would otherwise wait for each other.
struct QueryBinder: Sendable {
  private let kind: ContinuousQuery.Kind
  private let name: String
  private let draft: QueryDraft
  private let engine: Engine
  private let executor: any Executor
  private let claims: StreamClaims

  private var catalog: Catalog { engine.catalog }

  init(
    _ kind: ContinuousQuery.Kind, _ name: String, _ draft: QueryDraft, engine: Engine,
    on executor: any Executor
  ) {
    self.kind = kind
    self.name = name
    self.draft = draft
    self.engine = engine
    self.executor = executor
    claims = StreamClaims(of: StreamUserKind(kind), name, in: engine.catalog)
  }

  func release() { claims.release() }

  private var outputs: [(field: String, stream: String)] {
    [("into", draft.into), ("dead_letter.stream", draft.deadLetter)].compactMap { field, stream in
      stream.map { (field, $0) }
    }
  }

  /// Replies with the spec of a new query or view, or with nil if its name is in use.
  func bindIfNew(reply: @escaping Catalog.Reply<QuerySpec?>) {
    afterCatchingUp(or: reply) { [self] in
      let isTaken =
        kind == .view ? engine.stream(named: name) != nil : catalog.query(kind, named: name) != nil
      if isTaken { return reply(.success(nil)) }
      let limit = catalog.limits.queriesPerNodeMax
      let nodes = max(1, engine.services.cluster?.lastView?.nodes.count ?? 1)
      guard catalog.allQueries.count < limit * nodes else {
        let message =
          "The limit of \(limit) queries and views per node has been reached. Delete one, or raise "
          + "--queries-max."
        return reply(.failure(.limit(message)))
      }
      bind { reply($0.map { $0 }) }
    }
  }

  /// Replies with a spec of the first generation for an existing query or view.
  func rebind(reply: @escaping Catalog.Reply<QuerySpec>) {
    afterCatchingUp(or: reply) { [self] in bind(reply: reply) }
  }

  private func afterCatchingUp<Value>(
    or reply: @escaping Catalog.Reply<Value>, then: @escaping @Sendable () -> Void
  ) {
    guard engine.isOneOfSeveral else { return then() }
    catalog.catchUp(on: executor) { error in error.map { reply(.failure($0)) } ?? then() }
  }

  private func bind(reply: @escaping Catalog.Reply<QuerySpec>) {
    do throws(CatalogError) { try checkConnections() } catch { return reply(.failure(error)) }
    bindInput(QuerySpec(settings: draft.settings)) { [self] bound in
      catalog.proceed(with: bound, or: reply) { spec in
        bindOutput(draft.into, field: "into") { [self] into in
          catalog.proceed(with: into, or: reply) { into in
            bindOutput(draft.deadLetter, field: "dead_letter.stream") { deadLetter in
              reply(
                deadLetter.map { deadLetter in
                  var spec = spec
                  (spec.into, spec.deadLetter) = (into, deadLetter)
                  return spec
                })
            }
          }
        }
      }
    }
  }

  /// Binds the inputs that `spec` does not have yet.
  private func bindInput(_ spec: QuerySpec, reply: @escaping Catalog.Reply<QuerySpec>) {
    guard let input = draft.inputs.dropFirst(spec.inputs.count).first else {
      return reply(.success(spec))
    }
    claims.claim(input.stream, field: "sql", on: executor) { [self] claimed in
      catalog.proceed(with: claimed, or: reply) { stream in
        engine.findOffsets(of: input.start, in: stream, on: executor) { [self] found in
          catalog.proceed(with: found, or: reply) { start in
            var spec = spec
            spec.inputs.append(QuerySpec.Input(stream: stream.use, start: start))
            bindInput(spec, reply: reply)
          }
        }
      }
    }
  }

  private func bindOutput(
    _ stream: String?, field: String, reply: @escaping Catalog.Reply<ConnectorSpec.Use?>
  ) {
    guard let stream else { return reply(.success(nil)) }
    engine.ensureStream(stream, StreamFields(), createOnly: false, on: executor) { [self] ensured in
      catalog.proceed(with: ensured, or: reply) { _ in
        claims.claimForAppending(stream, field: field, on: executor) { reply($0.map(\.use)) }
      }
    }
  }

  /// Rejects outputs that are views, and outputs from which records would flow back into an input.
  private func checkConnections() throws(CatalogError) {
    let inputs = Set(draft.inputs.map(\.stream))
    if kind == .view, inputs.contains(name) {
      throw .invalid(field: "sql", reason: "A view cannot read itself. Give the view another name.")
    }
    for (field, output) in outputs {
      if catalog.query(.view, named: output) != nil || kind == .view && output == name {
        throw .appendsToView(output, field: field)
      }
      guard let path = path(from: output, to: inputs) else { continue }
      throw .invalid(
        field: field,
        reason: "The \(kind.rawValue) would read its own output (\(path.joined(separator: " → "))"
          + " is one of its inputs). Append to another stream.")
    }
  }

  /// Returns the streams through which other queries and views carry records from `start` to one of `ends`.
  private func path(from start: String, to ends: Set<String>) -> [String]? {
    var paths = [[start]]
    var seen: Set = [start]
    while let path = paths.popLast(), let last = path.last {
      if ends.contains(last) { return path }
      guard let stream = engine.stream(named: last) else { continue }
      for reader in catalog.queries(using: stream)
      where reader.spec.inputs.contains(where: { $0.stream == stream.use }) {
        let next = reader.spec.outputs.map(\.name) + (reader.kind == .view ? [reader.name] : [])
        paths += next.filter { seen.insert($0).inserted }.map { path + [$0] }
      }
    }
    return nil
  }
}

extension Stream {
  /// A reference to this incarnation.
  package var use: ConnectorSpec.Use { ConnectorSpec.Use(name: name, incarnation: incarnation) }
}

extension CatalogError {
  static func appendsToView(_ name: String, field: String) -> CatalogError {
    .invalid(
      field: field,
      reason: "\"\(name)\" is a view, and only the view appends to its stream. Use another stream.")
  }
}
