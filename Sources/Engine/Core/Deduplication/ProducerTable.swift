// The producers of one shard and their latest batches, for deduplicating retries.
import Wire

/// A producer's sequence numbers increase with the offsets, so its oldest batch is always evicted first.
///
/// Invariant: each producer's batches are in order of offset and do not overlap.
struct ProducerTable {
  struct Batch: Equatable {
    var epoch: UInt64
    var sequence: UInt64
    var digest: BodyDigest
    var offsets: Range<Offset>
  }
  private struct Producer {
    /// In offset order.
    var batches: [Batch] = []
    /// Batches with a lower epoch are rejected, even before this epoch has appended anything.
    var claimed: UInt64?
    var lastSeen: Timestamp
    var gaps = SequenceGaps()

    /// The highest known epoch, or nil if the producer has no state.
    var epoch: UInt64? { [claimed, batches.last?.epoch].compactMap { $0 }.max() }
  }

  /// The number of durable batches kept per producer. As in Kafka, it equals the maximum number of in-flight requests.
  static let batchesKept = Int(SequenceGaps.inFlightMax)

  /// Subscriptions append dead letters as producers with this prefix. The table is not notified when a subscription is
  /// deleted, so these entries expire sooner, to leave capacity for clients.
  private static let internalPrefix = "_subscription."
  private static let internalIdleMin = Duration.seconds(600)

  private var producers: [String: Producer] = [:]
  private let producersMax: Int
  /// A producer may be evicted after it has been idle for this long.
  private let idleMin: Duration
  /// The earliest time at which a producer in a full table can be evicted.
  private(set) var nextCapacityAt = Timestamp(milliseconds: .min)

  init(_ limits: ShardLimits) {
    producersMax = limits.producersMax
    idleMin = limits.producerIdleMin
  }

  enum Decision: Equatable {
    case new
    case duplicate(Range<Offset>)
  }

  /// Returns whether a batch is new or a duplicate, and throws if it must be rejected.
  mutating func classify(
    _ stamp: ProducerStamp, _ digest: BodyDigest, _ condition: AppendCondition, now: Timestamp
  ) throws(AppendError) -> Decision {
    guard let producer = producers[stamp.id], let epoch = producer.epoch else {
      try checkOrder(stamp, condition, now: now)
      return .new
    }
    guard stamp.epoch >= epoch else { throw .staleProducer(current: epoch) }
    let batches = producer.batches
    guard let last = batches.last, stamp.epoch == last.epoch else {
      // A query's sequences continue across epochs. A used one means that a former run appended after the claim of this
      // one, which happens if the shard moved in between, so this run must recover again.
      if let last = batches.last, stamp.sequence <= last.sequence,
        stamp.id.hasPrefix(ContinuousQuery.producerPrefix)
      {
        throw .sequenceReused
      }
      try checkOrder(stamp, condition, now: now)
      return .new
    }
    if let known = batches.last(where: { $0.epoch == stamp.epoch && $0.sequence == stamp.sequence })
    {
      guard known.digest == digest else { throw .sequenceReused }
      return .duplicate(known.offsets)
    }
    guard stamp.sequence > last.sequence else {
      let oldest = batches.first { $0.epoch == stamp.epoch } ?? last
      throw .sequenceTooOld(oldest: oldest.sequence)
    }
    if condition.refusesGap,
      let missing = producer.gaps.missing(before: stamp.sequence, after: last.sequence)
    {
      throw .sequenceGap(expected: missing)
    }
    try checkOrder(stamp, condition, now: now)
    return .new
  }

  /// Returns the producer's latest batch if `stamp` has its epoch and the same or a lower sequence number.
  func latestBatch(covering stamp: ProducerStamp) -> ProducerPlace? {
    guard let last = producers[stamp.id]?.batches.last, last.epoch == stamp.epoch,
      stamp.sequence <= last.sequence
    else { return nil }
    return ProducerPlace(last)
  }

  /// Rejects a strict producer's first batch of an epoch, unless it has the sequence number 0.
  func checkStart(of stamp: ProducerStamp) throws(AppendError) {
    guard stamp.sequence > 0 else { return }
    guard let epoch = producers[stamp.id]?.epoch else { throw .sequenceGap(expected: 0) }
    if stamp.epoch > epoch { throw .epochStartsAboveZero }
  }

  /// Checks the order of a batch whose wait has ended.
  private mutating func checkOrder(
    _ stamp: ProducerStamp, _ condition: AppendCondition, now: Timestamp
  ) throws(AppendError) {
    guard let order = condition.order, case .behind(let missing) = early(stamp, order) else {
      return
    }
    guard order != .next else { throw .sequenceGap(expected: missing) }
    try evictIfFull(for: stamp.id, now: now)
    guard producers[stamp.id, default: Producer(lastSeen: now)].gaps.isGapExpired(now: now) else {
      throw .sequenceGap(expected: missing)
    }
  }

  /// Returns what a batch must wait for, or nil if `classify` can decide now.
  func early(_ stamp: ProducerStamp, _ order: ProducerOrder) -> WaitReason? {
    let producer = producers[stamp.id]
    if let epoch = producer?.epoch, stamp.epoch < epoch { return nil }
    let last = producer?.batches.last.flatMap { $0.epoch == stamp.epoch ? $0.sequence : nil }
    if case .after(let other) = order {
      return last.map { $0 < other } ?? true ? .behind(other) : nil
    }
    guard let producer, let last else { return stamp.sequence == 0 ? nil : .first }
    guard stamp.sequence > last else { return nil }
    let missing =
      order == .near
      ? producer.gaps.awaited(before: stamp.sequence, after: last)
      : producer.gaps.missing(before: stamp.sequence, after: last)
    return missing.map { .behind($0) }
  }

