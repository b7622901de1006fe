// Creates, changes, resets and resumes continuous queries and views.
import Engine
import Wire

extension Queries {
  package convenience init(
    engine: Engine, runner: any ContinuousRunner, clock: any TimeSource,
    tuning: QueryTuning = QueryTuning(),
    warn: @escaping @Sendable (String) -> Void
  ) {
    let adopt: Adoption = { view, executor, then in
      guard let (next, first) = StoredSettings(of: view)?.replacement else { return then() }
      var draft = QueryDraft(
        settings: StoredSettings(next).document, inputs: [], into: nil, deadLetter: next.deadLetter,
        client: view.createdBy)
      draft.keptInputs = Array(view.spec.inputs[first...])
      engine.change(view, to: draft, on: executor) { _ in then() }
    }
    self.init(
      engine: engine, runner: runner, clock: clock, tuning: tuning, adoptReplacement: adopt,
      reportGap: { engine.setComplete(false, ofTable: $0, on: $1) { _ in } },
      keepRejections: { query, executor, reply in
        engine.addRejectedStream(to: query, on: executor) { reply($0.failure) }
      },
      driveErasures: { runner, queries in
        let driver = StateErasureDriver(runner, of: queries)
        return { driver.wake() }
      }, warn: warn)
  }

  /// Applies settings that keep the state.
  /// - Parameter plan: Set if `settings` has a new pending statement.
  package func change(
    _ query: ContinuousQuery, to settings: StoredSettings, building plan: ContinuousPlan?,
    client: String?,
    on executor: any Executor, reply: @escaping CatalogReply<ContinuousQuery>
  ) {
    var changed = QueryDraft(
      settings: settings.document, inputs: [], into: nil, deadLetter: settings.current.deadLetter,
      client: client)
    changed.keptInputs =
      settings.replacement != nil && plan == nil ? query.spec.inputs : Array(query.currentInputs)
    if let plan, let next = settings.replacement?.settings {
      if let error = misusedView(in: plan) { return executor.execute { reply(.failure(error)) } }
      changed.inputs = draft(next, plan, client).inputs
    }
    engine.change(query, to: changed, on: executor, reply: reply)
  }

  /// Creates the query or view, or checks that the existing one has the same settings.
  package func ensure(
    _ kind: ContinuousQuery.Kind, _ name: String, _ settings: QuerySettings, _ plan: ContinuousPlan,
    createOnly: Bool, client: String? = nil, on executor: any Executor,
    reply: @escaping CatalogReply<Ensured<ContinuousQuery>>
  ) {
    if let error = misusedView(in: plan) { return executor.execute { reply(.failure(error)) } }
    engine.ensureQuery(
      kind, name, draft(settings, plan, client), createOnly: createOnly,
      differences: {
        let stored = StoredSettings.shown($0.spec.settings["replacement"] ?? $0.spec.settings)
        return settings.adopting(plan).differences(from: .object(stored))
      }, on: executor, reply: reply)
  }

  /// Starts over from `start` with an empty state, and with the streams that now have the names in the statement.
  /// A pending statement takes the place of the current one.
  package func reset(
    _ query: ContinuousQuery, ifRevision: Revision?, client: String? = nil,
    on executor: any Executor,
    reply: @escaping CatalogReply<ContinuousQuery>
  ) {
    guard let settings = StoredSettings(of: query).map({ $0.replacement?.settings ?? $0.current })
    else {
      return executor.execute {
        reply(.failure(.failed("the settings cannot be read", applied: .no)))
      }
    }
    executor.run { [self] in
      validate(
        settings.unbound, on: executor,
        reply: { [self] result in
          switch result {
          case .failure(let error) where error.kind == .invalid:
            let advice = " Change the statement first, which for a view needs rebuild=true."
            reply(.failure(.invalid(field: "sql", reason: error.message + advice)))
          case .failure(let error): reply(.failure(.failed(error.message, applied: .no)))
          case .success((let settings, let plan)):
            if let error = misusedView(in: plan) { return reply(.failure(error)) }
            engine.reset(
              query, to: draft(settings, plan, client), ifRevision: ifRevision, on: executor,
              reply: reply)
          }
        })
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
      settings: StoredSettings(settings.adopting(plan)).document,
      inputs: plan.inputs.map { ($0.stream, settings.start(of: $0, now: now), $0.readsRows) },
      into: settings.into,
      deadLetter: settings.deadLetter, client: client)
  }
}
