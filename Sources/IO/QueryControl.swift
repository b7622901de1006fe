// Creates, resets and resumes continuous queries and views.
import Engine
import Wire

extension Queries {
  /// Creates the query or view, or checks that the existing one has the same settings.
  package func ensure(
    _ kind: ContinuousQuery.Kind, _ name: String, _ settings: QuerySettings, _ plan: ContinuousPlan,
    createOnly: Bool, client: String? = nil, on executor: any Executor,
    reply: @escaping CatalogReply<Ensured<ContinuousQuery>>
  ) {
    if let error = misusedView(in: plan) { return executor.execute { reply(.failure(error)) } }
    engine.ensureQuery(
      kind, name, draft(settings, plan, client), createOnly: createOnly,
      differences: { settings.differences(from: $0.spec.settings) }, on: executor, reply: reply)
  }

  /// Starts over from `start` with an empty state, and with the streams that now have the names in the statement.
  package func reset(
    _ query: ContinuousQuery, ifRevision: Revision?, client: String? = nil,
    on executor: any Executor,
    reply: @escaping CatalogReply<ContinuousQuery>
  ) {
    guard let settings = try? QuerySettings(query.spec.settings, kind: query.kind) else {
      return executor.execute {
        reply(.failure(.failed("the settings cannot be read", applied: .no)))
      }
    }
    validate(settings, on: executor) { [self] result in
      switch result {
      case .failure(let error): reply(.failure(.failed(error.message, applied: .no)))
      case .success(let plan):
        if let error = misusedView(in: plan) { return reply(.failure(error)) }
        engine.reset(
          query, to: draft(settings, plan, client), ifRevision: ifRevision, on: executor,
          reply: reply)
      }
    }
  }

  /// Continues a paused or failed query. Call it on the node that runs the query, because only that knows the failure.
  /// - Parameter skip: Whether to skip the window, gap or oversized record at which the query failed.
  package func resume(
    _ query: ContinuousQuery, skip: Bool, ifRevision: Revision? = nil, on executor: any Executor,
    reply: @escaping CatalogReply<ContinuousQuery>
  ) {
    engine.setPaused(false, of: query, ifRevision: ifRevision, on: executor) { [placement] result in
      guard case .success = result else { return reply(result) }
      placement.withRunner(of: query) { runner in
        runner?.resume(skipping: skip)
        executor.execute { reply(result) }
      }
    }
  }

  private func draft(_ settings: QuerySettings, _ plan: ContinuousPlan, _ client: String?)
    -> QueryDraft
  {
    let now = services.clock.now
    return QueryDraft(
      settings: settings.document,
      inputs: plan.inputs.map { ($0.stream, settings.start(of: $0, now: now)) },
      into: settings.into,
      deadLetter: settings.deadLetter, client: client)
  }
}
