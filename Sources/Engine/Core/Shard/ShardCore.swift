// The state machine of a shard: assigns offsets, deduplicates batches and rolls back those that fail to commit.
//
// It uses no clock or storage; `ShardOwner` performs the I/O.
import Wire

/// The limits of a shard's deduplication state.
package struct ShardLimits: Sendable {
  package var producersMax = 100_000
  var producerIdleMin = Duration.seconds(86_400)
  package var idempotencyKeysMax = 1_000_000
  package var idempotencyKept = Duration.seconds(600)
  /// Limits `KeyAllowance.perShard`.
  package var keyAllowanceMax = Int.max
  package var deliveryIDsMax = 2_000_000
  /// The number of idempotency keys that all shards of a node together may hold beyond `idempotencyKeysMax`.
  package var sharedKeysMax = 0
  package init() {}
}

/// A class, so that the owner can mutate it inside an enum without a copy.
///
/// Invariants:
/// - `durable <= tail`, and `durable` never decreases.
/// - Every batch in the deduplication tables ends at or before `tail`.
/// - No batch with an idempotency key is staged until `hasKeys`.
/// - Nothing is staged after a frame that closes the shard.
final class ShardCore {
  let shard: ShardID
  let epoch: Epoch
  /// The offset of the next record.
  private(set) var tail: Offset
  /// All records before this offset are durable.
  private(set) var durable: Offset
  private(set) var lastTimestamp: Timestamp
  /// Includes the frames that are not durable yet.
  private(set) var writeState: WriteState
  private(set) var durableWriteState: WriteState
  private let limits: ShardLimits
  private let resources: KeyResources
  /// Created on first use, because most shards never need deduplication.
  private var producers: ProducerTable?
  private var idempotency: IdempotencyTable?
  /// The delivery keys of received webhooks. They have their own table, because they expire much later.
  private var deliveries: IdempotencyTable?
  /// Whether the recovered keys are in those two tables.
  private(set) var hasKeys = false

  /// Takes time in proportion to the deduplication metadata of `recovery`.
  /// - Parameter defersKeys: Whether to ignore the idempotency keys, which the caller must then `install`.
  init(
    shard: ShardID, epoch: Epoch, recovery: ShardRecovery, limits: ShardLimits,
    resources: KeyResources = KeyResources(), defersKeys: Bool = false
  ) {
    self.resources = resources
    self.shard = shard
    self.epoch = epoch
    self.limits = limits
    tail = recovery.summary.tail
    durable = recovery.summary.tail
    lastTimestamp = recovery.lastTimestamp
    writeState = recovery.writeState
    durableWriteState = recovery.writeState
    for stamp in recovery.listedStamps.lazy.compactMap(\.producerPart) {
      remember(stamp.extras, at: stamp.offsets, timestamp: stamp.timestamp)
    }
    guard !defersKeys else { return }
    install(RecoveredKeyTables(recovery.keys, listed: recovery.listedStamps, limits, resources))
  }

  func install(_ tables: RecoveredKeyTables) {
    precondition(!hasKeys, "shard \(shard) already has its keys")
    (idempotency, deliveries, hasKeys) = (tables.requests, tables.deliveries, true)
  }

  enum Staged {
    /// A new frame, which the caller must append to the log.
    case frame(Frame)
    /// The batch is already at these offsets, which may not be durable yet.
    case duplicate(Range<Offset>)
  }

