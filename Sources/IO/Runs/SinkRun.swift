// Runs a sink: sends a stream's records to the destination, and checkpoints those that it confirms.
import Engine
import NIOCore
import Wire

/// Confined to its connector's executor.
final class SinkRun: ConnectorRun, ProcessClient {
  private static let readBytes = 1 << 20
  /// How long the program has to finish after `stop` before it is terminated.
  private static let finishTime = Duration.seconds(10)
  /// A program with pending work that neither reads nor writes for this long is considered hung.
  private static let silenceMax = Duration.seconds(15 * 60)
  /// How much of the stream is scanned to infer a schema before the program starts.
  private static let lookAheadBytes = 64 << 20

  private let services: RunServices
  private let client: any RunClient
  private let journal: ConnectorJournal
  private let feed: StreamFeed
  private let text: SinkText
  /// Whether the run overwrites the table, in which case a partial run must never be reported as complete.
  private let isReplacing: Bool
  private let startPlan: (SinkPlace) -> ProcessPlan
  private var place: SinkPlace
  private var pace: SinkPace
  private var commit: UInt64
  private var process: ConnectorProcess?

  private var isReading = false
  private var isLevel = false
  /// Whether the program's input has been closed.
  private var isFinishing = false
  /// Whether a record needs a larger schema. The program then finishes normally and is restarted.
  private var isOutgrown = false
  /// The position at which the input was closed. The reader's own position can still advance after that.
  private var finalPlace: StreamPlace?
  private var lastMoved = Duration.zero
  private var wasStopped = false
  private var fault: ConnectorFault?
  private var cause: RunEnd?
  private var hasEnded = false
  private var ticker: ScheduledJob?
  private let began: Timestamp
  /// Set once the run has completed successfully.
  private var finished: CheckpointNote.Finished?

  private var recordsSinceState = 0
  private var lastState: UInt64 = 0
  /// The states that the program has not echoed yet, oldest first.
  private var open: [(number: UInt64, place: StreamPlace)] = []
  private var isStoring = false
  private var hasMoreToStore = false
  private var whenStored: (() -> Void)?

  /// - Parameters:
  ///   - ending: Whether the run ends once it has caught up.
  ///   - startPlan: Describes the process to start when the first record is available.
  init(
    _ opened: OpenedRun, _ feed: StreamFeed, _ sink: SinkPlan, at place: SinkPlace,
    _ ending: SinkPace.Ending, _ services: RunServices, client: any RunClient,
    startPlan: @escaping (SinkPlace) -> ProcessPlan
  ) {
    self.services = services
    self.client = client
    self.feed = feed
    self.place = place
    self.startPlan = startPlan
    journal = opened.journal
    commit = opened.commit
    began = services.clock.now
    text = SinkText(sink)
    isReplacing = sink.mode == .overwrite
    pace = SinkPace(
      ending, runsInBatches: place.runsInBatches, hasEchoed: place.hasEchoed,
      now: services.clock.monotonic)
  }

  /// The number of records between the destination's last confirmation and the tail.
  var lag: Int { feed.lag + unconfirmed }
  private var unconfirmed = 0

  /// Starts the program once there is a record, because an idle program would only use memory.
  /// - Parameter keepsPlace: Whether the position was moved back and must be saved now. Otherwise the stream could grow
  ///   past the old position before the next run.
  func start(keepsPlace: Bool) {
    if keepsPlace { store() }
    guard feed.lag == 0 else { return lookAhead() }
    if pace.ending == .whenLevel { return whenAllStored { self.end(.done) } }
    feed.wait { [self] in if !hasEnded { lookAhead() } }
  }

  /// Infers the schema if the program needs one, and then starts the program.
  private func lookAhead() {
    guard place.columns != nil else { return startProgram() }
    look(
      StreamFeed(feed.stream, at: feed.place, engine: services.engine, on: services.executor),
      bytesLeft: isReplacing ? .max : Self.lookAheadBytes)
  }

  private func look(_ scout: StreamFeed, bytesLeft: Int) {
    scout.next(bytesMax: Self.readBytes) { [self] item in
      guard !hasEnded else { return }
      switch item {
      case .records(_, let from, let chunk):
        chunk.forEachRecord(from: from) { record in
          _ = place.columns?.add(record)
          return true
        }
        guard chunk.byteCount < bytesLeft else { return startProgram() }
        look(scout, bytesLeft: bytesLeft - chunk.byteCount)
      case .gap: look(scout, bytesLeft: bytesLeft)
      // If the stream has ended, the main reader reports that.
      case .level, .ended: startProgram()
      }
    }
  }

