// The Engine's interface to a store that erases bytes by copying shards (docs/design/erasure.md#relocation).
import Wire

package protocol RelocatingStore: Sendable {
  /// Call this before any shard is opened.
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
  package typealias Enable =
    @Sendable (any Executor, _ reply: @escaping @Sendable (MetaError?) -> Void) -> Void

  /// Whether any shard may have been relocated. Until then, opening and creating a shard need fewer requests.
  package let isEnabled: @Sendable () -> Bool
  /// Makes `isEnabled` true on every node.
  package let enable: Enable

  package init(isEnabled: @escaping @Sendable () -> Bool, enable: @escaping Enable) {
    self.isEnabled = isEnabled
    self.enable = enable
  }

  /// A policy that never changes. Unless it is enabled, erasures fail.
  package init(isEnabled: Bool) {
    self.isEnabled = { isEnabled }
    enable = { _, reply in reply(isEnabled ? nil : .failed("this store relocates no shards")) }
  }
}
