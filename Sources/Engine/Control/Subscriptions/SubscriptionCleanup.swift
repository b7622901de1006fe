// Deletes the subscriptions that have `delete_with_stream` once their stream is gone.
import Wire

/// The node that deletes a stream does this before it responds. It could crash in between, so every node also checks
/// shortly after it sees a deletion, and at startup.
struct SubscriptionCleanup: Sendable {
  private static let retryDelay = Duration.seconds(2)

  private final class Registration: Sendable {
    let watch: StreamWatch
    init(_ watch: StreamWatch) { self.watch = watch }
  }

  private weak let engine: Engine?

  init(_ engine: Engine) { self.engine = engine }

  func start() {
    guard let engine else { return }
    let watch = engine.watchStreams(prefixes: [""]) { streamChanged($0) }
    _ = engine.attachments.value { Registration(watch) }
    let orphans = engine.subscriptions(prefix: "", after: nil, limit: .max).filter(isOrphan)
    for stream in Set(orphans.map(\.spec.stream)).sorted() { runLater(for: stream) }
  }

  private func streamChanged(_ name: String) {
    guard let engine, engine.stream(named: name) == nil else { return }
    // A subscription that is being created has only claimed the stream so far.
    let isClaimed = !engine.catalog.ledger.claims(on: name, .subscription).isEmpty
    if isClaimed || !orphans(of: name).isEmpty { runLater(for: name) }
  }

  private func isOrphan(_ subscription: Subscription) -> Bool {
    subscription.spec.isDeletedWithStream && engine?.source(of: subscription) == nil
  }

  private func orphans(of stream: String) -> [Subscription] {
    engine?.subscriptions(using: stream, prefix: "", after: nil, limit: .max).filter(isOrphan) ?? []
  }

  private func runLater(for stream: String) {
    guard let engine, !engine.hasStopped else { return }
    let lane = engine.lanes[0]
    lane.execute {
      lane.schedule(after: Self.retryDelay) {
        run(for: stream, on: lane) { if !orphans(of: stream).isEmpty { runLater(for: stream) } }
      }
    }
  }

  /// Calls `then` immediately or on `executor`, even if a deletion failed.
  func run(for stream: String, on executor: any Executor, then: @escaping @Sendable () -> Void) {
    let orphans = orphans(of: stream)
    guard let engine, !orphans.isEmpty else { return then() }
    let all = JoinAll<Void>(orphans.count) { _ in executor.execute(then) }
    for (index, orphan) in orphans.enumerated() {
      let delete: ExpiryLosses.Completion = { error in
        // Until the loss is stored, only the subscription's entry preserves it.
        guard error == nil else { return all.finish(index, ()) }
        engine.deleteSubscription(orphan.name, ifRevision: orphan.revision, on: executor) { _ in
          all.finish(index, ())
        }
      }
      if orphan.spec.expiredRecords > 0 {
        let loss = ExpiryLoss(orphan, at: engine.services.time.now)
        engine.expiryLosses.add(loss, on: executor, then: delete)
      } else {
        delete(nil)
      }
    }
  }
}
