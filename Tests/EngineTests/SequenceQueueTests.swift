// In what order a producer's requests are let in, and what each hears of those before it.
import Samples
import Testing
import Wire

@testable import Engine

private let noon = Timestamp(milliseconds: 43_200_000)

private func stamp(_ sequence: UInt64, epoch: UInt64 = 1) -> ProducerStamp {
  ProducerStamp(id: "p", epoch: epoch, sequence: sequence)
}

@Suite struct `The order of a producer's requests` {
  private func sequences() -> SequenceQueue { SequenceQueue([], now: noon) }

  @Test func `one that comes before others waits, and hears of them once they are there`() throws {
    var sequences = sequences()
    #expect(sequences.early(stamp(0)) == nil)
    #expect(try sequences.enter(stamp(0), for: [0, 2], now: noon) == [nil, nil])
    #expect(sequences.early(stamp(2)) == .behind(1))
    #expect(throws: AppendError.sequenceGap(expected: 1)) {
      try sequences.enter(stamp(2), for: [2], now: noon)
    }
    #expect(try sequences.enter(stamp(1), for: [1], now: noon) == [nil])
    #expect(try sequences.enter(stamp(2), for: [1, 2], now: noon) == [1, 0])
    // The same again hears the same.
    #expect(try sequences.enter(stamp(2), for: [1, 2], now: noon) == [1, 0])
  }

  @Test func `the first that is heard of may have others before it`() throws {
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

  @Test func `numbers that are not meant to come hold up nobody for good`() throws {
    var sequences = sequences()
    _ = try sequences.enter(stamp(0), for: [0], now: noon)
    sequences.refuse(stamp(1), by: nil)
    #expect(sequences.early(stamp(2)) == nil)
    _ = try sequences.enter(stamp(2), for: [0], now: noon)
    #expect(sequences.early(stamp(8)) == nil, "so many cannot be under way")
    _ = try sequences.enter(stamp(8), for: [0], now: noon)
    #expect(throws: AppendError.sequenceGap(expected: 9)) {
      try sequences.enter(stamp(10), for: [0], now: noon)
    }
    let later = noon + SequenceGaps.maxWait
    #expect(try sequences.enter(stamp(10), for: [0], now: later) == [8])
    #expect(sequences.early(stamp(12)) == nil, "it skips numbers on purpose")
  }

  @Test func `a gap too wide to be under way may be one of what is known here`() throws {
    var sequences = sequences()
    _ = try sequences.enter(stamp(0), for: [0], now: noon)
    #expect(!sequences.skips(stamp(1)) && !sequences.skips(stamp(5)) && sequences.skips(stamp(7)))
    // Another node was its home meanwhile.
    let batch = ProducerHistory.Batch(sequence: 3, start: .zero)
    sequences.add([(shard: 1, history: ProducerHistory(epoch: 1, batches: [batch]))])
    #expect(!sequences.skips(stamp(7)) && sequences.early(stamp(7)) == .behind(4))
    #expect(sequences.skips(stamp(20)))
    sequences.skipsWidely = true
    #expect(!sequences.skips(stamp(20)))
  }

  @Test func `what a shard refused is nothing to wait for there`() throws {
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

  @Test func `after a restart those behind wait for a part that is missing`() throws {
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
    // Number 5 was on its way to another shard than those about it.
    var endAtGap = SequenceQueue([(0, history((4, []))), (2, history((6, [])))], now: noon)
    #expect(endAtGap.early(stamp(7)) == .behind(5) && endAtGap.early(stamp(5)) == nil)
    var later = endAtGap
    later.add([(1, history((5, [])))])
    #expect(later.early(stamp(7)) == nil, "it has come to its shard meanwhile")
    _ = try endAtGap.enter(stamp(5), for: [1], now: noon)
    #expect(try endAtGap.enter(stamp(7), for: [1], now: noon) == [5])
  }

  @Test func `one that comes again says best where it goes`() throws {
    var sequences = SequenceQueue([(0, history((4, [])))], now: noon)
    _ = try sequences.enter(stamp(4), for: [0, 1], now: noon)
    #expect(try sequences.enter(stamp(5), for: [1], now: noon) == [4])
  }

  @Test func `what a shard has forgotten is not missing`() {
    // The crash took what shard 1 had of numbers 5 to 9; shard 0 remembers its last five, and not that it had 3 and 4.
    let last = history((5, [0, 1]), (6, [0, 1]), (7, [0, 1]), (8, [0, 1]), (9, [0, 1]))
    for known in [history((3, [0, 1]), (4, [0, 1])), history((3, [0, 1]))] {
      let sequences = SequenceQueue([(0, last), (1, known)], now: noon)
      #expect(sequences.early(stamp(5)) == nil && sequences.early(stamp(6)) == .behind(5))
    }
  }

  @Test func `one that some shards lack waits for those before it that are missing, too`() throws {
    // Number 9 is nowhere, and 11 in one of its two shards.
    var sequences = SequenceQueue(
      [(0, history((8, []), (11, [0, 1]))), (1, history((7, []))), (2, history((10, [])))],
      now: noon)
    #expect(sequences.early(stamp(10)) == nil, "it is there, and only wants to hear so")
    #expect(sequences.early(stamp(11)) == .behind(9) && sequences.early(stamp(12)) == .behind(9))
    #expect(throws: AppendError.sequenceGap(expected: 9)) {
      try sequences.enter(stamp(11), for: [0, 1], now: noon)
    }
    #expect(try sequences.enter(stamp(9), for: [1], now: noon) == [7])
    #expect(sequences.early(stamp(11)) == nil)
    #expect(try sequences.enter(stamp(11), for: [0, 1], now: noon) == [8, 9])
    #expect(try sequences.enter(stamp(12), for: [1], now: noon) == [11])
  }

  @Test func `a wait that is over does not shorten the next one`() throws {
    // Numbers 5 and 6 are in one of their two shards.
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

  @Test func `what shards say later tells of those between, but for the refused`() throws {
    var sequences = SequenceQueue([(0, history((3, [])))], now: noon)
    sequences.refuse(stamp(4), by: nil)
    sequences.add([(0, history((6, [])))])
    #expect(sequences.early(stamp(7)) == .behind(5))
    sequences.add([(1, history((5, [])))])
    #expect(sequences.early(stamp(7)) == nil)
  }
}
