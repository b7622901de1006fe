// Creates, renews and updates the store's identity in the catalog.
import Engine
import Glibc
import S3
import Wire

struct StoreIdentification: Sendable {
  let meta: any MetaStore
  let configuration: Configuration
  let executor: any Executor

  /// Returns the stored identity, after giving a restored or copied store a new ID. The signs of a restore remain until
  /// that ID is durable, so a crash can only cause another renewal.
  func load() async throws(StartFailure) -> TierIdentity? {
    let marker = "\(configuration.data)/\(BackupRestorer.restoredMarker)"
    let (hasMarker, newID, catalogFile) = (access(marker, F_OK) == 0, Self.newID(), catalogFile)
    let identity = try await update { identity in
      guard let stored = identity else { return }
      let isCopy = hasMarker || (catalogFile != nil && stored.catalogFile != catalogFile)
      if isCopy, stored.id != newID {
        identity = stored.succeeded(by: newID)
        identity?.catalogFile = catalogFile
      }
      if configuration.tier.takeOver { identity?.adoptPredecessors() }
    }
    // On a single server, `RestoreDetection` still needs the marker.
    if configuration.storeLocation.isCluster { unlink(marker) }
    return identity
  }

  /// Gives a clone a new ID. A volume snapshot or a NATS backup has no local sign of a copy, but its claim is outdated.
  func renewIfSuperseded(_ loaded: TierIdentity, in client: S3Client) async throws(StartFailure)
    -> TierIdentity
  {
    let objects = MarkedBucket(client, markedBy: loaded.marked)
    guard let found = await ClaimKeeper.readAtStart(of: loaded.id, in: objects, on: executor)
    else { return loaded }
    let renewed = try await update { identity in
      if let stored = identity, stored.id == loaded.id, found.supersedes(stored.claim) {
        identity = stored.succeeded(by: Self.newID())
        identity?.catalogFile = stored.catalogFile
      }
      if configuration.tier.takeOver { identity?.adoptPredecessors() }
    }
    return renewed ?? loaded
  }

  /// Checks the bucket, marks it, and then stores a new identity. If several nodes do so at once, each marks its bucket
  /// with another ID. Only the winner's marker counts, so nodes with different buckets cannot both succeed.
  func create(in client: S3Client) async throws(StartFailure) -> TierIdentity {
    var proposal = TierIdentity(id: Self.newID())
    proposal.catalogFile = catalogFile
    let check = BucketCheck(client, storeID: proposal.id)
    do throws(ObjectError) {
      try await check.run()
      try await check.writeMarker(origin: proposal.origin)
    } catch {
      throw StartFailure(
        reason: "the bucket check failed: \(error)",
        hint: "The bucket must work at the first start with it. See docs/guides/tiering.md.")
    }
    let identity = try await update { $0 = $0 ?? proposal } ?? proposal
    if identity.id != proposal.id { try? await client.delete(MarkedBucket.marker(of: proposal.id)) }
    return identity
  }

  /// Applies `change` by compare-and-set. It must be idempotent, because a write with an unknown outcome is retried.
  @discardableResult
  func update(_ change: (inout TierIdentity?) -> Void) async throws(StartFailure) -> TierIdentity? {
    var attemptsLeft = 8
    while true {
      do throws(MetaError) {
        return try await attempt(change)
      } catch {
        attemptsLeft -= 1
        if attemptsLeft == 0 { throw StartFailure(tierCatalog: error) }
      }
    }
  }

  private func attempt(_ change: (inout TierIdentity?) -> Void) async throws(MetaError)
    -> TierIdentity?
  {
    let (bucket, key) = (TierIdentity.bucket, TierIdentity.key)
    let found = await withCheckedContinuation { continuation in
      meta.get(bucket, key, on: executor) { continuation.resume(returning: $0) }
    }
    let record = try found.get()
    let stored = try TierIdentity.decode(record)
    var changed = stored
    change(&changed)
    guard let changed, changed != stored else { return stored }
    let condition: MetaCondition = record.map { .at($0.revision) } ?? .absent
    let written = await withCheckedContinuation { continuation in
      meta.put(bucket, key, changed.encoded, if: condition, on: executor) {
        continuation.resume(returning: $0)
      }
    }
    _ = try written.get()
    return changed
  }

  private var catalogFile: String? {
    guard !configuration.storeLocation.isCluster else { return nil }
    return String(PosixDisk.creationTime(ofFile: "\(configuration.data)/catalog.db"))
  }

  private static func newID() -> String {
    var random = SystemRandomNumberGenerator()
    return TierIdentity.newID(now: SystemTime().now, random: random.next())
  }
}

extension StartFailure {
  init(tierCatalog error: MetaError) {
    reason = "cannot access the catalog's entries for the bucket: \(error)"
    hint = "Check the disk, or the NATS servers of a cluster, then start the server again."
  }
}
