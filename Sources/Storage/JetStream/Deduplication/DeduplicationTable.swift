// A replicated shard's deduplication metadata: each producer's latest batches, and recent idempotency keys.
import StorageCore
import Wire

/// Depends only on the log, so all nodes that read the same frames build the same table, apart from the keys
/// of their `KeyAllowance`.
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
  private(set) var keys = ShardKeys()

  package init() {}

  /// - Parameter stamps: must be in offset order.
  package init(_ stamps: [StampedRange]) {
    for stamp in stamps { remember(stamp) }
  }

  mutating func remember(_ stamp: StampedRange) {
    if let batch = stamp.producerPart, let producer = batch.extras.producer {
      producers[producer.id, default: []].append(batch)
      if producers[producer.id]!.count > Self.batchesKept {
        producers[producer.id]!.removeFirst()
      }
    }
    keys.append(keyOf: stamp)
    keys.deliveries.expire(before: stamp.timestamp.earlier(by: Self.deliveriesKept))
    guard stamp.extras.idempotencyKey != nil else { return }
    keys.requests.expire(
      before: stamp.timestamp.earlier(by: Self.keysKept), allowance: KeyAllowance.perShard)
  }

  /// Adds a key from a snapshot.
  mutating func restore(_ key: UnsafeRawBufferPointer, _ use: KeyUse) { keys.append(key, use) }

  /// Drops the producers that have been idle for longer than `producersKept`.
  mutating func forgetIdle(now: Timestamp) {
    let horizon = now.earlier(by: Self.producersKept)
    guard producers.contains(where: { $0.value.last!.timestamp < horizon }) else { return }
    producers = producers.filter { $0.value.last!.timestamp >= horizon }
  }

  /// All entries in offset order. The producer and key of the same frame are merged into one entry.
  var all: [StampedRange] { keys.merged(with: producerStamps) }

  /// In offset order.
  var producerStamps: [StampedRange] {
    producers.values.joined().sorted { $0.offsets.lowerBound < $1.offsets.lowerBound }
  }
}
