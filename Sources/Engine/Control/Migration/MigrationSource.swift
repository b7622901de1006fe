// Reads the data directory of a stopped server for a migration. It locks the directory and never changes it.
import Wire

/// Must be confined to one executor that is allowed to block.
package final class MigrationSource {
  package let plan: MigrationPlan
  /// Identifies the source, so that a run resumes only its own migration.
  package var identity: String
  /// Whether the directory was restored or copied, and no server has recorded that yet.
  let isRestored: Bool
  /// The catalog's documents and counters, by bucket.
  let documents: [String: [MetaRecord]]
  private let directory: String
  private let inspector: StoreInspector
  private let lanes: [RecoveredLane]
  /// The index in `lanes` of each shard's lane.
  private let laneIndexes: [ShardID: Int]
  private let reader: SegmentReader

  /// Reads the catalog, checkpoints and logs. Throws if the directory is in use or corrupt. Blocks the calling thread.
  package init(_ directory: String) throws(MigrationFailure) {
    self.directory = directory
    do throws(InspectionFailure) {
      inspector = try StoreInspector(directory)
    } catch {
      throw MigrationFailure(
        "\(error)", "Set --from to the directory that the server uses as --data.")
    }
    if let server = inspector.server {
      let process = server.process.map { ", process \($0)" } ?? ""
      throw MigrationFailure(
        "a server is running on \(directory)\(process)",
        "Stop the server first. Records that it accepts during the migration would not be copied.")
    }
    var findings: [StoreFinding] = []
    let catalog = inspector.loadCatalog(&findings)
    lanes = inspector.loadLanes(catalog, &findings)
    guard let catalog, !findings.contains(where: { $0.severity == .damage }) else {
      let first = findings.first { $0.severity == .damage }
      throw MigrationFailure(
        "\(directory) is corrupt: \(first.map { "\($0.file): \($0.what)" } ?? "no catalog")",
        "Run millrace verify \(directory) for a full report. Repair the data or restore a backup "
          + "before you migrate.")
    }
    do {
      identity = try StoreManifest.read(inspector.disk).map { String($0.salt, radix: 16) } ?? ""
      let path = try inspector.databasePath(DatabaseCopies.catalog)
      var documents: [String: [MetaRecord]] = [:]
      for bucket in Migration.buckets {
        documents[bucket] = try SQLiteMeta.list(bucket, at: path)
      }
      self.documents = try Migrations.apply(to: documents)
      let created = Array("\(PosixDisk.creationTime(ofFile: "\(directory)/catalog.db"))".utf8)
      let isCopy = try SQLiteMeta.list(RestoreSigns.bucket, at: path)
        .contains { $0.key == RestoreSigns.catalogFileKey && $0.value != created }
      isRestored = try inspector.disk.exists(BackupRestorer.restoredMarker) || isCopy
    } catch {
      throw MigrationFailure(
        "\(directory) cannot be read: \(error)", "Check the permissions of the directory.")
    }
    reader = SegmentReader(disk: inspector.disk, options: StoreOptions(salt: 0))
    var laneIndexes: [ShardID: Int] = [:]
    for (index, lane) in lanes.enumerated() {
      for shard in lane.order { laneIndexes[shard.id] = index }
    }
    self.laneIndexes = laneIndexes
    var plan = MigrationPlan()
    plan.hasTier = documents[TierEntry.bucket]?.isEmpty == false
    plan.streams = catalog.summaries.count
    plan.subscriptions = catalog.subscriptionSummaries.count
    plan.connectors = catalog.connectorSummaries.count
    plan.queries = catalog.querySummaries.count
    plan.names = catalog.shardNames
    let live = catalog.liveShards
    for shard in lanes.flatMap(\.order)
    where live.contains(shard.id) && (shard.tail > .zero || shard.writeState.isClosed) {
      plan.shards.append(
        MigrationPlan.Shard(
          id: shard.id, earliest: shard.earliest, tail: shard.tail, bytes: shard.bytes,
          lastTimestamp: shard.lastTimestamp, writeState: shard.writeState))
    }
    plan.shards.sort { ($0.bytes, $1.id) > ($1.bytes, $0.id) }
    self.plan = plan
  }

  /// Returns the batches of more than `bytesMax` bytes that cannot be split to fit the target's messages.
  package func misfits(above bytesMax: Int) throws(MigrationFailure) -> [RecordLoss] {
    var misfits: [RecordLoss] = []
    for shard in plan.shards {
      let log = log(shard.id).log
      for segment in log.segments where segment.bytes > bytesMax {
        do {
          misfits += try reader.frames(above: bytesMax, in: segment).map {
            RecordLoss(shard: shard.id, offsets: $0.baseOffset..<$0.endOffset, bytes: $0.frameBytes)
          }
        } catch {
          throw Self.failure(error, directory)
        }
      }
      for (index, entry) in log.recent.enumerated() where Int(entry.byteCount) > bytesMax {
        let end = index + 1 < log.recent.count ? log.recent[index + 1].base : log.tail
        misfits.append(
          RecordLoss(shard: shard.id, offsets: entry.base..<end, bytes: Int(entry.byteCount)))
      }
      // A trimmed batch may remain in its segment, but it is not copied.
      misfits.removeAll { $0.shard == shard.id && $0.offsets.upperBound <= shard.earliest }
    }
    var unsplittable: [RecordLoss] = []
    for batch in misfits where try !canSplit(batch, bytesMax: bytesMax) {
      unsplittable.append(batch)
    }
    return unsplittable
  }

  private func canSplit(_ batch: RecordLoss, bytesMax: Int) throws(MigrationFailure) -> Bool {
    // Connectors and queries recover from whole frames of their journal.
    if case .checkpoints? = plan.names[batch.shard] { return false }
    let chunk = try read(batch.shard, from: batch.offsets.lowerBound, bytesMax: 1)
    return chunk.frames(under: Epoch(0))[0].split(bytesMax: bytesMax) != nil
  }

  /// Returns frames for the target's log, from the one that holds `offset`. Larger batches than `frameBytesMax` are
  /// split. `offset` and `bytesMax` are as for `read`.
  func frames(
    _ shard: ShardID, from offset: Offset, bytesMax: Int, under epoch: Epoch, frameBytesMax: Int
  ) throws(MigrationFailure) -> [Frame] {
    var frames: [Frame] = []
    for frame in try read(shard, from: offset, bytesMax: bytesMax).frames(under: epoch) {
      guard let pieces = frame.split(bytesMax: frameBytesMax) else {
        throw MigrationFailure(
          "the batch at offset \(frame.baseOffset) of shard \(shard) has a record that exceeds the "
            + "NATS message limit of \(frameBytesMax) bytes",
          "Raise max_payload in the configuration of every NATS server.")
      }
      frames += pieces.filter { $0.endOffset > offset }
    }
    return frames
  }

  private static func failure(_ error: SegmentReadError, _ directory: String) -> MigrationFailure {
    switch error {
    case .gone: MigrationFailure("a segment in \(directory) is missing", verify(directory))
    case .failed(let error): failure(error, directory)
    }
  }

  private static func failure(_ error: LogError, _ directory: String) -> MigrationFailure {
    guard case .damaged(let file, let position, let what) = error else {
      return MigrationFailure("\(directory) cannot be read: \(error)", verify(directory))
    }
    return MigrationFailure(
      "\(directory)/\(file) is corrupt at byte \(position): \(what)", verify(directory))
  }

  private static func verify(_ directory: String) -> String {
    "Run millrace verify \(directory) for a full report. Repair the data or restore a backup, then "
      + "run this command again."
  }

  // MARK: Records

  private func log(_ shard: ShardID) -> (lane: RecoveredLane, log: ShardLog) {
    guard let laneIndex = laneIndexes[shard], let log = lanes[laneIndex].shards[shard] else {
      preconditionFailure("shard \(shard) is not in the plan")
    }
    return (lanes[laneIndex], log)
  }

  /// Returns verified frames, starting with the one that contains `offset`: at least one, and about `bytesMax` bytes at
  /// most. `offset` must be at least the earliest offset and less than the tail.
  func read(_ shard: ShardID, from offset: Offset, bytesMax: Int) throws(MigrationFailure)
    -> FrameChunk
  {
    let (lane, log) = log(shard)
    let segment = log.segments.partitionIndex { $0.endOffset > offset }
    do {
      if segment < log.segments.count {
        return try reader.read(log.segments[segment], from: offset, bytesMax: bytesMax)
      }
    } catch {
      throw Self.failure(error, directory)
    }
    let first = log.recent.partitionIndex { $0.base > offset } - 1
    precondition(first >= 0, "shard \(shard): offset \(offset) is neither in segments nor in logs")
    var bytes = Int(log.recent[first].byteCount)
    let more = log.recent[(first + 1)...].prefix { entry in
      bytes += Int(entry.byteCount)
      return bytes <= bytesMax
    }
    do {
      return try lane.log.reader.chunk(log.recent[first..<more.endIndex])
    } catch {
      throw Self.failure(error, directory)
    }
  }

  /// Returns the initial state of the shard's copy, which starts at the first retained frame. The state includes the
  /// deduplication metadata of trimmed batches, because producers may still retry them.
  func initialState(of shard: MigrationPlan.Shard, _ epoch: Epoch) throws(MigrationFailure)
    -> ShardLogState
  {
    var start = shard.tail
    if shard.earliest < shard.tail {
      start = try read(shard.id, from: shard.earliest, bytesMax: 1).start
    }
    let isEmpty = start == shard.tail
    let stamps = start == .zero ? [] : try stamps(of: shard.id)
    var state = ShardLogState(
      shard.id, sequence: 0, epoch: epoch, earliest: start, tail: start,
      // The frames that will be copied may have any timestamp.
      lastTimestamp: isEmpty ? shard.lastTimestamp : Timestamp(milliseconds: .min), position: 0,
      index: LogIndex(),
      stamps: DeduplicationTable(stamps.filter { $0.offsets.lowerBound < start }),
      fencedSequences: [])
    // The frame with the latest `Stream-Seq` may have been trimmed.
    state.writeState.sequence = shard.writeState.sequence
    return state
  }

  private func stamps(of shard: ShardID) throws(MigrationFailure) -> [StampedRange] {
    let (lane, log) = log(shard)
    do {
      let stored = log.hasStoredStamps ? try lane.checkpointer.store.stamps(of: shard) : []
      return stored + (try lane.log.reader.stamps(log.stamped))
    } catch {
      throw MigrationFailure(
        "the deduplication metadata of shard \(shard) cannot be read: \(error)",
        Self.verify(directory))
    }
  }
}
