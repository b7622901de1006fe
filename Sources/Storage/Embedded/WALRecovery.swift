// Scans a lane's write-ahead log at startup and determines which commit groups are valid.
//
// Sequence numbers have no gaps, and a file's groups end where a file of a higher generation takes over. An incomplete
// group is a torn write that ends the log, unless a later header proves that it was durable. It is then corruption. A
// group with valid checksums but invalid frames is also corruption, because a torn write cannot cause that.
import NIOCore
import StorageCore
import Wire

struct ReplayedFrame {
  var header: FrameHeader
  var address: WALAddress
  var writeState: WriteState
}

struct WALRecovery {
  let disk: any Disk
  let lane: Int
  let salt: UInt64
  let block: Int
  /// Groups up to this sequence number are in segments and need not be read.
  let checkpointed: UInt64

  struct File {
    var slot: Int
    var generation: UInt64
    /// The sequence number of the file's first group.
    var first: UInt64
  }

  /// A location where acknowledged records cannot be read.
  struct CorruptLocation {
    var file: String
    var position: Int
    var reason: String
    /// The recognizable frames from this location on, which truncation would drop.
    var lost: [FrameHeader] = []
    /// The number of bytes from this location on that belong to no recognizable frame.
    var unknownBytes = 0
    /// Other corrupt groups after this one.
    var further: [LogDamage.Place] = []
  }

  /// The most recently written group, which may never have been synced.
  struct LastGroup {
    var sequence: UInt64
    var frames: [ReplayedFrame]
    var payload: ByteBuffer
  }

  struct Outcome {
    /// The files that contain groups, sorted by generation.
    var files: [File] = []
    /// The files that contain no needed groups.
    var blankSlots: [Int] = []
    /// A file that `LogFileList` names but that does not exist.
    var missingSlot: Int?
    /// The last intact group after the checkpoint. Its frames were not passed to `replay`.
    var last: LastGroup?
    /// The sequence number after the last intact group.
    var nextSequence: UInt64
    /// Greater than the sequence number of every header that was found.
    var sequenceCeiling: UInt64
    var nextGeneration: UInt64 = 1
    var damage: CorruptLocation?
  }

  /// A frame that does not start at the tail of its shard.
  struct OffsetMismatch: CustomStringConvertible {
    let frame: ReplayedFrame
    let tail: Offset

    var description: String {
      "the frame at byte \(frame.address.position) has offset \(frame.header.baseOffset), "
        + "but the tail of shard \(frame.header.shard) is \(tail)"
    }
  }

  /// Calls `replay` for each frame after the checkpoint, in order, except for the last group. Stops at corruption.
  /// - Parameter validate: returns why an intact group cannot follow the previous ones, or nil if it can.
  func run(
    validate: ([ReplayedFrame]) -> OffsetMismatch?, _ replay: (ReplayedFrame) -> Void
  ) throws(StoreOpenError) -> Outcome {
    var outcome = Outcome(nextSequence: checkpointed + 1, sequenceCeiling: checkpointed + 1)
    try discoverFiles(&outcome)
    let files = outcome.files
    var scan = Scan(expected: nil, last: nil)
    for (index, file) in files.enumerated() {
      // Later files supersede this file's groups from `limit` on.
      let limit = files[(index + 1)...].map(\.first).min() ?? .max
      if limit <= checkpointed + 1 || limit <= file.first { continue }
      if scan.expected == nil, file.first > checkpointed + 1 {
        // The log is intact and must not be truncated. The checkpoint store comes from an older copy.
        throw .mismatched(
          file: path(file),
          "the file starts at log entry \(file.first), but the lane's checkpoints end at entry "
            + "\(checkpointed)")
      }
      outcome.damage = try read(file, limit: limit, &scan, &outcome, validate, replay)
      if outcome.damage != nil {
        try findLosses(&outcome, from: index)
        break
      }
    }
    if outcome.damage == nil, let slot = outcome.missingSlot {
      outcome.damage = CorruptLocation(
        file: LaneFiles.log(lane, slot: slot), position: 0,
        reason: "the file is missing and may have contained the most recent records")
    }
    outcome.nextSequence = max(scan.expected ?? 0, checkpointed + 1)
    outcome.last = scan.last
    return outcome
  }

