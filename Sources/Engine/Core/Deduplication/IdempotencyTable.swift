// The idempotency keys of one shard. A retry with the same key and body gets the original offsets for ten minutes.
import Synchronization
import Wire

/// Invariant: the entries are in order of offset.
final class IdempotencyTable {
  private var table: KeyTable
  private let keysMax: Int
  private let mayBorrow: Bool
  private let resources: KeyResources
  /// The number of keys beyond `keysMax` that are deducted from the node's spare keys.
  private var borrowed = 0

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
    table = KeyTable(
      log, kept: limits.idempotencyKept + (ofDeliveries ? DeliveryKey.extraRetention : .zero))
    keysMax = ofDeliveries ? limits.deliveryIDsMax : limits.idempotencyKeysMax
    mayBorrow = !ofDeliveries
    self.resources = resources
    updateBorrowed()
  }

  deinit { resources.spareKeys.add(borrowed, ordering: .relaxed) }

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
    if let known {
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
