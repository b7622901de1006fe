// The Engine's API with which a webhook runner stores its state and its attempts in the subscription's journal.
import EngineCore
import Wire

/// The contents of a journal that concern a webhook runner.
package struct WebhookJournal: Sendable {
  /// The last stored state of the endpoint.
  package var endpoint: String?
  /// The parts of the journal that may contain attempts, oldest first.
  package var segments: [JournalSegment]
  /// The total number of dead letters and dropped records.
  package var deadLetterCount: Int
}

extension Engine {
  /// Loads the subscription if necessary. Also starts to trim attempts that have exceeded their retention.
  package func webhookJournal(
    of subscription: Subscription, on executor: any Executor,
    reply: @escaping @Sendable (Result<WebhookJournal, SubscriptionError>) -> Void
  ) {
    use(subscription, executor, reply) { [self] owner, reply in
      owner.whenActive(orFail: reply) { [self] active in
        let (notes, shard) = (active.journal.notes, subscription.journal)
        if notes.hasExpiredParts(now: steadyTime(over: AttemptRetention.age)) {
          active.isSnapshotWanted = true
          owner.schedulePass()
        }
        reply(
          .success(
            WebhookJournal(
              endpoint: notes.endpoint,
              segments: notes.segments(in: shard.earliest..<shard.tail, now: services.time.now),
              deadLetterCount: active.session.dispatcher.history.total)))
      }
    }
  }

  /// Stores the endpoint's state no later than the settlements that follow this call.
  package func storeEndpoint(_ endpoint: String, of subscription: Subscription) {
    use(subscription) { owner in
      owner.whenActive {
        try? $0.get().journal.setEndpoint(endpoint)
        owner.schedulePass()
      }
    }
  }

  /// Stores attempts together with the endpoint's state, and replies when they are durable.
  package func storeAttempts(
    _ attempts: AttemptBatch, endpoint: String, of subscription: Subscription,
    on executor: any Executor,
    reply: @escaping @Sendable (Result<Offset, SubscriptionError>) -> Void
  ) {
    use(subscription, executor, reply) { owner, reply in
      owner.whenActive(orFail: reply) { active in
        active.journal.appendNote(endpoint: endpoint, attempts: attempts) { reply($0) }
        if active.journal.isSnapshotDue { active.isSnapshotWanted = true }
      }
    }
  }

  /// Calls `watcher` on the journal's executor after each commit, with the total number of dead letters and dropped
  /// records. A later call replaces the watcher.
  package func watchDeadLetters(
    of subscription: Subscription, _ watcher: (@Sendable (Int) -> Void)?
  ) {
    use(subscription) { $0.deadLetterWatcher = watcher }
  }
}
