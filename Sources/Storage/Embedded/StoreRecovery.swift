// Recovers the embedded store at startup, and migrates its shards if the number of lanes has changed.
import NIOCore
import StorageCore
import Wire

/// The state of a lane after recovery, before it runs.
package struct RecoveredLane {
  package let number: Int
  package let checkpointer: Checkpointer
  package var shards: [ShardID: ShardLog] = [:]
  /// The shards in a deterministic order: by checkpoint row, then by first appearance in the log.
  package var order: [ShardLog] = []
  var dirty: [ShardLog] = []
  var removed: [ShardLog] = []
  package var log: LaneLog
  /// See `CheckpointState.isNew`.
  var hasNoCheckpoints = false
  /// The last group of the log, which may never have been synced.
  var last: WALRecovery.LastGroup?
  /// The first corruption in the log. Nothing after it was replayed.
  package var damage: LogDamage?
}

package struct StoreRecovery {
  let options: StoreOptions
  let disk: any Disk
  let time: any TimeSource
  let liveShards: Set<ShardID>?
  private(set) var salt: UInt64 = 0
  package private(set) var report = RecoveryReport()

  package init(
    options: StoreOptions, disk: any Disk, time: any TimeSource, liveShards: Set<ShardID>?
  ) {
    self.options = options
    self.disk = disk
    self.time = time
    self.liveShards = liveShards
  }

  /// Recovers all lanes and returns them in order, ready to run.
  mutating func run(
    laneCount: Int, _ checkpoints: (Int) throws(MetaError) -> any CheckpointStore
  ) throws(StoreOpenError) -> [RecoveredLane] {
    var manifest = try findManifest(laneCount: laneCount)
    salt = manifest.salt
    var lanes: [RecoveredLane] = []
    for number in manifest.lanes {
      lanes.append(try recover(number, of: manifest, checkpoints))
    }
    let damages = lanes.compactMap(\.damage)
    guard damages.isEmpty || options.truncatesDamaged else { throw .damaged(damages) }
    // Everything above only reads an existing store.
    let currentLanes = manifest.lanes
    try onDisk { () throws(DiskError) in try syncDirectories(currentLanes) }
    for index in lanes.indices where lanes[index].damage != nil { try truncate(&lanes[index]) }
    if manifest.laneCount != laneCount {
      report.lanesBefore = manifest.laneCount
      for index in lanes.indices { try flush(&lanes[index]) }
      lanes = try repartition(lanes, to: laneCount, &manifest, checkpoints)
    }
    for index in lanes.indices { try rewriteLastGroup(&lanes[index]) }
    try onDisk { () throws(DiskError) in
      for lane in lanes {
        let slots = Set(lane.log.files.map(\.slot))
        guard try LogFileList.read(disk, lane: lane.number) != slots else { continue }
        try LogFileList.write(slots, disk, lane: lane.number)
      }
    }
    if !manifest.isReady {
      for lane in lanes where lane.hasNoCheckpoints {
        do throws(MetaError) {
          try lane.checkpointer.store.commit(CheckpointChange())
        } catch {
          throw .checkpoint(lane: lane.number, error)
        }
      }
      manifest.isReady = true
      try onDisk { () throws(DiskError) in try manifest.write(disk) }
    }
    return lanes
  }

  /// Recovers each lane in memory only, for inspection.
  /// - Parameter readsLogs: pass false while a server is running, because its logs would change during the read.
  package mutating func inspect(
    readsLogs: Bool, _ checkpoints: (Int) throws(MetaError) -> any CheckpointStore
  ) throws(StoreOpenError) -> [(number: Int, lane: Result<RecoveredLane, StoreOpenError>)] {
    guard let manifest = try StoreManifest.read(disk) else {
      throw .foreign(file: StoreManifest.path, "the file is missing")
    }
    salt = manifest.salt
    var lanes: [(number: Int, lane: Result<RecoveredLane, StoreOpenError>)] = []
    for number in manifest.lanes {
      do throws(StoreOpenError) {
        guard readsLogs else {
          lanes.append((number, .success(try load(number, checkpoints))))
          continue
        }
        var lane = try recover(number, of: manifest, checkpoints)
        replayLast(&lane)
        lanes.append((number, .success(lane)))
      } catch {
        lanes.append((number, .failure(error)))
      }
    }
    return lanes
  }

  /// Syncs the directory entries that a crashed process created, because the following steps rely on them.
  private func syncDirectories(_ lanes: Range<Int>) throws(DiskError) {
    for number in lanes { try disk.syncDirectory(LaneFiles.directory(number)) }
    for number in lanes { try SegmentReplacement.recover(lane: number, on: disk) }
    try disk.remove(BackupFiles.root)
    try disk.syncDirectory(LaneFiles.root)
    try disk.syncDirectory("")
    // Delete the lanes that an interrupted change of the lane count left behind.
    for name in try disk.list(LaneFiles.root) {
      if let number = Int(name), !lanes.contains(number) {
        try disk.remove(LaneFiles.directory(number))
      }
    }
  }

  /// `body` is repeated with space from the emergency reserve if the disk is full.
  private func onDisk<T>(_ body: () throws(DiskError) -> T) throws(StoreOpenError) -> T {
    do { return try options.emergencyReserve.writeFile(body) } catch { throw .disk(error) }
  }

  private func findManifest(laneCount: Int) throws(StoreOpenError) -> StoreManifest {
    if let manifest = try StoreManifest.read(disk) { return manifest }
    let isNew = try onDisk { () throws(DiskError) in
      (try disk.list(LaneFiles.root) + disk.list(SegmentFiles.root)).isEmpty
    }
    guard isNew else {
      throw .mismatched(
        file: StoreManifest.path, "the file is missing, but the directory contains lanes or shards")
    }
    let manifest = StoreManifest(
      salt: options.salt, firstLane: 0, laneCount: laneCount, isReady: false)
    try onDisk { () throws(DiskError) in try manifest.write(disk) }
    return manifest
  }

  private mutating func recover(
    _ number: Int, of manifest: StoreManifest,
    _ checkpoints: (Int) throws(MetaError) -> any CheckpointStore
  ) throws(StoreOpenError) -> RecoveredLane {
    let slots = try onDisk { () throws(DiskError) in
      try disk.list(LaneFiles.directory(number)).compactMap(LaneFiles.slot)
    }
    guard !manifest.isReady || !slots.isEmpty else {
      throw .mismatched(file: LaneFiles.directory(number), "the write-ahead log files are missing")
    }
    var lane = try load(number, checkpoints)
    guard !manifest.isReady || !lane.hasNoCheckpoints else {
      throw .mismatched(
        file: "\(LaneFiles.directory(number))/checkpoint.db",
        "the file is missing or empty, so the contents of the segments are unknown")
    }
    for shard in lane.order {
      if let error = unallocatedShardError(shard.id) { throw error }
    }
    let recovery = WALRecovery(
      disk: disk, lane: number, salt: salt, block: options.walBlockBytes,
      checkpointed: lane.log.checkpointed)
    var tails = lane.shards.mapValues(\.tail)
    var unknown: StoreOpenError?
    let outcome = try recovery.run { frames in
      for frame in frames where isLive(frame.header.shard) && frame.header.kind == .records {
        unknown = unknown ?? unallocatedShardError(frame.header.shard)
        let tail = tails[frame.header.shard] ?? .zero
        guard frame.header.baseOffset == tail else {
          return WALRecovery.OffsetMismatch(frame: frame, tail: tail)
        }
        tails[frame.header.shard] = frame.header.endOffset
      }
      return nil
    } _: { frame in
      replay(frame, into: &lane)
    }
    if let unknown { throw unknown }
    lane.damage = outcome.damage.map { describe($0, tails) }
    lane.last = outcome.last
    lane.log.nextSequence =
      outcome.damage == nil ? outcome.nextSequence : outcome.sequenceCeiling
    lane.log.nextGeneration = outcome.nextGeneration
    try openFiles(outcome, of: &lane)
    dropDeadShards(&lane)
    return lane
  }

  private func isLive(_ shard: ShardID) -> Bool { liveShards?.contains(shard) ?? true }

  /// Returns an error if the catalog cannot have allocated `shard`.
  private func unallocatedShardError(_ shard: ShardID) -> StoreOpenError? {
    guard let bound = options.shardsBelow, shard >= bound else { return nil }
    return .mismatched(
      file: "catalog.db",
      "the catalog is older than the stored records: it never allocated shard \(shard), which has "
        + "records in this directory")
  }

  /// Describes the records that truncation would drop from each shard. `tails` are the tails after truncation.
  private func describe(_ damage: WALRecovery.CorruptLocation, _ tails: [ShardID: Offset])
    -> LogDamage
  {
    var losses: [ShardID: RecordLoss] = [:]
    for frame in damage.lost where frame.kind == .records && isLive(frame.shard) {
      let tail = tails[frame.shard] ?? .zero
      // Skip stale frames from an earlier generation of the file.
      guard frame.endOffset > tail else { continue }
      var loss =
        losses[frame.shard] ?? RecordLoss(shard: frame.shard, offsets: tail..<tail, bytes: 0)
      loss.offsets = tail..<max(loss.offsets.upperBound, frame.endOffset)
      loss.bytes += frame.frameBytes
      losses[frame.shard] = loss
    }
    return LogDamage(
      file: damage.file, position: damage.position, reason: damage.reason,
      losses: losses.values.ordered { $0.shard < $1.shard }, unknownBytes: damage.unknownBytes,
      further: damage.further)
  }

  private func load(
    _ number: Int, _ checkpoints: (Int) throws(MetaError) -> any CheckpointStore
  ) throws(StoreOpenError) -> RecoveredLane {
    try onDisk { () throws(DiskError) in
      guard try !disk.exists(LaneFiles.directory(number)) else { return }
      try disk.createDirectory(LaneFiles.directory(number))
      try disk.syncDirectory(LaneFiles.root)
      try disk.syncDirectory("")
    }
    let store: any CheckpointStore
    let state: CheckpointState
    do {
      (store, state) = try options.emergencyReserve.writeDatabase { () throws(MetaError) in
        let store = try checkpoints(number)
        return (store, try store.load())
      }
    } catch {
      throw .checkpoint(lane: number, error)
    }
    var lane = RecoveredLane(
      number: number, checkpointer: Checkpointer(store: store, disk: disk, options: options),
      log: LaneLog(fileBytes: options.walFileBytes))
    lane.log.checkpointed = state.logSequence
    lane.hasNoCheckpoints = state.isNew
    let stamped = Set(state.stampedShards)
    var segments = state.segments[...]
    for row in state.shards {
      let own = segments.drop { $0.shard < row.shard }.prefix { $0.shard == row.shard }
      segments = segments[own.endIndex...]
      // A restored backup can lack the first segments of a shard.
      var lost: [SegmentCheckpoint] = []
      if case let start = own.first?.baseOffset ?? row.tail, row.earliest < start {
        let time = own.first?.firstTimestamp ?? row.lastTimestamp
        lost.append(SegmentCheckpoint(lost: row.earliest..<start, of: row.shard, at: time))
      }
      let shard = ShardLog(row, segments: lost + own, hasStoredStamps: stamped.contains(row.shard))
      lane.add(shard)
      if !lost.isEmpty { lane.markDirty(shard) }
    }
    return lane
  }

  /// The frame is known to continue its shard, because `recover` validates each group first.
  private mutating func replay(_ frame: ReplayedFrame, into lane: inout RecoveredLane) {
    let header = frame.header
    guard isLive(header.shard) else { return }
    let shard = lane.shards[header.shard] ?? ShardLog(new: header.shard)
    if lane.shards[header.shard] == nil { lane.add(shard) }
    shard.epoch = max(shard.epoch, header.epoch)
    switch header.kind {
    case .records:
      shard.commitRecords(
        FrameEntry(
          base: header.baseOffset, timestamp: header.timestamp, flags: header.flags,
          address: frame.address, byteCount: header.frameBytes), end: header.endOffset)
      shard.writeState.apply(frame.writeState)
      report.replayedFrames += 1
      report.replayedBytes += header.frameBytes
    case .trim: shard.commitTrim(before: header.baseOffset)
    case .epoch: break
    }
    shard.resetStaged()
    lane.markDirty(shard)
  }

  /// Opens the log files. Those with groups after the checkpoint are sealed, and the others are free.
  private func openFiles(_ outcome: WALRecovery.Outcome, of lane: inout RecoveredLane)
    throws(StoreOpenError)
  {
    for slot in outcome.blankSlots + outcome.files.map(\.slot) {
      let path = LaneFiles.log(lane.number, slot: slot)
      let (handle, size) = try onDisk { () throws(DiskError) in
        let handle = SharedFile(try disk.open(path, create: false))
        return (handle, try handle.file.size())
      }
      var file = LaneLog.File(slot: slot, path: path, handle: handle, state: .free)
      file.isIrregular = size != options.walFileBytes
      file.mayDifferFromCache = true
      if let index = outcome.files.firstIndex(where: { $0.slot == slot }) {
        file.generation = outcome.files[index].generation
        let next = outcome.files[(index + 1)...].map(\.first).min() ?? lane.log.nextSequence
        file.state = .sealed(last: min(next, lane.log.nextSequence) - 1)
      }
      lane.log.files.append(file)
    }
    lane.log.checkpointed(upTo: lane.log.checkpointed)
  }

  private mutating func dropDeadShards(_ lane: inout RecoveredLane) {
    guard let liveShards else { return }
    for shard in lane.order where !liveShards.contains(shard.id) {
      lane.shards[shard.id] = nil
      shard.isRemoved = true
      lane.removed.append(shard)
      report.removedShards.append(shard.id)
    }
    lane.order.removeAll(where: \.isRemoved)
    report.removedShards.sort()
  }

  private mutating func replayLast(_ lane: inout RecoveredLane) {
    guard let last = lane.last else { return }
    lane.last = nil
    for frame in last.frames { replay(frame, into: &lane) }
  }

  /// Rewrites the last group to another file and syncs it before readers can see it. The group may exist only in the
  /// page cache, in pages that a failed sync marked clean.
  private mutating func rewriteLastGroup(_ lane: inout RecoveredLane) throws(StoreOpenError) {
    let options = options
    let size = GroupHeader.groupBytes(
      payloadBytes: lane.last?.payload.readableBytes ?? 0, block: options.walBlockBytes)
    if lane.log.free == nil, lane.log.files.count > options.walFilesPerLane, hasSpaceToFlush(lane) {
      // The previous startup already added a file. Checkpoint now, so that the log does not grow with every crash.
      try flush(&lane)
    }
    if lane.log.free == nil {
      // Exceeding the file limit by one avoids waiting for a checkpoint of the full log.
      do throws(StoreOpenError) {
        try addFile(to: &lane, bytes: max(options.walFileBytes, size))
      } catch {
        // There is no space for another file, so free the existing ones with a checkpoint.
        guard case .disk(let cause) = error, cause.kind == .full else { throw error }
        if hasSpaceToFlush(lane) { try flush(&lane) }
        if lane.log.free == nil { try addEmergencyFile(to: &lane) }
      }
    }
    guard var last = lane.last else { return }
    lane.last = nil
    lane.log.nextSequence = last.sequence
    let file = lane.log.file(forGroupOf: min(size, options.walFileBytes))!
    let header = GroupHeader(
      generation: lane.log.files[file].generation, sequence: last.sequence,
      payloadBytes: last.payload.readableBytes, frameCount: last.frames.count, lane: lane.number)
    let group = header.group(
      of: CollectionOfOne(last.payload), block: options.walBlockBytes, salt: salt)
    let handle = lane.log.files[file].handle
    try onDisk { () throws(DiskError) in try handle.file.write([group], at: 0) }
    // Not through `onDisk`: a failed sync must not be repeated.
    do { try handle.file.sync() } catch { throw .disk(error) }
    lane.log.files[file].position = group.readableBytes
    lane.log.files[file].commits = 1
    lane.log.nextSequence += 1
    var position = GroupHeader.bytes
    for index in last.frames.indices {
      last.frames[index].address = WALAddress(generation: header.generation, position: position)
      position += last.frames[index].header.frameBytes
      replay(last.frames[index], into: &lane)
    }
  }

  private func addFile(to lane: inout RecoveredLane, bytes: Int) throws(StoreOpenError) {
    let slot = lane.log.unusedSlot
    do {
      let handle = try LaneLog.createFile(disk, lane: lane.number, slot: slot, bytes: bytes)
      lane.log.addFile(lane: lane.number, slot: slot, handle)
    } catch {
      throw .disk(error)
    }
  }

  private func addEmergencyFile(to lane: inout RecoveredLane) throws(StoreOpenError) {
    let slot = lane.log.unusedSlot
    do {
      let handle = try LaneLog.createEmergencyFile(disk, lane: lane.number, slot: slot, options)
      lane.log.addFile(lane: lane.number, slot: slot, handle, isEmergency: true)
    } catch {
      throw .disk(error)
    }
  }

  /// Whether the lane's log certainly fits into segments. Each shard also needs a directory, an index and a key filter.
  private func hasSpaceToFlush(_ lane: RecoveredLane) -> Bool {
    let last = lane.last?.frames ?? []
    let bytes =
      lane.dirty.reduce(0) { $0 + $1.recentBytes } + (lane.last?.payload.readableBytes ?? 0)
    let needed = 2 * bytes + (lane.dirty.count + last.count + 1) * (32 << 10)
    return ((try? disk.freeBytes()) ?? .max) >= needed
  }

  /// Truncates the log at the corruption: checkpoints the intact frames, and marks all sequence numbers as covered.
  private mutating func truncate(_ lane: inout RecoveredLane) throws(StoreOpenError) {
    guard let damage = lane.damage else { return }
    let shards = lane.order
    // Do this before the checkpoint, so that after a crash the next startup finds the corruption and repeats it.
    try onDisk { () throws(DiskError) in
      for shard in shards where !shard.isRemoved { try removeOrphanFiles(of: shard) }
    }
    try flush(&lane)
    report.dropped.append(damage)
  }

  /// Deletes files that an unrecorded checkpoint wrote for the truncated records. They would otherwise be mistaken for
  /// the files of new records with the same offsets. Deleted indexes are rebuilt.
  private func removeOrphanFiles(of shard: ShardLog) throws(DiskError) {
    var kept = Set(shard.segments.map { SegmentFiles.name(of: $0.baseOffset) })
    for segment in shard.segments.dropLast() {
      kept.insert(SegmentFiles.indexName(of: segment.baseOffset))
      kept.insert(SegmentFiles.keysName(of: segment.baseOffset))
    }
    let directory = SegmentFiles.directory(shard.id)
    let orphans = try disk.list(directory).filter { !kept.contains($0) }
    guard !orphans.isEmpty else { return }
    for name in orphans { try disk.remove("\(directory)/\(name)") }
    try disk.syncDirectory(directory)
  }

  /// Runs a checkpoint of the whole log.
  private mutating func flush(_ lane: inout RecoveredLane) throws(StoreOpenError) {
    replayLast(&lane)
    var plan = CheckpointPlan(logSequence: lane.log.durable, log: lane.log.reader, now: time.now)
    let shards = lane.dirty
    for shard in shards where !shard.isRemoved {
      shard.isDirty = false
      plan.shards.append(shard.beginFlush(options))
    }
    plan.removedShards = lane.removed.map(\.id)
    let outcome: CheckpointOutcome
    do {
      outcome = try lane.checkpointer.run(plan)
    } catch {
      switch error {
      case .files(.full):
        throw .disk(DiskError(.full, operation: "checkpoint", path: SegmentFiles.root))
      case .files(let error):
        throw .disk(
          DiskError(
            .inputOutput, operation: "checkpoint: \(error)",
            path: LaneFiles.directory(lane.number)))
      case .record(let error, _): throw .checkpoint(lane: lane.number, error)
      }
    }
    let planned = shards.filter { !$0.isRemoved }
    for (index, shard) in planned.enumerated() {
      shard.endFlush(written: outcome.written[index], removed: plan.shards[index].removed)
      if outcome.stamped[index] { shard.hasStoredStamps = true }
    }
    lane.dirty = []
    lane.removed = []
    lane.log.checkpointed(upTo: plan.logSequence)
  }

  /// Redistributes the checkpoint rows to new lanes. All records must be in segments. Writing the manifest commits the
  /// change, and after an earlier crash the next startup starts over.
  private mutating func repartition(
    _ old: [RecoveredLane], to laneCount: Int, _ manifest: inout StoreManifest,
    _ checkpoints: (Int) throws(MetaError) -> any CheckpointStore
  ) throws(StoreOpenError) -> [RecoveredLane] {
    let formerLanes = manifest.lanes
    manifest.firstLane = formerLanes.upperBound
    manifest.laneCount = laneCount
    var lanes: [RecoveredLane] = []
    for number in manifest.lanes {
      try onDisk { () throws(DiskError) in try disk.remove(LaneFiles.directory(number)) }
      lanes.append(try load(number, checkpoints))
    }
    do {
      for index in lanes.indices {
        var change = CheckpointChange()
        // A checkpoint store outside the lane's directory may still have rows from an interrupted attempt.
        change.removedShards = lanes[index].order.map(\.id)
        lanes[index].order = []
        lanes[index].shards = [:]
        for former in old {
          for shard in former.order where shard.id.rawValue % UInt64(laneCount) == UInt64(index) {
            lanes[index].add(shard)
            change.shards.append(shard.row)
            change.segments += shard.segments + shard.trimmedSegments
            guard shard.hasStoredStamps else { continue }
            if let store = former.checkpointer.store as? SQLiteCheckpoint,
              lanes[index].checkpointer.store is SQLiteCheckpoint
            {
              change.stamps += try store.producerStamps(of: shard.id).map { (shard.id, $0) }
              change.movedKeys.append(
                (shard.id, try store.keys(of: shard.id, before: Offset(.max))))
            } else {
              change.stamps += try former.checkpointer.store.stamps(of: shard.id).map {
                (shard.id, $0)
              }
            }
          }
        }
        try lanes[index].checkpointer.store.commit(change)
        lanes[index].log.checkpointed = 0
      }
    } catch {
      throw .checkpoint(lane: manifest.firstLane, error)
    }
    for index in lanes.indices { try rewriteLastGroup(&lanes[index]) }
    let moved = manifest
    try onDisk { () throws(DiskError) in try moved.write(disk) }
    for lane in old { lane.checkpointer.store.close() }
    try onDisk { () throws(DiskError) in
      for number in formerLanes { try disk.remove(LaneFiles.directory(number)) }
    }
    return lanes
  }
}

extension RecoveredLane {
  mutating func add(_ shard: ShardLog) {
    shards[shard.id] = shard
    order.append(shard)
  }

  mutating func markDirty(_ shard: ShardLog) {
    guard !shard.isDirty else { return }
    shard.isDirty = true
    dirty.append(shard)
  }
}
