// Sends a filtered live reader the changes of its rows, after its snapshot.
import DequeModule
import GatewayCore
import NIOCore
import Wire

/// A reader queues the changes that may concern it, evaluates them in order, and sends those that alter its copy. If
/// the queue grows too long, the reader leaves its feed's index and later catches up from the log.
///
/// Invariant: while the reader is in the index, it watches exactly the keys of `copy` and `unsettled`.
///
/// Must be used only on the request's event loop.
final class RowFollower: LiveReader {
  enum End {
    /// Changes were trimmed or erased before they could be sent.
    case gap
    /// The table's stream is closed, and all changes have been sent.
    case closed
    case failed(Problem)
  }

  private static let readBytesMax = 256 << 10
  private static let batchChangesMax = 2000

  var listSlot = 0
  var lastWriteTick: Int
  let readers: LiveReaders<RowFollower>
  let exchange: any Exchange
  private let stream: Stream
  private let feed: RowFeed
  private let filter: RowFilter
  private let copy: RowCopy
  private let keys: [ByteBuffer]?
  private let format: LiveFormat
  private let mark: String?
  private let onEnd: (End) -> Void
  /// For each shard, no change before this offset is needed. In the index, the feed's offsets may be further.
  private var offsets: [Offset]
  private var entry: RowIndex.Entry?
  private var queue: Deque<RowChange> = []
  private var queuedBytes = 0
  /// The number of changes of each key that are queued or being evaluated.
  private var unsettled: [ByteBuffer: Int] = [:]
  /// The stream's value when `unsettled` was last empty.
  private var erasureGeneration: UInt64 = 0
  /// The stream's value before the client's rows were read.
  private let knownErasures: UInt64
  /// Whether a read of the log or an evaluation is running.
  private var isBusy = false
  private var isClosed = false

  /// - Parameters:
  ///   - copy: The rows that the client has, as of `offsets`.
  ///   - keys: The only keys to follow, or nil for all.
  ///   - onEnd: Takes over the response, after the reader has closed itself.
  init(
    _ request: Request, _ reader: ViewReader, _ filter: RowFilter, copy: RowCopy,
    keys: [ByteBuffer]?, format: LiveFormat, from offsets: [Offset], knownErasures: UInt64,
    onEnd: @escaping (End) -> Void
  ) {
    let feeds = request.loop.service(RowFeeds.self)
    let readers = format == .lines ? feeds.lineReaders : feeds.eventReaders
    self.readers = readers
    lastWriteTick = readers.heartbeat.tick
    exchange = request.exchange
    stream = reader.stream
    feed = feeds.feed(of: reader, on: request.loop.tails)
    mark = request.access.mark
    self.filter = filter
    self.copy = copy
    self.keys = keys
    self.format = format
    self.offsets = offsets
    self.knownErasures = knownErasures
    self.onEnd = onEnd
  }

  func start() {
    readers.add(self)
    feed.attach(self)
    stream.beginUse()
    listen()
    pump()
  }

  /// Queues the change and returns true if it may alter the client's copy. A repeated change is ignored.
  @discardableResult
  func offer(_ change: RowChange) -> Bool {
    guard change.offset >= offsets[change.slot] else { return false }
    offsets[change.slot] = change.offset + 1
    if unsettled[change.key] == nil, !copy.contains(change.key) {
      guard keys?.contains(change.key) != false, filter.mayMatch(change.row) else { return false }
      if entry != nil { feed.index.watch(change.key, for: self) }
    }
    if unsettled.isEmpty { erasureGeneration = stream.erasureGeneration }
    unsettled[change.key, default: 0] += 1
    queue.append(change)
    queuedBytes += change.queuedBytes
    return true
  }

  func pump() {
    if queuedBytes > settings.joinBufferBytesMax { leaveIndex() }
    guard !isClosed, !isBusy, !isSlow, feed.isOpen else { return }
    if queue.isEmpty, entry == nil {
      if let slot = feed.slotToRead(from: offsets) { return readLog(slot) }
      joinIndex()
    }
    if !queue.isEmpty { evaluate() }
  }

  // MARK: The index and the log

  private func joinIndex() {
    entry = feed.index.add(self, filter.indexedEqualities)
    for key in copy.keys { feed.index.watch(key, for: self) }
    feed.replay(to: self, from: offsets)
  }

