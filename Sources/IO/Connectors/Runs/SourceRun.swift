// Runs a source: appends its records to streams, each batch together with the state that covers it.
import EngineCore
import RunJournals
import StorageCore
import Wire

/// Confined to its connector's executor. The run lasts until its last record is durable.
package final class SourceRun: ConnectorRun, ProcessClient {
  /// Reading pauses while more than this many bytes are waiting to become durable.
  private static let writingBytesMax = 16 << 20
  /// Above this size, records are appended even though no state covers them yet.
  private static let uncoveredBytesMax = 64 << 20
  /// A source that is silent for this long is considered hung. One that retries an API normally writes log lines.
  private static let silenceMax = Duration.seconds(15 * 60)

  private let services: RunServices
  private let client: any RunClient
  private let writer: SourceWriter
  private var quota: SourceQuota
  private var output = SourceOutput()
  private var isLastLineUnterminated = false
  private var batches: SourceBatches
  private var states: SourceStates
  private let isRepeating: Bool
  private let mirrored: [SourceRoute]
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
  ///   - isRepeating: Whether every run reads some streams from the beginning.
  package init(
    _ opened: OpenedRun, _ routes: [SourceRoute], _ matcher: StreamMatcher, _ states: SourceStates,
    isRepeating: Bool, creator: String?, _ services: RunServices, client: any RunClient
  ) {
    self.services = services
    self.client = client
    self.states = states
    self.isRepeating = isRepeating
    mirrored = routes.filter { states.notes.isRefreshing($0.stream) }
    writer = SourceWriter(opened, engine: services.engine, on: services.executor)
    batches = SourceBatches(
      routes, matcher, extras: writer.extras, storeFrameBytesMax: services.engine.frameBytesMax)
    quota = SourceQuota(
      routes.map(\.stream), creator: creator, engine: services.engine, on: services.executor)
    lastOutput = services.clock.monotonic
    began = services.clock.now
  }

  /// Starts the program's `read` command.
  package func start(_ plan: ProcessPlan) {
    writer.committed = { [unowned self] records, bytes in
      quota.release(pendingBytes: writer.bytes)
      client.run(moved: records, bytes: bytes)
      client.run(checkpointed: writer.position)
      resumeReadingIfPossible()
    }
    writer.failed = { [unowned self] failure in
      let failure = failure.end(in: services.engine)
      cause = failure
      if process == nil { end(failure) } else { process?.stop() }
    }
    watchSilence()
    process = ConnectorProcess.start(
      plan, services.processes, client: self, on: services.eventLoop)
  }

  package func stop() {
    wasStopped = true
    process?.stop()
  }

  // MARK: Program output

  func process(_ process: ConnectorProcess, receivedLines lines: borrowing LineChunk) {
    guard cause == nil else { return }
    lastOutput = services.clock.monotonic
    isLastLineUnterminated = lines.isUnterminated
    lines.forEach { line in
      // No state may be saved after a lost message.
      if hasLostMessage { return }
      do throws(LostMessage) {
        try output.read(line) { handle($0, $1, of: process) }
      } catch {
        lose(error)
        process.stop()
      }
    }
    if batches.bytes > Self.uncoveredBytesMax { appendEarly() }
    if writer.bytes > Self.writingBytesMax, !isReadingPaused {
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
    case .record(let record): add(record, of: process)
    case .state(let state):
      guard SourceStates.canBeKept(state) else {
        programFailure = ConnectorFailure(
          .configuration,
          "The source's state is nested too deeply to be stored. The limit is "
            + "\(JSONScanner.depthMax) levels, including the enclosing checkpoint.")
        return process.stop()
      }
      states.apply(state)
      commit(batches.drain(state.scope))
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
      if let programFailure = read.report(to: client, line: line) {
        self.programFailure = programFailure.combined(up: self.programFailure)
      }
    }
  }

  private func add(_ record: RecordLine, of process: ConnectorProcess) {
    switch batches.add(record) {
    case .requested:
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

  private func warnOnce(_ message: String) {
    guard warnings.count < Self.warningsMax,
      warnings.insert(message.cut(toBytes: 1 << 10)).inserted
    else { return }
    client.run(logs: .warn, message)
  }

  private func resumeReadingIfPossible() {
    guard isReadingPaused, writer.bytes < Self.writingBytesMax / 2 else { return }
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
    commit(batches.takeAll())
  }

  /// Commits `frames` with the current state, or fails the run if they exceed a quota. Earlier commits still become
  /// durable, and the next run resumes after them.
  private func commit(_ frames: [TargetFrame]) {
    // A later state would skip the rejected records.
    guard !quota.isExceeded else { return }
    do throws(StorageQuotaExceeded) {
      try quota.reserve(frames)
      writer.commit(frames, states.array)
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

  private func watchSilence() {
    let run = Confined(self, to: services.executor)
    silenceTimer = services.executor.schedule(after: .seconds(30)) {
      let run = run.value
      guard !run.hasEnded else { return }
      if !run.isReadingPaused, run.services.clock.monotonic - run.lastOutput > Self.silenceMax {
        run.programFailure = ConnectorFailure(
          .transient, "The source produced no output for 15 minutes.")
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
    let exitedCleanly = end.cause == .exited(0) && !end.wasStopped && programFailure == nil
    do throws(LostMessage) {
      try output.end(isUnterminated: isLastLineUnterminated) { handle($0, $1, of: process) }
    } catch {
      // Any other exit reports its own error and saves no further state.
      if exitedCleanly { lose(error) }
    }
    if let incompleteStream, programFailure == nil, !wasStopped, case .exited = end.cause {
      programFailure = ConnectorFailure(
        .system,
        "The source reported the stream \(incompleteStream) as INCOMPLETE, so it did not send all "
          + "records. Check its logs.")
    }
    // Records after the last state are committed only if the run succeeded.
    if exitedCleanly, programFailure == nil, incompleteStream == nil { commit(batches.takeAll()) }
    let isDone = exitedCleanly && programFailure == nil && incompleteStream == nil
    guard isDone, !mirrored.isEmpty else { return finish(isDone: isDone, end) }
    sweep(MirrorSweep(mirrored, states.notes, extras: writer.extras, services), end)
  }

  /// Deletes the keys that have vanished from the mirrored streams, and then completes the run.
  private func sweep(_ sweep: MirrorSweep, _ end: ProcessEnd) {
    guard programFailure == nil, !wasStopped else { return finish(isDone: false, end) }
    writer.finish(nil) { [self] in
      sweep.next { [self] result in
        guard !hasEnded else { return }
        switch result {
        case .failure(let failure): self.end(failure.end)
        case .success(let frames?):
          for frame in frames { commit([frame]) }
          self.sweep(sweep, end)
        case .success(nil):
          noteDifferences(after: sweep)
          states.notes.finishRefreshes()
          commit([])
          finish(isDone: true, end)
        }
      }
    }
  }

  private func noteDifferences(after sweep: MirrorSweep) {
    if sweep.hasMissedKeys {
      let message =
        "Earlier records of a mirrored stream were trimmed, so copies can still have rows "
        + "that have vanished from the source."
      states.notes.differences.note(CopyDifference(.trimmedKeys, message, at: services.clock.now))
    }
    if sweep.hasRespelledKeys {
      let message = "The spelling of keys has changed, so copies need another refresh."
      states.notes.differences.note(CopyDifference(.sourceGap, message, at: services.clock.now))
    }
    if let name = batches.keylessMirror {
      let message = "Records of \(name) lack a field of primary_key, so they cannot be mirrored."
      states.notes.differences.note(CopyDifference(.lasting, message, at: services.clock.now))
    }
  }

  private func finish(isDone: Bool, _ end: ProcessEnd) {
    let finished = RunCheckpoint.Finished(
      began: began, ended: services.clock.now, isRepeating: isRepeating)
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
    silenceTimer?.cancel()
    client.run(ended: end)
  }
}
