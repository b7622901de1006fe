// Tests `ShardCore` in isolation: offsets, producers, idempotency keys and rollback.
import NIOCore
import Testing
import Wire

@testable import Engine
@testable import EngineCore
@testable import Storage

private func draft(
  _ values: [String] = ["1"], producer: ProducerStamp? = nil, key: String? = nil, digest: UInt64 = 1
) -> FrameDraft {
  let isStamped = producer != nil || key != nil
  var builder = FrameBuilder(
    extras: FrameExtras(
      producer: producer, idempotencyKey: key,
      digest: isStamped ? BodyDigest(high: digest, low: 0) : nil),
    valuesBytesHint: 64)
  for value in values {
    Array(value.utf8).withUnsafeBytes { builder.appendPlain($0) }
  }
  return builder.finish()
}

private func stamp(_ sequence: UInt64, epoch: UInt64 = 1, id: String = "p") -> ProducerStamp {
  ProducerStamp(id: id, epoch: epoch, sequence: sequence)
}

private func core(
  tail: UInt64 = 0, limits: ShardLimits = ShardLimits(), stamps: [StampedRange] = []
) -> ShardCore {
  ShardCore(
    shard: ShardID(7), epoch: Epoch(3),
    recovery: ShardRecovery(
      summary: ShardSummary(earliest: .zero, tail: Offset(tail), bytes: 0),
      lastTimestamp: Timestamp(milliseconds: 0), stamps: stamps),
    limits: limits)
}

private let noon = Timestamp(milliseconds: 43_200_000)

extension ShardCore {
  /// Stages the draft, and returns its offsets and whether it is a duplicate.
  fileprivate func place(
    _ draft: consuming FrameDraft, if condition: AppendCondition = .none, now: Timestamp = noon
  ) throws(AppendError) -> Appended {
    switch try stage(draft, if: condition, now: now) {
    case .frame(let frame):
      Appended(offsets: frame.baseOffset..<frame.endOffset, isDuplicate: false)
    case .duplicate(let offsets): Appended(offsets: offsets, isDuplicate: true)
    }
  }
}

private func range(_ lower: UInt64, _ upper: UInt64) -> Range<Offset> {
  Offset(lower)..<Offset(upper)
}

