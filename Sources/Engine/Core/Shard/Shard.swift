// The handle of a shard, whose offsets any thread can read.
import Synchronization
import Wire

/// A snapshot of a shard's offsets.
package struct ShardView {
  package var earliest: Offset
  package var tail: Offset
  /// The most recently looked-up record timestamp, cached because subscriptions often wait at the same offset.
  package var knownTime: (offset: Offset, time: Timestamp)?

  package init(earliest: Offset, tail: Offset, knownTime: (offset: Offset, time: Timestamp)? = nil)
  {
    self.earliest = earliest
    self.tail = tail
    self.knownTime = knownTime
  }
}

/// The handle of a shard: its identity, and the offsets that its owner last published.
package final class Shard: Sendable {
  package let id: ShardID
  /// The shard's index in its stream.
  package let index: Int
  package let shardCount: Int
  /// Nil for journals and connector logs.
  package let streamName: String?
  /// The executor on which all of the shard's operations run.
  package let executor: any Executor

  private let publishedTail: Atomic<UInt64>
  private let publishedEarliest: Atomic<UInt64>
  private let publishedBytes: Atomic<Int>
  private let totalWork = Atomic<Int>(0)
  private let publishedRemoved = Atomic<Bool>(false)
  private let publishedClosed: Atomic<Bool>
  private let knownEpoch = Atomic<UInt64>(0)
  /// The cached placement: the map's version in the upper 48 bits, and the owner's node index in the lower 16.
  private let cachedPlacement = Atomic<UInt64>(0)
  private let capacityAt = Atomic<Int64>(.min)
  private let timeKnown = Mutex<(offset: Offset, time: Timestamp)?>(nil)
  private let trimWatchers = Mutex(TrimWatchers())
  private let publishedGeneration = Atomic<UInt64>(0)
  private let hasErasures = Atomic(false)
  private let publishedErasures = Mutex<ShardErasures?>(nil)
  package let local: Confined<LocalState>
  package let activity = ShardActivity()
  package let use = StreamUse()
  /// The claims for the idempotency keys that this shard coordinates.
  package let keyClaims = IdempotencyClaims()

  /// The objects that serve the shard on this node. Each is created on first use.
  package final class LocalState {
    package var owner: ShardOwner?
    /// The sequencer for the producers that this shard coordinates.
    package var sequences: ProducerSequencer?
    /// The live tail in a cluster, where the owner may be on another node.
    package var tail: ShardTail?
  }

  init(
    id: ShardID, index: Int, shardCount: Int, executor: any Executor, summary: ShardSummary,
    streamName: String? = nil, lastRecordAt: Timestamp? = nil
  ) {
    self.id = id
    self.streamName = streamName
    self.index = index
    self.shardCount = shardCount
    self.executor = executor
    publishedTail = Atomic(summary.tail.rawValue)
    publishedEarliest = Atomic(summary.earliest.rawValue)
    publishedBytes = Atomic(summary.bytes)
    publishedClosed = Atomic(summary.isClosed)
    local = Confined(LocalState(), to: executor)
    if let lastRecordAt { activity.setLastRecord(at: lastRecordAt) }
  }

  /// The offset after the last durable record.
  package var tail: Offset { Offset(publishedTail.load(ordering: .acquiring)) }
  /// The offset of the first retained record.
  package var earliest: Offset { Offset(publishedEarliest.load(ordering: .acquiring)) }
  package var bytes: Int { publishedBytes.load(ordering: .relaxed) }
  /// The tail, if the shard is closed and so gets no more records.
  package var finalTail: Offset? { publishedClosed.load(ordering: .acquiring) ? tail : nil }
  /// Whether the shard's stream was deleted.
  package var isRemoved: Bool { publishedRemoved.load(ordering: .acquiring) }

  /// The key hashes that belong to this shard.
  package var keyRange: ClosedRange<UInt64> {
    let count = UInt64(shardCount)
    func start(_ index: UInt64) -> UInt64 {
      // The lowest hash for which (hash * count) >> 64 equals `index`.
      let (quotient, remainder) = count.dividingFullWidth((index, 0))
      return remainder == 0 ? quotient : quotient + 1
    }
    let first = index == 0 ? 0 : start(UInt64(index))
    let last = index == shardCount - 1 ? UInt64.max : start(UInt64(index) + 1) - 1
    return first...last
  }

  /// The bytes that this node has appended to the shard since it started, plus `frameWork` per frame.
  package var work: Int { totalWork.load(ordering: .relaxed) }
  private static let frameWork = 4 << 10

  func publish(tail: Offset, adding frames: [Frame]) {
    let bytes = frames.reduce(0) { $0 + $1.byteCount }
    totalWork.wrappingAdd(bytes + frames.count * Self.frameWork, ordering: .relaxed)
    publishedBytes.wrappingAdd(bytes, ordering: .relaxed)
    publishedTail.store(tail.rawValue, ordering: .releasing)
  }
  func publish(earliest: Offset, bytes: Int) {
    publishedBytes.store(bytes, ordering: .relaxed)
    advance(earliest: earliest)
  }
  func publish(roomAt time: Timestamp) { capacityAt.store(time.milliseconds, ordering: .relaxed) }
  /// The time at which the deduplication table that last rejected a request has capacity again.
  package var roomAt: Timestamp { Timestamp(milliseconds: capacityAt.load(ordering: .relaxed)) }
  func publishRemoved() {
    publishedRemoved.store(true, ordering: .releasing)
    // The follower of a closed shard on another node has no other way to learn of this.
    notifyWatchers(of: .close)
  }

  // MARK: Erasure

  /// Rises with every erasure of the stream, and is 0 before the first. Records that were read under an earlier
  /// generation must be read again.
  package var erasureGeneration: UInt64 { publishedGeneration.load(ordering: .acquiring) }
  /// The erased records that may still be stored.
  package var erasureMask: ErasureMask? { erasures?.mask }
  var erasures: ShardErasures? {
    hasErasures.load(ordering: .acquiring) ? publishedErasures.withLock { $0 } : nil
  }

  /// Every mask is in place before any generation rises, because readers use one shard's generation for the stream.
  static func publish(_ erasures: StreamErasures, to shards: [Shard]) {
    for shard in shards {
      let next = ShardErasures(erasures, of: shard)
      shard.publishedErasures.withLock { $0 = next }
      shard.hasErasures.store(true, ordering: .releasing)
    }
    for shard in shards {
      shard.publishedGeneration.store(erasures.revision, ordering: .releasing)
    }
  }

  // MARK: Record timestamps

  /// A snapshot for subscriptions.
  package var view: ShardView {
    ShardView(earliest: earliest, tail: tail, knownTime: timeKnown.withLock { $0 })
  }
  package func keep(time: Timestamp, of offset: Offset) {
    timeKnown.withLock { $0 = (offset, time) }
  }

  // MARK: In a cluster

  /// Returns the owner's cached node index, if it was computed for the placement map with this version.
  func home(in serial: UInt64) -> Int? {
    let known = cachedPlacement.load(ordering: .relaxed)
    return known >> 16 == serial ? Int(known & 0xffff) : nil
  }
  func keep(home: Int, in serial: UInt64) {
    cachedPlacement.store(serial << 16 | UInt64(home), ordering: .relaxed)
  }

  /// The last known epoch of the shard's owner.
  var epoch: Epoch { Epoch(knownEpoch.load(ordering: .relaxed)) }

  /// Applies the status that the owner reported, unless a newer one is known.
  func advance(_ summary: ShardSummary, _ epoch: Epoch) {
    knownEpoch.max(epoch.rawValue, ordering: .relaxed)
    advance(earliest: summary.earliest)
    guard summary.tail >= tail else { return }
    publishedBytes.store(summary.bytes, ordering: .relaxed)
    publishedTail.max(summary.tail.rawValue, ordering: .acquiringAndReleasing)
    if summary.isClosed { advance(finalTail: summary.tail) }
  }
  func advance(finalTail: Offset) {
    publishedTail.max(finalTail.rawValue, ordering: .acquiringAndReleasing)
    guard !publishedClosed.exchange(true, ordering: .acquiringAndReleasing) else { return }
    notifyWatchers(of: .close)
  }
  package func advance(earliest: Offset) {
    let (before, now) = publishedEarliest.max(earliest.rawValue, ordering: .acquiringAndReleasing)
    guard now > before else { return }
    notifyWatchers(of: .trim)
  }

  private func notifyWatchers(of event: TrimWatchers.Event) {
    for watcher in trimWatchers.withLock({ $0.all }) where watcher.event == event {
      watcher.notify()
    }
  }

  /// Calls `notify` on any thread after each trim, for as long as the caller retains the result.
  package func watchTrims(_ notify: @escaping @Sendable () -> Void) -> TrimWatch {
    watch(.trim, notify)
  }

  /// Calls `notify` on any thread when `finalTail` becomes known, if the caller still retains the result. Check
  /// `finalTail` after this call, because it may be known already. Records before it may still be in flight to
  /// followers. In a cluster, a node learns of the close while it follows the shard, or from `Engine.refresh`.
  /// `notify` is also called when the shard is removed.
  package func watchClose(_ notify: @escaping @Sendable () -> Void) -> TrimWatch {
    watch(.close, notify)
  }

  private func watch(_ event: TrimWatchers.Event, _ notify: @escaping @Sendable () -> Void)
    -> TrimWatch
  {
    let id = trimWatchers.withLock { watchers in
      watchers.lastID += 1
      watchers.all.append(TrimWatchers.Watcher(id: watchers.lastID, event: event, notify: notify))
      return watchers.lastID
    }
    return TrimWatch(self, id)
  }

  private struct TrimWatchers {
    enum Event { case trim, close }
    struct Watcher {
      let id: UInt64
      let event: Event
      let notify: @Sendable () -> Void
    }
    /// An array in order of registration. Ordering by address would make simulations nondeterministic.
    var all: [Watcher] = []
    var lastID: UInt64 = 0
  }

  package final class TrimWatch: Sendable {
    private let shard: Shard
    private let id: UInt64

    fileprivate init(_ shard: Shard, _ id: UInt64) {
      self.shard = shard
      self.id = id
    }

    deinit {
      let id = id
      _ = shard.trimWatchers.withLock { $0.all.remove(at: $0.all.partitionPoint { $0.id < id }) }
    }
  }

  package func advance(tail: Offset, addingBytes bytes: Int) {
    guard tail > self.tail else { return }
    publishedBytes.wrappingAdd(bytes, ordering: .relaxed)
    publishedTail.max(tail.rawValue, ordering: .acquiringAndReleasing)
  }
}
