// Operates one connector: prepares and starts its runs, and tracks its status.
import Engine
import NIOCore
import Wire

/// Executes the actions of `ConnectorLifecycle`. Confined to the executor of the connector's journal.
final class ConnectorRunner {
  private let services: ConnectorServices
  let runExecutor: RunExecutor
  private var random: Random
  private(set) var connector: Connector
  private(set) var settings: ConnectorSettings
  private let log: ConnectorLog
  /// Nil until the journal has been read.
  private var lifecycle: ConnectorLifecycle?
  /// The error from the last attempt to read the journal.
  private var journalFailure: (failure: ConnectorFailure, at: Timestamp)?
  /// Status requests that are waiting for the journal to be read.
  private var statusWaiters: [() -> Void] = []
  private var counters = ConnectorCounters()
  private var filterError: String?
  private var filterWarning: String?
  /// The latest checkpoint. The outer optional is nil until the journal has been read.
  private var checkpoint: ByteBuffer??
  /// The checkpoint that the last reset discarded. A source needs it only until its next checkpoint.
  private var checkpointBeforeReset: ByteBuffer?
  private var sourceResendsRows = false
  /// Whether the last commit may have reached only some of its streams. The next run completes it.
  private var isWithinCommit = false
  private var timer: ScheduledJob?
  private var run: (any ConnectorRun)?
  /// The `check` or `discover` command of the run that is being prepared.
  private var context: CommandContext?
  /// The specification of the current run's program.
  private var specification: Specification?
  private var secrets: [String] = []
  /// The configuration for new programs, and its encrypted versions that the catalog has or will soon have, oldest
  /// first.
  private var config: (document: JSONValue, seals: [String]) = (.null, [])
  private static let sealsMax = 8
  /// Whether every run reads some streams from the beginning. Nil until the source's catalog is known.
  private var isRepeating: Bool?
  /// What the last run has learned about its source, until a run fails or the settings or the program change.
  private var learned: SourceKnowledge?
  /// The number of deletions that keep the connector from running, and the callbacks that wait for its run to end.
  private var suspensions = 0
  private var whenIdle: [() -> Void] = []
  /// Identifies the current run, so that late replies for an earlier one are ignored.
  private var attempt = 0
  private var runGeneration: UInt64 = 0
  private var whenOver: (() -> Void)?
  private var isOver = false

  init(
    _ connector: Connector, _ settings: ConnectorSettings, _ services: ConnectorServices,
    random: Random
  ) {
    self.connector = connector
    self.settings = settings
    self.services = services
    self.random = random
    let executor = connector.journal.executor
    runExecutor = RunExecutor(executor, services.eventLoop(executor))
    log = ConnectorLog(connector.log, engine: services.engine, on: executor, redactor: .none)
  }

  private var confined: Confined<ConnectorRunner> { Confined(self, to: runExecutor.executor) }
  private var now: Timestamp { services.clock.now }

  // MARK: Lifecycle

  /// Reads the journal and then starts the lifecycle. Retries if the read fails.
  func start() {
    let confined = confined
    RunJournal.read(
      JournalOwner(connector, engine: services.engine), generation: settings.generation,
      engine: services.engine, on: runExecutor.executor
    ) { result in
      let runner = confined.value
      guard !runner.isOver else { return }
      switch result {
      case .success(let recovery): runner.begin(recovery)
      case .failure(let error):
        runner.journalFailure = (
          ConnectorFailure(.transient, "The checkpoint could not be read: \(error)."), runner.now
        )
        runner.services.logger.error(
          "could not read a connector's journal; retrying",
          metadata: ["connector": "\(runner.connector.name)", "error": "\(error)"])
        runner.timer = runner.runExecutor.executor.schedule(after: .seconds(5)) {
          confined.value.start()
        }
        runner.notifyStatusWaiters()
      }
    }
  }

  private func begin(_ recovery: CheckpointRecovery) {
    journalFailure = nil
    checkpoint = .some(recovery.position(of: settings.generation))
    checkpointBeforeReset = recovery.position(before: settings.generation)
    isWithinCommit = recovery.endsWithGroup
    inspectSource()
    counters.checkpointAt = recovery.committedAt
    let finished = recovery.finished(of: settings.generation)
    isRepeating = finished?.isRepeating
    var lifecycle = ConnectorLifecycle(
      effectiveSettings,
      finished.map { .finished($0) }
        ?? (recovery.hasCheckpoint ? .interrupted : .none), now: now)
    let actions = lifecycle.wake(now: now)
    self.lifecycle = lifecycle
    execute(actions)
    notifyStatusWaiters()
  }

