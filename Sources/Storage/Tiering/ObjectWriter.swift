// Compresses consecutive frames into one object.
import CZstd
import NIOCore
import StorageCore
import Wire

/// Only one job at a time may use a writer, on any thread.
final class ObjectWriter: @unchecked Sendable {
  typealias Output = (object: TierObject, body: ByteBuffer)

  /// The fastest standard level, because uploads share their cores with appends.
  private static let level: Int32 = 1

  private var object: TierObject
  private let blockBytes: Int
  private let compressor = ZSTD_createCCtx()
  private var body = ByteBuffer()
  private var block = ByteBuffer()
  private var filters = KeyFilter.Writer(runBytes: .max)
  private var directory = ByteBuffer()
  private var blockCount = 0
  private var firstOffset: Offset?

  /// - Parameter object: Provides the identity and `base`. The frames determine the rest.
  init(_ object: TierObject, blockBytes: Int) {
    self.object = object
    self.object.bytes = 0
    self.blockBytes = blockBytes
  }

  deinit { ZSTD_freeCCtx(compressor) }

  /// The offset at which the next frame must start, or nil before the first one.
  var end: Offset? { firstOffset == nil ? nil : object.end }

  /// Whether the frame may follow the earlier ones in an object of at most `bytesMax` that covers at most `timeMax`.
  func accepts(_ header: FrameHeader, bytesMax: Int, timeMax: Duration?) -> Bool {
    guard firstOffset != nil else { return true }
    if let timeMax, header.timestamp.earlier(by: timeMax) > object.firstTime { return false }
    return header.timestamp >= object.lastTime && object.bytes + header.frameBytes <= bytesMax
  }

  /// - Parameter bytes: Starts with the frame.
  func add(_ header: FrameHeader, _ bytes: UnsafeRawBufferPointer) {
    precondition(firstOffset == nil || header.baseOffset == object.end, "frames must be in order")
    if firstOffset == nil {
      (firstOffset, object.firstTime) = (header.baseOffset, header.timestamp)
    }
    if block.readableBytes > 0, block.readableBytes + header.frameBytes > blockBytes { endBlock() }
    block.writeBytes(UnsafeRawBufferPointer(rebasing: bytes[..<header.frameBytes]))
    filters.add(header, bytes)
    (object.end, object.lastTime) = (header.endOffset, header.timestamp)
    object.bytes += header.frameBytes
  }

  /// At least one frame must have been added.
  func finish() -> Output {
    endBlock()
    let filtersStart = body.writerIndex
    writeSkippable(filters.blocks)
    describeExtent(from: filtersStart)
    var contents = ByteBuffer()
    let identity = [ObjectFormat.version, object.shard.rawValue, object.id, object.generation]
    for number in identity + [firstOffset!.rawValue, UInt64(blockCount)] {
      Varint.write(number, into: &contents)
    }
    contents.writeBuffer(&directory)
    let start = body.writerIndex
    writeSkippable(contents, followedBy: 4)
    body.writeInteger(checksum(from: start), endianness: .little)
    (object.storedBytes, object.directoryBytes) = (body.writerIndex, body.writerIndex - start)
    return (object, body)
  }

  private func endBlock() {
    let (start, bound) = (body.writerIndex, ZSTD_compressBound(block.readableBytes))
    body.writeWithUnsafeMutableBytes(minimumWritableBytes: bound) { target in
      let size = block.withUnsafeReadableBytes {
        ZSTD_compressCCtx(
          compressor, target.baseAddress, bound, $0.baseAddress, $0.count, Self.level)
      }
      precondition(ZSTD_isError(size) == 0, "zstd failed although its output had room")
      return size
    }
    describeExtent(from: start)
    let time = object.lastTime.milliseconds
    Varint.write(object.end.rawValue, into: &directory)
    Varint.write(UInt64(bitPattern: time << 1 ^ time >> 63), into: &directory)
    Varint.write(UInt64(block.readableBytes), into: &directory)
    filters.endRun()
    block.clear()
    blockCount += 1
  }

  private func writeSkippable(_ contents: ByteBuffer, followedBy trailerBytes: Int = 0) {
    body.writeInteger(ObjectFormat.skippableMagic, endianness: .little)
    body.writeInteger(UInt32(contents.readableBytes + trailerBytes), endianness: .little)
    body.writeImmutableBuffer(contents)
  }

  private func describeExtent(from start: Int) {
    Varint.write(UInt64(body.writerIndex - start), into: &directory)
    Varint.write(UInt64(checksum(from: start)), into: &directory)
  }

  private func checksum(from start: Int) -> UInt32 {
    body.withUnsafeReadableBytes { CRC32C.checksum(UnsafeRawBufferPointer(rebasing: $0[start...])) }
  }
}
