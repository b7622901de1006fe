// Lays a lane's committed frames into their shards' segments, so that its log files may be used again. Blocks.
import NIOCore
import Wire

/// What a checkpoint is to do: the lane's state at one moment.
struct CheckpointPlan: Sendable {
  struct Shard: Sendable {
    var row: ShardCheckpoint
    /// The segment to go on with, if there is one.
    var open: SegmentCheckpoint?
    /// Trimmed already: only their stamps are kept. They lie before the entries.
    var trimmed: [FrameEntry]
    var entries: [FrameEntry]
    var removed: [SegmentCheckpoint]
    var segmentBytesMax: Int
    var segmentMillisecondsMax: Int64
  }
  var shards: [Shard] = []
  var removedShards: [ShardID] = []
  /// What a backup has still to read.
  var spared: SparedSegments?
  var logSequence: UInt64
  var log: WALReader
  var now: Timestamp
}

/// What a checkpoint did.
struct CheckpointOutcome: Sendable {
  var change: CheckpointChange
  /// Of each shard of the plan: its segments that are new or grew.
  var written: [[SegmentCheckpoint]]
  var stamped: [Bool]
  /// Files of segments that are new since a backup began.
  var begun: [String] = []
  var bytesWritten = 0
  var freeBytes: Int
}

enum CheckpointFailure: Error {
  /// Segments could not be written: nothing counts, all is done again.
  case files(LogError)
  /// The segments are written and synced, but it is not known whether the store says so: exactly this must be
  /// recorded before anything else is done.
  case record(MetaError, CheckpointOutcome)
}

