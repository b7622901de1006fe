// Inspects a data directory without changing it, whether or not a server is running on it.
//
// If no server is running, the inspector locks the directory and reads copies of the databases, because SQLite writes
// even when it only reads. If a server is running, the inspector reads the databases in place and skips the write-ahead
// logs, which change constantly.
import Glibc
import NIOCore
import Wire

package final class StoreInspector {
  let disk: PosixDisk
  private let directory: String
  private let copies: DatabaseCopies
  /// The salt is a placeholder, because the manifest supplies the real one.
  private let options = StoreOptions(salt: 0)

  /// The server that holds the directory's lock, if any.
  package var server: PosixDisk.Holder? { disk.server }

  package init(_ directory: String) throws(InspectionFailure) {
    self.directory = directory
    do {
      disk = try PosixDisk(directory, access: .readOnly)
      guard try disk.exists(StoreManifest.path) || disk.exists(LaneFiles.root) else {
        throw InspectionFailure(description: "\(directory) is not a Millrace data directory")
      }
    } catch let failure as InspectionFailure {
      throw failure
    } catch StoreOpenError.disk(let error) {
      throw Self.failure(directory, error)
    } catch let error as DiskError {
      throw Self.failure(directory, error)
    } catch {
      throw InspectionFailure(description: "\(directory): \(error)")
    }
    copies = try DatabaseCopies(of: disk)
    try checkFormat()
  }

  /// A catalog that cannot be read passes this check, and is reported as a finding later.
  private func checkFormat() throws(InspectionFailure) {
    let isOutdated: Bool
    do {
      isOutdated = try !migrations().isEmpty
    } catch {
      guard case .newerFormat = error else { return }
      throw InspectionFailure(description: "\(directory): \(error)")
    }
    guard isOutdated, server != nil else { return }
    throw InspectionFailure(
      description: "\(directory) has an earlier format and is in use. Stop its server, or run this "
        + "command with the server's version of Millrace")
  }

  private func migrations() throws(CatalogLoadError) -> Migrations {
    let counters: [MetaRecord]
    do { counters = try list(StoreFormat.bucket) } catch { throw .store(error) }
    return try Migrations(counters: counters)
  }

  private func list(_ bucket: String) throws(MetaError) -> [MetaRecord] {
    try SQLiteMeta.list(bucket, at: try databasePath(DatabaseCopies.catalog))
  }

  private static func failure(_ directory: String, _ error: DiskError) -> InspectionFailure {
    let reason = error.code == 0 ? "\(error.kind)" : String(cString: strerror(error.code))
    return InspectionFailure(description: "\(directory): \(reason)")
  }

  // MARK: Summary

  package func inspect() -> StoreInspection {
    var inspection = StoreInspection()
    inspection.server = server
    let catalog = loadCatalog(&inspection.findings)
    inspection.shardNames = catalog?.shardNames ?? [:]
    inspection.format = catalog.flatMap { $0.format?.version ?? (try? migrations().from) }
    inspection.tiers = loadTiers(catalog, &inspection.findings)
    let lanes = loadLanes(catalog, &inspection.findings)
    var shards: [ShardID: StoreInspection.Shard] = [:]
    for lane in lanes {
      inspection.lanes.append(describe(lane))
      for shard in lane.order { shards[shard.id] = describe(shard) }
    }
    func removeShard(_ id: ShardID) -> StoreInspection.Shard {
      shards.removeValue(forKey: id)
        ?? StoreInspection.Shard(
          id: id, earliest: .zero, tail: .zero, bytes: 0, segments: 0, lastTimestamp: nil)
    }
    for (name, ids, spec) in catalog?.summaries ?? [] {
      inspection.streams.append(
        StoreInspection.Stream(name: name, spec: spec, shards: ids.map(removeShard)))
    }
    for (name, journal, stream) in catalog?.subscriptionSummaries ?? [] {
      inspection.subscriptions.append(
        StoreInspection.Subscription(name: name, stream: stream, journal: removeShard(journal)))
    }
    for (name, journal, log) in catalog?.connectorSummaries ?? [] {
      inspection.connectors.append(
        StoreInspection.Connector(name: name, journal: removeShard(journal), log: removeShard(log)))
    }
    for (kind, name, journal) in catalog?.querySummaries ?? [] {
      inspection.queries.append(
        StoreInspection.Query(kind: kind, name: name, journal: removeShard(journal)))
    }
    inspection.strays = shards.values.sorted { $0.id < $1.id }
    var missing: [SegmentCheckpoint] = []
    for lane in lanes {
      for segment in lane.order.flatMap(\.segments) {
        if let finding = checkSize(of: segment, &missing) { inspection.findings.append(finding) }
      }
    }
    inspection.findings += confirmed(missing)
    return inspection
  }

  private func describe(_ lane: RecoveredLane) -> StoreInspection.Lane {
    var described = StoreInspection.Lane(
      number: lane.number, shards: lane.order.count, logFiles: 0, logBytes: 0, waiting: nil)
    let names = (try? disk.list(LaneFiles.directory(lane.number))) ?? []
    for slot in names.compactMap(LaneFiles.slot) {
      described.logFiles += 1
      described.logBytes += (try? size(of: LaneFiles.log(lane.number, slot: slot))) ?? 0
    }
    if server == nil {
      described.waiting = (
        frames: lane.order.reduce(0) { $0 + $1.recent.count },
        bytes: lane.order.reduce(0) { $0 + $1.recentBytes }
      )
    }
    return described
  }

  private func describe(_ shard: ShardLog) -> StoreInspection.Shard {
    StoreInspection.Shard(
      id: shard.id, earliest: shard.earliest, tail: shard.tail, bytes: shard.bytes,
      segments: shard.segments.count,
      lastTimestamp: shard.tail == .zero ? nil : shard.lastTimestamp)
  }

  func size(of path: String) throws(DiskError) -> Int {
    let file = try disk.open(path, create: false)
    defer { file.close() }
    return try file.size()
  }

  /// Checks that a segment's file is at least as long as its checkpoint records.
  private func checkSize(
    of segment: SegmentCheckpoint, _ missing: inout [SegmentCheckpoint]
  ) -> StoreFinding? {
    let path = SegmentFiles.records(segment.shard, segment.baseOffset)
    do {
      let size = try size(of: path)
      guard size < segment.bytes else { return nil }
      return .damage(
        path, at: size, "the file is truncated; its expected size is \(segment.bytes) bytes")
    } catch  where error.kind == .notFound {
      missing.append(segment)
      return nil
    } catch {
      return .damage(path, "the file cannot be read: \(String(cString: strerror(error.code)))")
    }
  }

  // MARK: Loading

  func loadCatalog(_ findings: inout [StoreFinding]) -> CatalogContents? {
    do throws(CatalogLoadError) {
      return try migrations().loadCatalog(list)
    } catch {
      switch error {
      case .store(let error):
        findings.append(.damage(DatabaseCopies.catalog, "the database cannot be read: \(error)"))
      case .newerFormat: findings.append(.damage(DatabaseCopies.catalog, "\(error)"))
      case .document(let key, let reason):
        findings.append(.damage(DatabaseCopies.catalog, "entry \(key): \(reason)"))
      }
      return nil
    }
  }

  /// Returns the lanes that could be read, and adds the problems of all lanes to `findings`.
  func loadLanes(_ catalog: CatalogContents?, _ findings: inout [StoreFinding]) -> [RecoveredLane] {
    var options = options
    options.shardsBelow = catalog?.shardsBelow
    var opening = StoreRecovery(
      options: options, disk: disk, time: FrozenTime(), liveShards: nil)
    var lanes: [RecoveredLane] = []
    // Without a readable catalog, the copies may have any format.
    let migrations = try? (try? migrations()) ?? Migrations(counters: [])
    do throws(StoreOpenError) {
      let inspected = try opening.inspect(readsLogs: server == nil) { number throws(MetaError) in
        let path = try databasePath(DatabaseCopies.checkpoint(number))
        guard server == nil, let migrations else {
          return try SQLiteCheckpoint(path: path, readOnly: true)
        }
        return try migrations.openCheckpoint(at: path)
      }
      for (number, result) in inspected {
        switch result {
        case .success(let lane):
          lanes.append(lane)
          if let damage = lane.damage { findings += Self.findings(damage) }
        case .failure(let error): findings.append(Self.finding(error, lane: number))
        }
      }
    } catch {
      findings.append(Self.finding(error, lane: nil))
    }
    return lanes
  }

  func databasePath(_ name: String) throws(MetaError) -> String {
    // While a server is running, SQLite's own locks keep reads consistent.
    server == nil ? try copies.path(of: name) : "\(directory)/\(name)"
  }

  private static func findings(_ damage: LogDamage) -> [StoreFinding] {
    var first = StoreFinding.damage(
      damage.file, at: damage.position, damage.reason, damage.losses)
    if damage.unknownBytes > 0 {
      first.what +=
        "; \(damage.unknownBytes) bytes at this position cannot be attributed to any shard"
    }
    return [first]
      + damage.further.map { .damage($0.file, at: $0.position, $0.reason) }
  }

  private static func finding(_ error: StoreOpenError, lane: Int?) -> StoreFinding {
    let directory = lane.map(LaneFiles.directory) ?? LaneFiles.root
    switch error {
    case .foreign(let file, let what), .mismatched(let file, let what): return .damage(file, what)
    case .checkpoint(let lane, let error):
      return .damage(DatabaseCopies.checkpoint(lane), "the database cannot be read: \(error)")
    case .disk(let error):
      return .damage(
        error.path.isEmpty ? directory : error.path,
        "cannot be read: \(String(cString: strerror(error.code)))")
    case .damaged(let damages): return damages.flatMap(findings).first!
    case .locked: return .damage(directory, "the directory is locked by another process")
    }
  }

  // MARK: Missing files

  /// How often a missing file is rechecked, once a second. A server deletes a file before it records the deletion.
  private static let rechecksMax = 10

  /// Returns a finding for each of the `missing` segments that is not explained by a deletion in progress.
  func confirmed(_ missing: [SegmentCheckpoint]) -> [StoreFinding] {
    guard !missing.isEmpty else { return [] }
    var missing = missing
    var ignored: [StoreFinding] = []
    // A deleted shard's files are removed before its checkpoint rows, and the server may have been killed in between.
    if let live = loadCatalog(&ignored)?.liveShards {
      missing.removeAll { !live.contains($0.shard) }
    }
    var rechecks = 0
    while server != nil, !missing.isEmpty, rechecks < Self.rechecksMax {
      if rechecks > 0 { sleep(1) }
      rechecks += 1
      var named: Set<String> = []
      for lane in loadLanes(nil, &ignored) {
        for segment in lane.order.flatMap(\.segments) {
          named.insert(SegmentFiles.records(segment.shard, segment.baseOffset))
        }
      }
      missing.removeAll { !named.contains(SegmentFiles.records($0.shard, $0.baseOffset)) }
    }
    return missing.map { segment in
      .damage(
        SegmentFiles.records(segment.shard, segment.baseOffset), "the file is missing",
        [
          RecordLoss(
            shard: segment.shard, offsets: segment.baseOffset..<segment.endOffset,
            bytes: segment.bytes)
        ])
    }
  }
}

/// Recovery requires a clock, but reads it only when it changes the store, which inspection never does.
private struct FrozenTime: TimeSource {
  var now: Timestamp { Timestamp(milliseconds: 0) }
  var monotonic: Duration { .zero }
}