  private func startProgram() {
    pace = SinkPace(
      pace.ending, runsInBatches: pace.runsInBatches, hasEchoed: pace.hasEchoed,
      now: services.clock.monotonic)
    process = ConnectorProcess.start(
      startPlan(place), services.processes, client: self, on: services.eventLoop)
    lastMoved = services.clock.monotonic
    ticker?.cancel()
    tick()
    pump()
  }

  func stop() {
    guard !hasEnded, !wasStopped else { return }
    wasStopped = true
    feed.cancel()
    guard let process else { return end(.stopped) }
    // Reporting a partial table as complete would replace the full table.
    if pace.ending == .whenLevel { return process.stop() }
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
    feed.next(bytesMax: Self.readBytes) { [self] item in
      isReading = false
      guard !isFinishing, !hasEnded else { return }
      isLevel = false
      switch item {
      case .records(let shard, let from, let chunk): write(chunk, of: shard, from: from)
      case .gap(let shard, let lost):
        client.run(
          logs: .warn,
          "Records \(lost.lowerBound) to \(lost.upperBound) of shard \(shard) were removed by "
            + "retention before they were read.")
      case .level:
        isLevel = true
        feed.wait { [self] in
          isLevel = false
          pump()
        }
        return decide()
      case .ended(let failure): return fail(failure)
      }
      decide()
      pump()
    }
  }

  private func write(_ chunk: FrameChunk, of index: Int, from: Offset) {
    let shard = feed.stream.shards[index].id
    var buffer = ByteBuffer()
    buffer.reserveCapacity(chunk.byteCount + chunk.byteCount / 2)
    var count = 0
    var unheardOf: Offset?
    chunk.forEachRecord(from: from) { record in
      if place.columns?.add(record) == true {
        unheardOf = record.offset
        return false
      }
      text.write(record, of: shard, into: &buffer)
      count += 1
      return true
    }
    recordsSinceState += count
    unconfirmed += count
    lastMoved = services.clock.monotonic
    pace.wrote(count, now: lastMoved)
    client.run(moved: count, bytes: buffer.readableBytes)
    process?.write(buffer)
    guard let unheardOf else { return }
    feed.goBack(index, to: unheardOf)
    isOutgrown = !isReplacing
    client.run(
      logs: .info,
      "A record does not fit the current schema. The destination will stop cleanly and restart "
        + "with an extended schema.")
    finish()
  }

  private func decide() {
    guard process != nil, !isFinishing else { return }
    switch pace.decide(isLevel: isLevel, now: services.clock.monotonic) {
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
    open.append((lastState, feed.place))
    recordsSinceState = 0
    pace.sentState(now: services.clock.monotonic)
  }

  private func finish() {
    guard !isFinishing, let process else { return }
    isFinishing = true
    finalPlace = feed.place
    feed.cancel()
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
      run.value.decide()
      run.value.endIfHanging()
      run.value.tick()
    }
  }

  private func endIfHanging() {
    guard let process, isFinishing || !open.isEmpty || process.unsentBytes > 0,
      services.clock.monotonic - lastMoved > Self.silenceMax
    else { return }
    fault = ConnectorFault(
      .transient, "The destination produced no output and read no input for 15 minutes.")
    process.stop()
  }

  func processTakesMore(_ process: ConnectorProcess) {
    lastMoved = services.clock.monotonic
    pump()
  }

  // MARK: Program output

  func process(_ process: ConnectorProcess, saysLines lines: borrowing LineRun) {
    lastMoved = services.clock.monotonic
    lines.forEach { line in
      let read = ConnectorLine.read(line)
      if case .state = read { return echoed(SinkText.number(ofState: line)) }
      if let fault = read.report(to: client, line: line) {
        self.fault = fault.summing(up: self.fault)
      }
    }
  }

  func process(_ process: ConnectorProcess, complains line: String) {
    lastMoved = services.clock.monotonic
    client.run(logs: .warn, line)
  }

