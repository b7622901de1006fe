// Broadcasts a stream's new records to the live readers on one event loop.
import DequeModule
import GatewayCore
import NIOCore
import Wire

/// The reason why a tail ends for all its readers.
enum TailEnd: Sendable, Equatable {
  case deleted, stopping
  case filterFailed(SQLError, FilterSpec)
}

/// The records of one commit to one shard.
struct TailChunk {
  let slot: Int
  let chunk: FrameChunk
  /// The result of the reader's or the tail's SQL filter, if there is one.
  var selection: Selection?

  /// The offset after the last record that may be sent.
  var end: Offset { selection?.end ?? chunk.end }
}

/// The caught-up readers that use the same format, and so receive the same buffers.
final class TailChannel {
  let format: LiveFormat
  var readers = SlotList<TailReader>()
  /// The heartbeat tick of the last write.
  var lastWriteTick: Int
  /// Whether a SQL filter has skipped records since the readers last received a cursor.
  var hasUnreportedProgress = false
  /// The end of the text at the tail's `sharedOffsets`, and at the start of the latest round.
  var boundary = TextBoundary()
  var boundaryBeforeRound = TextBoundary()
  init(_ format: LiveFormat, tick: Int) {
    self.format = format
    lastWriteTick = tick
  }
}

/// A long poll that is woken once when records beyond `offsets` exist.
final class TailPoller: SlotListMember {
  var listSlot = 0
  let offsets: [Offset]
  let wake: () -> Void
  init(offsets: [Offset], wake: @escaping () -> Void) {
    self.offsets = offsets
    self.wake = wake
  }
}

/// Follows a stream's shards and sends new records in *rounds* to three kinds of readers:
/// - *Shared* readers have everything before `sharedOffsets`. A round encodes the new records once per format and
///   writes the same buffer to all of them.
/// - *Individual* readers receive the round's frames and encode them themselves. They have a key, limit or end,
///   or are still joining.
/// - *Pollers* are only notified.
///
/// One round runs at a time, and records committed meanwhile wait for a later round. A reader that joins during a round
/// takes part from the next one, so every reader gets each record once and in order.
///
/// A tail with a SQL filter evaluates each round's records before the round begins. They stay in `pending` meanwhile,
/// so a slow filter causes an overrun of its own tail and affects no other.
///
/// Invariants: `pendingBytes` is the size of `pending`, and never stays above its limit. `pending` is empty during an
/// overrun. An open tail follows all of its shards.
final class StreamTail {
  unowned let hub: TailHub
  let scope: ReadScope
  /// Nil if the tail has no SQL filter.
  let evaluation: TailEvaluation?
  private let shards: [Shard]
  private enum Phase: Equatable { case opening, open, ending(TailEnd), closed }
  private var phase = Phase.opening
  private var followings: [Following?]
  private var closeWatches: [Shard.TrimWatch] = []
  /// The number of shards that are not followed yet.
  private var unopened: Int
  /// The offsets that shared readers have reached, or will reach when the current round ends. Valid once the tail is
  /// open.
  private(set) var sharedOffsets: [Offset]
  private var pending: Deque<TailChunk> = []
  private var pendingBytes = 0
  /// The stream's value when `pending` was last empty.
  private var erasureGeneration: UInt64 = 0
  /// The latest offsets of the shards, if pending records had to be dropped.
  private var overrun: [Offset]?
  private var channels: [TailChannel] = []
  private var individualReaders = SlotList<TailReader>()
  private var pollers = SlotList<TailPoller>()
  private var round: TailRound?
  private var tasks: Deque<ReaderTask> = []
  private var isScheduled = false
  private var idleTicks = 0

  /// Work for a single reader, which runs between rounds.
  private enum ReaderTask {
    case wake(TailPoller)
    case catchUp(TailReader)
    case end(TailReader, TailEnd)
  }

  init(_ scope: ReadScope, _ shards: [Shard], sql: SQLFilter?, on hub: TailHub) {
    evaluation = sql.map { TailEvaluation($0, scope, on: hub.executor) }
    self.scope = scope
    self.shards = shards
    self.hub = hub
    followings = Array(repeating: nil, count: shards.count)
    sharedOffsets = Array(repeating: .zero, count: shards.count)
    unopened = shards.count
  }

