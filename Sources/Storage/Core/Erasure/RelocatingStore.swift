// The Engine's interface to a store that erases bytes by copying shards (docs/decisions/055-relocation.md).
import Wire

package protocol RelocatingStore: Sendable {
  /// Call this before any shard is opened. Until then, erased records are only purged once they are trimmed.
  func startRelocations(_ policy: RelocationPolicy)

  /// Deletes the retired pools that are empty, and replies on any executor with the shards in the others.
  func surveyRetiredPools(reply: @escaping @Sendable ([(shard: ShardID, pool: PoolID)]) -> Void)

  /// Removes the messages of an open shard from a retired pool. The caller repeats the call until it is done.
  /// *(shard's executor; replies there)*
  func evacuate(
    _ shard: ShardID, from pool: PoolID, reply: @escaping @Sendable (ScrubOutcome) -> Void)
}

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
  package let isEnabled: @Sendable () -> Bool
  /// Makes `isEnabled` true on every node.
  package let enable: Enable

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
