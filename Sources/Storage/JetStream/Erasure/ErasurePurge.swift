// Removes erased records from NATS, which cannot rewrite a message, by purging them once they are trimmed.
import StorageCore
import Wire

/// An ordinary trim may postpone its purge indefinitely and ignores failures. This purge is forced and confirmed.
/// The methods run on the shard's executor.
struct ErasurePurge: Sendable {
  private static let pollInterval = Duration.milliseconds(50)
  private static let pollsMax = 100
  private static let notOpen = ScrubOutcome.waiting("The shard is being reopened.")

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
    guard let (shard, state) = open else { return reply(Self.notOpen) }
    guard state.keptOffset >= end else {
      let last = Offset(end.rawValue - 1)
      let limit = state.index.end(ofRangeContaining: last).map { "offset \($0)" } ?? "its tail"
      return reply(
        .waiting(
          "NATS holds the records until retention or tiering passes them. To finish sooner, enable "
            + "tiering with a short local window, or trim the shard up to \(limit)."))
    }
    if state.snapshot.position < state.keptFrom { shard.requestSnapshot() }
    purge(onceSnapshotCovers: state.keptFrom, pollsLeft: Self.pollsMax)
  }

  /// The next owner replays the messages after the last snapshot, so those cannot be purged.
  private func purge(onceSnapshotCovers position: Int, pollsLeft: Int) {
    guard let (shard, state) = open else { return reply(Self.notOpen) }
    guard state.snapshot.position >= position else {
      guard pollsLeft > 0 else {
        return reply(.waiting("NATS has not stored the state snapshot that precedes the purge."))
      }
      loop.executor.schedule(after: Self.pollInterval) {
        purge(onceSnapshotCovers: position, pollsLeft: pollsLeft - 1)
      }
      return
    }
    shard.messages.purgeFrames(below: min(state.keptSequence, state.snapshot.first)) { result in
      reply(result.error.map { .waiting("NATS has not confirmed the purge: \($0).") } ?? .done)
    }
  }
}
