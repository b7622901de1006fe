// What a shard remembers of its producers, so that a batch sent twice is appended once.
import Storage
import Wire

/// Each producer's epoch and its last batches. Sequences of one producer only grow within a shard, so that the order of
/// sequences is the order of offsets, and what is forgotten is always the oldest.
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
    /// Batches of lower epochs are refused, whether or not there are any of this one.
    var claimed: UInt64?
    var lastSeen: Timestamp
    var gaps = SequenceGaps()

    /// nil only if nothing is known of it.
    var epoch: UInt64? { [claimed, batches.last?.epoch].compactMap { $0 }.max() }
  }

  /// Durable batches remembered for each producer; Kafka's number, for the same reason: requests in flight.
  static let batchesKept = Int(SequenceGaps.underWayMax)

  /// Dead letters are appended under names of their subscriptions, which are deleted without a word here. They must not
  /// take the room of clients' producers.
  private static let ownPrefix = "_subscription."
  private static let ownIdleMin = Duration.seconds(600)

  private var producers: [String: Producer] = [:]
  private let producersMax: Int
  /// A producer may be forgotten to make room once it was silent this long.
  private let idleMin: Duration
  /// None of those that fill the table is idle for long enough before.
  private(set) var nextRoom = Timestamp(milliseconds: .min)

  init(_ limits: ShardLimits) {
    producersMax = limits.producersMax
    idleMin = limits.producerIdleMin
  }

  enum Verdict: Equatable {
    case new
    case duplicate(Range<Offset>)
  }

  /// Says whether a batch is new.
  mutating func judge(
    _ stamp: ProducerStamp, _ digest: BodyDigest, _ condition: AppendCondition, now: Timestamp
  ) throws(AppendError) -> Verdict {
    guard let producer = producers[stamp.id], let epoch = producer.epoch else {
      try checkOrder(stamp, condition, now: now)
      return .new
    }
    guard stamp.epoch >= epoch else { throw .staleProducer(current: epoch) }
    let batches = producer.batches
    guard let last = batches.last, stamp.epoch == last.epoch else {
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

  /// For a batch that must not wait any more.
  private mutating func checkOrder(
    _ stamp: ProducerStamp, _ condition: AppendCondition, now: Timestamp
  ) throws(AppendError) {
    guard let order = condition.order, case .behind(let missing) = early(stamp, order) else {
      return
    }
    guard order != .next else { throw .sequenceGap(expected: missing) }
    try makeRoom(for: stamp.id, now: now)
    guard producers[stamp.id, default: Producer(lastSeen: now)].gaps.giveUp(now: now) else {
      throw .sequenceGap(expected: missing)
    }
  }

  /// What a batch has to wait for; nil if nothing, or if `judge` has another word for it.
  func early(_ stamp: ProducerStamp, _ order: ProducerOrder) -> Early? {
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

  /// A request was refused before it became a batch; those behind it need not wait for it.
  mutating func refuse(_ stamp: ProducerStamp) {
    guard let last = producers[stamp.id]?.batches.last, last.epoch == stamp.epoch,
      stamp.sequence > last.sequence
    else { return }
    producers[stamp.id]!.gaps.refuse(stamp.sequence)
  }

  /// What is remembered of a producer's last epoch.
  func trace(of id: String) -> ProducerTrace? {
    guard let producer = producers[id], let epoch = producer.batches.last?.epoch else { return nil }
    return ProducerTrace(
      epoch: epoch,
      batches: producer.batches.filter { $0.epoch == epoch }.map {
        ProducerTrace.Batch(sequence: $0.sequence, start: $0.offsets.lowerBound)
      })
  }

  var traces: [(producer: String, trace: ProducerTrace)] {
    producers.keys.compactMap { id in trace(of: id).map { (id, $0) } }
  }

  /// Refuses batches of epochs below `epoch` from now on. There must be room for `id`.
  /// - Throws: `.staleProducer` if its epoch is higher already.
  /// - Returns: where its last batch lies, if one is remembered; it may not be durable yet.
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

  /// Where the producer's last batch lies that ends at or before `durable`.
  func place(of id: String, durable: Offset) -> ProducerPlace? {
    producers[id]?.batches.last { $0.offsets.upperBound <= durable }.map(ProducerPlace.init)
  }

  /// Makes room for one more producer if `id` is unknown, forgetting those idle for long.
  mutating func makeRoom(for id: String, now: Timestamp) throws(AppendError) {
    guard producers.count >= producersMax, producers[id] == nil else { return }
    if now < nextRoom, !nextRoom.isFarAhead(of: now + idleMin) { throw .producersFull }
    // After the clock was set back, producers from the future count as seen now.
    for (id, producer) in producers where producer.lastSeen.isFarAhead(of: now) {
      producers[id]!.lastSeen = now
    }
    let horizon = now.milliseconds - idleMin.milliseconds
    let ownHorizon = now.milliseconds - min(idleMin, Self.ownIdleMin).milliseconds
    // Only a full table pays for this walk, and it frees places or is not made again until it would.
    producers = producers.filter { id, producer in
      producer.lastSeen.milliseconds > (id.hasPrefix(Self.ownPrefix) ? ownHorizon : horizon)
    }
    guard producers.count < producersMax else {
      nextRoom = producers.map { id, producer in
        producer.lastSeen + (id.hasPrefix(Self.ownPrefix) ? min(idleMin, Self.ownIdleMin) : idleMin)
      }.min()!
      throw .producersFull
    }
  }

  /// Remembers a batch that was given `offsets`. Batches beyond the last five durable ones are forgotten.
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
    producer.gaps.took(stamp.sequence)
    producer.batches.append(
      Batch(epoch: stamp.epoch, sequence: stamp.sequence, digest: digest, offsets: offsets))
    producer.lastSeen = now
    producers[stamp.id] = producer
  }

  /// Forgets what was staged at or after `offset` and never became durable.
  mutating func forget(from offset: Offset) {
    for (id, var producer) in producers {
      guard let last = producer.batches.last, last.offsets.upperBound > offset else { continue }
      producer.batches.removeAll { $0.offsets.upperBound > offset }
      producers[id] = producer.epoch == nil ? nil : producer
    }
  }

  var count: Int { producers.count }
}

extension ProducerPlace {
  fileprivate init(_ batch: ProducerTable.Batch) {
    self.init(epoch: batch.epoch, sequence: batch.sequence, offsets: batch.offsets)
  }
}
