// One run of a query or view: recovers from the journal, and then evaluates and commits one step at a time.
//
// A step is evaluated in an open transaction of the state file. Its state changes, output and position are then written
// to the journal as one group, the output is copied to its shards, and the file is committed last. The file is
// therefore never ahead of the journal, and committed steps are never evaluated again.
import EngineCore
import NIOCore
import RunJournals
import SQLErasure
import Wire

/// Confined to the journal's executor. Any failure ends the run, and `QueryRunner` starts the next one.
final class QueryRun {
  /// What exists once the journal has been recovered.
  private struct Log {
    let journal: RunJournal
    let writer: SourceWriter
  }

  private enum Phase {
    /// Recovering the journal and the state, or removing the rows of the previous generation.
    case opening
    case idle
    /// Waiting for the `StepSource`.
    case reading
    case evaluating
    /// The step is being written to the journal.
    case journaling
    /// The step's output is being copied, and may already be visible.
    case copying
    case ended
  }

  /// Called after each commit and whenever `isReady` or `isBusy` may have changed.
  var changed: () -> Void = {}
  /// Called before the run opens the state file.
  var willLoad: () -> Void = {}
  /// Called at most once.
  var failed: (QueryFailure) -> Void = { _ in }
  /// Receives a description of what was skipped.
  var skipped: (String) -> Void = { _ in }
  /// Receives the result of each committed step.
  var stepped: (StepResult, QueryCounts) -> Void = { _, _ in }
  /// Called between steps while the run is at most a second behind its inputs.
  var caughtUp: (() -> Void)?
  /// The input or window to skip. It is cleared when it has been used or the run has caught up.
  var skip: QueryFailure.Skip?
  /// The approximate size of the input of the next step.
  var stepBytes: Int
  /// Whether pending erasures are applied. They precede ordinary steps, and also run while the query is stopped.
  var retracts = true
  /// The state is restated until it starts after this offset of the journal.
  var compactsPast: Offset?
  /// If set, the view appends its current rows again, and then calls this with the offset of the first one.
  var restated: ((Offset) -> Void)?
  /// Called when `erasureJournal` or `isErasurePostponed` has changed.
  var erasureAdvanced: () -> Void = {}
  /// Called after the step of an erasure has been committed.
  var retracted: () -> Void = {}
  /// Called instead of `failed` if the step of an erasure meets a lasting error. The run has then ended.
  var retractionFailed: (QueryFailure) -> Void = { _ in }
  /// Whether the next erasure waits for an ordinary step.
  private(set) var isErasurePostponed = false
  /// Set if a quota has ended the run. The rejected step has written nothing, so the journal is still in this state.
  private(set) var journalAtQuota: ErasureProgress.Journal?

  /// The last committed progress of the current generation.
  private(set) var progress: QueryProgress?
  /// The end of the journal's part that `progress` includes.
  private var journalEnd = Offset.zero
  private(set) var plan: ContinuousPlan?
  /// The planner as of the last commit.
  private(set) var planner: StepPlanner?
  private(set) var size = StateSize()
  /// The states that a view has published at marks, and then its latest one. See `CommitMark`.
  private(set) var commits: [PublishedCommit] = []
  /// Whether a step has been committed. Until then a view without GROUP BY may lack its row.
  private(set) var hasStepped = false

  private let query: ContinuousQuery
  private let settings: StoredSettings
  private let services: QueryServices
  private let readRows: StepSource.RowsReader
  private let executor: any Executor
  private let pacer: ViewPacer
  private var phase = Phase.opening
  private var wantsSteps = false
  private var log: Log?
  private var loader: StateLoader?
  private var source: StepSource?
  /// Continues once the commit in flight is durable.
  private var whenDurable: (() -> Void)?
  /// Lets an idle query notice that a stream that it writes was deleted.
  private var watchedOutputs: [(shard: Shard, watch: Shard.TrimWatch, failure: QueryFailure)] = []
  /// The stream that had the dead-letter stream's name when the run claimed its targets.
  private var claimedDeadLetters: ConnectorSpec.Use?
  /// The `CatalogLedger.version` at which the columns of the inputs were last checked.
  private var checkedCatalogVersion = -1
  private var lastStepBytes = 0
  /// Whether the last step was far from full, so that it has left no backlog.
  private var isSmallStep = false
  /// The number of records that the last step added to the tables of `latest` joins.
  private(set) var lastLookupRecords = 0
  private var keylessShard = 0
  private var erasureStep: ErasureStep?
  /// The offset of the first restated row, and the key of the last one so far.
  private var restating: (start: Offset, after: ByteBuffer?)?
  /// Whether the step in progress is a retraction, or only restates the state.
  private var isErasing = false
  /// Whether an ordinary step has followed the postponement of an erasure.
  private var hasSteppedSincePostponing = false

