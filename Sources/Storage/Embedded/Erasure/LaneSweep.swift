// Confirms that the segments and log frames of a lane's deleted shards are gone.
import StorageCore
import Wire

/// Confined to the lane's executor.
private final class LaneSweep {
  private enum Phase {
    case new
    /// A checkpoint deletes a shard's segments once none of its frames is queued for the log.
    case deletingSegments(Set<ShardID>)
    case overwritingLog(pass: Int)
    case done
  }

  private var phase = Phase.new

  /// Returns nil once the sweep is done.
  func advance(_ lane: Lane) -> ScrubFailure? {
    if case .done = phase { return nil }
    if let obstacle = lane.scrubber.obstacle { return obstacle }
    switch phase {
    case .new: phase = .deletingSegments(Set(lane.checkpoints.pendingDeletions.shards))
    case .deletingSegments(let shards):
      guard shards.isDisjoint(with: lane.checkpoints.pendingDeletions.shards) else {
        lane.checkpoints.request()
        return .sweeping
      }
      phase = .overwritingLog(pass: lane.eraser.requestPass())
    case .overwritingLog(let pass):
      guard lane.eraser.completedPasses >= pass else {
        return lane.eraser.isFailing ? .walNotOverwritten : .sweeping
      }
      phase = .done
    case .done: break
    }
    return advance(lane)
  }
}

extension EmbeddedStore: SweepingStore {
  package func makeSweep(isInCatalog: @escaping @Sendable (ShardID) -> Bool) -> Sweep {
    let sweeps = lanes.map { (lane: $0, sweep: Confined(LaneSweep(), to: $0.executor)) }
    return { reply in
      let all = JoinAll<ScrubFailure?>(sweeps.count) { failures in
        reply(failures.compactMap { $0 }.first.map { .waiting($0) } ?? .done)
      }
      for (index, (lane, sweep)) in sweeps.enumerated() {
        lane.executor.execute { all.finish(index, sweep.value.advance(lane.value)) }
      }
    }
  }
}
