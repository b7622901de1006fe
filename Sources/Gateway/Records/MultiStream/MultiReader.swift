// Serves one multi-stream read: reports which streams are selected, and reads their logs in turn.
import DequeModule
import GatewayCore
import NIOCore
import Wire

/// Records always come from the log, one read at a time, so a slow client costs no memory. A stream without unread
/// records waits at its shared `StreamTail`, as a long poll does.
///
/// Invariants: each selected stream is queued in the roster, or is a member with an entry in the cursor, or is in the
/// cursor's `finished` set. A client that resumes from any event gets exactly the events after it.
final class MultiReader: LiveReader {
  var listSlot = 0

  private final class Member {
    let stream: Stream
    /// The shard to read next.
    var turn = 0
    var wait: (tail: StreamTail, poller: TailPoller)?
    /// Whether the reader keeps the stream's idle TTL from running out.
    var isInUse = false
    /// Whether the stream was already closed when a prefix reader began to read it. It then does not count as followed.
    let isBacklog: Bool

    init(_ stream: Stream, isBacklog: Bool) {
      self.stream = stream
      self.isBacklog = isBacklog
    }

    func release() {
      if let wait { wait.tail.remove(wait.poller) }
      wait = nil
      if isInUse { stream.endUse() }
      isInUse = false
    }
  }

  private let request: Request
  private let selection: StreamSelection
  private let query: ReadQuery
  let readers: LiveReaders<MultiReader>
  private var writer: MultiWriter
  /// The streams that are being read, by incarnation.
  private var members: [UInt64: Member] = [:]
  /// The number of members that are backlog, and the number of shards of the others.
  private var (backlogCount, followedShards) = (0, 0)
  /// The members that may have events to send.
  private var ready: Deque<Member> = []
  /// Records that were read but have not fitted into the output yet.
  private var unsent: (member: Member, shard: Int, chunk: FrameChunk, erasureGeneration: UInt64)?
  /// Nil unless the reader is running.
  private var roster: StreamRoster?
  /// The permissions for which `members` was computed.
  private var access: Access
  private var isSelectionStale = false
  private var isReading = false
  private var isPumping = false
  private var isClosed = false
  /// Whether a page may still wait for its first event.
  private var mayWait: Bool
  private var cancelWait: (() -> Void)?
  var lastWriteTick: Int

  /// The most closed streams that a prefix reader reads at a time.
  private static let backlogMax = 4
  /// After this many steps, the reader lets the event loop poll its sockets.
  private static let stepsMax = 1000
  private static let readBytesMax = 64 << 10
  /// The size at which a live read sends its output, and checks for backpressure.
  private static let chunkBytesMax = 64 << 10
  /// The pause after a stream's tail woke the reader without a visible reason, as it does during a failover.
  private static let recheckDelay = Duration.milliseconds(100)

  private var hub: TailHub { request.loop.tails }
  var exchange: any Exchange { request.exchange }

  init(_ request: Request, _ selection: StreamSelection, _ query: ReadQuery, at cursor: MultiCursor)
  {
    self.request = request
    self.selection = selection
    self.query = query
    readers = request.loop.multiReaders.of(query.format)
    writer = MultiWriter(query, selection, at: cursor, mark: request.access.mark)
    access = request.access
    mayWait = query.wait ?? .zero > .zero
    lastWriteTick = readers.heartbeat.tick
  }

  func start() {
    readers.add(self)
    let reader = Confined(self, to: hub.executor)
    if query.isLive {
      request.start(200, query.liveHeaders)
      writer.write(
        "open", ["heartbeat_ms": .integer(Int64(settings.heartbeatInterval.milliseconds))],
        retry: settings.reconnectDelay)
    } else if mayWait, let wait = query.wait {
      request.staysOpen()
      let timer = hub.executor.schedule(after: min(wait, request.timeLeft ?? wait)) {
        reader.value.stopWaiting()
      }
      cancelWait = { timer.cancel() }
      exchange.onInputEnd = { [self] in stopWaiting() }
    }
    listen()
    do throws(Problem) {
      let roster = try StreamRoster(request, selection) {
        reader.executor.execute { reader.value.selectionChanged() }
      }
      self.roster = roster
      try reconcile(with: roster)
    } catch {
      return fail(error)
    }
    pump()
  }

  private func stopWaiting() {
    mayWait = false
    pump()
  }

