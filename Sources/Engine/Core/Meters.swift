// The Engine's counters for `/metrics`.
import Synchronization
import Wire

package final class Meters: Sendable {
  package let records = Atomic<Int>(0)
  /// The number of idempotency key claims.
  let claims = Atomic<Int>(0)
  /// The number of batches that were rejected because their metadata did not match their bytes.
  package let misdescribed = Atomic<Int>(0)
  package let streamsCreated = Atomic<Int>(0)
  package let streamsDeleted = Atomic<Int>(0)
  package let streamsExpired = Atomic<Int>(0)
  package let silentStreamsClosed = Atomic<Int>(0)
  package let unsettledRecordsExpired = Atomic<Int>(0)
  package let shardsClosed = Atomic<Int>(0)
  /// The records that subscriptions have delivered, and their approximate stored size.
  package let deliveredRecords = Atomic<Int>(0)
  package let deliveredBytes = Atomic<Int>(0)
  package let activity = ActivityTracker()

  package func count(_ delivery: Delivery) {
    var bytes = 0
    for piece in delivery.pieces {
      let chunk = piece.chunk
      bytes += chunk.byteCount * piece.picks.count / max(1, chunk.end.distance(from: chunk.start))
    }
    deliveredRecords.wrappingAdd(delivery.recordCount, ordering: .relaxed)
    deliveredBytes.wrappingAdd(bytes, ordering: .relaxed)
  }
}

/// Counts the bytes in the chunk caches of all subscriptions on a node.
package final class CacheBudget: Sendable {
  static let bytesMax = 256 << 20
  private let bytes = Atomic<Int>(0)
  package func add(_ count: Int) { bytes.wrappingAdd(count, ordering: .relaxed) }
  package var isExceeded: Bool { bytes.load(ordering: .relaxed) > Self.bytesMax }
}
