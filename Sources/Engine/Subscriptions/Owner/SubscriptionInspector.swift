// Handles the requests for a subscription's status and for its lists of consumers, leased records and dead letters.
import EngineCore
import Wire

package struct SubscriptionInspector {
  package let owner: SubscriptionOwner

  package init(owner: SubscriptionOwner) { self.owner = owner }

  func status(reply: SubscriptionReply<SubscriptionStatus>) {
    // A journal failure is reported as a status instead of an error, if earlier statistics exist.
    if let (until, error) = owner.backoff, until > owner.services.time.monotonic,
      let status = lastKnownStatus(blockedBy: error)
    {
      return reply(.success(status))
    }
    owner.whenRefreshed(orFail: reply) { reply(.success(status(of: $0))) }
  }

  private func status(of active: ActiveSubscription) -> SubscriptionStatus {
    active.fetcher.applyErasures()
    active.fetcher.applyTrims()
    let session = active.session
    let (summary, history) = (session.dispatcher.summary, session.dispatcher.history)
    return SubscriptionStatus(
      backlog: owner.stats.backlog,
      shards: zip(session.stream.shards, summary.cursors).map { shard, cursor in
        .init(
          shard: shard.index, floor: cursor.floor, tail: shard.tail, settledAbove: cursor.settled)
      },
      inFlight: summary.inFlight, consumers: owner.consumers.registry.count,
      counts: owner.stats.counts(summary, history),
      gaps: history.gaps.map { .init(shard: $0.shardIndex, offsets: $0.offsets) },
      blockedBy: blocker(of: active, summary), replays: session.replayStatus,
      filterFailure: active.filter.failure,
      filterWarnings: owner.stats.filterDiagnostics.warnings, isFinished: active.isFinished)
  }

  /// The reason why delivery is stalled, as far as it is known without loading the subscription.
  package var blocker: SubscriptionStatus.Block? {
    if let (until, error) = owner.backoff, until > owner.services.time.monotonic {
      return .journal("\(error)")
    }
    return owner.active.flatMap { blocker(of: $0, $0.session.dispatcher.summary) }
  }

  private func blocker(of active: ActiveSubscription, _ summary: DispatchSummary)
    -> SubscriptionStatus.Block?
  {
    if let failure = active.fetcher.failure { return .log(failure) }
    let (waiting, policy) = (summary.deadLettersWaiting, active.session.dispatcher.policy)
    if waiting > 0, let failure = active.deadLetters.retry.reason { return .deadLetter(failure) }
    if waiting >= policy.undeliverableMax {
      return .deadLetter("\(waiting) records are waiting to be appended to the dead-letter stream")
    }
    return summary.isWindowFull ? .window(policy.windowMax) : nil
  }

  private func lastKnownStatus(blockedBy error: SubscriptionError) -> SubscriptionStatus? {
    guard let snapshot = owner.subscription.local.stats.snapshot, let stream = owner.stream else {
      return nil
    }
    return SubscriptionStatus(
      backlog: owner.stats.backlog,
      shards: zip(stream.shards, snapshot.floors).map { shard, floor in
        .init(shard: shard.index, floor: floor, tail: shard.tail, settledAbove: 0)
      },
      inFlight: 0, consumers: owner.consumers.registry.count, counts: snapshot.counts, gaps: [],
      blockedBy: .journal("\(error)"), replays: [])
  }

  func consumers(
    after: String?, limit: Int, reply: SubscriptionReply<ListPage<ConsumerInfo, String>>
  ) {
    owner.whenActive(orFail: reply) { _ in
      let (all, number) = (owner.consumers.registry.all, after.flatMap { UInt64($0) } ?? 0)
      let page = all[all.partitionPoint { $0.number <= number }...].prefix(limit)
      let items = page.map { consumer in
        ConsumerInfo(
          name: consumer.name, kind: consumer.kind,
          inFlight: owner.consumers.inFlight(of: consumer),
          isWaiting: consumer.isWaiting, share: consumer.share, since: consumer.since,
          lastSeen: consumer.push == nil ? consumer.lastSeen : owner.services.time.now)
      }
      reply(
        .success(
          ListPage(
            items: items,
            next: page.endIndex < all.count ? page.last.map { String($0.number) } : nil)))
    }
  }

  func inFlight(
    after: String?, limit: Int, reply: SubscriptionReply<ListPage<MessageInFlight, String>>
  ) {
    owner.whenActive(orFail: reply) { active in
      let records = active.session.dispatcher.inFlight(
        after: after.flatMap(Self.position), limit: limit + 1)
      let items = records.prefix(limit).map { record in
        MessageInFlight(
          ackID: record.ackID, shard: record.shardIndex, offset: record.offset,
          delivery: record.delivery,
          consumer: owner.consumers.registry.consumer(record.consumer)?.name ?? "",
          deadline: record.deadline.map { owner.now.wallTime(of: $0) })
      }
      let last = records.count > limit ? records.prefix(limit).last : nil
      reply(.success(ListPage(items: items, next: last.map { "\($0.cursor):\($0.offset)" })))
    }
  }

  /// Parses a page token of `inFlight`, which has the form `cursor:offset`.
  static func position(_ token: String) -> (CursorID, Offset)? {
    let parts = token.split(separator: ":", omittingEmptySubsequences: false)
    guard parts.count == 2, let cursor = UInt32(parts[0]), let offset = UInt64(parts[1]),
      offset < .max
    else { return nil }
    return (CursorID(cursor), Offset(offset))
  }

  func deadLetters(
    after: String?, limit: Int, reply: SubscriptionReply<ListPage<DeadLetter, String>>
  ) {
    owner.whenActive(orFail: reply) { active in
      let history = active.session.dispatcher.history
      let recent = history.deadLetters
      // The history keeps only the most recent entries, but they are numbered from the start of the subscription.
      let firstNumber = history.deadLetterCount + history.droppedCount - recent.count
      // The token comes from the client, so it is clamped to prevent an overflow.
      let nextNumber = after.flatMap { Int($0) }.map { max(0, min($0, .max - 1) + 1) } ?? 0
      let skipped = max(0, nextNumber - firstNumber)
      let items = recent.enumerated().dropFirst(skipped).prefix(limit).map { index, entry in
        DeadLetter(
          number: firstNumber + index, shard: entry.shardIndex, offset: entry.offset,
          deliveries: entry.deliveries,
          reason: entry.reason, at: entry.at, isDropped: entry.serial == nil,
          place: entry.location.map { DeadLetter.Place(shard: $0.shard, offset: $0.offset) })
      }
      let last = skipped + items.count < recent.count ? items.last : nil
      reply(.success(ListPage(items: items, next: last.map { String($0.number) })))
    }
  }
}
