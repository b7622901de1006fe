// The live tails of one event loop: who follows which stream, and the heartbeat of all.
import Engine
import NIOCore
import Wire

struct TailSettings: Sendable {
  var heartbeatInterval = Duration.seconds(15)
  /// What `retry:` tells a browser.
  var reconnectDelay = Duration.seconds(2)
  /// What it tells when the server is in trouble or stops.
  var errorRetryDelay = Duration.seconds(5)
  /// Unsent bytes above which a reader is served from the log; the transport's own limit, so that it says when it fell.
  var unsentBytesMax = 256 << 10
  /// Frames that wait for a round to end; above it the readers go to the log.
  var pendingBytesMax = 32 << 20
  /// Frames of one round.
  var roundBytesMax = 1 << 20
  /// Readers served before the loop does something else.
  var sliceReadersMax = 256
  /// Frames kept for one reader that is about to become level.
  var joinBufferBytesMax = 1 << 20
  /// Of one read of history, when few readers ask; with many each gets less (`historyBytesMax`).
  var readBytesMax = 1 << 20
  /// Records that were given a time before `until` may still be on their way to the disk for this long.
  var lateCommitGrace = Duration.seconds(5)

  init() {}

  init(_ configuration: GatewayConfiguration) {
    heartbeatInterval = configuration.heartbeatInterval
    reconnectDelay = configuration.reconnectDelay
    unsentBytesMax = configuration.unsentBytesMax
  }
}

/// A tail follows its shards once, however many readers it has on this event loop.
final class TailHub {
  let source: any RecordSource
  let executor: any Executor
  let clock: any TimeSource
  let metrics: LoopMetrics
  let settings: TailSettings
  let heartbeat: Heartbeat
  private var tails: [TailKey: StreamTail] = [:]
  /// Readers that are served from the log.
  private var catchingUp = SlotList<TailReader>()
  /// Answers that are not live but read history too.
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

  /// The tail of all shards of `stream`, or of one; made, and followed, at its first reader.
  func tail(of stream: Stream, shardIndex: Int?, mark: String? = nil) -> StreamTail {
    // A changed stream is another object that shares the shards: the first shard stands for them all.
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

  /// Bytes of one read of history: 128 MiB are shared by all that read it on this loop, because an answer to a slow
  /// client lies in memory until it is taken.
  var historyBytesMax: Int {
    let share = (128 << 20) / (catchingUp.count + streamedResponseCount + 1)
    return min(settings.readBytesMax, max(32 << 10, share))
  }

  /// True while few enough read history that each may have a read under way while the last is being sent.
  var mayReadAhead: Bool { catchingUp.count + streamedResponseCount <= 8 }

  // MARK: Time

  private func startTicking() {
    heartbeat.run { [self] in ticked() }
  }

  /// True if there must be a next tick.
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

  /// Sends every live reader away: the server stops. New ones are sent away at once.
  func drain() {
    isDraining = true
    for tail in tails.values { tail.end(.stopping) }
    for slot in 0..<catchingUp.end { catchingUp[slot]?.end(.stopping) }
  }
}

// MARK: - Heartbeats
//
// The one coarse timer behind all heartbeats of a hub, counted in ticks: enough for silence, and free.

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

  /// Whether somebody who was last written to at `lastTick` must be told that it is still connected.
  func isDue(since lastTick: Int) -> Bool { tick - lastTick >= silenceTicks }

  /// Calls `ticked` with each tick until it says that nobody needs the next one. What runs already goes on.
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

// MARK: - Turns of pages
//
// Which pages are made at once on a loop: so many that disks are busy, and so few that sockets are looked at meanwhile.

/// A page of 16 MiB takes its loop tens of milliseconds, and a loop runs all work that is ready before it looks at its
/// sockets again; so pages that are asked for together take turns.
final class PageLimiter {
  /// What the pages being made may come to, together.
  private static let bytesMax = 64 << 20
  /// Later than now, so that the loop looks at its sockets before.
  private static let pause = Duration.microseconds(200)

  private let executor: any Executor
  private var bytes = 0
  private var waiting: [(bytes: Int, begin: () -> Void)] = []
  private var isScheduled = false

  init(on executor: any Executor) { self.executor = executor }

  /// Calls `begin` now, or when enough others are made. Whoever entered leaves.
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

// MARK: - Live roster
//
// Members in the order they came, served a slice at a time while others come and go.

protocol SlotListMember: AnyObject {
  /// Where it stands in its roster; kept by the roster.
  var listSlot: Int { get set }
}

/// Leaving takes constant time and keeps the others' order and slots, so a slice under way passes nobody over and
/// serves nobody twice; `compact` closes the holes between rounds.
struct SlotList<Member: SlotListMember> {
  private var slots: ContiguousArray<Member?> = []
  private(set) var count = 0

  var isEmpty: Bool { count == 0 }
  /// One past the last slot in use: members added later stand at or after it.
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

  /// The member at `slot`; nil for a hole, or past the end when everybody left.
  @inline(__always)
  subscript(slot: Int) -> Member? { slot < slots.count ? slots[slot] : nil }

  /// Closes the holes once they are as many as the members. Slots change: never while a round is under way.
  mutating func compact() {
    guard slots.count > 2 * count + 8 || (count == 0 && !slots.isEmpty) else { return }
    slots.removeAll { $0 == nil }
    for slot in slots.indices { slots[slot]!.listSlot = slot }
  }
}

/// A reader that goes on until it leaves, or the server stops.
protocol LiveReader: SlotListMember {
  func ticked()
  func end()
}

/// Those of one form and event loop, with their heartbeat.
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

  /// True if there must be a next tick.
  private func ticked() -> Bool {
    for slot in 0..<readers.end { readers[slot]?.ticked() }
    readers.compact()
    return !readers.isEmpty
  }

  /// Sends readers away: the server stops. New ones are sent away at once.
  func drain() {
    isDraining = true
    for slot in 0..<readers.end { readers[slot]?.end() }
  }
}
