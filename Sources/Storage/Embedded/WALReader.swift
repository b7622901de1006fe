// Reads committed frames from a lane's log files until a checkpoint has copied them to segments.
import NIOCore
import StorageCore
import Wire

/// An open file that is closed when its last reference is released, so readers can outlive its deletion.
package final class SharedFile: Sendable {
  package let file: any DiskFile
  init(_ file: any DiskFile) { self.file = file }
  deinit { file.close() }
}

/// A snapshot of the log files in use. The holder must keep them from being reused, usually with `LaneLog.pin`.
package struct WALReader: Sendable {
  struct File: Sendable {
    var generation: UInt64
    var path: String
    var handle: SharedFile
  }
  var files: [File] = []

  /// Returns the leading entries that are adjacent in one file, or nil if `entries` is empty.
  private func nextRun(of entries: ArraySlice<FrameEntry>) -> ArraySlice<FrameEntry>? {
    guard var end = entries.first?.address else { return nil }
    return entries.prefix { entry in
      defer { end = entry.addressEnd }
      return entry.address == end
    }
  }

  private func read(_ run: ArraySlice<FrameEntry>, into buffer: inout ByteBuffer) throws(LogError) {
    let start = run.first!.address
    try read(run.last!.addressEnd.position - start.position, at: start, into: &buffer)
  }

  /// Appends `count` bytes to `buffer` without verifying them.
  func read(_ count: Int, at start: WALAddress, into buffer: inout ByteBuffer) throws(LogError) {
    guard let file = files.first(where: { $0.generation == start.generation }) else {
      preconditionFailure("log file of generation \(start.generation) was recycled too early")
    }
    let got: Int
    do {
      got = try file.handle.file.read(at: start.position, count: count, into: &buffer)
    } catch {
      throw LogError(error)
    }
    guard got == count else {
      throw .damaged(file: file.path, position: start.position, "\(count - got) bytes are missing")
    }
  }

  /// Reads and verifies the frames of `entries`.
  package func chunk(_ entries: ArraySlice<FrameEntry>) throws(LogError) -> FrameChunk {
    var chunk = FrameChunk(emptyAt: entries.first!.base)
    var remaining = entries
    while let run = nextRun(of: remaining) {
      remaining = remaining[run.endIndex...]
      var buffer = ByteBuffer()
      try read(run, into: &buffer)
      do {
        let taken = try chunk.append(checking: buffer)
        guard taken == buffer.readableBytes, chunk.start == entries.first!.base else {
          throw FrameDamage.field("length or offset")
        }
      } catch {
        throw corruption(of: run.first!, "\(error)")
      }
    }
    return chunk
  }

  /// Reads the deduplication metadata of the frames of `entries`.
  package func stamps(_ entries: [FrameEntry]) throws(LogError) -> [StampedRange] {
    var stamps: [StampedRange] = []
    for index in entries.indices {
      var buffer = ByteBuffer()
      try read(entries[index...index], into: &buffer)
      do {
        let frame = try Frame(checking: buffer)
        stamps.append(
          StampedRange(
            extras: frame.extras, offsets: frame.baseOffset..<frame.endOffset,
            timestamp: frame.timestamp))
      } catch {
        throw corruption(of: entries[index], "\(error)")
      }
    }
    return stamps
  }

  /// The error for a frame that is corrupt in the log.
  func corruption(of entry: FrameEntry, _ reason: String) -> LogError {
    let path = files.first { $0.generation == entry.address.generation }?.path ?? ""
    return .damaged(file: path, position: entry.address.position, reason)
  }
}
