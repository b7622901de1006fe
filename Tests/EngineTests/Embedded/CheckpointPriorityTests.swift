// Tests that checkpoints run at normal CPU priority, because commits can wait for them.
import Engine
import Glibc
import Synchronization
import Testing

@Suite struct `Checkpoint priority` {
  @Test func `checkpoints, new log files and erasures run at normal priority`() throws {
    let fixture = StoreFixture()
    try fixture.open { $0.erasureDelay = .seconds(15) }
    #expect(fixture.append(try fixture.owner(1), ["1"]) == nil)
    fixture.makeCheckpoint()
    for _ in 0..<40 { fixture.scheduler.advance(by: .seconds(1)) }
    #expect(fixture.scheduler.lowPriorityJobs.load(ordering: .relaxed) == 0)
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