  /// False once the tail is ending or closed. `TailHub` then creates a new one.
  var isUsable: Bool { phase == .opening || phase == .open }
  var isOpen: Bool { phase == .open }
  /// Whether the tail is closed or has had no readers for two ticks.
  var isIdle: Bool { idleTicks >= 2 || phase == .closed }

  private func checkInvariants() {
    guard Invariants.isEnabled else { return }
    precondition(
      pendingBytes == pending.reduce(0) { $0 + $1.chunk.byteCount }, "pendingBytes is wrong")
    precondition(pendingBytes <= hub.settings.pendingBytesMax, "the backlog exceeds its limit")
    precondition(overrun == nil || pending.isEmpty, "records are pending during an overrun")
    precondition(!isOpen || followings.allSatisfy { $0 != nil }, "a shard is not followed")
  }

  // MARK: Following

  func open() {
    for slot in shards.indices { follow(slot) }
    let tail = Confined(self, to: hub.executor)
    closeWatches = shards.map { $0.watchClose { tail.executor.execute { tail.value.schedule() } } }
  }

  private func follow(_ slot: Int) {
    let tail = Confined(self, to: hub.executor)
    hub.source.follow(
      shards[slot], from: nil, on: hub.executor,
      deliver: { tail.value.delivered($0, slot) },
      reply: { tail.value.followed($0, slot) })
  }

  private func followed(_ outcome: Engine.FollowOutcome, _ slot: Int) {
    switch outcome {
    case .following(let following):
      guard phase == .opening else { return following.cancel() }
      followings[slot] = following
      sharedOffsets[slot] = following.start
      unopened -= 1
      if unopened == 0 { opened() }
    case .behind: follow(slot)
    case .gone: end(shards[slot].isRemoved ? .deleted : .stopping)
    }
  }

  private func opened() {
    phase = .open
    for slot in 0..<individualReaders.end { individualReaders[slot]?.tailOpened() }
    wakePollers()
    schedule()
  }

  private func delivered(_ event: Engine.FollowEvent, _ slot: Int) {
    guard isUsable else { return }
    switch event {
    case .ended(let isDeleted): end(isDeleted ? .deleted : .stopping)
    case .records(var chunk):
      if overrun != nil {
        overrun![slot] = chunk.end
      } else {
        if pending.isEmpty { erasureGeneration = shards[slot].stamp(&chunk) }
        pending.append(TailChunk(slot: slot, chunk: chunk))
        pendingBytes += chunk.byteCount
        let isHuge = chunk.end.distance(from: chunk.start) > LiveWriter.chunkRecordsMax
        // Readers of rows notice an erased record only in the log.
        let isErased = erasureGeneration > 0 && chunk.hasPlaceholders
        if isHuge || isErased || pendingBytes > hub.settings.pendingBytesMax { dropPending() }
      }
      wakePollers()
      schedule()
    }
  }

  private var received: [Offset] {
    if let overrun { return overrun }
    var received = sharedOffsets
    for item in pending { received[item.slot] = item.chunk.end }
    return received
  }

  /// Drops the backlog when records are committed faster than they can be sent, or some of them may have been erased.
  /// All readers then fall back to the log.
  private func dropPending() {
    overrun = received
    pending = []
    pendingBytes = 0
  }

  /// Sends all readers to the log for the records that were dropped after the last round.
  private func recover(to offsets: [Offset]) {
    overrun = nil
    removeAllReaders { .catchUp($0) }
    sharedOffsets = offsets
  }

  private func removeAllReaders(_ task: (TailReader) -> ReaderTask) {
    for channel in channels {
      for slot in 0..<channel.readers.end {
        guard let reader = channel.readers[slot] else { continue }
        channel.readers.remove(reader)
        reader.fallBehind(at: sharedOffsets, channel.boundary)
        tasks.append(task(reader))
      }
    }
    for slot in 0..<individualReaders.end {
      guard let reader = individualReaders[slot] else { continue }
      individualReaders.remove(reader)
      reader.detachFromTail()
      tasks.append(task(reader))
    }
  }

