// Completes the records from which a source has omitted unchanged columns, with the previous row of their table.
import DequeModule
import NIOCore
import Wire

/// Invariant: for each key of a route that `fillsUnchanged`, the latest record is either here or durable.
struct UnchangedColumns {
  struct Row: Hashable {
    let route: Int
    let key: [UInt8]
  }

  private static let deletedAt = JSONPointer(tokens: ["_ab_cdc_deleted_at"])

  /// The records that are not part of a commit yet.
  private var buffered: [Row: ByteBuffer] = [:]
  private var committing = Deque<(commit: UInt64, rows: [Row: ByteBuffer])>()
  /// By route, the JSON members that complete its next row, or nil if the previous row lacks one of them.
  private var omitted: [Int: ByteBuffer?] = [:]

  /// Returns the row of a trace of the type `UNCHANGED`. It reads the key from the text, so that numbers stay exact.
  static func row(in trace: UnsafeRawBufferPointer, _ route: SourceRoute, at index: Int) -> Row? {
    let fields = JSONScanner.locate(JSONPointer(tokens: ["trace", "unchanged", "key"]), in: trace)
    return fields.flatMap { row(of: UnsafeRawBufferPointer(rebasing: trace[$0]), route, at: index) }
  }

  private static func row(of data: UnsafeRawBufferPointer, _ route: SourceRoute, at index: Int)
    -> Row?
  {
    RecordKey.text(of: route.key, in: data, isMirrored: route.isMirrored).map {
      Row(route: index, key: $0)
    }
  }

  /// Returns nil if the row's latest record is durable, so that the table has it.
  func latest(_ row: Row) -> ByteBuffer? {
    buffered[row] ?? committing.reversed().lazy.compactMap { $0.rows[row] }.first
  }

  /// Takes the columns for the route's next row from `previous`.
  mutating func expect(_ columns: [String], from previous: ByteBuffer?, route: Int) {
    var members = ByteBuffer()
    let hasAll = previous?.withUnsafeReadableBytes { row in
      !Self.isDelete(row)
        && columns.allSatisfy { name in
          guard let range = JSONScanner.locate(JSONPointer(tokens: [name]), in: row) else {
            return false
          }
          JSONValue.string(name).write(into: &members)
          members.writeString(":")
          members.writeBytes(UnsafeRawBufferPointer(rebasing: row[range]))
          members.writeString(",")
          return true
        }
    }
    omitted[route] = .some(hasAll == true ? members : nil)
  }

  /// Returns the record with all its columns, or nil if they are unknown.
  mutating func complete(_ data: UnsafeRawBufferPointer, _ route: SourceRoute, at index: Int)
    -> ByteBuffer?
  {
    var record = ByteBuffer(bytes: data)
    if omitted[index] != nil, !Self.isDelete(data) {
      guard let members = omitted.removeValue(forKey: index) ?? nil,
        let start = data.firstIndex(of: UInt8(ascii: "{"))
      else { return nil }
      record.moveWriterIndex(to: start + 1)
      record.writeImmutableBuffer(members)
      record.writeBytes(UnsafeRawBufferPointer(rebasing: data[(start + 1)...]))
    }
    if let row = record.withUnsafeReadableBytes({ Self.row(of: $0, route, at: index) }) {
      buffered[row] = record
    }
    return record
  }

  /// Call this when all records so far have become part of `commit` or an earlier one.
  mutating func noteCommit(_ commit: UInt64) {
    if !buffered.isEmpty { committing.append((commit, exchange(&buffered, with: [:]))) }
  }

  mutating func noteDurable(through commit: UInt64) {
    while let first = committing.first, first.commit <= commit { committing.removeFirst() }
  }

  private static func isDelete(_ data: UnsafeRawBufferPointer) -> Bool {
    JSONScanner.locate(deletedAt, in: data).map { !data[$0].elementsEqual("null".utf8) } ?? false
  }
}
