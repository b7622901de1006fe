// Streams and shards as the rest of the house sees them: immutable descriptions with a few live numbers.
import Storage
import Synchronization
import Wire

/// What a stream is meant to be.
public struct StreamSpec: Sendable, Equatable {
  public var shardCount: Int
  public var retention: Retention
  public var labels: [String: String]
  public var limits: Limits
  public init(
    shardCount: Int = 1, retention: Retention = Retention(age: .seconds(7 * 86_400), bytes: nil),
    labels: [String: String] = [:], limits: Limits = [:]
  ) {
    self.shardCount = shardCount
    self.retention = retention
    self.labels = labels
    self.limits = limits
  }
}

/// A field of a request that may be left out. `.set(nil)` is an explicit null.
public enum Field<Value: Sendable & Equatable>: Sendable, Equatable {
  case absent
  case set(Value)
}

extension Field {
  /// Puts the value that is set in `value`'s place.
  public func patch(_ value: inout Value) {
    if case .set(let wanted) = self { value = wanted }
  }
}

/// The fields of a request that something has otherwise, by their names in requests.
public struct FieldDifferences {
  public var names: [String] = []
  public init() {}

  public mutating func compare<Value>(_ field: Field<Value>, with value: Value, _ name: String) {
    if case .set(let wanted) = field, wanted != value { names.append(name) }
  }
}

/// The fields of a stream that a request names. PUT compares or creates with them, PATCH changes by them.
public struct StreamFields: Sendable, Equatable {
  public var shardCount: Field<Int> = .absent
  public var retentionAge: Field<Duration?> = .absent
  public var retentionBytes: Field<Int?> = .absent
  /// PUT: the labels. PATCH: only those to change, nil to remove.
  public var labels: Field<[String: String?]> = .absent
  public var limits: Field<LimitChanges> = .absent
  public init() {}
}

/// A stream as it stands in the catalog; a change makes a new one that shares the shards.
public final class Stream: Sendable {
  public let name: String
  /// Differs from every other stream that had or will have this name.
  public let incarnation: UInt64
  public let spec: StreamSpec
  public let createdAt: Timestamp
  /// Of its catalog entry: the ETag.
  public let revision: Revision
  public let shards: [Shard]
  /// nil without limits.
  public let quota: Quota?
  public let restores: RestoreHistory

  public convenience init(
    name: String, incarnation: UInt64, spec: StreamSpec, createdAt: Timestamp, revision: Revision,
    shards: [Shard], quota: Quota? = nil
  ) {
    self.init(
      name: name, incarnation: incarnation, spec: spec, createdAt: createdAt, revision: revision,
      shards: shards, quota: quota, restores: RestoreHistory())
  }

  init(
    name: String, incarnation: UInt64, spec: StreamSpec, createdAt: Timestamp, revision: Revision,
    shards: [Shard], quota: Quota?, restores: RestoreHistory
  ) {
    self.restores = restores
    self.name = name
    self.incarnation = incarnation
    self.spec = spec
    self.createdAt = createdAt
    self.revision = revision
    self.shards = shards
    self.quota = quota
  }

  public var version: EntryVersion {
    EntryVersion(incarnation: incarnation, revision: revision)
  }

  /// The shard of a record with this key hash: the hash space is cut into equal ranges.
  public func shard(forKeyHash hash: UInt64) -> Shard {
    shards[Int(hash.multipliedFullWidth(by: UInt64(shards.count)).high)]
  }
}

/// A shard's numbers at one moment.
struct ShardView {
  var earliest: Offset
  var tail: Offset
  /// When a record was appended that was looked up last: subscriptions often wait at one place.
  var knownTime: (offset: Offset, time: Timestamp)?
}

/// A shard's handle: who it is, and its numbers as last published by its owner.
public final class Shard: Sendable {
  public let id: ShardID
  /// Its place in its stream, from 0.
  public let index: Int
  public let shardCount: Int
  /// nil for journals and connector logs.
  let streamName: String?
  /// Where everything about it happens.
  public let executor: any Executor

  private let tailNow: Atomic<UInt64>
  private let earliestNow: Atomic<UInt64>
  private let bytesNow: Atomic<Int>
  private let workNow = Atomic<Int>(0)
  private let removedNow = Atomic<Bool>(false)
  private let epochNow = Atomic<UInt64>(0)
  /// The number of a placement map, 48 bits, and the place of this shard's node in it.
  private let homeNow = Atomic<UInt64>(0)
  private let roomNow = Atomic<Int64>(.min)
  private let timeKnown = Mutex<(offset: Offset, time: Timestamp)?>(nil)
  private let trimWatchers = Mutex(TrimWatchers())
  let local: Confined<LocalState>

  /// What serves it on this node, once something is asked of it.
  final class LocalState {
    var owner: ShardOwner?
    /// Of the idempotency keys that are at home here.
    var keys: IdempotencyClaims?
    /// Of the producers that are at home here.
    var sequences: ProducerSequencer?
    /// In a cluster: the live tail, wherever the owner is.
    var tail: ShardTail?
  }

