// Takes the state erasures of a query, view or table that runs on this node from their retraction to their completion.
import Engine
import SQLErasure
import Wire

/// Confined to the journal's executor. It belongs to the query's runner, and has no timer unless an erasure is pending.
///
/// Each round does the first thing that remains to be done. All of them can be repeated after a crash or a move.
final class StateErasureDriver {
  private static let backoff = Backoff(from: .milliseconds(10), upTo: .seconds(2))
  /// Leaves half of a stream's limit for the erasures that replace its changes, each of which counts as one key.
  private static let listedKeysMax = 5000

  private weak var runner: QueryRunner?
  private weak var owner: Queries?
  private let executor: any Executor
  private var timer: ScheduledJob?
  private var isRunning = false
  /// The number of consecutive rounds without progress.
  private var idleRounds = 0
  /// The latest erasure for which the changes of a stuck view have been hidden.
  private var hiddenThrough: UInt64 = 0
  /// The erasure whose keys in the view's stream have proved too numerous to list.
  private var replacingID: UInt64 = 0
  /// The journal offset up to which the bytes are being removed for the erasures up to `id`. It stays the same between
  /// attempts, so that the removal can finish while the journal grows.
  private var removal: (id: UInt64, end: Offset)?
  /// The ID up to which the journal and the state files of this node have no erased bytes.
  private var removedThrough: UInt64 = 0

  init(_ runner: QueryRunner, of queries: Queries) {
    (self.runner, owner, executor) = (runner, queries, runner.query.journal.executor)
  }

  /// Starts a round soon. Call it when the erasures or their progress may have changed.
  func wake() {
    idleRounds = 0
    if !isRunning { schedule(after: .zero) }
  }

  private func schedule(after delay: Duration) {
    timer?.cancel()
    let run = resume { (driver, _: Void) in driver.run() }
    timer = executor.schedule(after: delay) { run(()) }
  }

  private func resume<Value: Sendable>(_ body: @escaping (StateErasureDriver, Value) -> Void)
    -> @Sendable (Value) -> Void
  {
    executor.confine { [weak self] in if let self { body(self, $0) } }
  }

  private func endRound(hasAdvanced: Bool) {
    (isRunning, idleRounds) = (false, hasAdvanced ? 0 : idleRounds + 1)
    schedule(after: hasAdvanced ? .zero : Self.backoff.delay(afterFailures: idleRounds))
  }

  private func run() {
    guard !isRunning, let runner, let queries = owner, !queries.engine.hasStopped,
      let query = queries.current(runner.query), !query.spec.erasures.pending.isEmpty
    else { return }
    isRunning = true
    let (erasures, progress) = (query.spec.erasures, runner.erasureProgress)
    if let applied = progress.journal?.applied,
      erasures.pending.contains(where: {
        $0.id == applied.id && $0.retraction != applied.retraction
      }
      )
    {
      let now = queries.services.clock.now
      return store(in: query) {
        if applied.retraction.isLossy { $0.lostRecordsAt = now }
        $0.update(applied.id) { entry in
          entry.retraction = applied.retraction
          entry.streamErasure = query.kind == .view ? nil : 0
        }
      }
    }
    if let entry = erasures.pending.first(where: { $0.retraction != nil && !$0.isApplied }) {
      return eraseChanges(of: entry, in: query, queries)
    }
    if query.kind == .view, let next = erasures.pending.first(where: { $0.retraction == nil }),
      prepare(next, in: query, isStuck: progress.isStuck, queries)
    {
      return
    }
    let done = erasures.pending.prefix {
      $0.id <= removedThrough && queries.hasErasedChanges($0, of: query)
    }
    if let id = done.last?.id {
      let now = queries.services.clock.now
      let secured = resume { (driver, obstacle: String?) in
        guard obstacle == nil else { return driver.wait(for: obstacle, in: query) }
        driver.store(in: query) { $0.complete(through: id, now: now) }
      }
      return queries.engine.secureErasures(in: query, through: id, on: executor, reply: secured)
    }
    guard let journal = progress.journal,
      runner.query.spec.erasures.sweptThrough == erasures.sweptThrough
    else {
      return wait(for: progress.obstacle, in: query)
    }
    if erasures.sweptThrough > removedThrough, erasures.pending[0].id <= erasures.sweptThrough {
      return removeBytes(of: query, before: journal.obsoleteBefore, queries)
    }
    let unswept = erasures.pending.prefix(while: \.isApplied).filter {
      $0.id > erasures.sweptThrough
    }
    if let oldest = unswept.first, queries.isDue(oldest, in: erasures) {
      let offsets = unswept.map { $0.retraction?.journalOffset ?? .zero }
      let swept = zip(unswept, offsets).prefix { $0.1 < journal.stateStart ?? Offset(.max) }
      if let id = Array(swept).last?.0.id { return store(in: query) { $0.sweptThrough = id } }
      runner.compactJournal(past: offsets[0])
    }
    wait(for: progress.obstacle, in: query)
  }