  /// Calls `then` once the journal has been read, or after two seconds if the store does not respond.
  func whenKnown(_ then: @escaping () -> Void) {
    guard lifecycle == nil, journalFailure == nil, !isOver else { return then() }
    statusWaiters.append(then)
    guard statusWaiters.count == 1 else { return }
    let runner = confined
    runExecutor.executor.schedule(after: .seconds(2)) { runner.value.notifyStatusWaiters() }
  }

  private func notifyStatusWaiters() {
    let waiting = statusWaiters
    statusWaiters = []
    for then in waiting { then() }
  }

  /// Applies the connector's latest settings.
  func update(to connector: Connector, _ settings: ConnectorSettings) {
    self.connector = connector
    if settings.work != self.settings.work { filterWarning = nil }
    if settings.generation != self.settings.generation {
      if case let document?? = checkpoint { checkpointBeforeReset = document }
      (checkpoint, filterError) = (.some(nil), nil)
    }
    self.settings = settings
    applySettings()
  }

  private var effectiveSettings: ConnectorSettings {
    var settings = settings
    settings.isPaused = settings.isPaused || suspensions > 0
    return settings
  }

  private func applySettings() { execute(lifecycle?.change(to: effectiveSettings, now: now) ?? []) }

  /// Pauses the connector until `resume`, and calls `then` once its run has ended.
  func suspend(then: @escaping () -> Void) {
    suspensions += 1
    applySettings()
    if lifecycle?.isRunning == true { whenIdle.append(then) } else { then() }
  }

  func resume() {
    suspensions = max(0, suspensions - 1)
    applySettings()
  }

  /// Stops the connector permanently, and calls `then` once its run has ended and its log is written.
  func finish(then: @escaping () -> Void) {
    timer?.cancel()
    isOver = true
    notifyStatusWaiters()
    whenOver = then
    let actions = lifecycle?.finish() ?? []
    if actions.isEmpty { over() } else { execute(actions) }
  }

  private func over() {
    guard let then = whenOver else { return }
    whenOver = nil
    log.finish(then: then)
  }

  private func execute(_ actions: [ConnectorLifecycle.Action]) {
    for action in actions {
      switch action {
      case .begin(let checks): begin(checks: checks)
      case .stop:
        if let run {
          run.stop()
        } else {
          // The run is still being prepared and has written nothing. Pending replies will be ignored.
          context?.cancel()
          ended(.stopped)
        }
      case .wake(let time):
        timer?.cancel()
        let runner = confined
        timer = runExecutor.executor.schedule(after: max(.zero, time - now)) {
          let runner = runner.value
          runner.execute(runner.lifecycle?.wake(now: runner.now) ?? [])
        }
      }
    }
  }

  // MARK: Preparing a run

  private func begin(checks: Bool) {
    attempt += 1
    runGeneration = settings.generation
    guard let type = services.programs.types[settings.type] else {
      return ended(
        .failed(
          ConnectorFailure(
            .configuration, "The type \(settings.type) is not registered on this server.")))
    }
    services.programs.specification(
      of: type, at: runExecutor,
      reply: continuation { runner, specification in
        do throws(CatalogError) {
          try runner.openConfig()
        } catch {
          return runner.ended(.failed(ConnectorFailure(.configuration, "\(error)")))
        }
        runner.specification = specification
        runner.secrets = specification.secrets(in: runner.config.document)
        runner.log.redactor = SecretRedactor(secrets: runner.secrets)
        runner.check(type, checks)
      })
  }

  /// Decrypts the stored configuration, unless a program has renewed it and the catalog has not caught up yet.
  private func openConfig() throws(CatalogError) {
    guard !config.seals.contains(settings.sealedConfig) else { return }
    config = (try services.vault.config(of: connector, settings), [settings.sealedConfig])
  }

  /// Returns a callback that continues the current attempt or fails it. The callback does nothing once the attempt has
  /// ended.
  private func continuation<Value>(
    _ then: @escaping @Sendable (ConnectorRunner, Value) -> Void
  ) -> @Sendable (Result<Value, ConnectorFailure>) -> Void {
    let runner = confined
    return { [attempt] result in
      let runner = runner.value
      guard runner.attempt == attempt else { return }
      switch result {
      case .success(let value): then(runner, value)
      case .failure(let failure): runner.ended(.failed(failure))
      }
    }
  }

