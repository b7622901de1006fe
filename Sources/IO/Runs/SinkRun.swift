// One run of a sink: records of a stream go to its program, and what the program confirms is never sent again.
import Engine
import NIOCore
import Wire

/// Lives on its connector's executor.
final class SinkRun: ConnectorRun, ProcessClient {
  private static let readBytes = 1 << 20
  /// A program that is told to finish has this long before it is ended.
  private static let finishTime = Duration.seconds(10)
  /// A program that has work and neither takes nor says anything for this long hangs.
  private static let silenceMax = Duration.seconds(15 * 60)
  /// So much is looked through for members before a program starts that has to know them.
  private static let lookAheadBytes = 64 << 20

  private let services: RunServices
  private let client: any RunClient
  private let journal: ConnectorJournal
  private let feed: StreamFeed
  private let text: SinkText
  /// Half of a table must not take the whole one's place.
  private let isReplacing: Bool
  private let startPlan: (SinkPlace) -> ProcessPlan
  private var place: SinkPlace
  private var pace: SinkPace
  private var commit: UInt64
  private var process: ConnectorProcess?

  private var isReading = false
  private var isLevel = false
  /// The input is closed: what follows is the program's last word.
  private var isFinishing = false
  /// What follows has members that the program has not heard of: it ends well, and another begins.
  private var isOutgrown = false
  /// Behind the last record that was written when the input was closed: a read under way still moves the feed.
  private var finalPlace: StreamPlace?
  private var lastMoved = Duration.zero
  private var wasStopped = false
  private var fault: ConnectorFault?
  private var cause: RunEnd?
  private var hasEnded = false
  private var ticker: ScheduledJob?
  private let began: Timestamp
  /// Set once the run did all that it was to do.
  private var finished: CheckpointNote.Finished?

  private var recordsSinceState = 0
  private var lastState: UInt64 = 0
  /// States that have not come back, oldest first.
  private var open: [(number: UInt64, place: StreamPlace)] = []
  private var isStoring = false
  private var hasMoreToStore = false
  private var whenStored: (() -> Void)?

  /// - Parameters:
  ///   - ending: whether the run is over once everything is written.
  ///   - startPlan: how the program is started, once there is something for it.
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

  /// Records between what the destination has confirmed and the tail.
  var lag: Int { feed.lag + unconfirmed }
  private var unconfirmed = 0

  /// Waits for a record; a program without work would only take memory.
  /// - Parameter keepsPlace: the place is another than the last run kept, and has to be durable: the stream may have
  ///   grown past the old one by the next.
  func start(keepsPlace: Bool) {
    if keepsPlace { store() }
    guard feed.lag == 0 else { return lookAhead() }
    if pace.ending == .whenLevel { return whenAllStored { self.end(.done) } }
    feed.wait { [self] in if !hasEnded { lookAhead() } }
  }

  /// Learns which members records have, if the program goes by that, and starts it.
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
      // The feed says itself what became of the stream.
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
    // To say that half a table is complete would put it in the whole one's place.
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

  // MARK: What the program says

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
    // A program that speaks at the very end only tells nothing about how it writes.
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

  /// Makes the place durable; what comes while it is written rides with the next.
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

  // MARK: The end

