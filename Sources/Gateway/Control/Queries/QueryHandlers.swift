// Handles the routes that create, list, control and delete continuous queries and views.
import Engine
import IO
import NIOCore
import Wire

struct QueryHandlers {
  private let kind: ContinuousQuery.Kind
  private var resource: ResourceKind { ResourceKind(kind) }

  init(_ kind: ContinuousQuery.Kind) { self.kind = kind }

  nonisolated(nonsending) func ensure(_ request: Request) async throws(Problem) {
    _ = try request.query([])
    let (name, createOnly, queries) = (
      try request.name(), try request.createsOnly(), try request.queries()
    )
    let sent = try await request.document(bytesMax: StatementRequest.bodyBytesMax) {
      [isNew = request.engine.query(kind, named: name) == nil] body throws(Problem) in
      let settings = try QuerySettings(parsing: body ?? [:], kind: kind)
      if isNew { try settings.requireLateness(in: body ?? [:]) }
      return settings
    }
    let outputs = [kind == .view ? name : sent.into, sent.deadLetter].compactMap { $0 }
    for output in outputs { try request.require(.appendToStreams, on: output) }
    let (settings, plan) = try await request.call {
      request.plan(
        sent.bindingNames(asIn: request.engine.query(kind, named: name)), with: queries, then: $0)
    }
    let isNew = request.engine.query(kind, named: name) == nil
    let holds = try request.holdQuery(isNew: isNew, streams: isNew ? outputs : [])
    defer { withExtendedLifetime(holds) {} }
    let outcome = try await request.change(resource) {
      queries.ensure(
        kind, name, settings, plan, createOnly: createOnly, client: request.access.holder,
        on: request.executor, reply: $0)
    }
    switch outcome {
    case .created(let query): try await show(query, isCreated: true, stages: plan.stages, request)
    case .exists(let query): try await show(query, request)
    }
  }

  nonisolated(nonsending) func get(_ request: Request) async throws(Problem) {
    _ = try request.query([])
    try await show(try find(request), request)
  }

  nonisolated(nonsending) func delete(_ request: Request) async throws(Problem) {
    let force = try request.query(kind == .view ? ["force"] : []).flag("force") ?? false
    let query = try find(request)
    try await request.delete(resource, query.version, with: request.engine.output(of: query)) {
      request.engine.deleteQuery(
        kind, query.name, ifRevision: $0, force: force, on: request.executor, reply: $1)
    }
  }

  nonisolated(nonsending) func patch(_ request: Request) async throws(Problem) {
    let parameters = try request.query(kind == .view ? ["rebuild", Consequences.parameter] : [])
    let rebuilds = try parameters.flag("rebuild") ?? false
    let consequences = try Consequences(parameters)
    let patch = try await request.document(
      types: Request.patchTypes, bytesMax: StatementRequest.bodyBytesMax
    ) {
      body throws(Problem) in try QueryPatch(body, kind: kind)
    }
    // A view changes its own revision when it switches statements. An outdated If-Match fails in every attempt.
    for attemptsLeft in (0..<4).reversed() {
      do throws(Problem) {
        return try await apply(patch, rebuilds: rebuilds, consequences, request)
      } catch {
        guard error.status == 412, attemptsLeft > 0 else { throw error }
      }
    }
  }

  nonisolated(nonsending) private func apply(
    _ patch: QueryPatch, rebuilds: Bool, _ consequences: Consequences, _ request: Request
  ) async throws(Problem) {
    var (rebuilds, consequences) = (rebuilds, consequences)
    let (query, queries) = (try find(request), try request.queries())
    try requireStreams(of: query, request)
    guard var settings = StoredSettings(of: query) else {
      throw JSONFields.badValue("", "The stored settings are corrupt.")
    }
    if !rebuilds { settings = try patch.adjust(settings) }
    let newest =
      rebuilds
      ? try patch.replacement(of: settings, at: query.revision)
      : settings.replacement?.settings ?? settings.current
    let deadLetters = newest.deadLetter.map { [$0] } ?? []
    for stream in deadLetters { try request.require(.appendToStreams, on: stream) }
    let (next, plan) = try await request.call { request.plan(newest, with: queries, then: $0) }
    // A repeated request must not start the build again.
    if next.adopting(plan).document == settings.replacement?.settings.document { rebuilds = false }
    if rebuilds { settings = try patch.building(next, plan, for: query, settings) }
    if rebuilds, settings.replacement != nil, consequences.mustBeChecked {
      let former: Result<Queries.Validated, SQLError> = await request.wait { [settings] in
        queries.validate(settings.current, on: request.executor, reply: $0)
      }
      let removed = Set((try? former.get())?.plan.columns ?? []).subtracting(plan.columns)
      if let use = QueryPatch.describeUse(of: removed, in: query, request.engine) {
        consequences.add(use)
      }
      try await consequences.addNewState(of: query, startsAtTail: next.start == .tail, request)
      try consequences.check()
    }
    let holds = try request.holdQuery(isNew: false, streams: deadLetters)
    defer { withExtendedLifetime(holds) {} }
    try await change(query, request) {
      queries.change(
        query, to: settings, building: rebuilds ? plan : nil, client: request.access.holder,
        on: request.executor, reply: $1)
    }
  }

  // MARK: Control

