// Serves one live read: catches up from the log, joins the stream's tail, and falls back to the log when slow.
import GatewayCore
import NIOCore
import Wire

/// The parameters of a live read, other than its start.
struct TailRequest {
  let stream: Stream
  /// The index of the single shard, or nil for all shards.
  let shardIndex: Int?
  let format: LiveFormat
  /// If nil, the reader gets every record of its tail without end, and can share encoded buffers with other readers.
  let filter: RecordFilter?
  /// The suffix that binds each cursor to the reader's ticket.
  var mark: String?
  /// The SQL filter, which applies in addition to `filter`. Readers with the same one share a tail.
  var liveFilter: LiveFilter?
  /// If set, records that were trimmed or erased before they were read close the reader, and this takes over the
  /// response.
  var onGap: (() -> Void)?
  /// The generation of the erasures that are no gap, because the client's rows are newer.
  var knownErasures: UInt64 = 0
}

/// A reader moves through these phases:
/// 1. *Catching up*: it reads the log as fast as its client accepts data.
/// 2. *Individual*: near the end of the log, it joins the `StreamTail`. It reads the log up to the point where it
///    joined and buffers newer records meanwhile, so there is no gap.
/// 3. *Sharing*: without a key, limit or end, it then drops its own offsets and costs one write per round.
///
/// A reader whose client is too slow returns to catching up, starting exactly after the last record sent.
///
/// Invariant: `state` exists exactly in the first two phases.
final class TailReader: SlotListMember, HistoryConsumer, ResponseProducer {
  var listSlot = 0
  let exchange: any Exchange
  private let hub: TailHub
  private let request: TailRequest
  private var phase: Phase
  /// The offsets, filter and buffers, which a shared reader does not need.
  private var state: ReadState? { didSet { oldValue?.history.end() } }
  private var lastWriteTick: Int
  /// The end of the text that was sent. While the reader is sharing, its channel has the current value.
  var boundary = TextBoundary()

  private enum Phase {
    case catchingUp
    case individual(StreamTail)
    case sharing(TailChannel)
    case closed
  }

  private final class ReadState {
    let history: HistoryReader
    var filter: RecordFilter?
    /// The bytes read since the stops were last set.
    var scannedBytes = 0
    /// Whether the reader has yet to reach the offsets at which it joined the tail. Newer records go into `buffered`.
    var isJoining = false
    var buffered: [TailChunk] = []
    var bufferedBytes = 0
    /// The stream's value when the reader joined the tail.
    var erasureGeneration: UInt64 = 0
    /// Whether the offsets have advanced since the client last received a cursor.
    var hasUnreportedProgress = false
    /// The offsets up to which a reader with `onGap` has missed no erased record. The scan can skip ahead of them.
    var checkedOffsets: [Offset]

    init(_ history: HistoryReader, _ filter: RecordFilter?) {
      checkedOffsets = history.scan.offsets
      self.history = history
      self.filter = filter
    }

    func stopFinishedShards() { history.scan.stopFinishedShards(until: filter?.until) }
  }

  /// The response must already have started. `offsets` are those of the first records to send.
  init(_ request: TailRequest, from offsets: [Offset], _ exchange: any Exchange, on hub: TailHub) {
    precondition(offsets.count <= 64, "handlers refuse more shards")
    self.request = request
    self.exchange = exchange
    self.hub = hub
    phase = .catchingUp
    lastWriteTick = hub.heartbeat.tick
    beginScan(from: offsets, to: offsets, request.filter)
  }

  private func beginScan(from offsets: [Offset], to stops: [Offset], _ filter: RecordFilter?) {
    let scan = HistoryScan(from: offsets, to: stops)
    let history = HistoryReader(
      shards, scan, key: filter?.indexKey, sql: request.liveFilter?.sql,
      meter: request.liveFilter?.meter, on: hub)
    history.consumer = self
    state = ReadState(history, filter)
  }

  private var kind: LiveReaderKind { request.format == .lines ? .ndjson : .sse }

  func start() {
    hub.metrics.countLive(kind, 1)
    request.stream.beginUse()
    hub.beginCatchUp(self)
    listen()
    guard let state else { return }
    state.history.scan.setStops(shards.map(\.tail))
    state.stopFinishedShards()
    if endIfSatisfied(state) { return }
    pump()
  }

  private var shards: [Shard] {
    request.shardIndex.map { [request.stream.shards[$0]] } ?? request.stream.shards
  }

  private var scope: ReadScope {
    ReadScope(
      incarnation: request.stream.incarnation, shardIndex: request.shardIndex, mark: request.mark,
      restores: request.stream.cursorHistory)
  }

  private var isStreamClosed: Bool { shards.allSatisfy { $0.finalTail != nil } }

  var settings: TailSettings { hub.settings }

