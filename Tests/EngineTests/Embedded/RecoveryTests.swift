// Tests crash recovery with torn writes, reused files, flipped bits and unsynced directory entries.
import Engine
import Samples
import Testing
import Wire

@Suite struct `Recovery` {
  /// Values of a few hundred bytes, so that the tiny log files are reused quickly.
  private func value(_ number: Int) -> String {
    "\"\(number) " + String(repeating: "x", count: 150 + number % 5 * 130) + "\""
  }

  /// Returns a store whose log files have been reused several times, its owner and the appended values.
  private func fixtureWithReusedFiles(_ frames: Int = 60) throws -> (StoreFixture, Owner, [String])
  {
    let fixture = try StoreFixture.opened()
    let owner = try fixture.owner(1)
    var written: [String] = []
    for number in 0..<frames {
      written.append(value(number))
      #expect(fixture.append(owner, [written.last!]) == nil)
    }
    return (fixture, owner, written)
  }

  private func logs(_ fixture: StoreFixture) -> [String: [UInt8]] {
    Dictionary(
      uniqueKeysWithValues: fixture.disk.logs(of: 0).map { ($0, fixture.disk.bytes(of: $0)) }
    )
  }

  /// Returns the log file that changed, and the range that was written.
  private func difference(_ before: [String: [UInt8]], _ after: [String: [UInt8]]) throws -> (
    path: String, range: Range<Int>
  ) {
    let path = try #require(
      before.keys.sorted().first { before[$0] != after[$0] })
    let (old, new) = (try #require(before[path]), try #require(after[path]))
    let changed = new.indices.filter { old[$0] != new[$0] }
    let start = try #require(changed.first) / 512 * 512
    return (path, start..<(try #require(changed.last) + 1))
  }

  @Test(arguments: [0, 13, 29, 60])
  func `a last group torn at any byte is the only group dropped`(frames: Int) throws {
    let (fixture, owner, written) = try fixtureWithReusedFiles(frames)
    let before = logs(fixture)
    #expect(fixture.append(owner, ["\"a\"", value(frames)]) == nil)
    let after = logs(fixture)
    let (path, range) = try difference(before, after)
    for cut in stride(from: range.lowerBound, to: range.upperBound, by: isLong ? 1 : 7) {
      let crashed = fixture.crashed()
      crashed.disk.replace(path, with: Array(after[path]![..<cut] + before[path]![cut...]))
      try crashed.open()
      #expect(crashed.values(1) == written, "cut at \(cut)")
    }
    let intact = fixture.crashed()
    try intact.open()
    #expect(intact.values(1) == written + ["\"a\"", value(frames)])
  }

  @Test func `sectors of a torn group may reach the disk in any order`() throws {
    let (fixture, owner, written) = try fixtureWithReusedFiles()
    let before = logs(fixture)
    #expect(fixture.append(owner, (0..<8).map { value($0) }) == nil)
    let after = logs(fixture)
    let (path, range) = try difference(before, after)
    let sectors = Array(stride(from: range.lowerBound, to: range.upperBound, by: 512))
    #expect(sectors.count >= 4)
    for missing in 1..<(1 << sectors.count) {
      var bytes = after[path]!
      for (index, start) in sectors.enumerated() where missing >> index & 1 == 1 {
        bytes.replaceSubrange(start..<(start + 512), with: before[path]![start..<(start + 512)])
      }
      let crashed = fixture.crashed()
      crashed.disk.replace(path, with: bytes)
      try crashed.open()
      #expect(crashed.values(1) == written, "without sectors \(missing)")
    }
  }

  @Test func `a stale frame in a reused file is never recovered`() throws {
    let fixture = try StoreFixture.opened()
    var written: [UInt64: [String]] = [:]
    let owners = try (1...3).map { try fixture.owner($0) }
    var random = Random(seed: 11)
    for number in 0..<250 {
      let owner = owners[Int(random.next() % 3)]
      let size = Int(random.next() % 900)
      let record = "\"\(number) " + String(repeating: "y", count: size) + "\""
      #expect(fixture.append(owner, [record]) == nil)
      written[owner.shard.rawValue, default: []].append(record)
      if random.next() % 9 == 0 { fixture.makeCheckpoint() }
      guard number % 3 == 0 else { continue }
      let crashed = fixture.crashed()
      try crashed.open()
      for (shard, records) in written { #expect(crashed.values(shard) == records) }
    }
    let used = fixture.disk.logs().count
    #expect(used <= StoreFixture.options.walFilesPerLane, "the files were recycled, not added to")
  }

  @Test func `reopening a store repeatedly without appends does not change its records`() throws {
    let (fixture, _, written) = try fixtureWithReusedFiles(33)
    var last = fixture
    for _ in 0..<8 {
      last = last.crashed()
      try last.open()
      #expect(last.values(1) == written)
    }
  }

  @Test func `a flipped bit in the log never causes wrong records to be read`() throws {
    let (fixture, _, written) = try fixtureWithReusedFiles(9)
    let log = logs(fixture)
    var rejected = 0
    var shortened = 0
    for (path, bytes) in log.sorted(by: { $0.key < $1.key }) {
      for position in stride(from: 0, to: bytes.count, by: 5) {
        let crashed = fixture.crashed()
        crashed.disk.spoil(path, at: position, by: 1 << (position / 5 % 8))
        do throws(StoreOpenError) {
          try crashed.open()
          let found = crashed.values(1)
          // The last group may never have been synced, so corruption there cannot be distinguished from a torn write.
          #expect(found == written || found == written.dropLast(), "\(path) \(position)")
          if found != written { shortened += 1 }
        } catch {
          rejected += 1
          guard case .damaged(let damages) = error, let damage = damages.first else {
            Issue.record("\(path) \(position): \(error)")
            continue
          }
          #expect(damages.count == 1 && damage.file == path)
          #expect(damage.position <= position && position < damage.position + 1536)
        }
      }
    }
    #expect(rejected > 300 && shortened > 30)
  }

  @Test func `recovery rewrites the last group instead of trusting the page cache`() throws {
    let (fixture, _, written) = try fixtureWithReusedFiles(5)
    let crashed = fixture.crashed()
    crashed.disk.forgetOperations()
    let before = logs(crashed)
    try crashed.open()
    let changed = logs(crashed).filter { path, bytes in
      before[path] != bytes && bytes.contains { $0 != 0 }
    }
    #expect(changed.count == 1)
    let path = try #require(changed.keys.first)
    #expect(before[path]?.contains { $0 != 0 } != true, "another file than where it was")
    #expect(crashed.disk.operations.contains("sync \(path)"))
    #expect(crashed.values(1) == written)
  }

  /// Returns a store that crashed with a full log because its checkpoints failed, and the acknowledged values.
  private func stuckFixture() throws -> (StoreFixture, [String]) {
    let fixture = try StoreFixture.opened()
    let owner = try fixture.owner(1)
    fixture.disk.setFault(failSegmentWrites)
    var written: [String] = []
    while fixture.room(1) > 0, fixture.append(owner, [value(written.count)]) == nil {
      written.append(value(written.count))
    }
    return (fixture.crashed(), written)
  }

  private let failSegmentWrites: MemoryDisk.Fault = { operation, path in
    operation == "write" && path.hasPrefix("shards/") ? .inputOutput : nil
  }

  @Test func `startup with a full log does not wait for a checkpoint`() throws {
    let (fixture, written) = try stuckFixture()
    let files = { fixture.disk.logs(of: 0).count }
    #expect(files() == StoreFixture.options.walFilesPerLane)
    fixture.disk.setFault(failSegmentWrites)
    try fixture.open()
    let owner = try fixture.owner(1, epoch: 2)
    #expect(fixture.append(owner, ["\"at once\""]) == nil)
    #expect(fixture.values(1) == written + ["\"at once\""])
    let again = fixture.crashed()
    try again.open()
    #expect(again.values(1) == written + ["\"at once\""])

    fixture.disk.setFault(nil)
    fixture.scheduler.advance(by: .seconds(5))
    for number in 0..<60 { #expect(fixture.append(owner, [value(number)]) == nil) }
    fixture.makeCheckpoint()
    #expect(files() <= StoreFixture.options.walFilesPerLane, "the one beyond the limit is gone")
  }

  @Test func `startup with a full log and a full disk runs a checkpoint first`() throws {
    let (fixture, written) = try stuckFixture()
    fixture.disk.setFault { operation, _ in operation == "prewrite" ? .full : nil }
    try fixture.open()
    #expect(fixture.values(1) == written)
    #expect(fixture.store.report.replayedFrames > 0)
  }

  @Test func `recovery syncs directories before it writes anything`() throws {
    let (fixture, _, _) = try fixtureWithReusedFiles(5)
    let crashed = fixture.crashed()
    crashed.disk.forgetOperations()
    try crashed.open()
    let operations = crashed.disk.operations
    let firstWrite = operations.firstIndex { $0.hasPrefix("write") } ?? operations.count
    for directory in ["lanes/0", "lanes", ""] {
      let synced = operations.firstIndex(of: "syncDirectory \(directory)")
      #expect(try #require(synced) < firstWrite)
    }
  }

  @Test func `a failure at any step of startup loses nothing`() throws {
    let (fixture, _, written) = try fixtureWithReusedFiles(9)
    for number in 0... {
      let crashed = fixture.crashed()
      let countdown = Countdown(number)
      crashed.disk.setFault { _, _ in countdown.isOver() ? .inputOutput : nil }
      try? crashed.open()
      let wasReached = countdown.left < 0
      crashed.disk.setFault(nil)
      let next = crashed.crashed()
      try next.open()
      #expect(next.values(1) == written, "operation \(number)")
      if !wasReached { break }
      #expect(number < 500)
    }
  }

  @Test func `checkpoints older than the log are rejected, even if truncation is allowed`() throws {
    let (fixture, _, _) = try fixtureWithReusedFiles()
    let crashed = StoreFixture(disk: fixture.disk.copy())
    #expect {
      try crashed.open { $0.truncatesDamaged = true }
    } throws: { error in
      guard case StoreOpenError.mismatched(let file, _) = error else { return false }
      return file.hasPrefix("lanes/0/")
    }
  }

  @Test func `a catalog that never allocated a stored shard is rejected`() throws {
    let (fixture, _, written) = try fixtureWithReusedFiles(9)
    for isCheckpointed in [false, true] {
      if isCheckpointed { fixture.makeCheckpoint() }
      let crashed = fixture.crashed()
      #expect {
        try crashed.open(liveShards: isCheckpointed ? [] : [ShardID(1)]) {
          $0.shardsBelow = ShardID(1)
        }
      } throws: { error in
        if case StoreOpenError.mismatched("catalog.db", _) = error { true } else { false }
      }
      try crashed.open(liveShards: [ShardID(1)]) { $0.shardsBelow = ShardID(2) }
      #expect(crashed.values(1) == written)
    }
  }

  @Test func `records of deleted streams are removed at startup`() throws {
    let (fixture, _, _) = try fixtureWithReusedFiles()
    fixture.makeCheckpoint()
    let crashed = fixture.crashed()
    try crashed.open(liveShards: []) { $0.shardsBelow = ShardID(2) }
    #expect(crashed.store.report.removedShards == [ShardID(1)])
    crashed.makeCheckpoint()
    #expect(crashed.disk.paths(below: "shards/") == [])
  }
}