  private func selectionChanged() {
    isSelectionStale = true
    pump()
  }

  // MARK: Scheduling

  /// Continues until a read is in flight, the client is slow or there is nothing to send.
  func pump() {
    guard !isPumping else { return }
    isPumping = true
    defer { isPumping = false }
    var steps = 0
    while let roster, !isReading {
      steps += 1
      if steps > Self.stepsMax {
        let reader = Confined(self, to: hub.executor)
        hub.executor.schedule(after: .microseconds(10)) { reader.value.pump() }
        break
      }
      if isOutputFull {
        guard query.isLive else { return sendPage(isUpToDate: false) }
        flush()
      }
      if query.isLive, isSlow { break }
      do throws(Problem) { if try step(roster) { continue } } catch { return fail(error) }
      caughtUp()
      break
    }
    if Invariants.isEnabled {
      precondition(members.keys.allSatisfy { writer.cursor[$0] != nil }, "a member has no entry")
    }
    if !isClosed { flush() }
  }

  /// Returns false if there is nothing to do.
  private func step(_ roster: StreamRoster) throws(Problem) -> Bool {
    if let outdated = unsent, outdated.erasureGeneration != outdated.member.stream.erasureGeneration
    {
      unsent = nil
      ready.prepend(outdated.member)
    } else if let (member, shard, chunk, _) = unsent {
      write(chunk, of: member, shard: shard)
    } else if roster.hasChanges {
      if let stream = try roster.applyChange() {
        remove(stream.incarnation, name: stream.name, wasQueued: roster.dequeue(stream))
      }
    } else if isSelectionStale {
      isSelectionStale = false
      try roster.collectChanges()
    } else if try !admit(from: roster) {
      guard let member = ready.popFirst() else { return false }
      if members[member.stream.incarnation] === member { serve(member) }
    }
    return true
  }

  private var isOutputFull: Bool {
    if query.isLive { return writer.byteCount >= Self.chunkBytesMax }
    return writer.byteCount >= query.bytesMax ?? ReadQuery.bytesMaxDefault
      || writer.recordCount >= query.filter.remaining ?? ReadQuery.limitDefault
  }

  private func caughtUp() {
    let entries = writer.cursor.entries
    let isFinal =
      !selection.names.isEmpty && entries.count == selection.names.count
      && entries.allSatisfy { $0.stage == .closed || $0.stage == .closedAndRemoved }
    if isFinal { writer.cursor.isEnded = true }
    if !query.isLive {
      if isFinal || !mayWait || writer.eventCount > 0 { sendPage(isUpToDate: true) }
    } else if isFinal {
      writer.write("end", ["reason": "closed"])
      flush()
      close()
      exchange.finish()
    }
  }

  // MARK: Membership

  /// Compares the cursor with the catalog. Removals come first, so that a recreated stream follows the old one.
  private func reconcile(with roster: StreamRoster) throws(Problem) {
    let cursor = writer.cursor
    let removedCount = try cursor.countRemovedFromSummary(
      roster.streams.values, selection, access.scopes)
    let known = cursor.entries.filter { $0.stage != .closedAndRemoved }.map(\.incarnation)
    for incarnation in known + cursor.finished.listed where roster.streams[incarnation] == nil {
      remove(incarnation, name: nil, wasQueued: false)
    }
    if removedCount > 0 {
      writer.cursor.finished.summarizedCount -= removedCount
      writer.write(
        "removed", ["stream": .null, "count": .integer(Int64(removedCount))])
    }
    var added: [Member] = []
    for stream in roster.sorted(roster.streams.values.filter(cursor.mayHaveEvents)) {
      if cursor.hasFinished(stream) { reopenIfRestored(stream) }
      if writer.cursor[stream.incarnation] != nil {
        added.append(try add(stream))
      } else if !cursor.hasFinished(stream) {
        roster.enqueue(stream)
      }
    }
    if !writer.cursor.finished.hasSummary {
      writer.cursor.scopesHash = selection.hash(of: access.scopes)
    }
    // Pages start at varying streams, so that those with a large backlog cannot starve the others.
    if !query.isLive, !added.isEmpty {
      let progress = writer.cursor.entries.reduce(0) { $0 &+ $1.offsets[0].rawValue }
      let first = progress == 0 ? 0 : Int(KeyHash.xxh64(String(progress)) % UInt64(added.count))
      added = Array(added[first...] + added[..<first])
    }
    ready.append(contentsOf: added)
  }

