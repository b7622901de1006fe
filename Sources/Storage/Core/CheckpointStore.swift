// The interface to a lane's checkpoints: the location of each shard's records, and its deduplication metadata.
import Wire

/// Everything that one checkpoint changes. It is committed atomically.
public struct CheckpointChange: Sendable {
  /// Shards whose row is new or has changed.
  public var shards: [ShardCheckpoint] = []
  /// Segments that are new or have grown.
  public var segments: [SegmentCheckpoint] = []
  public var removedSegments: [(shard: ShardID, baseOffset: Offset)] = []
  public var removedShards: [ShardID] = []
  /// Deduplication metadata of the frames that are now in segments, in offset order within each shard. The store keeps
  /// the last five entries per producer and shard, and all idempotency keys.
  public var stamps: [(shard: ShardID, stamp: StampedRange)] = []
  /// The keys of shards that arrive from another lane's SQLite store.
  package var movedKeys: [(shard: ShardID, keys: ShardKeys)] = []
  /// All commit groups up to this sequence number are in segments.
  public var logSequence: UInt64 = 0
  /// Idempotency keys older than this are deleted, except for those of the `KeyAllowance`.
  public var keysSince = Timestamp(milliseconds: .min)
  /// Producer entries older than this are deleted.
  public var producersSince = Timestamp(milliseconds: .min)
  public init() {}
}

public struct ShardCheckpoint: Sendable, Equatable {
  public var shard: ShardID
  public var earliest: Offset
  public var tail: Offset
  public var lastTimestamp: Timestamp
  public var epoch: Epoch
  package var writeState = WriteState()
  public init(
    shard: ShardID, earliest: Offset, tail: Offset, lastTimestamp: Timestamp, epoch: Epoch
  ) {
    self.shard = shard
    self.earliest = earliest
    self.tail = tail
    self.lastTimestamp = lastTimestamp
    self.epoch = epoch
  }
}

public struct SegmentCheckpoint: Sendable, Equatable {
  public var shard: ShardID
  public var baseOffset: Offset
  /// The offset after the last record.
  public var endOffset: Offset
  public var bytes: Int
  public var firstTimestamp: Timestamp
  public var lastTimestamp: Timestamp
  public init(
    shard: ShardID, baseOffset: Offset, endOffset: Offset, bytes: Int, firstTimestamp: Timestamp,
    lastTimestamp: Timestamp
  ) {
    self.shard = shard
    self.baseOffset = baseOffset
    self.endOffset = endOffset
    self.bytes = bytes
    self.firstTimestamp = firstTimestamp
    self.lastTimestamp = lastTimestamp
  }
}

/// The contents of a checkpoint store, except for the deduplication metadata, which can have millions of entries.
public struct CheckpointState: Sendable {
  /// Sorted by shard.
  public var shards: [ShardCheckpoint] = []
  /// Sorted by shard, then by base offset.
  public var segments: [SegmentCheckpoint] = []
  /// The shards that have deduplication metadata, in ascending order.
  public var stampedShards: [ShardID] = []
  public var logSequence: UInt64 = 0
  /// True if nothing was ever committed, not even an empty change. For a lane in use, this means that data was lost.
  public var isNew = false
  public init() {}
}

/// Stores one lane's checkpoints. Calls block and must not overlap.
public protocol CheckpointStore: AnyObject, Sendable {
  func load() throws(MetaError) -> CheckpointState
  /// Returns the shard's deduplication metadata in offset order.
  func stamps(of shard: ShardID) throws(MetaError) -> [StampedRange]
  /// Durable on return. Removals are applied first, so one change may remove a shard and add it again.
  func commit(_ change: CheckpointChange) throws(MetaError)
  func close()
}
