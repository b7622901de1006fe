// The owner's mind: gives batches their offsets, tells repeated ones, and takes back what never became durable.
//
// No clocks, stores or waiters: `ShardOwner` brings those.
import Storage
import Wire

/// Limits of what one shard remembers.
public struct ShardLimits: Sendable {
  public var producersMax = 100_000
  public var producerIdleMin = Duration.seconds(86_400)
  public var idempotencyKeysMax = 1_000_000
  public var idempotencyKept = Duration.seconds(600)
  public init() {}
}

/// A class, so that its owner changes it in place.
final class ShardCore {
  let shard: ShardID
  let epoch: Epoch
  /// The next offset to be given.
  private(set) var tail: Offset
  /// Everything before it is durable.
  private(set) var durable: Offset
  private(set) var lastTimestamp: Timestamp
  private let limits: ShardLimits
  /// Made on first use: most shards see no stamps.
  private var producers: ProducerTable?
  private var idempotency: IdempotencyTable?

  init(shard: ShardID, epoch: Epoch, recovery: ShardRecovery, limits: ShardLimits) {
    self.shard = shard
    self.epoch = epoch
    self.limits = limits
    tail = recovery.summary.tail
    durable = recovery.summary.tail
    lastTimestamp = recovery.lastTimestamp
    for stamp in recovery.stamps {
      remember(stamp.extras, at: stamp.offsets, timestamp: stamp.timestamp)
    }
  }

  enum Staged {
    /// A new frame; append it to the log. Its records are the shard's next.
    case frame(Frame)
    /// The batch stands here already, perhaps not durable yet.
    case duplicate(Range<Offset>)
  }

  /// Gives `draft` the next offsets, unless its stamps say that it is not new or `condition` does not hold.
  /// Refused batches change nothing.
  func stage(
    _ draft: consuming FrameDraft, if condition: AppendCondition, now: Timestamp
  ) throws(AppendError) -> Staged {
    precondition(durable <= tail, "durable \(durable), tail \(tail)")
    let isStamped = !draft.flags.isDisjoint(with: [.producer, .idempotency])
    let extras = isStamped ? draft.extras : .none
    if isStamped, let known = try judge(extras, condition, now: now) { return .duplicate(known) }
    if let expected = condition.expectedTail, expected != tail { throw .tailMoved(tail: tail) }
    if let producer = extras.producer { try producers?.makeRoom(for: producer.id, now: now) }

    // Ordinary skew is hidden. After a larger step the clock is believed, or one wrong timestamp would stick.
    let timestamp = lastTimestamp.isFarAhead(of: now) ? now : max(now, lastTimestamp)
    let frame = draft.seal(shard: shard, baseOffset: tail, epoch: epoch, timestamp: timestamp)
    if isStamped { remember(extras, at: tail..<frame.endOffset, timestamp: timestamp) }
    lastTimestamp = timestamp
    tail = frame.endOffset
    return .frame(frame)
  }

  private func judge(
    _ extras: FrameExtras, _ condition: AppendCondition, now: Timestamp
  ) throws(AppendError) -> Range<Offset>? {
    guard let digest = extras.digest else { return nil }
    if let producer = extras.producer {
      if producers == nil, condition.order != nil { producers = ProducerTable(limits) }
      if producers != nil,
        case .duplicate(let offsets) = try producers!.judge(producer, digest, condition, now: now)
      {
        return offsets
      }
    }
    if let key = extras.idempotencyKey, idempotency != nil,
      case .duplicate(let offsets) = try idempotency!.judge(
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
    if let key = extras.idempotencyKey {
      if idempotency == nil {
        idempotency = IdempotencyTable(
          keysMax: limits.idempotencyKeysMax, kept: limits.idempotencyKept)
      }
      idempotency!.remember(key, digest, at: offsets, timestamp: timestamp)
    }
  }

  // MARK: Producers

  /// What a producer's batch has to wait for; nil: nothing.
  func early(_ stamp: ProducerStamp, _ order: ProducerOrder) -> Early? {
    (producers ?? ProducerTable(limits)).early(stamp, order)
  }

  func refuse(_ stamp: ProducerStamp) { producers?.refuse(stamp) }

  func trace(of producer: String) -> ProducerTrace? { producers?.trace(of: producer) }

  /// The latest batches of every producer, by producer ID.
  var producerTraces: [(producer: String, trace: ProducerTrace)] { producers?.traces ?? [] }

  /// Batches of `producer` below `epoch` are refused from now on. Returns where its last one lies, durable or not.
  func claim(
    _ producer: String, epoch: UInt64, now: Timestamp
  ) throws(AppendError) -> ProducerPlace? {
    if producers == nil { producers = ProducerTable(limits) }
    try producers!.makeRoom(for: producer, now: now)
    return try producers!.claim(producer, epoch: epoch, now: now)
  }

  /// Where the last durable batch of `producer` lies.
  func place(of producer: String) -> ProducerPlace? {
    producers?.place(of: producer, durable: durable)
  }

  /// When there is room again for what was refused by `error`, if that was for want of it.
  func nextRoom(after error: AppendError) -> Timestamp? {
    switch error {
    case .producersFull: producers?.nextRoom
    case .idempotencyFull: idempotency?.nextRoom
    default: nil
    }
  }

  /// The idempotency keys under which records of this shard were appended.
  var rememberedKeys: [IdempotencyTable.Entry] { idempotency?.remembered ?? [] }

  /// The log holds everything before `offset`.
  func commit(upTo offset: Offset) {
    precondition(durable <= offset && offset <= tail, "\(durable), \(offset), \(tail)")
    durable = offset
  }

  /// Forgets what was staged and is not durable: the next batch gets those offsets.
  func rollBack() {
    producers?.forget(from: durable)
    idempotency?.forget(from: durable)
    tail = durable
  }
}