  private var engine: Engine { services.engine }

  init(
    _ query: ContinuousQuery, _ settings: StoredSettings, services: QueryServices,
    readRows: @escaping StepSource.RowsReader
  ) {
    self.query = query
    self.settings = settings
    self.services = services
    self.readRows = readRows
    executor = query.journal.executor
    stepBytes = services.tuning.stepBytes
    pacer = ViewPacer(query, services)
    pacer.resumed = { [weak self] in self?.proceed() }
  }

  /// Returns whether the read has started a step that was being put off.
  func noteRead() -> Bool {
    let wasPausing = pacer.isPausing
    pacer.noteRead()
    return wasPausing && phase != .idle
  }

  func demand(_ wanted: Freshness) { source?.demand(wanted) }

  /// Whether the state is loaded.
  var isReady: Bool { phase != .opening && phase != .ended }
  /// Whether an ordinary step is in progress.
  var isBusy: Bool {
    !isErasing && (phase == .evaluating || phase == .journaling || phase == .copying)
  }
  var committed: CommittedProgress? {
    progress.map { CommittedProgress(progress: $0, journalEnd: journalEnd) }
  }
  /// The session, unless a read now could return rows that are older than changes which clients have seen.
  var readableSession: (any ContinuousSession)? {
    isReady && phase != .copying ? loader?.session : nil
  }

  var warnings: [String] { (plan?.warnings ?? []) + (source?.staleViews.values.ordered() ?? []) }

  /// Starts or stops taking steps. A step that is in progress is completed.
  func setStepping(_ isStepping: Bool) {
    wantsSteps = isStepping
    if !isStepping, phase == .reading { phase = .idle }
    proceed()
  }

  /// Ends the run. The next one recovers a commit that is in flight.
  func stop() {
    log?.writer.abandon()
    close()
  }

  /// Ends the run, and calls `then` once its position is in the journal or that has failed.
  func drain(then: @escaping () -> Void) {
    let writer = log?.writer
    close()
    guard let writer else { return then() }
    writer.failed = { _ in then() }
    writer.finish(nil, then: then)
  }

  private func close() {
    phase = .ended
    source?.stop()
    loader?.close()
    (source, loader, log, whenDurable, watchedOutputs) = (nil, nil, nil, nil, [])
    erasureStep = nil
  }

  private func fail(_ failure: QueryFailure) {
    guard phase != .ended else { return }
    if failure.exceededQuota != nil { journalAtQuota = erasureJournal }
    stop()
    failed(failure)
  }

  /// Returns a callback that does nothing once the run has ended.
  private func resume<Value: Sendable>(
    _ body: @escaping (QueryRun, Value) -> Void
  ) -> @Sendable (Value) -> Void {
    executor.confine { [weak self] in if let self, phase != .ended { body(self, $0) } }
  }

  // MARK: Recovery

  func start() {
    // Another node may have created the streams so recently that this one does not know them.
    guard engine.isClustered else { return openJournal() }
    engine.refreshCatalog(
      on: executor,
      then: resume { run, error in
        guard let error else { return run.openJournal() }
        run.fail(.temporary("The catalog cannot be read: \(error)."))
      })
  }

  private var output: Stream? { engine.output(of: query) }
  /// Any stream with the name in the settings will do, because no state depends on earlier dead letters.
  private var deadLetters: Stream? {
    if let use = query.spec.rejectedStream { return engine.stream(of: use) }
    let stream = query.spec.deadLetter.flatMap { engine.stream(named: $0.name) }
    return stream?.view == nil ? stream : nil
  }

  private func openJournal() {
    let deadLetters = deadLetters
    claimedDeadLetters = deadLetters?.use
    let streams =
      query.kind == .table ? [] : [output, deadLetters?.name == output?.name ? nil : deadLetters]
    // A reset does not hide the previous generation's position, because a view must first remove its rows.
    RunOpener.begin(
      JournalOwner(query, engine: engine), generation: 0,
      targets: streams.flatMap { $0?.shards ?? [] }, engine: engine, on: executor
    ) { [weak self] result in
      guard let self, phase != .ended else { return }
      switch result {
      case .success(let opened): recovered(opened)
      case .failure(let failure): fail(QueryFailure(failure))
      }
    }
  }