  private func ask() -> CommandContext {
    let context = CommandContext(
      redactor: log.redactor, log: { [unowned self] in log.write($0, $1) },
      renewed: { [unowned self] in
        run(changedConfig: $0)
        return log.redactor
      })
    self.context = context
    return context
  }

  private func check(_ type: ConnectorType, _ checks: Bool) {
    guard checks else { return openRun(type) }
    services.programs.findStatus(
      type, .check(config: config.document), as: ask(), at: runExecutor,
      reply: continuation { runner, _ in
        runner.lifecycle?.checked()
        runner.openRun(type)
      })
  }

  private func openRun(_ type: ConnectorType) {
    switch settings.work {
    case .sink(let plan):
      if let reason = specification?.rejection(of: plan.mode) {
        return ended(.failed(ConnectorFailure(.configuration, "The destination \(reason)")))
      }
      guard let stream = connector.spec.streams.first.flatMap(services.engine.stream(of:)) else {
        return ended(CheckpointFailure.streamGone.end)
      }
      open(targets: [], refreshing: stream.shards) { $0.startSink(plan, stream, $1, type) }
    case .source(let wanted):
      if learned?.restarts != settings.restarts || learned?.type != type {
        learned = SourceKnowledge(type: type, restarts: settings.restarts)
      }
      let start = services.clock.monotonic
      if let offer = learned?.offer(at: start) { return openSource(wanted, offer, type) }
      services.programs.discover(
        type, config.document, as: ask(), at: runExecutor,
        reply: continuation { runner, catalog in
          let offer = ConfiguredCatalog.Offer(catalog)
          runner.learned?.discovered(offer, during: start..<runner.services.clock.monotonic)
          runner.openSource(wanted, offer, type)
        })
    }
  }

  private func openSource(
    _ wanted: [SourceStream], _ offer: ConfiguredCatalog.Offer, _ type: ConnectorType
  ) {
    let streams = wanted.compactMap { wanted in
      connector.spec.streams.first { $0.name == wanted.stream }.flatMap(services.engine.stream(of:))
    }
    guard streams.count == wanted.count else { return ended(CheckpointFailure.streamGone.end) }
    do throws(CatalogMismatch) {
      let start = try SourceStart(
        wanted, into: streams, from: offer, specification,
        resuming: checkpoint??.withUnsafeReadableBytes { SourceStates(array: $0) }, services.engine)
      isRepeating = !start.catalog.fullRefreshStreams.isEmpty
      open(
        targets: start.targets, refreshing: start.targets,
        remainder: { SourceStates.position($0, without: start.repeatedStreams) },
        then: { $0.startSource(start, $1, type) })
    } catch {
      ended(.failed(ConnectorFailure(.configuration, error.description)))
    }
  }

  private func open(
    targets: [Shard], refreshing shards: [Shard],
    remainder: @escaping (ByteBuffer) -> ByteBuffer? = { $0 },
    then: @escaping (ConnectorRunner, OpenedRun) -> Void
  ) {
    RunOpener.begin(
      connector, generation: settings.generation, targets: targets, engine: services.engine,
      on: runExecutor.executor, remainder: remainder
    ) { [self, attempt] result in
      guard self.attempt == attempt else { return }
      switch result {
      case .success(let opened):
        (checkpoint, isWithinCommit) = (.some(opened.position), false)
        let start = Confined({ then(self, opened) }, to: runExecutor.executor)
        let proceed = continuation { (_, _: Void) in start.value() }
        services.engine.refresh(shards, on: runExecutor.executor) { error in
          proceed(
            error.map {
              .failure(ConnectorFailure(.transient, "The stream cannot be read: \($0)."))
            } ?? .success(()))
        }
      case .failure(let failure): ended(failure.end(in: services.engine))
      }
    }
  }

  private var runServices: RunServices {
    RunServices(
      engine: services.engine, executor: runExecutor.executor, eventLoop: runExecutor.eventLoop,
      processes: services.programs.host, clock: services.clock)
  }

