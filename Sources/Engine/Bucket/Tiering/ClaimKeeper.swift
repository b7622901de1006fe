// Renews the store's claim, and decides from it whether this process may change the bucket.
import Engine
import Logging
import Synchronization
import Wire

/// A starting process at first only watches the claim. If the process runs on a clone, its original renews the
/// claim meanwhile, so the clone is the copy that stops. See docs/design/tiering.md#ownership-of-a-bucket.
final class ClaimKeeper: Sendable {
  private struct State {
    /// Whether the last successful comparison found no other catalog's claim.
    var mayAdd = false
    /// Monotonic. The permission expires, because another copy may claim the store while this process is stalled.
    var mayDeleteUntil: Duration?
    var failure: String?
    var supersededAt: Timestamp?
  }

  private enum Phase {
    /// `until` is monotonic, and nil before the first successful round.
    case watching(until: Duration?)
    /// `last` was the catalog's claim at the end of the previous round.
    case renewing(last: StoreClaim?)
  }

  /// The longest watch of a claim whose store was not idle.
  private static let busyWatchTime = Duration.seconds(40)

  private static let supersededReason = """
    another copy of this store has claimed the bucket, so this server changes no objects; restart \
    this server to give it a store ID of its own
    """

  private let objects: GuardedBucket
  private let fence: FenceGuard
  private let identification: StoreIdentification
  private let context: BucketContext
  let pace: ClaimPace
  private let state = Mutex(State())
  private let waiters = Mutex<[@Sendable () -> Void]>([])

  /// - Parameter objects: Does not read the fences. A renewal reads the claim instead, which a takeover revokes.
  init(
    _ objects: GuardedBucket, _ fence: FenceGuard, _ identification: StoreIdentification,
    _ pace: ClaimPace
  ) {
    self.objects = objects
    self.fence = fence
    self.identification = identification
    self.pace = pace
    context = identification.context
  }

  private var clock: any TimeSource { context.time }
  private var interval: Duration { pace.interval }

  var conflict: (reason: String, since: Timestamp)? {
    state.withLock { $0.supersededAt }.map { (Self.supersededReason, $0) }
  }

  /// Returns nil if that is not decided yet.
  func permission(toDelete: Bool) -> Result<Void, ObjectError>? {
    if let fenced = fence.fenced { return .failure(.failed(fenced.reason)) }
    if !context.isStopped, pace.requestRenewalIfStale() { return nil }
    let state = state.withLock { $0 }
    let mayDelete = state.mayDeleteUntil.map { clock.monotonic < $0 } ?? false
    if toDelete ? mayDelete : state.mayAdd { return .success(()) }
    return (context.isStopped ? "the server is stopping" : state.failure).map {
      .failure(.failed($0))
    }
  }

  /// A change waits until it is allowed or rejected.
  func admit(_ access: GuardedBucket.Access, _ reply: @escaping GuardedBucket.Reply<Void>) {
    if access == .read { return reply(.success(())) }
    if let result = permission(toDelete: access == .delete) { return reply(result) }
    // The rounds run on this executor, so none can end between this check and the start of the wait.
    context.executor.execute { [self] in
      if let result = permission(toDelete: access == .delete) { return reply(result) }
      waiters.withLock { $0.append { self.admit(access, reply) } }
    }
  }

  /// Decides the waiting changes again, while the result of the last round is fresh.
  func resumeWaiters() {
    for resume in waiters.withLock({ exchange(&$0, with: []) }) { resume() }
  }

  static func name(of storeID: String) -> String { "\(storeID)/claim" }

  static func read(of storeID: String, in objects: GuardedBucket) async throws -> StoreClaim? {
    let name = name(of: storeID)
    guard let text = try await objects.text(of: name) else { return nil }
    if let claim = StoreClaim(text) { return claim }
    throw ObjectError.failed("the object \(name) is corrupt; delete it if that persists")
  }

