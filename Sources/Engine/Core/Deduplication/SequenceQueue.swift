// One producer's recent requests to a multi-shard stream, and the order between them. Performs no I/O.
import NIOCore
import Wire

/// A producer's latest batches in one shard.
package struct ProducerHistory: Sendable, Equatable {
  struct Batch: Sendable, Equatable {
    var sequence: UInt64
    var start: Offset
    /// All shards of the request, or empty if it had only one.
    var shards: [Int] = []
  }
  var epoch: UInt64
  var batches: [Batch]
}

/// The annex that lists all shards of a multi-shard request. After a restart it shows which parts of the request are
/// missing, so that later requests wait for them.
package enum SpreadNote {
  private static let mark: UInt8 = 0x73

  /// Encodes a bitmap with one bit per shard index.
  package static func encoded(_ shards: [Int]) -> ByteBuffer {
    var bits = [UInt8](repeating: 0, count: (shards.max() ?? 0) / 8 + 1)
    for shard in shards { bits[shard / 8] |= 1 << UInt8(shard % 8) }
    return ByteBuffer(bytes: [mark] + bits)
  }

  /// Returns the shards in the annex of the chunk's first frame, or nil if it has no such annex.
  static func shards(in chunk: FrameChunk) -> [Int]? {
    var annex: ByteBuffer?
    var isFirst = true
    chunk.forEachFrame { header, frame in
      if isFirst { annex = header.annex(in: frame).map { ByteBuffer(bytes: $0) } }
      isFirst = false
    }
    guard let bytes = annex?.readableBytesView, bytes.first == mark else { return nil }
    return bytes.dropFirst().enumerated().flatMap { index, byte in
      (0..<8).filter { byte & (1 << UInt8($0)) != 0 }.map { 8 * index + $0 }
    }
  }
}

/// A request carries the number of its predecessor in each of its shards, and each shard holds it until that
/// predecessor has arrived. Requests can thus be in flight concurrently and still be stored in sequence order.
struct SequenceQueue {
  private struct Known {
    var sequence: UInt64
    /// The shards that receive the request's records.
    var shards: [Int]
  }

  private static let knownMax = 2 * Int(SequenceGaps.inFlightMax)

  private var epoch: UInt64 = 0
  /// Sorted by sequence number.
  private var known: [Known] = []
  private var gaps = SequenceGaps()
  /// Requests that are missing from some or all of their shards after a restart. The producer is expected to retry
  /// them.
  private var partial: [(sequence: UInt64, missing: [Int])] = []
  /// Whether the shards confirmed a gap wider than the in-flight limit, which means that the producer skips numbers.
  var skipsWidely = false
  /// A request below this number may have been stored and then evicted from its shard's history.
  private var evictedBelow: UInt64 = 0

  /// - Parameter traces: The producer's history in each shard.
  init(_ histories: [(shard: Int, history: ProducerHistory)], now: Timestamp) {
    epoch = histories.map(\.history.epoch).max() ?? 0
    forget(histories)
    var last: [Int: UInt64] = [:]
    var shards: [UInt64: (there: Set<Int>, meant: Set<Int>)] = [:]
    for (shard, history) in histories where history.epoch == epoch {
      last[shard] = history.batches.last?.sequence
      for batch in history.batches {
        shards[batch.sequence, default: ([], [])].there.insert(shard)
        shards[batch.sequence]!.meant.formUnion(batch.shards + [shard])
      }
    }
    known = shards.map { Known(sequence: $0.key, shards: $0.value.meant.sorted()) }
      .sorted { $0.sequence < $1.sequence }.suffix(Self.knownMax)
    var before: UInt64?
    for request in known {
      let sequence = request.sequence
      // A request to other shards did not have to wait for the numbers in between, so they may still be missing.
      if let before { awaitNumbers(between: before, and: sequence) }
      // A shard with a later batch has also stored its part of this request, and has since evicted it.
      let missing = (shards[sequence].map { $0.meant.subtracting($0.there) } ?? [])
        .filter { last[$0].map { $0 < sequence } ?? true }
      if !missing.isEmpty { partial.append((sequence, missing.sorted())) }
      before = sequence
    }
  }

  private mutating func forget(_ histories: [(shard: Int, history: ProducerHistory)]) {
    for (_, history) in histories
    where history.epoch == epoch && history.batches.count >= ProducerTable.batchesKept {
      evictedBelow = max(evictedBelow, history.batches[0].sequence)
    }
  }

