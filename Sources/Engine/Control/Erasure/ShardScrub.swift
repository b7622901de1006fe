// One attempt to remove the erased records of a shard that this node owns.
import Wire

struct ShardScrub: Sendable {
  struct Progress: Sendable {
    /// The ID up to which the records are removed, or 0.
    var through: UInt64 = 0
    /// The reason that the target was not reached.
    var failure: ScrubFailure?
  }

  let engine: Engine
  let shard: Shard
  let erasures: StreamErasures
  /// The ID of the latest erasure to remove.
  let target: UInt64

  /// Replies on the shard's executor.
  func start(reply: @escaping @Sendable (Progress) -> Void) {
    shard.executor.execute {
      scrub(through: target) { outcome in
        guard case .waiting(let failure) = outcome else { return reply(Progress(through: target)) }
        reply(Progress(failure: failure))
      }
    }
  }

  private func scrub(through id: UInt64, reply: @escaping @Sendable (ScrubOutcome) -> Void) {
    scrubOwnStorage(through: id) { outcome in
      guard outcome.isDone, let tier = engine.tier else { return reply(outcome) }
      tier.scrubCopies(of: shard.id, keys: erasures.maskOfAllOffsets(through: id), reply: reply)
    }
  }

  private func scrubOwnStorage(
    through id: UInt64, reply: @escaping @Sendable (ScrubOutcome) -> Void
  ) {
    guard let mask = erasures.mask(ofShard: shard.index, through: id) else { return reply(.done) }
    guard let store = engine.services.log as? any ScrubbingStore else {
      return reply(.waiting(.unsupportedStore))
    }
    guard engine.home(of: shard) == .here else {
      return reply(.waiting(.shardMoving))
    }
    engine.owner(of: shard).whenOpen { opened in
      if let error = opened.failure {
        return reply(.waiting(.openFailed(error)))
      }
      store.scrub(shard.id, mask: mask, reply: reply)
    }
  }
}