  /// Finds each file's generation and first group. A file whose first header is invalid is searched for others.
  private func discoverFiles(_ outcome: inout Outcome) throws(StoreOpenError) {
    var headless: [(slot: Int, headers: [GroupHeader])] = []
    var torn: [(file: File, stale: [GroupHeader])] = []
    do {
      let slots = try disk.list(LaneFiles.directory(lane)).compactMap(LaneFiles.slot).ordered()
      outcome.missingSlot = try LogFileList.read(disk, lane: lane)?.subtracting(slots).min()
      for slot in slots {
        guard let first = try header(slot) else {
          headless.append((slot, try headers(in: contents(slot), from: 0).map(\.header)))
          continue
        }
        outcome.observe(first)
        let file = File(slot: slot, generation: first.generation, first: first.sequence)
        if first.sequence > checkpointed, let stale = try staleHeadersIfTorn(first, slot) {
          torn.append((file, stale))
        } else {
          outcome.files.append(file)
        }
      }
    } catch {
      throw .disk(error)
    }
    for (file, stale) in torn {
      // If a later file starts with a later group, this group was durable, so it is corrupt rather than torn.
      let wasDurable = outcome.files.contains {
        $0.generation > file.generation && $0.first > file.first
      }
      if wasDurable { outcome.files.append(file) } else { headless.append((file.slot, stale)) }
    }
    for (slot, headers) in headless {
      for header in headers { outcome.observe(header) }
      // A file is reused only after all of its groups are checkpointed or superseded by a later file.
      let first = headers.max { $0.generation < $1.generation }.flatMap { newest in
        headers.first { $0.generation == newest.generation }
      }
      let isNeeded = headers.contains { header in
        header.sequence > checkpointed && header.generation == first?.generation
          && !outcome.files.contains {
            $0.generation > header.generation && $0.first <= header.sequence
          }
      }
      if isNeeded, let first {
        // The start of the file is corrupt. The groups before its first valid header were durable.
        outcome.files.append(
          File(slot: slot, generation: first.generation, first: first.durable))
      } else {
        outcome.blankSlots.append(slot)
      }
    }
    outcome.files.sort { $0.generation < $1.generation }
    for (one, next) in zip(outcome.files, outcome.files.dropFirst())
    where one.generation == next.generation {
      throw .mismatched(file: path(next), "the file has the same generation as \(path(one))")
    }
  }

  private func path(_ file: File) -> String { LaneFiles.log(lane, slot: file.slot) }

  private func header(_ slot: Int) throws(DiskError) -> GroupHeader? {
    let file = try disk.open(LaneFiles.log(lane, slot: slot), create: false)
    defer { file.close() }
    var bytes = ByteBuffer()
    _ = try file.read(at: 0, count: GroupHeader.bytes, into: &bytes)
    return GroupHeader(in: bytes, at: 0, lane: lane, salt: salt)
  }

  /// If the file's first group is torn, returns the headers of its earlier generations, and otherwise nil. Such a file
  /// is ignored: the group was never durable here, and an earlier file may have an intact copy, for example if the
  /// previous startup crashed while it rewrote the last group.
  private func staleHeadersIfTorn(_ first: GroupHeader, _ slot: Int) throws(DiskError)
    -> [GroupHeader]?
  {
    let size = GroupHeader.groupBytes(payloadBytes: first.payloadBytes, block: block)
    guard first.defect(in: try contents(slot, bytesMax: size), at: 0, block: block) != nil else {
      return nil
    }
    let bytes = try contents(slot)
    let others = headers(in: bytes, from: block).map(\.header)
    let continues = others.contains {
      $0.generation == first.generation && $0.durable >= first.sequence
    }
    return continues ? nil : others.filter { $0.generation != first.generation }
  }

