// Responds to requests for streams and subscriptions that ask for statistics, a search or a sort order.
import Engine
import NIOCore
import Wire

enum StatsHandlers {
  private static let searchLengthMax = 255

  // MARK: Streams

  /// Whether a request for the list of streams needs `searchStreams`.
  static func isSearch(_ query: Query) throws(Problem) -> Bool {
    try query.flag("stats") == true || ["search", "sort", "order"].contains { query[$0] != nil }
  }

  nonisolated(nonsending) static func searchStreams(
    _ request: Request, _ query: Query, _ page: Page
  ) async throws(Problem) {
    let search = try search(query, page, request.access.scopes)
    let found = await request.wait {
      search.run(in: request.engine, on: request.executor, reply: $0)
    }
    var members: JSONObject = ["total": .int(found.total)]
    if search.includesStats { members["missing_nodes"] = request.missingNodes(found.missing) }
    let next: String? =
      switch search.order {
      case .name: found.rows.last?.stream.name
      case .column(let column, let skipped): tokenPrefix(column) + "\(skipped + found.rows.count)"
      }
    request.respond(page, found.rows, next: found.hasMore ? next : nil, members: members) { row in
      var document = StreamDocument.value(row.stream, in: request.engine)
      if let stats = row.stats { document["stats"] = stats.document }
      return document
    }
  }

  private static func search(
    _ query: Query, _ page: Page, _ scopes: Scopes
  ) throws(Problem) -> StreamSearch {
    var search = StreamSearch(scopes: scopes, limit: page.size)
    search.prefix = query["prefix"] ?? ""
    search.text = query["search"] ?? ""
    guard search.text.unicodeScalars.count <= searchLengthMax else {
      throw Query.invalid("search", "The value can have at most \(searchLengthMax) characters.")
    }
    search.includesStats = try query.flag("stats") ?? false
    if let name = query["sort"], name != "name" {
      guard let column = StreamColumn(rawValue: name) else {
        let names = StreamColumn.allCases.map(\.rawValue).joined(separator: ", ")
        throw Query.invalid("sort", "The value must be one of name, \(names).")
      }
      let prefix = tokenPrefix(column)
      let token = page.after ?? prefix + "0"
      guard token.hasPrefix(prefix),
        let skipped = Int(decimal: String(token.dropFirst(prefix.count)))
      else { throw Page.invalidToken }
      search.order = .column(column, skipping: skipped)
      (search.includesStats, search.isDescending) = (true, true)
    } else {
      guard page.after.map(ResourceName.isStream) ?? true else { throw Page.invalidToken }
      search.order = .name(after: page.after)
    }
    if let order = query["order"] {
      guard order == "asc" || order == "desc" else {
        throw Query.invalid("order", "The value must be asc or desc.")
      }
      search.isDescending = order == "desc"
    }
    return search
  }

  /// A stream name cannot contain a colon, so the page tokens of different sort orders cannot be confused.
  private static func tokenPrefix(_ column: StreamColumn) -> String { column.rawValue + ":" }

  /// Responds with one stream and its statistics. Never responds with 304, because the ETag does not cover them.
  nonisolated(nonsending) static func show(_ stream: Stream, _ request: Request) async {
    let stats: StreamStats = await request.wait { reply in
      request.engine.stats(of: [stream], on: request.executor) { stats, _ in reply(stats[0]) }
    }
    var document = StreamDocument.value(stream, in: request.engine)
    document["stats"] = stats.document
    if stream.erasureGeneration > 0 { document["erasure_revision"] = "\(stream.erasureGeneration)" }
    request.show(document, of: .stream, stream.name, stream.version)
  }

  // MARK: Subscriptions

  /// Responds with one page of subscriptions and their statistics.
  nonisolated(nonsending) static func list(
    _ subscriptions: [Subscription], _ page: Page, next: String?, _ request: Request
  ) async {
    let engine = request.engine
    // Every use of a subscription to a system stream requires a scope that names that stream.
    let allowed = subscriptions.filter {
      !ResourceName.isSystemStream($0.spec.stream) || request.may(.readStreams, $0.spec.stream)
    }
    let question = NodeQuestion.subscriptions(allowed.map { ($0.name, $0.incarnation) })
    let (answers, missing) = await request.askNodes(question)
    var stats: [String: JSONValue] = [:]
    for pair in answers.flatMap({ $0.answer.asArray ?? [] }) {
      if let name = pair[0]?.asString, let value = pair[1] { stats[name] = value }
    }
    request.respond(
      page, subscriptions, next: next, members: ["missing_nodes": request.missingNodes(missing)]
    ) { subscription in
      var document = SubscriptionDocument.value(
        subscription, isReplaced: engine.source(of: subscription) == nil, for: request.access.scopes
      )
      document["stats"] = .some(stats[subscription.name] ?? .null)
      return document
    }
  }
}
