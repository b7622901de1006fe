// Tests how the progress of upstream queries limits the watermark of a query that reads their results.
import Testing
import Wire

@testable import QueryRuntime

@Suite struct UpstreamPositionTests {
  /// Limits the watermark of a reader whose lateness is 10 ms.
  private func limit(_ watermark: Int64, idle: Int64? = 1000, _ positions: UpstreamPosition...)
    -> Int64
  {
    var reader = ContinuousDefinition(kind: .query, sql: "")
    (reader.latenessMilliseconds, reader.idleMilliseconds) = (10, idle)
    return UpstreamPosition.limit(watermark, of: reader, behind: positions)
  }

  private func shard(at time: Int64?, silentFor silence: Int64 = 0) -> UpstreamPosition {
    UpstreamPosition(shards: [.init(time: time, silenceMilliseconds: silence)])
  }

  @Test func `the earliest horizon is the limit`() {
    #expect(limit(490, UpstreamPosition()) == 490)
    #expect(limit(490, UpstreamPosition(horizon: 600)) == 490)
    #expect(limit(490, UpstreamPosition(horizon: 300), UpstreamPosition(horizon: 200)) == 200)
    #expect(limit(490, UpstreamPosition(horizon: 50), shard(at: 500), shard(at: 100)) == 50)
  }

  @Test func `the slowest shard holds the watermark until it is idle`() {
    #expect(limit(490, shard(at: 500), shard(at: 100, silentFor: 999)) == 90)
    #expect(limit(490, shard(at: 500), shard(at: 100, silentFor: 1000)) == 490)
    #expect(limit(490, idle: nil, shard(at: 500), shard(at: 100, silentFor: 1 << 40)) == 90)
    #expect(limit(2000, shard(at: 500, silentFor: 1000), shard(at: 100, silentFor: 1000)) == 2000)
  }

  @Test func `an empty shard holds the watermark for a limited time, even without idle`() {
    #expect(limit(490, shard(at: 500), shard(at: nil)) == Int64.min)
    #expect(limit(490, shard(at: 500), shard(at: nil, silentFor: 1000)) == 490)
    #expect(limit(490, idle: nil, shard(at: 500), shard(at: nil, silentFor: 74_999)) == Int64.min)
    #expect(limit(490, idle: nil, shard(at: 500), shard(at: nil, silentFor: 75_000)) == 490)
  }

  @Test func `shards lower the watermark by at most their distance, and never raise it`() {
    #expect(limit(9000, shard(at: 500), shard(at: 100)) == 8600)
    #expect(limit(50, shard(at: 500), shard(at: 100)) == 50)
    #expect(limit(-5, shard(at: Int64.max), shard(at: Int64.min)) == Int64.min)
  }
}
