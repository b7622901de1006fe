// Determines a subscription's backlog from its published statistics.
import EngineCore
import Wire

extension Engine {
  /// The maximum number of timestamp lookups that one request starts, across all subscriptions and shards.
  package static let statsReadsMax = 256

  /// Returns the known backlog, and starts to look up missing timestamps for the next call. Safe on any thread.
  /// - Parameter view: The state of the stream's shards, if the caller reuses it for several subscriptions.
  package func backlog(
    of subscription: Subscription, in stream: Stream, _ view: [ShardView]? = nil,
    readsLeft: inout Int
  ) -> Backlog? {
    let stats = subscription.local.stats
    // The age of a delayed record starts when it is due.
    let now = services.time.now + (.zero - (subscription.spec.delay ?? .zero))
    return stats.backlog(
      view ?? stream.shards.map(\.view), now: now, lookupsLeft: &readsLeft,
      lookUp: { index, offset in
        let shard = stream.shards[index]
        origin(of: offset, in: shard, on: shard.executor) { found in
          guard let time = found?.time else { return stats.lookupFailed(shard.index) }
          shard.keep(time: time, of: offset)
          stats.setOldest(shard.index, offset, time)
        }
      }, overrun: { wake(subscription) })
  }
}
