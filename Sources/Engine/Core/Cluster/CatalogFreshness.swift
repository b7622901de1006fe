// Tracks whether this node may have missed an erasure, because it was stalled or had no quorum.
import Synchronization
import Wire

/// An erasure waits only for the nodes that are alive. Any other node reloads the catalog before it yields records.
package final class CatalogFreshness: Sendable {
  /// Shorter than the time for which an erasure waits for a silent node.
  private static let silenceMax = Duration.seconds(3)

  /// The monotonic time in milliseconds at which no change had been missed, or `.max` before the first `tick`.
  private let currentAt = Atomic<Int64>(.max)
  private let isReloading = Atomic(false)

  func isOutdated(at now: Duration) -> Bool {
    (now - Self.silenceMax).milliseconds > currentAt.load(ordering: .acquiring)
  }

  /// Call this several times per second on the first lane, while the node has a quorum.
  package func tick(in engine: Engine) {
    let now = engine.services.time.monotonic
    guard isOutdated(at: now) else {
      return currentAt.store(now.milliseconds, ordering: .releasing)
    }
    guard !isReloading.exchange(true, ordering: .relaxed) else { return }
    reload(in: engine, on: engine.lanes[0]) { [self] _ in
      isReloading.store(false, ordering: .relaxed)
    }
  }

  func reload(
    in engine: Engine, on executor: any Executor, then: @escaping @Sendable (CatalogError?) -> Void
  ) {
    let start = engine.services.time.monotonic
    engine.catalog.catchUp(on: executor) { [self] error in
      if error == nil { currentAt.max(start.milliseconds, ordering: .releasing) }
      then(error)
    }
  }
}