  // MARK: Ending

  /// Stops following. Readers receive the pending records first, and then `reason`.
  func end(_ reason: TailEnd) {
    guard isUsable else { return }
    cancelFollowings()
    if phase == .opening {
      // No reader has started to receive records from this tail.
      pending = []
      pendingBytes = 0
    }
    phase = .ending(reason)
    schedule()
  }

  private func endAll(_ reason: TailEnd) {
    removeAllReaders { .end($0, reason) }
    wakePollers { _ in true }
    phase = .closed
  }

  /// Ends the tail of a closed stream. Some readers are still joining, so each finds the end in the log by itself.
  private func endAtClose() {
    removeAllReaders { .catchUp($0) }
    wakePollers { _ in true }
    close()
  }

  func close() {
    cancelFollowings()
    phase = .closed
  }

  private func cancelFollowings() {
    for following in followings { following?.cancel() }
    closeWatches = []
    followings = Array(repeating: nil, count: shards.count)
  }

  // MARK: Readers

  func add(individual reader: TailReader) {
    individualReaders.add(reader)
    idleTicks = 0
    if case .ending = phase { schedule() }
  }

  func remove(individual reader: TailReader) { individualReaders.remove(reader) }

  /// Adds a reader that has exactly the records before `sharedOffsets`. It takes part in all later rounds.
  func addShared(_ reader: TailReader, _ format: LiveFormat) -> TailChannel {
    idleTicks = 0
    let channel: TailChannel
    if let known = channels.first(where: { $0.format == format }) {
      channel = known
    } else {
      channel = TailChannel(format, tick: hub.heartbeat.tick)
      channels.append(channel)
    }
    channel.readers.add(reader)
    return channel
  }

  /// Registers `poller` to be woken once. Returns false if newer records already exist or the tail has ended.
  func add(_ poller: TailPoller) -> Bool {
    guard isUsable else { return false }
    if isOpen, isAhead(received, of: poller.offsets) { return false }
    pollers.add(poller)
    idleTicks = 0
    return true
  }

  func remove(_ poller: TailPoller) {
    // A poller that is about to be woken has already been removed.
    if pollers[poller.listSlot] === poller { pollers.remove(poller) }
  }

  private func isAhead(_ offsets: [Offset], of seen: [Offset]) -> Bool {
    offsets.indices.contains { offsets[$0] > seen[$0] }
  }

  private func wakePollers() {
    guard isOpen, !pollers.isEmpty else { return }
    let offsets = received
    wakePollers { isAhead(offsets, of: $0.offsets) }
  }

  private func wakePollers(where isDue: (TailPoller) -> Bool) {
    for slot in 0..<pollers.end {
      guard let poller = pollers[slot], isDue(poller) else { continue }
      pollers.remove(poller)
      tasks.append(.wake(poller))
    }
    pollers.compact()
  }

  // MARK: Rounds

  /// Defers the work to a later task, so that all commits of one event-loop iteration share a round.
  private func schedule() {
    guard !isScheduled else { return }
    isScheduled = true
    let tail = Confined(self, to: hub.executor)
    hub.executor.execute { tail.value.run() }
  }

  /// Serves a limited number of readers, and continues after the event loop has polled its sockets.
  private func run() {
    defer { checkInvariants() }
    isScheduled = false
    var budget = hub.settings.sliceReadersMax
    while budget > 0 {
      if let round {
        serve(round, &budget)
      } else if !tasks.isEmpty {
        runTasks(&budget)
      } else if !beginRound() {
        return
      }
    }
    isScheduled = true
    let tail = Confined(self, to: hub.executor)
    // SwiftNIO runs all due tasks before it polls, so only a delayed task lets it poll.
    hub.executor.schedule(after: .microseconds(10)) { tail.value.run() }
  }

  private func runTasks(_ budget: inout Int) {
    while budget > 0, let task = tasks.popFirst() {
      budget -= 8
      switch task {
      case .wake(let poller): poller.wake()
      case .catchUp(let reader): reader.pump()
      case .end(let reader, let reason): reader.end(reason)
      }
    }
    // Release the storage, which can have an entry for every reader.
    if tasks.isEmpty { tasks = [] }
  }

