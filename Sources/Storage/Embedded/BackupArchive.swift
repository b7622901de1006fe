// A backup's archive: a data directory as `tar` packs it, so that `tar x` gives it back.
//
// The manifest comes last, and no server opens a directory with lanes and without one: an archive that was cut off
// cannot pass for a whole one. Before it a comment of the pax format holds the checksum of all that came so far.
import CPlatform
import Glibc
import NIOCore
import Wire

/// Reads everything from where it lies and writes it as an archive. Blocks.
final class ArchiveMaker {
  struct Lane {
    var number: Int
    /// Of the log files that were copied.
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
  /// In reverse.
  private var waiting: [Member] = []
  private var lanes: ArraySlice<Lane>
  private var segments: (database: SQLiteDatabase, rows: SQLiteStatement, lane: Int)?
  private var stage = Stage.lanes
  private enum Stage { case lanes, rest, manifest, over }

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

  func note(_ found: [Corruption]) {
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
    stage = .over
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
        } else if stage == .rest {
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
        // As much as can be had: the same place is damaged in the archive.
        guard error.kind != .full else { throw error }
      }
      if done < count {
        if damaged.last != member.name {
          let reason = "\(count - done) bytes cannot be read"
          note([Corruption(file: member.name, position: position + done, reason: reason)])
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

  // MARK: What is in it

  private func nextMember() throws -> Member? {
    while waiting.isEmpty {
      if let segments {
        if try segments.rows.step() {
          try noteSegment(segments.rows, lane: segments.lane)
        } else {
          segments.database.close()
          self.segments = nil
        }
      } else if let lane = lanes.popFirst() {
        try begin(lane)
      } else if stage == .lanes {
        stage = .rest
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
    let home = LaneFiles.directory(lane.number)
    var members: [Member] = []
    if lane.slots.isEmpty {
      // A lane in use has a log file; this one has yet to be written to.
      members.append(
        text(String(repeating: "\0", count: 4096), as: LaneFiles.log(lane.number, slot: 0)))
    }
    for slot in lane.slots {
      members.append(
        try file(
          BackupFiles.log(lane.number, slot: slot), as: LaneFiles.log(lane.number, slot: slot)))
    }
    let slots = lane.slots.isEmpty ? [0] : Set(lane.slots)
    members.append(text(LogFileList.text(slots), as: "\(home)/log-files"))
    members.append(try file(BackupFiles.checkpoint(lane.number), as: "\(home)/checkpoint.db"))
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

  private func noteSegment(_ row: SQLiteStatement, lane: Int) throws(DiskError) {
    let (shard, base) = (ShardID(row.unsigned(0)), Offset(row.unsigned(1)))
    let records = SegmentFiles.records(shard, base)
    if row.integer(3) != 0 {
      // What is not there is made anew. Of a segment that still grows they may say too much.
      for path in [SegmentFiles.keys(shard, base), SegmentFiles.index(shard, base)] {
        if let member = try? file(path, as: path) { waiting.append(member) }
      }
    }
    var file = try openIfPresent(records)
    if file == nil { file = try openIfPresent(SparedSegments.path(lane, records)) }
    // The check does not use the timestamps. It leaves the file in the page cache for the copy that follows.
    let segment = SegmentCheckpoint(
      shard: shard, baseOffset: base, endOffset: Offset(row.unsigned(4)),
      bytes: Int(row.integer(2)),
      firstTimestamp: time, lastTimestamp: time)
    note(BackupChecks.check(segment, in: file, earliest: Offset(row.unsigned(5))))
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

/// A record of the pax format that every `tar` passes over.
enum ArchiveChecksum {
  private static let name = "comment=crc32c "

  static func record(_ checksum: UInt32) -> String {
    let digits = String(checksum, radix: 16)
    let text = " \(name)\(String(repeating: "0", count: 8 - digits.utf8.count))\(digits)\n"
    // The length counts its own two digits.
    return "\(text.utf8.count + 2)\(text)"
  }

  static func read(_ record: String) -> UInt32? {
    let digits = record.dropLast().suffix(8)
    return UInt32(digits, radix: 16).flatMap { self.record($0) == record ? $0 : nil }
  }
}

// MARK: - tar
//
// The ustar format (POSIX.1-1988), with GNU's binary sizes above 8 GiB.

/// Whose the files are: where there is a user of this name, `tar x` by root gives them to him.
struct TarOwner {
  var user = getuid()
  var group = getgid()
  var userName = ""
  var groupName = ""

  init() {
    var room = [CChar](repeating: 0, count: 16 << 10)
    var entry = passwd()
    var found: UnsafeMutablePointer<passwd>?
    if getpwuid_r(user, &entry, &room, room.count, &found) == 0, found != nil {
      userName = String(cString: entry.pw_name)
    }
    var group = Glibc.group()
    var foundGroup: UnsafeMutablePointer<Glibc.group>?
    if getgrgid_r(self.group, &group, &room, room.count, &foundGroup) == 0, foundGroup != nil {
      groupName = String(cString: group.gr_name)
    }
  }
}

struct TarHeader {
  static let blockBytes = 512
  enum Kind: UInt8 {
    case file = 48
    /// Says more about the next member.
    case extended = 120
  }

  var name: String
  var kind = Kind.file
  var bytes: Int
  var time: Timestamp
  var owner: TarOwner?

  static func padding(of bytes: Int) -> Int { (blockBytes - bytes % blockBytes) % blockBytes }

  func write(into buffer: inout ByteBuffer) {
    var block = [UInt8](repeating: 0, count: Self.blockBytes)
    func put(_ text: String, at place: Int, bytesMax: Int) {
      precondition(text.utf8.count <= bytesMax, "\(text) is too long for an archive")
      for (index, byte) in text.utf8.enumerated() { block[place + index] = byte }
    }
    func put(_ number: Int, at place: Int, digits: Int) {
      let text = String(number, radix: 8)
      if text.utf8.count <= digits {
        put(
          String(repeating: "0", count: digits - text.utf8.count) + text, at: place,
          bytesMax: digits)
      } else {
        block[place] = 0x80
        for index in 0..<8 {
          block[place + digits - index] = UInt8(truncatingIfNeeded: number >> (8 * index))
        }
      }
    }
    put(name, at: 0, bytesMax: 100)
    put(0o600, at: 100, digits: 7)
    put(Int(owner?.user ?? 0), at: 108, digits: 7)
    put(Int(owner?.group ?? 0), at: 116, digits: 7)
    put(bytes, at: 124, digits: 11)
    put(max(0, Int(time.milliseconds / 1000)), at: 136, digits: 11)
    block[156] = kind.rawValue
    put("ustar", at: 257, bytesMax: 5)
    put("00", at: 263, bytesMax: 2)
    put(String((owner?.userName ?? "").prefix(31)), at: 265, bytesMax: 31)
    put(String((owner?.groupName ?? "").prefix(31)), at: 297, bytesMax: 31)
    put(Self.checksum(block), at: 148, digits: 6)
    block[155] = 32
    buffer.writeBytes(block)
  }

  /// nil if the block is none of ours.
  init?(_ block: [UInt8]) {
    func text(_ place: Int, _ bytesMax: Int) -> String {
      String(decoding: block[place..<(place + bytesMax)].prefix { $0 != 0 }, as: UTF8.self)
    }
    func number(_ place: Int, _ bytesMax: Int) -> Int? {
      guard block[place] == 0x80 else {
        return Int(text(place, bytesMax).filter { $0 != " " }, radix: 8)
      }
      let value = block[(place + bytesMax - 8)..<(place + bytesMax)].reduce(UInt64(0)) {
        $0 << 8 | UInt64($1)
      }
      return Int(exactly: value)
    }
    guard text(257, 5) == "ustar", number(148, 8) == Self.checksum(block),
      let kind = Kind(rawValue: block[156]), let bytes = number(124, 12), bytes >= 0,
      let seconds = number(136, 12)
    else { return nil }
    name = text(0, 100)
    self.kind = kind
    self.bytes = bytes
    time = Timestamp(milliseconds: Int64(clamping: seconds) &* 1000)
  }

  init(name: String, kind: Kind = .file, bytes: Int, time: Timestamp, owner: TarOwner) {
    self.name = name
    self.kind = kind
    self.bytes = bytes
    self.time = time
    self.owner = owner
  }

  /// The sum of all bytes, its own field taken for spaces.
  private static func checksum(_ block: [UInt8]) -> Int {
    block.enumerated().reduce(0) { $0 + ((148..<156).contains($1.offset) ? 32 : Int($1.element)) }
  }
}

// MARK: - Restore

/// Why an archive was not restored; the directory is as it was.
public enum RestoreFailure: Error, Sendable, Equatable {
  case directory(StoreOpenError)
  /// It holds something.
  case notEmpty
  /// The archive ends too early, after so many bytes.
  case cutOff(bytes: Int)
  /// At this byte is what no backup holds.
  case foreign(byte: Int)
  /// It is not what was sent.
  case damaged
  case unreadable(String)
}

/// Makes a data directory from a backup's archive.
public struct BackupRestorer {
  /// While it is there the directory is not whole: no server opens lanes without a manifest.
  private static let mark = "\(LaneFiles.root)/restoring"
  /// What may be in a directory that counts as empty.
  private static let ignored = ["lock", "lost+found"]
  /// An empty file that tells the next server on this directory that it was restored. That server removes it.
  public static let restoredMarker = "restored"
  private static let pieceBytes = 1 << 20

  private let archive: CInt
  private let disk: PosixDisk
  private let progress: (Int) -> Void
  private var checksum: UInt32 = 0
  public private(set) var bytes = 0
  /// The moment that it shows.
  public private(set) var time = Timestamp(milliseconds: 0)

  /// - Parameters:
  ///   - archive: an open file, or a pipe.
  ///   - progress: called with how many of its bytes were read so far.
  public init(
    _ archive: CInt, to directory: String, progress: @escaping (Int) -> Void
  ) throws(RestoreFailure) {
    self.archive = archive
    self.progress = progress
    do {
      disk = try PosixDisk(directory, access: .exclusive)
    } catch {
      throw .directory(error)
    }
  }

  /// All of it is there and durable when it returns; nothing is if it throws.
  public mutating func run() throws(RestoreFailure) {
    do {
      let found = try disk.list("").filter { !Self.ignored.contains($0) }
      let isUnfinished = try disk.exists(Self.mark) && !disk.exists(StoreManifest.path)
      guard found.isEmpty || isUnfinished else { throw RestoreFailure.notEmpty }
      try clear()
      do {
        try disk.createDirectory(LaneFiles.root)
        try disk.open(Self.mark, create: true).close()
        let witness = try disk.witness()
        let manifest = try unpack()
        try write(manifest, to: StoreManifest.path + ".new")
        try disk.open(Self.restoredMarker, create: true).close()
        try witness.syncAll()
        try disk.rename(StoreManifest.path + ".new", to: StoreManifest.path)
        try disk.syncDirectory("")
        try disk.remove(Self.mark)
      } catch {
        try? clear()
        throw error
      }
    } catch let error as RestoreFailure {
      throw error
    } catch let error as DiskError {
      throw .directory(.disk(error))
    } catch {
      throw .unreadable("\(error)")
    }
  }

  private func clear() throws(DiskError) {
    // The lanes last: without them a server would take the rest for a new directory.
    let names = try disk.list("").filter { !Self.ignored.contains($0) && $0 != LaneFiles.root }
    for name in names + [LaneFiles.root] { try disk.remove(name) }
  }

  /// - Returns: the manifest, which makes the directory whole.
  private mutating func unpack() throws -> ByteBuffer {
    var isChecked = false
    while true {
      let (start, before) = (bytes, checksum)
      let block = Array(try read(TarHeader.blockBytes).readableBytesView)
      guard let header = TarHeader(block) else { throw RestoreFailure.foreign(byte: start) }
      if header.kind == .extended {
        guard header.bytes <= 4096, !isChecked,
          let sum = ArchiveChecksum.read(String(buffer: try content(of: header)))
        else { throw RestoreFailure.foreign(byte: start) }
        guard sum == before else { throw RestoreFailure.damaged }
        isChecked = true
      } else if isChecked {
        guard header.name == StoreManifest.path, header.bytes <= 4096 else {
          throw RestoreFailure.foreign(byte: start)
        }
        time = header.time
        let manifest = try content(of: header)
        guard try read(2 * TarHeader.blockBytes).readableBytesView.allSatisfy({ $0 == 0 }) else {
          throw RestoreFailure.foreign(byte: start)
        }
        return manifest
      } else {
        guard header.kind == .file, Self.isOurs(header.name) else {
          throw RestoreFailure.foreign(byte: start)
        }
        try unpack(header)
      }
    }
  }

  /// Whether a backup has files of this name: nothing is written elsewhere.
  private static func isOurs(_ name: String) -> Bool {
    let parts = name.split(separator: "/", omittingEmptySubsequences: false)
    func isNumber(_ text: Substring) -> Bool {
      !text.isEmpty && text.utf8.allSatisfy { $0 &- 48 < 10 }
    }
    switch parts.count {
    case 1: return ["catalog.db", "connector.key"].contains(name)
    case 3:
      return parts[0] == LaneFiles.root && isNumber(parts[1])
        && (["checkpoint.db", "log-files"].contains(parts[2])
          || LaneFiles.slot(String(parts[2])) != nil)
    case 4:
      let file = parts[3].split(separator: ".", omittingEmptySubsequences: false)
      return parts[0] == SegmentFiles.root && isNumber(parts[1]) && isNumber(parts[2])
        && file.count == 2 && isNumber(file[0]) && ["seg", "idx", "keys"].contains(file[1])
    default: return false
    }
  }

  private mutating func unpack(_ header: TarHeader) throws {
    if let slash = header.name.lastIndex(of: "/") {
      try disk.createDirectory(String(header.name[..<slash]))
    }
    let file = try disk.open(header.name, create: true)
    defer { file.close() }
    var position = 0
    while position < header.bytes {
      let piece = try read(min(header.bytes - position, Self.pieceBytes))
      try file.write([piece], at: position)
      position += piece.readableBytes
    }
    _ = try read(TarHeader.padding(of: header.bytes))
  }

  private mutating func content(of header: TarHeader) throws(RestoreFailure) -> ByteBuffer {
    let content = try read(header.bytes)
    _ = try read(TarHeader.padding(of: header.bytes))
    return content
  }

  private func write(_ content: ByteBuffer, to path: String) throws(DiskError) {
    let file = try disk.open(path, create: true)
    defer { file.close() }
    try file.write([content], at: 0)
  }

  /// Exactly so many bytes of the archive.
  private mutating func read(_ count: Int) throws(RestoreFailure) -> ByteBuffer {
    var buffer = ByteBufferAllocator().buffer(capacity: count)
    while buffer.readableBytes < count {
      let missing = count - buffer.readableBytes
      let archive = archive
      let got = buffer.writeWithUnsafeMutableBytes(minimumWritableBytes: missing) { room in
        max(0, Glibc.read(archive, room.baseAddress, missing))
      }
      if got == 0 { throw .cutOff(bytes: bytes + buffer.readableBytes) }
    }
    bytes += count
    checksum = buffer.readableBytesView.withUnsafeBytes {
      CRC32C.checksum($0, continuing: checksum)
    }
    progress(bytes)
    return buffer
  }
}
