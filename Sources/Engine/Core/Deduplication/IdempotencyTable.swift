// The idempotency keys of one shard. A retry with the same key and body gets the original offsets.
import Synchronization
import Wire

extension BodyDigest {
  /// An idempotency key that starts with a control character, so it cannot collide with one from a request header.
  package var internalKey: String { "\u{1}\(String(high, radix: 36)).\(String(low, radix: 36))" }
}

/// Invariant: the entries are in order of offset.
final class IdempotencyTable {
  private var table: KeyTable
  private let keysMax: Int
  private let mayBorrow: Bool
  private let resources: KeyResources
  /// The number of keys beyond `keysMax` that are deducted from the node's spare keys.
  private var borrowed = 0
  /// Whether the table counts in `KeyAllowance.sharingShards`.
  private var isSharing = false

  /// Takes time in proportion to the size of `recovered`.
  init(
    _ recovered: KeyLog = KeyLog(), ofDeliveries: Bool, _ limits: ShardLimits,
    _ resources: KeyResources
  ) {
    var log = recovered
    if resources.shortensKeys, log.keyBytesMax > KeyResources.verbatimBytesMax {
      log = KeyLog()
      for number in recovered.numbers {
        recovered.withEntry(number) { key, use in
          resources.withTableKey(key) { log.append($0, use) }
        }
      }
    }
    keysMax = ofDeliveries ? limits.deliveryIDsMax : limits.idempotencyKeysMax
    // The keys of the allowance always leave room for a new one.
    table = KeyTable(
      log, kept: limits.idempotencyKept + (ofDeliveries ? DeliveryKey.extraRetention : .zero),
      allowanceMax: ofDeliveries ? 0 : min(limits.keyAllowanceMax, keysMax - 1))
    mayBorrow = !ofDeliveries
    self.resources = resources
    updateBorrowed()
  }

  deinit {
    resources.spareKeys.add(borrowed, ordering: .relaxed)
    if isSharing { KeyAllowance.sharingShards.subtract(1, ordering: .relaxed) }
  }

  enum Decision: Equatable {
    case new
    case duplicate(Range<Offset>)
  }

  /// Expires old keys, and then returns whether the request is new or a duplicate.
  /// - Throws: `.idempotencyInProgress` while the original request is not durable yet.
  func classify(
    _ key: String, _ digest: BodyDigest, durable: Offset, now: Timestamp
  ) throws(AppendError) -> Decision {
    let known = key.withKeyBytes { resources.withTableKey($0) { table.find($0, now: now) } }
    // An equal body is taken for a retry only for the minimum time, because a sender may repeat it on purpose.
    if let known, known.timestamp >= table.horizon(at: now) || key != digest.internalKey {
      guard known.digest == digest else { throw .idempotencyMismatch }
      guard known.offsets.upperBound <= durable else { throw .idempotencyInProgress }
      return .duplicate(known.offsets)
    }
    if table.log.count < keysMax { return .new }
    updateBorrowed()
    guard mayBorrow, resources.spareKeys.load(ordering: .relaxed) > 0 else {
      throw .idempotencyFull
    }
    return .new
  }

  func remember(
    _ key: String, _ digest: BodyDigest, at offsets: Range<Offset>, timestamp: Timestamp
  ) {
    let use = KeyUse(digest: digest, offsets: offsets, timestamp: timestamp)
    key.withKeyBytes { resources.withTableKey($0) { table.append($0, use) } }
    updateBorrowed()
  }

  /// Removes the entries of batches at or after `offset` that never became durable.
  func forget(from offset: Offset) {
    table.truncate(at: offset)
    updateBorrowed()
  }

  /// Frees the memory of expired keys, also if no request arrives.
  func sweep(now: Timestamp) {
    table.sweep(now: now)
    updateBorrowed()
  }

  private func updateBorrowed() {
    if mayBorrow, isSharing != (table.log.count > KeyAllowance.freeKeys) {
      isSharing.toggle()
      KeyAllowance.sharingShards.add(isSharing ? 1 : -1, ordering: .relaxed)
    }
    let excess = mayBorrow ? max(0, table.log.count - keysMax) : 0
    guard excess != borrowed else { return }
    resources.spareKeys.add(borrowed - excess, ordering: .relaxed)
    borrowed = excess
  }

  /// The offset after the latest batch.
  var end: Offset? { table.log.last?.offsets.upperBound }

  /// The time at which the oldest key expires.
  var nextCapacityAt: Timestamp? { table.nextCapacityAt }

  /// The entries in order of insertion. Some may have expired.
  var remembered: KeyLog { table.log }
}