  init(
    id: ShardID, index: Int, shardCount: Int, executor: any Executor, summary: ShardSummary,
    streamName: String? = nil
  ) {
    self.id = id
    self.streamName = streamName
    self.index = index
    self.shardCount = shardCount
    self.executor = executor
    tailNow = Atomic(summary.tail.rawValue)
    earliestNow = Atomic(summary.earliest.rawValue)
    bytesNow = Atomic(summary.bytes)
    local = Confined(LocalState(), to: executor)
  }

  /// One past the last durable record.
  public var tail: Offset { Offset(tailNow.load(ordering: .acquiring)) }
  /// The first record kept.
  public var earliest: Offset { Offset(earliestNow.load(ordering: .acquiring)) }
  public var bytes: Int { bytesNow.load(ordering: .relaxed) }
  /// True once its stream was deleted.
  public var isRemoved: Bool { removedNow.load(ordering: .acquiring) }

  /// The key hashes that belong here, both ends included.
  public var keyRange: ClosedRange<UInt64> {
    let count = UInt64(shardCount)
    func start(_ index: UInt64) -> UInt64 {
      // The least hash with hash · count >> 64 == index.
      let (quotient, remainder) = count.dividingFullWidth((index, 0))
      return remainder == 0 ? quotient : quotient + 1
    }
    let first = index == 0 ? 0 : start(UInt64(index))
    let last = index == shardCount - 1 ? UInt64.max : start(UInt64(index) + 1) - 1
    return first...last
  }

  /// What this node has appended here since it started, in bytes; each frame counts `frameWork` beside its own.
  var work: Int { workNow.load(ordering: .relaxed) }
  private static let frameWork = 4 << 10

  func publish(tail: Offset, adding frames: [Frame]) {
    let bytes = frames.reduce(0) { $0 + $1.byteCount }
    workNow.wrappingAdd(bytes + frames.count * Self.frameWork, ordering: .relaxed)
    bytesNow.wrappingAdd(bytes, ordering: .relaxed)
    tailNow.store(tail.rawValue, ordering: .releasing)
  }
  func publish(earliest: Offset, bytes: Int) {
    bytesNow.store(bytes, ordering: .relaxed)
    learn(earliest: earliest)
  }
  func publish(roomAt time: Timestamp) { roomNow.store(time.milliseconds, ordering: .relaxed) }
  /// When a stamp has room again that was refused last, because the shard remembers too many.
  public var roomAt: Timestamp { Timestamp(milliseconds: roomNow.load(ordering: .relaxed)) }
  func publishRemoved() { removedNow.store(true, ordering: .releasing) }

  // MARK: Times of records

  /// What subscriptions reckon with, as it is now.
  var view: ShardView {
    ShardView(earliest: earliest, tail: tail, knownTime: timeKnown.withLock { $0 })
  }
  func keep(time: Timestamp, of offset: Offset) { timeKnown.withLock { $0 = (offset, time) } }

  // MARK: In a cluster

  /// Its node in the placement map `serial`, if that was looked up before.
  func home(in serial: UInt64) -> Int? {
    let known = homeNow.load(ordering: .relaxed)
    return known >> 16 == serial ? Int(known & 0xffff) : nil
  }
  func keep(home: Int, in serial: UInt64) {
    homeNow.store(serial << 16 | UInt64(home), ordering: .relaxed)
  }

  /// Under which its owner wrote when that was last heard of.
  var epoch: Epoch { Epoch(epochNow.load(ordering: .relaxed)) }

  /// Takes over what its owner says, unless something newer is known.
  func learn(_ summary: ShardSummary, _ epoch: Epoch) {
    epochNow.max(epoch.rawValue, ordering: .relaxed)
    learn(earliest: summary.earliest)
    guard summary.tail >= tail else { return }
    bytesNow.store(summary.bytes, ordering: .relaxed)
    tailNow.max(summary.tail.rawValue, ordering: .acquiringAndReleasing)
  }
  func learn(earliest: Offset) {
    let (before, now) = earliestNow.max(earliest.rawValue, ordering: .acquiringAndReleasing)
    guard now > before else { return }
    for watcher in trimWatchers.withLock({ $0.all }) { watcher.tell() }
  }

  /// Calls `tell`, on any thread, whenever records were trimmed, for as long as somebody holds what this returns.
  func watchTrims(_ tell: @escaping @Sendable () -> Void) -> TrimWatch {
    let id = trimWatchers.withLock { watchers in
      watchers.lastID += 1
      watchers.all.append(TrimWatchers.Watcher(id: watchers.lastID, tell: tell))
      return watchers.lastID
    }
    return TrimWatch(self, id)
  }

  private struct TrimWatchers {
    struct Watcher {
      let id: UInt64
      let tell: @Sendable () -> Void
    }
    /// In the order in which they came: that of their addresses would make a seed play differently each time.
    var all: [Watcher] = []
    var lastID: UInt64 = 0
  }

  final class TrimWatch: Sendable {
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

  func learn(tail: Offset, addingBytes bytes: Int) {
    guard tail > self.tail else { return }
    bytesNow.wrappingAdd(bytes, ordering: .relaxed)
    tailNow.max(tail.rawValue, ordering: .acquiringAndReleasing)
  }
}
