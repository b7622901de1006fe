// Appends frames from a lane's log to their segments, and writes the index and key filter files. Blocks.
import NIOCore
import StorageCore
import Wire

/// Writes one checkpoint's additions to one segment.
final class SegmentWriter {
  /// The size of each read from the log and each write to a segment.
  private static let chunkBytes = 256 << 10
  /// Copying this much costs as much as one read call, so it limits the gaps and frames that a combined read includes.
  private static let readCostBytes = 8 << 10

  private(set) var segment: SegmentCheckpoint
  private(set) var stamps: [StampedRange] = []
  private let entries: ArraySlice<FrameEntry>
  private var next: Int
  private let log: WALReader
  private let indexer: SegmentIndexer
  private let firstIndexEntry: Int
  private var index = ByteBuffer()
  private var keys: KeyFilter.Writer
  /// The end of the segment that has not been written to its file yet.
  private var unwritten = ByteBuffer()

  init(
    _ entries: ArraySlice<FrameEntry>, from log: WALReader, to segment: SegmentCheckpoint,
    indexEveryBytes: Int
  ) {
    self.segment = segment
    self.entries = entries
    self.log = log
    next = entries.startIndex
    stamps.reserveCapacity(entries.count { $0.marks.contains(.stamped) })
    indexer = SegmentIndexer(every: indexEveryBytes)
    firstIndexEntry = indexer.count(bytes: segment.bytes)
    keys = KeyFilter.Writer(runBytes: indexEveryBytes)
  }

  var path: String { SegmentFiles.records(segment.shard, segment.baseOffset) }

  /// A frame in the log, and the index of the writer that needs it.
  private struct PendingFrame {
    var address: WALAddress
    var byteCount: UInt32
    var writer: Int32
    var end: Int { address.position + Int(byteCount) }
  }

  /// Writes each writer's file, without syncing. The shards' frames are interleaved in the log, so it is read once in
  /// log order. One read per frame would account for half of a checkpoint's work.
  static func copy(
    _ writers: [SegmentWriter], from log: WALReader, to files: [any DiskFile], on disk: any Disk,
    _ pacer: Pacer?
  ) throws {
    var pending: [PendingFrame] = []
    for (writerIndex, writer) in writers.enumerated() {
      pending += writer.entries.lazy.map {
        PendingFrame(address: $0.address, byteCount: $0.byteCount, writer: Int32(writerIndex))
      }
    }
    pending.sort { $0.address < $1.address }
    var chunk = ByteBuffer()
    var lastWritten: Int?
    var remaining = pending[...]
    while let first = remaining.first {
      let frames = combinedRead(in: remaining)
      remaining = remaining[frames.endIndex...]
      let start = first.address.position
      if frames.count > 1 {
        chunk.clear()
        try log.read(frames.last!.end - start, at: first.address, into: &chunk)
      }
      pacer?.pause(afterReading: frames.last!.end - start)
      for frame in frames {
        let writerIndex = Int(frame.writer)
        let writer = writers[writerIndex]
        if frames.count > 1 {
          chunk.withUnsafeReadableBytes {
            let bytes = $0[(frame.address.position - start)..<(frame.end - start)]
            _ = writer.unwritten.writeBytes(UnsafeRawBufferPointer(rebasing: bytes))
          }
        } else {
          try log.read(Int(frame.byteCount), at: frame.address, into: &writer.unwritten)
        }
        try writer.acceptLastFrame()
        // Write up to a chunk boundary, so that the page cache uses one folio per chunk and no page is written twice.
        let count = writer.unwritten.readableBytes - writer.segment.bytes % chunkBytes
        guard count > 0 else { continue }
        try writer.write(count, to: files[writerIndex])
        // Many segments fill a chunk at about the same time. Waiting keeps commits from queueing behind all of them.
        if let lastWritten, lastWritten != writerIndex { try files[lastWritten].awaitPaced() }
        lastWritten = writerIndex
      }
    }
    for (writer, file) in zip(writers, files) { try writer.finish(file, on: disk) }
  }

  /// Returns the first frame and the following ones that are cheaper to fetch in the same read.
  private static func combinedRead(in frames: ArraySlice<PendingFrame>) -> ArraySlice<PendingFrame>
  {
    let first = frames.first!
    guard first.byteCount <= readCostBytes else { return frames.prefix(1) }
    var end = first.end
    return frames.prefix { frame in
      defer { end = frame.end }
      return frame.address.generation == first.address.generation
        && frame.byteCount <= readCostBytes && frame.address.position - end <= readCostBytes
        && frame.end - first.address.position <= chunkBytes
    }
  }

  /// Verifies and indexes the last frame in `unwritten`, and extends the segment by it.
  private func acceptLastFrame() throws {
    let entry = entries[next]
    next += 1
    try unwritten.withUnsafeReadableBytes { bytes in
      let frame = UnsafeRawBufferPointer(rebasing: bytes[(bytes.count - Int(entry.byteCount))...])
      let header = try check(frame, entry)
      for _ in indexer.entries(position: segment.bytes, frameBytes: header.frameBytes) {
        SegmentIndexEntry(
          offset: header.baseOffset, position: segment.bytes, timestamp: header.timestamp
        ).write(into: &index)
      }
      keys.add(header, frame)
      if entry.marks.contains(.stamped) {
        stamps.append(
          StampedRange(
            extras: header.extras(in: frame), offsets: header.baseOffset..<header.endOffset,
            timestamp: header.timestamp))
      }
      segment.bytes += header.frameBytes
      segment.endOffset = header.endOffset
      segment.lastTimestamp = header.timestamp
    }
  }

  /// Verifies the frame, so that corruption in the log is not copied into a segment.
  private func check(
    _ frame: UnsafeRawBufferPointer, _ entry: FrameEntry
  ) throws(LogError) -> FrameHeader {
    do {
      let header = try FrameHeader(checking: frame)
      try header.checkPayload(frame)
      guard header.shard == segment.shard, header.baseOffset == segment.endOffset,
        header.frameBytes == frame.count
      else { throw FrameDamage.field("shard, offset or length") }
      return header
    } catch {
      throw log.corruption(
        of: entry, "shard \(segment.shard), offset \(segment.endOffset): \(error)")
    }
  }

  private func write(_ count: Int, to file: any DiskFile) throws(DiskError) {
    let position = segment.bytes - unwritten.readableBytes
    try file.writePaced(unwritten.readSlice(length: count)!, at: position)
    // Shrink the buffer after a large frame, because many writers exist at once.
    if unwritten.capacity > 2 * Self.chunkBytes {
      unwritten = ByteBuffer(bytes: unwritten.readableBytesView)
    } else {
      unwritten.discardReadBytes()
    }
  }

  private func finish(_ file: any DiskFile, on disk: any Disk) throws(DiskError) {
    if unwritten.readableBytes > 0 { try write(unwritten.readableBytes, to: file) }
    unwritten = ByteBuffer()
    if index.readableBytes > 0 {
      let file = try disk.open(SegmentFiles.index(segment.shard, segment.baseOffset), create: true)
      defer { file.close() }
      try file.write([index], at: firstIndexEntry * SegmentIndexEntry.bytes)
    }
    keys.endRun()
    if keys.hasKeys {
      let file = try disk.open(SegmentFiles.keys(segment.shard, segment.baseOffset), create: true)
      defer { file.close() }
      try file.write([keys.blocks], at: try file.size())
    }
  }
}