  /// Begins the next round, or handles an overrun or the end of the tail. Returns false if there is nothing to do.
  private func beginRound() -> Bool {
    if phase == .opening || phase == .closed { return false }
    if evaluation?.isRunning == true { return false }
    let evaluated = evaluation?.takeResult()
    if !pending.isEmpty, erasureGeneration != shards[0].erasureGeneration { dropPending() }
    if let offsets = overrun {
      recover(to: offsets)
      return true
    }
    if pending.isEmpty {
      if phase == .open, shards.areExhausted(at: sharedOffsets) {
        endAtClose()
        return true
      }
      guard case .ending(let reason) = phase else { return false }
      endAll(reason)
      return true
    }
    if let evaluation, let evaluated {
      beginRound(evaluated, evaluation)
      return true
    }
    var bytes = 0
    var count = 0
    while count < pending.count, count == 0 || bytes < hub.settings.roundBytesMax {
      bytes += pending[count].chunk.byteCount
      count += 1
    }
    let chunks = Array(pending[..<count])
    if let evaluation, hasReaders {
      evaluation.begin(chunks, from: sharedOffsets) { [self] in schedule() }
      return false
    }
    removePending(count)
    beginRound(chunks, bytesHint: 2 * bytes)
    return true
  }

  private var hasReaders: Bool {
    !individualReaders.isEmpty || !channels.allSatisfy(\.readers.isEmpty)
  }

  private func removePending(_ count: Int) {
    for item in pending[..<count] { pendingBytes -= item.chunk.byteCount }
    pending.removeFirst(count)
  }

  private func beginRound(
    _ evaluated: Result<TailEvaluation.Round, SQLError>, _ evaluation: TailEvaluation
  ) {
    switch evaluated {
    case .failure(let error):
      cancelFollowings()
      removePending(pending.count)
      phase = .ending(.filterFailed(error, evaluation.filter.spec))
    case .success(let round):
      removePending(round.commitCount)
      for item in round.remainder {
        pending.prepend(item)
        pendingBytes += item.chunk.byteCount
      }
      if let warnings = evaluation.takeChangedWarnings() {
        for readers in channels.map(\.readers) + [individualReaders] {
          for slot in 0..<readers.end { readers[slot]?.tailWarned(warnings) }
        }
      }
      beginRound(round.chunks, bytesHint: 512)
    }
  }

  private func beginRound(_ chunks: [TailChunk], bytesHint: Int) {
    let start = sharedOffsets
    var records = 0
    for item in chunks {
      records += item.selection?.result.matches.count ?? item.end.distance(from: item.chunk.start)
      sharedOffsets[item.slot] = item.end
    }
    var broadcasts: [TailRound.Broadcast] = []
    for channel in channels where !channel.readers.isEmpty {
      // Rounds without matches may follow each other so closely that `ticked` never finds a pause.
      let chunk =
        encode(chunks, for: channel, from: start, bytesHint: bytesHint) ?? heartbeat(for: channel)
      if let chunk {
        channel.lastWriteTick = hub.heartbeat.tick
        let readers = channel.readers.count
        hub.metrics.countServed(
          records: records * readers, bytes: chunk.bytes.readableBytes * readers)
      }
      broadcasts.append(
        TailRound.Broadcast(channel: channel, chunk: chunk, end: channel.readers.end))
    }
    begin(
      TailRound(
        chunks: chunks, start: start, broadcasts: broadcasts, individualEnd: individualReaders.end))
  }

  private func begin(_ next: TailRound) {
    if !next.broadcasts.isEmpty || next.individualEnd > 0 { round = next }
  }

  /// Returns nil if the SQL filter leaves nothing to send.
  private func encode(
    _ chunks: [TailChunk], for channel: TailChannel, from start: [Offset], bytesHint: Int
  ) -> BodyChunk? {
    BodyChunk.unlessEmpty(bytesHint: bytesHint) { buffer in
      var writer = LiveWriter(channel.format, scope, at: start)
      (writer.boundary, channel.boundaryBeforeRound) = (channel.boundary, channel.boundary)
      for item in chunks {
        if let selection = item.selection {
          var everything = RecordFilter.everything
          _ = writer.write(item.chunk, slot: item.slot, &everything, selection, into: &buffer)
        } else {
          writer.writeAll(item.chunk, slot: item.slot, into: &buffer)
        }
      }
      writer.closeBatch(into: &buffer)
      channel.boundary = writer.boundary
      channel.hasUnreportedProgress = writer.hasSkipped
    }
  }

