// The operations on continuous queries and views that need more than the catalog. The Gateway calls them.
//
// `QueryPlacement` keeps a `QueryRunner` for each query that this node owns, which starts one `QueryRun` after another.
// A run gets its steps from a `StepSource`, has a SQL worker evaluate them, and commits them like a source connector.
import EngineCore
import NIOCore
import RunJournals
import Synchronization
import Wire

/// Thread-safe. Every method replies on the executor that it is given.
package final class Queries: Sendable {
  package let services: QueryServices
  package let placement: QueryPlacement
  /// Makes a view's pending statement its current one in the catalog, and calls `then` on any thread.
  package typealias Adoption =
    @Sendable (ContinuousQuery, any Executor, _ then: @escaping @Sendable () -> Void) -> Void
  let adoptReplacement: Adoption
  /// Records in the catalog that a table has missed records.
  package typealias GapReport = @Sendable (Stream, any Executor) -> Void
  let reportGap: GapReport
  /// Gives a query a dead-letter stream, and replies on any thread with the error, if there is one.
  package typealias RejectionKeeping =
    @Sendable (ContinuousQuery, any Executor, @escaping @Sendable (CatalogError?) -> Void) -> Void
  let keepRejections: RejectionKeeping
  /// Creates the driver of a runner's erasures, and returns the function that wakes it.
  package typealias ErasureDriving = @Sendable (QueryRunner, Queries) -> () -> Void
  let driveErasures: ErasureDriving
  /// While this is set, no step is committed, because quotas do not include all states yet.
  let isMeasuringStates = Atomic(false)
  let commitMarks = CommitMarks()
  let sourceProgressProvider = Mutex<SourceProgressProvider?>(nil)
  private let inputWarnings = InputWarnings()

  package var engine: Engine { services.engine }
  package var runner: any ContinuousRunner { services.runner }

  /// - Parameter warn: Writes a warning to the server's log, on any thread.
  package init(
    engine: Engine, runner: any ContinuousRunner, clock: any TimeSource,
    tuning: QueryTuning = QueryTuning(), adoptReplacement: @escaping Adoption,
    reportGap: @escaping GapReport, keepRejections: @escaping RejectionKeeping,
    driveErasures: @escaping ErasureDriving,
    warn: @escaping @Sendable (String) -> Void
  ) {
    services = QueryServices(
      engine: engine, runner: runner, clock: clock, tuning: tuning, warn: warn)
    placement = QueryPlacement(services)
    self.adoptReplacement = adoptReplacement
    self.reportGap = reportGap
    self.keepRejections = keepRejections
    self.driveErasures = driveErasures
    services.owner.queries = self
  }

  /// Starts all existing queries and views, and watches for changes.
  package func start() {
    engine.handleQueryCalls { [weak self, weak placement] message, executor, reply in
      if let self, let call = SourceCall(message) {
        return answer(call) { answer in executor.execute { reply(SourceCall.encode(answer)) } }
      }
      if let placement, let call = SummaryCall(message) {
        return placement.answer(call) { summaries in
          executor.execute { reply(SummaryCall.encode(summaries)) }
        }
      }
      guard let placement, let call = RowsCall(message) else {
        return executor.execute { reply(ByteBuffer()) }
      }
      placement.answer(call, on: executor) { reply(call.encode($0)) }
    }
    engine.provideStateSizes { [weak self] queries, executor, then in
      guard let self else { return then() }
      summaries(of: queries, on: executor) { _ in then() }
    }
    engine.provideTablePositions { [weak self] table, executor, reply in
      guard let self, let stream = engine.output(of: table) else { return reply(nil) }
      // At the end of a snapshot, its records show which rows it lacks.
      findCut(in: [stream], from: [stream.shards.map(\.tail)], on: executor) { [self] cut in
        guard cut.isComplete else { return reply(nil) }
        // A snapshot that begins meanwhile lies after the cut.
        positions(of: table, on: executor) { summary in
          reply(summary?.position?.offsets.first.map { zip($0, cut.offsets[0]).map(min) })
        }
      }
    }
    placement.start()
  }

  /// Like `start`, but if tokens have quotas, waits up to ten seconds until the size of every state is known.
  package func startAndMeasureStates() async {
    let hasQuotas = engine.tokens(prefix: "", after: nil, limit: .max).contains {
      $0.spec.limits[.storedBytes] != nil
    }
    guard hasQuotas, !engine.isClustered else { return start() }
    isMeasuringStates.store(true, ordering: .releasing)
    defer { isMeasuringStates.store(false, ordering: .releasing) }
    start()
    let (all, deadline) = (engine.allQueries, services.clock.monotonic + .seconds(10))
    while services.clock.monotonic < deadline,
      let loading = all.first(where: { placement.status(of: $0)?.isLoading ?? true })
    {
      await withCheckedContinuation { continuation in
        loading.journal.executor.execute {
          loading.journal.executor.schedule(after: .milliseconds(5)) { continuation.resume() }
        }
      }
    }
  }

  /// Stops all runs, and returns once their positions are stored.
  package func drain() async {
    await withCheckedContinuation { continuation in placement.drain { continuation.resume() } }
  }

  // MARK: Validating

  /// The settings record which inputs have the fields in `ContinuousPlan.fieldQuestions`. The plan depends on that.
  package typealias Validated = (settings: QuerySettings, plan: ContinuousPlan)

  /// A binding can reveal further names to bind, at most once for each level of subqueries.
  private static let validationsMax = 32

  /// Checks that the statement can be maintained, which can require reading its inputs. Call it on `executor`.
  /// - Parameters:
  ///   - authorize: Called before the inputs are read or returned. It ends the validation by not calling `proceed`.
  ///   - didRead: Receives the size of each batch that was read.
  package func validate(
    _ settings: QuerySettings, on executor: any Executor,
    authorize: @escaping ([ContinuousPlan.Input], _ proceed: @escaping () -> Void) -> Void = {
      $1()
    },
    didRead: @escaping (_ bytes: Int) -> Void = { _ in },
    reply: @escaping (Result<Validated, SQLError>) -> Void
  ) {
    let search = FieldSearch(self, within: .seconds(30), on: executor, didRead: didRead)
    var settings = settings
    func attempt(_ number: Int) {
      guard number <= Self.validationsMax else {
        let message =
          "The statement has too many levels of unqualified names. Write each field with the "
          + "name or alias of its input, as in orders.total."
        return reply(.failure(SQLError(.invalid, message)))
      }
      let definition = engine.declaringInputs(of: settings.definition)
      let validated = executor.confine(else: reply) { [self] (plan: ContinuousPlan) in
        authorize(plan.inputs) { [self] in
          guard !plan.fieldQuestions.isEmpty else {
            // Most aliases hide nothing, so only a sample of a large input is read.
            let sample = FieldSearch(self, within: .seconds(1), on: executor, didRead: didRead)
            return sample.answer(plan.hiddenFields, of: plan) { [engine] answers in
              guard let field = (try? answers.get())?.first(where: { $0.isPresent == true }) else {
                return reply(.success((settings, engine.declaringInputs(of: plan, definition))))
              }
              reply(
                .failure(
                  SQLError(.invalid, SQLError.explainHiddenField(field.name, of: field.table))))
            }
          }
          search.answer(plan.fieldQuestions, of: plan) { result in
            switch result {
            case .failure(let error): reply(.failure(error))
            case .success(let answers):
              settings.definition.inputFields += answers
              attempt(number + 1)
            }
          }
        }
      }
      runner.validate(definition) { result in executor.execute { validated(result) } }
    }
    attempt(1)
  }

  /// A view's stream repeats a row whenever it changes, so aggregating or windowing it would count rows many times.
  package func misusedView(in plan: ContinuousPlan) -> CatalogError? {
    let histories = plan.inputs.filter { $0.table.hasSuffix(HistoryName.suffix) }.map(\.stream)
    let tables = plan.inputs.filter { $0.isTable && $0.role == .source }.map(\.stream)
    // The catalog does not record which of the two inputs begins with the view's rows.
    if let name = tables.first(where: {
      histories.contains($0) && engine.stream(named: $0)?.view != nil
    }) {
      return .invalid(
        field: "sql",
        reason: "A view cannot read both the rows of the view \"\(name)\" and "
          + "\(name)\(HistoryName.suffix). Read one of them through another view.")
    }
    let sources = plan.inputs.filter { !$0.readsRows && !$0.table.hasSuffix(HistoryName.suffix) }
      .map(\.stream)
    guard let name = sources.first(where: { engine.stream(named: $0)?.view != nil }) else {
      return nil
    }
    let isAlsoJoined = plan.inputs.contains { $0.role == .latest && $0.stream == name }
    guard plan.kind == .view || plan.usesEventTime || isAlsoJoined else { return nil }
    return .invalid(
      field: "sql",
      reason: "\"\(name)\" is a view, and its changes cannot feed a window, an interval join "
        + "or a join with itself. Read the view's own input, join it with {\"latest\":true}, or "
        + "aggregate its rows with \"tables\":[\"\(name)\"]."
    )
  }

  // MARK: Status

  /// Returns the last known status, or nil if the query does not run on this node. It is cheap.
  package func localStatus(of query: ContinuousQuery) -> QueryStatus? {
    guard var status = placement.status(of: query) else { return nil }
    let tails = query.spec.inputs.map { engine.stream(of: $0.stream)?.shards.map(\.tail) ?? [] }
    status.lag = status.position?.lag(behind: tails)
    if query.currentInputs.contains(where: { engine.stream(of: $0.stream)?.columns != nil }),
      let settings = StoredSettings(of: query)
    {
      status.changedColumns = ChangedColumn.all(
        in: status.inputs, of: query, settings.current.definition, engine)
    }
    return status
  }

  /// Like `localStatus`, but reflects all earlier changes of the query, and the current tails of its inputs.
  package func status(
    of query: ContinuousQuery, on executor: any Executor,
    reply: @escaping @Sendable (QueryStatus?) -> Void
  ) {
    let shards = query.spec.inputs.flatMap { engine.stream(of: $0.stream)?.shards ?? [] }
    engine.refresh(shards, within: .seconds(1), on: executor) { [self] error in
      placement.withRunner(of: query) { [self] _ in
        var status = localStatus(of: query)
        if error != nil { status?.lag = nil }
        executor.execute { [status] in reply(status) }
      }
    }
  }

  /// Replies on `executor` with a summary of each query, by incarnation, from the node that runs it. A query is omitted
  /// if that node does not respond.
  package func summaries(
    of queries: [ContinuousQuery], on executor: any Executor,
    reply: @escaping @Sendable ([UInt64: QuerySummary]) -> Void
  ) {
    ask(queries, at: queries.map { engine.home(of: $0.journal) }, preloads: false, on: executor) {
      [engine] summaries in
      for query in queries where engine.home(of: query.journal) != .here {
        guard let summary = summaries[query.incarnation], !summary.isLoading else { continue }
        query.stateSize.bytes = summary.stateBytes
      }
      reply(summaries)
    }
  }

  /// Replies on `executor` with a summary that has the query's position, or with nil if its node does not respond.
  func positions(
    of query: ContinuousQuery, on executor: any Executor,
    reply: @escaping @Sendable (QuerySummary?) -> Void
  ) {
    guard case .node(let node) = engine.home(of: query.journal) else {
      let report: @Sendable () -> Void = { [placement] in
        let summary = placement.summary(of: query, withPosition: true)
        executor.execute { reply(summary) }
      }
      // The status of another revision can precede a reset, which is queued on the runner's executor.
      let isCurrent = placement.status(of: query)?.revision == query.revision
      return isCurrent ? report() : placement.withRunner(of: query) { _ in report() }
    }
    let call = SummaryCall(incarnations: [query.incarnation], preloads: false, wantsPositions: true)
    engine.callQueries(on: node, call.encoded, within: .seconds(2), on: executor) { result in
      let ofOldNode = QuerySummary(
        state: .running, isLoading: false, stateBytes: 0, position: UpstreamPosition())
      reply(
        (try? result.get()).flatMap {
          $0.readableBytes == 0 ? ofOldNode : SummaryCall.decodeResult($0)[query.incarnation]
        })
    }
  }

  /// Has the nodes load the state of the queries that will move when this node starts or stops draining. Call it
  /// repeatedly until it replies, on `executor`, that no state remains to be loaded.
  package func prepareMove(
    draining isDraining: Bool, on executor: any Executor,
    reply: @escaping @Sendable (_ remaining: Int, _ lacksSpace: Bool) -> Void
  ) {
    let (all, cluster) = (engine.allQueries, engine.services.cluster)
    let owners = cluster?.plannedOwners(of: all.map(\.journal), whenDraining: isDraining) ?? []
    let homes: [Engine.Home?] = owners.map { $0.map { $0 == cluster?.node ? .here : .node($0) } }
    let moving = zip(all, homes).compactMap { query, home in
      home.flatMap { $0 == engine.home(of: query.journal) ? nil : (query: query, home: $0) }
    }
    ask(moving.map(\.query), at: moving.map(\.home), preloads: true, on: executor) {
      reply($0.values.count(where: \.isLoading), $0.values.contains { $0.state == .backoff })
    }
  }

  private func ask(
    _ queries: [ContinuousQuery], at homes: [Engine.Home], preloads: Bool,
    on executor: any Executor,
    reply: @escaping @Sendable ([UInt64: QuerySummary]) -> Void
  ) {
    var calls: [(home: Engine.Home, call: SummaryCall)] = []
    for (query, home) in zip(queries, homes) {
      if let index = calls.firstIndex(where: { $0.home == home }) {
        calls[index].call.incarnations.append(query.incarnation)
      } else {
        calls.append((home, SummaryCall(incarnations: [query.incarnation], preloads: preloads)))
      }
    }
    guard !calls.isEmpty else { return executor.execute { reply([:]) } }
    let all = JoinAll<[UInt64: QuerySummary]>(calls.count) { parts in
      executor.execute { reply(parts.reduce(into: [:]) { $0.merge($1) { first, _ in first } }) }
    }
    for (index, (home, call)) in calls.enumerated() {
      switch home {
      case .here: placement.answer(call) { all.finish(index, $0) }
      case .nowhere: all.finish(index, [:])
      case .node(let node):
        engine.callQueries(on: node, call.encoded, within: .seconds(2), on: executor) {
          all.finish(index, (try? SummaryCall.decodeResult($0.get())) ?? [:])
        }
      }
    }
  }

  package var metrics: [MetricSample] {
    QueryMetrics.samples(
      engine.allQueries.compactMap { query in localStatus(of: query).map { (query, $0) } },
      services.totals.snapshot)
  }

  // MARK: Rows

  /// Replies on `executor` with the reasons why a view or table may differ from the data that feeds it.
  package func findWarnings(
    about view: ContinuousQuery, on executor: any Executor,
    reply: @escaping @Sendable ([String]) -> Void
  ) {
    inputWarnings.find(about: view, self, on: executor, reply: reply)
  }

  /// Reads rows of a view or table, on any node. A snapshot is lost if the view restarts, and the next page then has
  /// other `offsets`.
  /// - Parameter fresh: Whether to wait until the view includes every record that was appended before this call,
  ///   also to the inputs of the queries and views that feed it.
  /// - Parameter failsOnBacklog: Whether a fresh read fails if one of those has stopped with unprocessed records.
  package func rows(
    of view: ContinuousQuery, _ request: RowsRequest, fresh: Bool, failsOnBacklog: Bool = false,
    on executor: any Executor,
    reply: @escaping @Sendable (Result<ViewRows, RowsFailure>) -> Void
  ) {
    readRows(of: view, request, fresh: fresh, failsOnBacklog: failsOnBacklog, on: executor) {
      [self] result in
      guard case .success(let page) = result else { return reply(result) }
      findWarnings(about: view, on: executor) { warnings in
        var page = page
        page.inputWarnings = warnings
        reply(.success(page))
      }
    }
  }

  private func readRows(
    of view: ContinuousQuery, _ request: RowsRequest, fresh: Bool, failsOnBacklog: Bool,
    on executor: any Executor,
    reply: @escaping @Sendable (Result<ViewRows, RowsFailure>) -> Void
  ) {
    let upstream = fresh ? Pipeline(engine: engine).upstream(of: view.drivingInputs) : []
    guard !upstream.allSatisfy(placement.isIdle) else {
      return placement.rows(of: view, request, isFresh: fresh, on: executor, reply: reply)
    }
    let (clock, limit) = (services.clock, services.tuning.readWaitMax)
    let deadline = clock.monotonic + limit
    executor.run { [self] in
      UpstreamWait(for: upstream, self, on: executor) {
        clock.monotonic < deadline
      } reply: { [placement, engine] outcome in
        guard !outcome.isTimedOut else {
          let reason =
            "A query or view that feeds this view did not catch up within "
            + "\(DurationText.format(limit)). Check their states and lags."
          return reply(.failure(.unavailable(reason)))
        }
        guard !failsOnBacklog || !outcome.isBlocked else {
          let cause =
            outcome.hasDeletedInput ? "lost its input stream" : "stopped with unprocessed records"
          return reply(
            .failure(
              .stopped("A query or view that feeds this view has \(cause). See /v1/problems.")))
        }
        let isHeldBack = outcome.isBlocked && engine.waitsForMarks(view)
        placement.rows(of: view, request, isFresh: !isHeldBack, on: executor) { result in
          guard case .success(var page) = result else { return reply(result) }
          page.hasStoppedUpstream = outcome.hasStoppedQuery
          reply(.success(page))
        }
      }.start()
    }
  }

  package func release(snapshot: Int, of view: ContinuousQuery, on executor: any Executor) {
    placement.release(snapshot: snapshot, of: view, on: executor)
  }

  // MARK: Previews and live statements

  /// Replies with a source of steps for a statement without a journal. Call it on `executor`.
  /// - Parameter endsAtTails: Whether to stop at the current tails and then close all windows, as a preview does.
  package func openSource(
    _ settings: QuerySettings, _ plan: ContinuousPlan, endsAtTails: Bool, on executor: any Executor,
    reply: @escaping (Result<StepSource, CatalogError>) -> Void
  ) {
    if let error = misusedView(in: plan) { return reply(.failure(error)) }
    var streams: [Stream] = []
    for input in plan.inputs {
      guard let stream = engine.stream(named: input.stream) else {
        return reply(.failure(.noStream(input.stream, field: "sql")))
      }
      streams.append(stream)
    }
    let found = executor.confine { [self, streams] (results: [Result<[Offset], CatalogError>]) in
      do throws(CatalogError) {
        var starts: [(offsets: [Offset], isSeeded: Bool)] = []
        for (index, result) in results.enumerated() {
          starts.append(
            (try result.get(), plan.inputs[index].readsRows && streams[index].rows != nil))
        }
        let source = StepSource(
          settings.adopting(plan).definition, plan, streams: streams,
          at: InputPosition(starts: starts), endsAtTails: endsAtTails, services: services,
          on: executor
        ) { [placement] in placement.rows(of: $0, $1, isFresh: $2, on: executor, reply: $3) }
        reply(.success(source))
      } catch {
        reply(.failure(error))
      }
    }
    let all = JoinAll(streams.count, then: found)
    let now = services.clock.now
    for (index, input) in plan.inputs.enumerated() {
      engine.findOffsets(of: settings.start(of: input, now: now), in: streams[index], on: executor)
      {
        all.finish(index, $0)
      }
    }
  }
}