  /// Assigns the next offsets to `draft`, unless it is a duplicate or `condition` fails. A rejected batch changes
  /// nothing. The shard must not be closed.
  func stage(
    _ draft: consuming FrameDraft, if condition: AppendCondition, now: Timestamp
  ) throws(AppendError) -> Staged {
    precondition(durable <= tail, "durable \(durable), tail \(tail)")
    precondition(!writeState.isClosed, "shard \(shard) is closed")
    let isStamped = !draft.flags.isDisjoint(with: [.producer, .idempotency])
    let extras = isStamped ? draft.extras : .none
    if isStamped, let known = try classify(extras, condition, now: now) { return .duplicate(known) }
    if let expected = condition.expectedTail, expected != tail { throw .tailMoved(tail: tail) }
    let change = draft.flags.changesWriteState ? draft.writeState : nil
    if let next = change?.sequence, let last = writeState.sequence,
      !last.lexicographicallyPrecedes(next)
    {
      throw .streamSequenceStale
    }
    if let producer = extras.producer { try producers?.evictIfFull(for: producer.id, now: now) }

    // Small clock skew is hidden. After a larger step the clock is trusted, because one wrong timestamp would otherwise
    // persist.
    let timestamp = lastTimestamp.isFarAhead(of: now) ? now : max(now, lastTimestamp)
    let frame = draft.seal(shard: shard, baseOffset: tail, epoch: epoch, timestamp: timestamp)
    if let change { writeState.apply(change) }
    guard frame.count > 0 else { return .frame(frame) }
    if isStamped { remember(extras, at: tail..<frame.endOffset, timestamp: timestamp) }
    lastTimestamp = timestamp
    tail = frame.endOffset
    if Invariants.isEnabled { checkInvariants(producer: extras.producer?.id) }
    return .frame(frame)
  }

  private func classify(
    _ extras: FrameExtras, _ condition: AppendCondition, now: Timestamp
  ) throws(AppendError) -> Range<Offset>? {
    guard let digest = extras.digest else { return nil }
    precondition(hasKeys || extras.idempotencyKey == nil, "shard \(shard) lacks its keys")
    if let producer = extras.producer {
      if producers == nil, condition.order != nil { producers = ProducerTable(limits) }
      if condition.isStrict { try producers?.checkStart(of: producer) }
      if producers != nil,
        case .duplicate(let offsets) = try producers!.classify(
          producer, digest, condition, now: now)
      {
        return offsets
      }
    }
    if let key = extras.idempotencyKey, DeliveryKey.matches(key) {
      // A duplicate waits until the original is durable instead of failing, because some senders never retry.
      let decision = try deliveries?.classify(key, digest, durable: tail, now: now)
      if case .duplicate(let offsets)? = decision { return offsets }
      return nil
    }
    if let key = extras.idempotencyKey, idempotency != nil,
      case .duplicate(let offsets) = try idempotency!.classify(
        key, digest, durable: durable, now: now)
    {
      return offsets
    }
    return nil
  }

  private func remember(
    _ extras: FrameExtras, at offsets: Range<Offset>, timestamp: Timestamp
  ) {
    guard let digest = extras.digest else { return }
    if let producer = extras.producer {
      if producers == nil { producers = ProducerTable(limits) }
      producers!.remember(producer, digest, at: offsets, durable: durable, now: timestamp)
    }
    if let key = extras.idempotencyKey, DeliveryKey.matches(key) {
      if deliveries == nil {
        deliveries = IdempotencyTable(ofDeliveries: true, limits, resources)
      }
      deliveries!.remember(key, digest, at: offsets, timestamp: timestamp)
    } else if let key = extras.idempotencyKey {
      if idempotency == nil {
        idempotency = IdempotencyTable(ofDeliveries: false, limits, resources)
      }
      idempotency!.remember(key, digest, at: offsets, timestamp: timestamp)
    }
  }

  /// Returns the result of an append to a shard that is durably closed. Only a retry or another close succeeds.
  func resultAfterClose(
    of draft: borrowing FrameDraft, if condition: AppendCondition, now: Timestamp
  ) -> Result<Appended, AppendError> {
    precondition(durableWriteState.isClosed && durable == tail, "shard \(shard) is not closed")
    let extras = draft.extras
    var appended = Appended(offsets: tail..<tail, isDuplicate: true)
    appended.finalTail = tail
    if let stamp = extras.producer, let closer = writeState.closedBy,
      condition.isStrict || draft.count == 0, (stamp.id, stamp.epoch) == (closer.id, closer.epoch),
      stamp.sequence <= closer.sequence
    {
      appended.highestSequence = closer.sequence
    } else if draft.count == 0 {
      guard extras.producer == nil else { return .failure(.closed(tail: tail)) }
    } else if condition.isStrict, let latest = extras.producer.flatMap(latestBatch(covering:)) {
      (appended.offsets, appended.highestSequence) = (latest.offsets, latest.sequence)
    } else if let offsets = try? classify(extras, .none, now: now) {
      appended.offsets = offsets
    } else {
      return .failure(.closed(tail: tail))
    }
    return .success(appended)
  }