  nonisolated(nonsending) func pause(_ request: Request) async throws(Problem) {
    _ = try request.query([])
    let query = try find(request)
    try request.requireNoFields()
    try await change(query, request) {
      request.engine.setPaused(true, of: query, ifRevision: $0, on: request.executor, reply: $1)
    }
  }

  nonisolated(nonsending) func resume(_ request: Request) async throws(Problem) {
    let skip = try request.query(["skip"]).flag("skip") ?? false
    let (query, queries) = (try findToRun(request), try request.queries())
    try await change(query, request) {
      queries.resume(query, skip: skip, ifRevision: $0, on: request.executor, reply: $1)
    }
  }

  nonisolated(nonsending) func reset(_ request: Request) async throws(Problem) {
    var consequences = try Consequences(request.query([Consequences.parameter]))
    let (query, queries) = (try findToRun(request), try request.queries())
    let settings = StoredSettings(of: query).map { $0.replacement?.settings ?? $0.current }
    let startsAtTail = settings?.start == .tail
    try await consequences.addNewState(of: query, startsAtTail: startsAtTail, request)
    if !startsAtTail { try await consequences.addRepeatedOutput(of: query, request) }
    try consequences.check()
    // A reset creates the output streams that are missing. They count for the query's creator too.
    let creator = query.createdBy.flatMap(request.engine.token(named:))
    let holds =
      try request.holdQuery(isNew: false, streams: outputs(of: query))
      + request.holdStreams(outputs(of: query), for: creator)
    defer { withExtendedLifetime(holds) {} }
    try await change(query, request) {
      queries.reset(
        query, ifRevision: $0, client: creator?.name ?? request.access.holder, on: request.executor,
        reply: $1)
    }
  }

  private func find(_ request: Request) throws(Problem) -> ContinuousQuery {
    let name = try request.name()
    guard let query = request.engine.query(kind, named: name) else {
      throw request.missing(kind, name)
    }
    return query
  }

  private func outputs(of query: ContinuousQuery) -> [String] {
    [query.outputName, query.spec.rejectedStream == nil ? query.spec.deadLetter?.name : nil]
      .compactMap { $0 }
  }

  /// Finds the query for an action that makes it read and write streams, which the client must be allowed to do too.
  private func findToRun(_ request: Request) throws(Problem) -> ContinuousQuery {
    let query = try find(request)
    try requireStreams(of: query, request)
    try request.requireNoFields()
    return query
  }

  private func requireStreams(of query: ContinuousQuery, _ request: Request) throws(Problem) {
    for input in query.spec.inputs { try request.require(.readStreams, on: input.stream.name) }
    for output in outputs(of: query) { try request.require(.appendToStreams, on: output) }
  }

  /// Checks `If-Match`, passes the required revision to `operation`, and responds with the changed query.
  nonisolated(nonsending) private func change(
    _ query: ContinuousQuery, _ request: Request,
    _ operation: (Revision?, @escaping CatalogReply<ContinuousQuery>) -> Void
  ) async throws(Problem) {
    let revision = try request.expectedRevision(of: query.version, resource)
    let changed = try await request.change(resource) { operation(revision, $0) }
    try await show(changed, request)
  }

  /// - Parameter stages: Those of a new view, whose status has none until its state is open.
  nonisolated(nonsending) private func show(
    _ query: ContinuousQuery, isCreated: Bool = false, stages: [String] = [], _ request: Request
  ) async throws(Problem) {
    let queries = try request.queries()
    let local = await request.wait { queries.status(of: query, on: request.executor, reply: $0) }
    // Without a status, the query is new and belongs to another node, or is moving.
    var status = local ?? QueryStatus()
    if status.stages.isEmpty { status.stages = stages }
    let fields = QueryDocument.fields(of: status, node: request.ownerName(of: query))
    request.show(
      QueryDocument.value(query, status: fields, for: request), of: resource, query.name,
      query.version, isCreated: isCreated)
  }

  // MARK: Listing

  nonisolated(nonsending) func list(_ request: Request) async throws(Problem) {
    let parameters = try request.query(["page_size", "page_token", "prefix"])
    let page = try Page(ofNames: parameters)
    let found = request.access.scopes.visible(
      kind == .view ? .anyOfViews : .manageQueries, prefix: parameters["prefix"] ?? "",
      after: page.after, limit: page.size + 1, name: \.name
    ) { request.engine.queries(kind, prefix: $0, after: $1, limit: $2) }
    let (listed, next) = page.cut(found) { $0.name }
    let answers = await request.askNodes(.queries(Set(listed.map(\.incarnation)))).answers
    request.respond(page, listed, next: next) { query in
      let status = answers.lazy.compactMap { $0.answer[String(query.incarnation)]?.asObject }.first
      return QueryDocument.value(query, status: status ?? ["state": "unknown"], for: request)
    }
  }
}

extension Rights {
  /// The rights that allow a client to see the settings and status of a view.
  static let anyOfViews: Rights = [.manageQueries, .readStreams]
}

extension Request {
  fileprivate func ownerName(of query: ContinuousQuery) -> String? {
    switch engine.home(of: query.journal) {
    case .here: loop.configuration.nodeName
    case .node(let node): node.text
    case .nowhere: nil
    }
  }
}
