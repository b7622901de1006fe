// The Engine's API for listing the records that wait for a retry, and for retrying them now.
import EngineCore
import Wire

package struct RecordPosition: Hashable, Sendable {
  package var shard: Int
  package var offset: Offset

  package init(shard: Int, offset: Offset) { (self.shard, self.offset) = (shard, offset) }
}

extension Engine {
  /// Lists the records by shard and offset, followed by those of replays.
  package func waitingRetries(
    of subscription: Subscription, after: String?, limit: Int, on executor: any Executor,
    reply: @escaping @Sendable (Result<ListPage<WaitingRetry, String>, SubscriptionError>) -> Void
  ) {
    use(subscription, executor, reply) { owner, reply in
      owner.whenActive(orFail: reply) { active in
        let found = active.session.dispatcher.waitingRetries(
          after: after.flatMap(SubscriptionInspector.position), limit: limit + 1, now: owner.now)
        let items = Array(found.prefix(limit))
        let last = found.count > limit ? items.last : nil
        reply(.success(ListPage(items: items, next: last.map { "\($0.cursor):\($0.offset)" })))
      }
    }
  }

  /// Ends the backoff of one record and its batch, or of all records. Replies with their previous state. A caller on
  /// the journal's executor gets the reply before the first delivery.
  package func retryNow(
    _ subscription: Subscription, only position: RecordPosition?, on executor: any Executor,
    reply: @escaping @Sendable (Result<[WaitingRetry], SubscriptionError>) -> Void
  ) {
    use(subscription, executor, reply) { owner, reply in
      owner.whenActive(orFail: reply) { active in
        let (session, now) = (active.session, owner.now)
        var retries = session.dispatcher.waitingRetries(now: now)
        if let position {
          guard session.stream.shards.indices.contains(position.shard) else {
            return reply(.failure(.badPlace(shard: position.shard, tail: nil)))
          }
          let batches = retries.filter { $0.position == position }.compactMap(\.batch)
          retries.removeAll { $0.position != position && $0.batch.map(batches.contains) != true }
        }
        for retry in retries { session.dispatcher.endBackoff(of: retry, now: now) }
        owner.schedulePass()
        reply(.success(retries))
      }
    }
  }
}

extension WaitingRetry {
  package var position: RecordPosition { RecordPosition(shard: shard, offset: offset) }
}
