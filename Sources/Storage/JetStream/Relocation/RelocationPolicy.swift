// Connects relocations to the feature gate, and limits a node to one large copy at a time.
import StorageCore
import Synchronization
import Wire

/// Both functions are called on any thread.
package struct RelocationPolicy: Sendable {
  package enum Refusal: Sendable {
    /// Some node cannot read relocated logs. The text has full sentences.
    case unsupported(String)
    case failed(String)
  }
  package typealias Enable =
    @Sendable (any Executor, _ reply: @escaping @Sendable (Refusal?) -> Void) -> Void

  /// Whether any shard may have been relocated.
  let isEnabled: @Sendable () -> Bool
  /// Makes `isEnabled` true on every node.
  let enable: Enable

  package init(isEnabled: @escaping @Sendable () -> Bool, enable: @escaping Enable) {
    self.isEnabled = isEnabled
    self.enable = enable
  }

  /// A policy that never changes.
  package init(isEnabled: Bool) {
    self.isEnabled = { isEnabled }
    enable = { _, reply in reply(isEnabled ? nil : .unsupported("Relocation is not enabled.")) }
  }
}

/// What the event loops of one node share. Thread-safe.
final class Relocations: Sendable {
  private let current = Mutex(RelocationPolicy(isEnabled: false))
  private let isTurnTaken = Atomic(false)

  var policy: RelocationPolicy { current.withLock { $0 } }
  var isEnabled: Bool { policy.isEnabled() }

  func start(_ policy: RelocationPolicy) { current.withLock { $0 = policy } }

  /// Returns false if another large shard is being searched or copied.
  func takeTurn() -> Bool { !isTurnTaken.exchange(true, ordering: .acquiringAndReleasing) }
  func endTurn() { isTurnTaken.store(false, ordering: .releasing) }
}
