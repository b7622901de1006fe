// The interface of a store that cannot rewrite records, and so removes erased ones only after a trim.
import Wire

package protocol PurgingStore: ScrubbingStore {
  /// The offset below which `scrub` can remove every record, or nil if the shard is not open. *(shard's executor)*
  func retainedFrom(_ shard: ShardID) -> Offset?
}
