// Records that another store has taken over from this one.
import Synchronization
import Wire

/// A replaced store serves reads, but rejects appends and runs no webhooks or connectors. Its successor would lack
/// those records, and would repeat those deliveries. Thread-safe.
package final class StoreReplacement: Sendable {
  private let isReplaced = Atomic(false)
  private let watchers = Mutex<[@Sendable () -> Void]>([])

  package var hasHappened: Bool { isReplaced.load(ordering: .acquiring) }

  /// Cannot be undone while the process runs.
  package func announce() {
    guard !isReplaced.exchange(true, ordering: .acquiringAndReleasing) else { return }
    for watcher in watchers.withLock({ $0 }) { watcher() }
  }

  func watch(_ watcher: @escaping @Sendable () -> Void) {
    watchers.withLock { $0.append(watcher) }
  }

  /// Journals and system streams stay writable, so that consumers can drain the store and an audit remains complete.
  func rejectsAppends(to shard: Shard) -> Bool {
    hasHappened && shard.streamName.map { !ResourceName.isSystemStream($0) } == true
  }
}

extension Engine {
  package var replacement: StoreReplacement { services.replacement }
}
