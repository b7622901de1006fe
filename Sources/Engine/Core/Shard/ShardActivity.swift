// The counters in a shard's handle from which its statistics are computed.
import Synchronization
import Wire

/// The shard's owner writes these counters once per commit, and any thread may read them.
package struct ShardActivity: ~Copyable, Sendable {
  /// The records and bytes that were committed since the last sample.
  let newRecords = Atomic<Int>(0)
  let newBytes = Atomic<Int>(0)
  /// Whether the shard is in the tracker's list of changed shards.
  let isListed = Atomic<Bool>(false)
  /// The part of the node's stored bytes that the tracker attributes to this shard.
  let countedBytes = Atomic<Int>(0)
  /// In a cluster, the placement under which this node last found the shard open or without a log. The handle's offsets
  /// are not reliable while this is 0.
  package let verifiedPlacement = Atomic<UInt64>(0)
  private let lastRecordMilliseconds = Atomic<Int64>(.min)

  /// The timestamp of the last record that was appended, even if it was trimmed since.
  package var lastRecordAt: Timestamp? {
    let milliseconds = lastRecordMilliseconds.load(ordering: .relaxed)
    return milliseconds == .min ? nil : Timestamp(milliseconds: milliseconds)
  }

  package func setLastRecord(at time: Timestamp) {
    lastRecordMilliseconds.store(time.milliseconds, ordering: .relaxed)
  }
}
