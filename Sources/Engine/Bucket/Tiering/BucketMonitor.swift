// Repeats the bucket check until it passes, and then repairs the store's marker and fences if they are lost.
import Engine
import Logging
import Synchronization
import Wire

/// Later outages are reported by the uploads, reads and snapshots that they affect.
final class BucketMonitor: Sendable {
  private static let backoff = Backoff(from: .milliseconds(500), upTo: .seconds(30))

  private let lastFailure = Mutex<(reason: String, since: Timestamp)?>(nil)
  private let objects: GuardedBucket
  private let fence: FenceGuard
  private let identification: StoreIdentification
  private let settings: BucketOwner.Settings
  private let context: BucketContext

  init(
    _ objects: GuardedBucket, _ fence: FenceGuard, _ identification: StoreIdentification,
    _ settings: BucketOwner.Settings
  ) {
    self.objects = objects
    self.fence = fence
    self.identification = identification
    self.settings = settings
    context = identification.context
  }

  var failure: (reason: String, since: Timestamp)? { lastFailure.withLock { $0 } }
  private var isActive: Bool { !context.isStopped && fence.fenced == nil }

  func run() async {
    let check = BucketCheck(objects, storeID: identification.id, context)
    var failures = 0
    while let reason = await attempt(check), isActive {
      lastFailure.withLock { $0 = (reason, $0?.since ?? context.time.now) }
      if failures.isMultiple(of: 20) {
        context.logger.error("the bucket check failed and will be retried: \(reason)")
      }
      failures += 1
      await context.sleep(Self.backoff.delay(afterFailures: failures))
    }
    lastFailure.withLock { $0 = nil }
    if failures > 0, isActive { context.logger.notice("the bucket check has passed") }
    while isActive, settings.intent != .rehearse {
      await context.sleep(settings.repairInterval)
      if isActive { try? await repair() }
    }
  }

  /// Returns the reason of a failure.
  private func attempt(_ check: BucketCheck) async -> String? {
    do {
      guard settings.intent != .rehearse else {
        _ = try await objects.names(under: StoreMarker.name(of: identification.id))
        return nil
      }
      try await check.run()
      try await repair()
      return nil
    } catch {
      return "\(error)"
    }
  }

  /// This also gives a restored store its own marker, and adds missing fences.
  private func repair() async throws {
    let identity = identification.current
    let fences = try await fence.check()
    if let number = fences.number(of: identity) {
      try await fences.add(identity.adopted, by: identity, number: number, to: objects)
    }
    if try await objects.text(of: StoreMarker.name(of: identity.id)) == nil {
      try await StoreMarker.write(for: identity, to: objects)
      if identity.marked == identity.id {
        context.logger.warning(
          "repaired the store's lost marker; check that no lifecycle rule expires objects"
        )
      }
    }
    try await identification.update { ($0.marked, $0.location) = (identity.id, settings.location) }
  }
}
