// Selects the records that a read returns.
import NIOCore
import StorageCore
import Wire

/// The single description of which records a read returns. Pages, streamed reads and live reads cannot see its
/// predicates. They ask the filter whether a record matches and whether a shortcut applies, so a new predicate needs
/// only a case here, and the compiler points out each decision that it affects.
struct RecordFilter {
  /// The exclusive end of a read.
  enum Until: Equatable {
    case offset(Offset)
    case time(Timestamp)
  }

  private enum Predicate {
    case key([UInt8])
    case anyKey([[UInt8]])
    case fitsTable
  }

  /// A record must satisfy all of these.
  private var predicates: [Predicate] = []
  /// The SQL expressions. A worker evaluates them, so readers get their result as a `Selection` with each chunk.
  var sql: SQLFilter?
  /// The number of records that may still be returned.
  var remaining: Int?
  let until: Until?
  /// Whether the records are shown as the changes of a table's rows.
  private var showsRows = false
  /// If set, a record with a timestamp in the future does not end a read up to a time.
  private let clock: (any TimeSource)?

  static let everything = RecordFilter()

  init(
    key: [UInt8]? = nil, remaining: Int? = nil, until: Until? = nil, clock: (any TimeSource)? = nil
  ) {
    if let key { predicates.append(.key(key)) }
    self.remaining = remaining
    self.until = until
    self.clock = clock
  }

  init(anyKeyOf keys: [[UInt8]]) {
    self.init(key: keys.count == 1 ? keys.first : nil)
    if keys.count != 1 { predicates.append(.anyKey(keys)) }
  }

  /// This filter without the records that a table rejects, and with `null` for each record that deletes a row.
  var showingRows: RecordFilter {
    var filter = self
    filter.predicates.append(.fitsTable)
    filter.showsRows = true
    return filter
  }

  /// The value that a live read shows in place of a matching record's, if any.
  @inline(__always)
  func replacement(for record: RecordView) -> ByteBuffer? {
    showsRows ? Self.deletion(by: record) : nil
  }

  /// Returns `null` if the record has the delete marker of change data capture.
  static func deletion(by record: RecordView) -> ByteBuffer? {
    record.deleteMarker == true ? ByteBuffer(staticString: "null") : nil
  }

  /// Decides about the next record. A record with another key is never reported as a failure.
  @inline(__always)
  func verdict(for record: RecordView, _ selection: inout SelectionCursor) -> Verdict {
    matches(record) ? selection.verdict(at: record.offset) : .noMatch
  }

  private func matches(_ record: RecordView) -> Bool {
    for predicate in predicates {
      switch predicate {
      case .key(let key): guard record.key?.elementsEqual(key) == true else { return false }
      case .anyKey(let keys):
        guard keys.contains(where: { record.key?.elementsEqual($0) == true }) else { return false }
      case .fitsTable: guard record.fitsTable else { return false }
      }
    }
    return true
  }

  /// Whether `record` is at or after `until`, in which case its shard has no more records for this read.
  func isPast(_ record: RecordView) -> Bool {
    switch until {
    case nil: false
    case .offset(let offset): record.offset >= offset
    case .time(let time):
      record.timestamp >= time
        && clock.map { record.timestamp <= TimeSearch(for: time, now: $0.now).horizon } ?? true
    }
  }

  /// Returns `offset`, or the end of the read if that is a lower offset.
  func clamp(_ offset: Offset) -> Offset {
    if case .offset(let end) = until { min(offset, end) } else { offset }
  }

  /// Whether every record within the read's range matches, so that frames can be copied without inspecting records.
  var allowsFrameCopy: Bool { predicates.isEmpty && sql == nil }

  /// Whether the read never ends and only `sql` selects its records, so that it can share encoded buffers with the
  /// readers that have the same `sql`.
  var allowsSharedEncoding: Bool { predicates.isEmpty && remaining == nil && until == nil }

  /// A key that every matching record has, which lets the reader use the key index.
  var indexKey: [UInt8]? {
    for case .key(let key) in predicates { return key }
    return nil
  }

  /// Writes everything that determines which records of an offset range match. The bounds are omitted, because an ETag
  /// already covers the range. A new predicate must write bytes that no other combination of predicates can produce.
  func writeETagInput(into buffer: inout ByteBuffer) {
    sql?.writeETagInput(into: &buffer)
    for predicate in predicates {
      switch predicate {
      case .key(let key): buffer.writeBytes(key)
      case .anyKey, .fitsTable: preconditionFailure("live rows have no ETag")
      }
    }
  }
}