  func process(_ process: ConnectorProcess, ended end: ProcessEnd) {
    self.process = nil
    if let cause { return self.end(cause) }
    guard isFinishing, end.cause == .exited(0), !end.wasStopped, fault == nil else {
      let fault = fault ?? ConnectorFault(end)
      return whenAllStored { self.end(self.wasStopped ? .stopped : .failed(fault)) }
    }
    // It has read everything and is content: all of it is safe, whether it said so or not.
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

// MARK: - Its place
//
// Where a sink goes on from, as its journal keeps it, with what was learned of its program.

struct SinkPlace: Equatable {
  /// nil: from the earliest record on.
  var stream: StreamPlace?
  /// The program writes at the end of its input only.
  var runsInBatches = false
  /// It has given a STATE back.
  var hasEchoed = false
  /// Of the table, where each run replaces it.
  var generation: Int64 = 1
  /// The generation is written whole; the next run begins another.
  var isComplete = false
  /// What records had so far, for a program that has to know; nil: it need not.
  var columns: RecordColumns?
  /// Of the settings that it was written with: after a restart by hand it is written again.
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

  /// nil: it cannot be read, or not all of it.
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

// MARK: - Its pace
//
// When a sink is to tell its program how far it is, and when to let it finish.
//
// Most destinations write as they read, and give a STATE back once what came before it is safe. Some write only when
// their input ends: they are found out by their silence, and from then on run in batches.

/// A value: events in, decisions out. Times are the monotonic clock's.
struct SinkPace {
  enum Ending: Equatable {
    /// While there is a stream, unless the program turns out to write at the end of its input only.
    case never
    /// When everything is there that was there at the beginning: by schedule, or to replace a table.
    case whenLevel
  }

  /// A STATE follows so many records, or the first of them after this time.
  static let recordsPerState = 10_000
  static let stateDelay = Duration.seconds(1)
  /// A program that has never given a STATE back is waited for this long.
  static let maxWait = Duration.seconds(20)
  /// One that has may be slow.
  static let patienceWithEchoes = Duration.seconds(300)
  /// A batch ends when nothing new came for this time, or at one of these bounds.
  static let batchPause = Duration.seconds(1)
  static let batchRecordsMax = 200_000
  static let batchTime = Duration.seconds(60)

  let ending: Ending
  /// It is known from earlier runs to write at the end of its input only.
  private(set) var runsInBatches: Bool
  private(set) var hasEchoed: Bool
  private let began: Duration
  private var records = 0
  private var recordsSinceState = 0
  private var firstSinceState: Duration?
  private var lastRecord: Duration
  /// When the oldest STATE was sent that has not come back.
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

  /// A STATE came back; `isLast`: none is open behind it.
  mutating func echoed(isLast: Bool, now: Duration) {
    hasEchoed = true
    runsInBatches = false
    oldestOpen = isLast ? nil : now
  }

  enum Decision: Equatable {
    case proceed
    /// Send a STATE now.
    case state
    /// Send a STATE if records came since the last, say that it is complete, and close the input.
    case finish
  }

  /// To be asked after each piece written, and at least every `tick`.
  /// - Parameter isLevel: everything that is to go has been written.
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

// MARK: - What its program reads
//
// What a destination reads: records of a stream, and where we are, as messages of the Airbyte protocol.

/// Writes lines for one of a destination's streams.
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

  /// Writes a record. Its `id` is no member of the protocol: a destination that knows it can tell a record that comes
  /// again after a crash; others pass over it. It is never given to another record.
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

  /// Destinations take objects only: another value becomes a member of one, beside its key.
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

  /// Writes a state that says `number` and nothing else; `count` records came since the one before it.
  func writeState(_ number: UInt64, count: Int, into buffer: inout ByteBuffer) {
    buffer.writeString(
      "{\"type\":\"STATE\",\"state\":{\"type\":\"STREAM\",\"stream\":{\"stream_descriptor\":"
        + "\(descriptor),\"stream_state\":{\(Self.stateMark):\"\(number)\"}},"
        + "\"sourceStats\":{\"recordCount\":\(count).0}}}\n")
  }

  /// The number of a state that came back. Destinations wrap it as they like, but what we put into it is still there.
  static func number(ofState line: UnsafeRawBufferPointer) -> UInt64? {
    let text = String(decoding: line, as: UTF8.self)
    guard let mark = text.firstRange(of: stateMark) else { return nil }
    let digits = text[mark.upperBound...].drop { !$0.isNumber }.prefix { $0.isNumber }
    return UInt64(digits)
  }

  /// Says that the stream is complete; newer destinations fail without it.
  func writeComplete(at time: Timestamp, into buffer: inout ByteBuffer) {
    buffer.writeString(
      "{\"type\":\"TRACE\",\"trace\":{\"type\":\"STREAM_STATUS\",\"emitted_at\":"
        + "\(time.milliseconds).0,\"stream_status\":{\"stream_descriptor\":\(descriptor),"
        + "\"status\":\"COMPLETE\"}}}\n")
  }
}