  /// A restore can undo the close of a finished stream, whose offsets the cursor no longer has.
  private func reopenIfRestored(_ stream: Stream) {
    guard let tails = stream.restores.tails(after: writer.cursor.finishedRestoreID),
      !stream.shards.areExhausted(at: tails)
    else { return }
    var entry = MultiCursor.Entry(stream, in: selection, at: tails)
    entry.stage = .announced
    writer.cursor.finished.remove(stream.incarnation)
    writer.cursor[stream.incarnation] = entry
    writer.write("restored", identity(of: stream))
  }

  /// Begins to read a queued stream. Returns false if there is none, or no room for one.
  private func admit(from roster: StreamRoster) throws(Problem) -> Bool {
    var next = backlogCount < Self.backlogMax ? roster.firstClosed : nil
    if let stream = roster.firstOpen {
      if stream.isClosed, selection.names.isEmpty {
        roster.dequeue(stream)
        roster.enqueue(stream)
        return true
      }
      let limit = StreamSelection.shardsMax
      if followedShards + stream.shards.count <= limit, members.count < limit + Self.backlogMax {
        next = stream
      } else if !selection.names.isEmpty || !members.values.contains(where: \.stream.isClosed) {
        throw StreamSelection.overLimit
      }
    }
    guard let next else { return false }
    roster.dequeue(next)
    ready.append(try add(next))
    if roster.firstOpen == nil, roster.firstClosed == nil {
      writer.cursor.startsLate = StreamSet()
      writer.cursor.scopesHash = selection.hash(of: access.scopes)
    }
    return true
  }

  private func remove(_ incarnation: UInt64, name: String?, wasQueued: Bool) {
    var name = name
    if let entry = writer.cursor[incarnation] {
      removeMember(incarnation)
      if !selection.names.isEmpty { name = selection.names[entry.nameIndex] }
      if !selection.names.isEmpty, entry.stage == .closed {
        writer.cursor[incarnation]?.stage = .closedAndRemoved
      } else {
        writer.cursor[incarnation] = nil
      }
    } else if !wasQueued {
      writer.cursor.finished.remove(incarnation)
    }
    writer.write(
      "removed",
      ["stream": name.map(JSONValue.string) ?? .null, "incarnation": .string(String(incarnation))])
  }

  private func removeMember(_ incarnation: UInt64) {
    guard let member = members.removeValue(forKey: incarnation) else { return }
    member.release()
    if member.isBacklog { backlogCount -= 1 } else { followedShards -= member.stream.shards.count }
  }

  /// Notes in the cursor that the stream has been read to its end.
  private func finish(_ stream: Stream) {
    writer.cursor[stream.incarnation]?.stage = .closed
    guard selection.names.isEmpty else { return }
    removeMember(stream.incarnation)
    writer.cursor[stream.incarnation] = nil
    writer.cursor.finished.insert(stream.incarnation)
    if let id = stream.restores.latestID { writer.cursor.finishedRestoreID = id }
    roster?.compact(&writer.cursor.finished)
  }

  private func add(_ stream: Stream) throws(Problem) -> Member {
    if writer.cursor[stream.incarnation] == nil {
      let entry = MultiCursor.Entry(stream, in: selection, at: writer.cursor.start(of: stream))
      writer.cursor.entries.removeAll {
        $0.stage == .closedAndRemoved && $0.nameIndex == entry.nameIndex
      }
      writer.cursor[stream.incarnation] = entry
    } else {
      try resume(stream)
    }
    let member = Member(stream, isBacklog: selection.names.isEmpty && stream.isClosed)
    if member.isBacklog { backlogCount += 1 } else { followedShards += stream.shards.count }
    members[stream.incarnation] = member
    // A reader of a prefix does not count as a use, or none of its streams would ever expire.
    if !selection.names.isEmpty {
      stream.beginUse()
      member.isInUse = true
    }
    return member
  }

