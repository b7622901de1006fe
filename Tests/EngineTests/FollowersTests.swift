// Tests that a shard's followers receive every event in order, without monopolizing the executor.
import Synchronization
import Testing
import Wire

@testable import Engine
@testable import EngineCore
@testable import Storage

struct FollowersTests {
  /// Records the end offset of each chunk that each follower receives, and -1 for the final event.
  private final class EventLog: Sendable {
    private let ends = Mutex<[Int: [Int]]>([:])
    private let events = Atomic<Int>(0)
    var count: Int { events.load(ordering: .relaxed) }

    func record(_ event: Engine.FollowEvent, _ follower: Int) {
      events.wrappingAdd(1, ordering: .relaxed)
      let end = if case .records(let chunk) = event { Int(chunk.end.rawValue) } else { -1 }
      ends.withLock { $0[follower, default: []].append(end) }
    }
    subscript(_ follower: Int) -> [Int] { ends.withLock { $0[follower] ?? [] } }
  }

  private func chunk(at offset: UInt64) -> FrameChunk {
    var builder = FrameBuilder(valuesBytesHint: 16)
    [UInt8(49)].withUnsafeBytes { builder.appendPlain($0) }
    return FrameChunk([
      builder.finish().seal(
        shard: ShardID(1), baseOffset: Offset(offset), epoch: Epoch(1),
        timestamp: Timestamp(milliseconds: 0))
    ])
  }

  @Test func `many followers receive events in order and in bounded jobs, until they cancel`() {
    let scheduler = TestScheduler()
    let executor = scheduler.executor("shard")
    let followers = Followers(on: executor, Mailboxes([executor]))
    let received = EventLog()
    let leave = scheduler.asCurrent(executor) {
      (0..<300).map { follower in
        followers.add(on: executor, deliver: { received.record($0, follower) })
      }
    }
    scheduler.asCurrent(executor) {
      followers.publish(.records(chunk(at: 0)))
      followers.publish(.records(chunk(at: 1)))
      _ = followers.add(on: executor, deliver: { received.record($0, 300) })
      leave[299]()
    }
    #expect(received.count == 0)
    var jobs = 0
    var before = 0
    while scheduler.run(jobsMax: 1) == 1 {
      #expect(received.count - before <= Followers.perJobMax)
      before = received.count
      jobs += 1
      if jobs == 1 { scheduler.asCurrent(executor) { followers.end(gone: true) } }
    }
    #expect((0..<299).allSatisfy { received[$0] == [1, 2, -1] })
    #expect(received[299] == [])
    #expect(received[300] == [-1])
    #expect(followers.isEmpty)
  }

  @Test func `a small number of followers receive events synchronously`() {
    let scheduler = TestScheduler()
    let executor = scheduler.executor("shard")
    let followers = Followers(on: executor, Mailboxes([executor]))
    let received = EventLog()
    scheduler.asCurrent(executor) {
      for follower in 0..<2 {
        _ = followers.add(on: executor, deliver: { received.record($0, follower) })
      }
      followers.publish(.records(chunk(at: 4)))
    }
    #expect(received[0] == [5] && received[1] == [5])
  }
}
