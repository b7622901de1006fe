// Encodes the body of a page, within its limits on records and bytes.
import NIOCore
import Wire

struct PageBody {
  /// A page ends when it has reported this many skipped records.
  static let skippedMax = 1000

  /// About what JSON adds to the stored size of a record.
  private static let envelopeBytes = 96

  private let format: ReadFormat
  private let recordsMax: Int
  private let bytesMax: Int
  private var buffer: ByteBuffer
  /// Replaces `buffer` in a page that is built with `appendLines`.
  private var lines = LineSlices()
  private(set) var records = 0
  private(set) var isFull = false
  /// The timestamp of the last record, if the page is Durable Streams text and ends inside a character.
  private(set) var splitCharacterAt: Timestamp?
  private var boundary = TextBoundary()
  /// The reports of a JSON page, which follow its records.
  private var skipped: [JSONValue] = []
  private var skippedCount = 0
  /// The reports of a raw page.
  private(set) var report = FilterReportHeaders()
  /// One shard's share of the page in each round.
  let quantumRecordsMax: Int
  let quantumBytesMax: Int

  init(_ query: ReadQuery, shardCount: Int) {
    format = query.format
    recordsMax = query.filter.remaining ?? ReadQuery.limitDefault
    bytesMax = query.bytesMax ?? ReadQuery.bytesMaxDefault
    quantumRecordsMax = max(1, recordsMax / shardCount)
    // A SQL filter scans far more than it returns, and each turn first skips to its place in a frame.
    quantumBytesMax = max(query.filter.sql == nil ? 4096 : 256 << 10, bytesMax / shardCount)
    buffer = ByteBufferAllocator().buffer(capacity: 4096)
    if format == .page { buffer.writeStaticString("{\"records\":[") }
    if format == .durable(.json) { buffer.writeStaticString("[") }
  }

  /// Whether the page has neither records nor reports of skipped ones.
  var isEmpty: Bool { records == 0 && skippedCount == 0 }
  var recordsLeft: Int { recordsMax - records }
  var byteCount: Int { buffer.readableBytes + lines.byteCount }
  /// A page may grow beyond its size to complete a character.
  private var currentBytesMax: Int { splitCharacterAt == nil ? bytesMax : 2 * bytesMax }
  var bytesLeft: Int { max(0, bytesMax - byteCount) }

  /// Reserves capacity for as many of the records as the page can hold, so that the body is not copied as it grows.
  mutating func reserve(records count: Int, storedBytesEach: Int, from cache: PageCache) {
    let recordBytes = storedBytesEach + Self.envelopeBytes
    // The record that exceeds `bytesMax` is written before it is removed.
    let bytes = min(min(count, recordsLeft) * recordBytes, bytesMax + recordBytes)
    guard bytes > buffer.capacity else { return }
    var reserved = cache.emptyBody(capacity: bytes)
    reserved.writeBuffer(&buffer)
    buffer = reserved
  }

  /// Appends `record`, or marks the page as full and returns false if it does not fit. The first record always fits.
  mutating func append(
    _ record: RecordView, _ projection: ByteBuffer?, _ encoder: inout RecordEncoder
  ) -> Bool {
    let start = buffer.writerIndex
    switch format {
    case .raw(let framing): RawEncoder.write(record, projection, framing, into: &buffer)
    case .durable(let mode): mode.write(record, isFirst: records == 0, into: &buffer)
    case .lines, .events:
      encoder.write(record, projection, into: &buffer)
      buffer.writeInteger(UInt8(ascii: "\n"))
    case .page:
      if records > 0 { buffer.writeInteger(UInt8(ascii: ",")) }
      encoder.write(record, projection, into: &buffer)
    }
    if buffer.writerIndex > currentBytesMax, records > 0 {
      buffer.moveWriterIndex(to: start)
      isFull = true
      return false
    }
    records += 1
    if case .durable(.text) = format {
      boundary.advance(over: record.value)
      splitCharacterAt = boundary.incompleteCount > 0 ? record.timestamp : nil
    }
    if records == recordsMax || buffer.writerIndex >= currentBytesMax { isFull = true }
    return true
  }

  /// Appends the values from `start` as lines, for as long as `accepts` returns true and the page has room, by the same
  /// rules as `append`. Returns the offset after them, and that of the next record that is not erased.
  @inline(__always)
  mutating func appendLines(
    _ chunk: FrameChunk, from start: Offset, while accepts: (RecordView) -> Bool
  ) -> (end: Offset, next: Offset) {
    var (end, bytes) = (start, lines.byteCount)
    let next = chunk.consumeRecords(from: start) { record in
      guard !isFull, accepts(record) else { return false }
      bytes += record.value.count + 1
      if bytes <= bytesMax || records == 0 {
        records += 1
        end = record.offset + 1
      }
      isFull = records == recordsMax || bytes >= bytesMax
      return true
    }
    lines.append(chunk, start..<end)
    return (end, next)
  }

  /// Reports a record for which the filter raised an error.
  mutating func append(_ record: SkippedRecord) {
    skippedCount += 1
    switch format {
    case .raw, .durable: report.add(record)
    case .lines, .events: FilterReport.writeLine(record, into: &buffer)
    case .page: skipped.append(record.json)
    }
    if skippedCount == Self.skippedMax || (format == .lines && buffer.writerIndex >= bytesMax) {
      isFull = true
    }
  }

  private mutating func writeMember(_ name: String, _ items: [JSONValue]) {
    guard !items.isEmpty else { return }
    buffer.writeString(",\"\(name)\":")
    JSONValue.array(items).write(into: &buffer)
  }

  mutating func finish(
    _ cursor: Cursor, isUpToDate: Bool, isClosed: Bool = false, warnings: [String]
  ) -> [ByteBuffer] {
    if lines.byteCount > 0 { return lines.parts }
    if format == .lines { FilterReport.write(warnings: warnings, .lines, into: &buffer) }
    if format == .durable(.json) { buffer.writeStaticString("]") }
    if format == .page {
      buffer.writeStaticString("]")
      writeMember("skipped", skipped)
      writeMember("warnings", warnings.map { .string($0) })
      buffer.writeStaticString(",\"cursor\":\"")
      cursor.write(into: &buffer)
      buffer.writeStaticString(
        isUpToDate ? "\",\"up_to_date\":true" : "\",\"up_to_date\":false")
      buffer.writeStaticString(isClosed ? ",\"closed\":true}\n" : "}\n")
    }
    // Only the readable bytes count towards the memory limit for responses, so drop a reservation that was too large.
    let isOversized = buffer.capacity > 4 * max(buffer.readableBytes, 4096)
    return [isOversized ? buffer.withUnsafeReadableBytes { ByteBuffer(bytes: $0) } : buffer]
  }
}

extension ByteBuffer {
  /// Writes lines of JSON as the elements of an array.
  package mutating func writeWithCommas(lines: ByteBuffer) {
    let start = readableBytes
    writeImmutableBuffer(lines)
    moveWriterIndex(to: writerIndex - 1)
    withUnsafeMutableReadableBytes { bytes in
      for index in start..<bytes.count where bytes[index] == 0x0a {
        bytes[index] = UInt8(ascii: ",")
      }
    }
  }
}