  /// Validates the entry of `stream`, and moves it back if a restore has lost records that the client had passed.
  private func resume(_ stream: Stream) throws(Problem) {
    guard var entry = writer.cursor[stream.incarnation] else { return }
    let single = Cursor(
      incarnation: entry.restoreID ?? entry.incarnation, place: .allShards(entry.offsets),
      isEnded: false)
    let validity = stream.cursorHistory.validity(of: single, incarnation: stream.incarnation)
    guard entry.offsets.count == stream.shards.count, validity != .unknown else {
      throw Problem(
        .badCursor,
        "The cursor does not match the stream \"\(stream.name)\". It belongs to another server or "
          + "to an earlier restore. Read again without a cursor.")
    }
    if case .beyondRestore(let tails) = validity {
      entry.offsets = zip(entry.offsets, tails).map { min($0, $1) }
      entry.stage = .announced
    }
    entry.updateRestoreID(for: stream)
    writer.cursor[stream.incarnation] = entry
    if validity != .valid { writer.write("restored", identity(of: stream)) }
    for (offset, shard) in zip(entry.offsets, stream.shards) where offset > shard.tail {
      throw ReadProblem.beyondTail(offset, tail: shard.tail, shard: shard.index)
    }
    // A restore can undo a close, and a token can regain the right to read a stream.
    if entry.stage == .closedAndRemoved || entry.stage == .closed {
      let isExhausted = stream.shards.areExhausted(at: entry.offsets)
      writer.cursor[stream.incarnation]?.stage = isExhausted ? .closed : .announced
    }
  }

  private func identity(of stream: Stream) -> JSONValue {
    ["stream": .string(stream.name), "incarnation": .string(String(stream.incarnation))]
  }

  // MARK: Reading

  /// Sends the member's next event, starts a read, or waits for its next record.
  private func serve(_ member: Member) {
    let (stream, shards) = (member.stream, member.stream.shards)
    // The catalog watch reports a deletion.
    guard let entry = writer.cursor[stream.incarnation], !shards[0].isRemoved else { return }
    if entry.stage == .unannounced {
      writer.cursor[stream.incarnation]?.stage = .announced
      writer.write("stream", identity(of: stream))
      return ready.prepend(member)
    }
    let turns = shards.indices.lazy.map { (member.turn + $0) % shards.count }
    if let shard = turns.first(where: { entry.offsets[$0] < shards[$0].tail }) {
      member.turn = shard + 1
      return read(member, shard: shard, from: entry.offsets[shard])
    }
    if shards.areExhausted(at: entry.offsets) {
      member.release()
      finish(stream)
      guard entry.stage != .closed else { return }
      return writer.write("closed", identity(of: stream))
    }
    guard query.isLive || mayWait else { return }
    let tail = hub.tail(of: stream, shardIndex: nil)
    let poller = TailPoller(offsets: entry.offsets) { [weak self, weak member] in
      if let member { self?.woke(member, at: entry.offsets) }
    }
    if tail.add(poller) { member.wait = (tail, poller) } else { woke(member, at: entry.offsets) }
  }

  private func woke(_ member: Member, at offsets: [Offset]) {
    member.wait = nil
    let shards = member.stream.shards
    if zip(offsets, shards).contains(where: { $0 < $1.tail }) || shards.areExhausted(at: offsets) {
      return makeReady(member)
    }
    let held = Confined((self, member), to: hub.executor)
    hub.executor.schedule(after: Self.recheckDelay) {
      let reader = held.value.0
      guard !reader.isClosed else { return }
      // If the owner is unreachable, the member waits at the tail again.
      reader.hub.source.refresh(shards, on: held.executor) { _ in
        held.value.0.makeReady(held.value.1)
      }
    }
  }

  private func makeReady(_ member: Member) {
    guard !isClosed else { return }
    ready.append(member)
    pump()
  }

  private func read(_ member: Member, shard: Int, from offset: Offset) {
    isReading = true
    let held = Confined((self, member), to: hub.executor)
    hub.source.read(
      member.stream.shards[shard], from: offset, bytesMax: Self.readBytesMax, on: hub.executor
    ) { held.value.0.received($0, of: held.value.1, shard: shard, from: offset) }
  }