  private func recovered(_ opened: OpenedRun) {
    if query.spec.needsReset { return fail(.lostJournal) }
    // In a cluster, a former run could commit directly to a target that has lost this run's claim by moving.
    let writer = SourceWriter(
      opened, allowsDirectCommits: !engine.isClustered, engine: engine, on: executor)
    writer.journalDelay = services.tuning.journalDelay
    writer.failed = { [weak self] in self?.fail(QueryFailure($0)) }
    writer.willCopy = { [weak self] in if self?.phase == .journaling { self?.phase = .copying } }
    writer.committed = { [weak self] records, _ in
      if records > 0 { self?.whenDurable.take()?() }
    }
    log = Log(journal: opened.journal, writer: writer)
    guard let stored = opened.position.map(QueryProgress.init) ?? initialProgress() else {
      return fail(.damagedJournal("this version cannot read its position"))
    }
    guard stored.generation <= query.spec.generation else {
      return fail(.superseded("Another node has reset the \(query.kind.rawValue)."))
    }
    opened.journal.retain(from: stored.state.stored?.start)
    guard stored.generation < query.spec.generation else {
      return load(stored) { $0.ready(stored) }
    }
    guard query.kind == .view else { return startGeneration(after: stored) }
    load(stored) { $0.removeRows(stored) }
  }

  private func initialProgress() -> QueryProgress {
    QueryProgress(
      generation: query.spec.generation,
      input: settings.position(of: query, continuing: nil, engine))
  }

  private func load(_ progress: QueryProgress, then: @escaping (QueryRun) -> Void) {
    guard let end = log?.journal.latest?.upperBound else { return }
    willLoad()
    loader?.close()
    journalEnd = end
    loader = StateLoader(
      query, settings.definition, upTo: progress, journalEnd: end, services: services)
    loader?.load { [weak self] error in
      self?.fail(QueryFailure(error))
    } reply: { [weak self] result in
      guard let self else { return }
      switch result {
      case .failure(let failure): fail(failure)
      case .success(let opening):
        (plan, size) = (opening.plan, opening.size)
        then(self)
      }
    }
  }

  private func ready(_ stored: QueryProgress) {
    var progress = stored
    progress.input = settings.position(of: query, continuing: stored.input, engine)
    let warnings = Pipeline(engine: engine).warnings(about: plan?.inputs ?? [], of: query)
    plan?.warnings += warnings
    let shards = query.spec.inputs.map(\.start.count)
    guard plan?.inputs.map(\.stream) == query.spec.inputs.map(\.stream.name),
      progress.input.tables.map(\.offsets.count) == shards
    else { return fail(.damagedJournal("its position does not match the statement's inputs")) }
    self.progress = progress
    // Fail before any read is served, so that the rows of a broken view never look current.
    if wantsSteps, let missingStream { return fail(missingStream) }
    phase = .idle
    changed()
    erasureAdvanced()
    proceed()
  }

  // MARK: Resetting

  /// Appends a removal for each row of the previous generation, so that the view's changes still add up to its rows.
  private func removeRows(_ progress: QueryProgress) {
    let page = RowsRequest.Selection.page(
      after: progress.clearedThrough, rowsMax: 50_000, bytesMax: services.tuning.stepBytes)
    loader?.session?.rows(
      RowsRequest(page),
      reply: resume { run, result in
        switch result {
        case .failure(let error): run.fail(QueryFailure(error))
        case .success(let page): run.remove(page.rows, progress)
        }
      })
  }

  private func remove(_ rows: [OutputRecord], _ before: QueryProgress) {
    guard let last = rows.last, let output, var frames = makeFrames() else {
      return startGeneration(after: before)
    }
    let null = ByteBuffer(staticString: "null")
    frames.add(
      output: rows.map { OutputRecord(key: $0.key, value: null) }, to: output, keylessShard: 0)
    var progress = before
    progress.clearedThrough = last.key
    progress.changes += rows.count
    write(frames, progress) { $0.removeRows(progress) }
  }