  /// Merges the shards' current histories.
  mutating func add(_ histories: [(shard: Int, history: ProducerHistory)]) {
    forget(histories)
    let last = known.last?.sequence
    for (shard, history) in histories where history.epoch == epoch {
      for batch in history.batches {
        if let index = partial.firstIndex(where: { $0.sequence == batch.sequence }) {
          partial[index].missing.removeAll { $0 == shard }
          if partial[index].missing.isEmpty { partial.remove(at: index) }
        }
        let shards = Set(batch.shards + [shard])
        if let index = known.firstIndex(where: { $0.sequence == batch.sequence }) {
          known[index].shards = shards.union(known[index].shards).sorted()
        } else {
          let index = known.firstIndex { $0.sequence > batch.sequence } ?? known.endIndex
          known.insert(Known(sequence: batch.sequence, shards: shards.sorted()), at: index)
        }
      }
    }
    known = known.suffix(Self.knownMax)
    // The numbers in between are still awaited, although a later request has been stored.
    guard var before = last else { return }
    for request in known where request.sequence > before {
      awaitNumbers(between: before, and: request.sequence)
      before = request.sequence
    }
  }

  /// Marks the numbers in a narrow gap as awaited. A gap wider than the in-flight limit is intentional.
  private mutating func awaitNumbers(between before: UInt64, and next: UInt64) {
    guard next - before <= SequenceGaps.inFlightMax else { return }
    partial += ((before + 1)..<next).filter { $0 >= evictedBelow && !gaps.isRejected($0) }
      .map { ($0, []) }
  }

  func early(_ stamp: ProducerStamp) -> WaitReason? {
    guard !known.isEmpty, stamp.epoch == epoch else {
      return stamp.epoch < epoch || stamp.sequence == 0 ? nil : .first
    }
    return missing(before: stamp).map { .behind($0) }
  }

  /// Whether the gap before the request exceeds the in-flight limit. The numbers were either skipped or stored without
  /// this sequencer's knowledge.
  func skips(_ stamp: ProducerStamp) -> Bool {
    guard !skipsWidely, stamp.epoch == epoch, let last = known.last?.sequence else { return false }
    return stamp.sequence > last && missing(before: stamp) == nil
      && gaps.missing(before: stamp.sequence, after: last) != nil
  }

  /// Whether some shards lack the request although later ones are known. Its retry must then be stored, not just
  /// deduplicated.
  private func isPartial(_ stamp: ProducerStamp) -> Bool {
    partial.contains { $0.sequence == stamp.sequence }
  }

  /// Returns the sequence number that the request must wait for, or nil if there is none or the request is a duplicate.
  private func missing(before stamp: ProducerStamp) -> UInt64? {
    guard let last = known.last?.sequence, stamp.sequence > last || isPartial(stamp) else {
      return nil
    }
    let partial = partial.lazy.map(\.sequence)
      .filter { $0 < stamp.sequence && stamp.sequence - $0 < SequenceGaps.inFlightMax }.min()
    return partial ?? gaps.awaited(before: stamp.sequence, after: last)
  }

  /// Admits a request whose wait has ended.
  /// - Returns: For each of `shards`, the sequence number of the preceding request with records there.
  mutating func enter(
    _ stamp: ProducerStamp, for shards: [Int], now: Timestamp
  ) throws(AppendError) -> [UInt64?] {
    if stamp.epoch < epoch { throw .staleProducer(current: epoch) }
    if stamp.epoch > epoch {
      (epoch, known, gaps, partial) = (stamp.epoch, [], SequenceGaps(), [])
    }
    if let last = known.last?.sequence, stamp.sequence > last || isPartial(stamp) {
      let missing = missing(before: stamp)
      if let missing, !gaps.isGapExpired(now: now) { throw .sequenceGap(expected: missing) }
      partial.removeAll { $0.sequence == stamp.sequence }
      if missing != nil { abandonPartial() }
      // This also applies to a partially stored request, which others may have waited for.
      gaps.accepted(stamp.sequence)
    }
    let before = shards.map { shard in
      known.last { $0.sequence < stamp.sequence && $0.shards.contains(shard) }?.sequence
    }
    if let index = known.firstIndex(where: { $0.sequence == stamp.sequence }) {
      // The shards may have reported only a part of the request.
      known[index].shards = Set(known[index].shards).union(shards).sorted()
    } else {
      let index = known.firstIndex { $0.sequence > stamp.sequence } ?? known.endIndex
      known.insert(Known(sequence: stamp.sequence, shards: shards), at: index)
      if known.count > Self.knownMax { known.removeFirst() }
    }
    return before
  }

  /// Stops waiting for the missing parts, because the producer does not retry them.
  private mutating func abandonPartial() {
    for (sequence, missing) in partial {
      guard let index = known.firstIndex(where: { $0.sequence == sequence }) else { continue }
      known[index].shards.removeAll { missing.contains($0) }
    }
    partial = []
  }

  /// Records a permanent rejection by `shards`, or before the request's shards were known (nil).
  mutating func refuse(_ stamp: ProducerStamp, by shards: [Int]?) {
    guard stamp.epoch == epoch else { return }
    guard let shards else {
      partial.removeAll { $0.sequence == stamp.sequence }
      if let last = known.last?.sequence, stamp.sequence > last { gaps.refuse(stamp.sequence) }
      return
    }
    guard let index = known.firstIndex(where: { $0.sequence == stamp.sequence }) else { return }
    known[index].shards.removeAll { shards.contains($0) }
  }
}
