// All idempotency keys of one shard, as a store passes them to the shard's owner.
import Wire

package struct ShardKeys: Sendable {
  /// The keys from `Idempotency-Key` headers.
  package var requests = KeyLog()
  /// Delivery keys, which expire much later.
  package var deliveries = KeyLog()

  package init() {}

  package var count: Int { requests.count + deliveries.count }

  /// Keys of each kind must be added in offset order.
  package mutating func append(_ key: UnsafeRawBufferPointer, _ use: KeyUse) {
    if DeliveryKey.matches(key) { deliveries.append(key, use) } else { requests.append(key, use) }
  }

  /// Adds the key of `stamp`, if it has one.
  package mutating func append(keyOf stamp: StampedRange) {
    guard let key = stamp.extras.idempotencyKey, let digest = stamp.extras.digest else { return }
    let use = KeyUse(digest: digest, offsets: stamp.offsets, timestamp: stamp.timestamp)
    key.withKeyBytes { append($0, use) }
  }

  /// Returns the keys and `others` in offset order, with one element per frame. The result takes several times as much
  /// memory as the keys do.
  package func merged(with others: [StampedRange]) -> [StampedRange] {
    guard count > 0 else { return others }
    var all = others + requests.stamps + deliveries.stamps
    all.sort { $0.offsets.lowerBound < $1.offsets.lowerBound }
    return all.reduce(into: []) { merged, stamp in
      guard merged.last?.offsets == stamp.offsets else { return merged.append(stamp) }
      merged[merged.count - 1].extras.idempotencyKey = stamp.extras.idempotencyKey
    }
  }
}

extension KeyLog {
  fileprivate var stamps: [StampedRange] {
    numbers.map { withEntry($0, StampedRange.init(key:_:)) }
  }
}

extension StampedRange {
  package init(key: UnsafeRawBufferPointer, _ use: KeyUse) {
    self.init(
      extras: FrameExtras(idempotencyKey: String(decoding: key, as: UTF8.self), digest: use.digest),
      offsets: use.offsets, timestamp: use.timestamp)
  }

  /// This entry without its key, or nil if it has no producer.
  package var producerPart: StampedRange? {
    guard extras.producer != nil else { return nil }
    var part = self
    part.extras.idempotencyKey = nil
    return part
  }
}