  /// The reader keeps its queue, and continues in the log after it.
  func leaveIndex() {
    guard let entry = entry.take() else { return }
    feed.index.remove(self, at: entry)
    for key in copy.keys { feed.index.unwatch(key, for: self) }
    for key in unsettled.keys { feed.index.unwatch(key, for: self) }
    offsets = zip(offsets, feed.offsets).map { max($0, $1) }
  }

  private func readLog(_ slot: Int) {
    isBusy = true
    let hub = feed.hub
    let (follower, generation) = (Confined(self, to: hub.executor), stream.erasureGeneration)
    hub.source.read(
      feed.shards[slot], from: offsets[slot], bytesMax: Self.readBytesMax, on: hub.executor
    ) { outcome in
      // A read can reply at once, and a long run of such replies would overflow the stack.
      follower.executor.execute { follower.value.received(outcome, slot, generation) }
    }
  }

  private func received(_ outcome: ReadOutcome, _ slot: Int, _ generation: UInt64) {
    isBusy = false
    guard !isClosed else { return }
    guard generation == stream.erasureGeneration else { return pump() }
    switch outcome {
    case .frames(let chunk):
      if stream.mayHaveErased(from: offsets, since: knownErasures) { return finish(.gap) }
      chunk.forEachRecord(from: offsets[slot]) { record in
        if let change = RowChange(record, slot: slot, isTable: feed.isTable) { offer(change) }
        return true
      }
      offsets[slot] = chunk.end
      pump()
    case .trimmed: finish(.gap)
    case .failed(let error): finish(.failed(Problem(error)))
    case .atTail, .beyondTail: finish(.failed(LiveRows.changesMissing))
    }
  }

  // MARK: Sending

  private func evaluate() {
    let changes = Array(queue.prefix(Self.batchChangesMax))
    queue.removeFirst(changes.count)
    for change in changes { queuedBytes -= change.queuedBytes }
    isBusy = true
    feed.evaluate(changes, with: filter) { [self] result in
      guard !isClosed else { return }
      guard erasureGeneration == stream.erasureGeneration else { return finish(.gap) }
      do throws(Problem) {
        try apply(try result.get(), of: changes)
      } catch {
        return finish(.failed(error))
      }
      isBusy = false
      pump()
    }
  }

  private func apply(_ outcome: RowFilter.Outcome, of changes: [RowChange]) throws(Problem) {
    var events: [(row: OutputRecord, cursor: String)] = []
    for (change, value) in zip(changes, outcome.values) {
      if let row = try copy.set(change.key, to: value) { events.append((row, copy.checksum.text)) }
      let count = unsettled[change.key, default: 1] - 1
      unsettled[change.key] = count > 0 ? count : nil
      if count == 0, entry != nil, !copy.contains(change.key) {
        feed.index.unwatch(change.key, for: self)
      }
    }
    let warnings = filter.takeUnsent(outcome.failures.map(\.warning))
    guard !events.isEmpty || !warnings.isEmpty else { return }
    let chunk = BodyChunk { buffer in
      for event in events {
        RowEvents(format).write(event.row, cursor: event.cursor, mark: mark, into: &buffer)
      }
      FilterReport.write(warnings: warnings, format, into: &buffer)
    }
    readers.metrics.countServed(records: events.count, bytes: chunk.bytes.readableBytes)
    send(chunk)
  }

  func ticked() {
    pump()
    guard !isClosed else { return }
    if entry != nil, unsettled.isEmpty, feed.shards.areExhausted(at: feed.offsets) {
      return finish(.closed)
    }
    sendHeartbeatIfDue(format)
  }

  // MARK: Ending

  func end() { finish(.failed(.stopping)) }

  func finish(_ end: End) {
    guard !isClosed else { return }
    close()
    onEnd(end)
  }

  func close() {
    guard !isClosed else { return }
    isClosed = true
    leaveIndex()
    queue = []
    feed.detach(self)
    readers.remove(self)
    stream.endUse()
    exchange.removeCallbacks()
  }
}

extension RowFollower: Hashable {
  static func == (left: RowFollower, right: RowFollower) -> Bool { left === right }
  func hash(into hasher: inout Hasher) { hasher.combine(ObjectIdentifier(self)) }
}

extension RowChange {
  /// The approximate memory that a change in a queue keeps in use.
  fileprivate var queuedBytes: Int { key.readableBytes + row.value.readableBytes + 128 }
}
