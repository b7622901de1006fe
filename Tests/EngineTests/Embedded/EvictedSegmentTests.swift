// Tests where the segments of a tiered shard end.
import Engine
import Testing
import Wire

@Suite struct EvictedSegmentTests {
  /// Returns the number of segments after appends that are `seconds` apart, none of which is evicted.
  private func segmentCount(appends: Int, of bytes: Int, every seconds: Int) throws -> Int {
    let fixture = StoreFixture()
    try fixture.open { $0.segmentBytes = 1 << 20 }
    let owner = try fixture.owner(1)
    fixture.scheduler.on(fixture.executor(of: 1)) {
      fixture.store.setEvictionPeriod(.seconds(100), of: ShardID(1))
    }
    for _ in 0..<appends {
      #expect(fixture.append(owner, [String(repeating: "1", count: bytes)]) == nil)
      fixture.scheduler.advance(by: .seconds(seconds))
    }
    return fixture.disk.paths(below: "shards/").count { $0.hasSuffix(".seg") }
  }

  @Test func `a segment ends after a quarter of the local period, unless it is small`() throws {
    #expect(try segmentCount(appends: 6, of: 1100, every: 20) == 3)
    #expect(try segmentCount(appends: 6, of: 1, every: 20) == 1)
  }

  @Test func `segments become longer while nothing is evicted`() throws {
    #expect(try segmentCount(appends: 200, of: 1100, every: 30) <= 64)
  }
}
