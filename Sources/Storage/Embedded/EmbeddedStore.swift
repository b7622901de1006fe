// The embedded log store: lanes of write-ahead logs, and segments behind them, on one machine's disk.
import Wire

/// Layout below the data directory: `millrace.store` says what it is; `lanes/N/wal-K.log` are the logs;
/// `shards/ID÷1000/ID/BASE.seg` are the records. What each shard has is in the lanes' checkpoint stores.
public final class EmbeddedStore: LogStore {
  /// What opening found and did.
  public let report: RecoveryReport
  public let recovered: [ShardID: ShardSummary]
  public let frameBytesMax: Int
  /// The corruption that readers and backups have found since the store was opened.
  public let corruption: CorruptionLog
  private let reserve: DiskReserve?
  let lanes: [Confined<Lane>]
  private let counters: [LaneCounters]
  private let reader: SegmentReader

  /// Opens the store, or makes a new one; blocks until it is ready. Nothing here runs on threads other than the
  /// caller's and the given executors.
  /// - Parameter lanes: one or more; shard `s` lives on `lanes[s % lanes.count]`.
  /// - Parameter blocking: makes an executor that may block, named for what it does; the caller stops it after
  ///   `close` has replied.
  /// - Parameter checkpoints: the checkpoint store of the lane with this number, below `lanes/N`. Numbers are never
  ///   used again: when the number of lanes changes, the new ones get new numbers, and the old files are removed.
  /// - Parameter liveShards: shards that are on disk and not among these are dropped; nil keeps all.
  /// - Parameter news: hears at once when something begins to fail, then seldom, and when it succeeds again; on the
  ///   lane's executor.
  public static func open(
    options: StoreOptions, disk: any Disk, lanes: [any Executor],
    blocking: (String) -> any Executor, time: any TimeSource,
    checkpoints: (Int) throws(MetaError) -> any CheckpointStore, liveShards: Set<ShardID>?,
    news: @escaping @Sendable (StoreNews) -> Void = { _ in }
  ) throws(StoreOpenError) -> EmbeddedStore {
    precondition(!lanes.isEmpty, "a store has a lane")
    options.check()
    var opening = StoreOpening(options: options, disk: disk, time: time, liveShards: liveShards)
    let opened = try opening.run(laneCount: lanes.count, checkpoints)
    let reader = SegmentReader(disk: disk, options: options)
    let readers = (0..<options.readers).map { blocking("read-\($0)") }
    let corruption = CorruptionLog()
    options.emergencyReserve?.refill()
    var store: [Lane] = []
    for (index, lane) in opened.enumerated() {
      let checkpointExecutor = blocking("checkpoint-\(index)")
      let parts = Lane.Parts(
        number: lane.number, salt: opening.salt, options: options, disk: disk, time: time,
        executor: lanes[index], committer: blocking("commit-\(index)"),
        checkpointExecutor: checkpointExecutor, checkpointer: lane.checkpointer,
        reader: reader, readers: readers, reserveBytes: options.reserveBytes * lanes.count,
        corruption: corruption, news: news)
      store.append(Lane(parts, taking: lane))
    }
    return EmbeddedStore(
      report: opening.report, lanes: store, reader: reader, frameBytesMax: options.frameBytesMax)
  }

  private init(
    report: RecoveryReport, lanes: [Lane], reader: SegmentReader, frameBytesMax: Int
  ) {
    self.report = report
    self.frameBytesMax = frameBytesMax
    self.reader = reader
    corruption = lanes[0].parts.corruption
    reserve = lanes[0].options.emergencyReserve
    var recovered: [ShardID: ShardSummary] = [:]
    for lane in lanes { recovered.merge(lane.shards.mapValues(\.summary)) { one, _ in one } }
    self.recovered = recovered
    counters = lanes.map(\.counters)
    self.lanes = lanes.map(\.confined)
    for lane in self.lanes { lane.executor.execute { lane.value.start() } }
  }

  private func lane(of shard: ShardID) -> Confined<Lane> {
    lanes[Int(shard.rawValue % UInt64(lanes.count))]
  }

  public func executor(of shard: ShardID) -> any Executor { lane(of: shard).executor }

  public func open(
    _ shard: ShardID, epoch: Epoch, client: any LogClient,
    reply: @escaping @Sendable (Result<ShardRecovery, LogError>) -> Void
  ) {
    lane(of: shard).value.open(shard, epoch: epoch, client: client, reply: reply)
  }

  public func append(_ frame: Frame) { lane(of: frame.shard).value.append(frame) }

  public func room(for shard: ShardID) -> Int { lane(of: shard).value.room() }

  public func trim(_ shard: ShardID, before: Offset, epoch: Epoch) {
    lane(of: shard).value.trim(shard, before: before, epoch: epoch)
  }

  public func expired(_ shard: ShardID, policy: Retention, now: Timestamp) -> Offset? {
    lane(of: shard).value.shards[shard]?.expired(policy, now: now)
  }

