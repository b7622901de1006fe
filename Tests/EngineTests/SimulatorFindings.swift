// What the simulator found once, as tests of the part that was wrong.
import NIOCore
import Testing
import Wire

@testable import Engine
@testable import Storage

@Suite struct `Found by the simulator` {
  /// Seed 31: the group that followed was written over an acknowledged one.
  @Test func `a group that lands after another file was removed moves its own file on`() throws {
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

  /// Seed 151 of a cluster: a former owner refused an append by its own tail, on the word of an earlier proof.
  @Test func `an owner is not confirmed by a trim that was sent before it asked`() throws {
    let bench = try EngineBench()
    let shard = try bench.stream("s").shards[0]
    try bench.append(["1"], to: "s")
    func confirm() -> Box<Bool> {
      let isConfirmed = Box<Bool>()
      bench.turns.asCurrent(shard.executor as? TurnExecutor) {
        let owner = bench.engine.owner(of: shard)
        owner.confirm(owner.epoch) { isConfirmed.set($0 == nil) }
      }
      return isConfirmed
    }
    bench.disk.forgetOperations()
    let first = confirm()
    while !bench.disk.operations.contains(where: { $0.hasPrefix("sync lanes") }) {
      try #require(bench.turns.run(jobsMax: 1) == 1)
    }
    try #require(first.value == nil)
    bench.disk.setFault { operation, _ in operation == "write" ? .full : nil }
    let second = confirm()
    bench.turns.run()
    #expect(first.value == true)
    #expect(second.value == false)
  }

  /// Seed 1018: after a crash the number of a track that had been delivered from was another shard's.
  @Test func `a replay that the journal did not take delivers nothing`() throws {
    let bench = try EngineBench()
    try bench.stream("s")
    let subscription = try bench.subscription("sub", "s")
    try bench.append(["1", "2"], to: "s")
    try bench.ack("sub", [try bench.pull("sub")[0]])
    let waiting = try bench.beginPull("sub")
    bench.disk.setFault { operation, _ in operation == "write" ? .full : nil }
    let result: Result<[SubscriptionStatus.Replay], SubscriptionError> = try bench.call {
      bench.engine.replay(
        subscription, ReplayRequest(from: .earliest, to: .tail, only: .all), on: bench.client,
        reply: $0)
    }
    #expect(throws: SubscriptionError.self) { try result.get() }
    #expect((try? waiting.value?.get().messages) ?? [] == [])
  }

  /// Seed 1: whoever repeated a trimmed batch after a restart was not told.
  @Test func `a stamp outlives the trim of its frame`() {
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

    // The checkpoint fails: everything is to be stored by the next one, in order.
    shard.undoFlush()
    #expect(shard.bytes == 0)
    #expect(
      shard.beginFlush(StoreOptions(salt: 1)).trimmed.map(\.base) == [0, 2, 3].map(Offset.init))
    shard.endFlush(written: [], removed: [])
    #expect(shard.stamped.isEmpty)
  }

  /// Seed 23: the torn copy stood for the group, and an acknowledged record was lost.
  @Test func `a start that was cut off while it wrote the last group anew loses nothing`() throws {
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
