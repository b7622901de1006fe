// Writes a subscription's journal again without the failure reasons and webhook responses of erased records.
import EngineCore
import Wire

/// The state of a subscription at the start of a rewrite.
package struct JournalRewrite: Sendable {
  /// The stored attempts up to this serial number must be passed to `finishRewrite`. Later ones are kept unchanged.
  package var lastSerial: UInt64
  /// The records that have a failure reason.
  package var failed: [RecordPosition]
  /// Distinguishes this rewrite from the subscription's other ones.
  fileprivate var start: Offset
}

extension Engine {
  /// Replies once all earlier attempts can be read from the journal. The owner keeps the later ones in memory until
  /// `finishRewrite` or `cancelRewrite`.
  package func beginRewrite(
    of subscription: Subscription, on executor: any Executor,
    reply: @escaping @Sendable (Result<JournalRewrite, SubscriptionError>) -> Void
  ) {
    use(subscription, executor, reply) { owner, reply in
      owner.whenActive(orFail: reply) { active in
        active.fetcher.applyErasures()
        let journal = active.journal
        let rewrite = JournalRewrite(
          lastSerial: journal.notes.lastSerial, failed: active.session.dispatcher.failedRecords,
          start: journal.beginRewrite())
        journal.flushEndpoint()
        guard let endpoint = journal.notes.endpoint else { return reply(.success(rewrite)) }
        journal.appendNote(endpoint: endpoint, attempts: nil) { result in
          reply(result.map { _ in rewrite })
        }
      }
    }
  }

  /// Replies with the offset before which the journal is obsolete, once the new state is durable.
  /// - Parameters:
  ///   - erased: The records whose failure reasons are removed.
  ///   - attempts: The history in order. Each batch has the latest start time of any attempt so far.
  package func finishRewrite(
    _ rewrite: JournalRewrite, of subscription: Subscription, erased: Set<RecordPosition>,
    attempts: [(batch: AttemptBatch, time: Timestamp)], on executor: any Executor,
    reply: @escaping @Sendable (Result<Offset, SubscriptionError>) -> Void
  ) {
    use(subscription, executor, reply) { owner, reply in
      owner.whenActive(orFail: reply) { active in
        let session = active.session
        if owner.settlements.isIdle { active.flush(owner.now, allowingSnapshot: false) }
        guard session.isOpen, !session.isSeeking, !session.dispatcher.hasUndrainedChanges,
          owner.settlements.isIdle, active.journal.rewrite?.start == rewrite.start
        else { return reply(.failure(.busy("the subscription changed during the attempt"))) }
        session.dispatcher.forgetReasons(of: erased)
        active.journal.finishRewrite(
          with: session.dispatcher.state(now: owner.now), attempts: attempts
        ) { reply($0) }
      }
    }
  }

  package func cancelRewrite(of subscription: Subscription) {
    use(subscription) { $0.active?.journal.rewrite = nil }
  }
}
