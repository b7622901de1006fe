// Gives the tier its turn for each tiered shard that this node owns.
import EngineCore
import StorageTiering
import Wire

extension Engine {
  /// Nil unless a bucket is configured.
  package var tier: TieredStore? { services.log as? TieredStore }

  package func startTiering() {
    guard let tier else { return }
    for lane in lanes { TierSweeper(engine: self, tier: tier, lane: lane).schedule() }
    let erasures = Confined(DeletedErasureSweeper(self, tier, on: lanes[0]), to: lanes[0])
    DeletedTierSweeper(engine: self, tier: tier, executor: lanes[0], erasures: erasures).schedule()
  }
}

/// Each lane has one sweeper for its shards.
struct TierSweeper: Sendable {
  /// Many logs may need to be opened after a start or a failover, and their takeovers compete with requests.
  private static let opensPerSliceMax = 32

  weak let engine: Engine?
  let tier: TieredStore
  let lane: any Executor

  func schedule() { lane.schedule(after: tier.options.checkInterval) { sweep(after: nil) } }

  /// The pause after each slice keeps the cost per second independent of the number of streams.
  private func sweep(after name: String?) {
    guard let engine, !engine.hasStopped else { return }
    lane.note("looking for records to upload")
    let slice = engine.streams(prefix: "", after: name, limit: engine.settings.retentionSlice)
    var opened = 0
    for (index, stream) in slice.enumerated() {
      if let policy = stream.spec.tier {
        for shard in stream.shards where shard.executor === lane && !shard.isRemoved {
          if maintain(shard, of: stream, policy, engine) { opened += 1 }
        }
      }
      guard opened >= Self.opensPerSliceMax || index + 1 == engine.settings.retentionSlice else {
        continue
      }
      let pause =
        tier.options.checkInterval / 20 + .milliseconds(engine.isClustered ? 10 * opened : 0)
      lane.schedule(after: pause) { sweep(after: stream.name) }
      return
    }
    schedule()
  }

  /// Returns whether it opens the shard's log.
  private func maintain(_ shard: Shard, of stream: Stream, _ policy: TierPolicy, _ engine: Engine)
    -> Bool
  {
    guard engine.home(of: shard) == .here else {
      tier.disown(shard.id)
      return false
    }
    let owner = engine.owner(of: shard)
    let assignment = TierAssignment(
      stream: stream.name, policy: policy,
      retention: stream.spec.retention.share(of: stream.shards.count),
      confirm: owner.confirmForStore,
      mayMerge: { [weak shard] in
        // An erasure would have to search the merged objects again.
        shard?.erasureMask == nil
      })
    // What the tier knows of a log that was closed while idle is still true.
    let isKnown = owner.isOpen || owner.idleSince != nil
    guard !isKnown || tier.maintain(shard.id, assignment), !owner.isOpen else { return false }
    owner.whenOpen { if $0.failure == nil { _ = tier.maintain(shard.id, assignment) } }
    return true
  }
}