  /// Whether the client keeps up with the response. A filtered reader gets heartbeats while it is throttled, because it
  /// may have had nothing else to send, and a client that times out without a checkpoint would repeat the same scan.
  var acceptsHeartbeat: Bool {
    (request.liveFilter?.meter?.bufferedBytes ?? exchange.unsentBytes)
      <= settings.unsentBytesMax
  }

  // MARK: Reading from the log

  func pump() {
    checkInvariants()
    if let state, endIfErased(state) { return }
    state?.history.pump()
  }

  private func checkInvariants() {
    guard Invariants.isEnabled else { return }
    switch phase {
    case .catchingUp, .individual: precondition(state != nil, "the reader has lost its offsets")
    case .sharing, .closed: precondition(state == nil, "the reader has kept stale offsets")
    }
  }

  var isReady: Bool { !isSlow }
  var readBytesMax: Int { min(hub.historyBytesMax, 256 << 10) }
  var earlyEnd: EarlyEndPolicy { .stopAtTail }

  func skipped(scannedBytes: Int, hasMoved: Bool) {
    guard let state, !endIfErased(state) else { return }
    if hasMoved {
      state.checkedOffsets = state.history.scan.offsets
      state.hasUnreportedProgress = true
      state.stopFinishedShards()
    }
    _ = endIfSatisfied(state)
  }

  func consume(_ chunk: FrameChunk, _ slot: Int) {
    guard let state else { return }
    let selection = state.history.selection
    state.scannedBytes += selection?.scannedBytes ?? chunk.byteCount
    write(
      [TailChunk(slot: slot, chunk: chunk, selection: selection)], state,
      recordsMax: LiveWriter.chunkRecordsMax)
    state.history.scan.advanceShard(of: slot)
  }

  func readFailed(_ error: LogError, _ slot: Int) {
    guard error == .gone else { return fail(Problem(error)) }
    end(shards[slot].isRemoved ? .deleted : .stopping)
  }

  func trimmed(_ slot: Int, _ earliest: Offset) {
    guard let state else { return }
    let from = state.history.scan.offsets[slot]
    precondition(earliest > from, "offset \(from) was trimmed, but the earliest is \(earliest)")
    if let onGap = request.onGap {
      close()
      return onGap()
    }
    guard case .events = request.format else {
      // The other formats cannot express a gap, so fail the response to make the client notice.
      return fail(
        ReadProblem.trimmed(
          shards, scope, slot: slot, offsets: state.history.scan.offsets, earliest: earliest))
    }
    state.history.scan.move(slot, to: earliest)
    state.stopFinishedShards()
    let cursor = scope.cursor(at: state.history.scan.offsets)
    let shard = shards[slot].index
    send(
      BodyChunk { buffer in
        LiveEventEncoder.writeGap(shard: shard, from: from, to: earliest, at: cursor, into: &buffer)
      }, state)
    _ = endIfSatisfied(state)
  }

  /// Continues to the current end of the log, or joins the tail if that is near. Returns false if the reader must wait.
  func reachedStops() -> Bool {
    guard let state else { return false }
    switch phase {
    case .catchingUp:
      if isStreamClosed {
        state.history.scan.setStops(shards.map(\.tail))
        guard state.history.scan.isAtStops else { return true }
        finish(.closed)
        return false
      }
      if state.scannedBytes > settings.joinBufferBytesMax / 4 {
        state.scannedBytes = 0
        state.history.scan.setStops(shards.map(\.tail))
        return true
      }
      // A heartbeat can wake a reader that its former tail is about to end, and nothing would end a new tail.
      guard !hub.isDraining else {
        end(.stopping)
        return false
      }
      let tail = hub.tail(
        of: request.stream, shardIndex: request.shardIndex, mark: request.mark,
        sql: request.liveFilter?.sql)
      hub.endCatchUp(self)
      phase = .individual(tail)
      state.isJoining = true
      state.erasureGeneration = request.stream.erasureGeneration
      tail.add(individual: self)
      guard tail.isOpen else { return false }
      state.history.scan.setStops(tail.sharedOffsets)
      return true
    case .individual(let tail):
      guard state.isJoining, tail.isOpen else { return false }
      if !state.buffered.isEmpty, state.erasureGeneration != request.stream.erasureGeneration {
        detach(of: tail)
        return true
      }
      state.isJoining = false
      let buffered = state.buffered
      state.buffered = []
      state.bufferedBytes = 0
      if let evaluation = tail.evaluation {
        warn(evaluation.warnings(after: state.history.observations))
      }
      countScanned(buffered)
      write(buffered, state)
      shareEncoding(with: tail)
      return false
    case .sharing, .closed: return false
    }
  }

  // MARK: Following the tail

  /// Called when the tail that the reader has joined begins to follow its shards.
  func tailOpened() {
    guard let state, case .individual(let tail) = phase else { return }
    state.history.scan.setStops(tail.sharedOffsets)
    pump()
  }

