// Closes the pooled shards that are not in use, so that they cost no polling and no work at a handover.
import Wire

/// Each lane has one closer. The next request reopens a shard.
struct IdleShardCloser: Sendable {
  /// Each close writes a snapshot, so this limits the load on NATS.
  private static let closesPerStepMax = 32

  weak let engine: Engine?
  let pools: any LogPools
  let lane: any Executor

  func schedule() {
    lane.schedule(after: pools.options.idleAfter / 4) {
      guard let engine, !engine.hasStopped else { return }
      close(pools.idleShards(on: lane)[...])
    }
  }

  private func close(_ candidates: ArraySlice<ShardID>) {
    guard let engine, !engine.hasStopped else { return }
    lane.note("closing idle shards")
    var (remaining, closed) = (candidates, 0)
    while closed < Self.closesPerStepMax, let id = remaining.popFirst() {
      guard pools.isIdle(id), let entry = engine.services.cluster?.shards[id],
        mayClose(entry, engine)
      else { continue }
      let local = entry.shard.local.value
      guard local.owner?.releaseIfIdle() == true else { continue }
      pools.countIdleClose()
      closed += 1
    }
    guard !remaining.isEmpty else { return schedule() }
    lane.schedule(after: pools.options.idleAfter / 240) { [remaining] in close(remaining) }
  }

  /// A loaded subscription, a query and a connector rely on their open journal to prove that they are the only owner.
  private func mayClose(_ entry: ShardIndex.Entry, _ engine: Engine) -> Bool {
    guard let name = entry.subscription else { return entry.stream != nil }
    guard let subscription = engine.catalog.subscriptions.entry(named: name),
      subscription.journal === entry.shard
    else { return false }
    return subscription.local.owner?.isUnloaded ?? true
  }
}
