// Finds and reports the records that readers lose when their stream expires.
import Wire

/// The pending work of all readers of a stream that is about to expire.
struct ExpirySurvey: Sendable {
  private let engine: Engine
  private let findings: [(reader: any JournaledReader, work: PendingWork)]

  /// Replies immediately or on `executor`. A reader that is unavailable is assumed to be working on every record.
  static func run(
    _ stream: Stream, in engine: Engine, on executor: any Executor,
    reply: @escaping @Sendable (ExpirySurvey) -> Void
  ) {
    let readers = engine.catalog.readers(of: stream)
    guard !readers.isEmpty else { return reply(ExpirySurvey(engine: engine, findings: [])) }
    let all = JoinAll<PendingWork>(readers.count) { found in
      executor.execute {
        reply(ExpirySurvey(engine: engine, findings: zip(readers, found).map { ($0, $1) }))
      }
    }
    engine.refresh(stream.shards, on: executor) { _ in
      let stored = stream.countRecords(from: nil)
      for (index, reader) in readers.enumerated() {
        PendingWorkCall(engine).ask(about: reader, of: stream, on: executor) {
          all.finish(index, $0 ?? PendingWork(records: stored, isInProgress: true))
        }
      }
    }
  }

  var isWorkInProgress: Bool { findings.contains { $0.work.isInProgress } }

  /// Writes each loss to the subscription's entry. Call it before the deletion, so that a crash cannot hide a loss.
  func store(on executor: any Executor, then: @escaping @Sendable (CatalogError?) -> Void) {
    let changed = findings.compactMap { reader, work in (reader as? Subscription).map { ($0, work) }
    }
    .filter { $1.records != $0.spec.expiredRecords }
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
  func report(of stream: String, on executor: any Executor) {
    for (reader, work) in findings where work.records > 0 {
      engine.services.meters.unsettledRecordsExpired.wrappingAdd(work.records, ordering: .relaxed)
      engine.services.notice(
        "stream \(stream) expired before \(reader.resourceKind.rawValue) \(reader.name) had "
          + "settled up to \(work.records) of its records")
      guard reader.resourceKind != .subscription else { continue }
      engine.expiryLosses.add(
        ExpiryLoss(
          kind: reader.resourceKind, name: reader.name, stream: stream, records: work.records,
          at: engine.services.time.now), on: executor
      ) { _ in }
    }
  }
}
