// The idempotency keys in a checkpoint database: one row per key in `keys`, or per block in `key_blocks`.
import StorageCore
import Wire

/// A shard can have keys in both tables. The caller provides the transaction for writes.
struct SQLiteKeyTables {
  /// Fewer keys than this are cheaper as rows, which have one index less.
  private static let blockKeysMin = 4
  let database: SQLiteDatabase

  static let schema = """
    CREATE TABLE IF NOT EXISTS key_blocks (
      shard INTEGER, start INTEGER, timestamp INTEGER, base_time INTEGER, checksum INTEGER,
      entries BLOB, UNIQUE (shard, start));
    CREATE INDEX IF NOT EXISTS key_blocks_by_time ON key_blocks (timestamp);
    CREATE TABLE IF NOT EXISTS keys (
      shard INTEGER, start INTEGER, end INTEGER, timestamp INTEGER,
      digest_high INTEGER, digest_low INTEGER, key TEXT,
      PRIMARY KEY (shard, start)) WITHOUT ROWID;
    CREATE INDEX IF NOT EXISTS keys_by_time ON keys (timestamp);
    """

  /// The progress of reading a shard's keys.
  struct Scan: Sendable {
    fileprivate let shard: ShardID
    fileprivate let end: Offset
    fileprivate(set) var keys = ShardKeys()
    fileprivate(set) var isFinished = false
    /// The start of the last row that was read.
    fileprivate var lastRow = Offset.zero
    /// For each kind of key, the offset after the start of the last frame in `keys`.
    fileprivate var next = (request: Offset.zero, delivery: Offset.zero)

    /// Covers the frames that start before `end`.
    init(of shard: ShardID, before end: Offset) { (self.shard, self.end) = (shard, end) }

    fileprivate mutating func add(_ key: UnsafeRawBufferPointer, _ use: KeyUse) {
      let (start, isDelivery) = (use.offsets.lowerBound, DeliveryKey.matches(key))
      // Two checkpoints may have stored the same frame, and a page repeats the last row of the previous one.
      guard start < end, start >= (isDelivery ? next.delivery : next.request) else { return }
      if isDelivery { next.delivery = start + 1 } else { next.request = start + 1 }
      keys.append(key, use)
    }
  }

  /// Returns the keys of the frames that start before `end`.
  func keys(of shard: ShardID, before end: Offset) throws(MetaError) -> ShardKeys {
    var scan = Scan(of: shard, before: end)
    try advance(&scan, keysMax: .max)
    return scan.keys
  }

  /// Reads about `keysMax` further keys. After an error, the scan can be continued.
  func advance(_ scan: inout Scan, keysMax: Int) throws(MetaError) {
    let rows = try database.prepare(
      """
      SELECT start, end, timestamp, digest_high, digest_low, key FROM keys
      WHERE shard = ?1 AND start >= ?2
      UNION ALL
      SELECT start, NULL, timestamp, base_time, checksum, entries FROM key_blocks
      WHERE shard = ?1 AND start >= ?2 ORDER BY 1
      """)
    try rows.bind(.unsigned(scan.shard.rawValue), .unsigned(scan.lastRow.rawValue))
    let countBefore = scan.keys.count
    while try rows.step() {
      guard scan.keys.count - countBefore < keysMax else { return }
      scan.lastRow = Offset(rows.unsigned(0))
      do {
        try Self.decode(rows) { scan.add($0, $1) }
      } catch {
        throw .failed(
          "the idempotency keys of shard \(scan.shard) at offset \(scan.lastRow) are corrupt: "
            + "\(error)")
      }
    }
    scan.isFinished = true
  }

