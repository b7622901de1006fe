// Regression tests for bugs that the simulator found.
import NIOCore
import Testing
import Wire

@testable import Engine
@testable import EngineCore
@testable import Storage
@testable import StorageEmbedded

@Suite struct SimulatorRegressionTests {
  /// Seed 31: the next group overwrote an acknowledged one.
  @Test func `a group that commits after another file was removed advances the correct file`()
    throws
  {
    let disk = MemoryDisk()
    var log = LaneLog(fileBytes: 8192)
    for slot in 0..<3 {
      log.addFile(
        lane: 0, slot: slot, try LaneLog.createFile(disk, lane: 0, slot: slot, bytes: 8192))
    }
    let first = log.file(forGroupOf: 8192)!
    log.committed(bytes: 8192, slot: log.files[first].slot)
    let second = log.file(forGroupOf: 4096)!
    let slot = log.files[second].slot
    #expect(slot != log.files[first].slot)
    log.checkpointed(upTo: 1)
    log.files.removeAll { $0.slot == 0 }
    log.committed(bytes: 4096, slot: slot)
    let active = try #require(log.active)
    #expect(log.files[active].slot == slot)
    #expect(log.files[active].position == 4096)
    #expect(log.durable == 2)
  }

  /// Cluster seed 151: a former owner relied on an old confirmation and rejected an append based on its stale tail.
  @Test func `an owner is not confirmed by a trim that was sent before its request`() throws {
    let fixture = try EngineFixture()
    let shard = try fixture.stream("s").shards[0]
    try fixture.append(["1"], to: "s")
    func confirm() -> Box<Bool> {
      let isConfirmed = Box<Bool>()
      fixture.scheduler.asCurrent(shard.executor as? TestExecutor) {
        let owner = fixture.engine.owner(of: shard)
        owner.confirm(owner.epoch) { isConfirmed.set($0 == nil) }
      }
      return isConfirmed
    }
    fixture.disk.forgetOperations()
    let first = confirm()
    while !fixture.disk.operations.contains(where: { $0.hasPrefix("sync lanes") }) {
      try #require(fixture.scheduler.run(jobsMax: 1) == 1)
    }
    try #require(first.value == nil)
    fixture.disk.setFault { operation, _ in operation == "write" ? .full : nil }
    let second = confirm()
    fixture.scheduler.run()
    #expect(first.value == true)
    #expect(second.value == false)
  }

  /// Seed 1018: after a crash, the ID of a delivery cursor that had delivered records was reused for another shard.
  @Test func `a replay whose journal write failed delivers nothing`() throws {
    let fixture = try EngineFixture()
    try fixture.stream("s")
    let subscription = try fixture.subscription("sub", "s")
    try fixture.append(["1", "2"], to: "s")
    try fixture.ack("sub", [try fixture.pull("sub")[0]])
    let waiting = try fixture.beginPull("sub")
    fixture.disk.setFault { operation, _ in operation == "write" ? .full : nil }
    let result: Result<[SubscriptionStatus.Replay], SubscriptionError> = try fixture.call {
      fixture.engine.replay(
        subscription, ReplayRequest(from: .earliest, to: .tail, only: .all), on: fixture.client,
        reply: $0)
    }
    #expect(throws: SubscriptionError.self) { try result.get() }
    #expect((try? waiting.value?.get().messages) ?? [] == [])
  }

  /// Seed 1: after a restart, a retry of a trimmed batch was not recognized as a duplicate.
  @Test func `deduplication metadata outlives the trim of its frame`() {
    let shard = ShardLog(new: ShardID(1))
    func commit(_ base: UInt64, _ flags: FrameFlags) {
      shard.commitRecords(
        FrameEntry(
          base: Offset(base), timestamp: Timestamp(milliseconds: Int64(base)), flags: flags,
          address: WALAddress(generation: 1, position: Int(base) * 100), byteCount: 100),
        end: Offset(base + 1))
    }
    commit(0, [.producer])
    commit(1, [])
    commit(2, [.idempotency])
    shard.commitTrim(before: Offset(2))
    #expect(shard.bytes == 100)
    #expect(shard.stamped.map(\.base) == [Offset(0), Offset(2)])

    let plan = shard.beginFlush(StoreOptions(salt: 1))
    #expect(plan.trimmed.map(\.base) == [Offset(0)])
    #expect(plan.entries.map(\.base) == [Offset(2)])
    commit(3, [.producer])
    shard.commitTrim(before: Offset(4))
    #expect(shard.stamped.map(\.base) == [Offset(0), Offset(2), Offset(3)])

    // The checkpoint fails, so the next one must store everything, in order.
    shard.undoFlush()
    #expect(shard.bytes == 0)
    #expect(
      shard.beginFlush(StoreOptions(salt: 1)).trimmed.map(\.base) == [0, 2, 3].map(Offset.init))
    shard.endFlush(written: [], removed: [])
    #expect(shard.stamped.isEmpty)
  }

  /// Seed 23: recovery preferred the torn copy of the group and lost an acknowledged record.
  @Test func `a crash while recovery rewrites the last group loses nothing`() throws {
    var builder = FrameBuilder(extras: .none, valuesBytesHint: 8)
    Array("1".utf8).withUnsafeBytes { builder.appendPlain($0) }
    let frame = builder.finish().seal(
      shard: ShardID(1), baseOffset: .zero, epoch: Epoch(1), timestamp: Timestamp(milliseconds: 5))
    func group(generation: UInt64) -> ByteBuffer {
      GroupHeader(
        generation: generation, sequence: 1, payloadBytes: frame.byteCount, frameCount: 1, lane: 0
      ).group(of: CollectionOfOne(frame.bytes), block: 4096, salt: 7)
    }
    let disk = MemoryDisk()
    let torn = try #require(group(generation: 2).getSlice(at: 0, length: 512))
    for (slot, bytes) in [group(generation: 1), torn].enumerated() {
      let file = try LaneLog.createFile(disk, lane: 0, slot: slot, bytes: 8192)
      try file.file.write([bytes], at: 0)
    }
    let recovery = WALRecovery(disk: disk, lane: 0, salt: 7, block: 4096, checkpointed: 0)
    let outcome = try recovery.run(validate: { _ in nil }) { _ in }
    #expect(outcome.damage?.reason == nil)
    #expect(outcome.last?.sequence == 1)
    #expect(outcome.last?.frames.count == 1)
    #expect(outcome.blankSlots == [1])
    #expect(outcome.nextGeneration == 3)
  }
}