struct ShardCoreTests {
  @Test func `a claim rejects the producer's older epochs`() throws {
    let core = core()
    _ = try core.place(draft(producer: stamp(4)))
    #expect(try core.claim("other", epoch: 9, now: noon) == nil)
    let last = ProducerPlace(epoch: 1, sequence: 4, offsets: range(0, 1))
    #expect(try core.claim("p", epoch: 3, now: noon) == last)
    #expect(try core.claim("p", epoch: 3, now: noon) == last)
    #expect(core.latestBatch(of: "p") == nil)  // not durable yet
    #expect(throws: AppendError.staleProducer(current: 3)) {
      try core.claim("p", epoch: 2, now: noon)
    }
    for old in [stamp(4), stamp(5), stamp(1, epoch: 2)] {
      #expect(throws: AppendError.staleProducer(current: 3)) {
        try core.place(draft(producer: old))
      }
    }
    #expect(try core.place(draft(producer: stamp(1, epoch: 3))).offsets == range(1, 2))
    core.rollBack()
    #expect(throws: AppendError.staleProducer(current: 3)) {
      try core.place(draft(producer: stamp(4)))
    }
    #expect(try core.place(draft(producer: stamp(1, epoch: 3))).offsets == range(0, 1))
  }

  @Test func `a claim counts towards the producer limit`() throws {
    var limits = ShardLimits()
    limits.producersMax = 1
    let core = core(limits: limits)
    _ = try core.claim("a", epoch: 1, now: noon)
    #expect(throws: AppendError.producersFull) { try core.claim("b", epoch: 1, now: noon) }
    #expect(throws: AppendError.producersFull) { try core.place(draft(producer: stamp(1))) }
    let later = Timestamp(milliseconds: noon.milliseconds + 86_400_001)
    #expect(try core.claim("b", epoch: 1, now: later) == nil)
  }

  @Test func `batches get consecutive offsets starting at the recovered tail`() throws {
    let core = core(tail: 10)
    #expect(try core.place(draft(["1", "2", "3"])).offsets == range(10, 13))
    #expect(try core.place(draft()).offsets == range(13, 14))
    #expect(core.tail == Offset(14))
    #expect(core.durable == Offset(10))
  }

  @Test func `a sealed frame has its shard, epoch and timestamp`() throws {
    let core = core(tail: 5)
    guard case .frame(let frame) = try core.stage(draft(["{}"]), if: .none, now: noon) else {
      Issue.record("not staged")
      return
    }
    #expect(frame.shard == ShardID(7))
    #expect(frame.epoch == Epoch(3))
    #expect(frame.timestamp == noon)
    #expect(throws: Never.self) { try Frame(checking: frame.bytes) }
  }

  @Test func `ordinary clock skew does not make timestamps decrease`() throws {
    let core = core()
    _ = try core.place(draft(), now: noon)
    let earlier = Timestamp(milliseconds: noon.milliseconds - 5000)
    guard case .frame(let frame) = try core.stage(draft(), if: .none, now: earlier) else {
      Issue.record("not staged")
      return
    }
    #expect(frame.timestamp == noon)
  }

  @Test func `a retried batch gets its original offsets and does not move the tail`() throws {
    let core = core()
    #expect(try core.place(draft(["1", "2"], producer: stamp(0))).offsets == range(0, 2))
    let again = try core.place(draft(["1", "2"], producer: stamp(0)))
    #expect(again == Appended(offsets: range(0, 2), isDuplicate: true))
    #expect(core.tail == Offset(2))
  }

  @Test func `a sequence that is reused for a different body is rejected`() throws {
    let core = core()
    _ = try core.place(draft(producer: stamp(0), digest: 1))
    #expect(throws: AppendError.sequenceReused) {
      try core.place(draft(producer: stamp(0), digest: 2))
    }
  }

  @Test func `the last five batches are remembered and older ones are too old`() throws {
    let core = core()
    for sequence in 0..<9 {
      let offsets = try core.place(draft(producer: stamp(UInt64(sequence)))).offsets
      core.commit(upTo: offsets.upperBound)
    }
    // The table keeps at least five batches, and may keep a sixth until the next batch arrives.
    #expect(try core.place(draft(producer: stamp(4))).isDuplicate)
    #expect(throws: AppendError.sequenceTooOld(oldest: 3)) {
      try core.place(draft(producer: stamp(0)))
    }
  }

  @Test func `a lower epoch is stale and a higher one restarts the sequence`() throws {
    let core = core()
    _ = try core.place(draft(producer: stamp(4, epoch: 2)))
    #expect(throws: AppendError.staleProducer(current: 2)) {
      try core.place(draft(producer: stamp(5, epoch: 1)))
    }
    #expect(try core.place(draft(producer: stamp(0, epoch: 3))).offsets == range(1, 2))
  }

  @Test func `a request with a predecessor is accepted only after that predecessor`() throws {
    let core = core()
    var condition = AppendCondition()
    condition.order = .after(1)
    #expect(throws: AppendError.sequenceGap(expected: 1)) {
      try core.place(draft(producer: stamp(3)), if: condition)
    }
    _ = try core.place(draft(producer: stamp(1)))
    _ = try core.place(draft(producer: stamp(3)), if: condition)
    condition.order = .after(4)
    #expect(throws: AppendError.sequenceGap(expected: 4)) {
      try core.place(draft(producer: stamp(5)), if: condition)
    }
  }

  @Test func `a skipped sequence is rejected only if the condition forbids gaps`() throws {
    let core = core()
    _ = try core.place(draft(producer: stamp(0)))
    #expect(throws: AppendError.sequenceGap(expected: 1)) {
      try core.place(draft(producer: stamp(2)), if: AppendCondition(refusesGap: true))
    }
    #expect(try core.place(draft(producer: stamp(2))).offsets == range(1, 2))
  }

  @Test func `an append with an expected tail succeeds only at that tail`() throws {
    let core = core(tail: 3)
    #expect(throws: AppendError.tailMoved(tail: Offset(3))) {
      try core.place(draft(), if: AppendCondition(expectedTail: Offset(2)))
    }
    let appended = try core.place(draft(), if: AppendCondition(expectedTail: Offset(3)))
    #expect(appended.offsets == range(3, 4))
  }

  @Test func `a duplicate is detected before its expected tail is checked`() throws {
    let core = core(tail: 3)
    let condition = AppendCondition(expectedTail: Offset(3))
    _ = try core.place(draft(producer: stamp(0)), if: condition)
    #expect(try core.place(draft(producer: stamp(0)), if: condition).isDuplicate)
  }

  @Test func `a rollback also removes the deduplication metadata`() throws {
    let core = core()
    let first = try core.place(draft(producer: stamp(0), key: "a"))
    core.commit(upTo: first.offsets.upperBound)
    _ = try core.place(draft(["1", "2"], producer: stamp(1), key: "b"))
    core.rollBack()
    #expect(core.tail == Offset(1))
    #expect(try core.place(draft(producer: stamp(0), key: "a")).isDuplicate)
    let again = try core.place(draft(["1", "2"], producer: stamp(1), key: "b"))
    #expect(again == Appended(offsets: range(1, 3), isDuplicate: false))
  }

  @Test func `an idempotency key returns the original result for a day`() throws {
    let core = core()
    let first = try core.place(draft(key: "k"))
    #expect(throws: AppendError.idempotencyInProgress) { try core.place(draft(key: "k")) }
    core.commit(upTo: first.offsets.upperBound)
    #expect(try core.place(draft(key: "k")).isDuplicate)
    #expect(throws: AppendError.idempotencyMismatch) {
      try core.place(draft(key: "k", digest: 2))
    }
    #expect(try core.place(draft(key: "k"), now: noon + .seconds(24 * 3600)).isDuplicate)
    #expect(try core.place(draft(key: "k"), now: noon + .seconds(25 * 3600)).isDuplicate == false)
  }

  @Test func `a key that was reused after it expired is recovered with its latest offsets`()
    throws
  {
    func used(_ offset: UInt64, at milliseconds: Int64) -> StampedRange {
      StampedRange(
        extras: FrameExtras(idempotencyKey: "k", digest: BodyDigest(high: 1, low: 0)),
        offsets: range(offset, offset + 1), timestamp: Timestamp(milliseconds: milliseconds))
    }
    // The log retains keys slightly past their expiry, so recovery returns both uses.
    let again = noon.milliseconds
    let core = core(tail: 2, stamps: [used(0, at: again - 605_000), used(1, at: again)])
    let now = Timestamp(milliseconds: again + 5000)
    #expect(try core.place(draft(key: "k"), now: now).offsets == range(1, 2))
    #expect(try core.place(draft(key: "k"), now: now).isDuplicate)
  }

  @Test func `a full key table rejects new keys until old ones expire`() throws {
    var limits = ShardLimits()
    limits.idempotencyKeysMax = 2
    let core = core(limits: limits)
    _ = try core.place(draft(key: "a"))
    _ = try core.place(draft(key: "b"))
    #expect(throws: AppendError.idempotencyFull) { try core.place(draft(key: "c")) }
    let later = Timestamp(milliseconds: noon.milliseconds + 700_000)
    #expect(try core.place(draft(key: "c"), now: later).isDuplicate == false)
  }

  @Test func `a full producer table evicts only idle producers`() throws {
    var limits = ShardLimits()
    limits.producersMax = 2
    let core = core(limits: limits)
    _ = try core.place(draft(producer: stamp(0, id: "a")))
    _ = try core.place(draft(producer: stamp(0, id: "b")))
    #expect(throws: AppendError.producersFull) {
      try core.place(draft(producer: stamp(0, id: "c")))
    }
    #expect(core.tail == Offset(2))
    let tomorrow = Timestamp(milliseconds: noon.milliseconds + 90_000_000)
    #expect(
      try core.place(draft(producer: stamp(0, id: "c")), now: tomorrow).offsets == range(2, 3))
  }

  @Test func `recovered deduplication metadata still detects duplicates`() throws {
    let known = StampedRange(
      extras: FrameExtras(
        producer: stamp(8), idempotencyKey: "k", digest: BodyDigest(high: 1, low: 0)),
      offsets: range(4, 6), timestamp: noon)
    let core = core(tail: 6, stamps: [known])
    #expect(try core.place(draft(["1", "2"], producer: stamp(8), key: "k")).offsets == range(4, 6))
    #expect(throws: AppendError.sequenceReused) {
      try core.place(draft(producer: stamp(8), digest: 9))
    }
  }

  @Test(arguments: [1, 2, 3, 5, 64, 1000, 1024])
  func `key ranges cover every hash exactly once`(shardCount: Int) {
    let executor = Idle()
    let shards = (0..<shardCount).map { index in
      Shard(
        id: ShardID(UInt64(index)), index: index, shardCount: shardCount, executor: executor,
        summary: ShardSummary(earliest: .zero, tail: .zero, bytes: 0))
    }
    let stream = Stream(
      name: "s", incarnation: 0, spec: StreamSpec(shardCount: shardCount),
      createdAt: noon, revision: Revision(1), shards: shards)
    #expect(shards.first!.keyRange.lowerBound == 0)
    #expect(shards.last!.keyRange.upperBound == .max)
    for (index, shard) in shards.enumerated() {
      #expect(stream.shard(forKeyHash: shard.keyRange.lowerBound).index == index)
      #expect(stream.shard(forKeyHash: shard.keyRange.upperBound).index == index)
    }
    for (left, right) in zip(shards, shards.dropFirst()) {
      #expect(left.keyRange.upperBound + 1 == right.keyRange.lowerBound)
    }
  }
}

/// An executor that must never be given a job.
private final class Idle: Executor {
  var isCurrent: Bool { true }
  func execute(_ job: @escaping @Sendable () -> Void) { preconditionFailure("no job is expected") }
  func schedule(after delay: Duration, _ job: @escaping @Sendable () -> Void) -> ScheduledJob {
    preconditionFailure("no job is expected")
  }
}
