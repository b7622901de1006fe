// The interface for removing the bytes of erased records from a store.
import Wire

package protocol ScrubbingStore {
  /// Replaces the records that `mask` matches with placeholders, in every file or object of an open shard. The caller
  /// repeats the call until it is done, one at a time for each shard. *(shard's executor; replies there)*
  func scrub(_ shard: ShardID, mask: ErasureMask, reply: @escaping @Sendable (ScrubOutcome) -> Void)
}

package enum ScrubOutcome: Sendable, Equatable {
  /// The store no longer holds any byte of the records.
  case done
  /// Tells the user what the removal waits for, in a full sentence.
  case waiting(String)
}
