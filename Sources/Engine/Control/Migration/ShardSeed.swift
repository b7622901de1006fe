// Writes the initial state snapshot of a migrated shard.
import Wire

/// Only a migration may use this, while it is the log's only writer.
struct ShardSeed: Sendable {
  let log: ShardImport
  let executor: any Executor
  /// The maximum size of one message of the snapshot.
  let partBytesMax: Int

  /// Creates the shard's log with `state` as its first snapshot. Does not change a log that already has messages.
  /// - Parameter run: A random number that is unique to this run.
  func write(_ state: ShardLogState, run: UInt64) async throws(LogError) {
    var ids = MessageIDGenerator(run: run)
    var (first, last) = (UInt64(0), UInt64(0))
    let parts = state.parts(bytesMax: partBytesMax - SnapshotPart.headerBytes)
    for (number, bytes) in parts.enumerated() {
      let part = SnapshotPart(
        shard: state.shard, epoch: state.epoch, previous: 0, first: first, number: number,
        count: parts.count, isFinal: true, bytes: bytes)
      let (id, expected) = (ids.next(), last)
      let sequence = try await persist { log.append(part, after: expected, id: id, reply: $0) }
      guard let sequence else { return }
      last = sequence
      if first == 0 { first = sequence }
    }
  }

  /// Retries `request` for up to 20 attempts. Returns nil if the log already has other messages.
  private func persist<Value: Sendable>(
    _ request: (@escaping @Sendable (Result<Value, ReplicatedLogError>) -> Void) -> Void
  ) async throws(LogError) -> Value? {
    var triesLeft = 20
    while true {
      let result = await withCheckedContinuation { continuation in
        request { continuation.resume(returning: $0) }
      }
      switch result {
      case .success(let value): return value
      case .failure(.sequenceMoved): return nil
      case .failure(.full): throw .full
      case .failure(.refused(let reason)): throw .device(reason)
      case .failure(let error):
        triesLeft -= 1
        guard triesLeft > 0 else { throw .lost("\(error)") }
        await executor.pause(.milliseconds(500))
      }
    }
  }
}
