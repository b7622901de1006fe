// Creates, changes and deletes queries, which have their own entries, and views, which are part of their streams'.
import Wire

/// The requested configuration of a query or view, before its stream names are resolved.
package struct QueryDraft: Sendable {
  /// `readsRows` says whether the statement needs only the latest record of each key.
  package typealias Input = (stream: String, start: SubscriptionStart, readsRows: Bool)

  package var settings: JSONValue
  package var inputs: [Input]
  package var into: String?
  package var deadLetter: String?
  /// The token of the request, which becomes the creator of everything that the request creates.
  package var client: String?
  /// For a change, the existing inputs that stay. `inputs` follow them.
  package var keptInputs: [QuerySpec.Input] = []

  package init(
    settings: JSONValue, inputs: [Input], into: String?, deadLetter: String?, client: String?
  ) {
    self.settings = settings
    self.inputs = inputs
    self.into = into
    self.deadLetter = deadLetter
    self.client = client
  }
}

extension Engine {
  /// Creates the query or view, or checks that the existing one matches. Missing output streams are created.
  /// - Parameter differences: Returns the names of the requested fields that differ from the existing entry.
  package func ensureQuery(
    _ kind: ContinuousQuery.Kind, _ name: String, _ draft: QueryDraft, createOnly: Bool,
    differences: @escaping @Sendable (ContinuousQuery) -> [String], on executor: any Executor,
    reply: @escaping CatalogReply<Ensured<ContinuousQuery>>
  ) {
    let change = ResourceChange(ResourceKind(kind), name, self, on: executor)
    QueryBinder(draft, for: change).bindIfNew(
      reply: change.prepare(reply: reply) { spec in
        change.ensureQuery(spec, createOnly: createOnly, differences: differences, reply: reply)
      })
  }

  /// Pauses or resumes this incarnation. Setting the current state again has no effect.
  package func setPaused(
    _ isPaused: Bool, of query: ContinuousQuery, ifRevision: Revision?, on executor: any Executor,
    reply: @escaping CatalogReply<ContinuousQuery>
  ) {
    ResourceChange(query.resourceKind, query.name, self, on: executor)
      .editQuery(query, ifRevision: ifRevision, reply: reply) { $0.isPaused = isPaused }
  }

  /// Stores the total up to which the rejected records of this generation are no longer listed as a problem.
  package func dismissRejections(
    upTo total: Int, of query: ContinuousQuery, on executor: any Executor,
    reply: @escaping CatalogReply<ContinuousQuery>
  ) {
    ResourceChange(query.resourceKind, query.name, self, on: executor)
      .editQuery(query, ifRevision: nil, reply: reply) { $0.dismissedRejections = total }
  }

  /// Starts a new generation, which is bound to the streams that now have the names in `draft`.
  package func reset(
    _ query: ContinuousQuery, to draft: QueryDraft, ifRevision: Revision?,
    on executor: any Executor, reply: @escaping CatalogReply<ContinuousQuery>
  ) {
    let change = ResourceChange(query.resourceKind, query.name, self, on: executor)
    QueryBinder(draft, for: change).rebind(
      reply: change.prepare(reply: reply) { bound in
        change.editQuery(query, ifRevision: ifRevision, reply: reply) { spec in
          spec.deadLetter = bound.deadLetter ?? spec.rejectedStream
          (spec.settings, spec.inputs, spec.into) = (bound.settings, bound.inputs, bound.into)
          spec.generation += 1
          (spec.needsReset, spec.dismissedRejections) = (false, 0)
        }
      })
  }

  /// Changes the settings, inputs and dead-letter stream of this revision, and keeps its state.
  package func change(
    _ query: ContinuousQuery, to draft: QueryDraft, on executor: any Executor,
    reply: @escaping CatalogReply<ContinuousQuery>
  ) {
    let change = ResourceChange(query.resourceKind, query.name, self, on: executor)
    QueryBinder(draft, for: change).rebind(
      reply: change.prepare(reply: reply) { bound in
        change.editQuery(query, ifRevision: query.revision, reply: reply) { spec in
          spec.deadLetter = bound.deadLetter ?? spec.rejectedStream
          (spec.settings, spec.inputs) = (bound.settings, draft.keptInputs + bound.inputs)
        }
      })
  }

