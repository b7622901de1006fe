// One run of a source: its program's records go into streams, each batch with the state that covers it.
import Engine
import NIOCore
import Wire

/// Lives on its connector's executor, from the start of the program to the last durable record.
final class SourceRun: ConnectorRun, ProcessClient {
  /// Waiting to be durable: above this the program is not read.
  private static let writingBytesMax = 16 << 20
  /// Records that no state has covered yet are appended above this, all the same.
  private static let uncoveredBytesMax = 64 << 20
  /// A source that retries an API may log for minutes; one that says nothing at all for this long hangs.
  private static let silenceMax = Duration.seconds(15 * 60)

  private let services: RunServices
  private let client: any RunClient
  private let writer: SourceWriter
  private var quota: SourceQuota
  private var output = SourceOutput()
  private var isLastLineUnended = false
  private var batches: SourceBatches
  private var states: SourceStates
  private let isRepeating: Bool
  private var process: ConnectorProcess?
  private var isReadingPaused = false
  private var fault: ConnectorFault?
  private var hasLostMessage = false
  /// The first stream that the source reported as `INCOMPLETE`. It fails the run if no error message does.
  private var incompleteStream: String?
  /// The warnings that this run has logged, so that each appears once.
  private var warnings: Set<String> = []
  private static let warningsMax = 100
  /// Records cannot be written any more: told once the program is gone.
  private var cause: RunEnd?
  private var wasStopped = false
  private var hasEnded = false
  private let began: Timestamp
  private var lastHeard: Duration
  private var silenceTimer: ScheduledJob?
  /// Set once records had to be appended before their state: after a crash some may come twice.
  private(set) var isAtLeastOnce = false

  /// - Parameters:
  ///   - states: where the source goes on from.
  ///   - isRepeating: each run reads some of its streams from the beginning.
  init(
    _ opened: OpenedRun, _ routes: [SourceRoute], _ matcher: StreamMatcher, _ states: SourceStates,
    isRepeating: Bool, _ services: RunServices, client: any RunClient
  ) {
    self.services = services
    self.client = client
    self.states = states
    self.isRepeating = isRepeating
    writer = SourceWriter(opened, engine: services.engine, on: services.executor)
    batches = SourceBatches(
      routes, matcher, extras: writer.extras, storeFrameBytesMax: services.engine.frameBytesMax)
    quota = SourceQuota(routes.map(\.stream), engine: services.engine, on: services.executor)
    lastHeard = services.clock.monotonic
    began = services.clock.now
  }

