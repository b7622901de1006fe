// Tests that a lane with many short-lived shards writes no segments for those that are removed in time.
import Engine
import Samples
import Testing
import Wire

@Suite struct `Postponed checkpoints` {
  private let removedEarly: Range<UInt64> = 1..<71
  private let planned: Range<UInt64> = 101..<171

  /// Returns a store whose checkpoint of the shards `planned` is postponed, and the owners of all shards.
  private func postponed() throws -> (StoreFixture, [UInt64: Owner]) {
    let fixture = StoreFixture()
    try fixture.open { $0.walFileBytes = 256 << 10 }
    var owners: [UInt64: Owner] = [:]
    for shard in Array(removedEarly) + Array(planned) {
      let owner = try fixture.owner(shard)
      #expect(fixture.append(owner, ["\(shard)"]) == nil)
      owners[shard] = owner
    }
    remove(removedEarly, from: fixture)
    fixture.makeCheckpoint()
    #expect(segments(of: fixture).isEmpty)
    return (fixture, owners)
  }

  private func remove(_ shards: Range<UInt64>, from fixture: StoreFixture) {
    for shard in shards {
      fixture.scheduler.on(fixture.executor(of: shard)) { fixture.store.remove(ShardID(shard)) }
    }
  }

  private func segments(of fixture: StoreFixture) -> [String] {
    fixture.disk.paths(below: "shards/").filter { $0.hasSuffix(".seg") }
  }

  @Test func `shards that are removed in the meantime get no files`() throws {
    let (fixture, _) = try postponed()
    // A checkpoint that wrote one of these shards would fail.
    fixture.disk.setFault { operation, path in
      operation == "write" && path.hasPrefix("shards/") && !path.hasPrefix("shards/0/101/")
        ? .inputOutput : nil
    }
    remove(102..<171, from: fixture)
    fixture.makeCheckpoint()
    #expect(fixture.news.isEmpty)
    #expect(segments(of: fixture).count == 1)
    let crashed = fixture.crashed()
    try crashed.open { $0.walFileBytes = 256 << 10 }
    #expect(crashed.store.report.replayedFrames == 0)
    #expect(crashed.values(101) == ["101"])
  }

  @Test func `a removed shard keeps its row while the log has later frames of it`() throws {
    let (fixture, owners) = try postponed()
    #expect(fixture.append(try #require(owners[101]), ["0"]) == nil)
    remove(101..<102, from: fixture)
    // The next checkpoint fails, so that the later frame is replayed.
    fixture.disk.setFault { operation, path in
      operation == "remove" && path == "shards/0/101" ? .inputOutput : nil
    }
    fixture.makeCheckpoint()
    fixture.disk.setFault(nil)
    let crashed = fixture.crashed()
    try crashed.open { $0.walFileBytes = 256 << 10 }
    #expect(crashed.store.report.replayedFrames == 1)
    #expect(crashed.values(102) == ["102"])
  }

  @Test func `closing the store does not wait for the delay`() throws {
    let (fixture, _) = try postponed()
    fixture.close()
    #expect(segments(of: fixture).count == planned.count)
  }
}