  /// Receives the records of one round as an individual reader.
  func deliver(_ chunks: [TailChunk]) {
    guard let state, case .individual(let tail) = phase else { return }
    if state.isJoining {
      state.buffered.append(contentsOf: chunks)
      state.bufferedBytes += chunks.reduce(0) {
        $0 + $1.chunk.byteCount + ($1.selection?.projectedBytes ?? 0)
      }
      if state.bufferedBytes > settings.joinBufferBytesMax { detach(of: tail) }
    } else if isSlow {
      detach(of: tail)
    } else {
      countScanned(chunks)
      write(chunks, state)
      shareEncoding(with: tail)
    }
  }

  /// Counts the records of a filtered round against the token's byte rate, although their evaluation was shared.
  func countScanned(_ chunks: [TailChunk]) {
    request.liveFilter?.meter?.countScanned(
      chunks.reduce(0) { $0 + ($1.selection?.scannedBytes ?? 0) })
  }

  /// Receives the tail's warnings. A reader that is still joining gets them when it has read the log.
  func tailWarned(_ warnings: [String]) {
    if state?.isJoining != true { warn(warnings) }
  }

  /// Sends the warnings that the client has not received yet.
  private func warn(_ warnings: [String]) {
    guard let unsent = request.liveFilter?.takeUnsent(warnings), !unsent.isEmpty else { return }
    exchange.write(BodyChunk { FilterReport.write(warnings: unsent, request.format, into: &$0) })
  }

  /// Sends the warnings about the log, if the reader has not caught up and so gets none from the tail.
  private func warnAboutHistory(_ state: ReadState) {
    guard request.liveFilter != nil else { return }
    if case .individual = phase, !state.isJoining { return }
    warn(state.history.observations.warnings)
  }

  private func shareEncoding(with tail: StreamTail) {
    guard let state, state.filter == nil, case .individual = phase,
      state.history.scan.offsets == tail.sharedOffsets
    else {
      return
    }
    tail.remove(individual: self)
    let channel = tail.addShared(self, request.format.forBroadcast)
    if state.hasUnreportedProgress { channel.hasUnreportedProgress = true }
    channel.boundary = boundary
    phase = .sharing(channel)
    self.state = nil
    checkInvariants()
  }

  private func detach(of tail: StreamTail) {
    tail.remove(individual: self)
    detachFromTail()
    pump()
  }

  /// Returns to catching up after the tail has removed this individual reader.
  func detachFromTail() {
    guard let state else { return }
    phase = .catchingUp
    state.isJoining = false
    state.buffered = []
    state.bufferedBytes = 0
    state.scannedBytes = 0
    state.history.scan.setStops(shards.map(\.tail))
    hub.beginCatchUp(self)
  }

  /// Returns to catching up after the tail has removed this shared reader, which has everything before `offsets`.
  func fallBehind(at offsets: [Offset], _ boundary: TextBoundary) {
    self.boundary = boundary
    phase = .catchingUp
    beginScan(from: offsets, to: shards.map(\.tail), nil)
    if request.liveFilter == nil {
      lastWriteTick = hub.heartbeat.tick
    } else {
      // The shared rounds may have sent nothing, so the heartbeat and its checkpoint must not be postponed.
      state?.hasUnreportedProgress = true
    }
    hub.beginCatchUp(self)
  }

  // MARK: Writing

  private func write(_ chunks: [TailChunk], _ state: ReadState, recordsMax: Int = .max) {
    if endIfErased(state) { return }
    var writer = LiveWriter(request.format, scope, at: state.history.scan.offsets)
    (writer.boundary, writer.recordsMax) = (boundary, recordsMax)
    let bytes = chunks.reduce(0) { $0 + $1.chunk.byteCount }
    let isUnfiltered = state.filter == nil && request.liveFilter == nil
    var filter = state.filter ?? .everything
    let chunk = BodyChunk.unlessEmpty(bytesHint: isUnfiltered ? 2 * bytes : 512) { buffer in
      for item in chunks where !state.history.scan.isFinished(item.slot) {
        if filter.remaining == 0 { break }
        let offset = writer.offsets[item.slot]
        precondition(item.chunk.start <= offset, "a hole from \(offset) to \(item.chunk.start)")
        if isUnfiltered {
          writer.writeAll(item.chunk, slot: item.slot, into: &buffer)
        } else if writer.write(item.chunk, slot: item.slot, &filter, item.selection, into: &buffer)
        {
          state.history.scan.finish(item.slot)
        }
      }
      writer.closeBatch(into: &buffer)
    }
    boundary = writer.boundary
    state.filter?.remaining = filter.remaining
    for slot in writer.offsets.indices { state.history.scan.move(slot, to: writer.offsets[slot]) }
    if request.onGap != nil { state.checkedOffsets = writer.offsets }
    if let chunk {
      hub.metrics.countServed(records: writer.records, bytes: chunk.bytes.readableBytes)
      send(chunk, state)
    }
    if writer.hasWrittenEnd { return finishStopped() }
    if writer.hasSkipped { state.hasUnreportedProgress = true }
    state.stopFinishedShards()
    _ = endIfSatisfied(state)
  }

