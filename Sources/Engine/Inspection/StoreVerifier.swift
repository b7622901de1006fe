// Reads everything in a data directory and checks every checksum: databases, write-ahead logs, segments.
import Glibc
import NIOCore
import Storage
import Wire

extension StoreInspector {
  /// - Parameter progress: called as bytes of segments are read: how many of how many.
  public func verify(progress: (_ done: Int, _ total: Int) -> Void) -> StoreVerification {
    var verification = StoreVerification()
    verification.server = server
    let catalog = loadCatalog(&verification.findings)
    verification.shardNames = catalog?.shardNames ?? [:]
    checkDatabase(DatabaseCopies.catalog, &verification.findings)
    let lanes = loadLanes(catalog, &verification.findings)
    for lane in lanes {
      checkDatabase(DatabaseCopies.checkpoint(lane.number), &verification.findings)
    }
    let shards = lanes.flatMap(\.order)
    checkShards(shards, catalog, &verification.findings)
    let total = shards.reduce(0) { $0 + $1.segments.reduce(0) { $0 + $1.bytes } }
    var done = 0
    var missing: [SegmentCheckpoint] = []
    var mended: [RecordLoss] = []
    progress(0, total)
    for shard in shards {
      verification.logFrames += shard.recent.count
      for segment in shard.segments {
        let before = done
        check(segment, &verification, &missing, &mended) { bytes in
          done += bytes
          progress(done, total)
        }
        // Whatever could not be read is done with as well.
        done = before + segment.bytes
      }
    }
    progress(total, total)
    verification.findings += confirmed(missing)
    if let note = StoreFinding.note(SegmentFiles.root, mended: mended) {
      verification.findings.append(note)
    }
    return verification
  }

  private func checkDatabase(_ name: String, _ findings: inout [StoreFinding]) {
    // What could not even be loaded was told already.
    guard !findings.contains(where: { $0.file == name }) else { return }
    do throws(MetaError) {
      let database = try SQLiteDatabase(path: try databasePath(name), readOnly: true)
      defer { database.close() }
      findings += try database.faults().map { .damage(name, $0) }
    } catch {
      findings.append(.damage(name, "the database cannot be checked: \(error)"))
    }
  }

  /// What the checkpoints say must make sense: segments follow one another from the earliest record to the tail.
  private func checkShards(
    _ shards: [ShardLog], _ catalog: CatalogContents?, _ findings: inout [StoreFinding]
  ) {
    let live = catalog?.liveShards
    for shard in shards {
      if let live, !live.contains(shard.id) {
        findings.append(
          .note(
            SegmentFiles.directory(shard.id),
            "this shard belongs to a deleted resource; the server removes it at the next start"))
      }
      let directory = SegmentFiles.directory(shard.id)
      for (one, other) in zip(shard.segments, shard.segments.dropFirst())
      where one.endOffset != other.baseOffset {
        findings.append(
          .damage(
            directory,
            "a segment ends at offset \(one.endOffset), but the next one starts at "
              + "\(other.baseOffset)")
        )
      }
      let logStart = shard.recent.first?.base ?? shard.tail
      if let last = shard.segments.last, last.endOffset != logStart {
        findings.append(
          .damage(
            directory,
            "the segments end at offset \(last.endOffset), but the write-ahead log starts at "
              + "\(logStart)"))
      }
      if let first = shard.segments.first, first.baseOffset > shard.earliest {
        findings.append(
          .damage(
            directory,
            "no segment contains the records from offset \(shard.earliest) up to "
              + "\(first.baseOffset)"))
      }
    }
  }

  private func check(
    _ segment: SegmentCheckpoint, _ verification: inout StoreVerification,
    _ missing: inout [SegmentCheckpoint], _ mended: inout [RecordLoss],
    _ progress: (Int) -> Void
  ) {
    let path = SegmentFiles.records(segment.shard, segment.baseOffset)
    do throws(DiskError) {
      let file = try disk.open(path, create: false)
      defer { file.close() }
      var check = SegmentCheck(segment, in: file)
      try check.run(progress)
      verification.segments += 1
      verification.frames += check.frames
      verification.records += check.records
      verification.bytes += segment.bytes
      mended += check.mended
      for damage in check.damages {
        let losses = [
          RecordLoss(shard: segment.shard, offsets: damage.lost, bytes: damage.bytes)
        ]
        verification.findings.append(
          .damage(
            path, at: damage.position, damage.reason, damage.lost.isEmpty ? [] : losses))
      }
    } catch {
      guard error.kind != .notFound else { return missing.append(segment) }
      verification.findings.append(
        .damage(path, "the file cannot be read: errno \(error.code)"))
    }
  }
}

// MARK: - Segment check
//
// Reads one segment from end to end and checks every frame, going on behind each damage that it finds.

struct SegmentCheck {
  /// A gap in what can be read.
  struct Damage {
    var position: Int
    var reason: String
    var lost: Range<Offset>
    var bytes: Int
  }

  /// Read at a time; more when a frame is larger.
  private static let pieceBytes = 1 << 20

  let segment: SegmentCheckpoint
  let file: any DiskFile
  private(set) var damages: [Damage] = []
  /// See `RecoveryReport.mended`.
  private(set) var mended: [RecordLoss] = []
  private(set) var frames = 0
  private(set) var records = 0
  private var position = 0
  /// Where the segment ends, or its file does.
  private var end = 0
  /// The file ends within a frame.
  private var isOver = false
  /// The offset that comes next.
  private var next: Offset
  /// Behind a head that cannot be read, looking for the next one.
  private var isSkipping = false

