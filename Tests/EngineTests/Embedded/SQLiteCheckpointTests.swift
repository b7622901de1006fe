// Tests checkpoint databases that a crashed server left behind, and reading their keys in pages.
import Testing
import Wire

@testable import Engine
@testable import Storage
@testable import StorageEmbedded

@Suite struct `Checkpoints in SQLite` {
  @Test func `keys that are read in pages of any size are complete and appear once`() throws {
    let directory = TemporaryDirectory()
    let store = try SQLiteCheckpoint(path: "\(directory.path)/checkpoint.db")
    defer { store.close() }
    let stamps = (0..<UInt64(600)).map { offset in
      StampedRange(
        extras: .key("k\(offset)"), offsets: Offset(offset)..<Offset(offset + 1),
        timestamp: Timestamp(milliseconds: 1000))
    }
    // Rows and blocks overlap, as they do after a checkpoint was repeated. Up to three keys are stored as rows.
    for offsets in [0..<3, 2..<400, 290..<293, 399..<402, 402..<450, 420..<423, 421..<600] {
      var change = CheckpointChange()
      change.stamps = stamps[offsets].map { (ShardID(1), $0) }
      try store.commit(change)
    }
    for keysMax in [1, 7, 128, 1000] {
      var scan = SQLiteKeyTables.Scan(of: ShardID(1), before: Offset(590))
      while !scan.isFinished { try store.advance(&scan, keysMax: keysMax) }
      #expect(scan.keys.merged(with: []) == Array(stamps[..<590]))
    }
  }

  @Test func `keys beyond their minimum time stay for a day, as far as the allowance goes`() throws
  {
    let directory = TemporaryDirectory()
    let store = try SQLiteCheckpoint(path: "\(directory.path)/checkpoint.db")
    defer { store.close() }
    let (busy, quiet) = (ShardID(1), ShardID(2))
    func commit(_ counts: [(ShardID, Range<UInt64>)], atHour hour: Int64) throws {
      var change = CheckpointChange()
      let now = Timestamp(milliseconds: hour * 3_600_000)
      change.keysSince = now.earlier(by: .seconds(660))
      change.stamps = counts.flatMap { shard, offsets in
        offsets.map {
          (
            shard,
            StampedRange(
              extras: .key("k\($0)"), offsets: Offset($0)..<Offset($0 + 1), timestamp: now)
          )
        }
      }
      try store.commit(change)
    }
    func count(_ shard: ShardID) throws -> Int {
      try store.keys(of: shard, before: Offset(1 << 40)).count
    }
    try commit([(busy, 0..<1000), (quiet, 0..<2)], atHour: 1)
    try commit([(busy, 1000..<102_000)], atHour: 2)
    try commit([], atHour: 24)
    #expect(try [count(busy), count(quiet)] == [101_000, 2])
    try commit([], atHour: 27)
    #expect(try [count(busy), count(quiet)] == [0, 0])
  }

  @Test func `an incomplete schema is treated as a new store`() throws {
    let directory = TemporaryDirectory()
    let path = "\(directory.path)/checkpoint.db"
    let half = try SQLiteDatabase(path: path)
    try half.run("CREATE TABLE lane (id INTEGER PRIMARY KEY CHECK (id = 1), log_sequence INTEGER)")
    half.close()
    let store = try SQLiteCheckpoint(path: path)
    defer { store.close() }
    #expect(try store.load().isNew)
    var change = CheckpointChange()
    change.logSequence = 7
    try store.commit(change)
    let state = try store.load()
    #expect(!state.isNew && state.logSequence == 7)
  }
}
