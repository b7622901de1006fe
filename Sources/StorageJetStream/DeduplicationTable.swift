// A replicated shard's deduplication metadata: each producer's latest batches, and recent idempotency keys.
import DequeModule
import StorageCore
import Wire

/// Depends only on the log, so all nodes that read the same frames build the same table.
package struct DeduplicationTable: Sendable {
  /// The number of batches per producer that can be deduplicated.
  static let batchesKept = 5
  /// The minimum time for which idempotency keys are kept.
  static let keysKept = Duration.seconds(660)
  static let deliveriesKept = keysKept + DeliveryKey.extraRetention
  /// The minimum time for which an idle producer's batches are kept.
  static let producersKept = Duration.seconds(7 * 86_400)

  /// In offset order, with the idempotency key removed from each entry.
  private var producers: [String: [StampedRange]] = [:]
  /// In offset order, with the producer removed from each entry.
  private var keys: Deque<StampedRange> = []
  /// Like `keys`, for delivery keys, which expire later.
  private var deliveries: Deque<StampedRange> = []

  package init() {}

  /// - Parameter stamps: must be in offset order.
  package init(_ stamps: [StampedRange]) {
    for stamp in stamps { remember(stamp) }
  }

  mutating func remember(_ stamp: StampedRange) {
    if let producer = stamp.extras.producer {
      var batch = stamp
      batch.extras.idempotencyKey = nil
      producers[producer.id, default: []].append(batch)
      if producers[producer.id]!.count > Self.batchesKept {
        producers[producer.id]!.removeFirst()
      }
    }
    while let oldest = deliveries.first,
      oldest.timestamp < stamp.timestamp.earlier(by: Self.deliveriesKept)
    {
      deliveries.removeFirst()
    }
    guard let text = stamp.extras.idempotencyKey else { return }
    var key = stamp
    key.extras.producer = nil
    if DeliveryKey.matches(text) {
      Self.add(key, to: &deliveries, kept: Self.deliveriesKept)
    } else {
      Self.add(key, to: &keys, kept: Self.keysKept)
    }
  }

  private static func add(_ key: StampedRange, to keys: inout Deque<StampedRange>, kept: Duration) {
    if keys.last?.timestamp.isFarAhead(of: key.timestamp) == true {
      // The clock was set back. A key with a future timestamp would keep all later keys from expiring.
      for index in keys.indices {
        keys[index].timestamp = min(keys[index].timestamp, key.timestamp)
      }
    }
    keys.append(key)
    let horizon = key.timestamp.earlier(by: kept)
    while keys[0].timestamp < horizon { keys.removeFirst() }
  }

  /// Drops the producers that have been idle for longer than `producersKept`.
  mutating func forgetIdle(now: Timestamp) {
    let horizon = now.earlier(by: Self.producersKept)
    guard producers.contains(where: { $0.value.last!.timestamp < horizon }) else { return }
    producers = producers.filter { $0.value.last!.timestamp >= horizon }
  }

  /// All entries in offset order. The producer and key of the same frame are merged into one entry.
  var all: [StampedRange] {
    var all = Array(producers.values.joined())
    all += keys
    all += deliveries
    all.sort { $0.offsets.lowerBound < $1.offsets.lowerBound }
    var merged: [StampedRange] = []
    merged.reserveCapacity(all.count)
    for stamp in all {
      guard let last = merged.last, last.offsets == stamp.offsets else {
        merged.append(stamp)
        continue
      }
      merged[merged.count - 1].extras = FrameExtras(
        producer: last.extras.producer ?? stamp.extras.producer,
        idempotencyKey: last.extras.idempotencyKey ?? stamp.extras.idempotencyKey,
        digest: last.extras.digest)
    }
    return merged
  }
}