/// Used from one executor; holds nothing between calls.
package final class Checkpointer: Sendable {
  /// Segments that are written side by side, each with an open file and half a MiB at most.
  private static let writersMax = 32
  package let store: any CheckpointStore
  private let disk: any Disk
  private let options: StoreOptions

  init(store: any CheckpointStore, disk: any Disk, options: StoreOptions) {
    self.store = store
    self.disk = disk
    self.options = options
  }

  func run(_ plan: CheckpointPlan) throws(CheckpointFailure) -> CheckpointOutcome {
    var outcome: CheckpointOutcome
    do {
      outcome = try writeSegments(plan)
    } catch {
      throw .files(error)
    }
    outcome.change.logSequence = plan.logSequence
    outcome.change.keysSince = plan.now.earlier(by: options.keysKept)
    outcome.change.producersSince = plan.now.earlier(by: options.producersKept)
    outcome.change.removedShards = plan.removedShards
    for shard in plan.shards {
      outcome.change.shards.append(shard.row)
      outcome.change.removedSegments += shard.removed.map { ($0.shard, $0.baseOffset) }
    }
    for segments in outcome.written { outcome.change.segments += segments }
    return try record(outcome)
  }

  /// Makes what `run` wrote count. May be called again with what it failed with.
  func record(_ outcome: CheckpointOutcome) throws(CheckpointFailure) -> CheckpointOutcome {
    do {
      try options.emergencyReserve.writeDatabase { () throws(MetaError) in
        try store.commit(outcome.change)
      }
    } catch {
      throw .record(error, outcome)
    }
    options.emergencyReserve?.refill()
    return outcome
  }

  /// Frees the space of removed shards ahead of the checkpoint that records their removal.
  func deleteFiles(of shards: [ShardID]) {
    for shard in shards { try? disk.remove(SegmentFiles.directory(shard)) }
  }

  // MARK: Segments

  /// Files and directories that must be synced before the checkpoint is recorded.
  private struct Unsynced {
    /// nil: too many to count, the whole file system is synced.
    var files: [any DiskFile]?
    var directories: [String] = []
    mutating func note(_ directory: String) {
      if files != nil, !directories.contains(directory) { directories.append(directory) }
    }
  }

  private func writeSegments(_ plan: CheckpointPlan) throws(LogError) -> CheckpointOutcome {
    var outcome = CheckpointOutcome(
      change: CheckpointChange(), written: [], stamped: [], freeBytes: .max)
    let touched = plan.shards.count { !$0.entries.isEmpty || !$0.removed.isEmpty }
    let syncsAll = touched + plan.removedShards.count > options.syncsEachMax
    var witness: (any DiskWitness)?
    var unsynced = Unsynced(files: syncsAll ? nil : [])
    defer { for file in unsynced.files ?? [] { file.close() } }
    do {
      if syncsAll { witness = try disk.witness() }
      // Removals first: on a disk that is full to the last byte they make the room that the rest needs.
      for shard in plan.shards {
        for segment in shard.removed { try remove(segment, plan.spared, &unsynced) }
      }
      for shard in plan.removedShards {
        let directory = SegmentFiles.directory(shard)
        if let spared = plan.spared {
          for name in try disk.list(directory) where SegmentFiles.holdsRecords(name) {
            spared.spare("\(directory)/\(name)", disk)
          }
        }
        try disk.remove(directory)
        unsynced.note(SegmentFiles.group(shard))
      }
      try writeFrames(plan, &outcome, &unsynced)
      if syncsAll {
        try witness!.syncAll()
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

  /// Of a shard that was removed before it had a segment, there may be no directory, nor one above it.
  private func syncDirectory(_ path: String) throws(DiskError) {
    do {
      try disk.syncDirectory(path)
    } catch {
      guard error.kind == .notFound else { throw error }
    }
  }

  private func remove(
    _ segment: SegmentCheckpoint, _ spared: SparedSegments?, _ unsynced: inout Unsynced
  ) throws(DiskError) {
    let records = SegmentFiles.records(segment.shard, segment.baseOffset)
    spared?.spare(records, disk)
    // A crash may have come between the removal and its record: not there is fine, and so is the directory.
    try disk.remove(records)
    try disk.remove(SegmentFiles.index(segment.shard, segment.baseOffset))
    try disk.remove(SegmentFiles.keys(segment.shard, segment.baseOffset))
    unsynced.note(SegmentFiles.directory(segment.shard))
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
      for writer in writers { files.append(try disk.open(writer.path, create: true)) }
      try SegmentWriter.copy(writers, from: plan.log, to: files, on: disk)
    }
    for (shard, writers) in zip(plan.shards, byShard) {
      let stamps = try plan.log.stamps(shard.trimmed) + writers.flatMap(\.stamps)
      outcome.change.stamps += stamps.map { (shard.row.shard, $0) }
      outcome.stamped.append(!stamps.isEmpty)
      outcome.written.append(writers.map(\.segment))
    }
  }

  /// Cuts a shard's frames into segments, and makes the directory for them.
  private func writers(
    for shard: CheckpointPlan.Shard, _ plan: CheckpointPlan, _ outcome: inout CheckpointOutcome,
    _ unsynced: inout Unsynced
  ) throws -> [SegmentWriter] {
    var writers: [SegmentWriter] = []
    var open = shard.open
    var rest = shard.entries[...]
    while let first = rest.first {
      var segment = SegmentCheckpoint(
        shard: shard.row.shard, baseOffset: first.base, endOffset: first.base, bytes: 0,
        firstTimestamp: first.timestamp, lastTimestamp: first.timestamp)
      if let last = open, takes(first, in: last, shard) { segment = last }
      if segment.bytes == 0, plan.spared != nil {
        outcome.begun.append(SegmentFiles.records(segment.shard, segment.baseOffset))
      }
      open = nil
      var bytes = segment.bytes
      var lastTimestamp = segment.lastTimestamp
      let run = rest.prefix { entry in
        defer { (bytes, lastTimestamp) = (bytes + Int(entry.byteCount), entry.timestamp) }
        var soFar = segment
        (soFar.bytes, soFar.lastTimestamp) = (bytes, lastTimestamp)
        return bytes == 0 || takes(entry, in: soFar, shard)
      }
      rest = rest[run.endIndex...]
      try makeDirectory(for: segment, isFirst: shard.open == nil && writers.isEmpty, &unsynced)
      outcome.bytesWritten += run.reduce(0) { $0 + Int($1.byteCount) }
      writers.append(
        SegmentWriter(run, from: plan.log, to: segment, indexEveryBytes: options.indexEveryBytes))
    }
    return writers
  }

  /// Whether the frame still goes into this segment: judged by the frames alone, so that a checkpoint that is done
  /// again after a crash cuts in the same places.
  private func takes(
    _ entry: FrameEntry, in segment: SegmentCheckpoint, _ shard: CheckpointPlan.Shard
  ) -> Bool {
    segment.bytes + Int(entry.byteCount) <= shard.segmentBytesMax
      // Searches by time need the frames of a segment in order.
      && entry.timestamp >= segment.lastTimestamp
      && entry.timestamp.milliseconds - segment.firstTimestamp.milliseconds
        <= shard.segmentMillisecondsMax
  }

  private func makeDirectory(
    for segment: SegmentCheckpoint, isFirst: Bool, _ unsynced: inout Unsynced
  ) throws(DiskError) {
    guard segment.bytes == 0 else { return }
    unsynced.note(SegmentFiles.directory(segment.shard))
    guard isFirst else { return }
    try disk.createDirectory(SegmentFiles.directory(segment.shard))
    unsynced.note(SegmentFiles.group(segment.shard))
    unsynced.note(SegmentFiles.root)
    unsynced.note("")
  }
}

extension LogError {
  init(_ error: DiskError) {
    self = error.kind == .full ? .full : .device("\(error)")
  }

  /// For people.
  public var reason: String {
    switch self {
    case .full: "the disk is full"
    case .device(let reason), .lost(let reason): reason
    case .damaged(let file, let position, let what):
      "\(file) is corrupt at byte \(position): \(what)"
    case .fenced(let epoch): "the shard is owned by epoch \(epoch)"
    case .gone: "the shard was removed"
    }
  }
}

extension Timestamp {
  func earlier(by duration: Duration) -> Timestamp {
    let (time, overflow) = milliseconds.subtractingReportingOverflow(duration.milliseconds)
    return Timestamp(milliseconds: overflow ? .min : time)
  }
}
