// One live answer: from its place in the log up to the tail, level with the others there, back to the log when slow.
import Engine
import NIOCore
import Wire

/// What a live reader asked for; places apart.
struct TailRequest {
  let stream: Stream
  /// The one shard, or nil for all.
  let shardIndex: Int?
  let format: LiveFormat
  /// nil: everything, for ever.
  let filter: RecordFilter?
  /// What its cursors end with.
  var mark: String?
}

/// *Walking* it reads the log at its client's pace. Near the tail it becomes a *feed* of the stream's tail: it reads up
/// to where the tail stood when it joined while what comes later is kept for it, so that there is no hole. Without
/// a filter it is then *level*: it keeps no place of its own and costs one write a round. Whenever its client takes
/// too little it walks again, from exactly what it was last sent.
final class TailReader: SlotListMember, HistoryConsumer {
  var listSlot = 0
  let exchange: any Exchange
  private let hub: TailHub
  private let request: TailRequest
  private var phase: Phase
  /// What only a reader needs that is not level.
  private var state: ReadState? { didSet { oldValue?.history.end() } }
  private var lastWriteTick: Int

  private enum Phase {
    case catchingUp
    case individual(StreamTail)
    case shared(TailChannel)
    case closed
  }

  private final class ReadState {
    let history: HistoryReader
    var filter: RecordFilter?
    /// A bit for each shard that holds nothing more for it.
    var finishedSlots: UInt64 = 0
    /// Read since the stops were set.
    var scannedBytes = 0
    /// A feed that has not yet reached the place where it joined; what came since is kept.
    var isJoining = false
    var buffered: [TailChunk] = []
    var bufferedBytes = 0
    /// The place moved since the client was last told.
    var hasUnreportedProgress = false

    init(_ history: HistoryReader, _ filter: RecordFilter?) {
      self.history = history
      self.filter = filter
    }

    func isFinished(_ slot: Int) -> Bool { finishedSlots & (1 << UInt64(slot)) != 0 }

    func setStops(_ stops: [Offset]) {
      history.scan.setStops(
        stops.indices.map { isFinished($0) ? history.scan.offsets[$0] : stops[$0] })
    }
  }

