// Purges erased records from NATS once they are trimmed, while some node does not support relocation.
import StorageCore
import Wire

/// An ordinary trim may postpone its purge indefinitely and ignores failures. This purge is forced and confirmed.
/// The methods run on the shard's executor.
struct ErasurePurge: Sendable {
  private static let pollInterval = Duration.milliseconds(50)
  private static let pollsMax = 100

  let id: ShardID
  let loop: Confined<StoreLoop>
  let reply: @Sendable (ScrubOutcome) -> Void

  private var open: (shard: ReplicatedShard, state: ShardLogState)? {
    guard let shard = loop.value.shards[id], let writer = shard.writer, writer.end == nil else {
      return nil
    }
    return (shard, writer.state)
  }

  /// Purges every message with a record before `end`.
  func start(before end: Offset) {
    guard let (shard, state) = open else { return reply(.waiting(.shardReopening)) }
    guard state.keptOffset >= end else {
      let last = Offset(end.rawValue - 1)
      return reply(.waiting(.retained(until: state.index.end(ofRangeContaining: last))))
    }
    if state.snapshot.position < state.keptFrom { shard.requestSnapshot() }
    purge(onceSnapshotCovers: state.keptFrom, pollsLeft: Self.pollsMax)
  }

  /// The next owner replays the messages after the last snapshot, so those cannot be purged.
  private func purge(onceSnapshotCovers position: Int, pollsLeft: Int) {
    guard let (shard, state) = open else { return reply(.waiting(.shardReopening)) }
    guard state.snapshot.position >= position else {
      guard pollsLeft > 0 else {
        return reply(.waiting(.snapshotNotStored))
      }
      loop.executor.schedule(after: Self.pollInterval) {
        purge(onceSnapshotCovers: position, pollsLeft: pollsLeft - 1)
      }
      return
    }
    shard.messages.purgeFrames(below: min(state.keptSequence, state.snapshot.first)) { result in
      reply(result.failure.map { .waiting(.purgeFailed($0)) } ?? .done)
    }
  }
}
