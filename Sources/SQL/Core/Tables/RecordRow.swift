// A record as a virtual table reads it, and a reusable buffer of such rows.
import NIOCore
import Wire

/// The bytes are borrowed from a batch or from a temporary copy.
struct RecordRow {
  enum Form: UInt8 {
    case json
    /// A record with another content type whose bytes are a JSON object. Browsers label JSON as `text/plain`. The
    /// object has no line breaks, but there can be whitespace around it.
    case objectText
    case opaque
  }

  var value: RawBytes
  var key: RawBytes?
  /// A JSON object.
  var headers = RawBytes(literal: "{}")
  var offset: Int64
  var timeMilliseconds: Int64
  var shard: Int32
  var form: Form

  var isJSON: Bool { form == .json }

  /// The JSON whose members are the record's fields. It is empty for an opaque record.
  @inline(always)
  var document: RawBytes { isJSON ? value : form == .opaque ? .empty : trimmedValue }

  @inline(never)
  private var trimmedValue: RawBytes {
    let start = value.firstIndex { $0 > 32 } ?? 0
    return value.part(from: start, to: value.lastIndex { $0 > 32 }.map { $0 + 1 } ?? start)
  }

  var streamOffset: Offset { Offset(UInt64(truncatingIfNeeded: offset)) }

  /// Calls `body` with the value of the column `_value`.
  @inline(always)
  func withValue(_ body: (SQLValue) -> Void) {
    guard !isJSON else { return SQLValue.decoding(json: value, body) }
    body(value.isValidUTF8 ? .text(value) : .blob(value))
  }
}

final class RowBuffer {
  /// Bounds the buffer at a few megabytes, however small the records are.
  static let rowsMax = 65_536

  /// Valid until the next `load`.
  private(set) var rows = UnsafeMutableBufferPointer<RecordRow>(start: nil, count: 0)
  private var storage = UnsafeMutableBufferPointer<RecordRow>(start: nil, count: 0)
  /// Keeps the bytes of `rows` alive.
  private var chunk: FrameChunk?
  private var headers = ByteBuffer()
  /// Copies of the values that had line breaks within their object.
  private var flattened: [ByteBuffer] = []

  deinit { storage.deallocate() }

  /// Loads the first records of the batch's range, and returns the offset after them.
  func load(_ batch: ScanBatch, includingHeaders: Bool) -> Offset {
    let start = batch.range.lowerBound
    let end = min(batch.range.upperBound, start + Self.rowsMax)
    if storage.count < end.distance(from: start) {
      storage.deallocate()
      storage = .allocate(capacity: end.distance(from: start))
    }
    chunk = batch.chunk
    let (storage, shard) = (storage, Int32(batch.shard))
    var (count, hasOtherTypes) = (0, false)
    batch.chunk.forEachRecord(from: start) { record in
      guard record.offset.rawValue < end.rawValue, count < storage.count else { return false }
      storage[count] = RecordRow(
        value: record.value, key: record.key,
        offset: Int64(truncatingIfNeeded: record.offset.rawValue),
        timeMilliseconds: record.timestamp.milliseconds, shard: shard,
        form: record.contentType == nil ? .json : .opaque)
      if record.contentType != nil { hasOtherTypes = true }
      count &+= 1
      return true
    }
    rows = UnsafeMutableBufferPointer(rebasing: storage[..<count])
    if hasOtherTypes { findObjects() }
    if includingHeaders { loadHeaders(of: batch) }
    return end
  }

  @inline(never)
  private func findObjects() {
    flattened = []
    for index in rows.indices where !rows[index].isJSON {
      let value = rows[index].value
      guard value.first(where: { $0 > 32 }) == UInt8(ascii: "{"),
        let extent = try? JSONScanner.recordExtent(value)
      else { continue }
      rows[index].form = .objectText
      // Results copy nested values unchanged, and must stay on one line.
      guard extent.hasLineBreaks else { continue }
      let copy = JSONScanner.flattened(value)
      rows[index].value = copy.rawBytes
      flattened.append(copy)
    }
  }

  private func loadHeaders(of batch: ScanBatch) {
    headers.clear()
    var ends: [Int] = []
    batch.chunk.forEachRecord(from: batch.range.lowerBound) { record in
      guard ends.count < rows.count else { return false }
      var separator: Unicode.Scalar = "{"
      record.forEachHeader { name, value in
        headers.writeASCII(separator)
        separator = ","
        JSONText.writeEscapedString(name, into: &headers)
        headers.writeASCII(":")
        JSONText.writeEscapedString(value, into: &headers)
      }
      headers.writeStaticString(separator == "{" ? "{}" : "}")
      ends.append(headers.readableBytes)
      return true
    }
    headers.withUnsafeReadableBytes { bytes in
      for (index, end) in ends.enumerated() {
        rows[index].headers = bytes.part(from: index == 0 ? 0 : ends[index - 1], to: end)
      }
    }
  }
}

/// Provides the rows of one scan of a table.
protocol RowSupply: AnyObject {
  /// Returns the next rows, which stay valid until the next call. The result is empty only at the end.
  func nextRows() throws(SQLError) -> UnsafeBufferPointer<RecordRow>
  /// Ends the pass, while the cursor is at `index` of the latest rows.
  func close(at index: Int)
}

/// Starts scans of the tables of a statement.
protocol TableSource: AnyObject {
  /// If false, plans have no constraints, and a statement over one table makes a single pass in order.
  var acceptsConstraints: Bool { get }
  /// Whether a scan has at most one row, which makes the table the outermost one of a join.
  var hasSingleRow: Bool { get }
  /// Whether the table is likely much smaller than the others, so that a join should look those up for its rows.
  var isSmall: Bool { get }
  /// Returns the source that serves one table of the statement.
  func source(forTable name: String) -> any TableSource
  /// - Parameter arguments: The SQLite value for each of the plan's constraints, valid during the call.
  func open(_ plan: ScanPlan, arguments: [OpaquePointer?]) throws(SQLError) -> any RowSupply
}

extension TableSource {
  var hasSingleRow: Bool { false }
  var isSmall: Bool { false }
  func source(forTable name: String) -> any TableSource { self }
}
