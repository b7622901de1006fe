// Repeats the bucket check in the background until it passes.
import Engine
import Logging
import Synchronization
import Wire

/// Later outages are reported by the uploads, reads and snapshots that they affect.
final class BucketMonitor: Sendable {
  private let lastFailure = Mutex<(reason: String, since: Timestamp)?>(nil)
  private let isStopped = Atomic(false)
  private let check: BucketCheck
  private let identity: TierIdentity
  private let identification: StoreIdentification
  private let logger: Logger

  private static let backoff = Backoff(from: .milliseconds(500), upTo: .seconds(30))

  init(
    _ objects: MarkedBucket, _ identity: TierIdentity, _ identification: StoreIdentification,
    logger: Logger
  ) {
    check = BucketCheck(objects, storeID: identity.id)
    self.identity = identity
    self.identification = identification
    self.logger = logger
  }

  var failure: (reason: String, since: Timestamp)? { lastFailure.withLock { $0 } }

  func start(afterFailures failures: Int = 0) {
    Task {
      var reason: String?
      do { try await attempt() } catch { reason = "\(error)" }
      guard !isStopped.load(ordering: .relaxed) else { return }
      let since = failure?.since ?? SystemTime().now
      lastFailure.withLock { last in last = reason.map { ($0, since) } }
      guard let reason else {
        if failures > 0 { logger.notice("the bucket check has passed") }
        return
      }
      if failures.isMultiple(of: 20) {
        logger.error("the bucket check failed and will be retried: \(reason)")
      }
      identification.executor.schedule(after: Self.backoff.delay(afterFailures: failures + 1)) {
        self.start(afterFailures: failures + 1)
      }
    }
  }

  func stop() { isStopped.store(true, ordering: .relaxed) }

  /// Runs the check. A restored store also gets a marker of its own, and then no longer depends on its predecessor's.
  private func attempt() async throws {
    try await check.run()
    guard identity.marked != identity.id else { return }
    try await check.writeMarker(origin: identity.origin)
    if !isStopped.load(ordering: .relaxed) {
      try await identification.update { $0?.marked = identity.id }
    }
  }
}
