// Runs a source: appends its records to streams, each batch together with the state that covers it.
import DequeModule
import EngineCore
import NIOCore
import RunJournals
import StorageCore
import Wire

/// Confined to its connector's executor. The run lasts until its last record is durable.
package final class SourceRun: ConnectorRun, ProcessClient, RefreshHost {
  package struct Traits {
    /// Whether every run reads some streams from the beginning.
    package var isRepeating = false
    /// Whether the program is told which of its states are durable.
    package var readsConfirmations = false
    /// Whether the program may wait silently for a rate limit, which can last for a day.
    package var mayWait = false
    package init() {}
  }

  /// After this much silence, a source counts as stalled. It is stopped then, or after `waitMax` if it may wait.
  private static let silenceMax = Duration.seconds(15 * 60)
  private static let waitMax = Duration.seconds(25 * 3600)
  /// Reading pauses while more than this many bytes are waiting to become durable.
  private static let writingBytesMax = 16 << 20
  /// Above this size, records are appended even though no state covers them yet.
  private static let uncoveredBytesMax = 64 << 20

  private let services: RunServices
  private let client: any RunClient
  private let writer: SourceWriter
  private var quota: SourceQuota
  private var output = SourceOutput()
  private var isLastLineUnterminated = false
  private var batches: SourceBatches
  private var unchanged = UnchangedColumns()
  private var states: SourceStates
  /// The notes of this run's last commit with records. Between runs, views learn of a refresh from the journal alone.
  private var journaledNotes = SourceNotes()
  private let traits: Traits
  /// The number of states that the program has sent, and the number that were confirmed to it.
  private var stateCounts = (received: 0, confirmed: 0)
  /// Set until the program starts.
  private var loader: VersionLoader?
  private let routes: [SourceRoute]
  private let tables: TableAccess
  private let refreshes: SourceRefreshes
  /// The marks of snapshots that take effect with the next state.
  private var marks: [(route: Int, isEnd: Bool)] = []
  /// Set while the program's output waits for a refresh or a change of the catalog.
  private var isHolding = false
  private var heldLines = Deque<ByteBuffer>()
  /// Handles the program's exit, once the held lines have been handled.
  private var heldExit: (() -> Void)?
  /// Commits before this one may end within a transaction, because records were appended before their state.
  private var firstWholeCommit: UInt64 = 0
  private var process: ConnectorProcess?
  private var isReadingPaused = false
  private var programFailure: ConnectorFailure?
  private var hasLostMessage = false
  /// The first stream that the source reported as `INCOMPLETE`. It fails the run if no error message does.
  private var incompleteStream: String?
  /// The warnings that this run has logged, so that each appears once.
  private var warnings: Set<String> = []
  private static let warningsMax = 100
  /// The result of a write failure, which is reported once the program has exited.
  private var cause: RunEnd?
  private var wasStopped = false
  private var hasEnded = false
  private let began: Timestamp
  private var lastOutput: Duration
  private var silenceTimer: ScheduledJob?
  /// Set once records had to be appended before their state, so that a crash can duplicate them.
  package private(set) var isAtLeastOnce = false

  /// - Parameters:
  ///   - states: The position to resume from.
  ///   - versions: The versions of the previous run, or empty ones if they must be loaded from the streams.
  package init(
    _ opened: OpenedRun, _ routes: [SourceRoute], _ matcher: StreamMatcher, _ states: SourceStates,
    _ traits: Traits, versions: (RecentVersions, isLoaded: Bool), creator: String?,
    _ services: RunServices, _ tables: TableAccess, client: any RunClient
  ) {
    self.services = services
    self.client = client
    self.states = states
    self.traits = traits
    (self.routes, self.tables) = (routes, tables)
    writer = SourceWriter(opened, engine: services.engine, on: services.executor)
    refreshes = SourceRefreshes(routes, states.notes, writer, services, tables)
    batches = SourceBatches(
      routes, matcher, versions.0, extras: writer.extras,
      storeFrameBytesMax: services.engine.frameBytesMax)
    if !versions.isLoaded, let producer = writer.extras.producer?.id {
      loader = VersionLoader(into: versions.0, routes, states.notes, producer: producer, services)
    }
    quota = SourceQuota(
      routes.map(\.stream), creator: creator, engine: services.engine, on: services.executor)
    lastOutput = services.clock.monotonic
    began = services.clock.now
  }

  /// Starts the program's `read` command.
  package func start(_ plan: ProcessPlan) {
    writer.committed = { [unowned self] records, bytes in
      quota.release(pendingBytes: writer.bytes)
      unchanged.noteDurable(through: writer.lastDurableCommit)
      client.run(moved: records, bytes: bytes)
      client.run(checkpointed: writer.position)
      confirmStates()
      resumeReadingIfPossible()
    }
    writer.failed = { [unowned self] failure in
      let failure = failure.end(in: services.engine)
      cause = failure
      if process == nil { end(failure) } else { process?.stop() }
    }
    guard let loader else { return startProgram(plan) }
    loader.load { [self] failure in
      self.loader = nil
      if let failure { return end(failure.end) }
      if wasStopped { end(.stopped) } else { startProgram(plan) }
    }
  }

  private func startProgram(_ plan: ProcessPlan) {
    lastOutput = services.clock.monotonic
    watchSilence()
    process = ConnectorProcess.start(
      plan, services.processes, client: self, on: services.eventLoop)
    if let process { advanceRefreshes(of: process) }
  }

  /// Whether the run has left a commit in only some of its targets.
  package var isWithinCommit: Bool { writer.isCopying }

  /// Replies with `SourceProgress.ends`.
  package func findEnds(of streams: [Stream], reply: @escaping ([UInt64: [Offset]]) -> Void) {
    writer.whenNotCopying { [self] in
      var ends: [UInt64: [Offset]] = [:]
      guard !writer.isCopying, writer.lastDurableCommit >= firstWholeCommit else {
        return reply(ends)
      }
      for stream in streams where !refreshes.loading.contains(stream.incarnation) {
        ends[stream.incarnation] = stream.shards.map(writer.end)
      }
      reply(ends)
    }
  }

  package func stop() {
    wasStopped = true
    loader?.isCancelled = true
    process?.stop()
  }

  /// A program that does not read its input misses confirmations, which each later one includes.
  private func confirmStates() {
    guard traits.readsConfirmations, let process, process.unsentBytes == 0,
      writer.durableLabel > stateCounts.confirmed
    else { return }
    stateCounts.confirmed = writer.durableLabel
    process.write(
      ByteBuffer(string: "{\"type\":\"CONFIRMED\",\"states\":\(stateCounts.confirmed)}\n"))
  }

  // MARK: Program output

  func process(_ process: ConnectorProcess, receivedLines lines: borrowing LineChunk) {
    guard cause == nil else { return }
    lastOutput = services.clock.monotonic
    isLastLineUnterminated = lines.isUnterminated
    lines.forEach { line in
      if isHolding { heldLines.append(ByteBuffer(bytes: line)) } else { read(line, of: process) }
    }
    limitMemory(of: process)
  }

  private func read(_ line: UnsafeRawBufferPointer, of process: ConnectorProcess) {
    // No state may be saved after a lost message.
    if hasLostMessage { return }
    do throws(LostMessage) {
      try output.read(line) { handle($0, $1, of: process) }
    } catch {
      lose(error)
      process.stop()
    }
  }

  private func limitMemory(of process: ConnectorProcess) {
    if batches.bytes > Self.uncoveredBytesMax, !isHolding { appendEarly() }
    if writer.bytes > Self.writingBytesMax || isHolding, !isReadingPaused {
      isReadingPaused = true
      process.pauseReading()
    }
  }

  private func lose(_ message: LostMessage) {
    hasLostMessage = true
    programFailure = ConnectorFailure(.system, message.description)
  }

  private func handle(
    _ read: ConnectorLine, _ line: UnsafeRawBufferPointer, of process: ConnectorProcess
  ) {
    switch read {
    case .record(let record): addCompleted(record, of: process)
    case .state(let state):
      guard SourceStates.canBeKept(state) else {
        programFailure = ConnectorFailure(
          .configuration,
          "The source's state is nested too deeply to be stored. The limit is "
            + "\(JSONScanner.depthMax) levels, including the enclosing checkpoint.")
        return process.stop()
      }
      states.apply(state)
      stateCounts.received += 1
      notes.isAheadOfState = false
      applyMarks(coveredBy: state.scope)
      commit(batches.drain(state.scope))
      if firstWholeCommit == .max { firstWholeCommit = writer.lastCommit }
      advanceRefreshes(of: process)
    case .message, .other:
      if case .other = read, JSONRepair.isRecordOrState(line, onlyRecord: true) {
        client.runIgnoredRecord()
        warnOnce("Ignoring RECORD messages that are truncated or lack `stream` or `data`.")
      }
      if case .message(type: "TRACE", let message) = read,
        let status = message["trace"]?["stream_status"], status["status"]?.asString == "INCOMPLETE"
      {
        incompleteStream =
          incompleteStream ?? StreamName(status["stream_descriptor"])?.description ?? "(unnamed)"
      }
      if case .message(type: "TRACE", let message) = read,
        let gap = CopyDifference(message["trace"]?["gap"], cause: .lasting)
      {
        states.notes.differences.note(gap)
      }
      if case .message(type: "TRACE", let message) = read,
        let table = TableMessage(trace: message["trace"])
      {
        handle(table, line, of: process)
      }
      if let programFailure = read.report(to: client, line: line) {
        self.programFailure = programFailure.combined(up: self.programFailure)
      }
    }
  }

  private func addCompleted(_ record: RecordLine, of process: ConnectorProcess) {
    guard case .requested(let index) = batches.match(record.stream), routes[index].fillsUnchanged
    else { return add(record, of: process) }
    guard let data = unchanged.complete(record.data, routes[index], at: index) else {
      let message =
        "An update of \(record.stream) was left out, because it omits unchanged columns and the "
        + "table lacks the previous row. If that row was erased, dismiss this instead of a reset."
      notes.differences.note(CopyDifference(.sourceGap, message, at: services.clock.now))
      return
    }
    var completed = record
    data.withUnsafeReadableBytes {
      completed.data = $0
      add(completed, of: process)
    }
  }

  private func add(_ record: RecordLine, of process: ConnectorProcess) {
    switch batches.add(record) {
    case .requested(let route):
      // The record would precede the snapshot's offsets, and its row would be deleted at the end.
      guard !marks.contains(where: { $0.route == route && !$0.isEnd }) else {
        hasLostMessage = true
        programFailure = ConnectorFailure(
          .system, "The source sent no state between the start of a snapshot and its first record.")
        return process.stop()
      }
      let changedFields = record.changedFields
      for message in changedFields where warnOnce(message) {
        notes.differences.note(CopyDifference(.lasting, message, at: services.clock.now))
      }
      if !changedFields.isEmpty, !record.isRepaired { client.runRepairedRecord() }
      guard record.isRepaired else { return }
      client.runRepairedRecord()
      warnOnce(
        "Repairing records of stream \(record.stream) that are invalid JSON: NaN and Infinity "
          + "become null, and invalid characters are replaced or escaped.")
    case .notRequested:
      client.runIgnoredRecord()
      client.runSentInvalidLine(
        "ignored a record of stream \(record.stream), which was not requested")
      warnOnce("Ignoring records of stream \(record.stream), which is not in `streams`.")
    case .ambiguous(let indices):
      let names = indices.map { batches.matcher.requested[$0].description }
      // No later state may be saved, because it would cover this record.
      hasLostMessage = true
      programFailure = ConnectorFailure(
        .configuration,
        "The source sent a record of stream \(record.stream), which is not in its catalog and "
          + "cannot be assigned to \(names.joined(separator: " or ")). The source must send the "
          + "namespace from its catalog. If it sends none, use one connector per namespace.")
      process.stop()
    }
  }

  // MARK: Tables

  var notes: SourceNotes {
    get { states.notes }
    set { states.notes = newValue }
  }

  var isInterrupted: Bool { hasEnded || wasStopped || hasLostMessage || cause != nil }

  private func handle(
    _ message: TableMessage, _ line: UnsafeRawBufferPointer, of process: ConnectorProcess
  ) {
    guard case .requested(let index) = batches.matcher.match(message.stream) else { return }
    let route = routes[index]
    switch message.content {
    case .snapshotStarted where route.snapshotEnd == .mark: marks.append((index, false))
    case .snapshotComplete where route.snapshotEnd == .mark: marks.append((index, true))
    case .columns(let schema) where route.isOnlyWriter:
      hold(process) { [tables] reply in
        tables.declareColumns(route.stream, schema) { reply($0.failure) }
      }
    case .unchanged(let columns) where route.fillsUnchanged:
      let row = UnchangedColumns.row(in: line, route, at: index)
      guard let row, unchanged.latest(row) == nil else {
        return unchanged.expect(columns, from: row.flatMap(unchanged.latest), route: index)
      }
      hold(process) { [self] in expect(columns, fromStored: row, reply: $0) }
    default: break
    }
  }

  private func expect(
    _ columns: [String], fromStored row: UnchangedColumns.Row,
    reply: @escaping SourceRefreshes.Reply
  ) {
    tables.readRows(routes[row.route].stream, .key(ByteBuffer(bytes: row.key))) { [self] result in
      guard case .success(let page) = result, !isInterrupted else { return reply(result.failure) }
      guard let page else { return expect(columns, fromStored: row, reply: reply) }
      unchanged.expect(columns, from: page.rows.first?.value, route: row.route)
      reply(nil)
    }
  }

  private func applyMarks(coveredBy scope: StateLine.Scope) {
    for mark in exchange(&marks, with: []) {
      if case .stream(let name) = scope {
        guard case .requested(mark.route) = batches.matcher.match(name) else {
          marks.append(mark)
          continue
        }
      }
      notes.mark(routes[mark.route].stream, isEnd: mark.isEnd)
    }
  }

  private func advanceRefreshes(of process: ConnectorProcess) {
    guard SourceRefreshes.haveWork(in: notes) else { return }
    hold(process) { [self] in refreshes.advance(self, endsRun: false, reply: $0) }
  }

  /// Keeps the program's later output until `work` has replied, which it must not do within the call.
  private func hold(
    _ process: ConnectorProcess, during work: (@escaping SourceRefreshes.Reply) -> Void
  ) {
    isHolding = true
    work { [self] failure in
      guard !hasEnded else { return }
      cause = cause ?? failure?.end
      // A later state would belong to records that follow the unfinished work.
      if isInterrupted {
        hasLostMessage = true
        self.process?.stop()
      }
      isHolding = false
      while !isHolding, let line = heldLines.popFirst() {
        line.withUnsafeReadableBytes { read($0, of: process) }
      }
      guard !isHolding else { return }
      heldExit.take()?()
      resumeReadingIfPossible()
    }
  }

  /// Returns whether the warning is new.
  @discardableResult
  private func warnOnce(_ message: String) -> Bool {
    guard warnings.count < Self.warningsMax,
      warnings.insert(message.cut(toBytes: 1 << 10)).inserted
    else { return false }
    client.run(logs: .warn, message)
    return true
  }

  private func resumeReadingIfPossible() {
    guard isReadingPaused, !isHolding, writer.bytes < Self.writingBytesMax / 2 else { return }
    isReadingPaused = false
    lastOutput = services.clock.monotonic
    process?.resumeReading()
  }

  /// Appends the buffered records without their state, which bounds memory for sources that never send one.
  private func appendEarly() {
    if !isAtLeastOnce {
      isAtLeastOnce = true
      client.run(
        logs: .warn,
        "The source sent more than \(Self.uncoveredBytesMax >> 20) MiB of records without a state "
          + "message. They are being appended now, and will be duplicated if the run fails.")
    }
    firstWholeCommit = .max
    notes.isAheadOfState = routes.contains(where: \.fillsUnchanged)
    commit(batches.takeAll())
  }

  /// Commits `frames` with the current state, or fails the run if they exceed a quota. Earlier commits still become
  /// durable, and the next run resumes after them.
  func commit(_ frames: [TargetFrame]) {
    // A later state would skip the rejected records.
    guard !quota.isExceeded else { return }
    do throws(StorageQuotaExceeded) {
      try quota.reserve(frames)
      writer.commit(
        frames, states.array, label: stateCounts.received, needsJournal: notes != journaledNotes)
      client.run(filtered: exchange(&batches.supersededRecords, with: 0))
      if !frames.isEmpty { journaledNotes = notes }
      if batches.bytes == 0 { unchanged.noteCommit(writer.lastCommit) }
    } catch {
      hasLostMessage = true
      programFailure = ConnectorFailure(.transient, "Quota exceeded: \(error).")
      process?.stop()
    }
  }

  func process(_ process: ConnectorProcess, receivedErrorLine line: String) {
    lastOutput = services.clock.monotonic
    client.run(logs: .warn, line)
  }

  func processBecameWritable(_ process: ConnectorProcess) {}

  private var silence: Duration {
    isReadingPaused || process == nil ? .zero : services.clock.monotonic - lastOutput
  }

  package var isStalled: Bool { silence > Self.silenceMax }

  private func watchSilence() {
    let run = Confined(self, to: services.executor)
    silenceTimer = services.executor.schedule(after: .seconds(30)) {
      let run = run.value
      guard !run.hasEnded else { return }
      let limit = run.traits.mayWait ? Self.waitMax : Self.silenceMax
      if run.silence > limit {
        run.programFailure = ConnectorFailure(
          .transient, "The source produced no output for \(DurationText.format(limit)).")
        run.process?.stop()
      } else {
        run.watchSilence()
      }
    }
  }

  // MARK: Exit

  func process(_ process: ConnectorProcess, ended end: ProcessEnd) {
    self.process = nil
    if let cause { return self.end(cause) }
    guard !isHolding else {
      return heldExit = { [unowned self] in self.process(process, ended: end) }
    }
    let exitedCleanly =
      end.cause == .exited(0) && !end.wasStopped && programFailure == nil && !hasLostMessage
    do throws(LostMessage) {
      try output.end(isUnterminated: isLastLineUnterminated) { handle($0, $1, of: process) }
    } catch {
      // Any other exit reports its own error and saves no further state.
      if exitedCleanly { lose(error) }
    }
    // The last message can be a state that follows a mark.
    guard !isHolding else { return self.process(process, ended: end) }
    if let incompleteStream, programFailure == nil, !wasStopped, case .exited = end.cause {
      programFailure = ConnectorFailure(
        .system,
        "The source reported the stream \(incompleteStream) as INCOMPLETE, so it did not send all "
          + "records. Check its logs.")
    }
    // Records after the last state are committed only if the run succeeded.
    if exitedCleanly, programFailure == nil, incompleteStream == nil { commit(batches.takeAll()) }
    let isDone = exitedCleanly && programFailure == nil && incompleteStream == nil
    guard isDone else { return finish(isDone: false, end) }
    if let name = batches.keylessMirror, routes.contains(where: { notes.isRefreshing($0.stream) }) {
      let message = "Records of \(name) lack a field of primary_key, so they cannot be mirrored."
      notes.differences.note(CopyDifference(.lasting, message, at: services.clock.now))
    }
    refreshes.advance(self, endsRun: true) { [self] failure in
      if let failure { return self.end(failure.end) }
      guard !hasEnded else { return }
      let isRefreshed = !routes.contains { notes.isRefreshing($0.stream) }
      finish(isDone: programFailure == nil && (isRefreshed || !wasStopped), end)
    }
  }

  private func finish(isDone: Bool, _ end: ProcessEnd) {
    let finished = RunCheckpoint.Finished(
      began: began, ended: services.clock.now, isRepeating: traits.isRepeating)
    writer.finish(isDone ? finished : nil) { [self] in
      if isDone { return self.end(.done) }
      self.end(
        wasStopped && programFailure == nil
          ? .stopped : .failed(programFailure ?? ConnectorFailure(end)))
    }
  }

  private func end(_ end: RunEnd) {
    guard !hasEnded else { return }
    hasEnded = true
    writer.abandon()
    silenceTimer?.cancel()
    client.run(ended: end)
  }
}
