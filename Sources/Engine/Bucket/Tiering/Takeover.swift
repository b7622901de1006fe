// Makes a restored or copied store the owner of the bucket, unless a former store is still running.
import Engine
import Logging
import Synchronization
import Wire

/// Every step can be repeated, and several nodes can take the steps at once.
///
/// Invariant: a store is adopted only after it was fenced.
final class Takeover: Sendable {
  /// Long enough to see one renewal of a store that is not idle. The rest of the watch does not delay the start.
  static let startWait = Duration.seconds(25)
  private static let backoff = Backoff(from: .milliseconds(500), upTo: .seconds(30))

  private let objects: GuardedBucket
  private let fence: FenceGuard
  private let identification: StoreIdentification
  private let context: BucketContext
  private let isForced: Bool
  private let failure = Mutex<BucketNotice?>(nil)

  init(
    in objects: GuardedBucket, _ fence: FenceGuard, _ identification: StoreIdentification,
    isForced: Bool
  ) {
    self.objects = objects
    self.fence = fence
    self.identification = identification
    self.isForced = isForced
    context = identification.context
  }

  var notice: BucketNotice? {
    fence.fenced == nil && identification.current.isRehearsal ? failure.withLock { $0 } : nil
  }

  /// Returns the refusal if a former store is running. Other failures are retried in the background.
  func run(afterFailures failures: Int = 0) async -> BucketFailure? {
    do {
      guard let store = try await attempt() else { return nil }
      try await identification.update { $0.isTakingOver = false }
      let refusal = BucketFailure(
        reason: "--tier-take-over: the store \(store) is still running and renews its claim",
        hint: """
          Stop that server and start this one again, or use --rehearse to try out this copy. To \
          fence the running server, use --tier-take-over-force.
          """)
      report(refusal.reason, nextStep: refusal.hint)
      return refusal
    } catch {
      guard fence.fenced == nil, !context.isStopped else { return nil }
      report("\(error)", nextStep: "Fix the reported cause; the server retries automatically.")
      context.spawn { [self] in
        await context.sleep(Self.backoff.delay(afterFailures: failures + 1))
        _ = await run(afterFailures: failures + 1)
      }
      return nil
    }
  }

  private func report(_ reason: String, nextStep: String) {
    let (message, earlier) = ("The takeover has failed: \(reason).", failure.withLock { $0 })
    if earlier?.message != message { context.logger.error("\(message)") }
    let since = earlier?.since ?? context.time.now
    failure.withLock {
      $0 = BucketNotice(.takeoverFailed, message, nextStep: nextStep, since: since)
    }
  }

  /// Returns the ID of a running store that prevents the takeover.
  private func attempt() async throws -> String? {
    let identity = identification.current
    var formers: [String] = []
    var fences = try await fence.check()
    // The owner need not be a predecessor, and can change during the watch.
    while true {
      let known = formers.count
      for store in identity.predecessors + fences.stores
      where store != identity.id && !formers.contains(store) {
        formers.append(store)
      }
      let unwatched = formers[known...].filter { !fences.isFenced($0) }
      if isForced || unwatched.isEmpty { break }
      if let running = try await findRunning(among: unwatched) { return running }
      fences = try await fence.check()
    }
    guard !context.isStopped else { return nil }
    let number = fences.number(of: identity) ?? fences.nextNumber
    try await fences.add(formers, by: identity, number: number, to: objects)
    // This tells an idle store of its fence.
    for store in formers {
      try await objects.write(StoreClaim.revoked.text, to: ClaimKeeper.name(of: store))
    }
    if isForced { await context.sleep(FenceGuard.validity) }
    try await fence.check()
    try await identification.update { $0.adopt(formers, takeoverNumber: number) }
    context.logger.notice(
      "took over the bucket", metadata: ["fenced": "\(formers.joined(separator: ", "))"])
    return nil
  }

  /// Watches the stores until each running one must have renewed its claim.
  private func findRunning(among stores: [String]) async throws -> String? {
    var watched: [(store: String, activity: StoreActivity)] = []
    for store in stores {
      let activity = try await StoreActivity(of: store, in: objects)
      if activity.watchTime != nil { watched.append((store, activity)) }
    }
    guard let watchTime = watched.compactMap({ $0.activity.watchTime }).max() else { return nil }
    let time = watchTime + .seconds(1)
    context.logger.notice(
      "checking for \(time.components.seconds) s that the former store has stopped"
    )
    let end = context.time.monotonic + time
    var isLastRound = false
    while !isLastRound, !context.isStopped {
      await context.sleep(min(watchTime / 4, .seconds(2)))
      isLastRound = context.time.monotonic >= end
      for (store, before) in watched {
        let activity = try await StoreActivity(of: store, in: objects)
        if activity != before, activity.watchTime != nil { return store }
      }
    }
    return nil
  }
}
