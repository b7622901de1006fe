// Segment file names, and the sparse index that maps offsets and timestamps to positions in a segment.
//
// Entry k describes the frame that contains byte (k + 1) * indexEveryBytes, so a writer knows where an entry belongs
// without reading. Index files are never synced, so readers verify each entry's checksum and the frame it points to.
import NIOCore
import Wire

package enum SegmentFiles {
  package static let root = "shards"
  static func group(_ shard: ShardID) -> String { "\(root)/\(shard.rawValue / 1000)" }
  package static func directory(_ shard: ShardID) -> String { "\(group(shard))/\(shard)" }
  package static func records(_ shard: ShardID, _ base: Offset) -> String {
    "\(directory(shard))/\(name(of: base))"
  }
  package static func index(_ shard: ShardID, _ base: Offset) -> String {
    "\(directory(shard))/\(indexName(of: base))"
  }
  package static func keys(_ shard: ShardID, _ base: Offset) -> String {
    "\(directory(shard))/\(keysName(of: base))"
  }
  static func name(of base: Offset) -> String { padded(base) + ".seg" }
  static func holdsRecords(_ name: String) -> Bool { name.hasSuffix(".seg") }
  static func indexName(of base: Offset) -> String { padded(base) + ".idx" }
  static func keysName(of base: Offset) -> String { padded(base) + ".keys" }
  /// Pads with zeros, so that file names sort by offset.
  private static func padded(_ base: Offset) -> String {
    let digits = base.description
    return String(repeating: "0", count: 20 - digits.utf8.count) + digits
  }
}

struct SegmentIndexEntry: Equatable {
  /// The encoded size of an entry.
  static let bytes = 32

  var offset: Offset
  /// The frame's byte position in the segment.
  var position: Int
  var timestamp: Timestamp

  func write(into buffer: inout ByteBuffer) {
    let start = buffer.writerIndex
    buffer.writeInteger(offset.rawValue, endianness: .little)
    buffer.writeInteger(UInt64(position), endianness: .little)
    buffer.writeInteger(timestamp.milliseconds, endianness: .little)
    buffer.writeInteger(Self.checksum(in: buffer, at: start)!, endianness: .little)
    buffer.writeInteger(UInt32(0))
  }

  /// Decodes the entry at `index`, or returns nil if it is invalid.
  init?(in buffer: ByteBuffer, at index: Int) {
    guard let offset = buffer.getInteger(at: index, endianness: .little, as: UInt64.self),
      let position = buffer.getInteger(at: index + 8, endianness: .little, as: UInt64.self),
      let time = buffer.getInteger(at: index + 16, endianness: .little, as: Int64.self),
      let checksum = buffer.getInteger(at: index + 24, endianness: .little, as: UInt32.self),
      checksum == Self.checksum(in: buffer, at: index), let position = Int(exactly: position)
    else { return nil }
    self.init(
      offset: Offset(offset), position: position, timestamp: Timestamp(milliseconds: time))
  }

  init(offset: Offset, position: Int, timestamp: Timestamp) {
    self.offset = offset
    self.position = position
    self.timestamp = timestamp
  }

  /// The seed makes the checksum of zeros nonzero, so that a hole in the file is not a valid entry.
  private static func checksum(in buffer: ByteBuffer, at index: Int) -> UInt32? {
    buffer.viewBytes(at: index, length: 24)?.withUnsafeBytes {
      CRC32C.checksum($0, continuing: 0x4d52_4958)
    }
  }
}

/// Maps byte positions in a segment to index entries.
struct SegmentIndexer {
  let every: Int

  /// The number of entries for a segment of this size.
  func count(bytes: Int) -> Int { max(0, (bytes - 1) / every) }

  /// The indices of the entries that point to the frame at `position`.
  func entries(position: Int, frameBytes: Int) -> Range<Int> {
    count(bytes: position)..<count(bytes: position + frameBytes)
  }
}
