// Handles the routes that create, list, control and delete continuous queries and views.
import Engine
import IO
import NIOCore
import Wire

struct QueryHandlers {
  private let kind: ContinuousQuery.Kind

  init(_ kind: ContinuousQuery.Kind) { self.kind = kind }

  func ensure(_ request: Request) throws(Problem) {
    _ = try request.query([])
    let (name, createOnly, queries) = (
      try request.name(), try request.createsOnly(), try request.queries()
    )
    try request.withDocument(bytesMax: StatementRequest.bodyBytesMax) { body throws(Problem) in
      try QuerySettings(parsing: body ?? [:], kind: kind)
    } then: { request, settings throws(Problem) in
      for output in [kind == .view ? name : settings.into, settings.deadLetter] {
        if let output { try request.require(.appendToStreams, on: output) }
      }
      request.plan(settings, with: queries) { planned in
        switch planned {
        case .failure(let problem): request.fail(problem)
        case .success(let plan):
          let confined = request.confined
          queries.ensure(kind, name, settings, plan, createOnly: createOnly, on: request.executor) {
            switch $0 {
            case .success(.created(let query)): respond(confined.value, query, isNew: true)
            case .success(.exists(let query)): respond(confined.value, query)
            case .failure(let error): confined.value.fail(Problem(error, of: kind))
            }
          }
        }
      }
    }
  }

  func get(_ request: Request) throws(Problem) {
    _ = try request.query([])
    respond(request, try find(request))
  }

  func delete(_ request: Request) throws(Problem) {
    let force = try request.query(kind == .view ? ["force"] : []).flag("force") ?? false
    let query = try find(request)
    let (stream, confined) = (request.engine.output(of: query), request.confined)
    request.engine.deleteQuery(
      kind, query.name, ifRevision: try revision(of: query, request), force: force,
      on: request.executor
    ) { result in
      let request = confined.value
      guard case .failure(let error) = result else { return request.respond(204, Headers(), nil) }
      guard case .inUse = error, let stream else { return request.fail(Problem(error, of: kind)) }
      request.fail(Problem(error, deleting: stream, for: request))
    }
  }

  // MARK: Control

  func pause(_ request: Request) throws(Problem) {
    _ = try request.query([])
    let query = try find(request)
    try request.requireNoFields()
    request.engine.setPaused(
      true, of: query, ifRevision: try revision(of: query, request), on: request.executor,
      reply: responder(request))
  }

  func resume(_ request: Request) throws(Problem) {
    let skip = try request.query(["skip"]).flag("skip") ?? false
    let query = try findToRun(request)
    try request.queries().resume(
      query, skip: skip, ifRevision: try revision(of: query, request), on: request.executor,
      reply: responder(request))
  }

  func reset(_ request: Request) throws(Problem) {
    _ = try request.query([])
    let query = try findToRun(request)
    try request.queries().reset(
      query, ifRevision: try revision(of: query, request), on: request.executor,
      reply: responder(request))
  }

  private func find(_ request: Request) throws(Problem) -> ContinuousQuery {
    let name = try request.name()
    guard let query = request.engine.query(kind, named: name) else {
      throw request.missing(kind, name)
    }
    return query
  }

  /// Finds the query for an action that makes it read and write streams, which the client must be allowed to do too.
  private func findToRun(_ request: Request) throws(Problem) -> ContinuousQuery {
    let query = try find(request)
    for input in query.spec.inputs { try request.require(.readStreams, on: input.stream.name) }
    for output in [kind == .view ? query.name : query.spec.into?.name, query.spec.deadLetter?.name]
    {
      if let output { try request.require(.appendToStreams, on: output) }
    }
    try request.requireNoFields()
    return query
  }

  private func revision(of query: ContinuousQuery, _ request: Request) throws(Problem) -> Revision?
  {
    try request.expectedRevision(of: query.version) {
      Problem($0, noun: kind.rawValue, notFound: .notFound)
    }
  }

