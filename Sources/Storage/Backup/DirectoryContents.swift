// Lists and verifies the files of a single server's backup.
import NIOCore
import Wire

final class DirectoryContents: ArchiveContents {
  struct Lane {
    var number: Int
    /// The slots of the log files that were copied.
    var slots: [Int]
  }

  var report: ([Corruption]) -> Void = { _ in }
  private let disk: any Disk
  private let directory: String
  private let time: Timestamp
  private let pacer: Pacer?
  /// The next members, in reverse order.
  private var waiting: [ArchiveMember] = []
  private var lanes: ArraySlice<Lane>
  private var segments: (database: SQLiteDatabase, rows: SQLiteStatement, lane: Int)?
  private var hasAddedCatalog = false

  init(_ lanes: [Lane], at time: Timestamp, disk: any Disk, directory: String, pacer: Pacer?) {
    self.pacer = pacer
    self.lanes = lanes[...]
    self.time = time
    self.disk = disk
    self.directory = directory
  }

  func nextMember() throws -> ArchiveMember? {
    while waiting.isEmpty {
      if let segments {
        if try segments.rows.step() {
          try addSegment(segments.rows, lane: segments.lane)
        } else {
          segments.database.close()
          self.segments = nil
        }
      } else if let lane = lanes.popFirst() {
        try begin(lane)
      } else if !hasAddedCatalog {
        hasAddedCatalog = true
        waiting.append(try file(BackupFiles.catalog, as: "catalog.db"))
        if try disk.exists("connector.key") {
          waiting.append(try file("connector.key", as: "connector.key"))
        }
      } else {
        return nil
      }
    }
    return waiting.popLast()
  }

  func manifest() throws -> ByteBuffer { try disk.contents(of: StoreManifest.path) }

  func close() {
    for member in waiting { member.file?.close() }
    waiting = []
    segments?.database.close()
    segments = nil
  }

  private func file(_ path: String, as name: String) throws(DiskError) -> ArchiveMember {
    try ArchiveMember(path, on: disk, as: name)
  }

  private func text(_ text: String, as name: String) -> ArchiveMember {
    ArchiveMember(ByteBuffer(string: text), as: name)
  }

  private func begin(_ lane: Lane) throws {
    let laneDirectory = LaneFiles.directory(lane.number)
    var members: [ArchiveMember] = []
    if lane.slots.isEmpty {
      // Recovery requires a log file in every lane, so add an empty one.
      members.append(
        text(String(repeating: "\0", count: 4096), as: LaneFiles.log(lane.number, slot: 0)))
    }
    for slot in lane.slots {
      members.append(
        try file(
          BackupFiles.log(lane.number, slot: slot), as: LaneFiles.log(lane.number, slot: slot)))
    }
    let slots = lane.slots.isEmpty ? [0] : Set(lane.slots)
    members.append(text(LogFileList.text(slots), as: "\(laneDirectory)/log-files"))
    members.append(
      try file(BackupFiles.checkpoint(lane.number), as: "\(laneDirectory)/checkpoint.db"))
    waiting = members.reversed()
    let database = try SQLiteDatabase(
      path: "\(directory)/\(BackupFiles.checkpoint(lane.number))", readOnly: true)
    let rows = try database.prepare(
      """
      SELECT shard, base_offset, bytes, base_offset < (
        SELECT max(base_offset) FROM segments AS others WHERE others.shard = segments.shard),
        end_offset, (SELECT earliest FROM shards WHERE shards.shard = segments.shard)
      FROM segments ORDER BY shard, base_offset
      """)
    segments = (database, rows, lane.number)
  }

  private func addSegment(_ row: SQLiteStatement, lane: Int) throws(DiskError) {
    let (shard, base) = (ShardID(row.unsigned(0)), Offset(row.unsigned(1)))
    let records = SegmentFiles.records(shard, base)
    if row.integer(3) != 0 {
      // Missing index and filter files are rebuilt. Those of the last segment may cover too much, so they are omitted.
      for path in [SegmentFiles.keys(shard, base), SegmentFiles.index(shard, base)] {
        if let member = try? file(path, as: path) { waiting.append(member) }
      }
    }
    var file = try openIfPresent(records)
    if file == nil { file = try openIfPresent(RetainedSegments.path(lane, records)) }
    // The check does not use the timestamps. It leaves the file in the page cache for the copy that follows.
    let segment = SegmentCheckpoint(
      shard: shard, baseOffset: base, endOffset: Offset(row.unsigned(4)),
      bytes: Int(row.integer(2)),
      firstTimestamp: time, lastTimestamp: time)
    report(BackupChecks.check(segment, in: file, earliest: Offset(row.unsigned(5))))
    if let file { waiting.append(ArchiveMember(name: records, bytes: segment.bytes, file: file)) }
  }

  private func openIfPresent(_ path: String) throws(DiskError) -> (any DiskFile)? {
    do {
      return try disk.open(path, create: false).paced(by: pacer)
    } catch {
      guard error.kind == .notFound else { throw error }
      return nil
    }
  }
}
