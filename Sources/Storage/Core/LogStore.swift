// The Engine's storage interface: a durable log for each shard, written by one fenced owner.
//
// `EmbeddedStore` and `JetStreamStore` implement it, so nothing here may assume local files. A store appends a shard's
// frames in order and may batch them. It later reports that they are durable, or that their outcome is unknown.
import Wire

public protocol LogStore: AnyObject, Sendable {
  /// The executor on which calls marked *(shard's executor)* must run and the shard's client is called. It never
  /// changes.
  func executor(of shard: ShardID) -> any Executor

  /// The state of each shard when the store was opened.
  var recovered: [ShardID: ShardSummary] { get }

  /// Acquires `shard` for `epoch`, fences lower epochs and replies with the state that an owner needs. An unknown shard
  /// is empty. Fails with `.fenced` if a higher epoch owns it. *(shard's executor; replies there)*
  func open(
    _ shard: ShardID, epoch: Epoch, client: any LogClient,
    reply: @escaping @Sendable (Result<ShardRecovery, LogError>) -> Void)

  /// The size of the largest frame that `append` accepts.
  var frameBytesMax: Int { get }

  /// Queues a records frame, which must start where the previous one ended. The client is later notified with
  /// `committed` or `undecided`. *(shard's executor)*
  func append(_ frame: Frame)

  /// The bytes that may still be queued before the caller should apply backpressure; may be negative. It stays positive
  /// on a full disk, so that appends fail with the real cause, `.full`. *(shard's executor)*
  func room(for shard: ShardID) -> Int

  /// Durably raises the shard's earliest offset to `before`, which must not exceed the durable tail. Ordered with
  /// appends. The client is notified with `trimmed`, and space is freed later. *(shard's executor)*
  func trim(_ shard: ShardID, before: Offset, epoch: Epoch)

  /// The offset below which `policy` has expired whole segments, or nil. *(shard's executor)*
  func expired(_ shard: ShardID, policy: Retention, now: Timestamp) -> Offset?

  /// Reads durable records starting at `from`: at least one complete frame, and otherwise about `bytesMax` bytes at
  /// most. *(shard's executor; replies on `executor`)*
  func read(
    _ shard: ShardID, from: Offset, bytesMax: Int, on executor: any Executor,
    reply: @escaping @Sendable (ReadOutcome) -> Void)

  func seek(
    _ key: KeyDigest, in shard: ShardID, from: Offset, on executor: any Executor,
    reply: @escaping @Sendable (KeyRun) -> Void)

  /// The first durable record at or after `time`, or the tail. *(shard's executor; replies on `executor`)*
  func find(
    _ time: Timestamp, in shard: ShardID, on executor: any Executor,
    reply: @escaping @Sendable (Result<Offset, LogError>) -> Void)

  /// Hands the shard over to another node: writes the queued frames and a state snapshot for the next owner, and stops
  /// calling the client. *(shard's executor; replies there)*
  func release(_ shard: ShardID, reply: @escaping @Sendable () -> Void)

  /// Deletes the shard and stops calling its client. Space is freed later. *(shard's executor)*
  func remove(_ shard: ShardID)

  /// Writes the queued frames and a checkpoint, and releases all resources. Replies on any executor.
  func close(reply: @escaping @Sendable () -> Void)

  /// Why appends cannot be accepted now, for example a full disk, or nil if they can. Thread-safe.
  var unready: String? { get }

  /// Messages about persistent problems that do not stop appends yet. Thread-safe.
  var warnings: [String] { get }

  /// Informational notices for the operator. Thread-safe.
  var remarks: [String] { get }

  /// Replies with whether a log was ever created for `shard`, without opening it, or with nil if that cannot be
  /// determined now. Only a cluster's store is asked. *(shard's executor; replies there)*
  func hasLog(_ shard: ShardID, reply: @escaping @Sendable (Bool?) -> Void)

  /// Sets the number of nodes that write to a shared store. Thread-safe.
  func setNodeCount(_ count: Int)

  /// Describes the limit behind `LogError.full` and how to free space. Nil if that limit is the local disk.
  var storageLimit: String? { get }

  /// The servers that store the logs, or nil for local storage. Thread-safe.
  var servers: LogServers? { get }

  /// Counters and gauges for `/metrics`. Thread-safe.
  var metrics: [MetricSample] { get }
}

/// A store that knows the timestamp of each shard's last record without opening the shard.
package protocol RecoveredTimestamps {
  /// The timestamps when the store was opened. Shards that never had a record are omitted.
  var recoveredTimestamps: [ShardID: Timestamp] { get }
}