  public func read(
    _ shard: ShardID, from: Offset, bytesMax: Int, on executor: any Executor,
    reply: @escaping @Sendable (ReadOutcome) -> Void
  ) {
    lane(of: shard).value.read(shard, from: from, bytesMax: bytesMax, on: executor, reply: reply)
  }

  public func seek(
    _ key: KeyDigest, in shard: ShardID, from: Offset, on executor: any Executor,
    reply: @escaping @Sendable (KeyRun) -> Void
  ) {
    lane(of: shard).value.seek(key, in: shard, from: from, on: executor, reply: reply)
  }

  public func find(
    _ time: Timestamp, in shard: ShardID, on executor: any Executor,
    reply: @escaping @Sendable (Result<Offset, LogError>) -> Void
  ) {
    lane(of: shard).value.find(time, in: shard, on: executor, reply: reply)
  }

  public func remove(_ shard: ShardID) { lane(of: shard).value.remove(shard) }

  public func close(reply: @escaping @Sendable () -> Void) {
    close(lane: 0, reply)
  }

  /// One lane after another: each makes its last checkpoint.
  private func close(lane index: Int, _ reply: @escaping @Sendable () -> Void) {
    guard index < lanes.count else {
      reader.forgetAll()
      return reply()
    }
    let lane = lanes[index]
    lane.executor.execute { lane.value.close { self.close(lane: index + 1, reply) } }
  }

  public var unready: String? {
    for lane in counters {
      if lane.isFull.load(ordering: .relaxed) != 0 { return "the disk is full" }
      if lane.isStuck.load(ordering: .relaxed) != 0 {
        let reason = lane.lastCheckpointFailure.withLock { $0 }
        return "the write-ahead log is full because checkpoints are failing: \(reason)"
      }
    }
    return nil
  }

  public var warnings: [String] {
    counters.compactMap { lane in
      guard lane.checkpointsGoOnFailing.load(ordering: .relaxed) != 0 else { return nil }
      return
        "checkpoints are failing, and appends will be rejected when the write-ahead log is full: "
        + lane.lastCheckpointFailure.withLock { $0 }
    } + corruption.warnings
  }

  public var metrics: [MetricSample] {
    var commits = LatencyHistogram()
    for lane in counters { commits.add(lane.commitLatency.withLock { $0 }) }
    return counters.enumerated().flatMap { $1.samples(lane: $0) } + [
      MetricSample(
        "millrace_store_commit_duration_seconds",
        "Time to write and sync one group commit.", commits),
      MetricSample(
        "millrace_store_open_segments", .gauge, "Segment files held open for reading.",
        value: Double(reader.openFiles)),
      MetricSample(
        "millrace_store_emergency_reserve_bytes", .gauge,
        "Disk space that is allocated for deletions and restarts on a full disk.",
        value: Double(reserve?.allocatedBytes ?? 0)),
    ] + corruption.metrics
  }
}

extension StoreOptions {
  /// Traps on sizes that cannot work together.
  fileprivate func check() {
    precondition(walBlockBytes >= 128, "a block holds a group's header and trailer")
    precondition(
      walFileBytes % walBlockBytes == 0 && walFileBytes >= 2 * walBlockBytes
        && walFileBytes <= UInt32.max,
      "a log file is a whole number of blocks")
    precondition(walFilesPerLane >= 2, "one file is written while another waits for its checkpoint")
    precondition(checkpointFilesMax >= 1, "a checkpoint writes at least one file at a time")
    precondition(readers >= 1 && openFilesMax >= 1 && indexEveryBytes >= 1 && segmentBytes >= 1)
  }
}

// MARK: - Store options
//
// What the embedded store is told at start, what it says when it cannot start, and what recovery did.

