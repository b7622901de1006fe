// Encodes live responses as server-sent events (WHATWG HTML §9.2) or NDJSON.
import EngineCore
import HTTPTransport
import NIOCore
import Wire

/// The format of a live response. Readers with the same format can share encoded buffers.
package enum LiveFormat: Hashable, Sendable {
  case events(EventFormat)
  /// One record per line, with blank lines as heartbeats.
  case lines
  case durable(DurableEventEncoder)

  /// The format for buffers that several readers receive.
  var forBroadcast: LiveFormat {
    if case .durable(let encoder) = self { .durable(encoder.forBroadcast) } else { self }
  }
}

package struct EventFormat: Hashable, Sendable {
  enum Name: String, Hashable, Sendable { case record, message }
  /// The event name. The default is `record`, or `batch` for batched events.
  var name: Name?
  /// Whether each event contains an array of records.
  var isBatched = false
}

/// Identifies the stream incarnation and shards of a read, and creates its cursors.
struct ReadScope: Sendable {
  let incarnation: UInt64
  /// The index of the single shard, or nil for all shards.
  let shardIndex: Int?
  /// The suffix that binds each cursor to the reader's ticket.
  var mark: String?
  var restores = RestoreHistory()

  func cursor(at offsets: [Offset], isEnded: Bool = false) -> Cursor {
    var cursor = restores.cursor(
      incarnation: incarnation,
      place: shardIndex.map { .shard($0, offsets[0]) } ?? .allShards(offsets), isEnded: isEnded)
    cursor.mark = mark
    return cursor
  }

  func shardIndex(of slot: Int) -> Int { shardIndex ?? slot }
}

/// The reason why a live response ends permanently.
enum LiveEnd: String, Sendable { case limit, until, deleted, closed }

/// Encodes records for one reader or for a shared round, and advances `offsets` with each record.
struct LiveWriter {
  /// A batch event ends when it reaches this many records or exceeds `batchBytesMax`.
  static let batchRecordsMax = 500
  static let batchBytesMax = 256 << 10
  /// The most records of one chunk that are encoded at once. A Durable Streams append can have millions.
  static let chunkRecordsMax = 50_000

  private let scope: ReadScope
  private let format: LiveFormat
  private(set) var offsets: [Offset]
  private(set) var records = 0
  /// Whether records were filtered out or erased after the last one written.
  private(set) var hasSkipped = false
  private var batchRecords = 0
  private var batchStart = 0
  /// The values of the open Durable Streams event, which are encoded together.
  private var batchValues: ByteBuffer?
  /// Whether an event has reported the end of a closed stream.
  private(set) var hasWrittenEnd = false
  /// The end of the text before `offsets`, for Durable Streams events.
  var boundary = TextBoundary()
  /// Writing stops after this many records, even within a chunk.
  var recordsMax = Int.max

  init(_ format: LiveFormat, _ scope: ReadScope, at offsets: [Offset]) {
    self.format = format
    self.scope = scope
    self.offsets = offsets
  }

  /// Writes every record of `chunk` from `offsets[slot]` onwards.
  mutating func writeAll(_ chunk: FrameChunk, slot: Int, into buffer: inout ByteBuffer) {
    var encoder = RecordEncoder(shard: scope.shardIndex(of: slot))
    let next = chunk.consumeRecords(from: offsets[slot]) { record in
      guard records < recordsMax else { return false }
      write(record, nil, slot: slot, &encoder, into: &buffer)
      return true
    }
    skip(slot, to: next)
  }

  private mutating func skip(_ slot: Int, to end: Offset) {
    if end > offsets[slot] { (offsets[slot], hasSkipped) = (end, true) }
  }

  /// Writes the records that match `filter` and `selection`, and deducts them from the limit. `offsets` also advances
  /// past skipped records, up to the end of `selection`.
  /// - Returns: True if the shard has reached `until`.
  mutating func write(
    _ chunk: FrameChunk, slot: Int, _ filter: inout RecordFilter, _ selection: Selection? = nil,
    into buffer: inout ByteBuffer
  ) -> Bool {
    if let selection, selection.isEmpty, filter.until == nil {
      skip(slot, to: selection.end)
      return false
    }
    var encoder = RecordEncoder(shard: scope.shardIndex(of: slot))
    var selection = SelectionCursor(selection)
    var isPast = false
    let next = chunk.consumeRecords(from: offsets[slot]) { record in
      if filter.remaining == 0 || records >= recordsMax || record.offset >= selection.end {
        return false
      }
      if filter.isPast(record) {
        isPast = true
        return false
      }
      switch filter.verdict(for: record, &selection) {
      case .match:
        let value = filter.replacement(for: record) ?? selection.projection
        write(record, value, slot: slot, &encoder, into: &buffer)
        if let remaining = filter.remaining { filter.remaining = remaining - 1 }
      case .failure:
        write(selection.skippedRecord(shard: scope.shardIndex(of: slot)), slot: slot, into: &buffer)
      case .noMatch:
        offsets[slot] = record.offset + 1
        hasSkipped = true
      }
      return true
    }
    skip(slot, to: filter.clamp(min(next, selection.end)))
    return isPast
  }

  private mutating func write(_ skipped: SkippedRecord, slot: Int, into buffer: inout ByteBuffer) {
    closeBatch(into: &buffer)
    offsets[slot] = skipped.offset + 1
    hasSkipped = false
    guard case .events = format else { return FilterReport.writeLine(skipped, into: &buffer) }
    FilterReport.beginEvent(skipped, into: &buffer)
    SSEText.writeID(scope.cursor(at: offsets), into: &buffer)
    SSEText.endEvent(into: &buffer)
  }

