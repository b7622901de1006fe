// The interface for removing the bytes of deleted shards from a store (docs/design/erasure.md#cascades).
import Wire

package protocol SweepingStore {
  /// Takes the next step, and replies on any thread. The caller repeats the call until it is done, one at a time.
  typealias Sweep = @Sendable (_ reply: @escaping @Sendable (ScrubOutcome) -> Void) -> Void

  /// Returns a sweep that is done once no file has a byte of a shard that was deleted before its first step.
  /// - Parameter isInCatalog: Lets a shared store find the deleted shards that no node has purged yet.
  func makeSweep(isInCatalog: @escaping @Sendable (ShardID) -> Bool) -> Sweep
}
