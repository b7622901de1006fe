// Reads one segment from start to end and checks every frame, continuing after each corruption that it finds.
import Glibc
import NIOCore
import StorageCore
import Wire

package struct SegmentCheck {
  /// A corrupt range of the segment.
  package struct Damage {
    package var position: Int
    package var reason: String
    package var lost: Range<Offset>
    package var bytes: Int
  }

  /// The size of each read, unless a frame is larger.
  private static let chunkBytes = 1 << 20

  let segment: SegmentCheckpoint
  let file: any DiskFile
  package private(set) var damages: [Damage] = []
  package private(set) var frames = 0
  package private(set) var records = 0
  private var position = 0
  /// The end of the segment, or of its file if that is shorter.
  private var end = 0
  /// The file ends in the middle of a frame.
  private var endsMidFrame = false
  /// The expected offset of the next frame.
  private var next: Offset
  /// True while the scan searches for the next valid header after a corrupt frame.
  private var isSkipping = false

  package init(_ segment: SegmentCheckpoint, in file: any DiskFile) {
    self.segment = segment
    self.file = file
    next = segment.baseOffset
  }

  /// - Parameter progress: called with the number of bytes checked since the previous call.
  package mutating func run(_ progress: (Int) -> Void) throws(DiskError) {
    let size = try file.size()
    end = min(size, segment.bytes)
    var wanted = Self.chunkBytes
    while position < end, !endsMidFrame {
      let count = min(wanted, end - position)
      var chunk = ByteBufferAllocator().buffer(capacity: count)
      let start = position
      let got = try file.read(at: start, count: count, into: &chunk)
      end = got < count ? start + got : end
      wanted = chunk.withUnsafeReadableBytes { scan($0, from: start) }
      progress(position - start)
    }
    if end < segment.bytes {
      recordCorruption(
        "the file is truncated at byte \(end); its expected size is \(segment.bytes) bytes",
        upTo: segment.endOffset)
    } else if next != segment.endOffset {
      recordCorruption(
        "the segment ends unexpectedly at offset \(next)", upTo: max(next, segment.endOffset))
    }
  }

  private mutating func recordCorruption(_ reason: String, upTo end: Offset) {
    damages.append(
      Damage(position: position, reason: reason, lost: min(next, end)..<end, bytes: 0))
    next = max(next, end)
  }

  /// Checks the complete frames in `bytes`, which begin at position `start`. Returns the size of the next read.
  private mutating func scan(_ bytes: UnsafeRawBufferPointer, from start: Int) -> Int {
    while position - start < bytes.count {
      let remaining = UnsafeRawBufferPointer(rebasing: bytes[(position - start)...])
      if isSkipping {
        guard skip(remaining, "") else { return Self.chunkBytes }
        continue
      }
      let header: FrameHeader
      do {
        header = try FrameHeader(checking: remaining)
      } catch .cutOff where position + remaining.count < end {
        return Self.chunkBytes
      } catch .cutOff where end < segment.bytes {
        endsMidFrame = true
        return 0
      } catch {
        guard skip(remaining, "\(error)") else { return Self.chunkBytes }
        continue
      }
      guard position + header.frameBytes <= segment.bytes else {
        guard skip(remaining, "a frame extends past the end of the segment") else {
          return Self.chunkBytes
        }
        continue
      }
      guard position + header.frameBytes <= end else {
        endsMidFrame = true
        return 0
      }
      guard header.frameBytes <= remaining.count else {
        return max(header.frameBytes, Self.chunkBytes)
      }
      do {
        try header.checkPayload(remaining)
      } catch {
        // The header checksum does not cover the length, so the length cannot be used to skip the frame.
        guard skip(remaining, "\(error)") else { return Self.chunkBytes }
        continue
      }
      count(header)
    }
    return Self.chunkBytes
  }

  /// Counts an intact frame, and checks that it has the expected shard and offset.
  private mutating func count(_ header: FrameHeader) {
    defer {
      position += header.frameBytes
      next = max(next, header.endOffset)
    }
    guard header.kind == .records, header.shard == segment.shard, header.baseOffset >= next else {
      return recordCorruption(
        "expected offset \(next), but found a frame of shard \(header.shard) with offset "
          + "\(header.baseOffset)",
        upTo: next)
    }
    if header.baseOffset > next {
      recordCorruption(
        "records are missing before this frame, which starts at offset \(header.baseOffset)",
        upTo: header.baseOffset)
    }
    frames += 1
    records += header.count
  }

  /// Searches `bytes` for the shard's next valid header. Returns false if the search must continue in the next chunk.
  private mutating func skip(_ bytes: UnsafeRawBufferPointer, _ reason: String) -> Bool {
    var index = isSkipping ? 0 : 1
    let from = position
    if !isSkipping {
      isSkipping = true
      recordCorruption(reason, upTo: next)
    }
    while index < bytes.count {
      let remaining = UnsafeRawBufferPointer(rebasing: bytes[index...])
      if let header = try? FrameHeader(checking: remaining), header.shard == segment.shard,
        header.baseOffset >= next, header.endOffset <= segment.endOffset
      {
        endSkipping(header, at: from + index)
        return true
      }
      // A header may continue in the next chunk.
      let isCutOff = remaining.count < FrameLayout.headerBytes + Int(UInt16.max)
      if isCutOff, from + bytes.count < end { break }
      index += 1
      index = bytes.firstIndex(of: UInt8(truncatingIfNeeded: FrameLayout.magic), from: index)
    }
    position = from + index
    if position >= end { endSkipping(nil, at: end) }
    return false
  }

  /// Ends the search at a valid header, or at the end of the segment if `header` is nil.
  private mutating func endSkipping(_ header: FrameHeader?, at index: Int) {
    isSkipping = false
    let end = header?.baseOffset ?? segment.endOffset
    let last = damages.count - 1
    damages[last].lost = damages[last].lost.lowerBound..<max(end, damages[last].lost.lowerBound)
    damages[last].bytes = index - damages[last].position
    next = max(next, end)
    position = index
  }
}

extension UnsafeRawBufferPointer {
  /// Returns the index of the first `byte` at or after `start`, or `count` if there is none.
  fileprivate func firstIndex(of byte: UInt8, from start: Int) -> Int {
    guard start < count, let base = baseAddress,
      let found = memchr(base + start, CInt(byte), count - start)
    else { return count }
    return UnsafeRawPointer(found) - base
  }
}