  private func startSource(
    _ start: SourceStart, _ opened: OpenedRun, _ type: ConnectorType
  ) {
    var states = SourceStates()
    if let position = opened.position {
      guard let kept = position.withUnsafeReadableBytes({ SourceStates(array: $0) }) else {
        return ended(.failed(.unreadableCheckpoint))
      }
      states = kept
    }
    var start = start
    if settings.generation > 0, opened.position == nil,
      let difference = start.differenceAfterReset(at: now)
    {
      states.notes.differences.note(difference)
    }
    if opened.position == nil, let discarded = sourceNotes {
      for route in start.routes where discarded.isMarked(route.stream) {
        states.notes.reopenMarkedRefresh(of: route.stream)
      }
    }
    start.noteOmissions(in: &states.notes.differences, at: now)
    start.beginRefreshes(in: &states, hasPosition: opened.position != nil)
    let tables = TableAccess(
      engine: services.engine, queries: services.views.queries, on: runExecutor.executor)
    // The next run repeats a declaration that has failed.
    for (stream, schema) in start.discoveredColumns {
      tables.declareColumns(stream, schema) { _ in }
    }
    var traits = SourceRun.Traits()
    (traits.isRepeating, traits.mayWait) = (isRepeating == true, isThirdPartySource)
    traits.readsConfirmations = specification?.readsConfirmations == true
    let continues =
      opened.position != nil
      && !start.routes.contains { $0.cursor != nil && states.notes.isRefreshing($0.stream) }
    let versions = learned?.versions(of: start.routes, continuing: continues)
    let run = SourceRun(
      opened, start.routes, start.matcher, states, traits,
      versions: versions ?? (RecentVersions(), false),
      creator: connector.createdBy, runServices, tables, client: self)
    self.run = run
    log.write(
      .info,
      states.isEmpty ? "Reading from the beginning." : "Resuming from the last saved state."
    )
    run.start(
      ProcessPlan(
        type,
        .read(config: config.document, start.catalog, state: states.isEmpty ? nil : states.document)
      ))
  }

  private func startSink(
    _ plan: SinkPlan, _ stream: Stream, _ opened: OpenedRun, _ type: ConnectorType
  ) {
    var stored: SinkPosition?
    if let document = opened.position {
      guard let kept = SinkPosition(document),
        kept.stream?.incarnation != stream.incarnation
          || kept.stream?.offsets.count == stream.shards.count
      else { return ended(.failed(.unreadableCheckpoint)) }
      stored = kept
    }
    let start = SinkStart(
      connector: connector, plan: plan, settings: settings, stream: stream,
      specification: specification,
      services: runServices, log: log, stored: stored)
    let discarded = opened.positionBeforeReset.flatMap { SinkPosition($0) }
    guard let position = start.position(discarded: discarded) else { return ended(.done) }
    let isEndless = settings.schedule == .continuous && !position.isReplacing
    let run = SinkRun(
      opened, start.input(at: position, queries: services.views.queries), plan, at: position,
      isEndless ? .never : .whenCaughtUp,
      keepsTables: start.keepsTables,
      deadLetters: SinkDeadLetters(of: connector, reading: stream, runServices), runServices,
      client: self
    ) { [unowned self] in
      ProcessPlan(
        type, .write(config: config.document, start.catalog(at: $0, sync: Int64(opened.commit) + 1))
      )
    }
    self.run = run
    run.start(
      savesPosition: position.stream != stored?.stream
        || position.differences != stored?.differences || position.generation != stored?.generation
        || position.history != stored?.history, wasRestarted: position.restarts != stored?.restarts)
  }

  // MARK: Status

  /// Replies with the position that the connector resumes from.
  func findCheckpoint(reply: @escaping (Result<ByteBuffer?, LogError>) -> Void) {
    if let checkpoint { return reply(.success(checkpoint)) }
    let generation = settings.generation
    RunJournal.read(
      JournalOwner(connector, engine: services.engine), generation: generation,
      engine: services.engine, on: runExecutor.executor
    ) { result in reply(result.map { $0.position(of: generation) }) }
  }

  /// Updates `sourceResendsRows`, at once if the specification is cached. The source can run on another node.
  private func inspectSource() {
    guard !connector.isSource,
      let stream = connector.spec.streams.first.flatMap(services.engine.stream(of:)),
      let source = services.engine.connectors(that: .write, stream).first,
      let name = ConnectorSettings(source.spec.settings)?.type,
      let type = services.programs.types[name]
    else { return sourceResendsRows = false }
    services.programs.specification(of: type, at: runExecutor) { [confined] in
      confined.value.sourceResendsRows = (try? $0.get())?.resendsRows == true
    }
  }