  private func contents(_ slot: Int, bytesMax: Int = .max) throws(DiskError) -> ByteBuffer {
    let file = try disk.open(LaneFiles.log(lane, slot: slot), create: false)
    defer { file.close() }
    var bytes = ByteBuffer()
    _ = try file.read(at: 0, count: min(try file.size(), bytesMax), into: &bytes)
    return bytes
  }

  /// Returns all valid headers from `position` on, of any generation.
  private func headers(in bytes: ByteBuffer, from position: Int) -> [(
    position: Int, header: GroupHeader
  )] {
    stride(from: position, to: bytes.writerIndex, by: block).compactMap { position in
      GroupHeader(in: bytes, at: position, lane: lane, salt: salt).map { (position, $0) }
    }
  }

  private struct Scan {
    /// The next group's sequence number, or nil before the first file.
    var expected: UInt64?
    var last: LastGroup?
  }

  private func read(
    _ file: File, limit: UInt64, _ scan: inout Scan, _ outcome: inout Outcome,
    _ validate: ([ReplayedFrame]) -> OffsetMismatch?, _ replay: (ReplayedFrame) -> Void
  ) throws(StoreOpenError) -> CorruptLocation? {
    let bytes: ByteBuffer
    do { bytes = try contents(file.slot) } catch { throw .disk(error) }
    var position = 0
    var expected = file.first
    defer { scan.expected = max(scan.expected ?? 0, expected) }
    while expected < limit {
      var defect = GroupHeader.Defect.noHeader
      if let header = GroupHeader(in: bytes, at: position, lane: lane, salt: salt),
        header.generation == file.generation, header.sequence == expected
      {
        outcome.observe(header)
        let size = GroupHeader.groupBytes(payloadBytes: header.payloadBytes, block: block)
        if expected <= checkpointed, position + size <= bytes.writerIndex {
          position += size
          expected += 1
          continue
        }
        switch group(header, in: bytes, at: position, of: file) {
        case .intact(let group):
          if let mismatch = validate(group.frames) {
            return CorruptLocation(
              file: path(file), position: position, reason: mismatch.description)
          }
          if let before = scan.last { for frame in before.frames { replay(frame) } }
          scan.last = group
          position += size
          expected += 1
          continue
        case .unreadable(let reason):
          return CorruptLocation(file: path(file), position: position, reason: reason)
        case .torn(let reason): defect = reason
        }
      }
      // The group is invalid. A later header in this file would prove that it was durable.
      let later = headers(in: bytes, from: position + block).first {
        $0.header.generation == file.generation && $0.header.durable >= expected
          && $0.header.sequence < limit
      }
      if let later {
        outcome.observe(later.header)
        guard later.header.durable <= checkpointed else {
          return CorruptLocation(file: path(file), position: position, reason: defect.description)
        }
        position = later.position
        expected = later.header.sequence
        continue
      }
      let continuesInLaterFile = limit < .max
      return continuesInLaterFile
        ? CorruptLocation(file: path(file), position: position, reason: defect.description) : nil
    }
    return nil
  }

  private enum ReadGroup {
    case intact(LastGroup)
    /// The group does not match its checksum or trailer.
    case torn(GroupHeader.Defect)
    /// The group matches its checksum, but its frames are invalid.
    case unreadable(String)
  }

  private func group(
    _ header: GroupHeader, in bytes: ByteBuffer, at position: Int, of file: File
  ) -> ReadGroup {
    if let defect = header.defect(in: bytes, at: position, block: block) { return .torn(defect) }
    let start = position + GroupHeader.bytes
    var group = LastGroup(
      sequence: header.sequence, frames: [],
      payload: bytes.getSlice(at: start, length: header.payloadBytes)!)
    var done = 0
    while done < header.payloadBytes {
      do {
        let frame = try group.payload.withUnsafeReadableBytes { raw throws(FrameDamage) in
          let remaining = UnsafeRawBufferPointer(rebasing: raw[done...])
          let header = try FrameHeader(checking: remaining)
          try header.checkPayload(remaining)
          return ReplayedFrame(
            header: header,
            address: WALAddress(generation: file.generation, position: start + done),

            writeState: WriteState(header, in: remaining))
        }
        group.frames.append(frame)
        done += frame.header.frameBytes
      } catch {
        return .unreadable("invalid frame at byte \(start + done): \(error)")
      }
    }
    return .intact(group)
  }

