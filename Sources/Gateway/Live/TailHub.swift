// Holds the live tails of one event loop, and the settings and memory budget of its reads.
import Engine
import NIOCore
import Wire

struct TailSettings: Sendable {
  var heartbeatInterval = Duration.seconds(15)
  /// The reconnection delay that is sent in the `retry:` field.
  var reconnectDelay = Duration.seconds(2)
  /// The reconnection delay after an error or at shutdown.
  var errorRetryDelay = Duration.seconds(5)
  /// The unsent bytes above which a reader falls back to the log. Must equal the transport's threshold for `onDrain`.
  var unsentBytesMax = 256 << 10
  /// The bytes of frames that may wait for a round. Above this limit, all readers fall back to the log.
  var pendingBytesMax = 32 << 20
  /// The bytes of frames after which a round accepts no more commits.
  var roundBytesMax = 1 << 20
  /// The number of readers served before yielding to the event loop.
  var sliceReadersMax = 256
  /// The bytes of frames that are buffered for a reader while it joins a tail.
  var joinBufferBytesMax = 1 << 20
  /// The size of one read from storage. `historyBytesMax` reduces it when there are many readers.
  var readBytesMax = 1 << 20
  /// How long after `until` records with an earlier timestamp may still be committed.
  var lateCommitGrace = Duration.seconds(5)

  init() {}

  init(_ configuration: GatewayConfiguration) {
    heartbeatInterval = configuration.heartbeatInterval
    reconnectDelay = configuration.reconnectDelay
    unsentBytesMax = configuration.unsentBytesMax
  }
}

/// Creates one `StreamTail` per stream or shard, which all of its readers on this event loop share.
final class TailHub {
  let source: any RecordSource
  let executor: any Executor
  let clock: any TimeSource
  let metrics: LoopMetrics
  let settings: TailSettings
  let heartbeat: Heartbeat
  private var tails: [TailKey: StreamTail] = [:]
  /// The live readers that are reading from the log.
  private var catchingUp = SlotList<TailReader>()
  /// The number of streamed responses, which read from the log too.
  var streamedResponseCount = 0
  private(set) lazy var pages = PageLimiter(on: executor)
  private(set) var isDraining = false

  private struct TailKey: Hashable {
    var stream: ObjectIdentifier
    var shardIndex: Int?
    var mark: String?
  }

  init(
    source: any RecordSource, executor: any Executor, clock: any TimeSource, metrics: LoopMetrics,
    settings: TailSettings
  ) {
    self.source = source
    self.executor = executor
    self.clock = clock
    self.metrics = metrics
    self.settings = settings
    heartbeat = Heartbeat(after: settings.heartbeatInterval, on: executor)
  }

  /// Returns the tail of `stream` or of one of its shards, creating it if necessary.
  func tail(of stream: Stream, shardIndex: Int?, mark: String? = nil) -> StreamTail {
    // Changing a stream's settings replaces the `Stream` object but keeps its shards, so the first shard is the
    // identity.
    let key = TailKey(
      stream: ObjectIdentifier(stream.shards[0]), shardIndex: shardIndex, mark: mark)
    if let known = tails[key], known.isUsable { return known }
    let scope = ReadScope(
      incarnation: stream.incarnation, shardIndex: shardIndex, mark: mark, restores: stream.restores
    )
    let shards = shardIndex.map { [stream.shards[$0]] } ?? stream.shards
    let tail = StreamTail(scope, shards, on: self)
    tails[key] = tail
    tail.open()
    startTicking()
    return tail
  }

  func beginCatchUp(_ reader: TailReader) {
    catchingUp.add(reader)
    startTicking()
  }

  func endCatchUp(_ reader: TailReader) { catchingUp.remove(reader) }

  /// The size of one read from storage. All readers on this loop share 128 MiB, because data for a slow client stays in
  /// memory until it is sent.
  var historyBytesMax: Int {
    let share = (128 << 20) / (catchingUp.count + streamedResponseCount + 1)
    return min(settings.readBytesMax, max(32 << 10, share))
  }

  /// Whether there are few enough readers for each to prefetch its next chunk.
  var mayReadAhead: Bool { catchingUp.count + streamedResponseCount <= 8 }

  // MARK: Heartbeats

  private func startTicking() {
    heartbeat.run { [self] in ticked() }
  }

  /// Returns whether another tick is needed.
  private func ticked() -> Bool {
    for (key, tail) in tails {
      tail.ticked()
      if tail.isIdle {
        tail.close()
        tails[key] = nil
      }
    }
    for slot in 0..<catchingUp.end { catchingUp[slot]?.ticked() }
    catchingUp.compact()
    return !tails.isEmpty || !catchingUp.isEmpty
  }

  /// Ends every live read at shutdown. Handlers check `isDraining` to reject new ones.
  func drain() {
    isDraining = true
    for tail in tails.values { tail.end(.stopping) }
    for slot in 0..<catchingUp.end { catchingUp[slot]?.end(.stopping) }
  }
}

final class Heartbeat {
  private(set) var tick = 0
  private let silenceTicks: Int
  private let interval: Duration
  private let executor: any Executor
  private var isTicking = false

  init(after silence: Duration, on executor: any Executor) {
    interval = min(.seconds(1), silence / 4)
    silenceTicks = max(1, Int(silence / interval))
    self.executor = executor
  }

