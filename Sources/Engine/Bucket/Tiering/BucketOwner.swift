// Establishes a store's identity in its bucket, and puts the guards before its requests.
//
// A change passes the claim, which stops a clone, then the fences, which stop a replaced store, and then the marker,
// which detects a wrong bucket. See docs/design/tiering.md#ownership-of-a-bucket.
import Engine
import Wire

package final class BucketOwner: Sendable {
  package enum Intent: Sendable { case serve, rehearse, takeOver, takeOverByForce }

  package struct Settings: Sendable {
    package var intent = Intent.serve
    /// The bucket, its prefix and its endpoint.
    package var location = ""
    /// Whether the store is marked as restored.
    package var isRestored = false
    /// The creation time of a single server's catalog file, which differs in a copy.
    package var catalogFile: String?
    package var claimInterval = Duration.seconds(20)
    /// Replaces `claimInterval` while the store is idle. Nil in a cluster, whose nodes rely on each other's renewals.
    package var idleClaimInterval: Duration?
    package var repairInterval = Duration.seconds(3600)

    package init() {}
  }

  package typealias ListFolders =
    @Sendable (any Executor, @escaping @Sendable (Result<[String], ObjectError>) -> Void) -> Void

  let context: BucketContext
  let claim: ClaimKeeper
  let guarded: GuardedBucket
  private let marked: GuardedBucket
  let identification: StoreIdentification
  private let fence: FenceGuard
  private let takeover: Takeover
  private let monitor: BucketMonitor

  /// Waits for the bucket only if the store has never used it, or takes it over.
  /// - Parameter stored: The result of `loadIdentity`.
  /// - Throws: `BucketFailure` or `MetaError`.
  package static func open(
    _ bucket: any ObjectStore, as stored: TierIdentity?, _ settings: Settings,
    _ context: BucketContext
  ) async throws -> BucketOwner {
    let isRehearsal = settings.intent == .rehearse
    let base = GuardedBucket(bucket, context) { access, reply in
      let rejection = ObjectError.failed("a server with --rehearse does not change the bucket")
      reply(isRehearsal && access != .read ? .failure(rejection) : .success(()))
    }
    var identity: TierIdentity
    if let stored {
      identity = stored
    } else {
      identity = try await context.createIdentity(in: base, settings)
    }
    let marker = StoreMarker(of: identity, in: base, at: settings.location, context)
    let marked =
      stored == nil && isRehearsal ? base : GuardedBucket(base, context, admit: marker.admit)
    if stored != nil {
      identity = try await context.renewIfSuperseded(
        identity, in: marked, isForced: settings.intent == .takeOverByForce)
    }
    let owner = BucketOwner(marked, StoreIdentification(identity, context), settings)
    if !isRehearsal {
      if let successor = identity.fencedBy { _ = owner.fence.fence(by: successor) }
      try await owner.takeOver(isRequested: settings.intent != .serve)
      context.spawn { await owner.claim.run() }
    }
    context.spawn { await owner.monitor.run() }
    return owner
  }

  private init(_ marked: GuardedBucket, _ identification: StoreIdentification, _ settings: Settings)
  {
    self.marked = marked
    self.identification = identification
    context = identification.context
    fence = FenceGuard(marked, identification)
    let fenced = GuardedBucket(marked, context, admit: fence.admit)
    claim = ClaimKeeper(marked, fence, identification, ClaimPace(settings, context))
    guarded =
      settings.intent == .rehearse ? marked : GuardedBucket(fenced, context, admit: claim.admit)
    monitor = BucketMonitor(fenced, fence, identification, settings)
    takeover = Takeover(
      in: marked, fence, identification, isForced: settings.intent == .takeOverByForce)
  }

  /// The request is stored, so a restart without the flag continues an unfinished takeover.
  private func takeOver(isRequested: Bool) async throws {
    if isRequested { try await identification.update { $0.isTakingOver = $0.isRehearsal } }
    guard identity.isTakingOver else { return }
    let refusal: BucketFailure? = await context.within(Takeover.startWait) {
      await self.takeover.run()
    }
    if let refusal { throw refusal }
  }

  package var objects: any ObjectStore { guarded }
  /// Reflects a takeover by another node within one claim interval.
  package var identity: TierIdentity { identification.current }
  package var isFenced: Bool { fence.fenced != nil }
  package var notice: BucketNotice? { fence.notice ?? takeover.notice }

  /// Calls `watcher` on any thread once another store has taken over, or immediately if one already has.
  package func whenFenced(_ watcher: @escaping @Sendable () -> Void) { fence.whenFenced(watcher) }

  /// Lets the claim be renewed rarely while `count`, which grows with the store's work, does not change.
  package func observeActivity(_ count: @escaping @Sendable () -> Int) {
    claim.pace.observe(count)
  }

  package var failure: (reason: String, since: Timestamp)? {
    isFenced ? nil : claim.conflict ?? monitor.failure
  }

  /// Returns a function for `TierOptions.listRelatedStores`.
  package func relatedStores(among listFolders: @escaping ListFolders) -> ListFolders {
    RelatedStores(objects: marked, listFolders: listFolders, identity: identity).list
  }

  package func stop() {
    context.stop()
    context.executor.execute { [claim] in claim.resumeWaiters() }
  }

  /// Records in the bucket that the store's only process has stopped. Takes at most a second.
  package func release() async {
    let _: Void? = await context.within(.seconds(1)) { try? await self.claim.release() }
  }
}