  /// Hides the last error of a record, which can quote it.
  func forgetFilterError() {
    filterError = filterError.map { _ in "An erasure has removed the message of this error." }
  }

  func view() -> ConnectorView {
    inspectSource()
    return ConnectorView(
      state: (lifecycle?.state ?? (settings.isPaused ? .paused : .created)).rawValue,
      nextRunAt: lifecycle?.nextRun, restarts: lifecycle?.restarts ?? 0,
      lastFailure: lifecycle?.lastFailure ?? journalFailure,
      counters: counters, lag: (run as? SinkRun)?.lag,
      isAtLeastOnce: isAtLeastOnce, pause: pause,
      isAtClosedEnd: (run as? SinkRun)?.isAtClosedEnd ?? false, sinkPosition: sinkPosition,
      filterError: filterError, differences: differences,
      isStalled: run?.isStalled ?? false, filterWarning: filterWarning,
      filterObstacle: (run as? SinkRun)?.filterObstacle,
      sourceResendsRows: sourceResendsRows)
  }

  /// Replies with nil while the source's position is unknown.
  func findProgress(in streams: [Stream], reply: @escaping (SourceProgress?) -> Void) {
    guard let state = lifecycle?.state, checkpoint != nil else { return reply(nil) }
    var progress = SourceProgress(isStopped: [.paused, .failed, .backoff].contains(state))
    guard !streams.isEmpty else { return reply(progress) }
    if let source = run as? SourceRun {
      return source.findEnds(of: streams) {
        progress.ends = $0
        reply(progress)
      }
    }
    // Only an operator can make such a source continue, so its views do not wait for it.
    guard !isWithinCommit || state == .paused || state == .failed else { return reply(progress) }
    let notes = sourceNotes
    let refreshed = runExecutor.executor.confine { [self, attempt] (isKnown: Bool) in
      guard isKnown, run == nil, self.attempt == attempt else { return reply(progress) }
      for stream in streams where notes?.isRefreshing(stream) != true {
        progress.ends[stream.incarnation] = stream.shards.map(\.tail)
      }
      reply(progress)
    }
    services.engine.refresh(streams.flatMap(\.shards), on: runExecutor.executor) {
      refreshed($0 == nil)
    }
  }

  /// Replies with the latest state that a source has stored, even if a reset has discarded it, or with nil if it has
  /// never stored a checkpoint.
  func findLastState(reply: @escaping (Result<ByteBuffer?, LogError>) -> Void) {
    RunJournal.read(
      JournalOwner(connector, engine: services.engine), generation: settings.generation,
      engine: services.engine, on: runExecutor.executor
    ) { [self, generation = settings.generation] result in
      reply(
        result.map {
          let stored = checkpoint.flatMap { $0 } ?? $0.position(of: generation)
          let states = (stored ?? $0.position(before: generation))?.withUnsafeReadableBytes {
            SourceStates(array: $0)
          }
          return $0.hasCheckpoint || states != nil ? (states ?? SourceStates()).document : nil
        })
    }
  }

  /// The included database sources report their errors precisely, and are never silent for long.
  private var isThirdPartySource: Bool {
    connector.isSource && specification?.marksSnapshots != true
  }

  /// A reset does not end a refresh, because the streams still have only a part of it.
  private var sourceNotes: SourceNotes? {
    let document = checkpoint.flatMap { $0 } ?? checkpointBeforeReset
    return document?.withUnsafeReadableBytes { SourceStates(array: $0) }?.notes
  }

  private var differences: [CopyDifference] {
    guard case .source = settings.work, case let document?? = checkpoint else {
      return sinkPosition?.differences ?? differencesAfterReset
    }
    return document.withUnsafeReadableBytes { SourceStates(array: $0) }?.differences ?? []
  }

  /// The differences that stay listed between a reset and the first checkpoint after it.
  private var differencesAfterReset: [CopyDifference] {
    guard case .sink(let plan) = settings.work, plan.mode != .overwrite, !settings.replacesRows,
      let discarded = checkpointBeforeReset.flatMap({ SinkPosition($0) })
    else { return [] }
    return discarded.differences.filter(\.cause.needsReplacement)
  }

  private var sinkPosition: SinkPosition? {
    guard case .sink = settings.work, case let document?? = checkpoint else { return nil }
    return SinkPosition(document)
  }

