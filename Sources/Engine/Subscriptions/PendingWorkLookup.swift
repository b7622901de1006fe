// Determines the work that a subscription still has to do on its stream.
import EngineCore
import Wire

extension Engine {
  /// Loads the subscription, which this node must own, because retries in its journal outlast a restart.
  package func pendingWork(of subscription: Subscription, reply: @escaping PendingWorkCall.Reply) {
    let finish: @Sendable (Result<PendingWork, SubscriptionError>) -> Void = {
      reply(try? $0.get())
    }
    use(subscription, subscription.journal.executor, finish) { owner, reply in
      owner.whenRefreshed(orFail: reply) { reply(.success($0.pendingWork())) }
    }
  }
}

extension ActiveSubscription {
  fileprivate func pendingWork() -> PendingWork {
    let owner = session.owner
    owner.stats.refresh()
    let (spec, summary) = (owner.subscription.spec, session.dispatcher.summary)
    let unsettled = session.replayStatus.reduce(owner.stats.backlog.records) { $0 + $1.left }
    let isSending = spec.webhook != nil && spec.state == .active && unsettled > 0
    // Dropped records could still be replayed, and their report would disappear with the subscription.
    let failures = spec.isDeletedWithStream ? owner.stats.failures : nil
    let dropped = failures.map { $0.wasLastDropped ? $0.count : 0 } ?? 0
    var work = PendingWork(
      records: max(unsettled, summary.deadLettersWaiting) + dropped,
      isInProgress: isSending || summary.inFlight > 0 || summary.deadLettersWaiting > 0,
      position: summary.cursors.prefix(session.stream.shards.count).map(\.floor))
    for replay in summary.cursors where replay.end != nil {
      work.need(replay.floor, inShard: replay.shardIndex)
    }
    let history = session.dispatcher.history
    for (shard, failed) in zip(session.stream.shards, history.failed)
    where history.total != spec.dismissed.failed {
      guard let first = failed.ranges.first(where: { $0.upperBound > shard.earliest }) else {
        continue
      }
      work.need(first.lowerBound, inShard: shard.index)
    }
    return work
  }
}

extension PendingWork {
  fileprivate mutating func need(_ offset: Offset, inShard index: Int) {
    if let known = neededFrom?[index] { neededFrom?[index] = min(known, offset) }
  }
}
