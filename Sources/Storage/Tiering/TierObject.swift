// An object of records, as its name describes it. A listing therefore suffices to index a shard.
import StorageCore
import Wire

package struct TierObject: Sendable, Equatable {
  package var store: String
  package var shard: ShardID
  /// The first frame may start before `base`, if a trim ended within it.
  package var base: Offset
  package var end: Offset
  package var id: UInt64
  /// The ID of the object that was committed before this one, or 0.
  package var previous: UInt64
  /// An erasure replaces an object with one of the same ID and a higher generation. An upload has generation 0, and a
  /// merged object starts with 1.
  package var generation: UInt64 = 0
  /// Timestamps never decrease within an object.
  package var firstTime = Timestamp(milliseconds: 0)
  package var lastTime = Timestamp(milliseconds: 0)
  /// The size of the frames, of the object, and of the directory at its end.
  package var bytes = 0
  package var storedBytes = 0
  package var directoryBytes = 0

  package static func prefix(store: String, shard: ShardID) -> String {
    "\(store)/shards/\(shard)/"
  }

  /// The padding makes names sort by offset and then by generation, so a paged listing cannot miss a replaced object.
  package var name: String {
    let padded = [base.rawValue, end.rawValue, id, previous, generation].map { number in
      String(repeating: "0", count: 20 - String(number).count) + String(number)
    }
    let times = [firstTime, lastTime].map { String(UInt64(bitPattern: $0.milliseconds)) }
    let sizes = [bytes, storedBytes, directoryBytes].map { String($0) }
    return Self.prefix(store: store, shard: shard) + (padded + times + sizes).joined(separator: "-")
      + ".zst"
  }

  func corruption(at position: Int, _ reason: String) -> LogError {
    .damaged(file: name, position: position, reason)
  }
}

extension TierObject {
  /// Returns nil for any other name.
  package init?(name: String) {
    let path = name.utf8.dropLast(4).split(separator: UInt8(ascii: "/")).map(Substring.init)
    guard path.count == 4, path[1] == "shards", name.hasSuffix(".zst"), let shard = UInt64(path[2])
    else { return nil }
    let parts = path[3].utf8.split(separator: UInt8(ascii: "-"))
    let fields = parts.compactMap { UInt64(Substring($0)) }
    guard parts.count == 10, fields.count == 10, fields[0] < fields[1], fields[1] < 1 << 62,
      fields[4] < 1 << 62, fields[7] < 1 << 32, fields[8] < 1 << 32, 0 < fields[9],
      fields[9] < fields[8]
    else { return nil }
    self.init(
      store: String(path[0]), shard: ShardID(shard), base: Offset(fields[0]),
      end: Offset(fields[1]), id: fields[2], previous: fields[3], generation: fields[4],
      firstTime: Timestamp(milliseconds: Int64(bitPattern: fields[5])),
      lastTime: Timestamp(milliseconds: Int64(bitPattern: fields[6])), bytes: Int(fields[7]),
      storedBytes: Int(fields[8]), directoryBytes: Int(fields[9]))
  }
}