  private func startGeneration(after before: QueryProgress) {
    guard var frames = makeFrames() else { return }
    var progress = initialProgress()
    (progress.changes, progress.erasure) = (before.changes, before.erasure)
    frames.add(state: [])
    log?.journal.retain(from: before.state.stored?.start)
    write(frames, progress) { run in run.load(progress) { $0.ready(progress) } }
  }

  // MARK: Steps

  private func proceed() {
    guard phase == .idle, let progress else { return }
    if !wantsSteps { source.take()?.stop() }
    guard !startErasing(after: progress), wantsSteps, !pacer.isPausing else { return }
    do throws(QueryFailure) {
      if plan?.preventsRollback == true, engine.catalog.layout.version != StoreFormat.latest {
        throw .temporary("The view continues when the upgrade of the cluster is finished.")
      }
      if source == nil { source = try makeSource(at: progress.input) }
      if let gone = watchedOutputs.first(where: \.shard.isRemoved) { throw gone.failure }
    } catch {
      return fail(error)
    }
    phase = .reading
    // Retention waits for a table, unless it was just declared. After a gap, it continues as incomplete.
    source?.skipsGaps = skip == .gap || query.kind == .table
    source?.replaysChanges = query.kind == .query && progress.generation > 0
    let share = engine.sharedBudget(of: query)?.stepBytes ?? .max
    source?.stepBytes = min(stepBytes, max(share, services.tuning.smallStepBytes))
    source?.next(isForced: progress.state.sweep != nil) { [weak self] event in
      guard let self else { return }
      switch event {
      case .step(let step):
        // A source declares its columns before it appends the records that have them.
        if let failure = columnFailure() { return fail(failure) }
        evaluate(step, after: progress)
      case .failed(.trimmed(let stream, _, _))
      where query.kind == .view && plan?.hasSourceTable == true
        && plan?.inputs.contains { $0.stream == stream && $0.readsRows } == true
        && engine.stream(named: stream)?.rows != nil:
        fail(.missedChanges(of: stream))
      case .failed(let failure): fail(QueryFailure(failure))
      case .caughtUp:
        (phase, skip) = (.idle, nil)
        reportIfCaughtUp()
        guard !startErasing(after: progress) else { return }
        source?.wait { [weak self] in self?.proceed() }
      }
    }
  }

  func reportIfCaughtUp() {
    guard let caughtUp, hasStepped, let time = source?.planner.completeUntil,
      source?.isAtCommit == true, source?.planner.refresh.allowsSwitch == true
    else { return }
    if phase == .idle || time > services.clock.now.milliseconds - 1000 { caughtUp() }
  }

  private func makeSource(at position: InputPosition) throws(QueryFailure) -> StepSource? {
    let (output, deadLetters) = try outputs()
    let wake = resume { (run, _: Void) in
      if run.watchedOutputs.contains(where: \.shard.isRemoved) { run.proceed() }
    }
    // A view's stream is deleted only with the view.
    watchedOutputs = [
      (query.kind == .query ? output : nil, QueryFailure.deleted(output.name, role: "output")),
      (
        deadLetters,
        query.spec.rejectedStream == nil
          ? .deletedDeadLetters(deadLetters?.name ?? "")
          : .temporary("The stream of rejected records was deleted.")
      ),
    ]
    .compactMap { [executor] stream, failure in
      stream.map {
        let watch = $0.shards[0].watchClose { executor.execute { wake(()) } }
        return ($0.shards[0], watch, failure)
      }
    }
    var streams: [Stream] = []
    for input in query.spec.inputs {
      guard let stream = engine.stream(of: input.stream) else {
        throw .deleted(input.stream.name, role: "input")
      }
      streams.append(stream)
    }
    return plan.map {
      StepSource(
        settings.definition, $0, streams: streams, at: position, endsAtTails: false,
        services: services, view: query.incarnation, on: executor, readRows: readRows)
    }
  }

  /// Looks up the current versions, because the streams' limits can change.
  private func outputs() throws(QueryFailure) -> (output: Stream, deadLetters: Stream?) {
    guard let output else { throw .deleted(query.spec.into?.name ?? query.name, role: "output") }
    let deadLetters = deadLetters
    if deadLetters == nil, query.spec.rejectedStream == nil, let use = query.spec.deadLetter {
      throw .deletedDeadLetters(use.name)
    }
    guard deadLetters?.incarnation == claimedDeadLetters?.incarnation else {
      throw .temporary("The dead-letter stream was created again.")
    }
    return (output, deadLetters)
  }