  private func serve(_ current: TailRound, _ budget: inout Int) {
    var round = current
    while round.nextBroadcast < round.broadcasts.count {
      let broadcast = round.broadcasts[round.nextBroadcast]
      let end = min(broadcast.end, round.slot + budget)
      budget -= end - round.slot
      serve(broadcast, round.slot..<end, of: round)
      round.slot = end
      guard end == broadcast.end else { return self.round = round }
      round.nextBroadcast += 1
      round.slot = 0
    }
    while round.slot < round.individualEnd, budget > 0 {
      let slot = round.slot
      round.slot += 1
      budget -= 4
      individualReaders[slot]?.deliver(round.chunks)
    }
    guard round.slot == round.individualEnd else { return self.round = round }
    self.round = nil
    channels.removeAll { $0.readers.isEmpty }
    for channel in channels { channel.readers.compact() }
    individualReaders.compact()
  }

  private func serve(_ broadcast: TailRound.Broadcast, _ slots: Range<Int>, of round: TailRound) {
    let unsentBytesMax = hub.settings.unsentBytesMax
    let isFiltered = evaluation != nil
    for slot in slots {
      guard let reader = broadcast.channel.readers[slot] else { continue }
      if reader.exchange.unsentBytes <= unsentBytesMax {
        if let chunk = broadcast.chunk { reader.exchange.write(chunk) }
        if isFiltered { reader.countScanned(round.chunks) }
      } else if !round.isHeartbeat {
        broadcast.channel.readers.remove(reader)
        reader.fallBehind(at: round.start, broadcast.channel.boundaryBeforeRound)
      } else if let chunk = broadcast.chunk, reader.acceptsHeartbeat {
        reader.exchange.write(chunk)
      }
    }
  }

  // MARK: Heartbeats

  func ticked() {
    for slot in 0..<individualReaders.end { individualReaders[slot]?.ticked() }
    idleTicks = hasReaders || !pollers.isEmpty ? 0 : idleTicks + 1
    guard round == nil, isOpen else { return }
    var broadcasts: [TailRound.Broadcast] = []
    for channel in channels where !channel.readers.isEmpty {
      guard let chunk = heartbeat(for: channel) else { continue }
      channel.lastWriteTick = hub.heartbeat.tick
      broadcasts.append(
        TailRound.Broadcast(
          channel: channel, chunk: chunk,
          end: channel.readers.end))
    }
    guard !broadcasts.isEmpty else { return }
    begin(TailRound(chunks: [], start: sharedOffsets, broadcasts: broadcasts, individualEnd: 0))
    schedule()
  }

  /// Returns the heartbeat if one is due. It carries the cursor if that has advanced over skipped records.
  private func heartbeat(for channel: TailChannel) -> BodyChunk? {
    guard hub.heartbeat.isDue(since: channel.lastWriteTick) else { return nil }
    guard channel.hasUnreportedProgress, case .events = channel.format else {
      return LiveEventEncoder.heartbeat(channel.format)
    }
    channel.hasUnreportedProgress = false
    let cursor = scope.cursor(at: sharedOffsets)
    return BodyChunk { LiveEventEncoder.writeCheckpoint(isUpToDate: true, at: cursor, into: &$0) }
  }
}

/// One iteration over the readers that were registered when it began.
struct TailRound {
  struct Broadcast {
    let channel: TailChannel
    /// Nil if no record matched the tail's SQL filter.
    let chunk: BodyChunk?
    /// One past the slot of the last reader in this round.
    let end: Int
  }
  let chunks: [TailChunk]
  /// The offsets of the shared readers before this round.
  let start: [Offset]
  let broadcasts: [Broadcast]
  let individualEnd: Int
  var nextBroadcast = 0
  var slot = 0
  var isHeartbeat: Bool { chunks.isEmpty }
}
