// Tests the watermark rule, the choice of a recovery for a state file, and the stored form of a query's progress.
import NIOCore
import Testing
import Wire

@testable import IO
@testable import QueryRuntime

@Suite struct `A query's watermark` {
  private func tracker(_ times: [Int64?], idle: Int64? = 5000) -> WatermarkTracker {
    var definition = ContinuousDefinition(kind: .query, sql: "")
    definition.time = .all("ts")
    definition.idleMilliseconds = idle
    return WatermarkTracker(definition, highestTimes: times, applied: nil, now: .zero)
  }

  private func after(_ seconds: Int) -> WatermarkTracker.Now {
    .init(monotonic: .seconds(seconds), wall: Timestamp(milliseconds: 1 << 40))
  }

  @Test func `follows the slowest shard that is not idle`() {
    var tracker = tracker([10_000, 50_000])
    #expect(tracker.watermark([.read, .read], now: after(1)) == 8000)
    #expect(tracker.delay(until: 9000, [.read, .read], now: after(1)) == .seconds(4))
    tracker.observe(60_000, in: 1, now: .seconds(4))
    #expect(tracker.watermark([.read, .read], now: after(6)) == 58_000)
    #expect(tracker.watermark([.unread, .read], now: after(6)) == 8000)
  }

  @Test func `waits for an unread shard to report a time, and never decreases`() {
    var tracker = tracker([nil, 50_000])
    #expect(tracker.watermark([.unread, .read], now: after(100)) == nil)
    tracker.apply(40_000)
    tracker.observe(.min, in: 0, now: .seconds(100))
    #expect(tracker.watermark([.read, .read], now: after(100)) == 40_000)
  }

  @Test func `advances by elapsed time while all shards are idle, unless that is turned off`() {
    #expect(tracker([10_000, nil]).watermark([.read, .read], now: after(7)) == 15_000)
    #expect(tracker([10_000]).delay(until: 20_000, [.read], now: after(7)) == .seconds(5))
    #expect(tracker([10_000], idle: nil).watermark([.read], now: after(7)) == 8000)
    #expect(tracker([10_000], idle: nil).delay(until: 20_000, [.read], now: after(7)) == nil)
  }

  @Test func `waits for every shard again after a pause, but not after each of many pauses`() {
    var tracker = tracker([10_000, 10_000])
    tracker.observe(90_000, in: 0, now: .seconds(20))
    #expect(tracker.watermark([.read, .read], now: after(24)) == 8000)
    tracker.observe(95_000, in: 0, now: .seconds(25))
    #expect(tracker.watermark([.read, .read], now: after(25)) == 93_000)
  }

  @Test func `completes everything once every shard has ended`() {
    #expect(tracker([1, 9000]).watermark([.ended, .unread], now: after(0)) == 7000)
    #expect(tracker([1, nil]).watermark([.ended, .ended], now: after(0)) == .max)
  }
}

@Suite struct `A query's progress` {
  private func mark(_ offset: UInt64, epoch: UInt64 = 1) -> StateMark {
    StateMark(offset: Offset(offset), epoch: epoch)
  }

  @Test func `discards a state file that is ahead, foreign or older than the last sweep`() {
    var log = StateLog()
    #expect(log.recovery(ofFileAt: nil) == .current)
    #expect(log.recovery(ofFileAt: mark(1)) == .discard)
    log.record(bytes: 1, mark: mark(1), sweep: nil)
    log.record(bytes: 1, mark: mark(5), sweep: .continues(at: ByteBuffer(string: "k")))
    #expect(log.recovery(ofFileAt: nil) == .rebuild(from: Offset(1)))
    log.record(bytes: 1, mark: mark(9), sweep: .finished)
    #expect(log.recovery(ofFileAt: nil) == .rebuild(from: Offset(5)))
    #expect(log.recovery(ofFileAt: mark(5)) == .replay(after: mark(5)))
    #expect(log.recovery(ofFileAt: mark(9)) == .current)
    for other in [mark(1), mark(9, epoch: 2), mark(10)] {
      #expect(log.recovery(ofFileAt: other) == .discard)
    }
  }

  @Test func `is read back as it was written`() {
    var input = InputPosition(starts: [([Offset(3), Offset(4)], false), ([.zero], true)])
    input.tables[0].highestTimes = [.min, nil]
    input.watermarkMilliseconds = .max
    var progress = QueryProgress(generation: 2, input: input)
    progress.counts.rejections[1] = 7
    progress.changes = Offset(8)
    progress.clearedThrough = ByteBuffer(bytes: [0, 255])
    progress.state.record(bytes: 9, mark: mark(5), sweep: .continues(at: ByteBuffer(bytes: [1])))
    #expect(QueryProgress(progress.encoded) == progress)
    #expect(progress.version.mark == mark(5) && progress.version.changes == Offset(8))
    #expect(QueryProgress(ByteBuffer(string: #"{"generation":0}"#)) == nil)
  }
}