  /// The failure that the next step would meet because a stream is gone.
  var missingStream: QueryFailure? {
    do { _ = try outputs() } catch { if !error.isTemporary { return error } }
    let input = query.spec.inputs.first { engine.stream(of: $0.stream) == nil }
    return input.map { .deleted($0.stream.name, role: "input") }
  }

  private func columnFailure() -> QueryFailure? {
    let version = engine.catalog.ledger.version
    guard version != checkedCatalogVersion else { return nil }
    checkedCatalogVersion = version
    return ChangedColumn.all(in: plan?.inputs ?? [], of: query, settings.current.definition, engine)
      .compactMap(\.failure).first
  }

  private func evaluate(_ planned: ContinuousStep, after progress: QueryProgress) {
    phase = .evaluating
    var step = planned
    isSmallStep = step.batches.reduce(0) { $0 + $1.records.chunk.byteCount } < stepBytes / 16
    step.skipsFailedWindow = skip == .window
    for (index, batch) in planned.batches.enumerated()
    where plan?.inputs[batch.input].readsRows == false {
      if let events = batch.records.chunk.withoutErasureDeletes {
        step.batches[index].records.chunk = events
      }
      guard query.kind == .view || plan?.usesEventTime == true,
        let stream = engine.stream(of: query.spec.inputs[batch.input].stream),
        stream.erasures?.isFinished == false, let current = services.owner.queries?.current(query)
      else { continue }
      step.batches[index].records.hideKeptDeletes(of: stream, from: current)
    }
    if query.kind == .query, plan?.usesEventTime == false {
      step.outputTime = Pipeline(engine: engine).downstreamTime(of: query)
    }
    reportIfCaughtUp()
    if hasStepped {
      step.sweep = progress.state.sweepRequest(
        stateBytes: size.bytes, lastStepBytes: lastStepBytes, services.tuning)
    }
    // An otherwise idle query has no output that a larger part would delay.
    if step.batches.isEmpty { step.sweep?.bytesMax = services.tuning.stepBytes / 4 }
    let commit = resume { [step] (run, result: Result<StepResult, SQLError>) in
      do throws(QueryFailure) {
        try run.commit(step, result.mapError(QueryFailure.init).get(), after: progress)
      } catch {
        run.fail(error)
      }
    }
    loader?.session?.step(
      step,
      reply: resume { run, result in run.whenQuotasAreKnown { commit(result) } })
  }

  private func whenQuotasAreKnown(_ then: @escaping @Sendable () -> Void) {
    guard services.owner.queries?.isMeasuringStates.load(ordering: .acquiring) != true else {
      let retry = resume { (run, _: Void) in run.whenQuotasAreKnown(then) }
      executor.schedule(after: .milliseconds(10)) { retry(()) }
      return
    }
    guard let budget = engine.sharedBudget(of: query) else { return then() }
    budget.whenMeasured(on: executor, then: then)
  }

