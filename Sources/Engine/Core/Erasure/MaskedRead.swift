// Reads a shard and hides its erased records.
import Wire

/// The mask is applied just before the reply, so it includes the erasures that were requested during the read.
struct MaskedRead: Sendable {
  let engine: Engine
  let shard: Shard
  let from: Offset
  let bytesMax: Int
  let executor: any Executor
  let reply: @Sendable (ReadOutcome) -> Void

  func start() {
    let completed = shard.erasures?.completedThrough ?? 0
    engine.readStored(shard, from: from, bytesMax: bytesMax, on: executor) { outcome in
      // In a cluster, the owner observes the read.
      if case .failed(let error) = outcome, engine.services.cluster == nil {
        engine.services.suspect(shard, at: from, after: error)
      }
      // A tier commits a trim before the owner publishes it. No later call may report an earlier start than this one.
      if case .trimmed(let earliest) = outcome, earliest <= shard.tail, engine.isTiered(shard) {
        shard.advance(earliest: earliest)
      }
      guard case .frames(let chunk) = outcome else { return reply(outcome) }
      guard let freshness = engine.services.cluster?.freshness,
        freshness.isOutdated(at: engine.services.time.monotonic)
      else { return finish(chunk, readAfter: completed) }
      freshness.reload(in: engine, on: executor) { error in
        guard error != nil else { return finish(chunk, readAfter: completed) }
        reply(.failed(.catalogOutdated))
      }
    }
  }

  private func finish(_ chunk: FrameChunk, readAfter completed: UInt64) {
    guard let erasures = shard.erasures else { return reply(.frames(chunk)) }
    // The chunk may predate the removal of records whose mask is gone.
    guard erasures.completedThrough == completed else { return start() }
    reply(.frames(erasures.masked(chunk)))
  }
}

extension LogError {
  /// The node may have missed an erasure, so it must not yield records.
  package static let catalogOutdated = LogError.lost(
    "this node was unreachable, and cannot reload the catalog yet")
}
