// Writes a backup as a tar archive of a data directory, which `tar x` can also restore.
//
// The manifest comes last, and a server rejects lanes without a manifest, so a truncated archive cannot be mistaken for
// a complete one. A pax comment before the manifest holds the checksum of all preceding bytes.
import CPlatform
import Glibc
import NIOCore
import Wire

/// Generates the archive incrementally from the files on disk. Blocks.
final class ArchiveWriter {
  struct Lane {
    var number: Int
    /// The slots of the log files that were copied.
    var slots: [Int]
  }

  private struct Member {
    var name: String
    var bytes: Int
    var file: (any DiskFile)?
    var text = ByteBuffer()
  }

  private let disk: any Disk
  private let directory: String
  private let time: Timestamp
  private let owner = TarOwner()
  /// The next members, in reverse order.
  private var waiting: [Member] = []
  private var lanes: ArraySlice<Lane>
  private var segments: (database: SQLiteDatabase, rows: SQLiteStatement, lane: Int)?
  private var stage = Stage.lanes
  private enum Stage { case lanes, catalog, manifest, finished }

  private var member: Member?
  private var position = 0
  private var checksum: UInt32 = 0
  private(set) var damaged: [String] = []
  private(set) var firstCorruption: Corruption?
  private let report: (Corruption) -> Void

  init(
    _ lanes: [Lane], at time: Timestamp, disk: any Disk, directory: String,
    report: @escaping (Corruption) -> Void
  ) {
    self.report = report
    self.lanes = lanes[...]
    self.time = time
    self.disk = disk
    self.directory = directory
  }

  func recordCorruption(_ found: [Corruption]) {
    for corruption in found {
      if firstCorruption == nil { firstCorruption = corruption }
      if damaged.last != corruption.file { damaged.append(corruption.file) }
      report(corruption)
    }
  }

  func close() {
    for member in waiting + [member].compactMap(\.self) { member.file?.close() }
    waiting = []
    member = nil
    segments?.database.close()
    segments = nil
    stage = .finished
  }

  func write(into buffer: inout ByteBuffer, bytesMax: Int) throws(BackupFailure) {
    let end = buffer.writerIndex + bytesMax
    var summed = buffer.writerIndex
    func sum() {
      buffer.readableBytesView[summed...].withUnsafeBytes {
        checksum = CRC32C.checksum($0, continuing: checksum)
      }
      summed = buffer.writerIndex
    }
    do {
      while buffer.writerIndex < end {
        if member != nil {
          try copy(into: &buffer, bytesMax: end - buffer.writerIndex)
        } else if let next = try nextMember() {
          member = next
          position = 0
          TarHeader(name: next.name, bytes: next.bytes, time: time, owner: owner).write(
            into: &buffer)
        } else if stage == .catalog {
          sum()
          stage = .manifest
          try writeManifest(into: &buffer)
        } else {
          break
        }
      }
    } catch let error as DiskError {
      throw BackupFailure(error)
    } catch {
      throw .failed("\(error)")
    }
    sum()
  }

  private func copy(into buffer: inout ByteBuffer, bytesMax: Int) throws(DiskError) {
    guard let member else { return }
    let count = min(member.bytes - position, bytesMax)
    var done = 0
    if let file = member.file {
      do throws(DiskError) {
        done = try file.read(at: position, count: count, into: &buffer)
      } catch {
        // Archive as much as is readable. The rest is filled with zeros and reported as corrupt.
        guard error.kind != .full else { throw error }
      }
      if done < count {
        if damaged.last != member.name {
          let reason = "\(count - done) bytes cannot be read"
          recordCorruption([
            Corruption(file: member.name, position: position + done, reason: reason)
          ])
        }
        buffer.writeRepeatingByte(0, count: count - done)
      }
    } else {
      buffer.writeImmutableBuffer(member.text.getSlice(at: position, length: count)!)
    }
    position += count
    guard position == member.bytes else { return }
    buffer.writeRepeatingByte(0, count: TarHeader.padding(of: member.bytes))
    member.file?.close()
    self.member = nil
  }

  private func nextMember() throws -> Member? {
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
      } else if stage == .lanes {
        stage = .catalog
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

  private func file(_ path: String, as name: String) throws(DiskError) -> Member {
    let file = try disk.open(path, create: false)
    do throws(DiskError) {
      return Member(name: name, bytes: try file.size(), file: file)
    } catch {
      file.close()
      throw error
    }
  }

  private func text(_ text: String, as name: String) -> Member {
    let buffer = ByteBuffer(string: text)
    return Member(name: name, bytes: buffer.readableBytes, text: buffer)
  }

  private func begin(_ lane: Lane) throws {
    let laneDirectory = LaneFiles.directory(lane.number)
    var members: [Member] = []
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
    recordCorruption(BackupChecks.check(segment, in: file, earliest: Offset(row.unsigned(5))))
    if let file { waiting.append(Member(name: records, bytes: segment.bytes, file: file)) }
  }

  private func openIfPresent(_ path: String) throws(DiskError) -> (any DiskFile)? {
    do {
      return try disk.open(path, create: false)
    } catch {
      guard error.kind == .notFound else { throw error }
      return nil
    }
  }

  private func writeManifest(into buffer: inout ByteBuffer) throws(DiskError) {
    let manifest = try file(StoreManifest.path, as: StoreManifest.path)
    defer { manifest.file?.close() }
    let comment = ArchiveChecksum.record(checksum)
    TarHeader(
      name: "PaxHeaders/\(StoreManifest.path)", kind: .extended, bytes: comment.utf8.count,
      time: time, owner: owner
    ).write(into: &buffer)
    buffer.writeString(comment)
    buffer.writeRepeatingByte(0, count: TarHeader.padding(of: comment.utf8.count))
    TarHeader(name: manifest.name, bytes: manifest.bytes, time: time, owner: owner)
      .write(into: &buffer)
    _ = try manifest.file?.read(at: 0, count: manifest.bytes, into: &buffer)
    buffer.writeRepeatingByte(
      0, count: TarHeader.padding(of: manifest.bytes) + 2 * TarHeader.blockBytes)
  }
}

/// Encodes the checksum as a pax comment record, which `tar` ignores.
enum ArchiveChecksum {
  private static let name = "comment=crc32c "

  static func record(_ checksum: UInt32) -> String {
    let digits = String(checksum, radix: 16)
    let text = " \(name)\(String(repeating: "0", count: 8 - digits.utf8.count))\(digits)\n"
    // The length includes its own two digits.
    return "\(text.utf8.count + 2)\(text)"
  }

  static func read(_ record: String) -> UInt32? {
    let digits = record.dropLast().suffix(8)
    return UInt32(digits, radix: 16).flatMap { self.record($0) == record ? $0 : nil }
  }
}