  private func send(_ chunk: BodyChunk, _ state: ReadState) {
    lastWriteTick = hub.heartbeat.tick
    state.hasUnreportedProgress = false
    exchange.write(chunk)
  }

  /// Hands the response to `onGap` and returns true if the reader may have missed an erased record.
  private func endIfErased(_ state: ReadState) -> Bool {
    guard let onGap = request.onGap, self.state === state else { return false }
    guard request.stream.mayHaveErased(from: state.checkedOffsets, since: request.knownErasures)
    else { return false }
    close()
    onGap()
    return true
  }

  /// Ends the response and returns true if the reader has reached its `limit` or `until`.
  private func endIfSatisfied(_ state: ReadState) -> Bool {
    guard self.state === state, let filter = state.filter else { return false }
    if filter.remaining == 0 {
      finish(.limit)
      return true
    }
    if state.history.scan.isFinished {
      finish(.until)
      return true
    }
    return false
  }

  // MARK: Heartbeats

  func ticked() {
    guard let state else { return }
    if case .individual = phase, !state.isJoining, case .time(let until) = state.filter?.until {
      let grace = settings.lateCommitGrace.components.seconds * 1000
      if hub.clock.now.milliseconds > until.milliseconds + grace { return finish(.until) }
    }
    guard acceptsHeartbeat else { return }
    // `onDrain` fires only after the transport has buffered output, so also check on each tick.
    pump()
    guard self.state === state, hub.heartbeat.isDue(since: lastWriteTick) else { return }
    warnAboutHistory(state)
    if state.hasUnreportedProgress, case .events = request.format {
      var isUpToDate = false
      if case .individual = phase, !state.isJoining { isUpToDate = true }
      let cursor = scope.cursor(at: state.history.scan.offsets)
      send(
        BodyChunk { buffer in
          LiveEventEncoder.writeCheckpoint(isUpToDate: isUpToDate, at: cursor, into: &buffer)
        }, state)
    } else {
      lastWriteTick = hub.heartbeat.tick
      exchange.write(LiveEventEncoder.heartbeat(request.format))
    }
  }

  // MARK: Ending

  /// Ends the response because the stream was deleted, the server is stopping or the tail's filter failed.
  func end(_ reason: TailEnd) {
    switch reason {
    case .deleted: finish(.deleted)
    case .filterFailed(let error, let spec): fail(Problem(error, in: spec))
    case .stopping:
      // NDJSON cannot report the shutdown. No record is missing, so end the response normally, unless the client
      // would take that for the end of a closed stream.
      if case .lines = request.format { return isStreamClosed ? abort() : finishStopped() }
      fail(
        Problem(
          .stopping, "The server is shutting down. Reconnect after the delay in the retry field."))
    }
  }

  private func finish(_ reason: LiveEnd) {
    guard let state else { return }
    let cursor = scope.cursor(at: state.history.scan.offsets, isEnded: true)
    warnAboutHistory(state)
    close()
    if case .events = request.format {
      exchange.write(BodyChunk { LiveEventEncoder.writeEnd(reason, at: cursor, into: &$0) })
    } else if case .durable(let encoder) = request.format {
      guard reason == .closed else {
        return exchange.finish(Problem(LogError.gone), retry: settings.reconnectDelay)
      }
      let end = cursor.positions[0]
      exchange.write(BodyChunk { encoder.writeEnd(at: end, boundary, into: &$0) })
    }
    exchange.finish()
  }

  private func finishStopped() {
    guard state != nil else { return }
    close()
    exchange.finish()
  }

  /// Ends the response with an error. The client can resume from its last cursor.
  func fail(_ problem: Problem) {
    guard state != nil else { return }
    guard request.format != .lines else {
      if request.liveFilter != nil {
        exchange.write(FilterReport.line(problem, requestID: exchange.requestID))
      }
      return abort()
    }
    close()
    exchange.finish(problem, retry: settings.errorRetryDelay)
  }

  private func abort() {
    close()
    exchange.abort()
  }

  /// Unregisters the reader and releases its state. Safe to call more than once.
  func close() {
    switch phase {
    case .catchingUp: hub.endCatchUp(self)
    case .individual(let tail): tail.remove(individual: self)
    case .sharing(let channel): channel.readers.remove(self)
    case .closed: return
    }
    phase = .closed
    state = nil
    hub.metrics.countLive(kind, -1)
    request.stream.endUse()
    exchange.removeCallbacks()
  }
}
