// Verifies and decodes an object: zstd blocks of whole frames, then their key filters, then a directory.
//
// The last two parts are skippable zstd frames, so `zstd -d` yields exactly the frames. See docs/dev/formats.md.
import CZstd
import NIOCore
import StorageCore
import Wire

package enum ObjectFormat {
  static let version: UInt64 = 1
  static let skippableMagic: UInt32 = 0x184d_2a50
  static let skippableHeaderBytes = 8
  /// zstd needs at least 4 bytes for each 128 KiB, so a larger size is rejected before its memory is allocated.
  private static let compressionRatioMax = 1 << 15

  /// A range of an object's bytes, and its checksum.
  struct Extent: Sendable {
    var range: Range<Int>
    var checksum: UInt32
  }

  struct Block: Sendable {
    var extent: Extent
    var offsets: Range<Offset>
    var lastTime: Timestamp
    /// The uncompressed size.
    var bytes: Int
  }

  struct Directory: Sendable {
    var blocks: [Block]
    var filters: Extent
  }

  private struct Reader: FormatReader {
    let bytes: UnsafeRawBufferPointer
    var position: Int

    mutating func extent(at start: Int, within limit: Int) throws(FormatFault) -> Extent {
      let size = try number()
      guard size > 0, size <= limit - start else { throw fault("invalid size") }
      return Extent(range: start..<start + size, checksum: UInt32(truncatingIfNeeded: try varint()))
    }

    mutating func directory(of object: TierObject) throws(FormatFault) -> Directory {
      guard try varint() == ObjectFormat.version else { throw fault("unknown version") }
      let identity = (try varint(), try varint(), try varint())
      guard identity == (object.shard.rawValue, object.id, object.generation) else {
        throw fault("the contents belong to another object")
      }
      var blocks: [Block] = []
      var (start, next) = (0, try offset())
      for _ in 0..<(try count()) {
        let extent = try extent(at: start, within: object.storedBytes)
        let (end, lastTime, bytes) = (try offset(), try time(), try number())
        guard next < end, bytes <= object.bytes, bytes <= extent.range.count * compressionRatioMax
        else { throw fault("invalid block") }
        blocks.append(Block(extent: extent, offsets: next..<end, lastTime: lastTime, bytes: bytes))
        (start, next) = (extent.range.upperBound, end)
      }
      guard blocks.first?.offsets.contains(object.base) == true, next == object.end,
        blocks.last?.lastTime == object.lastTime
      else { throw fault("the blocks do not match the object's name") }
      return Directory(blocks: blocks, filters: try extent(at: start, within: object.storedBytes))
    }
  }

  static func directoryRange(of object: TierObject) -> Range<Int> {
    object.storedBytes - object.directoryBytes..<object.storedBytes
  }

  /// - Parameter bytes: The bytes in `directoryRange`.
  static func directory(of object: TierObject, _ bytes: ByteBuffer) throws(LogError) -> Directory {
    let position = directoryRange(of: object).lowerBound
    var bytes = bytes
    guard let body = bytes.readSlice(length: max(0, bytes.readableBytes - 4)),
      bytes.readInteger(endianness: .little, as: UInt32.self) == checksum(body)
    else { throw object.corruption(at: position, "directory checksum mismatch") }
    do {
      return try body.withUnsafeReadableBytes { raw throws(FormatFault) in
        var reader = Reader(bytes: raw, position: skippableHeaderBytes)
        return try reader.directory(of: object)
      }
    } catch {
      throw object.corruption(at: position + error.position, error.what)
    }
  }

  static func directory(ofWhole object: TierObject, _ bytes: ByteBuffer) throws(LogError)
    -> Directory
  {
    guard bytes.readableBytes == object.storedBytes else {
      throw object.corruption(at: bytes.readableBytes, "its size should be \(object.storedBytes)")
    }
    var end = bytes
    end.moveReaderIndex(forwardBy: directoryRange(of: object).lowerBound)
    return try directory(of: object, end)
  }

  static func checksum(_ bytes: ByteBuffer) -> UInt32 {
    bytes.withUnsafeReadableBytes { CRC32C.checksum($0) }
  }

  /// Returns the verified bytes of `extent` from `bytes`, which start at position `start` of the object.
  static func slice(_ extent: Extent, of object: TierObject, in bytes: ByteBuffer, at start: Int)
    throws(LogError) -> ByteBuffer
  {
    let position = bytes.readerIndex + extent.range.lowerBound - start
    guard let slice = bytes.getSlice(at: position, length: extent.range.count),
      checksum(slice) == extent.checksum
    else { throw object.corruption(at: extent.range.lowerBound, "checksum mismatch") }
    return slice
  }

  /// Decompresses a block, and validates each of its frames.
  static func frames(_ block: Block, of object: TierObject, _ compressed: ByteBuffer)
    throws(LogError) -> FrameChunk
  {
    var bytes = ByteBuffer()
    bytes.writeWithUnsafeMutableBytes(minimumWritableBytes: block.bytes) { target in
      let size = compressed.withUnsafeReadableBytes {
        ZSTD_decompress(target.baseAddress, block.bytes, $0.baseAddress, $0.count)
      }
      return ZSTD_isError(size) == 0 ? size : 0
    }
    var chunk = FrameChunk(emptyAt: block.offsets.lowerBound)
    guard (try? chunk.append(checking: bytes)) == block.bytes,
      chunk.start..<chunk.end == block.offsets
    else { throw object.corruption(at: block.extent.range.lowerBound, "invalid frames") }
    return chunk
  }

  /// Verifies every byte of a whole object, and calls `body` with the frames of each block.
  package static func decode(
    _ object: TierObject, _ bytes: ByteBuffer, _ body: (FrameChunk) -> Void
  ) throws(LogError) {
    let directory = try directory(ofWhole: object, bytes)
    _ = try slice(directory.filters, of: object, in: bytes, at: 0)
    for block in directory.blocks {
      body(try frames(block, of: object, slice(block.extent, of: object, in: bytes, at: 0)))
    }
  }
}
