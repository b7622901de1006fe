// Holds a node's relocation policy, and limits the node to one large copy at a time.
import StorageCore
import Synchronization
import Wire

/// What the event loops of one node share. Thread-safe.
final class Relocations: Sendable {
  private let current = Mutex(RelocationPolicy(isEnabled: false))
  private let isTurnTaken = Atomic(false)
  let listing = CopyListing()

  var policy: RelocationPolicy { current.withLock { $0 } }
  var isEnabled: Bool { policy.isEnabled() }

  func start(_ policy: RelocationPolicy) { current.withLock { $0 = policy } }

  /// Returns false if another large shard is being searched or copied.
  func takeTurn() -> Bool { !isTurnTaken.exchange(true, ordering: .acquiringAndReleasing) }
  func endTurn() { isTurnTaken.store(false, ordering: .releasing) }
}