  private func echoed(_ number: UInt64?) {
    guard let number, let index = open.firstIndex(where: { $0.number == number }) else { return }
    let confirmed = open[index].place
    open.removeFirst(index + 1)
    // An echo after the input was closed does not show whether the program writes incrementally.
    if !isFinishing { pace.echoed(isLast: open.isEmpty, now: services.clock.monotonic) }
    confirm(confirmed)
  }

  private func confirm(_ confirmed: StreamPlace) {
    place.stream = confirmed
    place.hasEchoed = pace.hasEchoed
    place.runsInBatches = pace.runsInBatches
    unconfirmed = zip(feed.place.offsets, confirmed.offsets).reduce(0) {
      $0 + ($1.0 > $1.1 ? $1.0.distance(from: $1.1) : 0)
    }
    store()
  }

  /// Saves the position. Changes during the write are saved by one more write.
  private func store() {
    guard !isStoring else { return hasMoreToStore = true }
    isStoring = true
    hasMoreToStore = false
    commit += 1
    let document = place.document
    journal.append(journal.note(commit, finished: finished, place: document)) { [self] result in
      isStoring = false
      if case .failure(let error) = result { return fail(CheckpointFailure(error)) }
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
    guard isFinishing, end.cause == .exited(0), !end.wasStopped, fault == nil else {
      let fault = fault ?? ConnectorFault(end)
      return whenAllStored { self.end(self.wasStopped ? .stopped : .failed(fault)) }
    }
    // A successful exit after the end of the input confirms all records, even those without an echo.
    open = []
    if isOutgrown, !wasStopped {
      confirm(finalPlace ?? feed.place)
      return whenAllStored { self.beginAgain() }
    }
    place.isComplete = pace.ending == .whenLevel && !wasStopped
    if place.isComplete {
      finished = CheckpointNote.Finished(began: began, ended: services.clock.now)
    }
    confirm(finalPlace ?? feed.place)
    whenAllStored { self.end(self.wasStopped ? .stopped : .done) }
  }

  private func beginAgain() {
    guard !hasEnded, !wasStopped else { return end(.stopped) }
    isOutgrown = false
    isFinishing = false
    finalPlace = nil
    lookAhead()
  }

  private func whenAllStored(_ then: @escaping () -> Void) {
    if isStoring { whenStored = then } else { then() }
  }

  private func fail(_ failure: CheckpointFailure) {
    guard cause == nil, !hasEnded else { return }
    cause = failure.end
    feed.cancel()
    if let process { process.stop() } else { end(failure.end) }
  }

  private func end(_ end: RunEnd) {
    guard !hasEnded else { return }
    hasEnded = true
    ticker?.cancel()
    feed.cancel()
    client.run(ended: end)
  }
}

// MARK: - Sink checkpoint
//
// Encodes a sink's position and what is known about its program's behaviour.

struct SinkPlace: Equatable {
  /// Nil means the earliest record.
  var stream: StreamPlace?
  /// Whether the program writes only when its input ends.
  var runsInBatches = false
  /// Whether the program has ever echoed a STATE message.
  var hasEchoed = false
  /// The generation of the table, which increases with each overwrite.
  var generation: Int64 = 1
  /// Whether this generation was written completely, so that the next run starts a new one.
  var isComplete = false
  /// The inferred schema, or nil if the program needs none.
  var columns: RecordColumns?
  /// The settings' `restarts` at the time of writing. A manual restart makes the sink write the table again.
  var restarts: Int64 = 0
}

extension SinkPlace {
  var document: ByteBuffer {
    var buffer = ByteBuffer()
    var members: JSONObject = [
      "incarnation": stream.map { .string(String($0.incarnation)) } ?? .null,
      "offsets": .array((stream?.offsets ?? []).map { .string($0.description) }),
      "runs_in_batches": .bool(runsInBatches), "has_echoed": .bool(hasEchoed),
      "generation": .integer(generation), "is_complete": .bool(isComplete),
      "restarts": .integer(restarts),
    ]
    if let columns { members["columns"] = .object(columns.document) }
    JSONValue.object(members).write(into: &buffer)
    return buffer
  }

