// Creates and deletes the view that feeds a subscription which starts with the current rows.
import Engine
import IO
import Wire

/// A subscription tracks its deliveries by offset, and rows have none. The view's stream gives them one.
enum RowsView {
  /// Creates the view if the request needs one, and returns it unless it already existed.
  nonisolated(nonsending) static func prepare(
    for subscription: String, _ fields: SubscriptionFields, _ request: Request
  ) async throws(Problem) -> ContinuousQuery? {
    let (engine, name) = (request.engine, ResourceName.rowsView(of: subscription))
    guard fields.startsWithRows, case .set(let table) = fields.stream,
      engine.subscription(named: subscription) == nil
    else { return nil }
    guard ResourceName.isValid(name) else {
      throw JSONFields.badValue("/start", "the name \(name) is too long for a view. Shorten it.")
    }
    for right in [Rights.manageQueries, .appendToStreams, .readStreams] {
      try request.require(right, on: name)
    }
    let queries = try request.queries()
    let settings = try QuerySettings(
      parsing: ["sql": .string("SELECT * FROM \"\(table)\"")], kind: .view)
    if let stream = engine.stream(named: table), stream.rows == nil {
      throw JSONFields.badValue(
        "/start", "only a table or view has rows. Use earliest, or declare \(table) as a table.")
    }
    let plan = try await request.call { request.plan(settings, with: queries, then: $0) }.plan
    let holds = try request.holdQuery(isNew: engine.stream(named: name) == nil, streams: [name])
    defer { withExtendedLifetime(holds) {} }
    let result = await request.wait {
      queries.ensure(
        .view, name, settings, plan, createOnly: false, client: request.access.holder,
        on: request.executor, reply: $0)
    }
    if case .success(.created(let view)) = result { return view }
    guard let existing = engine.stream(named: name) else {
      _ = try result.mapError(ResourceKind.view.problem).get()
      return nil
    }
    // A concurrent or interrupted request can have created the view.
    try await request.refreshShards(existing.shards)
    guard result.failure == nil, existing.shards[0].earliest == .zero else {
      throw Problem(
        .existsDifferently,
        "The subscription needs the name \(name) for a view, but that name is in use. Delete that "
          + "view or stream, or give the subscription another name.")
    }
    return nil
  }

  /// Leaves the view in place if another resource reads it.
  static func delete(
    _ view: ContinuousQuery, _ engine: Engine, on executor: any Executor,
    then: @escaping @Sendable (()) -> Void
  ) {
    engine.deleteQuery(.view, view.name, ifRevision: view.revision, force: false, on: executor) {
      _ in then(())
    }
  }
}