/// Sizes in bytes unless the name says otherwise. The defaults suit a server; a simulator makes them tiny.
public struct StoreOptions: Sendable {
  /// Each write-ahead log file; written full of zeros once and then recycled. No frame may be larger than
  /// `frameBytesMax`.
  public var walFileBytes = 32 << 20
  /// Files a lane may hold; a checkpoint begins when half of them wait for one. While all of them do, appends queue.
  public var walFilesPerLane = 8
  /// Commit groups start at multiples of this and are padded with zeros: no sector that holds committed bytes is
  /// ever written again, and the kernel never has to read a page in order to write it.
  public var walBlockBytes = 4096
  /// One commit takes at most about this much of what is staged.
  public var groupBytesMax = 4 << 20
  /// Staged and not yet durable, a lane: `room(for:)` counts down from here.
  public var stagedBytesMax = 16 << 20
  /// Frames in memory, a lane, so that readers near the tail need no disk.
  public var cacheBytes = 16 << 20
  /// A segment is closed when it holds this much or a quarter of what its shard's retention keeps, or spans an eighth
  /// of the time that retention keeps.
  public var segmentBytes = 64 << 20
  /// One entry of a segment's sparse index covers about this much, and one filter of its keys.
  public var indexEveryBytes = 64 << 10
  /// Segment files held open for reading, all lanes together.
  public var openFilesMax = 256
  /// Segment files that one lane's checkpoint holds open.
  public var checkpointFilesMax = 96
  /// Blocking executors that read segments.
  public var readers = 2
  /// A lane with records outside segments makes a checkpoint after this long.
  public var checkpointDelay = Duration.seconds(10)
  /// After a failure: how long until the next attempt at a checkpoint, or the next look for free space.
  public var retryDelay = Duration.seconds(1)
  /// A checkpoint that wrote more files than this syncs the whole file system once instead.
  public var syncsEachMax = 64
  /// Appends are refused while less than this is free for each lane, so that checkpoints and trims can still go on:
  /// what the lanes' logs hold, up to all of their files, is still to be written to segments.
  public var reserveBytes = 256 << 20
  /// Provides the space to open the store, trim shards and record checkpoints on a completely full disk.
  public var emergencyReserve: DiskReserve?
  /// How long after a shard's removal, or the store's opening, a lane starts to overwrite the old records in its log
  /// files. nil leaves them until the files are reused.
  public var erasureDelay: Duration?
  /// How long idempotency keys are kept, at least.
  public var keysKept = Duration.seconds(660)
  /// How long an idle producer's last sequences are kept, at least.
  public var producersKept = Duration.seconds(7 * 86_400)
  /// The catalog never gave out this shard or one above it: records of such a one mean that the catalog is older
  /// than the log, or another store's. nil believes whatever is there.
  public var shardsBelow: ShardID?
  /// Drop what follows damage in a write-ahead log instead of refusing to start.
  public var truncatesDamaged = false
  /// A random number drawn by the caller; used only when the directory is new. It goes into every log header's
  /// checksum, so that no record's content can pass for a header.
  public var salt: UInt64

  public init(salt: UInt64) { self.salt = salt }

  /// The largest frame that `append` takes.
  public var frameBytesMax: Int { walFileBytes - walBlockBytes }
}

/// Why the store did not open. Unless the cause is the disk, nothing was changed.
public enum StoreOpenError: Error, Sendable, Equatable {
  /// Another process has the directory; its id if it could be read.
  case locked(by: Int32?)
  case disk(DiskError)
  case checkpoint(lane: Int, MetaError)
  /// The directory holds something else, or a store of a version that this one does not know.
  case foreign(file: String, String)
  /// Files are missing, or are not of one time: parts of different copies. There is nothing to cut.
  case mismatched(file: String, String)
  /// Records that were acknowledged cannot be read: the first such place of each lane that has one.
  /// `truncatesDamaged` drops them and what follows them.
  case damaged([LogDamage])
}

/// A place in a lane's write-ahead log behind which nothing counts, and what goes if the log is cut there.
public struct LogDamage: Sendable, Equatable {
  public var file: String
  public var position: Int
  public var reason: String
  /// By shard.
  public var losses: [RecordLoss]
  /// Bytes behind the place that belong to no frame that can be told: what they held is not among the losses.
  public var unknownBytes: Int
  /// More groups behind it that are not whole.
  public var further: [Place]

  public struct Place: Sendable, Equatable {
    public var file: String
    public var position: Int
    public var reason: String
  }
}

/// Records of one shard that go when a damaged log is cut, or that something else is to be said of.
public struct RecordLoss: Sendable, Equatable {
  public var shard: ShardID
  /// From what will be the shard's tail to the last record that can be told.
  public var offsets: Range<Offset>
  /// Of the frames that can be told.
  public var bytes: Int

  package init(shard: ShardID, offsets: Range<Offset>, bytes: Int) {
    self.shard = shard
    self.offsets = offsets
    self.bytes = bytes
  }
}

extension [RecordLoss] {
  /// Adds the records of a frame: to the last entry, if they follow it.
  package mutating func note(_ frame: FrameHeader) {
    if let last = self.last, last.shard == frame.shard, last.offsets.upperBound == frame.baseOffset
    {
      self[count - 1].offsets = last.offsets.lowerBound..<frame.endOffset
      self[count - 1].bytes += frame.frameBytes
    } else {
      append(
        RecordLoss(
          shard: frame.shard, offsets: frame.baseOffset..<frame.endOffset, bytes: frame.frameBytes))
    }
  }
}

/// What opening a store found and did.
public struct RecoveryReport: Sendable, Equatable {
  /// Frames and bytes taken over from write-ahead logs.
  public var replayedFrames = 0
  public var replayedBytes = 0
  /// Records that version 0.1.0 gave out broken, because it noted their lengths wrong; they read as they were sent.
  public var mended: [RecordLoss] = []
  /// Where `truncatesDamaged` cut logs, and what went.
  public var dropped: [LogDamage] = []
  /// Shards on disk that were not named as alive.
  public var removedShards: [ShardID] = []
  /// The number of lanes before, if it changed.
  public var lanesBefore: Int?
  public init() {}
}