  /// Starts `read` with the configuration, the catalog and, if there is one, the state.
  func start(_ plan: ProcessPlan) {
    writer.committed = { [unowned self] records, bytes in
      quota.release(pendingBytes: writer.bytes)
      client.run(moved: records, bytes: bytes)
      client.run(checkpointed: writer.place)
      goOnReading()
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

  func stop() {
    wasStopped = true
    process?.stop()
  }

  // MARK: What the program says

  func process(_ process: ConnectorProcess, saysLines lines: borrowing LineRun) {
    guard cause == nil else { return }
    lastHeard = services.clock.monotonic
    isLastLineUnended = lines.isUnended
    lines.forEach { line in
      // Behind a message that is lost no state may be kept.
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
    fault = ConnectorFault(.system, message.description)
  }

  private func handle(
    _ read: ConnectorLine, _ line: UnsafeRawBufferPointer, of process: ConnectorProcess
  ) {
    switch read {
    case .record(let record): add(record, of: process)
    case .state(let state):
      guard SourceStates.canBeKept(state) else {
        fault = ConnectorFault(
          .configuration,
          "The source's state is nested too deeply to be stored. The limit is "
            + "\(JSONScanner.depthMax) levels, including the enclosing checkpoint.")
        return process.stop()
      }
      states.apply(state)
      commit(batches.drain(state.scope))
    case .message, .other:
      if case .other = read, LooseJSON.isMeant(line, onlyRecord: true) {
        client.runIgnoredRecord()
        warnOnce("Ignoring RECORD messages that are truncated or lack `stream` or `data`.")
      }
      if case .message(type: "TRACE", let message) = read,
        let status = message["trace"]?["stream_status"], status["status"]?.asString == "INCOMPLETE"
      {
        incompleteStream =
          incompleteStream ?? StreamName(status["stream_descriptor"])?.description ?? "(unnamed)"
      }
      if let fault = read.report(to: client, line: line) {
        self.fault = fault.summing(up: self.fault)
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
      fault = ConnectorFault(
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

  private func goOnReading() {
    guard isReadingPaused, writer.bytes < Self.writingBytesMax / 2 else { return }
    isReadingPaused = false
    lastHeard = services.clock.monotonic
    process?.resumeReading()
  }

  /// Memory is bounded, and some sources never say where they are.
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
      fault = ConnectorFault(.transient, "Quota exceeded: \(error).")
      process?.stop()
    }
  }

  func process(_ process: ConnectorProcess, complains line: String) {
    lastHeard = services.clock.monotonic
    client.run(logs: .warn, line)
  }

  func processTakesMore(_ process: ConnectorProcess) {}

  private func watchSilence() {
    let run = Confined(self, to: services.executor)
    silenceTimer = services.executor.schedule(after: .seconds(30)) {
      let run = run.value
      guard !run.hasEnded else { return }
      if !run.isReadingPaused, run.services.clock.monotonic - run.lastHeard > Self.silenceMax {
        run.fault = ConnectorFault(.transient, "The source produced no output for 15 minutes.")
        run.process?.stop()
      } else {
        run.watchSilence()
      }
    }
  }

  // MARK: The end

  func process(_ process: ConnectorProcess, ended end: ProcessEnd) {
    self.process = nil
    if let cause { return self.end(cause) }
    let isWell = end.cause == .exited(0) && !end.wasStopped && fault == nil
    do throws(LostMessage) {
      try output.end(isUnended: isLastLineUnended) { handle($0, $1, of: process) }
    } catch {
      // Any other end says itself what is wrong, and keeps no more states.
      if isWell { lose(error) }
    }
    if let incompleteStream, fault == nil, !wasStopped, case .exited = end.cause {
      fault = ConnectorFault(
        .system,
        "The source reported the stream \(incompleteStream) as INCOMPLETE, so it did not send all "
          + "records. Check its logs.")
    }
    // What no state covers is the rest of a run that ended well, and nothing of any other.
    if isWell, fault == nil, incompleteStream == nil { commit(batches.takeAll()) }
    let isDone = isWell && fault == nil && incompleteStream == nil
    let finished = CheckpointNote.Finished(
      began: began, ended: services.clock.now, isRepeating: isRepeating)
    writer.finish(isDone ? finished : nil) { [self] in
      if isDone { return self.end(.done) }
      self.end(wasStopped && fault == nil ? .stopped : .failed(fault ?? ConnectorFault(end)))
    }
  }

  private func end(_ end: RunEnd) {
    guard !hasEnded else { return }
    hasEnded = true
    silenceTimer?.cancel()
    client.run(ended: end)
  }
}

// MARK: - Batches
//
// Gathers a source's records, by stream, until the state comes that covers them.

/// Where the records of one of a source's streams go.
struct SourceRoute {
  var name: StreamName
  var stream: Stream
  /// The members of a record that are its key together; none: records have no key.
  var key: [JSONPointer]
}

/// A value that lives with a run. Nothing in it is durable.
struct SourceBatches {
  private final class Batch {
    let route: SourceRoute
    /// By the shard's index.
    var builders: [FrameBuilder?]
    /// Takes records without a key; another one after each state.
    var keylessShard = 0
    var records = 0
    var bytes = 0
    /// Of values in the last frame: the next one is as large, mostly.
    var lastFrameBytes = 0

    init(_ route: SourceRoute) {
      self.route = route
      builders = Array(repeating: nil, count: route.stream.shards.count)
    }
  }
  /// A frame holds so much, or a single record that is larger; the batch goes on in another.
  private let frameBytesMax: Int

  private let batches: [Batch]
  /// Records of a stream come one after another, mostly.
  private var last = 0
  /// Matches names to indices of `batches`.
  let matcher: StreamMatcher
  private var closed: [(batch: Int, frame: TargetFrame)] = []
  private let extras: FrameExtras
  /// Waiting for a state, all streams together.
  private(set) var bytes = 0

  init(
    _ routes: [SourceRoute], _ matcher: StreamMatcher, extras: FrameExtras, storeFrameBytesMax: Int
  ) {
    self.extras = extras
    self.matcher = matcher
    batches = routes.map { Batch($0) }
    // The rest of the store's limit is left for the source's state, which is written in the last frame.
    frameBytesMax = min(8 << 20, storeFrameBytesMax / 4)
  }

  /// Adds the record if it matches a requested stream.
  mutating func add(_ record: RecordLine) -> StreamMatcher.Match {
    if batches[last].route.name != record.stream {
      let match = matcher.match(record.stream)
      guard case .requested(let index) = match else { return match }
      last = index
    }
    let index = last
    let route = batches[index].route
    let key = route.key.isEmpty ? nil : RecordKey.text(of: route.key, in: record.data)
    if record.hasLineBreaks {
      JSONScanner.flattened(record.data).withUnsafeReadableBytes { add($0, key, to: index) }
    } else {
      add(record.data, key, to: index)
    }
    return .requested(index)
  }

  private mutating func add(_ value: UnsafeRawBufferPointer, _ key: [UInt8]?, to index: Int) {
    let batch = batches[index]
    let stream = batch.route.stream
    let shard =
      key.map { $0.withUnsafeBytes { stream.shard(forKeyHash: KeyHash.xxh64($0)).index } }
      ?? batches[index].keylessShard
    if let builder = batch.builders[shard],
      builder.byteCount + value.count + (key?.count ?? 0) > frameBytesMax
    {
      close(index, shard)
    }
    if batch.builders[shard] == nil {
      // A thousand shards get a kilobyte each to begin with; and whoever says after each record where it is has
      // thousands of frames on their way.
      let hint = max(1 << 10, min(batch.lastFrameBytes, (256 << 10) / stream.shards.count))
      batch.builders[shard] = FrameBuilder(extras: extras, valuesBytesHint: hint)
    }
    if let key {
      key.withUnsafeBytes { key in
        var attributes = RecordAttributes()
        attributes.key = key
        batch.builders[shard]!.append(value, attributes)
      }
    } else {
      batch.builders[shard]!.appendPlain(value)
    }
    batch.records += 1
    batch.bytes += value.count
    bytes += value.count
  }

  private mutating func close(_ index: Int, _ shard: Int) {
    guard let builder = batches[index].builders[shard] else { return }
    batches[index].builders[shard] = nil
    batches[index].lastFrameBytes = builder.valuesBytes
    closed.append(
      (index, TargetFrame(shard: batches[index].route.stream.shards[shard].id, builder: builder)))
  }

  /// Hands over what a state covers: the records of its stream, or of all.
  mutating func drain(_ scope: StateLine.Scope) -> [TargetFrame] {
    guard case .stream(let name) = scope else { return takeAll() }
    switch matcher.match(name) {
    case .requested(let index): return drain(index...index)
    case .notRequested: return []
    // A state must never be saved before records that it may cover.
    case .ambiguous(let indices): return indices.flatMap { drain($0...$0) }
    }
  }

  mutating func takeAll() -> [TargetFrame] {
    batches.isEmpty ? [] : drain(0...(batches.count - 1))
  }

  private mutating func drain(_ range: ClosedRange<Int>) -> [TargetFrame] {
    for index in range where batches[index].records > 0 {
      for shard in batches[index].builders.indices { close(index, shard) }
      bytes -= batches[index].bytes
      batches[index].bytes = 0
      batches[index].records = 0
      batches[index].keylessShard =
        (batches[index].keylessShard + 1) % batches[index].builders.count
    }
    let taken = closed.filter { range.contains($0.batch) }.map(\.frame)
    closed.removeAll { range.contains($0.batch) }
    return taken
  }
}

/// A record's key from the members that are its primary key.
enum RecordKey {
  /// One member: a string's own text, any other value as it is written. Several: a JSON array of them. nil if one is
  /// missing or null.
  static func text(of key: [JSONPointer], in data: UnsafeRawBufferPointer) -> [UInt8]? {
    var text: [UInt8] = []
    for (index, pointer) in key.enumerated() {
      guard let place = JSONScanner.locate(pointer, in: data) else { return nil }
      let value = UnsafeRawBufferPointer(rebasing: data[place])
      if value.elementsEqual("null".utf8) { return nil }
      if key.count == 1 {
        return value.first == UInt8(ascii: "\"") ? JSONScanner.unescaped(value) : Array(value)
      }
      text.append(index == 0 ? UInt8(ascii: "[") : UInt8(ascii: ","))
      text += value
    }
    text.append(UInt8(ascii: "]"))
    return text
  }
}