  private static func decode(
    _ row: SQLiteStatement, _ visit: (UnsafeRawBufferPointer, KeyUse) -> Void
  ) throws {
    let (start, stored) = (Offset(row.unsigned(0)), Timestamp(milliseconds: row.integer(2)))
    try row.bytes(5).withUnsafeBytes { bytes in
      guard row.isNull(1) else {
        guard bytes.count <= UInt8.max, start.rawValue <= row.unsigned(1) else {
          throw FormatFault(position: 0, what: "invalid row")
        }
        let use = KeyUse(
          digest: BodyDigest(high: row.unsigned(3), low: row.unsigned(4)),
          offsets: start..<Offset(row.unsigned(1)),
          timestamp: stored.earlier(by: timestampShift(of: bytes)))
        return visit(bytes, use)
      }
      guard CRC32C.checksum(bytes) == row.integer(4) else {
        throw FormatFault(position: 0, what: "wrong checksum")
      }
      var reader = KeyBlock.Reader(
        bytes, start: start, baseTime: Timestamp(milliseconds: row.integer(3)),
        newest: stored.earlier(by: timestampShift(ofBlock: bytes)))
      while let (key, use) = try reader.next() { visit(key, use) }
    }
  }

  func write(_ shards: [(shard: ShardID, keys: ShardKeys)]) throws(MetaError) {
    let putRow = try database.prepare("INSERT OR REPLACE INTO keys VALUES (?, ?, ?, ?, ?, ?, ?)")
    let putBlock = try database.prepare(
      "INSERT OR REPLACE INTO key_blocks VALUES (?, ?, ?, ?, ?, ?)")
    for (shard, keys) in shards {
      for log in [keys.requests, keys.deliveries] {
        if log.count >= Self.blockKeysMin {
          for block in log.blocks {
            try putBlock.bind(all: Self.columns(shard, block))
            try putBlock.run()
          }
        } else {
          for number in log.numbers {
            try putRow.bind(all: log.withEntry(number) { Self.columns(shard, $0, $1) })
            try putRow.run()
          }
        }
      }
    }
  }

  private static func columns(_ shard: ShardID, _ block: KeyBlock) -> [SQLiteValue] {
    let (shift, checksum) = block.bytes.withUnsafeBytes {
      (timestampShift(ofBlock: $0), CRC32C.checksum($0))
    }
    return [
      .unsigned(shard.rawValue), .unsigned(block.start.rawValue),
      .integer((block.newest + shift).milliseconds), .integer(block.baseTime.milliseconds),
      .integer(Int64(checksum)), .bytes(block.bytes),
    ]
  }

  private static func columns(_ shard: ShardID, _ key: UnsafeRawBufferPointer, _ use: KeyUse)
    -> [SQLiteValue]
  {
    [
      .unsigned(shard.rawValue), .unsigned(use.offsets.lowerBound.rawValue),
      .unsigned(use.offsets.upperBound.rawValue),
      .integer((use.timestamp + timestampShift(of: key)).milliseconds),
      .unsigned(use.digest.high), .unsigned(use.digest.low),
      .text(String(decoding: key, as: UTF8.self)),
    ]
  }

  /// Deletes the keys before `time` that precede the end of a surplus or are too old for any allowance.
  func delete(before time: Timestamp, surplus: [(shard: ShardID, end: Offset)]) throws(MetaError) {
    for table in ["keys", "key_blocks"] {
      let delete = try database.prepare("DELETE FROM \(table) WHERE timestamp < ?")
      try delete.bind(.integer(time.earlier(by: KeyAllowance.keptMax).milliseconds))
      try delete.run()
      let thin = try database.prepare(
        "DELETE FROM \(table) WHERE shard = ? AND start < ? AND +timestamp < ?")
      for (shard, end) in surplus {
        try thin.bind(
          .unsigned(shard.rawValue), .unsigned(end.rawValue), .integer(time.milliseconds))
        try thin.run()
      }
    }
  }

  /// Delivery keys are stored with a later timestamp, so that one range of the index holds all expired keys.
  private static func timestampShift(of key: UnsafeRawBufferPointer) -> Duration {
    DeliveryKey.matches(key) ? DeliveryKey.extraRetention : .zero
  }

  /// All keys of a block are of the same kind as the first.
  private static func timestampShift(ofBlock bytes: UnsafeRawBufferPointer) -> Duration {
    timestampShift(of: .init(rebasing: bytes.dropFirst().prefix(Int(bytes.first ?? 0))))
  }
}
