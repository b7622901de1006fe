// Builds frames with valid checksums but wrong record lengths, as a bug in the frame builder would.
import NIOCore
import Wire

package enum MisdescribedFrame {
  /// Returns `frame` with its value lengths replaced, without validation. The frame must be plain and have no annex.
  package static func make(_ frame: Frame, lengths: [Int]) -> Frame {
    precondition(
      frame.flags.contains(.plain) && frame.annex == nil,
      "the frame must be plain and have no annex")
    var (valuesStart, metaStart) = (0, 0)
    FrameChunk([frame]).forEachFrame { header, _ in
      (valuesStart, metaStart) = (header.valuesStart, header.metaStart)
    }
    var bytes = ByteBuffer(bytes: frame.bytes.readableBytesView.prefix(metaStart))
    for length in lengths { Varint.write(UInt64(length), into: &bytes) }
    // The field positions are specified under "Header" in docs/dev/formats.md.
    bytes.setInteger(UInt32(bytes.readableBytes), at: 4, endianness: .little)
    func put(checksumOf range: Range<Int>, at position: Int) {
      let checksum = bytes.withUnsafeReadableBytes {
        CRC32C.checksum(UnsafeRawBufferPointer(rebasing: $0[range]))
      }
      bytes.setInteger(checksum, at: position, endianness: .little)
    }
    put(checksumOf: valuesStart..<bytes.readableBytes, at: 12)
    put(checksumOf: 12..<valuesStart, at: 8)
    return Frame(unchecked: bytes)
  }

  /// Returns the lengths of the frame's values.
  package static func lengths(of frame: Frame) -> [Int] {
    var lengths: [Int] = []
    FrameChunk([frame]).forEachRecord(from: frame.baseOffset) { record in
      lengths.append(record.value.count)
      return true
    }
    return lengths
  }

  /// Swaps the first two lengths, for `PlantedBug.lengthsExchanged`.
  static func exchanged(_ frame: Frame) -> Frame {
    guard frame.kind == .records, frame.flags.contains(.plain), frame.annex == nil else {
      return frame
    }
    var lengths = lengths(of: frame)
    guard lengths.count > 1 else { return frame }
    lengths.swapAt(0, 1)
    return make(frame, lengths: lengths)
  }
}