  private func commit(
    _ step: ContinuousStep, _ result: StepResult, after before: QueryProgress
  ) throws(QueryFailure) {
    guard let source, let journal = log?.journal, let end = journal.latest?.upperBound,
      var frames = makeFrames()
    else { return }
    let (output, deadLetters) = try outputs()
    if deadLetters == nil, plan?.usesEventTime == true, !result.rejected.isEmpty {
      // The change of the catalog starts another run, which repeats this step.
      services.owner.queries?.keepRejections(
        query, executor,
        resume { (run, error: CatalogError?) in
          guard let error else { return }
          run.fail(.temporary("The stream for rejected records cannot be created: \(error)."))
        })
      return
    }
    let counts = QueryCounts(recordsIn: source.advance(result), result)
    lastLookupRecords = step.batches.reduce(0) { count, batch in
      let range = batch.records.range
      let isLookup = plan?.inputs[batch.input].role == .latest
      return count + (isLookup ? range.upperBound.distance(from: range.lowerBound) : 0)
    }
    var skips = source.skipped.map(\.message) + [result.skippedWindow].compactMap { $0 }
    source.skipped = []
    let changesState = !result.changes.isEmpty || result.sweep != nil
    // Write a skip to the journal at once, because a later run would not repeat it. So too the position of a table,
    // because retention may then delete the records before it.
    if changesState || !skips.isEmpty || query.kind == .table && counts.recordsIn > 0 {
      frames.add(state: result.changes)
    }
    keylessShard += 1
    frames.add(output: result.output, to: output, keylessShard: keylessShard)
    let changes = result.output.count - frames.oversized.count
    if let deadLetters {
      frames.add(
        deadLetters: result.rejected, of: step, inputs: source.streams, from: query, to: deadLetters
      )
    }
    skips += try dropOversized(in: frames)
    try checkIsOpen(output, role: "output", for: frames)
    if let deadLetters { try checkIsOpen(deadLetters, role: "dead-letter", for: frames) }
    // A quota stops the appends to a table instead, because retention cannot free space until the table has them.
    // Nor does a quota stop the steps that an erasure waits for.
    let charged =
      query.kind == .table || isErasurePostponed ? [] : [output, deadLetters].compactMap { $0 }
    let holds = try reserveStorage(for: frames, in: charged, growingTo: result.size)

    var progress = before
    progress.input = source.position
    progress.counts.add(counts)
    let isIncomplete =
      settings.definition.publishesCommits && source.planner.isUnpublished
      || settings.definition.refreshMilliseconds != nil && result.hasMore
    progress.isPublishing = isIncomplete && (before.isPublishing || changes > 0)
    if query.kind == .view { progress.changes += changes }
    let bytes = beginGroup(of: frames, result, at: end, in: journal, &progress)
    lastStepBytes = max(0, bytes - (step.sweep?.bytesMax ?? 0))
    write(frames, progress) { [skips] run in
      withExtendedLifetime(holds) {}
      run.services.totals.count(step: counts)
      if result.sweep == .finished { run.services.totals.count(\.sweeps) }
      run.finishStep(progress, result, counts, skips: skips)
    }
  }

  /// Adds the group that is about to be written at `end` to `progress`, and returns its approximate size.
  private func beginGroup(
    of frames: StepFrames, _ result: StepResult, at end: Offset, in journal: RunJournal,
    _ progress: inout QueryProgress
  ) -> Int {
    let bytes = frames.frames.isEmpty ? 0 : frames.byteCount + Self.groupOverheadBytes
    let (hasStatePart, before) = (frames.frames.first?.shard == query.journal.id, progress.state)
    let isMarked =
      !result.changes.isEmpty || result.sweep != nil || hasStatePart && before.stored != nil
    progress.state.record(
      bytes: bytes, mark: isMarked ? StateMark(offset: end, epoch: journal.epoch) : nil,
      sweep: result.sweep)
    journal.retain(from: before.stored?.start ?? progress.state.stored?.start)
    phase = .journaling
    return bytes
  }

  /// The approximate size of the annexes of a group.
  private static let groupOverheadBytes = 400

  /// Throws unless the records that did not fit may be skipped.
  private func dropOversized(in frames: StepFrames) throws(QueryFailure) -> [String] {
    guard let first = frames.oversized.first else { return [] }
    let message =
      "A record of \(first.bytes) bytes for the stream \"\(first.stream)\" does not fit into the "
      + "store's limit of \(engine.frameBytesMax) bytes for one batch."
    guard skip == .oversizedRecords else {
      throw QueryFailure(
        message: message + " Use :resume?skip=true to continue without it.", remedy: .skip,
        skip: .oversizedRecords
      )
    }
    return [message]
  }

  /// Fails before the journal holds a step that can never be copied, which would keep the state from being loaded.
  private func checkIsOpen(_ stream: Stream, role: String, for frames: StepFrames)
    throws(QueryFailure)
  {
    let closed = Set(stream.shards.lazy.filter { $0.finalTail != nil }.map(\.id))
    guard frames.frames.contains(where: { closed.contains($0.shard) }) else { return }
    var failure = QueryFailure.closed("The \(role) stream \"\(stream.name)\"")
    if stream.name != output?.name { failure.message += " Or set dead_letter to another stream." }
    throw failure
  }

  /// The change of the state's size is counted with the first stream, so that a step which frees space can always run.
  private func reserveStorage(
    for frames: StepFrames, in streams: [Stream], growingTo next: StateSize
  ) throws(QueryFailure) -> [Quota.Hold?] {
    var holds: [Quota.Hold?] = []
    for (index, stream) in streams.enumerated() where index == 0 || stream.name != streams[0].name {
      let shards = Set(stream.shards.map(\.id))
      let bytes = frames.frames.reduce(0) {
        $0 + (shards.contains($1.shard) ? $1.builder.byteCount : 0)
      }
      let stateBytes = index == 0 ? next.bytes - size.bytes : 0
      guard bytes > 0 || stateBytes > 0 else { continue }
      do throws(StorageQuotaExceeded) {
        holds.append(
          try engine.reserveStorage(
            bytes, in: stream, for: .query(query.name), stateBytes: stateBytes,
            creator: query.createdBy, on: executor))
      } catch {
        throw QueryFailure(error)
      }
      holds += engine.sharedBudget(of: query)?.hold(stepBytes: max(0, bytes + stateBytes)) ?? []
    }
    return holds
  }

