// Encodes the body of a page, within its limits on records and bytes.
import NIOCore
import Wire

struct PageBody {
  private let format: ReadFormat
  private let recordsMax: Int
  private let bytesMax: Int
  private var buffer: ByteBuffer
  private(set) var records = 0
  private(set) var isFull = false
  /// One shard's share of the page in each round.
  let quantumRecordsMax: Int
  let quantumBytesMax: Int

  init(_ query: ReadQuery, shardCount: Int) {
    format = query.format
    recordsMax = query.filter.remaining ?? ReadQuery.limitDefault
    bytesMax = query.bytesMax ?? ReadQuery.bytesMaxDefault
    quantumRecordsMax = max(1, recordsMax / shardCount)
    quantumBytesMax = max(4096, bytesMax / shardCount)
    buffer = ByteBufferAllocator().buffer(capacity: 4096)
    if format == .page { buffer.writeStaticString("{\"records\":[") }
  }

  var recordsLeft: Int { recordsMax - records }
  var bytesLeft: Int { max(0, bytesMax - buffer.readableBytes) }

  /// Appends `record`, or marks the page as full and returns false if it does not fit. The first record always fits.
  mutating func append(_ record: RecordView, _ encoder: inout RecordEncoder) -> Bool {
    let start = buffer.writerIndex
    switch format {
    case .raw(let framing): RawEncoder.write(record.value, framing, into: &buffer)
    case .lines, .events:
      encoder.write(record, into: &buffer)
      buffer.writeInteger(UInt8(ascii: "\n"))
    case .page:
      if records > 0 { buffer.writeInteger(UInt8(ascii: ",")) }
      encoder.write(record, into: &buffer)
    }
    if buffer.writerIndex > bytesMax, records > 0 {
      buffer.moveWriterIndex(to: start)
      isFull = true
      return false
    }
    records += 1
    if records == recordsMax || buffer.writerIndex >= bytesMax { isFull = true }
    return true
  }

  mutating func finish(_ cursor: Cursor, isUpToDate: Bool) -> ByteBuffer {
    if format == .page {
      buffer.writeStaticString("],\"cursor\":\"")
      cursor.write(into: &buffer)
      buffer.writeStaticString(
        isUpToDate ? "\",\"up_to_date\":true}\n" : "\",\"up_to_date\":false}\n")
    }
    return buffer
  }
}
