// Copies a lane's committed frames into segment files, so that its log files can be reused. Blocks.
import NIOCore
import StorageCore
import Synchronization
import Wire

/// The work of one checkpoint, taken from the lane's state at one point in time.
struct CheckpointPlan: Sendable {
  struct Shard: Sendable {
    var row: ShardCheckpoint
    /// The shard's last segment, which the checkpoint continues if it has space.
    var open: SegmentCheckpoint?
    /// The records that recovery found in no segment. They are recorded so that backups report them too.
    var lost: SegmentCheckpoint?
    /// Trimmed frames that precede `entries`. Only their deduplication metadata is stored.
    var trimmed: [FrameEntry]
    var entries: [FrameEntry]
    var removed: [SegmentCheckpoint]
    var segmentBytesMax: Int
    var segmentMillisecondsMax: Int64
    /// The limit that lets a tiered shard free its evicted records. It does not apply to small segments.
    var evictedSegmentMillisecondsMax = Int64.max
    /// The checkpoint writes neither the shard's frames nor its row.
    var isSkipped = false
  }

  /// The shards of the plan that have been removed since, and that have no frames after `logSequence`. Thread-safe.
  final class Obsolete: Sendable {
    let shards = Mutex<Set<ShardID>>([])
  }

  var shards: [Shard] = []
  var removedShards: [ShardID] = []
  /// Set while a backup needs the segments that the checkpoint deletes.
  var retained: RetainedSegments?
  var logSequence: UInt64
  var log: WALReader
  var now: Timestamp
  var pacer: Pacer?
  let obsolete = Obsolete()

  /// Leaves out the obsolete shards, as if they had been removed before planning.
  fileprivate mutating func skipObsoleteShards() {
    let ids = obsolete.shards.withLock { $0 }
    for index in shards.indices
    where ids.contains(shards[index].row.shard) && shards[index].removed.isEmpty {
      (shards[index].entries, shards[index].trimmed, shards[index].isSkipped) = ([], [], true)
    }
  }
}

struct CheckpointOutcome: Sendable {
  var change: CheckpointChange
  /// The new and extended segments, for each shard of the plan.
  var written: [[SegmentCheckpoint]]
  var stamped: [Bool]
  /// The paths of the segments that were created while a backup is running.
  var createdPaths: [String] = []
  var bytesWritten = 0
  var freeBytes: Int
}

enum CheckpointerFailure: Error {
  /// The segments could not be written. The checkpoint has no effect and must be planned again.
  case files(LogError)
  /// The segments are durable but may not be recorded. This outcome must be recorded before any other checkpoint.
  case record(MetaError, CheckpointOutcome)
}

