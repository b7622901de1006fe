// Tests that the append histories do not outlive their shards.
import Samples
import Testing
import Wire

@testable import Engine
@testable import EngineCore

@Suite struct `Activity tracker` {
  @Test(arguments: [0, 1]) func `a deleted shard has no history`(lastRecords: Int) {
    let (scheduler, tracker) = (TestScheduler(), ActivityTracker())
    tracker.start(scheduler.time)
    let shard = Shard(
      id: ShardID(1), index: 0, shardCount: 1, executor: scheduler.executor("lane"),
      summary: ShardSummary(earliest: .zero, tail: .zero, bytes: 0), streamName: "job")
    func sample(adding records: Int, at time: Duration) -> (records: Int, history: [Int]) {
      shard.activity.newRecords.wrappingAdd(records, ordering: .relaxed)
      tracker.resized(shard)
      let sample = tracker.sample(at: time) { _ in 0 }
      return (sample.records, tracker.rates(at: time).appends(to: shard).history)
    }
    #expect(sample(adding: 3, at: .seconds(10)) == (3, [3]))
    shard.publishRemoved()
    #expect(sample(adding: lastRecords, at: .seconds(20)) == (lastRecords, []))
  }
}