  /// Finds the frames after the corruption, in order to report what truncation would drop.
  private func findLosses(_ outcome: inout Outcome, from index: Int) throws(StoreOpenError) {
    guard var damage = outcome.damage else { return }
    for (fileIndex, file) in outcome.files.enumerated().dropFirst(index) {
      let bytes: ByteBuffer
      do { bytes = try contents(file.slot) } catch { throw .disk(error) }
      for (_, header) in headers(in: bytes, from: 0) { outcome.observe(header) }
      let limit = outcome.files[(fileIndex + 1)...].map(\.first).min() ?? .max
      salvage(
        bytes, from: fileIndex == index ? damage.position : 0, of: file, limit: limit, into: &damage
      )
    }
    outcome.damage = damage
  }

  /// Searches one file from `position` on for frames, in intact groups, corrupt groups and areas without a header.
  private func salvage(
    _ bytes: ByteBuffer, from position: Int, of file: File, limit: UInt64,
    into damage: inout CorruptLocation
  ) {
    var position = position
    while position < bytes.writerIndex {
      var end = bytes.writerIndex
      var frames = position..<end
      if let header = GroupHeader(in: bytes, at: position, lane: lane, salt: salt) {
        // Stop at groups of an earlier generation, and at groups that a later file supersedes.
        guard header.generation == file.generation, header.sequence < limit else { return }
        let isFirst = path(file) == damage.file && position == damage.position
        if !isFirst, let defect = header.defect(in: bytes, at: position, block: block) {
          damage.further.append(
            LogDamage.Place(file: path(file), position: position, reason: defect.description))
        }
        end = position + GroupHeader.groupBytes(payloadBytes: header.payloadBytes, block: block)
        let start = position + GroupHeader.bytes
        frames = min(start, bytes.writerIndex)..<min(start + header.payloadBytes, bytes.writerIndex)
      } else if let next = headers(in: bytes, from: position + block).first {
        end = next.position
        frames = position..<end
      }
      bytes.withUnsafeReadableBytes {
        Self.salvage(UnsafeRawBufferPointer(rebasing: $0[frames]), into: &damage)
      }
      position = end
    }
  }

  /// Finds valid frame headers at any position. Zeros and a group's header and trailer do not count as unknown bytes.
  private static func salvage(_ bytes: UnsafeRawBufferPointer, into damage: inout CorruptLocation) {
    var position = 0
    var unknown = 0
    var knownEnd = 0
    while position < bytes.count {
      let remaining = UnsafeRawBufferPointer(rebasing: bytes[position...])
      if remaining[0] == UInt8(truncatingIfNeeded: FrameLayout.magic),
        let header = try? FrameHeader(checking: remaining), header.frameBytes <= remaining.count
      {
        damage.lost.append(header)
        knownEnd = position + header.frameBytes
        // Only the payload checksum covers the length.
        let isIntact = (try? header.checkPayload(remaining)) != nil
        position += isIntact ? header.frameBytes : 1
      } else {
        if remaining[0] != 0, position >= knownEnd { unknown += 1 }
        position += 1
      }
    }
    damage.unknownBytes += max(0, unknown - GroupHeader.bytes - GroupHeader.trailerBytes)
  }
}

extension WALRecovery.Outcome {
  /// Ensures that new groups and files do not reuse this header's numbers.
  fileprivate mutating func observe(_ header: GroupHeader) {
    nextGeneration = max(nextGeneration, header.generation + 1)
    sequenceCeiling = max(sequenceCeiling, header.sequence + 1)
  }
}
