// Collects JSON values as lines, with slices of the verified read buffers instead of copies where that pays.
import NIOCore
import Wire

/// Frames store each value followed by a line feed, so consecutive values of a frame are already a part of the body.
struct LineSlices {
  /// Shorter ranges are copied, because they do not count towards the memory limit for unread responses.
  private static let sliceBytesMin = (16 << 10) + 1

  /// None of the parts is empty.
  private(set) var parts: [ByteBuffer] = []
  private(set) var byteCount = 0
  /// The number of erased records that were left out.
  private(set) var erasedCount = 0

  /// Adds the values in `offsets`, which must all be JSON.
  mutating func append(_ chunk: FrameChunk, _ offsets: Range<Offset>) {
    guard !offsets.isEmpty else { return }
    var copied = ByteBuffer()
    for buffer in chunk.buffers {
      buffer.withUnsafeReadableBytes { bytes in
        let ranges = self.ranges(of: offsets, in: bytes)
        let total = ranges.reduce(0) { $0 + $1.count }
        let sliceable = ranges.reduce(0) { $0 + ($1.count >= Self.sliceBytesMin ? $1.count : 0) }
        // A slice keeps its whole buffer in memory.
        let slices = 4 * sliceable >= buffer.storageCapacity
        if !slices { copied.reserveCapacity(minimumWritableBytes: total) }
        byteCount += total
        for range in ranges {
          guard slices, range.count >= Self.sliceBytesMin else {
            copied.writeBytes(UnsafeRawBufferPointer(rebasing: bytes[range]))
            continue
          }
          if copied.readableBytes > 0 { parts.append(exchange(&copied, with: ByteBuffer())) }
          parts.append(
            buffer.getSlice(at: buffer.readerIndex + range.lowerBound, length: range.count)!)
        }
      }
    }
    if copied.readableBytes > 0 { parts.append(copied) }
  }

  /// Returns the position of the values of each frame in `frames` that overlaps `offsets`.
  private mutating func ranges(of offsets: Range<Offset>, in frames: UnsafeRawBufferPointer)
    -> [Range<Int>]
  {
    var ranges: [Range<Int>] = []
    var position = 0
    while position < frames.count {
      let frame = UnsafeRawBufferPointer(rebasing: frames[position...])
      let header = FrameHeader(validated: frame)
      defer { position += header.frameBytes }
      guard header.baseOffset < offsets.upperBound else { break }
      guard header.endOffset > offsets.lowerBound else { continue }
      guard !header.flags.contains(.placeholders) else {
        _ = header.forEachOffset(in: frame, from: offsets.lowerBound) { offset, record in
          guard offset < offsets.upperBound else { return false }
          if let value = record?.value {
            let start = value.baseAddress! - frames.baseAddress!
            ranges.append(start..<(start + value.count + 1))
          } else {
            erasedCount += 1
          }
          return true
        }
        continue
      }
      func start(of offset: Offset) -> Int {
        if offset <= header.baseOffset { return header.valuesStart }
        var start = header.metaStart
        guard offset < header.endOffset else { return start }
        _ = header.forEachRecord(in: frame, from: offset) { record in
          start = record.value.baseAddress! - frame.baseAddress!
          return false
        }
        return start
      }
      ranges.append(
        (position + start(of: offsets.lowerBound))..<(position + start(of: offsets.upperBound)))
    }
    return ranges
  }
}