/// The status of the servers that store a cluster's logs.
public struct LogServers: Sendable, Equatable {
  /// The number of servers, or nil if they have not reported it.
  public var total: Int?
  /// The replication factor.
  public var copies: Int
  /// The names of unreachable servers. The list may be incomplete if there are more servers than replicas.
  public var absent: [String]
  /// The reachable servers whose replicas are behind, each with the number of those logs.
  package var catchingUp: [String: Int] = [:]
  /// Why pools are unsafe on these servers, or nil.
  package var poolHazard: String?

  package init(total: Int? = nil, copies: Int, absent: [String]) {
    self.total = total
    self.copies = copies
    self.absent = absent
  }
}

extension LogStore {
  /// Finds the next range at or after `from` that may contain `key`. A store without key filters returns all remaining
  /// offsets. *(shard's executor; replies on `executor`)*
  public func seek(
    _ key: KeyDigest, in shard: ShardID, from: Offset, on executor: any Executor,
    reply: @escaping @Sendable (KeyRun) -> Void
  ) {
    executor.execute { reply(KeyRun(offsets: from..<Offset(.max))) }
  }

  /// A store that is not shared has nothing to hand over.
  public func release(_ shard: ShardID, reply: @escaping @Sendable () -> Void) {
    executor(of: shard).execute(reply)
  }

  public func hasLog(_ shard: ShardID, reply: @escaping @Sendable (Bool?) -> Void) {
    executor(of: shard).execute { reply(nil) }
  }

  public func setNodeCount(_ count: Int) {}
  public var storageLimit: String? { nil }
  public var servers: LogServers? { nil }
  public var warnings: [String] { [] }
  public var remarks: [String] { [] }
}

/// The owner of a shard, which the store notifies on the shard's executor.
public protocol LogClient: AnyObject {
  /// Reports that `frames` are durable and readable. Frames are reported in order and without gaps. A closing frame
  /// may have no records.
  func log(_ shard: ShardID, committed frames: [Frame])
  /// Reports that the store dropped all unacknowledged frames and trims, and continues after the last committed frame.
  /// With `.full`, `.fenced` and `.gone` they had no effect. Otherwise their outcome is unknown.
  func log(_ shard: ShardID, undecided error: LogError)
  /// Reports a durable trim. `bytes` is the remaining size of the shard.
  func log(_ shard: ShardID, trimmed earliest: Offset, bytes: Int)
  /// The shard's share of its stream's retention. From `open` until the first call to `expired`, the store uses it to
  /// size the units in which records expire.
  var retention: Retention { get }
}

extension LogClient {
  public var retention: Retention { Retention(age: nil, bytes: nil) }
}

/// The offset range and size of a shard.
public struct ShardSummary: Sendable, Equatable {
  public var earliest: Offset
  public var tail: Offset
  /// The size of the retained frames.
  public var bytes: Int
  /// Whether `tail` is final.
  package var isClosed = false
  public init(earliest: Offset, tail: Offset, bytes: Int) {
    self.earliest = earliest
    self.tail = tail
    self.bytes = bytes
  }
}

/// The state that a new owner needs in order to continue a shard.
public struct ShardRecovery: Sendable {
  public var summary: ShardSummary
  /// The timestamp of the last frame.
  public var lastTimestamp: Timestamp
  /// Deduplication metadata of recent frames, in offset order.
  public var stamps: [StampedRange] {
    get { keys.merged(with: listedStamps) }
    set { (listedStamps, keys) = (newValue, ShardKeys()) }
  }
  /// The idempotency keys of `stamps` that the store provides in compact form.
  package var keys = ShardKeys()
  package typealias KeysReply = @Sendable (Result<ShardKeys, LogError>) -> Void
  /// Set instead of `keys` if the store has deferred reading them. No frame with a key may be appended until it has
  /// succeeded. *(shard's executor; replies on any executor)*
  package var loadKeys: (@Sendable (@escaping KeysReply) -> Void)?
  /// The rest of `stamps`. Any keys in it follow those in `keys`.
  package var listedStamps: [StampedRange]
  /// Another node owned the shard and may not have noticed yet that it is fenced.
  public var hasFormerOwner: Bool
  package var writeState = WriteState()
  public init(
    summary: ShardSummary, lastTimestamp: Timestamp, stamps: [StampedRange],
    hasFormerOwner: Bool = false
  ) {
    self.summary = summary
    self.lastTimestamp = lastTimestamp
    listedStamps = stamps
    self.hasFormerOwner = hasFormerOwner
  }
}