  // MARK: Producers

  /// Returns what a producer's batch must wait for, or nil if it can proceed.
  func early(_ stamp: ProducerStamp, _ order: ProducerOrder) -> WaitReason? {
    (producers ?? ProducerTable(limits)).early(stamp, order)
  }

  /// Returns the producer's latest batch, which may not be durable yet, if a strict `stamp` is a duplicate.
  func latestBatch(covering stamp: ProducerStamp) -> ProducerPlace? {
    producers?.latestBatch(covering: stamp)
  }

  func refuse(_ stamp: ProducerStamp) { producers?.refuse(stamp) }

  func history(of producer: String) -> ProducerHistory? { producers?.history(of: producer) }

  /// The latest batches of every producer, by producer ID.
  var producerHistories: [(producer: String, history: ProducerHistory)] {
    producers?.histories ?? []
  }

  /// Fences the batches of `producer` with a lower epoch. Returns its latest batch, which may not be durable yet.
  func claim(
    _ producer: String, epoch: UInt64, now: Timestamp
  ) throws(AppendError) -> ProducerPlace? {
    if producers == nil { producers = ProducerTable(limits) }
    try producers!.evictIfFull(for: producer, now: now)
    return try producers!.claim(producer, epoch: epoch, now: now)
  }

  /// Returns the latest durable batch of `producer`.
  func latestBatch(of producer: String) -> ProducerPlace? {
    producers?.latestBatch(of: producer, durable: durable)
  }

  /// If `error` reports a full table, returns the time at which that table has capacity again.
  func nextCapacityAt(after error: AppendError) -> Timestamp? {
    switch error {
    case .producersFull: producers?.nextCapacityAt
    case .idempotencyFull: idempotency?.nextCapacityAt
    default: nil
    }
  }

  /// The idempotency keys of this shard. Some may have expired.
  var rememberedKeys: KeyLog { idempotency?.remembered ?? KeyLog() }

  func sweepKeys(now: Timestamp) {
    idempotency?.sweep(now: now)
    deliveries?.sweep(now: now)
  }

  /// Marks all records before `offset` as durable.
  func commit(upTo offset: Offset) {
    precondition(durable <= offset && offset <= tail, "\(durable), \(offset), \(tail)")
    durable = offset
  }

  /// Marks the changes of `frames` to the write state as durable.
  func commitWriteState(of frames: [Frame]) {
    guard !writeState.isEmpty else { return }
    for frame in frames where frame.flags.changesWriteState {
      durableWriteState.apply(frame.writeState)
    }
  }

  /// Discards the batches that are not durable. The next batch reuses their offsets.
  func rollBack() {
    producers?.forget(from: durable)
    idempotency?.forget(from: durable)
    deliveries?.forget(from: durable)
    tail = durable
    writeState = durableWriteState
    if Invariants.isEnabled {
      checkInvariants(producer: nil)
      producers?.checkInvariants(tail: tail)
    }
  }

  /// - Parameter producer: The only producer that has changed, so that an append does not check all of them.
  private func checkInvariants(producer: String?) {
    precondition(durable <= tail, "durable \(durable), tail \(tail)")
    precondition(idempotency?.end ?? tail <= tail, "an idempotency key is beyond \(tail)")
    precondition(deliveries?.end ?? tail <= tail, "a delivery key is beyond \(tail)")
    if let producer { producers?.checkInvariants(of: producer, tail: tail) }
  }
}
