// The Engine's counters for `/metrics`.
import Storage
import Synchronization

final class Meters: Sendable {
  let records = Atomic<Int>(0)
  /// The number of idempotency key claims.
  let claims = Atomic<Int>(0)
  /// The number of batches that were rejected because their metadata did not match their bytes.
  let misdescribed = Atomic<Int>(0)
  let streamsCreated = Atomic<Int>(0)
  let streamsDeleted = Atomic<Int>(0)
}
