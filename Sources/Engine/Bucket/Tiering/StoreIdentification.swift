// Creates, renews and updates the store's identity in the catalog.
import Engine
import Synchronization
import Wire

/// The identity under which one process runs. Its ID never changes, even if another node gives the store a new one.
final class StoreIdentification: Sendable {
  let context: BucketContext
  let id: String
  private let latest: Mutex<TierIdentity>

  init(_ identity: TierIdentity, _ context: BucketContext) {
    self.context = context
    id = identity.id
    latest = Mutex(identity)
  }

  /// The identity as of the last update.
  var current: TierIdentity { latest.withLock { $0 } }

  /// Returns nil, without a change, if the catalog has another ID.
  @discardableResult
  func update(_ change: (inout TierIdentity) -> Void) async throws -> TierIdentity? {
    let stored = try await context.updateIdentity {
      guard var identity = $0, identity.id == id else { return }
      change(&identity)
      $0 = identity
    }
    guard let stored, stored.id == id else { return nil }
    // A read that was overtaken must not undo a takeover.
    latest.withLock { if stored.adopted.count >= $0.adopted.count { $0 = stored } }
    return stored
  }
}

extension BucketContext {
  /// A start must not depend on the bucket, so a slower response is left to the background checks.
  private static let startWait = Duration.seconds(2)

  /// Returns the stored identity, after giving a restored or copied store a new ID. The caller keeps the signs of a
  /// restore until that ID is durable, so a crash can only cause another renewal.
  package func loadIdentity(_ settings: BucketOwner.Settings) async throws -> TierIdentity? {
    let (newID, file) = (newStoreID(), settings.catalogFile)
    return try await updateIdentity { identity in
      guard let stored = identity, stored.id != newID,
        settings.isRestored || (file != nil && stored.catalogFile != file)
      else { return }
      identity = stored.succeeded(by: newID)
      identity?.catalogFile = file
    }
  }

  /// Gives a clone a new ID. A volume snapshot or a NATS backup has no local sign of a copy, but its claim is outdated.
  /// A fenced store keeps its ID, and so stays fenced, unless the operator has just added the override.
  func renewIfSuperseded(_ loaded: TierIdentity, in objects: GuardedBucket, isForced: Bool)
    async throws -> TierIdentity
  {
    let takesBack = isForced && !loaded.wasForced
    let found: (claim: StoreClaim?, fences: Fences)? = await within(
      takesBack ? Takeover.startWait : Self.startWait
    ) {
      try? await (
        claim: ClaimKeeper.read(of: loaded.id, in: objects),
        fences: Fences.read(of: loaded.origin, in: objects)
      )
    }
    let renewed = try await updateIdentity { identity in
      if var stored = identity, stored.id == loaded.id {
        stored.fencedBy =
          found?.fences.successor(of: stored) ?? stored.fencedBy
          ?? (found?.claim == .revoked ? FenceGuard.unknownSuccessor : nil)
        identity = stored
        if stored.fencedBy != nil ? takesBack : found?.claim?.supersedes(stored.claim) == true {
          identity = stored.succeeded(by: newStoreID())
          identity?.catalogFile = stored.catalogFile
        }
      }
      identity?.wasForced = isForced
    }
    return renewed ?? loaded
  }

  /// Checks the bucket, marks it, and then stores a new identity. If several nodes do so at once, each marks its bucket
  /// with another ID. Only the winner's marker counts, so nodes with different buckets cannot both succeed.
  func createIdentity(in objects: GuardedBucket, _ settings: BucketOwner.Settings) async throws
    -> TierIdentity
  {
    var proposal = TierIdentity(id: newStoreID())
    proposal.catalogFile = settings.catalogFile
    proposal.location = settings.location
    proposal.wasForced = settings.intent == .takeOverByForce
    if settings.intent == .rehearse { return proposal }
    do throws(ObjectError) {
      try await BucketCheck(objects, storeID: proposal.id, self).run()
      try await StoreMarker.write(for: proposal, to: objects)
    } catch {
      throw BucketFailure(
        reason: "the bucket check failed: \(error)",
        hint: "The bucket must work at the first start with it. See docs/guides/tiering.md.")
    }
    let identity = try await updateIdentity { $0 = $0 ?? proposal } ?? proposal
    if identity.id != proposal.id { try? await objects.delete(StoreMarker.name(of: proposal.id)) }
    return identity
  }

  fileprivate func updateIdentity(_ change: (inout TierIdentity?) -> Void) async throws
    -> TierIdentity?
  {
    let record = try await update(TierIdentity.bucket, TierIdentity.key) { record in
      let stored = try TierIdentity.decode(record)
      var changed = stored
      change(&changed)
      return changed == stored ? record?.value : changed?.encoded
    }
    return try TierIdentity.decode(record)
  }

  private func newStoreID() -> String {
    TierIdentity.newID(now: time.now, random: UInt32(truncatingIfNeeded: nextRandom()))
  }
}
