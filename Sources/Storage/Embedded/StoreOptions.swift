// The embedded store's options, its startup errors and its recovery report.
import NIOCore
import StorageCore
import Wire

/// The defaults suit a server. Tests and the simulator use tiny sizes.
package struct StoreOptions: Sendable {
  /// The size of a write-ahead log file, which is filled with zeros once and then reused. It limits `frameBytesMax`.
  package var walFileBytes = 32 << 20
  /// The maximum number of log files per lane. Commits stall while all of them wait for a checkpoint.
  package var walFilesPerLane = 8
  /// Commit groups are aligned and padded to this size, so that a sector with committed data is never rewritten and the
  /// kernel never has to read a page in order to write it.
  package var walBlockBytes = 4096
  /// The maximum payload of a commit group, unless a single frame is larger.
  package var groupBytesMax = 4 << 20
  /// The limit per lane on frames that are not yet durable, which `room(for:)` is based on.
  package var stagedBytesMax = 16 << 20
  /// The size of each lane's cache of recent commit groups.
  package var cacheBytes = 16 << 20
  /// The maximum size of a segment. A segment also ends at a quarter of its shard's retention size, an eighth of its
  /// retention age, or a quarter of the time for which a tiered shard keeps records locally.
  package var segmentBytes = 64 << 20
  /// The approximate amount of a segment that one index entry or key filter covers.
  package var indexEveryBytes = 64 << 10
  /// The maximum number of segment files that all lanes together keep open for reading.
  package var openFilesMax = 256
  /// The maximum number of segment files that one checkpoint keeps open.
  package var checkpointFilesMax = 96
  /// The number of blocking executors for reads.
  package var readers = 2
  /// The time from a lane's first change to the checkpoint that includes it.
  package var checkpointDelay = Duration.seconds(10)
  /// The delay before a failed checkpoint is retried, and between polls for free disk space.
  package var retryDelay = Duration.seconds(1)
  /// A checkpoint that changes more shards than this syncs the whole file system once instead of each file.
  package var syncsEachMax = 64
  /// Appends are rejected while less than this is free per lane, because checkpoints still need space to copy the logs
  /// into segments.
  package var reserveBytes = 256 << 20
  /// Provides the space to open the store, trim shards and record checkpoints on a completely full disk.
  package var emergencyReserve: DiskReserve?
  /// How long after a shard's removal, or the store's opening, a lane starts to overwrite the old records in its log
  /// files. nil leaves them until the files are reused.
  package var erasureDelay: Duration?
  /// Blocks the calling thread. Background work is paced only if this is set.
  package var sleep: (@Sendable (Duration) -> Void)?
  /// The minimum time for which idempotency keys are kept.
  package var keysKept = Duration.seconds(660)
  /// The minimum time for which an idle producer's last sequence numbers are kept.
  package var producersKept = Duration.seconds(7 * 86_400)
  /// The lowest shard ID that the catalog has not allocated. Records at or above it prove that the catalog is outdated
  /// or belongs to another store. Nil disables the check.
  package var shardsBelow: ShardID?
  /// Truncates a write-ahead log at the first corruption instead of failing to start.
  package var truncatesDamaged = false
  /// A random number, used only for a new directory. Group header checksums include it, so that record data cannot be
  /// mistaken for a header.
  package var salt: UInt64

  package init(salt: UInt64) { self.salt = salt }

  /// The size of the largest frame that `append` accepts.
  package var frameBytesMax: Int { walFileBytes - walBlockBytes }
}

/// Why the store did not open. Unless the cause is a disk error, nothing was changed.
package enum StoreOpenError: Error, Sendable, Equatable {
  /// Another process has locked the directory. Carries its process ID, if that is known.
  case locked(by: Int32?)
  case disk(DiskError)
  case checkpoint(lane: Int, MetaError)
  /// The directory is not a Millrace store, or has an unknown format version.
  case foreign(file: String, String)
  /// Files are missing or come from different copies of the directory. Truncation cannot repair this.
  case mismatched(file: String, String)
  /// Acknowledged records are corrupt. Lists the first corruption in each affected lane.
  case damaged([LogDamage])
}

/// The first corruption in a lane's write-ahead log, and the records that truncating the log there would drop.
package struct LogDamage: Sendable, Equatable {
  package var file: String
  package var position: Int
  package var reason: String
  /// Sorted by shard.
  package var losses: [RecordLoss]
  /// Bytes after the corruption that belong to no recognizable frame. Their records are missing from `losses`.
  package var unknownBytes: Int
  /// Other corrupt groups after this one.
  package var further: [Place]

  package struct Place: Sendable, Equatable {
    package var file: String
    package var position: Int
    package var reason: String
  }
}

/// A range of one shard's records that was lost to corruption, or that recovery repaired.
package struct RecordLoss: Sendable, Equatable {
  package var shard: ShardID
  /// For a loss, from the shard's tail after truncation to the last recognizable record.
  package var offsets: Range<Offset>
  /// The size of the recognizable frames.
  package var bytes: Int

  package init(shard: ShardID, offsets: Range<Offset>, bytes: Int) {
    self.shard = shard
    self.offsets = offsets
    self.bytes = bytes
  }
}

/// The actions that recovery took when the store was opened.
package struct RecoveryReport: Sendable, Equatable {
  package var replayedFrames = 0
  package var replayedBytes = 0
  /// The truncations that `truncatesDamaged` caused.
  package var dropped: [LogDamage] = []
  /// Shards that were on disk but not among `liveShards`.
  package var removedShards: [ShardID] = []
  /// The previous number of lanes, if it changed.
  package var lanesBefore: Int?
  package init() {}
}