  func run() async {
    var phase = Phase.watching(until: nil)
    while !context.isStopped, fence.fenced == nil {
      var delay = interval / 4
      do {
        delay = try await advance(&phase) ?? delay
      } catch {
        state.withLock { $0.failure = "\(error)" }
        // An outage also keeps the original from renewing, so that time does not count.
        if case .watching = phase { phase = .watching(until: nil) }
      }
      pace.endRound()
      resumeWaiters()
      await pace.wait(delay)
    }
    resumeWaiters()
  }

  /// Lets a takeover proceed without a watch.
  func release() async throws {
    guard state.withLock({ $0.mayAdd }) else { return }
    try await writeHeartbeat(StoreActivity.stopped(at: identification.current.claim))
  }

  private func writeHeartbeat(_ text: String) async throws {
    let admitted: Result<Void, ObjectError> = await context.wait { fence.admit(.add, $0) }
    try admitted.get()
    try await objects.write(text, to: StoreActivity.heartbeat(of: identification.id))
  }

  /// Returns the time until the next renewal if this process holds the claim.
  private func advance(_ phase: inout Phase) async throws -> Duration? {
    let start = clock.monotonic
    let found = try await Self.read(of: identification.id, in: objects)
    if found == .revoked {
      try await fence.check()
      throw fence.fence(by: FenceGuard.unknownSuccessor)
    }
    guard let own = try await identification.update({ _ in }), found?.supersedes(own.claim) != true
    else {
      if conflict == nil { context.logger.error("\(Self.supersededReason)") }
      phase = .watching(until: nil)
      state.withLock {
        ($0.mayAdd, $0.mayDeleteUntil, $0.supersededAt) = (false, nil, $0.supersededAt ?? clock.now)
      }
      throw ObjectError.failed(Self.supersededReason)
    }
    switch phase {
    case .watching(let until):
      var end = until ?? .zero
      if until == nil { end = try await watchTime(of: own.claim) + clock.monotonic }
      phase = .watching(until: end)
      // The clone of an idle store is found late, and must not add objects for all that time.
      let mayAdd = end - clock.monotonic <= Self.busyWatchTime
      state.withLock { ($0.mayAdd, $0.failure, $0.supersededAt) = (mayAdd, nil, nil) }
      guard start >= end || own.claim == nil else {
        try await writeHeartbeat(nextClaim(after: nil, interval: interval).text)
        return nil
      }
      // Two copies may do this at once. The next round finds which one wrote last.
      if let claim = try await renew(found, interval: interval), claim != own.claim {
        phase = .renewing(last: claim)
      }
      return nil
    case .renewing(let last):
      state.withLock {
        ($0.mayAdd, $0.failure, $0.supersededAt) = (true, nil, nil)
        $0.mayDeleteUntil = clock.monotonic + interval * 2
      }
      // In a cluster, one node's renewal suffices.
      let isRenewed = own.claim != last && own.claim == found
      let next = pace.nextInterval
      let claim = isRenewed ? found : try await renew(found, interval: next)
      phase = .renewing(last: claim)
      return min(next, max(interval, claim?.interval ?? interval))
    }
  }

  /// After a clean shutdown, no original can be waiting for its long idle interval to end.
  private func watchTime(of claim: StoreClaim?) async throws -> Duration {
    guard let claim else { return .zero }
    guard claim.interval > interval,
      try await objects.text(of: StoreActivity.heartbeat(of: identification.id))
        == StoreActivity.stopped(at: claim)
    else { return claim.watchTime }
    return min(claim.watchTime, Self.busyWatchTime)
  }

  private func nextClaim(after claim: StoreClaim?, interval: Duration) -> StoreClaim {
    StoreClaim(after: claim, nonce: context.nextRandom(), interval: interval)
  }

  /// Raises the claim only if the bucket has the current one, so a read-only clone never overtakes its original.
  private func renew(_ found: StoreClaim?, interval: Duration) async throws -> StoreClaim? {
    let next = nextClaim(after: found, interval: interval)
    let stored = try await identification.update { if $0.claim == found { $0.claim = next } }
    guard let claim = stored?.claim else { return nil }
    try await objects.write(claim.text, to: Self.name(of: identification.id))
    return claim
  }
}