  private mutating func write(
    _ record: RecordView, _ projection: ByteBuffer?, slot: Int, _ encoder: inout RecordEncoder,
    into buffer: inout ByteBuffer
  ) {
    offsets[slot] = record.offset + 1
    records += 1
    hasSkipped = false
    switch format {
    case .lines:
      encoder.write(record, projection, into: &buffer)
      buffer.writeInteger(UInt8(ascii: "\n"))
    case .durable(let durable):
      var values = batchValues.take() ?? ByteBuffer()
      durable.mode.write(record, isFirst: batchRecords == 0, into: &values)
      batchValues = values
      batchRecords += 1
      if values.readableBytes > Self.batchBytesMax { closeBatch(into: &buffer) }
    case .events(let events) where events.isBatched:
      if batchRecords == 0 {
        batchStart = buffer.writerIndex
        buffer.writeStaticString(events.name == nil ? "event: batch\ndata: [" : events.prefix)
        if events.name != nil { buffer.writeInteger(UInt8(ascii: "[")) }
      } else {
        buffer.writeInteger(UInt8(ascii: ","))
      }
      encoder.write(record, projection, into: &buffer)
      batchRecords += 1
      if batchRecords == Self.batchRecordsMax
        || buffer.writerIndex - batchStart > Self.batchBytesMax
      {
        closeBatch(into: &buffer)
      }
    case .events(let events):
      buffer.writeStaticString(events.prefix)
      encoder.write(record, projection, into: &buffer)
      buffer.writeInteger(UInt8(ascii: "\n"))
      SSEText.writeID(scope.cursor(at: offsets), into: &buffer)
      buffer.writeInteger(UInt8(ascii: "\n"))
    }
  }

  /// Ends the open batch event, if there is one.
  mutating func closeBatch(into buffer: inout ByteBuffer) {
    guard batchRecords > 0 else {
      if hasSkipped, case .durable(let durable) = format {
        durable.writeProgress(to: offsets[0], into: &buffer)
      }
      return
    }
    batchRecords = 0
    if case .durable(let durable) = format, let values = batchValues.take() {
      hasWrittenEnd = durable.write(values, endingAt: offsets[0], &boundary, into: &buffer)
      return
    }
    buffer.writeStaticString("]\n")
    SSEText.writeID(scope.cursor(at: offsets), into: &buffer)
    buffer.writeInteger(UInt8(ascii: "\n"))
  }
}

extension EventFormat {
  var prefix: StaticString {
    name == .message ? "event: message\ndata: " : "event: record\ndata: "
  }
}

/// Encodes the control events. Of these, NDJSON has only the heartbeat.
package enum LiveEventEncoder {
  /// Writes the first event, which identifies the source and includes the reconnection delay and any starting cursor.
  static func writeOpen(
    _ source: KeyValuePairs<String, String>, heartbeat: Duration, retry: Duration,
    at cursor: Cursor? = nil,
    into buffer: inout ByteBuffer
  ) {
    buffer.writeStaticString("event: open\ndata: {")
    for (name, value) in source {
      buffer.writeString("\"\(name)\":")
      JSONText.writeEscapedString(value, into: &buffer)
      buffer.writeStaticString(",")
    }
    buffer.writeString("\"heartbeat_ms\":\(heartbeat.milliseconds)}\n")
    SSEText.writeRetry(after: retry, into: &buffer)
    if let cursor { SSEText.writeID(cursor, into: &buffer) }
    SSEText.endEvent(into: &buffer)
  }

  /// Reports that the records from `from` up to `to` were trimmed before they could be read.
  static func writeGap(
    shard: Int, from: Offset, to: Offset, at cursor: Cursor, into buffer: inout ByteBuffer
  ) {
    buffer.writeStaticString("event: gap\ndata: {\"shard\":")
    JSONText.writeDecimal(UInt64(shard), into: &buffer)
    buffer.writeStaticString(",\"from\":")
    JSONText.writeDecimalString(from.rawValue, into: &buffer)
    buffer.writeStaticString(",\"to\":")
    JSONText.writeDecimalString(to.rawValue, into: &buffer)
    buffer.writeStaticString(",\"reason\":\"trimmed\"}\n")
    SSEText.writeID(cursor, into: &buffer)
    SSEText.endEvent(into: &buffer)
  }

  /// Reports a cursor that has advanced although no record matched the filter.
  static func writeCheckpoint(
    isUpToDate: Bool, at cursor: Cursor, into buffer: inout ByteBuffer
  ) {
    buffer.writeStaticString(
      isUpToDate
        ? "event: checkpoint\ndata: {\"up_to_date\":true}\n"
        : "event: checkpoint\ndata: {\"up_to_date\":false}\n")
    SSEText.writeID(cursor, into: &buffer)
    SSEText.endEvent(into: &buffer)
  }

  /// Writes the last event. A request with its ID gets status 204, which stops a browser from reconnecting.
  static func writeEnd(_ reason: LiveEnd, at cursor: Cursor, into buffer: inout ByteBuffer) {
    precondition(cursor.isEnded)
    buffer.writeStaticString("event: end\ndata: {\"reason\":\"")
    buffer.writeString(reason.rawValue)
    buffer.writeStaticString("\"}\n")
    SSEText.writeID(cursor, into: &buffer)
    SSEText.endEvent(into: &buffer)
  }

  package static func heartbeat(_ format: LiveFormat) -> BodyChunk {
    BodyChunk(bytesHint: 16) { buffer in
      switch format {
      case .events, .durable: SSEText.writeComment("hb", into: &buffer)
      case .lines: buffer.writeInteger(UInt8(ascii: "\n"))
      }
    }
  }
}
