// Finds, stores and reports the records that subscriptions lose when their stream expires.
import Synchronization
import Wire

package struct ExpiryLoss: Sendable {
  package let subscription: String
  package let stream: String
  package let records: Int
  package let at: Timestamp

  package init(_ subscription: Subscription, at: Timestamp) {
    self.subscription = subscription.name
    stream = subscription.spec.stream
    records = subscription.spec.expiredRecords
    self.at = at
  }
}

/// The latest losses of subscriptions that were deleted with their stream, and so have no entry that reports them.
package final class ExpiryLosses: Sendable {
  private static let countMax = 100
  private let losses = Mutex<[ExpiryLoss]>([])

  package var recent: [ExpiryLoss] { losses.withLock { $0 } }

  func add(_ loss: ExpiryLoss) {
    losses.withLock { losses in
      losses =
        losses.filter { $0.subscription != loss.subscription }.suffix(Self.countMax - 1) + [loss]
    }
  }
}

extension Engine {
  package var expiryLosses: ExpiryLosses { attachments.value(ExpiryLosses.init) }
}

/// The pending work of all subscriptions of a stream that is about to expire.
struct ExpirySurvey: Sendable {
  private let engine: Engine
  private let findings: [(subscription: Subscription, work: PendingWork)]

  /// Replies immediately or on `executor`. A subscription that is unavailable is assumed to be working on every record.
  static func run(
    _ stream: Stream, in engine: Engine, on executor: any Executor,
    reply: @escaping @Sendable (ExpirySurvey) -> Void
  ) {
    let subscriptions = engine.subscriptions(
      using: stream.name, prefix: "", after: nil, limit: .max
    )
    .filter { $0.spec.streamIncarnation == stream.incarnation }
    guard !subscriptions.isEmpty else { return reply(ExpirySurvey(engine: engine, findings: [])) }
    let all = JoinAll<PendingWork>(subscriptions.count) { found in
      executor.execute {
        reply(ExpirySurvey(engine: engine, findings: zip(subscriptions, found).map { ($0, $1) }))
      }
    }
    engine.refresh(stream.shards, on: executor) { _ in
      let stored = stream.shards.reduce(0) { sum, shard in
        let earliest = shard.earliest
        return sum + shard.tail.distance(from: earliest)
      }
      for (index, subscription) in subscriptions.enumerated() {
        PendingWorkCall(engine).ask(about: subscription, on: executor) {
          all.finish(index, $0 ?? PendingWork(records: stored, isInProgress: true))
        }
      }
    }
  }

  var isWorkInProgress: Bool { findings.contains { $0.work.isInProgress } }

  /// Writes each loss to the subscription's entry. Call it before the deletion, so that a crash cannot hide a loss.
  func store(on executor: any Executor, then: @escaping @Sendable (CatalogError?) -> Void) {
    let changed = findings.filter { $0.work.records != $0.subscription.spec.expiredRecords }
    guard !changed.isEmpty else { return then(nil) }
    let all = JoinAll<CatalogError?>(changed.count) { errors in
      executor.execute { then(errors.compactMap { $0 }.first) }
    }
    for (index, (subscription, work)) in changed.enumerated() {
      let reply: Catalog.Reply<Subscription> = { result in
        if case .failure(.notFound) = result { return all.finish(index, nil) }
        all.finish(index, result.failure)
      }
      ResourceChange(.subscription, subscription.name, engine, on: executor).edit(
        in: engine.catalog.subscriptions, incarnation: subscription.incarnation, ifRevision: nil,
        reply: reply
      ) { _, document in document.spec.expiredRecords = work.records }
    }
  }

  /// Logs and counts the losses after the stream was deleted.
  func report() {
    for (subscription, work) in findings where work.records > 0 {
      engine.services.meters.unsettledRecordsExpired.wrappingAdd(work.records, ordering: .relaxed)
      engine.services.notice(
        "stream \(subscription.spec.stream) expired before subscription \(subscription.name) had "
          + "settled up to \(work.records) of its records")
    }
  }
}