  private func finishStep(
    _ progress: QueryProgress, _ result: StepResult, _ counts: QueryCounts, skips: [String]
  ) {
    adopt(progress, result)
    (hasStepped, hasSteppedSincePostponing) = (true, true)
    planner = source?.planner
    noteCommit(progress)
    // A step that wrote nothing does not show that a quota has room.
    if lastStepBytes > 0 { stepBytes = min(2 * stepBytes, services.tuning.stepBytes) }
    if !skips.isEmpty, skip != .gap { skip = nil }
    if isSmallStep, !result.hasMore, caughtUp == nil { pacer.stepped(records: counts.recordsIn) }
    skips.forEach(skipped)
    stepped(result, counts)
    changed()
    proceed()
  }

  private func noteCommit(_ progress: QueryProgress) {
    guard settings.definition.publishesCommits else { return }
    let inputs = progress.input.tables.prefix(query.currentInputs.count).map(\.offsets)
    // An erasure adds changes without reading input, and can leave no source.
    let isRepeated = commits.last?.inputs == inputs && !progress.isPublishing
    guard isRepeated || source?.planner.isUnpublished == false else { return }
    if let last = commits.last, isRepeated || source?.markedCuts.contains(last.inputs) != true {
      commits.removeLast()
    }
    commits =
      commits.suffix(CommitMarks.countMax)
      + [PublishedCommit(inputs: inputs, changes: progress.changes)]
  }

  /// Commits the state file after the journal.
  private func adopt(_ progress: QueryProgress, _ result: StepResult) {
    // Calls run in order, so the next step and reads of rows need not wait for the reply.
    loader?.session?.commit(
      progress.version,
      reply: resume { run, error in if let error { run.fail(QueryFailure(error)) } })
    (self.progress, size, phase, isErasing) = (progress, result.size, .idle, false)
    journalEnd = log?.journal.latest?.upperBound ?? journalEnd
    if result.sweep == .finished { erasureAdvanced() }
  }

  // MARK: Erasures

  var erasureJournal: ErasureProgress.Journal? {
    guard isReady, let progress else { return nil }
    let start = progress.state.stored?.start
    return ErasureProgress.Journal(
      applied: progress.erasure, stateStart: start,
      obsoleteBefore: start ?? log?.journal.latest?.lowerBound ?? .zero)
  }

  /// Returns whether a step of an erasure was due and has started. Such a step reads no input and needs no quota.
  private func startErasing(after progress: QueryProgress) -> Bool {
    guard phase == .idle, let erasures = services.owner.queries?.current(query)?.spec.erasures,
      !erasures.pending.isEmpty, let session = loader?.session as? any ErasingSession
    else { return false }
    if restated != nil {
      restateRows(in: session, after: progress)
      return true
    }
    if retracts, !isErasurePostponed || hasSteppedSincePostponing,
      let erasure = ErasureStep.next(in: erasures, after: progress.erasure)
    {
      retract(erasure, in: session, after: progress)
      return true
    }
    // While ordinary steps succeed, they continue a sweep that has begun.
    guard let offset = compactsPast, let start = progress.state.stored?.start, start <= offset,
      progress.state.sweep == nil || !wantsSteps || !hasStepped
    else { return false }
    (phase, isErasing) = (.evaluating, true)
    session.sweep(
      .init(position: progress.state.sweep?.position, bytesMax: services.tuning.stepBytes / 4),
      reply: resume { run, result in
        switch result {
        case .success(let result): run.commitErasing(result, progress)
        case .failure(let error): run.fail(QueryFailure(error))
        }
      })
    return true
  }

