// Replaces a segment file with a copy that lacks the bytes of erased or trimmed records. Blocks.
//
// Every frame keeps its length, so the index and the checkpoint describe both versions, and a crash may leave either.
import NIOCore
import StorageCore
import Wire

/// Runs on the lane's checkpoint executor.
struct SegmentScrubber: Sendable {
  private static let chunkBytes = 128 << 10
  /// With more keys, testing a run's filter takes longer than reading the run.
  private static let filteredKeysMax = 1024

  private let lane: Int
  private let disk: any Disk
  private let reader: SegmentReader
  private let checkpointer: Checkpointer
  private let deleter: LaneFileDeleter
  private let reserveBytes: Int
  private let pacer: Pacer?

  init(_ owner: Lane) {
    let context = owner.context
    (deleter, pacer) = (owner.deleter, context.pacer)
    (lane, disk, reader) = (context.number, context.disk, context.segmentReader)
    (checkpointer, reserveBytes) = (context.checkpointer, context.reserveBytes)
  }

  func scrub(_ segment: SegmentCheckpoint, _ removal: Removal) throws(ScrubFailure) {
    // The segment may have been trimmed meanwhile, in which case a cached file would keep its space.
    defer { reader.forget(segment) }
    let path = SegmentFiles.records(segment.shard, segment.baseOffset)
    do {
      try checkpointer.finishReplacement()
      try truncate(path, to: segment.bytes)
      guard try hasMatch(segment, removal) else { return }
      // The copy must not use the reserve, because appends would then be rejected.
      guard try disk.freeBytes() - segment.bytes >= reserveBytes else {
        throw ScrubFailure.diskFull
      }
      try replace(segment, at: path, removal)
    } catch let failure as ScrubFailure {
      throw failure
    } catch let error as DiskError where error.kind != .notFound {
      throw error.kind == .full ? .diskFull : .rewriteFailed(error)
    } catch SegmentReadError.failed(let error) {
      throw .segmentUnreadable(error, end: segment.endOffset)
    } catch {
      throw .segmentMissing(path: path, end: segment.endOffset)
    }
  }

  /// Deletes the files of trimmed segments, and those that a checkpoint, rewrite or backup left behind.
  func removeFiles(of shard: ShardID, except segments: [SegmentCheckpoint]) throws(ScrubFailure) {
    let (directory, kept) = (
      SegmentFiles.directory(shard), Set(segments.map(\.baseOffset.rawValue))
    )
    do throws(DiskError) {
      try checkpointer.finishReplacement()
      try deleter.finishDeletions()
      guard try disk.exists(directory) else { return }
      try disk.remove(SegmentReplacement(lane: lane, shard: shard).draft)
      for name in try disk.list(directory)
      where [".seg", ".idx", ".keys"].contains(where: name.hasSuffix) {
        guard let base = UInt64(name.prefix { $0 != "." }), !kept.contains(base) else { continue }
        try disk.remove("\(directory)/\(name)")
      }
      try disk.syncDirectory(directory)
    } catch {
      throw .deleteFailed(error)
    }
  }

  /// An interrupted checkpoint may have left copies of records after the end of the segment.
  private func truncate(_ path: String, to bytes: Int) throws(DiskError) {
    let file = try disk.open(path, create: false)
    defer { file.close() }
    if try file.size() > bytes { try file.truncate(to: bytes) }
    // An earlier attempt may have truncated the file without syncing it.
    try file.sync()
  }

