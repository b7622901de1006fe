// Opens the shards that no request has opened since a restart or failover, so that retention applies to them.
import EngineCore
import Wire

/// A cluster's store knows a shard's records only after the shard was opened on this node, so the retention sweep finds
/// nothing to trim before that. There is one opener per lane, confined to that lane.
///
/// Shards without a log stay closed, because opening one would create a NATS stream for it.
package final class IdleShardOpener {
  /// Limits the takeovers that compete with requests after a failover.
  private static let concurrentMax = 8
  /// Another node can create a log without a change of placement here, while the nodes' views differ.
  private static let recheckInterval = Duration.seconds(600)
  /// For the same reason, a shard that was closed while idle may have records that this node does not know.
  private static let reopenInterval = Duration.seconds(86_400)
  /// A round ends at either limit, and the next one continues after its last stream.
  private static let roundMax = (streams: 10_000, shards: 256)

  private var lastStream: String?
  private weak var engine: Engine?
  private let lane: any Executor
  /// Shards that had no log when they were checked, which was under `checked.placement` and after `checked.since`.
  private var withoutLog: Set<ShardID> = []
  private var checked = (placement: UInt64(0), since: Duration.zero)

  package init(_ engine: Engine, on lane: any Executor) {
    self.engine = engine
    self.lane = lane
  }

  /// Schedules the next round. Rounds do not overlap, and end when the Engine stops.
  package func schedule() {
    guard let engine, !engine.hasStopped else { return }
    let opener = Confined(self, to: lane)
    lane.schedule(after: engine.settings.retentionInterval) { opener.value.startRound() }
  }

  private func startRound() {
    guard let engine, let cluster = engine.services.cluster else { return }
    let now = engine.services.time.monotonic
    if cluster.placement != checked.placement || now - checked.since > Self.recheckInterval {
      withoutLog = []
      checked = (cluster.placement, now)
    }
    var shards = engine.connectors(prefix: "", after: nil, limit: .max).flatMap(\.log.shards)
      .filter(needsOpening)
    let shardsMax = shards.count + Self.roundMax.shards
    let streams = engine.streams(prefix: "", after: lastStream, limit: Self.roundMax.streams)
    lastStream = streams.count == Self.roundMax.streams ? streams.last?.name : nil
    for stream in streams where stream.spec.retention != Retention(age: nil, bytes: nil) {
      shards += stream.shards.filter(needsOpening)
      if shards.count >= shardsMax {
        lastStream = stream.name
        break
      }
    }
    open(shards[...])
  }

  private func needsOpening(_ shard: Shard) -> Bool {
    guard shard.executor === lane, let engine, !engine.hasStopped, !shard.isRemoved else {
      return false
    }
    if let since = shard.local.value.owner?.idleSince,
      engine.services.time.monotonic - since < Self.reopenInterval
    {
      return false
    }
    if shard.local.value.owner?.isOpen == true {
      withoutLog.remove(shard.id)
      return false
    }
    return !withoutLog.contains(shard.id) && engine.home(of: shard) == .here
  }

  private func open(_ shards: ArraySlice<Shard>) {
    guard let engine, !engine.hasStopped, !shards.isEmpty else { return schedule() }
    let batch = shards.prefix(Self.concurrentMax)
    let opener = Confined(self, to: lane)
    let all = JoinAll<Void>(batch.count) { _ in opener.value.open(shards.dropFirst(batch.count)) }
    for (index, shard) in batch.enumerated() {
      engine.services.log.hasLog(shard.id) { hasLog in
        let opener = opener.value
        if hasLog == false { opener.withoutLog.insert(shard.id) }
        // After a failure, the next round tries again.
        guard hasLog == true, opener.needsOpening(shard), let engine = opener.engine else {
          return all.finish(index)
        }
        engine.owner(of: shard).whenOpen { _ in all.finish(index) }
      }
    }
  }
}