  /// Appends the next page of the current rows to the view's stream. No other step runs between the pages.
  private func restateRows(in session: any ErasingSession, after progress: QueryProgress) {
    (phase, isErasing) = (.evaluating, true)
    let (start, after) = restating ?? (progress.changes, nil)
    session.rows(
      RowsRequest(.page(after: after, rowsMax: 50_000, bytesMax: services.tuning.stepBytes)),
      reply: resume { run, result in
        switch result {
        case .failure(let error): run.fail(QueryFailure(error))
        case .success(let page) where page.rows.isEmpty:
          (run.phase, run.isErasing, run.restating) = (.idle, false, nil)
          run.restated.take()?(start)
          run.proceed()
        case .success(let page):
          var step = StepResult()
          (step.output, step.size) = (page.rows, run.size)
          run.restating = (start, page.rows.last?.key)
          run.commitErasing(step, progress)
        }
      })
  }

  private func retract(
    _ erasure: StateErasures.Entry, in session: any ErasingSession, after before: QueryProgress
  ) {
    // A refresh would show the part of a transaction that the view has stored.
    if query.spec.settings["refresh"] != nil, hasStepped, source?.planner.isUnpublished == true {
      return postponeErasure()
    }
    let tails = query.spec.inputs.map { $0.stream.incarnation == erasure.input ? erasure.ends : [] }
    if erasure.isCorrection, !before.input.hasReached(tails) { return postponeErasure() }
    (phase, isErasing) = (.evaluating, true)
    erasureStep = ErasureStep(erasure, of: query, at: before.input, in: session, services: services)
    { [weak self] outcome in
      guard let self else { return }
      switch outcome {
      case .failure(let failure) where failure.isTemporary: fail(failure)
      case .failure(let failure): failRetraction(failure)
      case .success(nil): postponeErasure()
      case .success(let result?):
        // The source may hold erased records, and the next step must find out what the state now waits for.
        source.take()?.stop()
        var progress = before
        let first = before.changes + result.removals.lowerBound
        progress.erasure = AppliedErasure(
          id: erasure.id,
          retraction: .init(
            journalOffset: log?.journal.latest?.upperBound ?? journalEnd,
            changes: first..<first + result.removals.count,
            isLossy: result.neededLaterRecords && erasureStep?.hasGap == true))
        isErasurePostponed = false
        commitErasing(result.step, progress)
      }
    }
    erasureStep?.start()
  }

  private func postponeErasure() {
    let wasPostponed = isErasurePostponed
    (phase, isErasing, isErasurePostponed, hasSteppedSincePostponing) = (.idle, false, true, false)
    if !wasPostponed {
      erasureAdvanced()
      changed()
    }
    proceed()
  }

  private func failRetraction(_ failure: QueryFailure) {
    stop()
    retractionFailed(failure)
  }

  private func commitErasing(_ result: StepResult, _ planned: QueryProgress) {
    guard let journal = log?.journal, let end = journal.latest?.upperBound,
      var frames = makeFrames()
    else { return }
    var progress = planned
    frames.add(state: result.changes)
    if query.kind == .view, let output {
      frames.add(output: result.output, to: output, keylessShard: 0)
      progress.changes += result.output.count - frames.oversized.count
      do throws(QueryFailure) {
        _ = try dropOversized(in: frames)
        try checkIsOpen(output, role: "output", for: frames)
      } catch {
        return failRetraction(error)
      }
    }
    _ = beginGroup(of: frames, result, at: end, in: journal, &progress)
    write(frames, progress) { [progress] run in
      run.adopt(progress, result)
      run.noteCommit(progress)
      if result.sweep == .finished { run.services.totals.count(\.sweeps) }
      if result.sweep == nil {
        run.retracted()
        run.erasureAdvanced()
      }
      run.changed()
      run.proceed()
    }
  }

  // MARK: Writing

  private func makeFrames() -> StepFrames? {
    log.map {
      StepFrames(
        journal: query.journal.id, extras: $0.writer.extras,
        storeFrameBytesMax: engine.frameBytesMax)
    }
  }

  /// Commits `frames` with `progress`. Without frames, the position is written later, because a run that starts from an
  /// earlier one repeats no output.
  private func write(
    _ frames: StepFrames, _ progress: QueryProgress, then: @escaping (QueryRun) -> Void
  ) {
    guard let log else { return }
    guard !frames.frames.isEmpty else {
      // A query that has neither read nor closed anything writes nothing.
      if progress != self.progress { log.writer.commit([], progress.encoded) }
      return then(self)
    }
    whenDurable = { [unowned self] in
      log.journal.retain(from: progress.state.stored?.start)
      then(self)
    }
    log.writer.commit(frames.frames, progress.encoded)
  }
}
