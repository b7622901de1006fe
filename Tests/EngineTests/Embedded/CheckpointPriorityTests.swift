// Tests that checkpoints run at low CPU priority only when they can afford to.
import Engine
import Glibc
import Synchronization
import Testing

@Suite struct `Checkpoint priority` {
  @Test func `only checkpoints of few shards run at low priority`() throws {
    let fixture = StoreFixture()
    try fixture.open { $0.walFileBytes = 1 << 20 }
    let owners = try (1...100).map { try fixture.owner($0) }
    for (count, lowPriorityJobs) in [(100, 0), (3, 1), (100, 0)] {
      for owner in owners.prefix(count) { #expect(fixture.append(owner, ["1"]) == nil) }
      let before = fixture.scheduler.lowPriorityJobs.load(ordering: .relaxed)
      fixture.makeCheckpoint()
      #expect(
        fixture.scheduler.lowPriorityJobs.load(ordering: .relaxed) == before + lowPriorityJobs)
    }
  }

  @Test func `jobs after a low-priority job wait for it and run at normal priority`() async {
    let thread = ThreadExecutor(name: "low priority")
    defer { thread.stop() }
    let (priorities, continuation) = AsyncStream.makeStream(of: Int32.self)
    let reportPriority: @Sendable () -> Void = {
      continuation.yield(getpriority(__priority_which_t(PRIO_PROCESS.rawValue), 0))
    }
    thread.execute(reportPriority)
    thread.executeGivingWay(reportPriority)
    thread.execute(reportPriority)
    var seen: [Int32] = []
    for await priority in priorities.prefix(3) { seen.append(priority) }
    #expect(seen[1] >= 10 && seen[2] == seen[0])
  }
}
