// The log store of a single server: write-ahead logs (lanes) and segment files on a local disk.
import StorageCore
import Synchronization
import Wire

/// In the data directory, `millrace.store` is the manifest, `lanes/N/wal-K.log` are the write-ahead logs and
/// `shards/ID÷1000/ID/BASE.seg` are the segments. Each lane's checkpoint store lists the segments of its shards.
package final class EmbeddedStore: LogStore, RecoveredTimestamps, KeyLoadingStore, ScrubbingStore {
  package let report: RecoveryReport
  package let recovered: [ShardID: ShardSummary]
  package let recoveredTimestamps: [ShardID: Timestamp]
  private let checkpointers: [Checkpointer]
  package let frameBytesMax: Int
  /// The corruption that readers and backups have found since the store was opened.
  package let corruption: CorruptionLog
  private let reserve: DiskReserve?
  package let lanes: [Confined<Lane>]
  private let counters: [LaneCounters]
  private let reader: SegmentReader

  /// Opens or creates the store, and blocks until it is ready. It runs only on the given executors.
  /// - Parameter lanes: at least one. Shard `s` belongs to `lanes[s % lanes.count]`.
  /// - Parameter blocking: creates a named executor that may block. The caller stops it after `close` has replied.
  /// - Parameter checkpoints: opens the checkpoint store in `lanes/N`. Lane numbers are never reused: a change of the
  ///   lane count creates lanes with new numbers and deletes the old ones.
  /// - Parameter liveShards: all other shards on disk are deleted. Nil keeps all shards.
  /// - Parameter news: called on a lane's executor when a failure begins, rarely while it lasts, and when it ends.
  package static func open(
    options: StoreOptions, disk: any Disk, lanes: [any Executor],
    blocking: (String) -> any Executor, time: any TimeSource,
    checkpoints: (Int) throws(MetaError) -> any CheckpointStore, liveShards: Set<ShardID>?,
    news: @escaping @Sendable (StoreEvent) -> Void = { _ in }
  ) throws(StoreOpenError) -> EmbeddedStore {
    precondition(!lanes.isEmpty, "a store has a lane")
    options.check()
    var recovery = StoreRecovery(options: options, disk: disk, time: time, liveShards: liveShards)
    let opened = try recovery.run(laneCount: lanes.count, checkpoints)
    let reader = SegmentReader(disk: disk, options: options)
    let readers = (0..<options.readers).map { blocking("read-\($0)") }
    let corruption = CorruptionLog()
    options.emergencyReserve?.refill()
    let clock = options.sleep.map { Pacer.Clock(time, sleep: $0) }
    var store: [Lane] = []
    for (index, lane) in opened.enumerated() {
      let checkpointExecutor = blocking("checkpoint-\(index)")
      let context = Lane.Context(
        number: lane.number, salt: recovery.salt, options: options, disk: disk, time: time,
        executor: lanes[index], commitExecutor: blocking("commit-\(index)"),
        checkpointExecutor: checkpointExecutor, pacer: clock.map(Pacer.init),
        checkpointer: lane.checkpointer,
        segmentReader: reader, readExecutors: readers,
        reserveBytes: options.reserveBytes * lanes.count,
        corruption: corruption, notify: news)
      store.append(Lane(context, recovered: lane))
    }
    return EmbeddedStore(
      report: recovery.report, lanes: store, reader: reader, frameBytesMax: options.frameBytesMax)
  }

  private init(
    report: RecoveryReport, lanes: [Lane], reader: SegmentReader, frameBytesMax: Int
  ) {
    checkpointers = lanes.map(\.context.checkpointer)
    self.report = report
    self.frameBytesMax = frameBytesMax
    self.reader = reader
    corruption = lanes[0].context.corruption
    reserve = lanes[0].options.emergencyReserve
    var recovered: [ShardID: ShardSummary] = [:]
    for lane in lanes { recovered.merge(lane.shards.mapValues(\.summary)) { one, _ in one } }
    self.recovered = recovered
    recoveredTimestamps = lanes.reduce(into: [:]) { times, lane in
      for (id, shard) in lane.shards where shard.summary.tail != .zero {
        times[id] = shard.lastTimestamp
      }
    }
    counters = lanes.map(\.counters)
    self.lanes = lanes.map(\.confined)
    for lane in self.lanes { lane.executor.execute { lane.value.start() } }
  }

  package func deferKeyLoading() {
    for checkpointer in checkpointers { checkpointer.defersKeys.store(true, ordering: .relaxed) }
  }

  private func lane(of shard: ShardID) -> Confined<Lane> {
    lanes[Int(shard.rawValue % UInt64(lanes.count))]
  }

  package func executor(of shard: ShardID) -> any Executor { lane(of: shard).executor }

  package func open(
    _ shard: ShardID, epoch: Epoch, client: any LogClient,
    reply: @escaping @Sendable (Result<ShardRecovery, LogError>) -> Void
  ) {
    lane(of: shard).value.open(shard, epoch: epoch, client: client, reply: reply)
  }

  package func append(_ frame: Frame) { lane(of: frame.shard).value.append(frame) }

  package func room(for shard: ShardID) -> Int { lane(of: shard).value.committer.queueCapacity }

  package func trim(_ shard: ShardID, before: Offset, epoch: Epoch) {
    lane(of: shard).value.trim(shard, before: before, epoch: epoch)
  }

  package func expired(_ shard: ShardID, policy: Retention, now: Timestamp) -> Offset? {
    lane(of: shard).value.shards[shard]?.expired(policy, now: now)
  }

  /// *(shard's executor)*
  package func setEvictionPeriod(_ period: Duration?, of shard: ShardID) {
    lane(of: shard).value.shards[shard]?.evictionMilliseconds = period?.milliseconds
  }

  package func read(
    _ shard: ShardID, from: Offset, bytesMax: Int, on executor: any Executor,
    reply: @escaping @Sendable (ReadOutcome) -> Void
  ) {
    lane(of: shard).value.reader.read(
      shard, from: from, bytesMax: bytesMax, on: executor, reply: reply)
  }

  package func seek(
    _ key: KeyDigest, in shard: ShardID, from: Offset, on executor: any Executor,
    reply: @escaping @Sendable (KeyRun) -> Void
  ) {
    lane(of: shard).value.reader.seek(key, in: shard, from: from, on: executor, reply: reply)
  }

  package func find(
    _ time: Timestamp, in shard: ShardID, on executor: any Executor,
    reply: @escaping @Sendable (Result<Offset, LogError>) -> Void
  ) {
    lane(of: shard).value.reader.find(time, in: shard, on: executor, reply: reply)
  }

  package func scrub(
    _ shard: ShardID, mask: ErasureMask, reply: @escaping @Sendable (ScrubOutcome) -> Void
  ) {
    lane(of: shard).value.scrubber.scrub(shard, .erased(mask), reply: reply)
  }

  package func removeTrimmed(
    _ shard: ShardID, before end: Offset, reply: @escaping @Sendable (ScrubOutcome) -> Void
  ) {
    lane(of: shard).value.scrubber.removeTrimmed(shard, before: end, reply: reply)
  }

  package func remove(_ shard: ShardID) { lane(of: shard).value.remove(shard) }

  package func close(reply: @escaping @Sendable () -> Void) {
    close(lane: 0, reply)
  }

  /// Closes the lanes one at a time, starting at `index`.
  private func close(lane index: Int, _ reply: @escaping @Sendable () -> Void) {
    guard index < lanes.count else {
      reader.forgetAll()
      return reply()
    }
    let lane = lanes[index]
    lane.executor.execute { lane.value.close { self.close(lane: index + 1, reply) } }
  }

  package var unready: String? {
    for lane in counters {
      if lane.isFull.load(ordering: .relaxed) != 0 { return "the disk is full" }
      if lane.isStuck.load(ordering: .relaxed) != 0 {
        let reason = lane.lastCheckpointFailure.withLock { $0 }
        return "the write-ahead log is full because checkpoints are failing: \(reason)"
      }
    }
    return nil
  }

  package var warnings: [String] {
    counters.compactMap { lane in
      guard lane.checkpointFailuresPersist.load(ordering: .relaxed) != 0 else { return nil }
      return
        "checkpoints are failing, and appends will be rejected when the write-ahead log is full: "
        + lane.lastCheckpointFailure.withLock { $0 }
    } + corruption.warnings
  }

  package var metrics: [MetricSample] {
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
  /// Traps if the options are inconsistent.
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