/// The deduplication metadata (producer sequence or idempotency key) of a frame, and the offsets of its records.
public struct StampedRange: Sendable, Equatable {
  public var extras: FrameExtras
  public var offsets: Range<Offset>
  public var timestamp: Timestamp
  public init(extras: FrameExtras, offsets: Range<Offset>, timestamp: Timestamp) {
    self.extras = extras
    self.offsets = offsets
    self.timestamp = timestamp
  }
}

/// Records expire when either limit is exceeded. A nil limit does not apply.
public struct Retention: Sendable, Equatable {
  public var age: Duration?
  public var bytes: Int?
  public init(age: Duration?, bytes: Int?) {
    self.age = age
    self.bytes = bytes
  }

  /// Returns the limits of one shard, which gets an equal part of the stream's size limit.
  package func share(of shardCount: Int) -> Retention {
    Retention(age: age, bytes: bytes.map { $0 / shardCount })
  }
}

public enum ReadOutcome: Sendable {
  /// The first frame contains the requested offset and may start before it.
  case frames(FrameChunk)
  /// The requested offset is the durable tail.
  case atTail
  case trimmed(earliest: Offset)
  case beyondTail(Offset)
  case failed(LogError)
}

extension ReadOutcome {
  /// The outcome of a read from `offset`, which is not before `tail`.
  package init(at offset: Offset, tail: Offset) {
    self = offset == tail ? .atTail : .beyondTail(tail)
  }

  /// The frames that were read, or nil if the offset is trimmed or not yet written.
  package func chunk() throws(LogError) -> FrameChunk? {
    switch self {
    case .frames(let chunk): return chunk
    case .trimmed, .atTail, .beyondTail: return nil
    case .failed(let error): throw error
    }
  }

  /// The offset at which a scan that skips trimmed records continues. Nil at the end of the shard or after a failure.
  package var nextOffset: Offset? {
    switch self {
    case .frames(let chunk): chunk.end
    case .trimmed(let earliest): earliest
    case .atTail, .beyondTail, .failed: nil
    }
  }
}

public enum LogError: Error, Sendable, Equatable {
  /// Another epoch owns the shard.
  case fenced(by: Epoch)
  /// The disk is full. The queued frames had no effect.
  case full
  /// The device failed to write or sync; the frames may or may not survive.
  case device(String)
  /// Stored data is corrupt.
  case damaged(file: String, position: Int, String)
  /// The NATS servers did not respond in time. Reopening the shard shows whether the queued frames were stored.
  case lost(String)
  /// The bucket did not respond, or lacks an object.
  case bucket(String)
  /// The shard was removed, or the store is closed.
  case gone
}

/// One metric with its labels, for `/metrics`.
public struct MetricSample: Sendable {
  public enum Kind: String, Sendable { case counter, gauge, histogram }
  public var name: String
  public var help: String
  public var kind: Kind
  public var labels: [(name: String, value: String)]
  public var value: Double
  /// Replaces `value` if the kind is `.histogram`.
  public var histogram: LatencyHistogram?

  public init(_ name: String, _ help: String, _ histogram: LatencyHistogram) {
    self.init(name, .histogram, help, value: 0)
    self.histogram = histogram
  }

  public init(
    _ name: String, _ kind: Kind, _ help: String, labels: [(name: String, value: String)] = [],
    value: Double
  ) {
    self.name = name
    self.help = help
    self.kind = kind
    self.labels = labels
    self.value = value
  }
}

extension LogError: CustomStringConvertible {
  public var description: String { reason }
}

extension Sequence<Frame> {
  /// The offset after the last record, or nil if the records are not contiguous from `start`. Checks invariants.
  package func endOfContiguousRecords(from start: Offset) -> Offset? {
    reduce(start) { $1.kind != .records ? $0 : $0 == $1.baseOffset ? $1.endOffset : nil }
  }
}

extension LogError {
  /// Whether a remote store failed, so that a later attempt may succeed.
  package var isTemporary: Bool {
    switch self {
    case .lost, .bucket: true
    case .fenced, .full, .device, .damaged, .gone: false
    }
  }

  /// A message for the operator.
  public var reason: String {
    switch self {
    case .full: "the disk is full"
    case .device(let reason), .lost(let reason): reason
    case .bucket(let reason): "object storage: \(reason)"
    case .damaged(let file, let position, let what):
      "\(file) is corrupt at byte \(position): \(what)"
    case .fenced(let epoch): "the shard is owned by epoch \(epoch)"
    case .gone: "the shard was removed"
    }
  }
}
