// Applies the bucket's erasures to a restored store, keeps the bucket's list complete, and removes expired entries.
import Engine
import Logging
import Synchronization
import Wire

/// Runs on every node, with or without a bucket.
package final class ErasureListKeeper: Sendable {
  private static let interval = Duration.seconds(3600)
  private static let backoff = Backoff(from: .milliseconds(500), upTo: .seconds(60))

  private let engine: Engine
  private let archive: ErasureArchive?
  private let age: Duration
  private let logger: Logger
  /// Whether a former store may have made erasures that this process has not looked for yet.
  private let needsReplay: Atomic<Bool>

  package init(_ engine: Engine, archive: ErasureArchive?, age: Duration, logger: Logger) {
    self.engine = engine
    self.archive = archive
    self.age = age
    self.logger = logger
    needsReplay = Atomic(archive?.owner.identity.predecessors.isEmpty == false)
  }

  /// Call this before the server listens. A cluster applies the erasures only after `start`, because it needs the
  /// owners of the shards.
  /// - Parameter bucketWait: How long to wait for the listing of the bucket.
  package func prepare(bucketWait: Duration) async {
    var random = SystemRandomNumberGenerator()
    await engine.erasureList.createID(random: random.next(), on: engine.lanes[0])
    guard let archive, needsReplay.load(ordering: .relaxed), !engine.isClustered else { return }
    let objects: [ErasureObject]? = await archive.owner.context.within(bucketWait) {
      try? await archive.list()
    }
    if let objects, (try? await replay(objects, of: archive)) != nil { return }
    logger.warning(
      """
      the erasure list in the bucket is not applied yet, so keys that were erased after a restored \
      backup may be readable; the server keeps trying
      """)
  }

  /// Call this after the queries have started, and before the server listens.
  package func waitForRetractions() async {
    guard !engine.isClustered else { return }
    let names = await engine.waitForReplayedRetractions().joined(separator: ", ")
    guard !names.isEmpty else { return }
    logger.warning("these resources serve erased keys until they have retracted them: \(names)")
  }

  package func start() { Task.detached { await self.run() } }

  private func run() async {
    var failures = 0
    while !engine.hasStopped {
      do {
        try await update()
        failures = 0
      } catch {
        failures += 1
        // The first attempts of a node can fail only because its cluster is still forming.
        if failures == 5, !engine.hasStopped {
          logger.warning("the erasure list cannot be applied or updated yet: \(error)")
        }
      }
      let retry = Self.backoff.delay(afterFailures: max(1, failures))
      await engine.sleep(failures == 0 ? min(Self.interval, age) : retry)
    }
  }

  private func update() async throws {
    guard archive?.owner.isFenced != true else { return }
    if let archive, needsReplay.load(ordering: .relaxed) {
      try await replay(archive.list(), of: archive)
    }
    guard !engine.settings.keepsExpiredData else { return }
    let now = engine.services.time.now
    func hasExpired(_ key: String) -> Bool {
      ListedErasure.time(ofKey: key).map { $0 + age < now } ?? false
    }
    for key in try await engine.erasureList.records(in: ErasureHistory.bucket).map(\.key)
    where hasExpired(key) {
      try await engine.erasureHistories.remove(key, on: engine.lanes[0])
    }
    let records = try await engine.erasureList.records()
    try await archive?.complete(with: records.filter { !hasExpired($0.key) })
    let expired = records.map(\.key).filter(hasExpired)
    guard !expired.isEmpty else { return }
    // An entry that remained only in the bucket would be applied again at the next start.
    let kept = try await archive?.delete(where: hasExpired) ?? []
    for key in expired where !kept.contains(key) {
      try await engine.erasureList.remove(key, on: engine.lanes[0])
    }
  }

  private func replay(_ objects: [ErasureObject], of archive: ErasureArchive) async throws {
    let known = Set(try await engine.erasureList.records().map(\.key))
    let archived = try await archive.read(objects, except: known)
    let replay = try await engine.replayErasures(archived: archived.erasures)
    if replay.applied > 0 {
      logger.notice(
        "applied the erasures that were made after the restored backup",
        metadata: ["erasures": "\(replay.applied)"])
    }
    for warning in archived.warnings + replay.warnings { logger.warning("\(warning)") }
    guard replay.excess == 0 else {
      throw CatalogError.limit(
        "\(replay.excess) erasures must wait until their resources have fewer pending ones.")
    }
    needsReplay.store(false, ordering: .relaxed)
  }
}