  /// Ends the round. A change that cannot be stored is found again in a later one.
  private func store(
    in query: ContinuousQuery, hasAdvanced: Bool = true,
    _ change: @escaping @Sendable (inout StateErasures) -> Void
  ) {
    let stored = resume { (driver, result: Result<Void, CatalogError>) in
      driver.endRound(hasAdvanced: hasAdvanced && result.failure == nil)
    }
    owner?.engine.changeErasures(in: query, on: executor, reply: stored) { erasures in
      erasures.obstacle = nil
      change(&erasures)
    }
  }

  /// Ends a round without progress.
  private func wait(for reason: String?, in query: ContinuousQuery) {
    let obstacle = reason.map { String($0.prefix(1000)) }
    guard obstacle != query.spec.erasures.obstacle else { return endRound(hasAdvanced: false) }
    store(in: query, hasAdvanced: false) { $0.obstacle = obstacle }
  }

  // MARK: The stream of a view

  /// Does what must precede the retraction of a view's next erasure. Returns false if nothing remains.
  private func prepare(
    _ entry: StateErasures.Entry, in view: ContinuousQuery, isStuck: Bool, _ queries: Queries
  ) -> Bool {
    let engine = queries.engine
    let input = view.inputs(reading: entry.input).first.flatMap {
      engine.stream(of: view.spec.inputs[$0].stream)
    }
    let upstream = input?.view?.spec.erasures
    if entry.awaitsInput, upstream?.pending.allSatisfy(\.isApplied) != false {
      let shards = input?.shards ?? []
      let refreshed = resume { (driver, error: AppendError?) in
        guard error == nil else { return driver.endRound(hasAdvanced: false) }
        let tails = shards.map(\.tail)
        driver.store(in: view) {
          $0.update(entry.id) { ($0.ends, $0.awaitsInput) = (tails, false) }
        }
      }
      engine.refresh(shards, on: executor, then: refreshed)
      return true
    }
    // The rows are withheld, so the changes must not show them either.
    guard isStuck || engine.hasStuckInput(view),
      hiddenThrough < entry.id, engine.upgrade?.allowsRollback != true,
      let stream = engine.output(of: view)
    else { return false }
    guard view.spec.erasures.historyStatement == nil else {
      store(in: view) { $0.historyStatement = nil }
      return true
    }
    erase([ErasedKey.everyKey], for: entry, in: view, before: stream.shards[0].tail) { driver, _ in
      driver.hiddenThrough = entry.id
      driver.endRound(hasAdvanced: true)
    }
    return true
  }

  /// Erases the rows of the keys where they can be listed, which leaves the other changes and resends nothing.
  private func eraseChanges(
    of entry: StateErasures.Entry, in view: ContinuousQuery, _ queries: Queries
  ) {
    // A restore can have hidden all earlier changes, which the current rows must then replace.
    let isHidden = queries.engine.output(of: view)?.erasures?.pending.contains {
      $0.isReplayed && $0.keys[0].isEveryKey
    }
    guard !entry.isCorrection, entry.id != replacingID, entry.listedID == nil || isHidden != true,
      view.spec.erasures.historyStatement == view.statementNumber
    else { return replaceChanges(for: entry, in: view, queries) }
    guard entry.input != nil else {
      return eraseChanges(of: entry, matching: [.recordKey], in: view, queries)
    }
    queries.trace(
      view, on: executor,
      reply: resume { (driver, result: Result<StatementTrace, SQLError>) in
        guard case .success(let trace) = result else {
          return driver.wait(for: result.failure?.message, in: view)
        }
        let inputs = view.inputs(reading: entry.input).filter { $0 < view.currentInputs.count }
          .compactMap { trace.inputs.dropFirst($0).first }
        guard !inputs.contains(where: \.replacesHistory) else {
          return driver.replaceChanges(for: entry, in: view, queries)
        }
        driver.eraseChanges(of: entry, matching: inputs.compactMap(\.rowKey), in: view, queries)
      })
  }