  /// Whether a reader that was last written to at `lastTick` needs a heartbeat.
  func isDue(since lastTick: Int) -> Bool { tick - lastTick >= silenceTicks }

  /// Calls `ticked` on each tick until it returns false. Has no effect if the timer is already running.
  func run(_ ticked: @escaping () -> Bool) {
    guard !isTicking else { return }
    isTicking = true
    let next = Confined((heartbeat: self, ticked: ticked), to: executor)
    executor.schedule(after: interval) {
      let (heartbeat, ticked) = next.value
      heartbeat.isTicking = false
      heartbeat.tick += 1
      if ticked() { heartbeat.run(ticked) }
    }
  }
}

/// Encoding a page of 16 MiB takes tens of milliseconds, and an event loop runs all ready tasks before it polls its
/// sockets. The limit keeps the disk busy without starving other connections.
final class PageLimiter {
  /// The maximum combined size of the pages being built.
  private static let bytesMax = 64 << 20
  /// A nonzero delay lets the event loop poll its sockets first.
  private static let pause = Duration.microseconds(200)

  private let executor: any Executor
  private var bytes = 0
  private var waiting: [(bytes: Int, begin: () -> Void)] = []
  private var isScheduled = false

  init(on executor: any Executor) { self.executor = executor }

  /// Calls `begin` as soon as there is capacity. The caller must later `release` the same number of bytes.
  func acquire(bytes wanted: Int, _ begin: @escaping () -> Void) {
    guard waiting.isEmpty, mayBegin(wanted) else { return waiting.append((wanted, begin)) }
    bytes += wanted
    begin()
  }

  func release(bytes released: Int) {
    bytes -= released
    precondition(bytes >= 0, "more pages left than entered")
    if waiting.isEmpty || isScheduled { return }
    isScheduled = true
    let limiter = Confined(self, to: executor)
    _ = executor.schedule(after: Self.pause) { limiter.value.beginWaiting() }
  }

  private func mayBegin(_ wanted: Int) -> Bool { bytes == 0 || bytes + wanted <= Self.bytesMax }

  private func beginWaiting() {
    isScheduled = false
    var due: [() -> Void] = []
    while due.count < waiting.count, mayBegin(waiting[due.count].bytes) {
      bytes += waiting[due.count].bytes
      due.append(waiting[due.count].begin)
    }
    waiting.removeFirst(due.count)
    for begin in due { begin() }
  }
}

protocol SlotListMember: AnyObject {
  /// The member's index in its list. Only the list may set it.
  var listSlot: Int { get set }
}

/// Removal takes constant time and leaves a hole, so an iteration in progress neither skips nor repeats a member.
/// `compact` removes the holes between iterations.
struct SlotList<Member: SlotListMember> {
  private var slots: ContiguousArray<Member?> = []
  private(set) var count = 0

  var isEmpty: Bool { count == 0 }
  /// One past the last slot in use. New members get this slot or a later one.
  var end: Int { slots.count }

  mutating func add(_ member: Member) {
    member.listSlot = slots.count
    slots.append(member)
    count += 1
  }

  mutating func remove(_ member: Member) {
    precondition(slots[member.listSlot] === member, "a member leaves the roster it is in")
    slots[member.listSlot] = nil
    count -= 1
  }

  /// The member at `slot`, or nil for a hole or a slot past the end.
  @inline(__always)
  subscript(slot: Int) -> Member? { slot < slots.count ? slots[slot] : nil }

  /// Removes the holes once they outnumber the members. This changes slots, so never call it during an iteration.
  mutating func compact() {
    guard slots.count > 2 * count + 8 || (count == 0 && !slots.isEmpty) else { return }
    slots.removeAll { $0 == nil }
    for slot in slots.indices { slots[slot]!.listSlot = slot }
  }
}

/// A response that stays open until the client disconnects or the server stops.
protocol LiveReader: SlotListMember {
  func ticked()
  func end()
}

/// The readers of one kind on one event loop, and their heartbeat.
class LiveReaders<Reader: LiveReader> {
  let executor: any Executor
  let metrics: LoopMetrics
  let settings: TailSettings
  let heartbeat: Heartbeat
  private let kind: LiveReaderKind
  private var readers = SlotList<Reader>()
  private(set) var isDraining = false

  init(
    _ kind: LiveReaderKind, on executor: any Executor, metrics: LoopMetrics, settings: TailSettings
  ) {
    self.kind = kind
    self.executor = executor
    self.metrics = metrics
    self.settings = settings
    heartbeat = Heartbeat(after: settings.heartbeatInterval, on: executor)
  }

  func add(_ reader: Reader) {
    readers.add(reader)
    metrics.countLive(kind, 1)
    heartbeat.run { [self] in ticked() }
  }

  func remove(_ reader: Reader) {
    readers.remove(reader)
    metrics.countLive(kind, -1)
  }

  /// Returns whether another tick is needed.
  private func ticked() -> Bool {
    for slot in 0..<readers.end { readers[slot]?.ticked() }
    readers.compact()
    return !readers.isEmpty
  }

  /// Ends every reader at shutdown. Handlers check `isDraining` to reject new ones.
  func drain() {
    isDraining = true
    for slot in 0..<readers.end { readers[slot]?.end() }
  }
}
