// The interface of a store that may be able to remove erased records only after a trim.
import Wire

package protocol PurgingStore: ScrubbingStore {
  /// The offset below which `scrub` can remove every record, or nil if the shard is not open or no trim is needed.
  /// *(shard's executor)*
  func retainedFrom(_ shard: ShardID) -> Offset?
}