  private func hasMatch(_ segment: SegmentCheckpoint, _ removal: Removal) throws -> Bool {
    var excluded: [Range<Offset>] = []
    if case .erased(let mask) = removal, let hashes = mask.keyHashes,
      hashes.count <= Self.filteredKeysMax
    {
      KeyFilter.forEachBlock(of: reader.filterFile(of: segment), hashes: hashes) { block in
        if !block.mayContain { excluded.append(block.offsets) }
        return true
      }
    }
    let end = min(removal.end, segment.endOffset)
    var next = segment.baseOffset
    for skipped in excluded + [end..<end] {
      while next < min(skipped.lowerBound, end) {
        let chunk = try reader.read(segment, from: next, bytesMax: reader.options.indexEveryBytes)
        if removal.apply(to: chunk) != nil { return true }
        pacer?.pause(afterReading: chunk.byteCount)
        next = chunk.end
      }
      next = max(next, skipped.upperBound)
    }
    return false
  }

  private func replace(_ segment: SegmentCheckpoint, at path: String, _ removal: Removal) throws {
    let replacement = SegmentReplacement(lane: lane, shard: segment.shard)
    let keysPath = SegmentFiles.keys(segment.shard, segment.baseOffset)
    try checkpointer.begin(replacement)
    let deletion = PacedDeletion(path, bytes: segment.bytes, on: disk, pacer)
    defer {
      // After a failure, the next job or checkpoint tries again and reports it.
      if (try? checkpointer.finishReplacement()) != nil, let deletion {
        reader.forget(segment)
        deletion.shrink()
      }
    }
    let filters = try copy(segment, removal, to: replacement.draft)
    try disk.remove(keysPath)
    try disk.rename(replacement.draft, to: path)
    // A failure is harmless, because a run without a filter is read.
    guard let file = try? disk.open(keysPath, create: true) else { return }
    try? file.write([filters], at: 0)
    file.close()
  }

  /// Writes a durable copy and returns its key filters.
  private func copy(_ segment: SegmentCheckpoint, _ removal: Removal, to path: String) throws
    -> ByteBuffer
  {
    let file = try disk.open(path, create: true).paced(by: pacer)
    defer { file.close() }
    try file.truncate(to: 0)
    var filters = KeyFilter.Writer(runBytes: reader.options.indexEveryBytes)
    var (next, position) = (segment.baseOffset, 0)
    while next < segment.endOffset {
      let stored = try reader.read(segment, from: next, bytesMax: Self.chunkBytes)
      let chunk = removal.apply(to: stored) ?? stored
      // Examining every record delays commits on this core about as much as writing it.
      pacer?.pause(afterWriting: stored.byteCount)
      chunk.forEachFrame { filters.add($0, $1) }
      for buffer in chunk.buffers {
        try file.writePaced(buffer, at: position)
        position += buffer.readableBytes
      }
      next = chunk.end
    }
    guard position == segment.bytes else {
      let source = SegmentFiles.records(segment.shard, segment.baseOffset)
      throw SegmentReadError.failed(
        .damaged(file: source, position: position, "the frames do not fill the segment"))
    }
    try file.sync()
    filters.endRun()
    return filters.blocks
  }
}

/// A rename of a segment file that may not be durable. It must be finished before a checkpoint extends the new file,
/// whose records a power failure would otherwise lose. An empty marker file tells the next process about it.
struct SegmentReplacement: Sendable {
  private static let markerPrefix = "replacing-"

  let lane: Int
  let shard: ShardID

  var marker: String { "\(LaneFiles.directory(lane))/\(Self.markerPrefix)\(shard)" }
  var draft: String { "\(SegmentFiles.directory(shard))/replacement.tmp" }

  func finish(on disk: any Disk) throws(DiskError) {
    if try disk.exists(SegmentFiles.directory(shard)) {
      try disk.remove(draft)
      try disk.syncDirectory(SegmentFiles.directory(shard))
    }
    try disk.remove(marker)
  }

  /// Finishes the replacements that a crashed process began.
  static func recover(lane: Int, on disk: any Disk) throws(DiskError) {
    for name in try disk.list(LaneFiles.directory(lane)) where name.hasPrefix(markerPrefix) {
      guard let id = UInt64(name.dropFirst(markerPrefix.count)) else { continue }
      try SegmentReplacement(lane: lane, shard: ShardID(id)).finish(on: disk)
    }
  }
}
