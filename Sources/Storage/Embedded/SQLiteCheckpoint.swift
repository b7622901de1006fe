// The SQLite implementation of `CheckpointStore`.
import NIOCore
import StorageCore
import Synchronization
import Wire

package final class SQLiteCheckpoint: CheckpointStore {
  /// The number of batches per producer and shard that can be deduplicated.
  private static let producerStampsKept = 5
  package let database: SQLiteDatabase
  private let keySurplus = Mutex(KeySurplus())
  private var keyTables: SQLiteKeyTables { SQLiteKeyTables(database: database) }

  /// Opens or creates the database. The first commit creates the tables, so a file without them reveals that the
  /// original was lost. With `readOnly`, the file must exist and `commit` fails.
  package init(path: String, readOnly: Bool = false) throws(MetaError) {
    database = try SQLiteDatabase(path: path, readOnly: readOnly)
  }

  package static let schema = """
    CREATE TABLE IF NOT EXISTS lane (id INTEGER PRIMARY KEY CHECK (id = 1), log_sequence INTEGER);
    CREATE TABLE IF NOT EXISTS shards (
      shard INTEGER PRIMARY KEY, earliest INTEGER, tail INTEGER, last_timestamp INTEGER,
      epoch INTEGER);
    CREATE TABLE IF NOT EXISTS write_states (shard INTEGER PRIMARY KEY, state BLOB);
    CREATE TABLE IF NOT EXISTS segments (
      shard INTEGER, base_offset INTEGER, end_offset INTEGER, bytes INTEGER,
      first_timestamp INTEGER, last_timestamp INTEGER,
      PRIMARY KEY (shard, base_offset)) WITHOUT ROWID;
    CREATE TABLE IF NOT EXISTS producers (
      shard INTEGER, producer TEXT, start INTEGER, end INTEGER, timestamp INTEGER,
      digest_high INTEGER, digest_low INTEGER, producer_epoch INTEGER, sequence INTEGER,
      PRIMARY KEY (shard, producer, start)) WITHOUT ROWID;
    CREATE INDEX IF NOT EXISTS producers_by_time ON producers (timestamp);
    \(SQLiteKeyTables.schema)
    """

  package func close() { database.close() }

  package func load() throws(MetaError) -> CheckpointState {
    var state = CheckpointState()
    // This index is created last.
    let lastIndex = try database.prepare("SELECT 1 FROM sqlite_schema WHERE name = 'keys_by_time'")
    guard try lastIndex.step() else {
      state.isNew = true
      return state
    }
    let lane = try database.prepare("SELECT log_sequence FROM lane")
    while try lane.step() { state.logSequence = lane.unsigned(0) }
    let shards = try database.prepare(
      "SELECT shard, earliest, tail, last_timestamp, epoch FROM shards ORDER BY shard")
    while try shards.step() {
      state.shards.append(
        ShardCheckpoint(
          shard: ShardID(shards.unsigned(0)), earliest: Offset(shards.unsigned(1)),
          tail: Offset(shards.unsigned(2)),
          lastTimestamp: Timestamp(milliseconds: shards.integer(3)),
          epoch: Epoch(shards.unsigned(4))))
    }
    let writeStates = try writeStates()
    for index in state.shards.indices {
      if let found = writeStates[state.shards[index].shard] {
        state.shards[index].writeState = found
      }
    }
    let segments = try database.prepare(
      """
      SELECT shard, base_offset, end_offset, bytes, first_timestamp, last_timestamp FROM segments
      ORDER BY shard, base_offset
      """)
    while try segments.step() {
      state.segments.append(
        SegmentCheckpoint(
          shard: ShardID(segments.unsigned(0)), baseOffset: Offset(segments.unsigned(1)),
          endOffset: Offset(segments.unsigned(2)), bytes: Int(segments.integer(3)),
          firstTimestamp: Timestamp(milliseconds: segments.integer(4)),
          lastTimestamp: Timestamp(milliseconds: segments.integer(5))))
    }
    state.stampedShards = try stampedShards()
    return state
  }

  private func writeStates() throws(MetaError) -> [ShardID: WriteState] {
    var states: [ShardID: WriteState] = [:]
    let rows = try database.prepare("SELECT shard, state FROM write_states")
    while try rows.step() {
      guard let state = WriteState(decoding: rows.bytes(1)) else {
        throw .failed("the write state of shard \(rows.unsigned(0)) is corrupt")
      }
      states[ShardID(rows.unsigned(0))] = state
    }
    return states
  }

  /// Skips from shard to shard through the primary keys, so the cost does not depend on a shard's number of rows.
  private func stampedShards() throws(MetaError) -> [ShardID] {
    var found: Set<ShardID> = []
    for table in ["producers", "keys", "key_blocks"] {
      let next = try database.prepare(
        "SELECT shard FROM \(table) WHERE shard > ? ORDER BY shard LIMIT 1")
      var shard = Int64.min
      while true {
        try next.bind(.integer(shard))
        guard try next.step() else { break }
        shard = next.integer(0)
        next.reset()
        found.insert(ShardID(UInt64(bitPattern: shard)))
      }
    }
    return found.sorted()
  }

  package func stamps(of shard: ShardID) throws(MetaError) -> [StampedRange] {
    try keys(of: shard, before: Offset(.max)).merged(with: try producerStamps(of: shard))
  }

  /// Returns the keys of the frames that start before `end`.
  func keys(of shard: ShardID, before end: Offset) throws(MetaError) -> ShardKeys {
    try keyTables.keys(of: shard, before: end)
  }

  func advance(_ scan: inout SQLiteKeyTables.Scan, keysMax: Int) throws(MetaError) {
    try keyTables.advance(&scan, keysMax: keysMax)
  }

  func producerStamps(of shard: ShardID) throws(MetaError) -> [StampedRange] {
    let rows = try database.prepare(
      """
      SELECT start, end, timestamp, digest_high, digest_low, producer, producer_epoch, sequence
      FROM producers WHERE shard = ? ORDER BY start
      """)
    try rows.bind(.unsigned(shard.rawValue))
    var stamps: [StampedRange] = []
    while try rows.step() {
      let extras = FrameExtras(
        producer: ProducerStamp(
          id: rows.text(5), epoch: rows.unsigned(6), sequence: rows.unsigned(7)),
        digest: BodyDigest(high: rows.unsigned(3), low: rows.unsigned(4)))
      stamps.append(
        StampedRange(
          extras: extras, offsets: Offset(rows.unsigned(0))..<Offset(rows.unsigned(1)),
          timestamp: Timestamp(milliseconds: rows.integer(2))))
    }
    return stamps
  }

  package func commit(_ change: CheckpointChange) throws(MetaError) {
    try database.transaction { () throws(MetaError) in
      try database.run(Self.schema)
      try remove(change)
      try write(change.shards)
      try write(change.segments)
      try write(change.stamps)
      let keys = Self.keys(in: change)
      try keyTables.write(keys)
      for (shard, keys) in keys { keySurplus.withLock { $0.add(keys.requests, of: shard) } }
      try deleteExpired(change)
      let lane = try database.prepare("INSERT OR REPLACE INTO lane VALUES (1, ?)")
      try lane.bind(.unsigned(change.logSequence))
      try lane.run()
    }
  }

  private func remove(_ change: CheckpointChange) throws(MetaError) {
    if !change.removedShards.isEmpty {
      for table in ["shards", "write_states", "segments", "producers", "keys", "key_blocks"] {
        let delete = try database.prepare("DELETE FROM \(table) WHERE shard = ?")
        for shard in change.removedShards {
          try delete.bind(.unsigned(shard.rawValue))
          try delete.run()
        }
      }
    }
    let delete = try database.prepare("DELETE FROM segments WHERE shard = ? AND base_offset = ?")
    for (shard, baseOffset) in change.removedSegments {
      try delete.bind(.unsigned(shard.rawValue), .unsigned(baseOffset.rawValue))
      try delete.run()
    }
  }

  private func write(_ shards: [ShardCheckpoint]) throws(MetaError) {
    let put = try database.prepare("INSERT OR REPLACE INTO shards VALUES (?, ?, ?, ?, ?)")
    for row in shards {
      try put.bind(
        .unsigned(row.shard.rawValue), .unsigned(row.earliest.rawValue),
        .unsigned(row.tail.rawValue), .integer(row.lastTimestamp.milliseconds),
        .unsigned(row.epoch.rawValue))
      try put.run()
    }
    let putState = try database.prepare("INSERT OR REPLACE INTO write_states VALUES (?, ?)")
    for row in shards where !row.writeState.isEmpty {
      var encoded = ByteBuffer()
      row.writeState.write(into: &encoded)
      try putState.bind(.unsigned(row.shard.rawValue), .bytes(Array(encoded.readableBytesView)))
      try putState.run()
    }
  }

  private func write(_ segments: [SegmentCheckpoint]) throws(MetaError) {
    let put = try database.prepare("INSERT OR REPLACE INTO segments VALUES (?, ?, ?, ?, ?, ?)")
    for row in segments {
      try put.bind(
        .unsigned(row.shard.rawValue), .unsigned(row.baseOffset.rawValue),
        .unsigned(row.endOffset.rawValue), .integer(Int64(row.bytes)),
        .integer(row.firstTimestamp.milliseconds), .integer(row.lastTimestamp.milliseconds))
      try put.run()
    }
  }

  private func write(_ stamps: [(shard: ShardID, stamp: StampedRange)]) throws(MetaError) {
    let putProducer = try database.prepare(
      "INSERT OR REPLACE INTO producers VALUES (?, ?, ?, ?, ?, ?, ?, ?, ?)")
    let prune = try database.prepare(
      """
      DELETE FROM producers WHERE shard = ?1 AND producer = ?2 AND start < (
        SELECT start FROM producers WHERE shard = ?1 AND producer = ?2
        ORDER BY start DESC LIMIT 1 OFFSET \(Self.producerStampsKept - 1))
      """)
    for (shard, stamp) in lastOfEachProducer(stamps) {
      guard let producer = stamp.extras.producer, let digest = stamp.extras.digest else { continue }
      try putProducer.bind(
        .unsigned(shard.rawValue), .text(producer.id),
        .unsigned(stamp.offsets.lowerBound.rawValue),
        .unsigned(stamp.offsets.upperBound.rawValue), .integer(stamp.timestamp.milliseconds),
        .unsigned(digest.high), .unsigned(digest.low), .unsigned(producer.epoch),
        .unsigned(producer.sequence))
      try putProducer.run()
      try prune.bind(.unsigned(shard.rawValue), .text(producer.id))
      try prune.run()
    }
  }

  private static func keys(in change: CheckpointChange) -> [(shard: ShardID, keys: ShardKeys)] {
    var runs = change.movedKeys
    var current: ShardID?
    for (shard, stamp) in change.stamps where stamp.extras.idempotencyKey != nil {
      if shard != current { runs.append((shard, ShardKeys())) }
      current = shard
      runs[runs.count - 1].keys.append(keyOf: stamp)
    }
    return runs
  }

  /// Omits entries that later ones in the same change would evict, so that a busy producer costs only five rows.
  private func lastOfEachProducer(
    _ stamps: [(shard: ShardID, stamp: StampedRange)]
  ) -> [(shard: ShardID, stamp: StampedRange)] {
    struct ShardProducer: Hashable {
      var shard: ShardID
      var producer: String
    }
    var later: [ShardProducer: Int] = [:]
    var kept: [(shard: ShardID, stamp: StampedRange)] = []
    for (shard, stamp) in stamps.reversed() {
      guard let producer = stamp.extras.producer?.id else { continue }
      let count = later[ShardProducer(shard: shard, producer: producer), default: 0]
      guard count < Self.producerStampsKept else { continue }
      later[ShardProducer(shard: shard, producer: producer)] = count + 1
      kept.append((shard, stamp))
    }
    return kept.reversed()
  }

  private func deleteExpired(_ change: CheckpointChange) throws(MetaError) {
    try keyTables.delete(
      before: change.keysSince, surplus: keySurplus.withLock { $0.take(before: change.keysSince) })
    let producers = try database.prepare("DELETE FROM producers WHERE timestamp < ?")
    try producers.bind(.integer(change.producersSince.milliseconds))
    try producers.run()
  }
}