  /// Records that a request was rejected before it was staged, so that later requests do not wait for it.
  mutating func refuse(_ stamp: ProducerStamp) {
    guard let last = producers[stamp.id]?.batches.last, last.epoch == stamp.epoch,
      stamp.sequence > last.sequence
    else { return }
    producers[stamp.id]!.gaps.refuse(stamp.sequence)
  }

  /// Returns the batches of the producer's latest epoch.
  func history(of id: String) -> ProducerHistory? {
    guard let producer = producers[id], let epoch = producer.batches.last?.epoch else { return nil }
    return ProducerHistory(
      epoch: epoch,
      batches: producer.batches.filter { $0.epoch == epoch }.map {
        ProducerHistory.Batch(sequence: $0.sequence, start: $0.offsets.lowerBound)
      })
  }

  var histories: [(producer: String, history: ProducerHistory)] {
    producers.keys.compactMap { id in history(of: id).map { (id, $0) } }
  }

  /// Fences the batches with an epoch below `epoch`. The caller must have called `evictIfFull`.
  /// - Throws: `.staleProducer` if the producer already has a higher epoch.
  /// - Returns: The producer's latest batch, which may not be durable yet.
  mutating func claim(
    _ id: String, epoch: UInt64, now: Timestamp
  ) throws(AppendError) -> ProducerPlace? {
    var producer = producers[id] ?? Producer(lastSeen: now)
    if let current = producer.epoch, epoch < current { throw .staleProducer(current: current) }
    producer.claimed = epoch
    producer.lastSeen = now
    producers[id] = producer
    return producer.batches.last.map(ProducerPlace.init)
  }

  /// Returns the producer's latest batch that ends at or before `durable`.
  func latestBatch(of id: String, durable: Offset) -> ProducerPlace? {
    producers[id]?.batches.last { $0.offsets.upperBound <= durable }.map(ProducerPlace.init)
  }

  /// Evicts idle producers if the table is full and `id` is new.
  mutating func evictIfFull(for id: String, now: Timestamp) throws(AppendError) {
    guard producers.count >= producersMax, producers[id] == nil else { return }
    if now < nextCapacityAt, !nextCapacityAt.isFarAhead(of: now + idleMin) { throw .producersFull }
    // After the clock was set back, producers from the future count as seen now.
    for (id, producer) in producers where producer.lastSeen.isFarAhead(of: now) {
      producers[id]!.lastSeen = now
    }
    let horizon = now.milliseconds - idleMin.milliseconds
    let internalHorizon = now.milliseconds - min(idleMin, Self.internalIdleMin).milliseconds
    // Only a full table is scanned. If the scan frees nothing, `nextCapacityAt` prevents another until one can succeed.
    producers = producers.filter { id, producer in
      producer.lastSeen.milliseconds
        > (id.hasPrefix(Self.internalPrefix) ? internalHorizon : horizon)
    }
    guard producers.count < producersMax else {
      nextCapacityAt = producers.map { id, producer in
        producer.lastSeen
          + (id.hasPrefix(Self.internalPrefix) ? min(idleMin, Self.internalIdleMin) : idleMin)
      }.min()!
      throw .producersFull
    }
  }

  /// Adds a staged batch, and evicts all but the latest `batchesKept` durable ones.
  mutating func remember(
    _ stamp: ProducerStamp, _ digest: BodyDigest, at offsets: Range<Offset>, durable: Offset,
    now: Timestamp
  ) {
    var producer = producers.removeValue(forKey: stamp.id) ?? Producer(lastSeen: now)
    let settled = producer.batches.reduce(0) { $0 + ($1.offsets.upperBound <= durable ? 1 : 0) }
    if settled > Self.batchesKept {
      producer.batches.removeFirst(settled - Self.batchesKept)
    }
    if let last = producer.batches.last, last.epoch != stamp.epoch {
      producer.gaps = SequenceGaps()
    }
    producer.gaps.accepted(stamp.sequence)
    producer.batches.append(
      Batch(epoch: stamp.epoch, sequence: stamp.sequence, digest: digest, offsets: offsets))
    producer.lastSeen = now
    producers[stamp.id] = producer
  }

  /// Removes the batches at or after `offset` that never became durable.
  mutating func forget(from offset: Offset) {
    for (id, var producer) in producers {
      guard let last = producer.batches.last, last.offsets.upperBound > offset else { continue }
      producer.batches.removeAll { $0.offsets.upperBound > offset }
      producers[id] = producer.epoch == nil ? nil : producer
    }
  }

  var count: Int { producers.count }

  /// Checks one producer's invariants, and that its batches end at or before `tail`.
  func checkInvariants(of id: String, tail: Offset) {
    let batches = producers[id]?.batches ?? []
    precondition(batches.allSatisfy { $0.offsets.upperBound <= tail }, "\(id): beyond \(tail)")
    for (earlier, later) in zip(batches, batches.dropFirst()) {
      precondition(earlier.offsets.upperBound <= later.offsets.lowerBound, "\(id): \(batches)")
    }
  }

  /// Checks the invariants of every producer.
  func checkInvariants(tail: Offset) {
    for id in producers.keys { checkInvariants(of: id, tail: tail) }
  }
}

extension ProducerPlace {
  fileprivate init(_ batch: ProducerTable.Batch) {
    self.init(epoch: batch.epoch, sequence: batch.sequence, offsets: batch.offsets)
  }
}