  private var pause: Duration? {
    guard case .source = settings.work, settings.schedule == .continuous else { return nil }
    return isRepeating.map { $0 ? Schedule.repeatingPause : Schedule.continuousPause }
  }
}

extension ConnectorRunner {
  /// A destination in append mode can receive duplicates after a crash. Millrace's own destination removes them by ID,
  /// but that is unknown for others.
  private var isAtLeastOnce: Bool {
    switch settings.work {
    case .source: (run as? SourceRun)?.isAtLeastOnce ?? false
    case .sink(let plan): plan.mode == .append
    }
  }
}

extension ConnectorRunner: RunClient {
  func run(moved records: Int, bytes: Int) {
    counters.records += records
    counters.bytes += bytes
    services.totals.add(records: records, bytes: bytes, settings.work)
  }

  func run(checkpointed position: ByteBuffer?) {
    let isCurrent = runGeneration == settings.generation
    if isCurrent { checkpoint = position }
    if run is SourceRun { checkpointBeforeReset = isCurrent ? nil : position }
    counters.checkpointAt = now
    if (run as? SinkRun)?.hasProgressed ?? true { lifecycle?.checkpointed() }
  }

  func run(logs level: LogLevel, _ message: String) { log.write(level, message) }

  func runSentInvalidLine(_ line: String) {
    counters.badLines += 1
    log.write(.debug, line)
  }

  func runIgnoredRecord() {
    counters.ignoredRecords += 1
    services.totals.ignoredRecords.wrappingAdd(1, ordering: .relaxed)
  }

  func run(filterRaised message: String) { filterError = log.redactor.redact(message) }

  func run(filterMatchesNothing warning: String?) { filterWarning = warning }

  func run(filtered records: Int) {
    counters.filteredRecords += records
    services.totals.filteredRecords.wrappingAdd(records, ordering: .relaxed)
  }

  func runRepairedRecord() {
    counters.repairedRecords += 1
    services.totals.repairedRecords.wrappingAdd(1, ordering: .relaxed)
  }

  /// Saves a configuration update, such as a renewed token, without interrupting the run.
  func run(changedConfig update: JSONValue) {
    let document = config.document.updated(with: update)
    guard document != config.document else { return }
    if let specification {
      secrets += specification.secrets(in: document)
      log.redactor = SecretRedactor(secrets: secrets)
    }
    let seal = services.vault.seal(document, for: connector.name)
    services.keep(seal, inPlaceOf: config.seals, for: connector, at: runExecutor)
    config = (document, config.seals.suffix(Self.sealsMax - 1) + [seal])
  }

  func run(ended end: RunEnd) {
    guard end == .done, case .sink(let plan) = settings.work, plan.mode != .overwrite,
      settings.schedule == .continuous, (run as? SinkRun)?.isReplacing == true
    else { return ended(end) }
    // After a replacement, the next run follows the stream without the usual pause.
    ended(.stopped)
  }

  private func ended(_ end: RunEnd) {
    if let source = run as? SourceRun { isWithinCommit = source.isWithinCommit }
    run = nil
    context = nil
    attempt += 1
    // The source's catalog may have caused a failure, and only a completed run has stored all of its versions.
    if end != .done { learned = nil }
    var (hidden, mayRecover) = (end, false)
    if case .failed(let reported) = end {
      let failure = reported.redacted(by: log.redactor)
      let message = failure.message
      hidden = .failed(failure)
      mayRecover =
        isThirdPartySource && failure.isProgramsKind && failure.remedy == nil
        && counters.checkpointAt != nil
      log.write(.error, message)
      services.totals.countFailure()
      services.logger.warning(
        "a connector run failed",
        metadata: ["connector": "\(connector.name)", "error": "\(message)"])
    }
    if end == .done, isRepeating == true, settings.schedule == .continuous {
      let pause = DurationText.format(Schedule.repeatingPause)
      log.write(
        .info,
        "Some streams are read in full on every run, so the next run starts in \(pause). To change "
          + "this interval, set a schedule such as \"every 10m\".")
    }
    let actions =
      lifecycle?.ended(
        hidden, isRepeating: isRepeating == true, mayRecover: mayRecover, now: now, random: &random)
      ?? []
    for then in exchange(&whenIdle, with: []) { then() }
    if whenOver != nil { return over() }
    execute(actions)
  }
}