  init(_ segment: SegmentCheckpoint, in file: any DiskFile) {
    self.segment = segment
    self.file = file
    next = segment.baseOffset
  }

  /// - Parameter progress: called with the bytes that were read since the last call.
  mutating func run(_ progress: (Int) -> Void) throws(DiskError) {
    let size = try file.size()
    end = min(size, segment.bytes)
    var wanted = Self.pieceBytes
    while position < end, !isOver {
      let count = min(wanted, end - position)
      var piece = ByteBufferAllocator().buffer(capacity: count)
      let start = position
      let got = try file.read(at: start, count: count, into: &piece)
      end = got < count ? start + got : end
      wanted = piece.withUnsafeReadableBytes { walk($0, from: start) }
      progress(position - start)
    }
    if end < segment.bytes {
      note(
        "the file is truncated at byte \(end); its expected size is \(segment.bytes) bytes",
        upTo: segment.endOffset)
    } else if next != segment.endOffset {
      note("the segment ends unexpectedly at offset \(next)", upTo: max(next, segment.endOffset))
    }
  }

  private mutating func note(_ reason: String, upTo end: Offset) {
    damages.append(
      Damage(position: position, reason: reason, lost: min(next, end)..<end, bytes: 0))
    next = max(next, end)
  }

  /// Moves on through `bytes`, which begin at `start`, as far as whole frames go.
  /// - Returns: how much to read next.
  private mutating func walk(_ bytes: UnsafeRawBufferPointer, from start: Int) -> Int {
    while position - start < bytes.count {
      let rest = UnsafeRawBufferPointer(rebasing: bytes[(position - start)...])
      if isSkipping {
        guard skip(rest, "") else { return Self.pieceBytes }
        continue
      }
      let header: FrameHeader
      do {
        header = try FrameHeader(checking: rest)
      } catch .cutOff where position + rest.count < end {
        return Self.pieceBytes
      } catch .cutOff where end < segment.bytes {
        isOver = true
        return 0
      } catch {
        guard skip(rest, "\(error)") else { return Self.pieceBytes }
        continue
      }
      guard position + header.frameBytes <= segment.bytes else {
        guard skip(rest, "a frame extends past the end of the segment") else {
          return Self.pieceBytes
        }
        continue
      }
      guard position + header.frameBytes <= end else {
        isOver = true
        return 0
      }
      guard header.frameBytes <= rest.count else { return max(header.frameBytes, Self.pieceBytes) }
      do {
        try header.checkPayload(rest)
      } catch {
        // The length is not under the head's checksum: it is not believed either.
        guard skip(rest, "\(error)") else { return Self.pieceBytes }
        continue
      }
      count(header)
      if header.repeatsLength(in: rest) { mended.note(header) }
    }
    return Self.pieceBytes
  }

  /// A whole frame: it should be the next one.
  private mutating func count(_ header: FrameHeader) {
    defer {
      position += header.frameBytes
      next = max(next, header.endOffset)
    }
    guard header.kind == .records, header.shard == segment.shard, header.baseOffset >= next else {
      return note(
        "expected offset \(next), but found a frame of shard \(header.shard) with offset "
          + "\(header.baseOffset)",
        upTo: next)
    }
    if header.baseOffset > next {
      note(
        "records are missing before this frame, which starts at offset \(header.baseOffset)",
        upTo: header.baseOffset)
    }
    frames += 1
    records += header.count
  }

  /// Looks in `bytes` for the next frame of this shard, behind one whose head cannot be read.
  /// - Returns: false if there is none yet: what `bytes` has was passed over.
  private mutating func skip(_ bytes: UnsafeRawBufferPointer, _ reason: String) -> Bool {
    var place = isSkipping ? 0 : 1
    let from = position
    if !isSkipping {
      isSkipping = true
      note(reason, upTo: next)
    }
    while place < bytes.count {
      let rest = UnsafeRawBufferPointer(rebasing: bytes[place...])
      if let header = try? FrameHeader(checking: rest), header.shard == segment.shard,
        header.baseOffset >= next, header.endOffset <= segment.endOffset
      {
        found(header, at: from + place)
        return true
      }
      // A head may be cut off by the piece's end.
      let isCutOff = rest.count < FrameLayout.headerBytes + Int(UInt16.max)
      if isCutOff, from + bytes.count < end { break }
      place += 1
      place = bytes.firstIndex(of: UInt8(truncatingIfNeeded: FrameLayout.magic), from: place)
    }
    position = from + place
    if position >= end { found(nil, at: end) }
    return false
  }

  /// Skipping has come to its end: at a frame, or at the segment's end.
  private mutating func found(_ header: FrameHeader?, at place: Int) {
    isSkipping = false
    let end = header?.baseOffset ?? segment.endOffset
    let last = damages.count - 1
    damages[last].lost = damages[last].lost.lowerBound..<max(end, damages[last].lost.lowerBound)
    damages[last].bytes = place - damages[last].position
    next = max(next, end)
    position = place
  }
}

extension UnsafeRawBufferPointer {
  /// The first place of `byte` from `start` on, or the end.
  fileprivate func firstIndex(of byte: UInt8, from start: Int) -> Int {
    guard start < count, let base = baseAddress,
      let found = memchr(base + start, CInt(byte), count - start)
    else { return count }
    return UnsafeRawPointer(found) - base
  }
}