  /// The answer has been started; `places` are where it begins.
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
    let history = HistoryReader(shards, scan, key: filter?.key, on: hub)
    history.consumer = self
    state = ReadState(history, filter)
  }

  private var kind: LiveReaderKind { if case .events = request.format { .sse } else { .ndjson } }

  func start() {
    hub.metrics.countLive(kind, 1)
    hub.beginCatchUp(self)
    exchange.onDrain = { [self] in pump() }
    exchange.onClose = { [self] in close() }
    guard let state else { return }
    state.setStops(shards.map(\.tail))
    finishReached(state)
    if endIfSatisfied(state) { return }
    pump()
  }

  private var shards: [Shard] {
    request.shardIndex.map { [request.stream.shards[$0]] } ?? request.stream.shards
  }

  private var scope: ReadScope {
    ReadScope(
      incarnation: request.stream.incarnation, shardIndex: request.shardIndex, mark: request.mark,
      restores: request.stream.restores)
  }

  private var isSlow: Bool { exchange.unsentBytes > hub.settings.unsentBytesMax }

  // MARK: From the log

  func pump() { state?.history.pump() }

  var isReady: Bool { !isSlow }
  var readBytesMax: Int { min(hub.historyBytesMax, 256 << 10) }

  func skipped(scannedBytes: Int, hasMoved: Bool) {
    guard let state else { return }
    if hasMoved {
      state.hasUnreportedProgress = true
      finishReached(state)
    }
    _ = endIfSatisfied(state)
  }

  func handle(_ outcome: ReadOutcome, _ slot: Int) {
    guard let state else { return }
    switch outcome {
    case .frames(let chunk):
      state.scannedBytes += chunk.byteCount
      write([TailChunk(slot: slot, chunk: chunk)], state)
      state.history.scan.advanceShard(of: slot)
    case .atTail: state.history.scan.stop(slot, at: state.history.scan.offsets[slot])
    case .trimmed(let earliest): skip(slot, to: earliest, state)
    case .beyondTail(let tail):
      fail(
        ReadProblem.beyondTail(
          state.history.scan.offsets[slot], tail: tail, shard: shards[slot].index)
      )
    case .failed(.gone): end(shards[slot].isRemoved ? .deleted : .stopping)
    case .failed(let error): fail(Problem(error))
    }
  }

  /// Retention overtook it.
  private func skip(_ slot: Int, to earliest: Offset, _ state: ReadState) {
    let from = state.history.scan.offsets[slot]
    precondition(earliest > from, "offset \(from) was trimmed, but the earliest is \(earliest)")
    guard case .events = request.format else {
      // A line has no way to say it: the client sees that the answer broke off.
      return abort()
    }
    state.history.scan.move(slot, to: earliest)
    finishReached(state)
    let cursor = scope.cursor(at: state.history.scan.offsets)
    let shard = shards[slot].index
    send(
      BodyChunk { buffer in
        LiveEventEncoder.writeGap(shard: shard, from: from, to: earliest, at: cursor, into: &buffer)
      }, state)
    _ = endIfSatisfied(state)
  }

  /// At its stops: goes on to where the tail is by now, or joins it. False if it must wait.
  func reachedStops() -> Bool {
    guard let state else { return false }
    switch phase {
    case .catchingUp:
      if state.scannedBytes > hub.settings.joinBufferBytesMax / 4 {
        state.scannedBytes = 0
        state.setStops(shards.map(\.tail))
        return true
      }
      let tail = hub.tail(
        of: request.stream, shardIndex: request.shardIndex, mark: request.mark)
      hub.endCatchUp(self)
      phase = .individual(tail)
      state.isJoining = true
      tail.add(individual: self)
      guard tail.isOpen else { return false }
      state.setStops(tail.sharedOffsets)
      return true
    case .individual(let tail):
      guard state.isJoining, tail.isOpen else { return false }
      state.isJoining = false
      let buffered = state.buffered
      state.buffered = []
      state.bufferedBytes = 0
      write(buffered, state)
      shareEncoding(with: tail)
      return false
    case .shared, .closed: return false
    }
  }

  // MARK: With the tail

  /// The tail it waits for is followed from now on.
  func tailOpened() {
    guard let state, case .individual(let tail) = phase else { return }
    state.setStops(tail.sharedOffsets)
    pump()
  }

  /// A round of the tail it is a feed of.
  func deliver(_ chunks: [TailChunk]) {
    guard let state, case .individual(let tail) = phase else { return }
    if state.isJoining {
      state.buffered.append(contentsOf: chunks)
      state.bufferedBytes += chunks.reduce(0) { $0 + $1.chunk.byteCount }
      if state.bufferedBytes > hub.settings.joinBufferBytesMax { detach(of: tail) }
    } else if isSlow {
      detach(of: tail)
    } else {
      write(chunks, state)
      shareEncoding(with: tail)
    }
  }

  private func shareEncoding(with tail: StreamTail) {
    guard let state, state.filter == nil, case .individual = phase,
      state.history.scan.offsets == tail.sharedOffsets
    else {
      return
    }
    tail.remove(individual: self)
    phase = .shared(tail.addShared(self, request.format))
    self.state = nil
  }

  private func detach(of tail: StreamTail) {
    tail.remove(individual: self)
    detachFromTail()
    pump()
  }

  /// The tail has let go of it as a feed: it walks on.
  func detachFromTail() {
    guard let state else { return }
    phase = .catchingUp
    state.isJoining = false
    state.buffered = []
    state.bufferedBytes = 0
    state.scannedBytes = 0
    state.setStops(shards.map(\.tail))
    hub.beginCatchUp(self)
  }

  /// The tail has let go of it as a level reader: it has everything before `places` and walks on from there.
  func fallBehind(at offsets: [Offset]) {
    phase = .catchingUp
    lastWriteTick = hub.heartbeat.tick
    beginScan(from: offsets, to: shards.map(\.tail), nil)
    hub.beginCatchUp(self)
  }

  // MARK: Writing

  private func write(_ chunks: [TailChunk], _ state: ReadState) {
    var writer = LiveWriter(request.format, scope, at: state.history.scan.offsets)
    let bytes = chunks.reduce(0) { $0 + $1.chunk.byteCount }
    let chunk = BodyChunk.unlessEmpty(bytesHint: state.filter == nil ? 2 * bytes : 512) { buffer in
      for item in chunks where !state.isFinished(item.slot) {
        if state.filter?.remaining == 0 { break }
        let offset = writer.offsets[item.slot]
        precondition(item.chunk.start <= offset, "a hole from \(offset) to \(item.chunk.start)")
        if state.filter == nil {
          writer.writeAll(item.chunk, slot: item.slot, into: &buffer)
        } else if writer.write(item.chunk, slot: item.slot, &state.filter!, into: &buffer) {
          state.finishedSlots |= 1 << UInt64(item.slot)
        }
      }
      writer.closeBatch(into: &buffer)
    }
    for slot in writer.offsets.indices { state.history.scan.move(slot, to: writer.offsets[slot]) }
    if let chunk { send(chunk, state) }
    if writer.hasSkipped { state.hasUnreportedProgress = true }
    finishReached(state)
    _ = endIfSatisfied(state)
  }

  private func send(_ chunk: BodyChunk, _ state: ReadState) {
    lastWriteTick = hub.heartbeat.tick
    state.hasUnreportedProgress = false
    exchange.write(chunk)
  }

  /// Marks the shards whose place is at an `until` offset, and keeps them from being read.
  private func finishReached(_ state: ReadState) {
    guard let filter = state.filter else { return }
    for slot in state.history.scan.offsets.indices {
      if case .offset(let until) = filter.until, state.history.scan.offsets[slot] >= until {
        state.finishedSlots |= 1 << UInt64(slot)
      }
      if state.isFinished(slot) {
        state.history.scan.stop(slot, at: state.history.scan.offsets[slot])
      }
    }
  }

  /// True if the client has all it asked for.
  private func endIfSatisfied(_ state: ReadState) -> Bool {
    guard self.state === state, let filter = state.filter else { return false }
    if filter.remaining == 0 {
      finish(.limit)
      return true
    }
    if state.history.scan.offsets.indices.allSatisfy(state.isFinished) {
      finish(.until)
      return true
    }
    return false
  }

  // MARK: Time

  func ticked() {
    guard let state else { return }
    if case .individual = phase, !state.isJoining, case .time(let until) = state.filter?.until {
      let grace = hub.settings.lateCommitGrace.components.seconds * 1000
      if hub.clock.now.milliseconds > until.milliseconds + grace { return finish(.until) }
    }
    if isSlow { return }
    // The transport says when it has drained; this is for what it never held.
    pump()
    guard self.state === state, hub.heartbeat.isDue(since: lastWriteTick) else { return }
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

  /// The stream is gone, or the server stops.
  func end(_ reason: TailEnd) {
    switch reason {
    case .deleted: finish(.deleted)
    case .stopping:
      // Lines have no way to say it, but nothing is missing from them either.
      if case .lines = request.format { return finishStopped() }
      fail(
        Problem(
          .stopping, "The server is shutting down. Reconnect after the delay in the retry field."))
    }
  }

  private func finish(_ reason: LiveEnd) {
    guard let state else { return }
    let cursor = scope.cursor(at: state.history.scan.offsets, isEnded: true)
    close()
    if case .events = request.format {
      exchange.write(BodyChunk { LiveEventEncoder.writeEnd(reason, at: cursor, into: &$0) })
    }
    exchange.finish()
  }

  private func finishStopped() {
    guard state != nil else { return }
    close()
    exchange.finish()
  }

  /// A trouble that passes, or should: the client comes back to the place it knows.
  private func fail(_ problem: Problem) {
    guard state != nil else { return }
    guard case .events = request.format else { return abort() }
    close()
    exchange.finish(problem, retry: hub.settings.errorRetryDelay)
  }

  private func abort() {
    close()
    exchange.abort()
  }

  /// Lets go of everything: the client went away or has been told that it is over.
  private func close() {
    switch phase {
    case .catchingUp: hub.endCatchUp(self)
    case .individual(let tail): tail.remove(individual: self)
    case .shared(let channel): channel.readers.remove(self)
    case .closed: return
    }
    phase = .closed
    state = nil
    hub.metrics.countLive(kind, -1)
    exchange.onDrain = nil
    exchange.onClose = nil
  }
}