  /// Deletes the query or view with its journal. A view's stream is deleted with it, but a query's streams are not.
  /// - Parameter force: Whether to delete a view whose stream is in use instead of failing with `.inUse`.
  package func deleteQuery(
    _ kind: ContinuousQuery.Kind, _ name: String, ifRevision: Revision?, force: Bool,
    on executor: any Executor, reply: @escaping CatalogReply<Void>
  ) {
    let change = ResourceChange(ResourceKind(kind), name, self, on: executor)
    switch kind {
    case .query: change.delete(from: catalog.queries, ifRevision: ifRevision, reply: reply)
    case .view, .table: change.deleteStream(ifRevision: ifRevision, force: force, reply: reply)
    }
  }
}

extension ResourceChange {
  /// - Parameter spec: Nil if the caller found the name in use.
  fileprivate func ensureQuery(
    _ spec: QuerySpec?, createOnly: Bool,
    differences: @escaping @Sendable (ContinuousQuery) -> [String],
    reply: @escaping Reply<Ensured<ContinuousQuery>>
  ) {
    let draftQuery: @Sendable (@escaping Reply<StoredQuery>) -> Void = { [self] reply in
      guard let spec else {
        return reply(.failure(.failed("the name was deleted concurrently", applied: .no)))
      }
      allocateShards(1, reply: reply) { [name] ids, now in
        StoredQuery(name: name, spec: spec, createdAt: now, journal: ids[0])
      }
    }
    guard kind == .view else {
      return ensure(
        in: catalog.queries, createOnly: createOnly, reply: reply, differences: { differences($0) },
        draft: { draftQuery($0) })
    }
    // An entry without a view fails in `differences`, so a successful result has one.
    ensure(
      in: catalog.streams, createOnly: false,
      reply: { reply($0.map { $0.convert({ .created($0.view!) }, { .exists($0.view!) }) }) },
      differences: { [name] stream throws(CatalogError) in
        guard let view = stream.view else {
          throw .nameInUse(
            "The stream \"\(name)\" already exists, and a view needs its name for the "
              + "stream of its changes. Choose another name.")
        }
        if createOnly { throw .alreadyExists }
        return differences(view)
      },
      draft: { [self] reply throws(CatalogError) in
        let addView: Reply<StoredStream> = onSuccess(else: reply) { stream in
          draftQuery { view in
            var document = stream
            document.view = try? view.get()
            reply(view.map { _ in document })
          }
        }
        var streamSpec = StreamSpec()
        streamSpec.retention.age = StreamSpec.defaultHistoryAge
        streamSpec.createdBy = spec?.createdBy
        try draftStream(streamSpec, reply: addView)
      })
  }

  /// Applies `rule` to this incarnation. Fails with `.notFound` if the name has been reused.
  func editQuery(
    _ query: ContinuousQuery, ifRevision: Revision?, reply: @escaping Reply<ContinuousQuery>,
    by rule: @escaping @Sendable (inout QuerySpec) -> Void
  ) {
    guard kind == .view else {
      return edit(
        in: catalog.queries, incarnation: query.incarnation, ifRevision: ifRevision, reply: reply
      ) { _, document in rule(&document.spec) }
    }
    let now = catalog.time.now
    edit(in: catalog.streams, ifRevision: ifRevision, reply: { reply($0.map { $0.view! }) }) {
      _, document throws(CatalogError) in
      guard var view = document.view, view.incarnation == query.incarnation else { throw .notFound }
      let inputs = view.spec.inputs
      rule(&view.spec)
      view.spec.rememberDropped(among: inputs, now: now)
      document.view = view
    }
  }
}

extension QuerySpec {
  private static let formerInputsMax = 100

  fileprivate mutating func rememberDropped(among earlier: [Input], now: Timestamp) {
    for input in earlier { formerInputs[input.stream.name] = now }
    for input in inputs { formerInputs[input.stream.name] = nil }
    let newestFirst = formerInputs.sorted { ($0.value, $0.key) > ($1.value, $1.key) }
    for (name, _) in newestFirst.dropFirst(Self.formerInputsMax) { formerInputs[name] = nil }
  }
}
