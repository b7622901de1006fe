// Looks at a data directory from outside and changes nothing in it, also beside a running server.
//
// Without a server the directory is locked against one, so that everything is read as it lies; the databases are copied
// elsewhere first, because SQLite writes even when it reads. Beside a server the databases are read in place, as SQLite
// allows, and the write-ahead logs, which change all the time, are left to the server.
import Glibc
import NIOCore
import Storage
import Wire

public final class StoreInspector {
  let disk: PosixDisk
  private let directory: String
  private let copies: DatabaseCopies
  /// Its salt is never used: the manifest has one.
  private let options = StoreOptions(salt: 0)

  /// The server that has the directory, if one runs.
  public var server: PosixDisk.Holder? { disk.server }

  public init(_ directory: String) throws(InspectionFailure) {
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
  }

  private static func failure(_ directory: String, _ error: DiskError) -> InspectionFailure {
    let reason = error.code == 0 ? "\(error.kind)" : String(cString: strerror(error.code))
    return InspectionFailure(description: "\(directory): \(reason)")
  }

  // MARK: What there is

  public func inspect() -> StoreInspection {
    var inspection = StoreInspection()
    inspection.server = server
    let catalog = loadCatalog(&inspection.findings)
    inspection.shardNames = catalog?.shardNames ?? [:]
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

  /// A segment's file must hold as much as its checkpoint says; more may follow.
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

  // MARK: Reading what the databases say

  func loadCatalog(_ findings: inout [StoreFinding]) -> CatalogContents? {
    do throws(CatalogDamage) {
      return try CatalogContents.load { bucket throws(MetaError) in
        try SQLiteMeta.list(bucket, at: try databasePath(DatabaseCopies.catalog))
      }
    } catch {
      switch error {
      case .store(let error):
        findings.append(.damage(DatabaseCopies.catalog, "the database cannot be read: \(error)"))
      case .document(let key, let reason):
        findings.append(.damage(DatabaseCopies.catalog, "entry \(key): \(reason)"))
      }
      return nil
    }
  }

  /// The lanes that could be read; the findings say what is wrong with them and with the others.
  func loadLanes(_ catalog: CatalogContents?, _ findings: inout [StoreFinding]) -> [RecoveredLane] {
    var options = options
    options.shardsBelow = catalog?.shardsBelow
    var opening = StoreRecovery(
      options: options, disk: disk, time: FrozenTime(), liveShards: nil)
    var lanes: [RecoveredLane] = []
    do throws(StoreOpenError) {
      let looked = try opening.inspect(readsLogs: server == nil) { number throws(MetaError) in
        try SQLiteCheckpoint(
          path: try databasePath(DatabaseCopies.checkpoint(number)), readOnly: true)
      }
      for (number, result) in looked {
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
    if let note = StoreFinding.note(LaneFiles.root, mended: opening.report.mended) {
      findings.append(note)
    }
    return lanes
  }

  func databasePath(_ name: String) throws(MetaError) -> String {
    // Beside a server SQLite's own locks keep its pages whole.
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

  // MARK: Files that are not there

  /// How often a missing file is asked about again, a second apart: a server removes a file first and records it after.
  private static let looksMax = 10

  /// Of these segments those whose files should be there.
  func confirmed(_ missing: [SegmentCheckpoint]) -> [StoreFinding] {
    guard !missing.isEmpty else { return [] }
    var missing = missing
    var unheard: [StoreFinding] = []
    // A deleted shard's files go before its checkpoint forgets them, and a server may be killed in between.
    if let live = loadCatalog(&unheard)?.liveShards {
      missing.removeAll { !live.contains($0.shard) }
    }
    var looks = 0
    while server != nil, !missing.isEmpty, looks < Self.looksMax {
      if looks > 0 { sleep(1) }
      looks += 1
      var named: Set<String> = []
      for lane in loadLanes(nil, &unheard) {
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

/// Opening a store asks for the time only when it changes something, which a look never does.
private struct FrozenTime: TimeSource {
  var now: Timestamp { Timestamp(milliseconds: 0) }
  var monotonic: Duration { .zero }
}

// MARK: - Store findings
//
// What a look at a data directory from outside tells: streams, shards, lanes, sizes, and what is wrong.

/// Something that whoever runs the server should know.
public struct StoreFinding: Sendable, Equatable {
  public enum Severity: String, Sendable {
    /// Something that was stored cannot be read.
    case damage
    /// Nothing is lost.
    case note
  }
  public var severity: Severity
  /// Below the data directory.
  public var file: String
  /// The byte in the file, where it is one place.
  public var position: Int?
  public var what: String
  /// Records that are lost, if it is known which.
  public var losses: [RecordLoss] = []
  /// Records that are whole, and that version 0.1.0 gave out broken.
  public var mended: [RecordLoss] = []

  static func damage(
    _ file: String, at position: Int? = nil, _ what: String, _ losses: [RecordLoss] = []
  ) -> StoreFinding {
    StoreFinding(severity: .damage, file: file, position: position, what: what, losses: losses)
  }

  static func note(_ file: String, _ what: String) -> StoreFinding {
    StoreFinding(severity: .note, file: file, position: nil, what: what)
  }

  /// nil if there are none.
  static func note(_ file: String, mended: [RecordLoss]) -> StoreFinding? {
    guard !mended.isEmpty else { return nil }
    return StoreFinding(
      severity: .note, file: file, position: nil,
      what: """
        version 0.1.0 stored incorrect lengths for some records. The records are intact and are \
        now returned as they were sent. Webhooks, connectors and clients that read them from \
        version 0.1.0 may have received corrupt values
        """, mended: mended)
  }
}

public struct StoreInspection: Sendable {
  public struct Shard: Sendable {
    public var id: ShardID
    public var earliest: Offset
    public var tail: Offset
    /// Of frames kept, in segments and in the write-ahead log.
    public var bytes: Int
    public var segments: Int
    /// nil while it is empty.
    public var lastTimestamp: Timestamp?
    public var records: Int { tail.distance(from: earliest) }
  }
  public struct Stream: Sendable {
    public var name: String
    public var spec: StreamSpec
    public var shards: [Shard]
  }
  public struct Subscription: Sendable {
    public var name: String
    public var stream: String
    public var journal: Shard
  }
  public struct Connector: Sendable {
    public var name: String
    /// Its checkpoints.
    public var journal: Shard
    public var log: Shard
  }
  public struct Lane: Sendable {
    public var number: Int
    public var shards: Int
    public var logFiles: Int
    /// Of the log files, as they lie on the disk.
    public var logBytes: Int
    /// Frames that are in the log alone; nil when it was not read.
    public var waiting: (frames: Int, bytes: Int)?
  }

  /// The server that was running meanwhile: then the numbers are those of the last checkpoints.
  public var server: PosixDisk.Holder?
  public var streams: [Stream] = []
  public var subscriptions: [Subscription] = []
  public var connectors: [Connector] = []
  /// Of streams, subscriptions and connectors that were deleted; the next start of a server removes them.
  public var strays: [Shard] = []
  public var lanes: [Lane] = []
  public var findings: [StoreFinding] = []
  public var shardNames: [ShardID: ShardName] = [:]

  public var isDamaged: Bool { findings.contains { $0.severity == .damage } }
}

/// What `verify` read, and what it found.
public struct StoreVerification: Sendable {
  public var server: PosixDisk.Holder?
  public var segments = 0
  public var frames = 0
  public var records = 0
  public var bytes = 0
  /// Frames that are in write-ahead logs alone.
  public var logFrames = 0
  public var findings: [StoreFinding] = []
  public var shardNames: [ShardID: ShardName] = [:]

  public var isDamaged: Bool { findings.contains { $0.severity == .damage } }
}

/// Why a directory could not be looked at.
public struct InspectionFailure: Error, CustomStringConvertible {
  public var description: String
}

// MARK: - Database copies
//
// Copies of a store's databases in a directory of their own: SQLite makes files beside a database that it only reads.

/// Removed with its last owner.
final class DatabaseCopies {
  static let catalog = "catalog.db"
  static func checkpoint(_ lane: Int) -> String { "\(LaneFiles.directory(lane))/checkpoint.db" }

  private static let pieceBytes = 1 << 20
  private let source: PosixDisk
  private let directory: String
  private let target: PosixDisk
  private var known: [String: String] = [:]

  init(of source: PosixDisk) throws(InspectionFailure) {
    self.source = source
    let parent = getenv("TMPDIR").map { String(cString: $0) } ?? "/tmp"
    var template = Array("\(parent)/millrace-look-XXXXXX".utf8CString)
    guard mkdtemp(&template) != nil else {
      throw InspectionFailure(
        description: "cannot create a directory in \(parent): \(String(cString: strerror(errno)))")
    }
    directory = String(decoding: template.dropLast().map { UInt8(bitPattern: $0) }, as: UTF8.self)
    do {
      target = try PosixDisk(directory, access: .exclusive)
    } catch {
      throw InspectionFailure(description: "\(directory): \(error)")
    }
  }

  deinit {
    for name in (try? target.list("")) ?? [] { try? target.remove(name) }
    rmdir(directory)
  }

  /// The path of a copy of this database with what its write-ahead log has for it. The original must not be in use.
  func path(of name: String) throws(MetaError) -> String {
    if let path = known[name] { return path }
    let copy = name.split(separator: "/").joined(separator: "-")
    do throws(DiskError) {
      try self.copy(name, to: copy)
      if try source.exists(name + "-wal") { try self.copy(name + "-wal", to: copy + "-wal") }
    } catch {
      throw .failed(
        "\(error.operation) \(error.path): \(String(cString: strerror(error.code)))")
    }
    let path = "\(directory)/\(copy)"
    known[name] = path
    return path
  }

  private func copy(_ name: String, to copy: String) throws(DiskError) {
    let from = try source.open(name, create: false)
    defer { from.close() }
    let to = try target.open(copy, create: true)
    defer { to.close() }
    var position = 0
    while true {
      var piece = ByteBuffer()
      let count = try from.read(at: position, count: Self.pieceBytes, into: &piece)
      guard count > 0 else { return }
      try to.write([piece], at: position)
      position += count
    }
  }
}