  /// Returns nil if any required part of the document is unreadable.
  init?(_ document: ByteBuffer) {
    guard let value = try? JSONValue.parse(document), let texts = value["offsets"]?.asTexts,
      let runsInBatches = value["runs_in_batches"]?.asBool,
      let hasEchoed = value["has_echoed"]?.asBool, let generation = value["generation"]?.asInteger,
      let isComplete = value["is_complete"]?.asBool, let restarts = value["restarts"]?.asInteger
    else { return nil }
    if let text = value["incarnation"]?.asString {
      let offsets = texts.compactMap { UInt64($0).map { Offset($0) } }
      guard let incarnation = UInt64(text), offsets.count == texts.count else { return nil }
      stream = StreamPlace(incarnation: incarnation, offsets: offsets)
    }
    columns = value["columns"].flatMap { RecordColumns($0) }
    self.runsInBatches = runsInBatches
    self.hasEchoed = hasEchoed
    self.generation = generation
    self.isComplete = isComplete
    self.restarts = restarts
  }
}

// MARK: - Pacing
//
// Decides when a sink sends a STATE message and when it closes the program's input.
//
// Most destinations write as they read, and echo a STATE once the records before it are durable. Some write only when
// their input ends. These are detected by their missing echoes, and are run in batches from then on.

/// A state machine without I/O. All times are from the monotonic clock.
struct SinkPace {
  enum Ending: Equatable {
    /// The run continues indefinitely, unless the program turns out to need batches.
    case never
    /// The run ends once it has caught up, as for a scheduled run or an overwrite.
    case whenLevel
  }

  /// A STATE is sent after this many records, or `stateDelay` after the first of them.
  static let recordsPerState = 10_000
  static let stateDelay = Duration.seconds(1)
  /// How long to wait for an echo from a program that has never sent one.
  static let maxWait = Duration.seconds(20)
  /// How long to wait for an echo from a program that has sent one before, and may only be slow.
  static let patienceWithEchoes = Duration.seconds(300)
  /// A batch ends after this long without new records, or at one of the two limits below.
  static let batchPause = Duration.seconds(1)
  static let batchRecordsMax = 200_000
  static let batchTime = Duration.seconds(60)

  let ending: Ending
  /// Whether the program is known to write only when its input ends.
  private(set) var runsInBatches: Bool
  private(set) var hasEchoed: Bool
  private let began: Duration
  private var records = 0
  private var recordsSinceState = 0
  private var firstSinceState: Duration?
  private var lastRecord: Duration
  /// When the oldest unechoed STATE was sent.
  private var oldestOpen: Duration?
  private var isFinishing = false

  init(_ ending: Ending, runsInBatches: Bool, hasEchoed: Bool, now: Duration) {
    self.ending = ending
    self.runsInBatches = runsInBatches
    self.hasEchoed = hasEchoed
    began = now
    lastRecord = now
  }

  mutating func wrote(_ count: Int, now: Duration) {
    records += count
    recordsSinceState += count
    firstSinceState = firstSinceState ?? now
    lastRecord = now
  }

  /// Records an echoed STATE. `isLast` is true if no other STATE is outstanding.
  mutating func echoed(isLast: Bool, now: Duration) {
    hasEchoed = true
    runsInBatches = false
    oldestOpen = isLast ? nil : now
  }

  enum Decision: Equatable {
    case proceed
    /// Send a STATE now.
    case state
    /// Send a final STATE if there are new records, mark the stream as complete, and close the input.
    case finish
  }

  /// Call after each write, and at least once per `tick`.
  /// - Parameter isLevel: Whether all available records have been written.
  mutating func decide(isLevel: Bool, now: Duration) -> Decision {
    if isFinishing { return .proceed }
    if shouldFinish(isLevel: isLevel, now: now) {
      isFinishing = true
      return .finish
    }
    guard let first = firstSinceState,
      recordsSinceState >= Self.recordsPerState || now - first >= Self.stateDelay
    else { return .proceed }
    return .state
  }

  mutating func sentState(now: Duration) {
    recordsSinceState = 0
    firstSinceState = nil
    oldestOpen = oldestOpen ?? now
  }

  private mutating func shouldFinish(isLevel: Bool, now: Duration) -> Bool {
    if ending == .whenLevel { return isLevel }
    guard records > 0 else { return false }
    if runsInBatches {
      return (isLevel && now - lastRecord >= Self.batchPause) || records >= Self.batchRecordsMax
        || now - began >= Self.batchTime
    }
    guard let oldestOpen,
      now - oldestOpen >= (hasEchoed ? Self.patienceWithEchoes : Self.maxWait)
    else { return false }
    runsInBatches = true
    return true
  }

