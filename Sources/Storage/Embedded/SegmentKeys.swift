// Searches and rebuilds the key filters of a segment.
//
// Filter files are never synced, so readers verify them. A run without a valid filter may contain any key.
import NIOCore
import StorageCore
import Wire

extension SegmentReader {
  /// Returns the first run at or after `from` that may contain `key`, or an empty run at the end of the segment.
  /// - Parameter isClosed: whether the segment is complete, in which case a missing filter file is rebuilt.
  func seek(
    _ key: KeyDigest, in segment: SegmentCheckpoint, from: Offset, isClosed: Bool
  ) throws(SegmentReadError) -> KeyRun {
    var file = filterFile(of: segment)
    // A lookup usually reads only a block's header and two of its bits.
    var scanned = file.readableBytes / 8
    if file.readableBytes == 0, isClosed {
      file = try rebuildFilterFile(of: segment)
      scanned += segment.bytes
    }
    var next = from
    var run: KeyRun?
    var hasRunEnded = false
    KeyFilter.forEachBlock(of: file, hashes: [key.hash]) { block in
      guard block.offsets.upperBound > next else { return true }
      if block.offsets.lowerBound > next {
        // No block covers this gap, because its checkpoint had no keys or its block was lost.
        run = run ?? KeyRun(offsets: next..<next)
        run!.bytes = .max
        run!.offsets = run!.offsets.lowerBound..<block.offsets.lowerBound
      }
      guard block.mayContain else {
        hasRunEnded = run != nil
        next = block.offsets.upperBound
        return !hasRunEnded
      }
      let bytes = run?.bytes ?? 0
      run = KeyRun(
        offsets: (run?.offsets.lowerBound ?? next)..<block.offsets.upperBound,
        bytes: bytes == .max ? .max : bytes + block.frameBytes)
      next = block.offsets.upperBound
      return true
    }
    if !hasRunEnded, next < segment.endOffset {
      run = KeyRun(offsets: (run?.offsets.lowerBound ?? next)..<segment.endOffset)
    }
    var found = run ?? KeyRun(offsets: segment.endOffset..<segment.endOffset)
    found.scannedBytes = scanned
    return found
  }

  func filterFile(of segment: SegmentCheckpoint) -> ByteBuffer {
    var bytes = ByteBuffer()
    let path = SegmentFiles.keys(segment.shard, segment.baseOffset)
    guard let file = try? disk.open(path, create: false) else { return bytes }
    defer { file.close() }
    guard let size = try? file.size(), size <= segment.bytes + (1 << 20) else { return bytes }
    _ = try? file.read(at: 0, count: size, into: &bytes)
    return bytes
  }

  /// Rebuilds the filters of a segment that lacks them, for example after a crash.
  private func rebuildFilterFile(of segment: SegmentCheckpoint) throws(SegmentReadError)
    -> ByteBuffer
  {
    var writer = KeyFilter.Writer(runBytes: options.indexEveryBytes)
    var next = segment.baseOffset
    while next < segment.endOffset {
      let chunk = try read(segment, from: next, bytesMax: 1 << 20)
      chunk.forEachFrame { writer.add($0, $1) }
      next = chunk.end
    }
    writer.endRun()
    let path = SegmentFiles.keys(segment.shard, segment.baseOffset)
    // A failure is harmless, because the next reader rebuilds the file again.
    if let file = try? disk.open(path, create: true) {
      try? file.write([writer.blocks], at: 0)
      file.close()
    }
    return writer.blocks
  }
}
