// Converts a cluster's cut into the files of a single server's data directory.
import NIOCore
import Wire

/// What a backup needs to know about the catalog, whose documents only the Engine can read.
package struct BackupPlan {
  package struct Shard {
    var id: ShardID
    var name: String
    package var retention = Retention(age: nil, bytes: nil)
    /// NATS keeps erased records until they are trimmed, so without the mask every backup would copy them.
    package var makeMask: () -> ErasureMask? = { nil }

    package init(_ id: ShardID, name: String) {
      self.id = id
      self.name = name
    }
  }

  package var shards: [Shard] = []
  /// The entries of the restored catalog, by bucket.
  package var catalog: [String: [MetaRecord]]

  package init(catalog: [String: [MetaRecord]]) { self.catalog = catalog }
}

/// Records go from NATS to the archive through memory. Only the two databases are written to the node's disk.
final class ClusterContents: ArchiveContents {
  private static let openShardsMax = 8
  private static let rowsPerCommit = 4096
  private static let checkpointPath = "\(LaneFiles.directory(0))/checkpoint.db"

  private struct CurrentShard {
    var shard: BackupPlan.Shard
    var row: ShardCheckpoint
    var mask: ErasureMask?
    var next: Offset
    var segments: SegmentBuilder
    var read: BackupLease.Pending<ReadOutcome>
  }

  var report: ([Corruption]) -> Void = { _ in }
  private let source: FrozenShards
  private let lease: BackupLease
  private let scratch: any Disk
  private let checkpoint: SQLiteCheckpoint
  private let connectorKey: ByteBuffer?
  private let salt: UInt64
  private var unopened: ArraySlice<BackupPlan.Shard>
  private var opening:
    [(shard: BackupPlan.Shard, reply: BackupLease.Pending<FrozenShards.Opened>)] = []
  private var current: CurrentShard?
  private var change = CheckpointChange()
  private var ready: ArraySlice<ArchiveMember> = []
  private var isFinished = false

  /// - Parameter directory: the path of `scratch`, which must have no databases.
  init(
    _ plan: BackupPlan, from source: FrozenShards, _ lease: BackupLease, scratch: any Disk,
    directory: String, connectorKey: ByteBuffer?, salt: UInt64
  ) throws {
    var seed = StoreSeed()
    seed.entries = plan.catalog
    try seed.writeDatabases(to: scratch, at: directory)
    checkpoint = try SQLiteCheckpoint(path: "\(directory)/\(Self.checkpointPath)")
    self.source = source
    self.lease = lease
    self.scratch = scratch
    self.connectorKey = connectorKey
    self.salt = salt
    unopened = plan.shards[...]
  }

  func nextMember() throws -> ArchiveMember? {
    while ready.isEmpty, !isFinished {
      ready = []
      while opening.count < Self.openShardsMax, let shard = unopened.popFirst() {
        opening.append((shard, BackupLease.Pending { source.open(shard.id, reply: $0) }))
      }
      if let shard = current.take() {
        try copy(shard)
      } else if opening.isEmpty {
        try finish()
      } else {
        let (shard, reply) = opening.removeFirst()
        try begin(shard, lease.wait(for: reply))
      }
    }
    return ready.popFirst()
  }

  func manifest() throws -> ByteBuffer { StoreSeed.manifest(salt: salt) }

  func close() {
    for member in ready { member.file?.close() }
    if !exchange(&isFinished, with: true) { checkpoint.close() }
    source.close()
  }

  private func begin(_ shard: BackupPlan.Shard, _ opened: FrozenShards.Opened) throws {
    let (recovery, first) = try opened.mapError { failure(of: shard, $0) }.get()
    let summary = recovery.summary
    guard summary.tail > .zero || !recovery.writeState.isEmpty else {
      return source.close(shard.id)
    }
    var row = ShardCheckpoint(
      shard: shard.id, earliest: summary.earliest, tail: summary.tail,
      lastTimestamp: recovery.lastTimestamp, epoch: Epoch(0))
    row.writeState = recovery.writeState
    change.shards.append(row)
    change.stamps += recovery.listedStamps.map { (shard.id, $0) }
    if recovery.keys.count > 0 { change.movedKeys.append((shard.id, recovery.keys)) }
    let keys = change.movedKeys.reduce(0) { $0 + $1.keys.count }
    if change.shards.count + change.segments.count + change.stamps.count + keys
      >= Self.rowsPerCommit
    {
      try checkpoint.commit(exchange(&change, with: CheckpointChange()))
    }
    current = CurrentShard(
      shard: shard, row: row, mask: shard.makeMask(), next: row.earliest,
      segments: SegmentBuilder(shard.retention),
      read: BackupLease.Pending { $0(first) })
  }

  /// Copies the result of one read, and makes the shard `current` again if it has more records.
  private func copy(_ state: consuming CurrentShard) throws {
    let (id, tail) = (state.shard.id, state.row.tail)
    switch try lease.wait(for: state.read) {
    case .frames(let chunk):
      state.next = chunk.end
      state.segments.add(state.mask?.apply(to: chunk) ?? chunk)
    case .trimmed(let earliest): try skip(to: earliest, &state, "NATS no longer has the records")
    case .failed(.damaged(_, _, let reason)): try skip(to: tail, &state, reason)
    case .failed(let error): throw failure(of: state.shard, error)
    case .atTail, .beyondTail: precondition(state.next == tail, "the tail of a cut has moved")
    }
    let next = state.next
    if next == tail { state.segments.finish() }
    for (row, bytes) in exchange(&state.segments.finished, with: []) {
      change.segments.append(row)
      ready.append(ArchiveMember(bytes, as: SegmentFiles.records(id, row.baseOffset)))
    }
    guard next < tail else { return source.close(id) }
    state.read = BackupLease.Pending { source.read(id, from: next, reply: $0) }
    current = consume state
  }

  /// Lost records become a segment without a file, which a restore reports like any other missing segment.
  private func skip(to end: Offset, _ state: inout CurrentShard, _ reason: String) throws {
    try lease.confirm()
    state.segments.finish()
    change.segments.append(
      SegmentCheckpoint(lost: state.next..<end, of: state.shard.id, at: state.row.lastTimestamp))
    report([
      Corruption(
        file: state.shard.name, position: 0,
        reason: "the offsets from \(state.next) up to \(end) cannot be read: \(reason)")
    ])
    state.next = end
  }

  private func failure(of shard: BackupPlan.Shard, _ error: LogError) -> BackupFailure {
    do { try lease.confirm() } catch { return error }
    return .failed(
      "\(shard.name) cannot be read: \(error). Retry once all nodes are healthy and run this "
        + "version. If the error persists, run `millrace verify --url URL`.")
  }

  private func finish() throws {
    try lease.confirm()
    try checkpoint.commit(change)
    checkpoint.close()
    isFinished = true
    // SQLite ignores a failure to merge its log into the database when it closes, for example on a full disk.
    for path in [Self.checkpointPath, "catalog.db"] {
      guard try !scratch.exists(path + "-wal") else {
        throw BackupFailure.failed(
          "\(path) was not completely written. Check the node's free space.")
      }
      ready.append(try ArchiveMember(path, on: scratch, as: path))
    }
    if let connectorKey { ready.append(ArchiveMember(connectorKey, as: "connector.key")) }
  }
}
