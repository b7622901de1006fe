// Tests a shard's size accounting during a checkpoint.
import Testing
import Wire

@testable import Storage
@testable import StorageEmbedded

@Suite struct ShardLogTests {
  @Test(arguments: [true, false])
  func `frames trimmed during a checkpoint leave the shard's size`(isRecorded: Bool) {
    let log = ShardLog(new: ShardID(1))
    func append(_ offsets: Range<UInt64>) {
      for offset in offsets {
        let entry = FrameEntry(
          base: Offset(offset), timestamp: Timestamp(milliseconds: 1), flags: [],
          address: WALAddress(generation: 1, position: Int(offset) * 100), byteCount: 100)
        log.commitRecords(entry, end: Offset(offset + 1))
      }
    }
    append(0..<4)
    _ = log.beginFlush(StoreOptions(salt: 7))
    append(4..<6)
    log.commitTrim(before: Offset(2))
    #expect(log.bytes == 400)
    log.commitTrim(before: Offset(5))
    #expect(log.bytes == 100)
    guard isRecorded else {
      log.undoFlush()
      #expect(log.bytes == 100)
      return
    }
    let segment = SegmentCheckpoint(
      shard: ShardID(1), baseOffset: .zero, endOffset: Offset(4), bytes: 400,
      firstTimestamp: Timestamp(milliseconds: 1), lastTimestamp: Timestamp(milliseconds: 1))
    log.endFlush(written: [segment], removed: [])
    #expect(log.bytes == 100)
  }
}