  private func received(_ outcome: ReadOutcome, of member: Member, shard: Int, from offset: Offset)
  {
    isReading = false
    guard !isClosed else { return }
    switch outcome {
    case .frames(var chunk):
      let erasureGeneration = member.stream.shards[shard].stamp(&chunk)
      unsent = (member, shard, chunk, erasureGeneration)
    case .trimmed(let earliest):
      writer.cursor.move(member.stream, shard: shard, to: earliest)
      writer.write(
        "gap",
        [
          "stream": .string(member.stream.name), "shard": .integer(Int64(shard)),
          "from": .string(offset.description), "to": .string(earliest.description),
          "reason": "trimmed",
        ])
      ready.append(member)
    case .failed(let error):
      // In a cluster, the owner can know of a deletion before this node does.
      guard case .gone = error else { return fail(Problem(error)) }
      fallthrough
    case .atTail, .beyondTail:
      let held = Confined((self, member), to: hub.executor)
      hub.executor.schedule(after: Self.recheckDelay) { held.value.0.makeReady(held.value.1) }
    }
    pump()
  }

  /// Writes records of `chunk` until the output is full.
  private func write(_ chunk: FrameChunk, of member: Member, shard: Int) {
    let stream = member.stream
    var encoder = RecordEncoder(shard: shard)
    var isComplete = true
    guard let offset = writer.cursor[stream.incarnation]?.offsets[shard] else {
      preconditionFailure("a member was removed while its records were being written")
    }
    chunk.forEachRecord(from: offset) { record in
      isComplete = !isOutputFull
      guard isComplete else { return false }
      writer.cursor.move(stream, shard: shard, to: record.offset + 1)
      writer.write(record, of: stream, &encoder)
      return true
    }
    guard isComplete else { return }
    // The chunk can end with erased records.
    writer.cursor.move(stream, shard: shard, to: chunk.end)
    unsent = nil
    ready.append(member)
  }

  // MARK: Sending

  private func flush() {
    guard query.isLive, writer.byteCount > 0 else { return }
    hub.metrics.countServed(records: writer.recordCount, bytes: writer.byteCount)
    let events = writer.take()
    send(BodyChunk(bytesHint: events.readableBytes) { $0.writeImmutableBuffer(events) })
  }

  private func sendPage(isUpToDate: Bool) {
    close()
    hub.metrics.countRead(records: writer.recordCount)
    hub.metrics.countServed(records: writer.recordCount, bytes: writer.byteCount)
    request.respondJSON(headers: Request.noStore, bytesHint: writer.byteCount + 256) {
      writer.writePage(isUpToDate: isUpToDate, into: &$0)
    }
  }

  func ticked() {
    if query.isLive || mayWait, let current = request.staysOpen()?.access, current !== access {
      access = current
      roster?.scopes = current.scopes
      isSelectionStale = true
    }
    pump()
    if !isClosed, query.isLive { sendHeartbeatIfDue(query.liveFormat) }
  }

  // MARK: Ending

  func end() { if query.isLive { fail(.stopping) } else { stopWaiting() } }

  /// Ends the response with an error. The client can resume from its last cursor.
  private func fail(_ problem: Problem) {
    guard !isClosed else { return }
    flush()
    close()
    switch query.format {
    case .events, .lines: interrupt(problem, as: query.liveFormat)
    default: request.fail(problem)
    }
  }

  func close() {
    guard !isClosed else { return }
    isClosed = true
    for member in members.values { member.release() }
    (members, ready, unsent, roster) = ([:], [], nil, nil)
    cancelWait?()
    cancelWait = nil
    readers.remove(self)
    exchange.removeCallbacks()
  }
}

extension MultiCursor.Entry {
  init(_ stream: Stream, in selection: StreamSelection, at offsets: [Offset]) {
    self.init(
      incarnation: stream.incarnation, nameIndex: selection.names.firstIndex(of: stream.name) ?? 0,
      offsets: offsets)
    updateRestoreID(for: stream)
  }
}

/// The multi-stream readers of one event loop, separated by the kind under which the metrics count them.
struct MultiReaders {
  private let events, lines, pages: LiveReaders<MultiReader>

  init(on executor: any Executor, metrics: LoopMetrics, settings: TailSettings) {
    events = LiveReaders(.sse, on: executor, metrics: metrics, settings: settings)
    lines = LiveReaders(.ndjson, on: executor, metrics: metrics, settings: settings)
    pages = LiveReaders(.poll, on: executor, metrics: metrics, settings: settings)
  }

  func of(_ format: ReadFormat) -> LiveReaders<MultiReader> {
    format == .events ? events : format == .lines ? lines : pages
  }

  func drain() { for readers in [events, lines, pages] { readers.drain() } }
}
