// The catalog entry that tracks a former store's uncommitted objects of one shard. See docs/dev/formats.md.
import Engine
import Wire

/// The entry outlives its stream, which distinguishes a deleted stream from one that this store never had.
struct FormerShard {
  static let prefix = "former-"

  var stream: String
  /// This store has the records before this offset, or has deleted them.
  var accounted = Offset.zero
  /// The records before `retired` were already trimmed or deleted at `retiredAt`.
  var retired = Offset.zero
  var retiredAt = Timestamp(milliseconds: 0)

  static func key(store: String, shard: ShardID) -> String { "\(prefix)\(store)-\(shard)" }

  var encoded: [UInt8] { Array("\(accounted) \(retired) \(retiredAt.milliseconds) \(stream)".utf8) }

  /// Ignores invalid entries, which can only keep objects for longer.
  static func all(in records: [MetaRecord]) -> [String: FormerShard] {
    var rows: [String: FormerShard] = [:]
    for record in records where record.key.hasPrefix(prefix) {
      let parts = String(decoding: record.value, as: UTF8.self).split(separator: " ", maxSplits: 3)
      guard parts.count == 4, let accounted = UInt64(parts[0]), let retired = UInt64(parts[1]),
        let time = Int64(parts[2])
      else { continue }
      rows[record.key] = FormerShard(
        stream: String(parts[3]), accounted: Offset(accounted), retired: Offset(retired),
        retiredAt: Timestamp(milliseconds: time))
    }
    return rows
  }
}
