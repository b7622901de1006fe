// Tests when delayed records are released, including after steps of the wall clock.
import Testing
import Wire

@testable import Engine
@testable import SubscriptionRuntime

@Suite struct DelayGateTests {
  private let cursor = CursorID(0)
  private let delay = Duration.seconds(60)

  private func time(_ seconds: Int, wall: Int64) -> DelayGate.Time {
    DelayGate.Time(monotonic: .seconds(seconds), wall: Timestamp(milliseconds: wall * 1000))
  }

  @Test(arguments: [
    (wall: 1000, releasedAt: 60), (wall: 1030, releasedAt: 30), (wall: 5, releasedAt: 60),
  ])
  func `a record waits for the rest of its delay, and never longer than the delay`(
    wall: Int, releasedAt: Int
  ) {
    var builder = FrameBuilder(valuesBytesHint: 8)
    Array("1".utf8).withUnsafeBytes { builder.appendPlain($0) }
    let frame = builder.finish().seal(
      shard: ShardID(1), baseOffset: .zero, epoch: Epoch(1),
      timestamp: Timestamp(milliseconds: 1_000_000))
    var gate = DelayGate()
    let held = gate.firstHeld(
      in: FrameChunk([frame]), from: .zero, cursor, tail: Offset(1), delay: delay,
      now: time(0, wall: Int64(wall)))
    #expect(held?.offset == .zero)
    let released = (1...2000).first { second in
      gate.tick(.seconds(second))
      return !gate.holds(
        cursor, at: .zero, delay: delay, now: time(second, wall: Int64(wall + second)))
    }
    #expect(released == releasedAt)
  }
}