  static let tick = Duration.milliseconds(250)
}

// MARK: - Destination input
//
// Encodes records and states as Airbyte messages for a destination.

/// Encodes the messages of one destination stream.
struct SinkText {
  /// `{"type":"RECORD","record":{"stream":"orders","emitted_at":`
  private let recordHead: ByteBuffer
  private let descriptor: String

  init(_ plan: SinkPlan) {
    var head = ByteBuffer()
    head.writeStaticString("{\"type\":\"RECORD\",\"record\":{\"stream\":")
    JSONText.writeEscapedString(plan.name, into: &head)
    if let namespace = plan.namespace {
      head.writeStaticString(",\"namespace\":")
      JSONText.writeEscapedString(namespace, into: &head)
    }
    head.writeStaticString(",\"emitted_at\":")
    recordHead = head
    var members: JSONObject = ["name": .string(plan.name)]
    if let namespace = plan.namespace { members["namespace"] = .string(namespace) }
    descriptor = JSONValue.object(members).text()
  }

  /// Writes a record. The unique `id` is an extension of the protocol, with which a destination can deduplicate records
  /// after a crash. Other destinations ignore it.
  func write(_ record: RecordView, of shard: ShardID, into buffer: inout ByteBuffer) {
    buffer.writeImmutableBuffer(recordHead)
    JSONText.writeDecimal(UInt64(clamping: record.timestamp.milliseconds), into: &buffer)
    buffer.writeStaticString(",\"id\":\"")
    JSONText.writeDecimal(shard.rawValue, into: &buffer)
    buffer.writeStaticString("-")
    JSONText.writeDecimal(record.offset.rawValue, into: &buffer)
    buffer.writeStaticString("\",\"data\":")
    if record.contentType == nil, record.value.first == UInt8(ascii: "{") {
      buffer.writeBytes(record.value)
    } else {
      writeWrapped(record, into: &buffer)
    }
    buffer.writeStaticString("}}\n")
  }

  /// Wraps the value and its key in an object, because destinations accept only objects.
  private func writeWrapped(_ record: RecordView, into buffer: inout ByteBuffer) {
    buffer.writeStaticString("{")
    if let key = record.key {
      buffer.writeStaticString("\"key\":")
      JSONText.writeEscapedString(key, into: &buffer)
      buffer.writeStaticString(",")
    }
    if let contentType = record.contentType {
      buffer.writeStaticString("\"content_type\":")
      JSONText.writeEscapedString(contentType, into: &buffer)
      buffer.writeStaticString(",\"value_base64\":\"")
      Base64.encode(record.value, .standard, into: &buffer)
      buffer.writeStaticString("\"}")
    } else {
      buffer.writeStaticString("\"value\":")
      buffer.writeBytes(record.value)
      buffer.writeStaticString("}")
    }
  }

  private static let stateMark = "\"millrace_state\""

  /// Writes a state that contains only `number`. `count` is the number of records since the previous state.
  func writeState(_ number: UInt64, count: Int, into buffer: inout ByteBuffer) {
    buffer.writeString(
      "{\"type\":\"STATE\",\"state\":{\"type\":\"STREAM\",\"stream\":{\"stream_descriptor\":"
        + "\(descriptor),\"stream_state\":{\(Self.stateMark):\"\(number)\"}},"
        + "\"sourceStats\":{\"recordCount\":\(count).0}}}\n")
  }

  /// Extracts the number from an echoed state by searching for it, because destinations wrap states differently.
  static func number(ofState line: UnsafeRawBufferPointer) -> UInt64? {
    let text = String(decoding: line, as: UTF8.self)
    guard let mark = text.firstRange(of: stateMark) else { return nil }
    let digits = text[mark.upperBound...].drop { !$0.isNumber }.prefix { $0.isNumber }
    return UInt64(digits)
  }

  /// Marks the stream as complete. Newer destinations fail without this message.
  func writeComplete(at time: Timestamp, into buffer: inout ByteBuffer) {
    buffer.writeString(
      "{\"type\":\"TRACE\",\"trace\":{\"type\":\"STREAM_STATUS\",\"emitted_at\":"
        + "\(time.milliseconds).0,\"stream_status\":{\"stream_descriptor\":\(descriptor),"
        + "\"status\":\"COMPLETE\"}}}\n")
  }
}
