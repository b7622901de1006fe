// Tests the order in which a producer's requests are admitted, and the predecessors that each one is given.
import Samples
import Testing
import Wire

@testable import Engine
@testable import EngineCore

private let noon = Timestamp(milliseconds: 43_200_000)

private func stamp(_ sequence: UInt64, epoch: UInt64 = 1) -> ProducerStamp {
  ProducerStamp(id: "p", epoch: epoch, sequence: sequence)
}

@Suite struct SequenceQueueTests {
  private func sequences() -> SequenceQueue { SequenceQueue([], now: noon) }

  @Test func `an early request waits for its predecessors and is then ordered after them`() throws {
    var sequences = sequences()
    #expect(sequences.early(stamp(0)) == nil)
    #expect(try sequences.enter(stamp(0), for: [0, 2], now: noon) == [nil, nil])
    #expect(sequences.early(stamp(2)) == .behind(1))
    #expect(throws: AppendError.sequenceGap(expected: 1)) {
      try sequences.enter(stamp(2), for: [2], now: noon)
    }
    #expect(try sequences.enter(stamp(1), for: [1], now: noon) == [nil])
    #expect(try sequences.enter(stamp(2), for: [1, 2], now: noon) == [1, 0])
    // A retry gets the same predecessors.
    #expect(try sequences.enter(stamp(2), for: [1, 2], now: noon) == [1, 0])
  }

  @Test func `the first request seen from a producer may have unknown predecessors`() throws {
    var sequences = sequences()
    #expect(sequences.early(stamp(3)) == .first)
    #expect(try sequences.enter(stamp(3), for: [0], now: noon) == [nil])
    #expect(sequences.early(stamp(4)) == nil)
    #expect(
      sequences.early(stamp(0, epoch: 2)) == nil && sequences.early(stamp(1, epoch: 2)) == .first)
    _ = try sequences.enter(stamp(0, epoch: 2), for: [0], now: noon)
    #expect(throws: AppendError.staleProducer(current: 2)) {
      try sequences.enter(stamp(4), for: [0], now: noon)
    }
  }

  @Test func `rejected or skipped sequences do not block later requests forever`() throws {
    var sequences = sequences()
    _ = try sequences.enter(stamp(0), for: [0], now: noon)
    sequences.refuse(stamp(1), by: nil)
    #expect(sequences.early(stamp(2)) == nil)
    _ = try sequences.enter(stamp(2), for: [0], now: noon)
    #expect(sequences.early(stamp(8)) == nil, "the gap exceeds the in-flight limit")
    _ = try sequences.enter(stamp(8), for: [0], now: noon)
    #expect(throws: AppendError.sequenceGap(expected: 9)) {
      try sequences.enter(stamp(10), for: [0], now: noon)
    }
    let later = noon + SequenceGaps.maxWait
    #expect(try sequences.enter(stamp(10), for: [0], now: later) == [8])
    #expect(sequences.early(stamp(12)) == nil, "the producer skips sequences on purpose")
  }

  @Test func `a wide gap can be closed by history from the shards`() throws {
    var sequences = sequences()
    _ = try sequences.enter(stamp(0), for: [0], now: noon)
    #expect(!sequences.skips(stamp(1)) && !sequences.skips(stamp(5)) && sequences.skips(stamp(7)))
    // Another node coordinated this producer in the meantime.
    let batch = ProducerHistory.Batch(sequence: 3, start: .zero)
    sequences.add([(shard: 1, history: ProducerHistory(epoch: 1, batches: [batch]))])
    #expect(!sequences.skips(stamp(7)) && sequences.early(stamp(7)) == .behind(4))
    #expect(sequences.skips(stamp(20)))
    sequences.skipsWidely = true
    #expect(!sequences.skips(stamp(20)))
  }

  @Test func `a request does not wait for a predecessor that its shard rejected`() throws {
    var sequences = sequences()
    _ = try sequences.enter(stamp(0), for: [0, 1], now: noon)
    _ = try sequences.enter(stamp(1), for: [0, 1], now: noon)
    sequences.refuse(stamp(1), by: [1])
    #expect(try sequences.enter(stamp(2), for: [0, 1], now: noon) == [1, 0])
  }

  private func history(_ batches: (UInt64, [Int])...) -> ProducerHistory {
    ProducerHistory(
      epoch: 1,
      batches: batches.map {
        ProducerHistory.Batch(sequence: $0.0, start: Offset($0.0), shards: $0.1)
      })
  }

  @Test func `after a restart, later requests wait for a partially stored one`() throws {
    var sequences = SequenceQueue(
      [(0, history((4, []), (6, [0, 1, 2]))), (2, history((5, []), (6, [0, 1, 2])))], now: noon)
    #expect(sequences.early(stamp(6)) == nil && sequences.early(stamp(7)) == .behind(6))
    #expect(throws: AppendError.sequenceGap(expected: 6)) {
      try sequences.enter(stamp(7), for: [1], now: noon)
    }
    #expect(try sequences.enter(stamp(6), for: [0, 1, 2], now: noon) == [4, nil, 5])
    #expect(sequences.early(stamp(7)) == nil)
    #expect(try sequences.enter(stamp(7), for: [0, 1, 2], now: noon) == [6, 6, 6])
    let whole = SequenceQueue([(0, history((6, [0, 2]))), (2, history((6, [0, 2])))], now: noon)
    #expect(whole.early(stamp(7)) == nil)
    // Sequence 5 was in flight to a different shard than sequences 4 and 6.
    var endAtGap = SequenceQueue([(0, history((4, []))), (2, history((6, [])))], now: noon)
    #expect(endAtGap.early(stamp(7)) == .behind(5) && endAtGap.early(stamp(5)) == nil)
    var later = endAtGap
    later.add([(1, history((5, [])))])
    #expect(later.early(stamp(7)) == nil, "sequence 5 has since reached its shard")
    _ = try endAtGap.enter(stamp(5), for: [1], now: noon)
    #expect(try endAtGap.enter(stamp(7), for: [1], now: noon) == [5])
  }

  @Test func `a retry supplies the full list of its shards`() throws {
    var sequences = SequenceQueue([(0, history((4, [])))], now: noon)
    _ = try sequences.enter(stamp(4), for: [0, 1], now: noon)
    #expect(try sequences.enter(stamp(5), for: [1], now: noon) == [4])
  }

  @Test func `sequences that a shard has forgotten do not count as missing`() {
    // The crash lost sequences 5 to 9 in shard 1. Shard 0 remembers only its last five, so it has forgotten 3 and 4.
    let last = history((5, [0, 1]), (6, [0, 1]), (7, [0, 1]), (8, [0, 1]), (9, [0, 1]))
    for known in [history((3, [0, 1]), (4, [0, 1])), history((3, [0, 1]))] {
      let sequences = SequenceQueue([(0, last), (1, known)], now: noon)
      #expect(sequences.early(stamp(5)) == nil && sequences.early(stamp(6)) == .behind(5))
    }
  }

  @Test func `a partially stored request also waits for its missing predecessors`() throws {
    // No shard has sequence 9, and only one of two shards has sequence 11.
    var sequences = SequenceQueue(
      [(0, history((8, []), (11, [0, 1]))), (1, history((7, []))), (2, history((10, [])))],
      now: noon)
    #expect(sequences.early(stamp(10)) == nil, "a stored request is a duplicate and need not wait")
    #expect(sequences.early(stamp(11)) == .behind(9) && sequences.early(stamp(12)) == .behind(9))
    #expect(throws: AppendError.sequenceGap(expected: 9)) {
      try sequences.enter(stamp(11), for: [0, 1], now: noon)
    }
    #expect(try sequences.enter(stamp(9), for: [1], now: noon) == [7])
    #expect(sequences.early(stamp(11)) == nil)
    #expect(try sequences.enter(stamp(11), for: [0, 1], now: noon) == [8, 9])
    #expect(try sequences.enter(stamp(12), for: [1], now: noon) == [11])
  }

  @Test func `a completed wait does not shorten the next one`() throws {
    // Only one of two shards has sequences 5 and 6.
    var sequences = SequenceQueue([(0, history((4, []), (5, [0, 1]), (6, [0, 1])))], now: noon)
    #expect(throws: AppendError.sequenceGap(expected: 5)) {
      try sequences.enter(stamp(6), for: [0, 1], now: noon)
    }
    _ = try sequences.enter(stamp(5), for: [0, 1], now: noon)
    _ = try sequences.enter(stamp(6), for: [0, 1], now: noon)
    let later = noon + SequenceGaps.maxWait
    #expect(throws: AppendError.sequenceGap(expected: 7)) {
      try sequences.enter(stamp(8), for: [0], now: later)
    }
  }

  @Test func `later shard history reveals gaps, except for rejected sequences`() throws {
    var sequences = SequenceQueue([(0, history((3, [])))], now: noon)
    sequences.refuse(stamp(4), by: nil)
    sequences.add([(0, history((6, [])))])
    #expect(sequences.early(stamp(7)) == .behind(5))
    sequences.add([(1, history((5, [])))])
    #expect(sequences.early(stamp(7)) == nil)
  }
}
