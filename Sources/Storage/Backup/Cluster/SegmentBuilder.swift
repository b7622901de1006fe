// Divides a shard's frames into segments, in memory, because a tar header needs the size of its file.
import NIOCore
import Wire

struct SegmentBuilder {
  private let bytesMax: Int
  private let millisecondsMax: Int64
  private var row: SegmentCheckpoint?
  private var bytes = ByteBuffer()
  /// The caller removes the segments that it has written.
  var finished: [(row: SegmentCheckpoint, bytes: ByteBuffer)] = []

  init(_ retention: Retention) {
    var options = StoreOptions(salt: 0)
    options.segmentBytes = 16 << 20
    (bytesMax, millisecondsMax) = retention.segmentLimits(options)
  }

  mutating func add(_ chunk: FrameChunk) {
    chunk.forEachFrame { header, rest in
      let frame = UnsafeRawBufferPointer(rebasing: rest[..<header.frameBytes])
      let time = header.timestamp
      if row?.fits(frame.count, at: time, bytesMax: bytesMax, millisecondsMax: millisecondsMax)
        == false
      {
        finish()
      }
      bytes.writeBytes(frame)
      row = SegmentCheckpoint(
        shard: header.shard, baseOffset: row?.baseOffset ?? header.baseOffset,
        endOffset: header.endOffset, bytes: bytes.readableBytes,
        firstTimestamp: row?.firstTimestamp ?? time, lastTimestamp: time)
    }
  }

  mutating func finish() {
    if let row = row.take() { finished.append((row, exchange(&bytes, with: ByteBuffer()))) }
  }
}