  private func responder(_ request: Request) -> Engine.QueryReply<ContinuousQuery> {
    let confined = request.confined
    return { result in
      switch result {
      case .success(let query): respond(confined.value, query)
      case .failure(let error): confined.value.fail(Problem(error, of: kind))
      }
    }
  }

  private func respond(_ request: Request, _ query: ContinuousQuery, isNew: Bool = false) {
    guard let queries = request.loop.gateway.attachedQueries else {
      return request.fail(.sqlDisabled)
    }
    let confined = request.confined
    queries.status(of: query, on: request.executor) { status in
      let request = confined.value
      var headers = [("etag", EntityTags.tag(of: query.version))] + Request.noStore
      if isNew { headers.append(("location", "/v1/\(kind.collection)/\(query.name)")) }
      // Without a status, the query is new and belongs to another node, or is moving.
      let fields = QueryDocument.fields(
        of: status ?? QueryStatus(), node: request.ownerName(of: query))
      request.respond(
        QueryDocument.value(query, status: fields, for: request), status: isNew ? 201 : 200,
        headers: headers)
    }
  }

  // MARK: Listing

  func list(_ request: Request) throws(Problem) {
    let parameters = try request.query(["page_size", "page_token", "prefix"])
    let page = try Page(parameters)
    guard page.after.map(ResourceName.isValid) ?? true else { throw Page.invalidToken }
    let found = request.access.scopes.visible(
      kind == .view ? .anyOfViews : .manageQueries, prefix: parameters["prefix"] ?? "",
      after: page.after, limit: page.size + 1, name: \.name
    ) { request.engine.queries(kind, prefix: $0, after: $1, limit: $2) }
    let (listed, confined) = (Array(found.prefix(page.size)), request.confined)
    let next = found.count > page.size ? listed.last?.name : nil
    request.loop.gateway.ask(.queries(Set(listed.map(\.incarnation))), on: request.executor) {
      answers, _ in
      let request = confined.value
      request.respond(page, listed, next: next) { query in
        let status = answers.lazy.compactMap { $0.answer[String(query.incarnation)]?.asObject }
          .first
        return QueryDocument.value(query, status: status ?? ["state": "unknown"], for: request)
      }
    }
  }
}

extension ContinuousQuery.Kind {
  /// The plural in API paths and commands.
  var collection: String { self == .view ? "views" : "queries" }
}

extension Rights {
  /// The rights that allow a client to see the settings and status of a view.
  static let anyOfViews: Rights = [.manageQueries, .readStreams]
}

extension Request {
  /// - Throws: `sql_unavailable` if the server has no SQL workers.
  func queries() throws(Problem) -> Queries {
    guard let queries = loop.gateway.attachedQueries else { throw .sqlDisabled }
    return queries
  }

  /// Validates the statement, and checks that its inputs exist and that the client may read them.
  func plan(
    _ settings: QuerySettings, with queries: Queries,
    then: @escaping (Result<ContinuousPlan, Problem>) -> Void
  ) {
    let source = StatementSource(self)
    func open(_ inputs: ArraySlice<ContinuousPlan.Input>, of plan: ContinuousPlan) {
      guard let input = inputs.first else { return then(.success(plan)) }
      source.open(input.stream) { failure in
        switch failure {
        case nil: open(inputs.dropFirst(), of: plan)
        case .statement(let error): then(.failure(Problem(error, text: nil)))
        case .request(let problem): then(.failure(problem))
        }
      }
    }
    let confined = Confined((open: open, then: then), to: executor)
    queries.validate(settings, on: executor) { result in
      switch result {
      case .success(let plan): confined.value.open(plan.inputs[...], plan)
      case .failure(let error):
        confined.value.then(.failure(Problem(error, text: settings.definition.sql)))
      }
    }
  }

  fileprivate func ownerName(of query: ContinuousQuery) -> String? {
    switch engine.home(of: query.journal) {
    case .here: loop.configuration.nodeName
    case .node(let node): node.text
    case .nowhere: nil
    }
  }
}
