// Describes which bytes a scrub removes from a shard's frames, and removes them from a chunk.
import NIOCore
import Wire

enum Removal: Sendable {
  /// The matching records become placeholders.
  case erased(ErasureMask)
  /// The records before the offset, and the annexes of their frames, become zeros. No read returns these records, so
  /// they are not marked as placeholders, and every release can read the segment.
  case trimmed(before: Offset)

  /// Identifies a removal without keeping the hashes of its keys.
  enum ID: Equatable {
    case erased(generation: UInt64)
    case trimmed(before: Offset)
  }

  /// The positions of a frame's checksums. See docs/dev/formats.md.
  private static let headerChecksumPosition = 8
  private static let payloadChecksumPosition = 12

  var id: ID {
    switch self {
    case .erased(let mask): .erased(generation: mask.generation)
    case .trimmed(let end): .trimmed(before: end)
    }
  }

  /// No record at or after this offset is affected.
  var end: Offset {
    switch self {
    case .erased(let mask): mask.end
    case .trimmed(let end): end
    }
  }

  /// Returns a copy of `chunk` without the bytes, or nil if it has none of them. Every frame keeps its length.
  func apply(to chunk: FrameChunk) -> FrameChunk? {
    if case .erased(let mask) = self { return mask.apply(to: chunk) }
    guard chunk.start < end else { return nil }
    var (frames, isChanged) = (ByteBuffer(), false)
    chunk.forEachFrame { header, bytes in
      let start = frames.writerIndex
      frames.writeBytes(UnsafeRawBufferPointer(rebasing: bytes[..<header.frameBytes]))
      guard header.baseOffset < end else { return }
      frames.withUnsafeMutableReadableBytes {
        if zeroRecords(header, in: .init(rebasing: $0[start...])) { isChanged = true }
      }
    }
    guard isChanged else { return nil }
    var copy = FrameChunk(emptyAt: chunk.start)
    copy.append(trusted: frames, start: chunk.start, end: chunk.end, hasOpaque: chunk.hasOpaque)
    return copy
  }

  /// Returns whether the frame has changed. A frame that continues after `end` keeps its annex.
  private func zeroRecords(_ header: FrameHeader, in target: UnsafeMutableRawBufferPointer) -> Bool
  {
    let frame = UnsafeRawBufferPointer(target)
    var isChanged = false
    func zero(_ bytes: UnsafeRawBufferPointer?) {
      guard let bytes, bytes.contains(where: { $0 != 0 }) else { return }
      UnsafeMutableRawBufferPointer(mutating: bytes).initializeMemory(as: UInt8.self, repeating: 0)
      isChanged = true
    }
    _ = header.forEachRecord(in: frame, from: header.baseOffset) { record in
      guard record.offset < end else { return false }
      [record.value, record.key, record.contentType].forEach(zero)
      record.forEachHeader { [$0, $1].forEach(zero) }
      return true
    }
    if header.endOffset <= end { zero(header.annex(in: frame)) }

    func storeChecksum(of range: Range<Int>, at position: Int) {
      let checksum = CRC32C.checksum(UnsafeRawBufferPointer(rebasing: frame[range]))
      target.storeBytes(of: checksum.littleEndian, toByteOffset: position, as: UInt32.self)
    }
    guard isChanged else { return false }
    storeChecksum(of: header.valuesStart..<header.frameBytes, at: Self.payloadChecksumPosition)
    storeChecksum(
      of: Self.payloadChecksumPosition..<header.valuesStart, at: Self.headerChecksumPosition)
    return true
  }
}
