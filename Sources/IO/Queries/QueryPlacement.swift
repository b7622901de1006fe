// Keeps a runner for each query and view whose journal this node owns, and removes the state files of the others.
import EngineCore
import Synchronization
import Wire

package final class QueryPlacement: Sendable {
  private final class Slot: Sendable {
    final class Holder {
      var runner: QueryRunner?
      var preloader: StatePreloader?
      /// Removes the state file after the query has moved away.
      var cleanup: ScheduledJob?
    }
    let holder: Confined<Holder>
    /// Nil while the query has no runner on this node.
    let status = Mutex<QueryStatus?>(nil)
    init(_ query: ContinuousQuery) { holder = Confined(Holder(), to: query.journal.executor) }
  }

  private let services: QueryServices
  private let slots = Mutex<[UInt64: Slot]>([:])
  private let isStopping = Atomic(false)
  private let blockedMoveAt = Mutex<Duration?>(nil)

  private var engine: Engine { services.engine }

  init(_ services: QueryServices) { self.services = services }

  /// Starts the existing queries and views, and follows the catalog and the cluster.
  func start() {
    engine.watchQueries { [weak self] before, now in
      if let now { self?.update(now) } else if let before { self?.remove(before) }
      if let before, before.stateName != now?.stateName, now?.incarnation == before.incarnation {
        self?.removeOutdatedState(of: before)
      }
    }
    engine.watchPlacement { [weak self] in self?.updateAll() }
    updateAll()
    services.runner.listStates { [weak self] names in
      guard let self else { return }
      let queries = Dictionary(engine.allQueries.map { ($0.stateName, $0) }) { first, _ in first }
      for name in names {
        guard let query = queries[name] else {
          services.runner.removeState(named: name)
          continue
        }
        withHolder(of: query) { [self] slot in
          if slot.holder.value.runner == nil { scheduleCleanup(of: query, slot) }
        }
      }
    }
  }

  private func updateAll() { engine.allQueries.forEach(update) }

  private func slot(of query: ContinuousQuery) -> Slot? {
    slots.withLock { slots -> Slot? in
      // A deleted query is marked before `remove` runs, so its slot cannot come back.
      guard !query.journal.isRemoved else { return nil }
      let slot = slots[query.incarnation] ?? Slot(query)
      slots[query.incarnation] = slot
      return slot
    }
  }

  private func withHolder(of query: ContinuousQuery, _ body: @escaping @Sendable (Slot) -> Void) {
    guard let slot = slot(of: query) else { return }
    slot.holder.executor.execute { [self] in
      if !isStopping.load(ordering: .acquiring), !query.journal.isRemoved { body(slot) }
    }
  }

  private func update(_ listed: ContinuousQuery) {
    withHolder(of: listed) { [self] slot in
      // A listing can arrive after a newer change.
      guard let query = engine.query(listed.kind, named: listed.name),
        query.incarnation == listed.incarnation
      else { return }
      let holder = slot.holder.value
      guard engine.home(of: query.journal) == .here else {
        guard let runner = holder.runner.take() else { return }
        runner.stop(.interrupted("The view has moved to another node."))
        slot.status.withLock { $0 = nil }
        return scheduleCleanup(of: query, slot)
      }
      if let runner = holder.runner { return runner.update(to: query) }
      holder.cleanup.take()?.cancel()
      holder.preloader.take()?.close()
      let executor = slot.holder.executor
      holder.runner = QueryRunner(query, services: services) {
        [weak self] view, request, isFresh, reply in
        self?.rows(of: view, request, isFresh: isFresh, on: executor, reply: reply)
      } publish: { [weak slot] status in
        slot?.status.withLock { $0 = status }
      }
      holder.runner?.start()
    }
  }

  /// Removes the file that the query had before an erasure, whether this node is its owner, a former or a future one.
  private func removeOutdatedState(of before: ContinuousQuery) {
    withHolder(of: before) { [runner = services.runner] slot in
      slot.holder.value.preloader.take()?.close()
      runner.removeState(named: before.stateName)
    }
  }

  private func scheduleCleanup(of query: ContinuousQuery, _ slot: Slot) {
    slot.holder.value.cleanup?.cancel()
    slot.holder.value.cleanup = slot.holder.executor.schedule(after: services.tuning.movedStateKept)
    {
      [runner = services.runner, name = query.stateName] in
      if slot.holder.value.runner == nil { runner.removeState(named: name) }
    }
  }

  private func remove(_ query: ContinuousQuery) {
    guard let slot = slots.withLock({ $0.removeValue(forKey: query.incarnation) }) else { return }
    slot.holder.executor.execute { [runner = services.runner] in
      let holder = slot.holder.value
      guard holder.runner != nil || holder.cleanup != nil else { return }
      holder.cleanup.take()?.cancel()
      holder.preloader.take()?.close()
      holder.runner.take()?.stop(.notFound)
      runner.removeState(named: query.stateName)
    }
  }

  /// Calls `body` on the journal's executor after earlier catalog changes, with nil if the query does not run here.
  package func withRunner(
    of query: ContinuousQuery, _ body: @escaping @Sendable (QueryRunner?) -> Void
  ) {
    query.journal.executor.execute { [self] in
      body(slots.withLock { $0[query.incarnation] }?.holder.value.runner)
    }
  }

  func status(of query: ContinuousQuery) -> QueryStatus? {
    slots.withLock { $0[query.incarnation] }?.status.withLock { $0 }
  }

  /// Whether the query is known, without asking anything, to have written the results of all of its input. A cluster
  /// must ask for the tails, and a view with stages or `refresh` for its rows.
  func isIdle(_ query: ContinuousQuery) -> Bool {
    guard !engine.isClustered, !query.hasStagesOrRefresh, !query.spec.isPaused else { return false }
    let tails = query.spec.inputs.map { engine.stream(of: $0.stream)?.shards.map(\.tail) ?? [] }
    guard !tails.contains([]) else { return false }
    return slots.withLock { $0[query.incarnation] }?.status.withLock {
      $0?.revision == query.revision && $0?.state == .running
        && $0?.planner?.hasPendingOutput == false && $0?.position?.hasReached(tails) == true
    } ?? false
  }

  /// Replies on any thread with this node's part of a `SummaryCall`. A query that this node does not know is omitted.
  func answer(_ call: SummaryCall, reply: @escaping @Sendable ([UInt64: QuerySummary]) -> Void) {
    let wanted = Set(call.incarnations)
    let queries = engine.allQueries.filter { wanted.contains($0.incarnation) }
    guard call.preloads, !queries.isEmpty else {
      return reply(
        Dictionary(
          uniqueKeysWithValues: queries.map {
            ($0.incarnation, summary(of: $0, withPosition: call.wantsPositions))
          }))
    }
    let all = JoinAll<QuerySummary>(queries.count) { summaries in
      reply(Dictionary(uniqueKeysWithValues: zip(queries.map(\.incarnation), summaries)))
    }
    for (index, query) in queries.enumerated() {
      query.journal.executor.execute { [self] in all.finish(index, preload(query)) }
    }
  }

  func summary(of query: ContinuousQuery, withPosition: Bool) -> QuerySummary {
    let status = status(of: query) ?? QueryStatus()
    return QuerySummary(
      state: status.state, isLoading: status.isLoading, stateBytes: query.stateSize.bytes,
      keyColumns: status.keyColumns, columns: status.columns,
      position: withPosition ? position(of: query, status) : nil,
      commits: withPosition ? status.commits : [])
  }

  private func position(of query: ContinuousQuery, _ status: QueryStatus) -> UpstreamPosition? {
    guard let tables = status.position?.tables.prefix(query.currentInputs.count),
      tables.allSatisfy({ $0.seed == nil }),
      status.planner?.hasPendingOutput == false || status.state.isStale
    else { return nil }
    var report = UpstreamPosition(offsets: tables.map(\.offsets))
    let shards = query.spec.inputs.map { engine.stream(of: $0.stream)?.shards ?? [] }
    guard var planner = status.planner,
      shards.map(\.count) == planner.position.tables.map(\.offsets.count)
    else {
      if query.usesEventTime { report.horizon = .min }
      return report
    }
    planner.noteClosed(shards)
    planner.addTimes(
      to: &report, shards.map { $0.map(\.tail) },
      now: .init(monotonic: services.clock.monotonic, wall: services.clock.now))
    return report
  }

  /// Whether a planned move to this node is waiting for space on its disk.
  package var isMoveBlocked: Bool {
    blockedMoveAt.withLock { $0 }.map { services.clock.monotonic - $0 < .seconds(5) } ?? false
  }

  /// The result has the state `backoff` if the disk is full. Call it on the journal's executor.
  private func preload(_ query: ContinuousQuery) -> QuerySummary {
    guard !isStopping.load(ordering: .acquiring), let slot = slot(of: query),
      slot.holder.value.runner == nil
    else { return QuerySummary(state: .starting, isLoading: false, stateBytes: 0) }
    let preloader = slot.holder.value.preloader ?? StatePreloader(services)
    slot.holder.value.preloader = preloader
    scheduleCleanup(of: query, slot)
    let isReady = preloader.poll(query)
    if preloader.lacksSpace { blockedMoveAt.withLock { $0 = services.clock.monotonic } }
    return QuerySummary(
      state: preloader.lacksSpace ? .backoff : .starting, isLoading: !isReady, stateBytes: 0)
  }

  /// Stops all runs, and calls `then` on any thread once their positions are in their journals.
  func drain(then: @escaping @Sendable () -> Void) {
    isStopping.store(true, ordering: .releasing)
    let slots = slots.withLock { slots in slots.ordered { $0.key < $1.key }.map(\.value) }
    guard !slots.isEmpty else { return then() }
    let all = JoinAll<Void>(slots.count) { _ in then() }
    for (index, slot) in slots.enumerated() {
      slot.holder.executor.execute {
        slot.holder.value.preloader.take()?.close()
        guard let runner = slot.holder.value.runner.take() else { return all.finish(index, ()) }
        var isFinished = false
        let finish = slot.holder.executor.confine { (_: Void) in
          if !isFinished { all.finish(index, ()) }
          isFinished = true
        }
        // Nothing is lost without the last position, so an unresponsive store does not delay the shutdown.
        slot.holder.executor.schedule(after: .seconds(2)) { finish(()) }
        runner.drain { finish(()) }
      }
    }
  }

  // MARK: Rows

  typealias RowsReply = @Sendable (Result<ViewRows, RowsFailure>) -> Void

  private static let interruptionMax = Duration.seconds(3)

  /// Reads from the node that runs the view, and replies on `executor`. A read that a move interrupts is repeated.
  func rows(
    of view: ContinuousQuery, _ request: RowsRequest, isFresh: Bool,
    until deadline: Duration? = nil,
    on executor: any Executor, reply: @escaping RowsReply
  ) {
    attemptRead(of: view, request, isFresh: isFresh, on: executor) { [self] result in
      guard case .failure(.interrupted(let reason)) = result else { return reply(result) }
      let now = services.clock.monotonic
      let deadline = deadline ?? now + Self.interruptionMax
      guard now < deadline, !isStopping.load(ordering: .acquiring) else {
        return reply(.failure(.unavailable(reason)))
      }
      executor.schedule(after: .milliseconds(20)) { [self] in
        let current = engine.output(of: view)?.rows ?? view
        rows(of: current, request, isFresh: isFresh, until: deadline, on: executor, reply: reply)
      }
    }
  }

  private func attemptRead(
    of view: ContinuousQuery, _ request: RowsRequest, isFresh: Bool, on executor: any Executor,
    reply: @escaping RowsReply
  ) {
    let call = RowsCall(
      view: view.name, incarnation: view.incarnation, action: .read(request, isFresh: isFresh))
    let deliver: RowsReply = { result in executor.execute { reply(result) } }
    switch engine.home(of: view.journal) {
    case .here: readHere(view, request, isFresh: isFresh, reply: deliver)
    case .nowhere(let reason): deliver(.failure(.interrupted("No node runs the view: \(reason).")))
    case .node(let node):
      let time = services.tuning.readWaitMax + .seconds(2)
      engine.callQueries(on: node, call.encoded, within: time, on: executor) { result in
        reply(
          result.mapError {
            .interrupted("The node \(node), which runs the view, is unreachable: \($0.reason).")
          }
          .flatMap(RowsCall.decodeResult))
      }
    }
  }

  func release(snapshot: Int, of view: ContinuousQuery, on executor: any Executor) {
    guard case .node(let node) = engine.home(of: view.journal) else {
      return withRunner(of: view) { $0?.release(snapshot: snapshot) }
    }
    let call = RowsCall(
      view: view.name, incarnation: view.incarnation, action: .release(snapshot: snapshot))
    engine.callQueries(on: node, call.encoded, within: .seconds(2), on: executor) { _ in }
  }

  /// Handles another node's call, and replies on `executor`.
  func answer(_ call: RowsCall, on executor: any Executor, reply: @escaping RowsReply) {
    let deliver: RowsReply = { result in executor.execute { reply(result) } }
    guard let view = engine.stream(named: call.view)?.rows, view.incarnation == call.incarnation
    else {
      return deliver(.failure(.interrupted("The node that runs the view does not know it yet.")))
    }
    switch call.action {
    case .read(let request, let isFresh): readHere(view, request, isFresh: isFresh, reply: deliver)
    case .release(let snapshot):
      withRunner(of: view) { $0?.release(snapshot: snapshot) }
      deliver(.success(ViewRows(rows: [], hasMore: false, offsets: [.zero])))
    }
  }

  private func readHere(
    _ view: ContinuousQuery, _ request: RowsRequest, isFresh: Bool, reply: @escaping RowsReply
  ) {
    let uses = isFresh ? view.drivingInputs : []
    let shards = uses.map { $0.flatMap(engine.stream(of:))?.shards ?? [] }
    for case (let use?, true) in zip(uses, shards.map(\.isEmpty)) {
      return reply(.failure(.stopped("The view's input stream \"\(use.name)\" was deleted.")))
    }
    engine.refresh(shards.flatMap { $0 }, on: view.journal.executor) { [self] error in
      if let error {
        return reply(.failure(.unavailable("The tail of the view's input is unknown: \(error).")))
      }
      let tails = shards.map { $0.map(\.tail) }
      withRunner(of: view) { runner in
        guard let runner else {
          return reply(
            .failure(
              view.journal.isRemoved
                ? .notFound : .interrupted("The view is starting or moving to another node.")))
        }
        guard runner.query.statementNumber == view.statementNumber || !isFresh else {
          return reply(.failure(QueryRunner.statementChanged))
        }
        runner.read(RowReads.Read(request: request, tails: tails, reply: reply))
      }
    }
  }
}
