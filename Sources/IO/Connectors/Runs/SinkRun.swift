// Runs a sink: sends a stream's records to the destination, and checkpoints those that it confirms.
import NIOCore
import RunJournals
import StorageCore
import Wire

/// Confined to its connector's executor.
package final class SinkRun: ConnectorRun, ProcessClient {
  /// What the destination has received at some point of its input.
  private struct Mark {
    var position: StreamPosition
    var hasUnreadRows: Bool
    var newestMilliseconds: Int64?
  }

  /// How long the program has to finish after `stop` before it is terminated.
  private static let finishTime = Duration.seconds(10)
  /// A program with pending work that neither reads nor writes for this long is considered hung.
  private static let silenceMax = Duration.seconds(15 * 60)
  /// How much of the stream is scanned to infer a schema before the program starts.
  private static let inferenceBytesMax = 64 << 20
  /// The number of filter errors in one read that are logged individually.
  private static let loggedFailuresMax = 10

  private let services: RunServices
  private let client: any RunClient
  private let journal: RunJournal
  private let input: SinkInput
  private let deadLetters: SinkDeadLetters?
  /// Whether the program applies deletes and verifies its table, as the included destinations do.
  private let keepsTables: Bool
  private let mode: SinkPlan.Mode
  /// The primary key, if the program would keep outdated rows when it differs from the key of a change stream.
  private var unverifiedKey: [JSONPointer]?
  /// Whether the primary key is the column in which a value that is no object gets its record key.
  private let isKeyedByRecordKey: Bool
  private let text: SinkEncoder
  /// Whether the run overwrites the table, in which case a partial run must never be reported as complete.
  package let isReplacing: Bool
  private let startPlan: (SinkPosition) -> ProcessPlan
  private var position: SinkPosition
  private var pace: SinkPace
  private var commit: UInt64
  private var process: ConnectorProcess?

  private var isReading = false
  private var isCaughtUp = false
  /// Whether the program's input has been closed.
  private var isFinishing = false
  /// Whether a record needs a larger schema. The program then finishes normally and is restarted.
  private var needsLargerSchema = false
  /// The position at which the input was closed. The reader's own position can still advance after that.
  private var finalPosition: Mark?
  private var newestMilliseconds: Int64?
  /// When the destination last confirmed records or had none to confirm.
  private var lastProgress: Duration?
  private var lastMoved = Duration.zero
  private var wasStopped = false
  private var programFailure: ConnectorFailure?
  private var cause: RunEnd?
  private var hasEnded = false
  private var ticker: ScheduledJob?
  private let began: Timestamp
  /// Set once the run has completed successfully.
  private var finished: RunCheckpoint.Finished?

  private var recordsSinceState = 0
  /// Whether the filter or a gap has skipped records that the saved position may not include yet.
  private var hasSkipped = false
  private var hasMatched = false
  private var filterObservations = FieldObservations()
  private var loggedFilterWarnings: Set<String> = []
  private var lastState: UInt64 = 0
  /// The states that the program has not echoed yet, oldest first.
  private var unechoed: [(number: UInt64, position: Mark)] = []
  private var isStoring = false
  private var hasMoreToStore = false
  private var whenStored: (() -> Void)?

  /// - Parameters:
  ///   - ending: Whether the run ends once it has caught up.
  ///   - startPlan: Describes the process to start when the first record is available.
  package init(
    _ opened: OpenedRun, _ input: SinkInput, _ sink: SinkPlan, at position: SinkPosition,
    _ ending: SinkPace.Ending, keepsTables: Bool, deadLetters: SinkDeadLetters?,
    _ services: RunServices, client: any RunClient,
    startPlan: @escaping (SinkPosition) -> ProcessPlan
  ) {
    self.services = services
    self.client = client
    (self.input, self.keepsTables, self.deadLetters) = (input, keepsTables, deadLetters)
    self.position = position
    self.startPlan = startPlan
    journal = opened.journal
    commit = opened.commit
    began = services.clock.now
    (mode, isKeyedByRecordKey) = (sink.mode, sink.primaryKey == [["key"]])
    if mode == .appendDedup, !keepsTables, !sink.hasHistoryKey {
      unverifiedKey = sink.primaryKey.map { JSONPointer(tokens: $0) }
    }
    text = SinkEncoder(sink, sendsKeys: keepsTables && mode == .appendDedup)
    self.position.cursor =
      sink.needsCursor(keepsTables: keepsTables) ? position.cursor ?? 0 : nil
    (isReplacing, newestMilliseconds) = (position.isReplacing, position.confirmedMilliseconds)
    pace = SinkPace(
      ending, runsInBatches: position.runsInBatches, hasEchoed: position.hasEchoed,
      now: services.clock.monotonic)
  }

  private var reader: RoundRobinReader { input.reader }
  private var mark: Mark {
    Mark(
      position: reader.position, hasUnreadRows: input.hasUnreadRows,
      newestMilliseconds: newestMilliseconds)
  }

  package var filterObstacle: String? { input.filterObstacle }

  /// Whether records have waited for a minute without any confirmation, beyond the time that a batch takes.
  package var isStalled: Bool {
    let limit = Duration.seconds(60) + (pace.runsInBatches ? SinkPace.batchTime : .zero)
    return lastProgress.map { services.clock.monotonic - $0 > limit } ?? false
  }

  /// The number of records between the destination's last confirmation and the tail.
  package var lag: Int { max(reader.lag + unconfirmed, position.snapshotAt == nil ? 0 : 1) }
  private var unconfirmed = 0
  /// Whether the destination has confirmed records that a failure would not make it write again.
  package private(set) var hasProgressed = false
  /// Whether the stream is closed and the destination has confirmed all of its records.
  package var isAtClosedEnd: Bool { reader.isExhausted && unconfirmed == 0 }

  /// Starts the program once it has a record to write, or a table to replace or verify.
  /// - Parameter savesPosition: Whether the position is new or was moved back, and must be saved now. Otherwise the
  ///   next run could not tell which records it has missed.
  package func start(savesPosition: Bool, wasRestarted: Bool) {
    guard !savesPosition else {
      store()
      return whenAllStored { [self] in
        if !hasEnded { start(savesPosition: false, wasRestarted: wasRestarted) }
      }
    }
    let mayHaveRows =
      newestMilliseconds ?? 0 > 0 || !position.differences.isEmpty
      || !reader.stream.restores.isEmpty
    let verifies =
      keepsTables && mayHaveRows && (wasRestarted || !reader.isExhausted)
    guard lag == 0, !isReplacing, !verifies else { return inferSchemaAndStart() }
    if pace.ending == .whenCaughtUp { return whenAllStored { self.end(.done) } }
    reader.wait { [self] in if !hasEnded { inferSchemaAndStart() } }
  }

  /// Infers the schema if the program needs one, and then starts the program.
  private func inferSchemaAndStart() {
    lastProgress = services.clock.monotonic
    guard position.columns != nil else { return startProgram() }
    scan(input.copy(), bytesLeft: isReplacing ? .max : Self.inferenceBytesMax)
  }

  private func scan(_ scanner: SinkInput, bytesLeft: Int) {
    guard bytesLeft > 0 else { return startProgram() }
    scanner.next { [self] item in
      guard !hasEnded else { return }
      switch item {
      case .batch(let batch):
        let erasureDeletes = batch.source.chunk.erasureDeletes
        for chunk in batch.output {
          chunk.forEachRecord(from: batch.source.range.lowerBound) { record in
            if !erasureDeletes.contains(record.offset), !isUnsendable(record) {
              _ = position.columns?.add(record)
            }
            return true
          }
        }
        scanner.advance(batch, to: batch.source.range.upperBound)
        scan(scanner, bytesLeft: bytesLeft - batch.source.chunk.byteCount)
      case .retry(let reason):
        client.run(logs: .warn, reason)
        scan(scanner, bytesLeft: bytesLeft)
      case .gap: scan(scanner, bytesLeft: bytesLeft)
      // A schema from only some of the records could end an overwrite early.
      case .ended(.read(let error)): readFailed(error)
      // If the stream has ended, the main input reports that.
      case .caughtUp, .ended: startProgram()
      }
    }
  }

  private func startProgram() {
    pace = SinkPace(
      pace.ending, runsInBatches: pace.runsInBatches, hasEchoed: pace.hasEchoed,
      now: services.clock.monotonic)
    process = ConnectorProcess.start(
      startPlan(position), services.processes, client: self, on: services.eventLoop)
    lastMoved = services.clock.monotonic
    ticker?.cancel()
    tick()
    pump()
  }

  package func stop() {
    guard !hasEnded, !wasStopped else { return }
    wasStopped = true
    reader.cancel()
    guard let process else { return end(.stopped) }
    // Reporting a partial table as complete would replace the full table.
    if pace.ending == .whenCaughtUp { return process.stop() }
    finish()
    let run = Confined(self, to: services.executor)
    services.executor.schedule(after: Self.finishTime) { run.value.process?.stop() }
  }

  // MARK: Writing

  private func pump() {
    guard !isReading, !isFinishing, !hasEnded, let process,
      process.unsentBytes < ConnectorProcess.unsentBytesHigh
    else { return }
    isReading = true
    input.next { [self] item in
      isReading = false
      guard !isFinishing, !hasEnded else { return }
      isCaughtUp = false
      switch item {
      case .batch(let batch): write(batch)
      case .retry(let reason): client.run(logs: .warn, reason)
      case .gap(let shard, let lost):
        client.run(
          logs: .warn,
          "Records \(lost.lowerBound) to \(lost.upperBound.rawValue - 1) of shard \(shard) were "
            + "removed by retention before they were read.")
        (position.missedAt, hasSkipped) = (services.clock.now, true)
      case .caughtUp:
        isCaughtUp = true
        if position.snapshotAt != nil { hasSkipped = true }
        input.wait { [self] in
          isCaughtUp = false
          pump()
        }
        return decide()
      case .ended(.read(let error)): return readFailed(error)
      case .ended(let failure): return fail(failure.end)
      }
      decide()
      afterDeadLetters(pump)
    }
  }

  private func afterDeadLetters(_ then: @escaping () -> Void) {
    guard let deadLetters else { return then() }
    deadLetters.flush { [self] in if let failure = $0 { fail(.failed(failure)) } else { then() } }
  }

  private func write(_ batch: SinkBatch) {
    filterObservations.merge(batch.fields)
    for warning in filterObservations.warnings where loggedFilterWarnings.insert(warning).inserted {
      client.run(logs: .warn, "Check the filter. \(warning)")
    }
    if mode != .append, reader.stream.view == nil, mode != .overwrite || reader.stream.table == nil
    {
      detectChanges(in: batch)
    }
    let (written, firstMisfit) = batch.output.isEmpty ? (0, nil) : send(batch)
    let end = firstMisfit ?? batch.source.range.upperBound
    input.advance(batch, to: end)
    hasMatched = hasMatched || batch.hasMatch
    client.run(filterMatchesNothing: hasMatched ? nil : filterObservations.warnings.first)
    let failures = Array(batch.failures.prefix { $0.offset < end })
    report(failures, of: batch)
    if batch.hasUnsentDelete { noteUnsentDelete() }
    let skipped = end.distance(from: batch.source.range.lowerBound) - written
    client.run(filtered: skipped + batch.removals - failures.count)
    unconfirmed += written + skipped
    hasSkipped = hasSkipped || skipped > 0
    guard firstMisfit != nil else { return }
    needsLargerSchema = !isReplacing
    client.run(
      logs: .info,
      "A record does not fit the current schema. The destination will stop cleanly and restart "
        + "with an extended schema.")
    finish()
  }

  private func detectChanges(in batch: SinkBatch) {
    position.isChangeStream = position.isChangeStream || batch.source.hasChangeRecord
    guard position.isChangeStream, mode == .overwrite else { return }
    noteOnce(
      .versions,
      "The stream holds the changes of a table, and the mode overwrite writes every version and "
        + "every delete as a row.")
  }

  private func verifyKey(of record: RecordView) {
    guard let key = unverifiedKey, record.hasKey(otherThan: key) else { return }
    unverifiedKey = nil
    noteOnce(
      .lasting,
      "The primary key differs from the key of the change stream, so updates and deletes can leave "
        + "outdated rows. Use the stream's key, or an included destination.")
  }

  private func noteUnsentDelete() {
    noteOnce(
      .lasting,
      "Rows that were deleted or stopped matching can remain in the table. Removing "
        + "them needs an included destination, and deletes that have a key.")
  }

  /// Notes only the first occurrence, so that a dismissal lasts.
  private func noteOnce(_ cause: CopyDifference.Cause, _ message: String) {
    guard !position.differences.contains(where: { $0.message == message }) else { return }
    client.run(logs: .warn, message)
    position.differences.note(CopyDifference(cause, message, at: services.clock.now))
  }

  private func report(_ failures: [FilterResult.Failure], of batch: SinkBatch) {
    guard let last = failures.last else { return }
    let shard = batch.source.shard
    for _ in failures { client.runIgnoredRecord() }
    position.droppedAt = services.clock.now
    client.run(filterRaised: last.message)
    deadLetters?.add(failures, of: batch)
    for failure in failures.prefix(Self.loggedFailuresMax) {
      client.run(
        logs: .warn,
        "The record at offset \(failure.offset) of shard \(shard) was skipped, because the filter "
          + "raised an error. `millrace problems` shows the latest error.")
    }
    if let last = failures.dropFirst(Self.loggedFailuresMax).last {
      client.run(
        logs: .warn,
        "The filter raised an error for \(failures.count - Self.loggedFailuresMax) more records of "
          + "shard \(shard), up to offset \(last.offset). They were skipped.")
    }
  }

  /// Saves the position after skipped records, once the destination has confirmed all records before them.
  private func confirmSkipped() {
    guard hasSkipped, process != nil, !isFinishing, recordsSinceState == 0, unechoed.isEmpty else {
      return
    }
    hasSkipped = false
    confirm(mark)
  }

  /// Sends the records up to the first that does not fit the schema.
  private func send(_ batch: SinkBatch) -> (count: Int, firstMisfit: Offset?) {
    let (shard, chunks) = (reader.stream.shards[batch.source.shard].id, batch.output)
    var buffer = ByteBuffer()
    buffer.reserveCapacity(chunks.reduce(0) { $0 + $1.byteCount } * 3 / 2)
    var count = 0
    var firstMisfit: Offset?
    // The clock puts the cursor beyond those of an earlier connector, and of records that were never confirmed.
    position.cursor = position.cursor.map { max($0, services.clock.now.milliseconds * 1000) }
    let erasureDeletes = batch.source.chunk.erasureDeletes
    for chunk in chunks where firstMisfit == nil {
      chunk.forEachRecord(from: batch.source.range.lowerBound) { record in
        let isErasure = erasureDeletes.contains(record.offset)
        if isErasure, mode != .appendDedup || !keepsTables { return true }
        if mode == .appendDedup, !keepsTables, record.isTombstone { noteUnsentDelete() }
        if isUnsendable(record) { return true }
        if position.columns?.add(record) == true {
          firstMisfit = record.offset
          return false
        }
        if position.isChangeStream { verifyKey(of: record) }
        position.cursor? += 1
        text.write(
          record, of: shard, isSnapshot: batch.isSnapshot, isChange: position.isChangeStream,
          isErasure: isErasure, cursor: position.cursor, into: &buffer)
        newestMilliseconds = max(newestMilliseconds ?? 0, record.timestamp.milliseconds)
        count += 1
        return true
      }
    }
    recordsSinceState += count
    lastMoved = services.clock.monotonic
    pace.wrote(count, now: lastMoved)
    client.run(moved: count, bytes: buffer.readableBytes)
    process?.write(buffer)
    return (count, firstMisfit)
  }

  /// Whether the record is a delete that the destination would store as a row without a primary key.
  private func isUnsendable(_ record: RecordView) -> Bool {
    mode == .appendDedup && !keepsTables && !isKeyedByRecordKey && record.isTombstone
  }

  private func decide() {
    guard process != nil, !isFinishing else { return }
    if isCaughtUp, reader.isExhausted {
      client.run(logs: .info, "The stream is closed, and all of its records have been sent.")
      return finish()
    }
    switch pace.decide(isCaughtUp: isCaughtUp, now: services.clock.monotonic) {
    case .proceed: break
    case .state: writeState()
    case .finish: finish()
    }
  }

  private func writeState() {
    lastState += 1
    var buffer = ByteBuffer()
    text.writeState(lastState, count: recordsSinceState, into: &buffer)
    process?.write(buffer)
    unechoed.append((lastState, mark))
    recordsSinceState = 0
    pace.sentState(now: services.clock.monotonic)
  }

  private func finish() {
    guard !isFinishing, let process else { return }
    isFinishing = true
    finalPosition = mark
    reader.cancel()
    if recordsSinceState > 0 { writeState() }
    var buffer = ByteBuffer()
    text.writeComplete(at: services.clock.now, into: &buffer)
    process.write(buffer)
    process.closeInput()
  }

  private func tick() {
    let run = Confined(self, to: services.executor)
    ticker = services.executor.schedule(after: SinkPace.tick) {
      guard !run.value.hasEnded else { return }
      if run.value.lag == 0 { run.value.lastProgress = run.value.services.clock.monotonic }
      run.value.decide()
      run.value.confirmSkipped()
      run.value.endIfHanging()
      run.value.tick()
    }
  }

  private func endIfHanging() {
    guard let process, isFinishing || !unechoed.isEmpty || process.unsentBytes > 0,
      services.clock.monotonic - lastMoved > Self.silenceMax
    else { return }
    programFailure = ConnectorFailure(
      .transient, "The destination produced no output and read no input for 15 minutes.")
    process.stop()
  }

  func processBecameWritable(_ process: ConnectorProcess) {
    lastMoved = services.clock.monotonic
    pump()
  }

  // MARK: Program output

  func process(_ process: ConnectorProcess, receivedLines lines: borrowing LineChunk) {
    lastMoved = services.clock.monotonic
    lines.forEach { line in
      let read = ConnectorLine.read(line)
      if case .state = read { return echoed(SinkEncoder.number(ofState: line)) }
      if case .message(type: "TRACE", let message) = read, keepsTables {
        note(message["trace"], in: line)
      }
      if let programFailure = read.report(to: client, line: line) {
        self.programFailure = programFailure.combined(up: self.programFailure)
      }
    }
  }

  func process(_ process: ConnectorProcess, receivedErrorLine line: String) {
    lastMoved = services.clock.monotonic
    client.run(logs: .warn, line)
  }

  private func note(_ trace: JSONValue?, in line: UnsafeRawBufferPointer) {
    if let rejected = trace?["rejected"] {
      position.droppedAt = services.clock.now
      client.runIgnoredRecord()
      client.run(filterRaised: rejected["message"]?.asString ?? "")
      deadLetters?.add(rejected: rejected, in: line)
    } else if trace?["type"]?.asString == "EMPTY" {
      position.differences.removeAll(where: \.cause.needsReplacement)
      store()
    } else if let gap = CopyDifference(trace?["gap"], cause: .table), position.differences.note(gap)
    {
      store()
    }
  }

  private func echoed(_ number: UInt64?) {
    guard let number, let index = unechoed.firstIndex(where: { $0.number == number }) else {
      return
    }
    let confirmed = unechoed[index].position
    unechoed.removeFirst(index + 1)
    // An echo after the input was closed does not show whether the program writes incrementally.
    if !isFinishing { pace.echoed(isLast: unechoed.isEmpty, now: services.clock.monotonic) }
    confirm(confirmed)
  }

  private func confirm(_ confirmed: Mark) {
    (position.stream, position.confirmedMilliseconds) = (
      confirmed.position, confirmed.newestMilliseconds
    )
    if !confirmed.hasUnreadRows { position.snapshotAt = nil }
    hasProgressed = !position.isReplacing && !confirmed.hasUnreadRows
    lastProgress = services.clock.monotonic
    position.hasEchoed = pace.hasEchoed
    position.runsInBatches = pace.runsInBatches
    unconfirmed = zip(reader.position.offsets, confirmed.position.offsets).reduce(0) {
      $0 + ($1.0 > $1.1 ? $1.0.distance(from: $1.1) : 0)
    }
    store()
  }

  /// Saves the position. Changes during the write are saved by one more write.
  private func store() {
    guard !isStoring else { return hasMoreToStore = true }
    isStoring = true
    hasMoreToStore = false
    afterDeadLetters { [self, document = position.document, finished] in append(document, finished)
    }
  }

  private func append(_ document: ByteBuffer, _ finished: RunCheckpoint.Finished?) {
    commit += 1
    journal.append(journal.checkpoint(commit, finished: finished, position: document)) {
      [self] result in
      isStoring = false
      if case .failure(let error) = result { return fail(CheckpointFailure(error).end) }
      client.run(checkpointed: document)
      if hasMoreToStore { return store() }
      let then = whenStored
      whenStored = nil
      then?()
    }
  }

  // MARK: Exit

  func process(_ process: ConnectorProcess, ended end: ProcessEnd) {
    self.process = nil
    if let cause { return self.end(cause) }
    guard isFinishing, end.cause == .exited(0), !end.wasStopped, programFailure == nil else {
      let programFailure = programFailure ?? ConnectorFailure(end)
      return whenAllStored { self.end(self.wasStopped ? .stopped : .failed(programFailure)) }
    }
    // A successful exit after the end of the input confirms all records, even those without an echo.
    unechoed = []
    if needsLargerSchema, !wasStopped {
      confirm(finalPosition ?? mark)
      return whenAllStored { self.beginAgain() }
    }
    position.isComplete = pace.ending == .whenCaughtUp && !wasStopped
    if position.isComplete {
      position.isReplacing = false
      finished = RunCheckpoint.Finished(began: began, ended: services.clock.now)
    }
    confirm(finalPosition ?? mark)
    whenAllStored { self.end(self.wasStopped ? .stopped : .done) }
  }

  private func beginAgain() {
    guard !hasEnded, !wasStopped else { return end(.stopped) }
    needsLargerSchema = false
    isFinishing = false
    finalPosition = nil
    inferSchemaAndStart()
  }

  private func whenAllStored(_ then: @escaping () -> Void) {
    if isStoring { whenStored = then } else { then() }
  }

  private func readFailed(_ error: LogError) {
    fail(.failed(ConnectorFailure(.transient, "The stream cannot be read: \(error).")))
  }

  private func fail(_ reason: RunEnd) {
    guard cause == nil, !hasEnded else { return }
    cause = reason
    reader.cancel()
    if let process { process.stop() } else { end(reason) }
  }

  private func end(_ end: RunEnd) {
    guard !hasEnded else { return }
    hasEnded = true
    ticker?.cancel()
    reader.cancel()
    client.run(ended: end)
  }
}
