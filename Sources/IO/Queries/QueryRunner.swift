// Keeps one query or view running on this node: starts its runs, retries them, and holds its failure.
import EngineCore
import Wire

/// Confined to the journal's executor. A paused or failed query keeps a run that takes no steps, so that its position
/// is known and a view's rows stay readable. While no run can load the state, `standby` does that instead.
///
/// A failure is not stored. After a restart the query tries again, and fails again if the cause remains.
///
/// Invariant: `standby` is nil while a run has the state file open.
package final class QueryRunner {
  /// A shortage is checked this often, which is much cheaper than a run.
  private static let shortageInterval = Duration.seconds(1)
  /// After this many checks a run starts anyway, because the cause may have changed.
  private static let shortageChecksMax = 60
  /// A query that has just moved may fail a few times while its shards follow.
  private static let arrivalRetriesMax = 4
  /// After a retraction has failed, ordinary steps run for this long, because their records may remove the cause.
  private static let retractionPauses = Backoff(from: .milliseconds(500), upTo: .seconds(30))
  static let statementChanged = RowsFailure.interrupted("The view's statement has just changed.")

  package private(set) var query: ContinuousQuery
  let reads: RowReads
  private let services: QueryServices
  private let readRows: StepSource.RowsReader
  private let publish: (QueryStatus) -> Void
  private var run: QueryRun?
  private var standby: ReadOnlyState?
  private var status = QueryStatus()
  /// The reason that the query is stopped until it is resumed.
  private var failure: QueryFailure?
  /// The last temporary failure, until a run has recovered from it.
  private var setback: QueryFailure?
  private var skip: QueryFailure.Skip?
  /// The number of consecutive runs that ended with a temporary error.
  private var retries = 0
  private var retryTimer: ScheduledJob?
  /// Set while reads wait briefly for a step that the view had put off.
  private var readHold: ScheduledJob?
  private var isAdopting = false
  private var lastSkip: String?
  private var lastRejection: String?
  /// Why the last retraction failed, until the next attempt is due.
  private var retractionFailure: QueryFailure?
  private var retractionRetry: (timer: ScheduledJob, failures: Int)?
  /// See `QueryRun.compactsPast`.
  private var compactsPast: Offset?
  /// Whether an erasure needs the rows of the view to be appended again, and where that last began.
  private var mustRestate = false
  private var restatedAt: Offset?
  /// What the last run had committed when a quota ended it, so that an erasure can finish. Nil while there is a run.
  private var endedJournal: ErasureProgress.Journal?
  private var wakeErasureDriver: (() -> Void)?

  private var engine: Engine { services.engine }
  private var executor: any Executor { query.journal.executor }
  private var isStepping: Bool { failure == nil && !query.spec.isPaused }

  init(
    _ query: ContinuousQuery, services: QueryServices, readRows: @escaping StepSource.RowsReader,
    publish: @escaping (QueryStatus) -> Void
  ) {
    self.query = query
    self.services = services
    self.readRows = readRows
    self.publish = publish
    reads = RowReads(services: services, on: query.journal.executor)
  }

  /// Replaces the current run.
  func start(withSmallSteps: Bool = false) {
    endRun()
    status.revision = query.revision
    guard let settings = StoredSettings(of: query) else {
      return ended(.unreadableSettings)
    }
    let run = QueryRun(query, settings, services: services, readRows: readRows)
    (self.run, endedJournal) = (run, nil)
    run.skip = skip
    if withSmallSteps || setback?.exceededQuota != nil {
      run.stepBytes = min(run.stepBytes, services.tuning.smallStepBytes)
    }
    run.changed = { [weak self] in self?.changed() }
    run.willLoad = { [weak self] in self?.standby.take()?.close() }
    run.failed = { [weak self] in self?.ended($0) }
    run.skipped = { [weak self] in self?.skipped($0) }
    run.stepped = { [weak self] in self?.stepped($0, $1) }
    if settings.replacement != nil { run.caughtUp = { [weak self] in self?.adoptReplacement() } }
    (run.retracts, run.compactsPast) = (retractionFailure == nil, compactsPast)
    if mustRestate { requestRestating(from: run) }
    run.erasureAdvanced = { [weak self] in self?.erasuresChanged() }
    run.retracted = { [weak self] in self?.forgetQuotedRecords() }
    run.retractionFailed = { [weak self] in self?.retractionFailed($0) }
    run.setStepping(isStepping)
    changed()
    run.start()
    erasuresChanged()
  }

  func update(to now: ContinuousQuery) {
    let isReset = now.spec.generation != query.spec.generation
    // The settings of a table say only whether it is complete.
    let isChanged = now.spec.settings != query.spec.settings && now.kind != .table
    let rejections = (status.recentRejections, lastRejection)
    let isSwitch = now.statementNumber != query.statementNumber && !isReset
    // The tails of waiting reads belong to the inputs of the previous statement.
    if now.statementNumber != query.statementNumber { reads.failAll(Self.statementChanged) }
    let (hasNewFile, erasures) = (now.stateName != query.stateName, query.spec.erasures)
    let hasNewDeadLetters = now.spec.deadLetter != query.spec.deadLetter
    query = now
    if now.spec.erasures != erasures { erasuresChanged() }
    guard isReset || isChanged else {
      if hasNewFile { standby.take()?.close() }
      // An erasure does not wait for the next retry.
      let pending = now.spec.erasures.pending
      let mustRetract = pending != erasures.pending && pending.contains { $0.retraction == nil }
      if hasNewFile || hasNewDeadLetters || run == nil && mustRetract {
        if let run { skip = run.skip }
        return start()
      }
      status.revision = now.revision
      run?.setStepping(isStepping)
      return changed()
    }
    (status, failure, setback, skip, retries) = (QueryStatus(), nil, nil, nil, 0)
    (lastSkip, lastRejection) = (nil, nil)
    // The new statement may have rejected records while it was being built.
    if isSwitch { (status.recentRejections, lastRejection) = rejections }
    standby.take()?.close()
    start()
  }

  /// Has the catalog make the pending statement the current one, which starts a new run.
  private func adoptReplacement() {
    guard !isAdopting, let queries = services.owner.queries else { return }
    isAdopting = true
    let retry = executor.confine { [weak self] (_: Void) in
      self?.isAdopting = false
      self?.run?.reportIfCaughtUp()
    }
    queries.adoptReplacement(query, executor) { [executor] in
      executor.schedule(after: .milliseconds(500)) { retry(()) }
    }
  }

  /// Continues after a failure, or retries at once after a temporary error.
  package func resume(skipping: Bool) {
    guard failure != nil || run == nil else { return }
    // The caller must see at once that resuming did not help.
    if failure != nil, run?.missingStream == failure { return }
    if case .createStream = failure?.remedy { endRun() }
    skip = skipping ? failure?.skip : nil
    (failure, setback, retries, status.lastError) = (nil, nil, 0, nil)
    if retractionFailure.take() != nil { retryRetraction(afterFailures: 1) }
    guard let run else { return start() }
    run.skip = skip
    run.setStepping(isStepping)
    changed()
  }

  /// - Parameter reason: The error for the reads that are waiting.
  func stop(_ reason: RowsFailure) {
    endRun()
    standby.take()?.close()
    reads.failAll(reason)
  }

  func drain(then: @escaping () -> Void) {
    let run = run.take()
    stop(.unavailable("The server is shutting down."))
    guard let run else { return then() }
    run.drain(then: then)
  }

  private func endRun() {
    retryTimer.take()?.cancel()
    run.take()?.stop()
  }

  // MARK: Failures

  private func ended(_ reason: QueryFailure) {
    let committed = run?.committed
    endedJournal = run?.journalAtQuota
    let couldBeSmaller = run.map { $0.stepBytes > services.tuning.smallStepBytes } ?? false
    if let run { skip = run.skip }
    endRun()
    // A large step may never fit, although the quota has room for some of its records.
    if reason.exceededQuota != nil, couldBeSmaller { return start(withSmallSteps: true) }
    if isErasureStepDue { return start(withSmallSteps: true) }
    erasuresChanged()
    if failure == nil { report(reason) }
    // A table cannot be resumed, so it keeps trying until a limit has been raised.
    if reason.isTemporary || query.kind == .table {
      setback = reason
      retries += 1
      services.totals.count(\.retries)
      let delay = services.tuning.backoff.delay(afterFailures: retries)
      scheduleRetry(after: isShortOfSpace ? Self.shortageInterval : delay)
    } else {
      let wasFailed = failure != nil
      (failure, setback, skip) = (failure ?? reason, nil, nil)
      if committed != nil, !wasFailed { return start() }
    }
    if reason.isSuperseded {
      standby.take()?.close()
    } else if standby == nil || standby?.failure != nil {
      standby?.close()
      standby = ReadOnlyState(query, services: services) { [weak self] in self?.changed() }
      standby?.load(upTo: committed)
    }
    changed()
  }

  private func report(_ reason: QueryFailure) {
    let isRepeated =
      status.lastError?.message == reason.message
      || reason.isShortage && setback?.isShortage == true
    if !isRepeated {
      let verb = reason.isTemporary ? "will retry" : "has failed"
      services.warn("the \(query.kind.rawValue) \(query.name) \(verb): \(reason.redactedMessage)")
    }
    status.lastError = QueryStatus.LastError(
      message: reason.message, redactedMessage: reason.redactedMessage, at: services.clock.now)
  }

  /// Whether the last run lacked space that is known to be still missing.
  private var isShortOfSpace: Bool {
    if let rejection = setback?.exceededQuota {
      return !engine.hasRoom(after: rejection, on: executor)
    }
    return setback?.remedy == .freeSpace && engine.isStoreUnavailable
  }

  private func scheduleRetry(after delay: Duration, checks: Int = 0) {
    let retry = executor.confine { [weak self] (_: Void) in
      guard let self, retryTimer != nil else { return }
      guard checks < Self.shortageChecksMax, isShortOfSpace, !isErasureStepDue else {
        return start()
      }
      scheduleRetry(after: Self.shortageInterval, checks: checks + 1)
    }
    retryTimer = executor.schedule(after: delay) { retry(()) }
  }

  // MARK: Erasures

  package var erasureProgress: ErasureProgress {
    let journal = run?.erasureJournal
    var obstacle = retractionFailure.map { "The retraction has failed. \($0.redactedMessage)" }
    if journal == nil, let reason = setback ?? (run == nil ? failure : nil),
      reason.exceededQuota == nil
    {
      obstacle = obstacle ?? "The state cannot be changed. \(reason.redactedMessage)"
    } else if run?.isErasurePostponed == true {
      obstacle =
        "The erasure follows the end of a transaction, snapshot, window or migration, or the "
        + "changes of an input view."
        + (isStepping ? "" : " Resume the \(query.kind.rawValue), which is paused or has failed.")
    }
    return ErasureProgress(
      journal: journal ?? endedJournal, obstacle: obstacle, isStuck: isErasureStuck)
  }

  private var isErasureStuck: Bool {
    retractionFailure != nil || !isStepping && (run == nil || run?.isErasurePostponed == true)
  }

  /// Whether the rows can still have the data of an erased key. A table loses its row before the erasure, except after
  /// a restore.
  private var hasErasedRows: Bool {
    let applied = run?.progress?.erasure?.id ?? 0
    return query.spec.erasures.pending.contains {
      $0.retraction == nil && $0.id > applied && (query.kind == .view || $0.listedID != nil)
    }
  }

  /// Returns whether the view's stream has all current rows from `offset` on. If not, they are appended again.
  package func restateRows(from offset: Offset) -> Bool {
    if let restatedAt, restatedAt >= offset { return true }
    guard !mustRestate else { return false }
    mustRestate = true
    if let run {
      requestRestating(from: run)
      run.setStepping(isStepping)
    } else {
      start()
    }
    return false
  }

  private func requestRestating(from run: QueryRun) {
    run.restated = { [weak self] in
      guard let self else { return }
      (restatedAt, mustRestate) = ($0, false)
      erasuresChanged()
    }
  }

  /// Whether a query at its quota needs a run for an erasure. A new run takes those steps before any ordinary one.
  private var isErasureStepDue: Bool {
    guard let journal = endedJournal,
      let erasures = services.owner.queries?.current(query)?.spec.erasures,
      !erasures.pending.isEmpty
    else { return false }
    if mustRestate { return true }
    if let compactsPast, let start = journal.stateStart, start <= compactsPast { return true }
    return retractionFailure == nil && ErasureStep.next(in: erasures, after: journal.applied) != nil
  }

  /// Restates the state until recovery no longer needs the journal up to `offset`.
  package func compactJournal(past offset: Offset) {
    guard compactsPast != offset else { return }
    compactsPast = offset
    guard let run else { return start() }
    run.compactsPast = offset
    run.setStepping(isStepping)
  }

  private func erasuresChanged() {
    guard !query.spec.erasures.pending.isEmpty, let queries = services.owner.queries else { return }
    wakeErasureDriver = wakeErasureDriver ?? queries.driveErasures(self, queries)
    wakeErasureDriver?()
  }

  /// These texts can quote erased records.
  private func forgetQuotedRecords() {
    (lastSkip, lastRejection, retractionRetry) = (nil, nil, nil)
    if let text = status.lastError?.redactedMessage { status.lastError?.message = text }
    if let text = failure?.redactedMessage { failure?.message = text }
  }

  private func retractionFailed(_ reason: QueryFailure) {
    services.warn(
      "an erasure in the \(query.kind.rawValue) \(query.name) has failed: \(reason.redactedMessage)"
    )
    retractionFailure = reason
    retryRetraction(afterFailures: (retractionRetry?.failures ?? 0) + 1)
    start()
  }

  private func retryRetraction(afterFailures failures: Int) {
    retractionRetry?.timer.cancel()
    let retry = executor.confine { [weak self] (_: Void) in
      guard let self else { return }
      retractionFailure = nil
      run?.retracts = true
      run?.setStepping(isStepping)
    }
    let pause = Self.retractionPauses.delay(afterFailures: failures)
    retractionRetry = (executor.schedule(after: pause) { retry(()) }, failures)
  }

  // MARK: Progress

  private func skipped(_ description: String) {
    if query.kind == .table, let stream = engine.output(of: query) {
      services.warn("the table \(query.name) lacks rows: \(description)")
      return services.owner.queries?.reportGap(stream, executor) ?? ()
    }
    lastSkip = "Skipped on request: \(description)"
    // The description of a window can quote records.
    services.warn("the \(query.kind.rawValue) \(query.name) skipped on request; see its warnings")
  }

  private func stepped(_ result: StepResult, _ counts: QueryCounts) {
    (retries, setback) = (0, nil)
    readHold.take()?.cancel()
    status.fields.merge(result.fields)
    // A large lookup table must not hide that the source's records are rejected.
    status.recentRejections.add(
      records: max(counts.recordsIn - (run?.lastLookupRecords ?? 0), counts.rejected),
      rejected: counts.rejected, at: services.clock.now)
    guard let record = result.rejected.last else { return }
    let origin =
      run?.plan?.isIntermediate(record) == true
      ? "an intermediate result"
      : "offset \(record.offset) in shard \(record.shard) of "
        + query.spec.inputs[record.input].stream.name
    lastRejection =
      "The last rejected record (\(record.reason.name)) was \(origin): \(record.message)"
  }

  private func changed() {
    if let run, let progress = run.progress {
      show(progress, run.size, run.plan, warnings: run.warnings)
      (status.planner, status.commits) = (run.planner, run.commits)
      let isCurrent = run.hasStepped || query.statementNumber == 0
      status.keyColumns = isCurrent ? run.plan?.keyColumns ?? [] : []
      status.columns = isCurrent ? run.plan?.columns ?? [] : []
      if !isStepping { (retries, setback) = (0, nil) }
    } else if case .loaded(let progress, let opening) = standby?.phase {
      show(progress, opening.size, opening.plan, warnings: opening.plan.warnings)
    }
    status.state =
      if failure != nil {
        .failed
      } else if query.spec.isPaused, run?.isBusy != true {
        .paused
      } else if retries > 0 {
        setback?.exceededQuota == nil ? .backoff : .failed
      } else {
        run?.isReady == true ? .running : .starting
      }
    status.remedy = (failure ?? setback)?.remedy
    if run?.isReady == true && retries == 0 || failure != nil || setback?.isShortage == true
      || retries > Self.arrivalRetriesMax
    {
      status.isLoading = false
    }
    publish(status)
    serveReads()
  }

  private func show(
    _ progress: QueryProgress, _ size: StateSize, _ plan: ContinuousPlan?, warnings: [String]
  ) {
    if status.position == nil {
      // Only the totals survive a restart.
      status.recentRejections.add(
        records: progress.counts.recordsIn, rejected: progress.counts.rejected,
        at: services.clock.now)
    }
    (status.position, status.counts, status.size) = (progress.input, progress.counts, size)
    (status.inputs, status.stages) = (plan?.inputs ?? [], plan?.stages ?? [])
    status.notes = warnings + [lastSkip, lastRejection].compactMap { $0 }
    query.stateSize.bytes = plan?.isStateless == true ? 0 : size.bytes
  }

  // MARK: Rows

  func read(_ read: RowReads.Read) {
    reads.add(read)
    if run?.noteRead() == true {
      let release = executor.confine { [weak self] (_: Void) in
        self?.readHold = nil
        self?.serveReads()
      }
      readHold = executor.schedule(after: .milliseconds(250)) { release(()) }
    }
    serveReads()
  }

  /// The error for reads that need the view to advance, or nil if they can wait for that.
  private var standstill: RowsFailure? {
    let reason = (failure ?? setback)?.redactedMessage ?? ""
    return switch status.state {
    case .failed: .stopped("The view has failed. \(reason)")
    case .paused: .stopped("The view is paused. Continue it with :resume.")
    case .backoff where isShortOfSpace: .unavailable("The view is waiting for space. \(reason)")
    case .backoff where setback?.isTemporary == false: .stopped("The table has stopped. \(reason)")
    case .backoff, .starting, .running: nil
    }
  }

  private func serveReads() {
    guard readHold == nil else { return }
    guard !hasErasedRows else {
      if isErasureStuck || engine.hasStuckInput(query) { reads.failAll(.withheld) }
      return
    }
    let (stop, state) = (standstill, status.state)
    func commit(_ progress: QueryProgress) -> RowReads.TableCommit? {
      query.kind == .table ? RowReads.TableCommit(progress) : nil
    }
    if let session = run?.readableSession, let progress = run?.progress {
      let isCurrent = run?.hasStepped == true || stop != nil
      // The first step switches to the rows of a new statement.
      guard isCurrent || query.statementNumber == 0 || state.isStale else { return }
      reads.rejectedRecords =
        query.kind == .view && run?.plan?.hasSourceTable == false
        ? progress.counts.rejected - query.spec.dismissedRejections : 0
      if progress.isPublishing, stop == nil { return reads.servePinned(from: session, in: state) }
      let planner = run?.planner
      // Only a step tells whether the stored rows await a refresh or are outdated by the clock.
      let isTimeless = query.spec.settings["refresh"] == nil && run?.plan?.readsClock != true
      reads.serve(
        from: session, commit(progress), in: state, stoppedBecause: stop,
        failedRows: run?.size.failedRows ?? 0
      ) { wanted in
        isCurrent && planner?.isUnpublished != true && progress.input.hasReached(wanted.tails)
          && planner?.refresh.isCurrent(at: wanted.timeMilliseconds) ?? isTimeless
      }
      if let wanted = reads.oldestDemand { run?.demand(wanted) }
    } else if let session = standby?.session, case .loaded(let progress, _) = standby?.phase {
      reads.serve(from: session, commit(progress), in: state, stoppedBecause: stop) { _ in false }
    } else if run == nil, let reason = standby?.failure,
      failure != nil || setback?.isShortage == true
    {
      reads.failAll(
        stop ?? .unavailable("The view's rows cannot be loaded. \(reason.redactedMessage)"))
    }
  }

  func release(snapshot: Int) { reads.release(snapshot: snapshot) }
}