  private func eraseChanges(
    of entry: StateErasures.Entry, matching layouts: [RowKeyLayout], in view: ContinuousQuery,
    _ queries: Queries
  ) {
    let (engine, end) = (queries.engine, entry.retraction?.changes.upperBound ?? .zero)
    guard let stream = engine.output(of: view) else { return endRound(hasAdvanced: false) }
    KeySearch.findRowKeys(of: entry, layouts: layouts, in: stream.shards[0], engine, on: executor) {
      [weak self] result in
      guard let self else { return }
      guard case .success(let found) = result else {
        return wait(for: result.failure?.message, in: view)
      }
      guard let keys = found,
        keys.isEmpty || keys.count + (stream.erasures?.pendingKeys ?? 0) <= Self.listedKeysMax
      else { return replaceChanges(for: entry, in: view, queries) }
      erase(keys, for: entry, in: view, before: end) { driver, id in
        driver.store(in: view) { $0.update(entry.id) { $0.streamErasure = id } }
      }
    }
  }

  /// The rule for every statement: the view appends its current rows again, and then erases all earlier changes.
  private func replaceChanges(
    for entry: StateErasures.Entry, in view: ContinuousQuery, _ queries: Queries
  ) {
    replacingID = entry.id
    guard queries.engine.upgrade?.allowsRollback != true else {
      return wait(for: "The view continues when the upgrade of the cluster is finished.", in: view)
    }
    let end = entry.retraction?.changes.upperBound ?? .zero
    guard runner?.restateRows(from: end) == true else {
      return wait(for: runner?.erasureProgress.obstacle, in: view)
    }
    erase([ErasedKey.everyKey], for: entry, in: view, before: end) { driver, id in
      driver.store(in: view) { erasures in
        erasures.historyStatement = view.statementNumber
        erasures.update(entry.id) { $0.streamErasure = id }
      }
    }
  }

  /// Erases keys in the view's stream, and passes its latest erasure to `then`. A failure ends the round instead.
  private func erase(
    _ keys: [[UInt8]], for entry: StateErasures.Entry, in view: ContinuousQuery, before end: Offset,
    then: @escaping (StateErasureDriver, UInt64) -> Void
  ) {
    guard let engine = owner?.engine, let stream = engine.output(of: view) else {
      return endRound(hasAdvanced: false)
    }
    guard !keys.isEmpty, end > .zero else { return then(self, stream.erasures?.generation ?? 0) }
    let erased = resume { (driver, result: Result<ErasureReceipt, CatalogError>) in
      let prefix = "The rows are not erased in the view's stream yet."
      switch result {
      case .success(let receipt): then(driver, receipt.id)
      case .failure(.limit(let message)): driver.wait(for: "\(prefix) \(message)", in: view)
      case .failure:
        let reason = "Not all nodes have confirmed the erasure, or it cannot be stored."
        driver.wait(for: "\(prefix) \(reason)", in: view)
      }
    }
    engine.erase(
      keys: keys, in: stream, before: [end], origin: entry.origins.first, on: executor,
      reply: erased)
  }

  // MARK: The journal and the state file

  private func removeBytes(of query: ContinuousQuery, before obsolete: Offset, _ queries: Queries) {
    let id = query.spec.erasures.sweptThrough
    let end = removal.flatMap { $0.id == id ? $0.end : nil } ?? obsolete
    removal = (id, end)
    let scrubbed = resume { (driver, obstacle: String?) in
      guard obstacle == nil else { return driver.wait(for: obstacle, in: query) }
      driver.removedThrough = id
      driver.endRound(hasAdvanced: true)
    }
    queries.removeOutdatedStates(
      of: query, on: executor,
      reply: resume { (driver, hadNone: Bool) in
        guard hadNone else {
          return driver.wait(for: "The former state file is being deleted.", in: query)
        }
        queries.engine.scrubJournal(of: query, before: end, reply: scrubbed)
      })
  }
}
