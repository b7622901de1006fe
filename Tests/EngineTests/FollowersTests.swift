// Who follows a shard hears everything in order, however many there are and whatever else the executor has to do.
import Synchronization
import Testing
import Wire

@testable import Engine
@testable import Storage

struct FollowersTests {
  /// What each follower heard: ends of chunks, -1 for the end of all.
  private final class Heard: Sendable {
    private let ends = Mutex<[Int: [Int]]>([:])
    private let events = Atomic<Int>(0)
    var count: Int { events.load(ordering: .relaxed) }

    func hear(_ event: Engine.FollowEvent, _ follower: Int) {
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

  @Test func `many hear a few at a time, each in order, and no more once it has left`() {
    let turns = Turns()
    let executor = turns.executor("shard")
    let followers = Followers(on: executor, Mailboxes([executor]))
    let heard = Heard()
    let leave = turns.asCurrent(executor) {
      (0..<300).map { follower in
        followers.add(on: executor, deliver: { heard.hear($0, follower) })
      }
    }
    turns.asCurrent(executor) {
      followers.publish(.records(chunk(at: 0)))
      followers.publish(.records(chunk(at: 1)))
      _ = followers.add(on: executor, deliver: { heard.hear($0, 300) })
      leave[299]()
    }
    #expect(heard.count == 0)
    var jobs = 0
    var before = 0
    while turns.run(jobsMax: 1) == 1 {
      #expect(heard.count - before <= Followers.perJobMax)
      before = heard.count
      jobs += 1
      if jobs == 1 { turns.asCurrent(executor) { followers.end(gone: true) } }
    }
    #expect((0..<299).allSatisfy { heard[$0] == [1, 2, -1] })
    #expect(heard[299] == [])
    #expect(heard[300] == [-1])
    #expect(followers.isEmpty)
  }

  @Test func `a few hear at once`() {
    let turns = Turns()
    let executor = turns.executor("shard")
    let followers = Followers(on: executor, Mailboxes([executor]))
    let heard = Heard()
    turns.asCurrent(executor) {
      for follower in 0..<2 {
        _ = followers.add(on: executor, deliver: { heard.hear($0, follower) })
      }
      followers.publish(.records(chunk(at: 4)))
    }
    #expect(heard[0] == [5] && heard[1] == [5])
  }
}