/// Calls must not overlap.
package final class Checkpointer: Sendable {
  /// The number of segments that are written together. Each needs an open file and up to 512 KiB.
  private static let writersMax = 32
  package let store: any CheckpointStore
  private let disk: any Disk
  private let options: StoreOptions
  /// Set from any thread. See `KeyLoadingStore.deferKeyLoading`.
  let defersKeys = Atomic(false)
  private let replacement = Mutex<SegmentReplacement?>(nil)

  init(store: any CheckpointStore, disk: any Disk, options: StoreOptions) {
    self.store = store
    self.disk = disk
    self.options = options
  }

  func run(_ plan: CheckpointPlan) throws(CheckpointerFailure) -> CheckpointOutcome {
    var plan = plan
    var outcome: CheckpointOutcome
    do {
      outcome = try writeSegments(&plan)
    } catch {
      throw .files(error)
    }
    outcome.change.logSequence = plan.logSequence
    outcome.change.keysSince = plan.now.earlier(by: options.keysKept)
    outcome.change.producersSince = plan.now.earlier(by: options.producersKept)
    outcome.change.removedShards = plan.removedShards
    for shard in plan.shards where !shard.isSkipped {
      outcome.change.shards.append(shard.row)
      if let lost = shard.lost { outcome.change.segments.append(lost) }
      outcome.change.removedSegments += shard.removed.map { ($0.shard, $0.baseOffset) }
    }
    for segments in outcome.written { outcome.change.segments += segments }
    return try record(outcome)
  }

  /// Commits the outcome to the checkpoint store. Idempotent, so it can be retried after a failure.
  func record(_ outcome: CheckpointOutcome) throws(CheckpointerFailure) -> CheckpointOutcome {
    do {
      try options.emergencyReserve.writeDatabase { () throws(MetaError) in
        try store.commit(outcome.change)
      }
    } catch {
      throw .record(error, outcome)
    }
    options.emergencyReserve?.refill()
    // The event loop would otherwise have to free every key.
    var recorded = outcome
    recorded.change.stamps = []
    return recorded
  }

  /// Sets the deduplication metadata of `recovery` from the store, followed by `logged` from the write-ahead log.
  /// - Returns: The load that provides the keys, if `recovery` lacks them.
  func loadStamps(
    of shard: ShardID, followedBy logged: [StampedRange], into recovery: inout ShardRecovery
  ) throws(MetaError) -> DeferredKeyLoad? {
    // A checkpoint may since have stored entries that were also read from the log.
    let end = logged.first?.offsets.lowerBound ?? Offset(.max)
    let stored: [StampedRange]
    var deferred: DeferredKeyLoad?
    if let store = store as? SQLiteCheckpoint {
      var scan = SQLiteKeyTables.Scan(of: shard, before: end)
      try store.advance(
        &scan, keysMax: defersKeys.load(ordering: .relaxed) ? DeferredKeyLoad.firstPageKeys : .max)
      if scan.isFinished {
        recovery.keys = scan.keys
      } else {
        deferred = DeferredKeyLoad(continuing: scan, followedBy: logged)
      }
      stored = try store.producerStamps(of: shard)
    } else {
      stored = try store.stamps(of: shard)
    }
    for stamp in stored.filter({ $0.offsets.lowerBound < end }) + logged {
      if deferred == nil { recovery.keys.append(keyOf: stamp) }
      if let part = stamp.producerPart { recovery.listedStamps.append(part) }
    }
    return deferred
  }

  /// Frees the space of removed shards ahead of the checkpoint that records their removal.
  func deleteFiles(of shards: [ShardID]) {
    for shard in shards { try? disk.remove(SegmentFiles.directory(shard)) }
  }

  /// No checkpoint succeeds after this call until the replacement is durable.
  func begin(_ replacement: SegmentReplacement) throws(DiskError) {
    self.replacement.withLock { $0 = replacement }
    try disk.open(replacement.marker, create: true).close()
  }

  func finishReplacement() throws(DiskError) {
    try replacement.withLock { $0 }?.finish(on: disk)
    replacement.withLock { $0 = nil }
  }

  /// Files and directories that must be synced before the checkpoint is recorded.
  private struct Unsynced {
    /// Nil if there are so many files that the whole file system is synced instead.
    var files: [any DiskFile]?
    var directories: [String] = []
    mutating func add(_ directory: String) {
      if files != nil, !directories.contains(directory) { directories.append(directory) }
    }
  }

  private func writeSegments(_ plan: inout CheckpointPlan) throws(LogError) -> CheckpointOutcome {
    var outcome = CheckpointOutcome(
      change: CheckpointChange(), written: [], stamped: [], freeBytes: .max)
    let touched = plan.shards.count { !$0.entries.isEmpty || !$0.removed.isEmpty }
    let syncsAll = touched + plan.removedShards.count > options.syncsEachMax
    var barrier: (any SyncBarrier)?
    var unsynced = Unsynced(files: syncsAll ? nil : [])
    defer { for file in unsynced.files ?? [] { file.close() } }
    do {
      try finishReplacement()
      if syncsAll { barrier = try disk.witness() }
      // Delete first, because on a completely full disk that frees the space for the writes.
      var removedBytes = 0
      for segment in plan.shards.flatMap(\.removed) {
        removedBytes += segment.bytes
        let pacer = removedBytes <= Self.pacedRemovalBytesMax ? plan.pacer : nil
        try remove(segment, plan.retained, pacer, &unsynced)
      }
      for shard in plan.removedShards {
        let directory = SegmentFiles.directory(shard)
        if let retained = plan.retained {
          for name in try disk.list(directory) where SegmentFiles.holdsRecords(name) {
            retained.retain("\(directory)/\(name)", disk)
          }
        }
        try disk.remove(directory)
        unsynced.add(SegmentFiles.group(shard))
      }
      // Deleting thousands of directories can take longer than a short stream lives.
      plan.skipObsoleteShards()
      try writeFrames(plan, &outcome, &unsynced)
      if syncsAll {
        try barrier!.syncAll()
      } else {
        for file in unsynced.files ?? [] { try file.sync() }
        for directory in unsynced.directories { try syncDirectory(directory) }
      }
      outcome.freeBytes = try disk.freeBytes()
    } catch let error as LogError {
      throw error
    } catch let error as DiskError {
      throw LogError(error)
    } catch {
      throw .device("\(error)")
    }
    return outcome
  }

  /// Ignores a missing directory, which is normal for a shard that was removed before it had a segment.
  private func syncDirectory(_ path: String) throws(DiskError) {
    do {
      try disk.syncDirectory(path)
    } catch {
      guard error.kind == .notFound else { throw error }
    }
  }

  /// A checkpoint deletes further segments at full speed, so that a huge trim delays it by only a few seconds.
  private static let pacedRemovalBytesMax = 1 << 30

  private func remove(
    _ segment: SegmentCheckpoint, _ retained: RetainedSegments?, _ pacer: Pacer?,
    _ unsynced: inout Unsynced
  ) throws(DiskError) {
    let records = SegmentFiles.records(segment.shard, segment.baseOffset)
    retained?.retain(records, disk)
    let deletion = PacedDeletion(records, bytes: segment.bytes, on: disk, pacer)
    // The files may be missing already if a crash happened before their removal was recorded.
    try disk.remove(records)
    try disk.remove(SegmentFiles.index(segment.shard, segment.baseOffset))
    try disk.remove(SegmentFiles.keys(segment.shard, segment.baseOffset))
    unsynced.add(SegmentFiles.directory(segment.shard))
    guard let deletion else { return }
    try disk.syncDirectory(SegmentFiles.directory(segment.shard))
    deletion.shrink()
  }

  private func writeFrames(
    _ plan: CheckpointPlan, _ outcome: inout CheckpointOutcome, _ unsynced: inout Unsynced
  ) throws {
    let byShard = try plan.shards.map { try writers(for: $0, plan, &outcome, &unsynced) }
    let all = Array(byShard.joined())
    let writersMax = min(Self.writersMax, options.checkpointFilesMax)
    for start in stride(from: 0, to: all.count, by: writersMax) {
      let writers = Array(all[start...].prefix(writersMax))
      if let held = unsynced.files, held.count + writers.count > options.checkpointFilesMax {
        unsynced.files = []
        defer { for file in held { file.close() } }
        for file in held { try file.sync() }
      }
      var files: [any DiskFile] = []
      defer {
        if unsynced.files == nil { for file in files { file.close() } }
        unsynced.files? += files
      }
      for writer in writers {
        files.append(try disk.open(writer.path, create: true).paced(by: plan.pacer))
      }
      try SegmentWriter.copy(writers, from: plan.log, to: files, on: disk, plan.pacer)
    }
    outcome.change.stamps.reserveCapacity(all.reduce(0) { $0 + $1.stamps.count })
    for (shard, writers) in zip(plan.shards, byShard) {
      let (id, before) = (shard.row.shard, outcome.change.stamps.count)
      for stamps in [try plan.log.stamps(shard.trimmed)] + writers.map(\.stamps) {
        outcome.change.stamps += stamps.lazy.map { (id, $0) }
      }
      outcome.stamped.append(outcome.change.stamps.count > before)
      outcome.written.append(writers.map(\.segment))
    }
  }

  /// Divides a shard's frames into segments and creates the shard's directory.
  private func writers(
    for shard: CheckpointPlan.Shard, _ plan: CheckpointPlan, _ outcome: inout CheckpointOutcome,
    _ unsynced: inout Unsynced
  ) throws -> [SegmentWriter] {
    var writers: [SegmentWriter] = []
    var open = shard.open
    var remaining = shard.entries[...]
    while let first = remaining.first {
      var segment = SegmentCheckpoint(
        shard: shard.row.shard, baseOffset: first.base, endOffset: first.base, bytes: 0,
        firstTimestamp: first.timestamp, lastTimestamp: first.timestamp)
      if let last = open, fits(first, in: last, shard) { segment = last }
      if segment.bytes == 0, plan.retained != nil {
        outcome.createdPaths.append(SegmentFiles.records(segment.shard, segment.baseOffset))
      }
      open = nil
      var bytes = segment.bytes
      var lastTimestamp = segment.lastTimestamp
      let run = remaining.prefix { entry in
        defer { (bytes, lastTimestamp) = (bytes + Int(entry.byteCount), entry.timestamp) }
        var soFar = segment
        (soFar.bytes, soFar.lastTimestamp) = (bytes, lastTimestamp)
        return bytes == 0 || fits(entry, in: soFar, shard)
      }
      remaining = remaining[run.endIndex...]
      try createDirectory(for: segment, isFirst: shard.open == nil && writers.isEmpty, &unsynced)
      outcome.bytesWritten += run.reduce(0) { $0 + Int($1.byteCount) }
      writers.append(
        SegmentWriter(run, from: plan.log, to: segment, indexEveryBytes: options.indexEveryBytes))
    }
    return writers
  }

  /// Depends only on the frames, so that a checkpoint repeated after a crash chooses the same segment boundaries.
  private func fits(
    _ entry: FrameEntry, in segment: SegmentCheckpoint, _ shard: CheckpointPlan.Shard
  ) -> Bool {
    // Ending a small segment early would add files and free hardly any space.
    let isSmall = segment.bytes < 4 * options.indexEveryBytes
    let evictionLimit = isSmall ? Int64.max : shard.evictedSegmentMillisecondsMax
    return segment.fits(
      Int(entry.byteCount), at: entry.timestamp, bytesMax: shard.segmentBytesMax,
      millisecondsMax: min(shard.segmentMillisecondsMax, evictionLimit))
  }

  private func createDirectory(
    for segment: SegmentCheckpoint, isFirst: Bool, _ unsynced: inout Unsynced
  ) throws(DiskError) {
    guard segment.bytes == 0 else { return }
    unsynced.add(SegmentFiles.directory(segment.shard))
    guard isFirst else { return }
    try disk.createDirectory(SegmentFiles.directory(segment.shard))
    unsynced.add(SegmentFiles.group(segment.shard))
    unsynced.add(SegmentFiles.root)
    unsynced.add("")
  }
}

extension LogError {
  init(_ error: DiskError) {
    self = error.kind == .full ? .full : .device("\(error)")
  }
}
