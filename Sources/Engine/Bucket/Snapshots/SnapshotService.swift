// Uploads catalog snapshots from a single server or from one node of a cluster, and deletes old ones.
import Engine
import Logging
import NIOCore
import Synchronization
import Wire

/// At most one upload runs at a time on a node. Two nodes may upload at once, because each snapshot is complete.
package final class SnapshotService: Sendable {
  private static let snapshotsKept = 12
  private static let checkInterval = Duration.milliseconds(100)
  /// How long a shutdown waits for the last snapshot.
  private static let stopTime = Duration.seconds(2)
  /// After this many snapshots in a row that lack positions and make no progress, a problem is listed.
  private static let incompleteMax = 6
  /// An idle store repeats an unchanged snapshot only after this time, which replaces one that was lost.
  private static let unchangedTimeMax = Duration.seconds(3 * 3600)

  /// The state of the upload loop. Times are monotonic.
  private struct Schedule {
    var due = Duration.zero
    /// Changes are batched until this time.
    var notBefore = Duration.zero
    var changes = 0
    var failures = 0
    var positions = Positions()
    var missingPositions = Int.max
    var uploaded: (snapshot: CatalogSnapshot, at: Duration)?
  }

  private let engine: Engine
  private let meta: any MetaStore
  private let owner: BucketOwner
  private let formerUploads: FormerUploads
  private let key: SnapshotKey
  private let connectorKey: String
  private let interval: Duration
  private let logger: Logger
  private let clock: any TimeSource
  /// Runs the blocking reads of the catalog. It ends with the process, because an upload can outlast `stop`.
  private let thread = ThreadExecutor(name: "snapshots")
  private let isStopping = Atomic(false)
  private let hasStopped = Atomic(false)

  /// Starts the uploads.
  package init(
    _ owner: BucketOwner, _ formerUploads: FormerUploads, engine: Engine, meta: any MetaStore,
    key: SnapshotKey, connectorKey: String, interval: Duration
  ) {
    self.owner = owner
    self.formerUploads = formerUploads
    self.engine = engine
    self.meta = meta
    self.key = key
    self.connectorKey = connectorKey
    self.interval = interval
    logger = owner.context.logger
    clock = owner.context.time
    Task.detached { await self.run() }
  }

  /// Uploads a last snapshot on a single server. In a cluster, another node continues instead.
  package func stop() async {
    isStopping.store(true, ordering: .relaxed)
    guard !engine.isClustered else { return }
    let end = clock.monotonic + Self.stopTime
    while !hasStopped.load(ordering: .relaxed) {
      guard clock.monotonic < end else {
        return logger.warning("the last catalog snapshot was not uploaded before the shutdown")
      }
      await thread.pause(.milliseconds(10))
    }
  }

  /// Grows with each change that needs a snapshot soon.
  private var changes: Int { engine.tierChanges + owner.identity.adopted.count }

  private func run() async {
    var schedule = Schedule()
    while !isStopping.load(ordering: .relaxed) {
      let hasChanged = changes != schedule.changes
      if !engine.maintainsBucket || owner.isFenced {
        schedule = Schedule()
        engine.snapshotStatus.reset(lastSuccess: nil)
      } else if clock.monotonic >= (hasChanged ? schedule.notBefore : schedule.due) {
        await attempt(&schedule)
      }
      await thread.pause(Self.checkInterval)
    }
    if !engine.isClustered, !owner.isFenced { await attempt(&schedule) }
    hasStopped.store(true, ordering: .relaxed)
  }

  private func attempt(_ schedule: inout Schedule) async {
    let (status, start) = (engine.snapshotStatus, clock.monotonic)
    schedule.changes = changes
    schedule.failures += 1
    // Frequent changes of a large catalog must not keep the server busy with snapshots.
    var rest = Duration.seconds(1)
    do {
      var snapshot = try await collect()
      let missing = snapshot.positions.complete(from: schedule.positions, in: engine)
      rest = max(rest, min((clock.monotonic - start) * 10, .seconds(30)))
      // The time of the last snapshot tells a restore when the store has stopped.
      if isStopping.load(ordering: .relaxed) || !isUploaded(snapshot, schedule) {
        schedule.uploaded = nil
        try await upload(snapshot)
        schedule.uploaded = (snapshot, start)
      }
      if missing < schedule.missingPositions { schedule.failures = 1 }
      if missing == 0 { schedule.failures = 0 }
      (schedule.positions, schedule.missingPositions) = (snapshot.positions, missing)
      guard schedule.failures < Self.incompleteMax else {
        throw ObjectError.failed(
          "the positions of \(missing) shards or subscriptions are unavailable, so the snapshot "
            + "has outdated ones or none")
      }
      status.reset(lastSuccess: snapshot.time)
    } catch {
      if status.failure == nil { logger.warning("the catalog snapshot failed: \(error)") }
      status.fail("\(error)", at: clock.now)
    }
    let retry = Backoff(from: rest, upTo: .seconds(60)).delay(
      afterFailures: max(1, schedule.failures))
    schedule.notBefore = clock.monotonic + min(rest, interval)
    schedule.due = clock.monotonic + (schedule.failures == 0 ? interval : min(retry, interval))
  }

  private func isUploaded(_ snapshot: CatalogSnapshot, _ schedule: Schedule) -> Bool {
    guard owner.claim.pace.isSlow, let last = schedule.uploaded,
      clock.monotonic - last.at < Self.unchangedTimeMax
    else { return false }
    return snapshot.hasSameContents(as: last.snapshot)
  }

  private func collect() async throws -> CatalogSnapshot {
    var snapshot = CatalogSnapshot(time: clock.now, connectorKey: connectorKey)
    // A node that has lost its connection to NATS must not publish its outdated catalog as the latest.
    try await engine.catchUpIfClustered()
    snapshot.entries = try await withCheckedThrowingContinuation { continuation in
      thread.execute { [meta] in
        continuation.resume(with: Result { try CatalogSnapshot.entries(of: meta) })
      }
    }
    snapshot.positions = await PositionSurvey(engine: engine).run(on: engine.lanes[0])
    return snapshot
  }

  private func upload(_ snapshot: CatalogSnapshot) async throws(ObjectError) {
    let (objects, storeID) = (owner.objects, owner.identity.id)
    let owned = [storeID] + (snapshot.identity?.adopted ?? [])
    let earlier = try await SnapshotName.list(in: BucketReader(objects, on: thread))
      .filter { owned.contains($0.store) }
    guard snapshot.identity?.id == storeID else {
      throw .failed("the bucket has not passed its check yet")
    }
    if let last = earlier.last, last.keyID != key.id {
      logger.warning(
        "--tier-key-file differs from the previous snapshot's key; a restore needs the new key",
        metadata: ["previous": "\(last.keyID)", "new": "\(key.id)"])
    }
    let number = max(snapshot.time.milliseconds, (earlier.last?.number ?? 0) + 1)
    let name = SnapshotName(store: storeID, number: number, keyID: key.id).description
    let body = ByteBuffer(bytes: key.seal(snapshot.encoded, as: name))
    try await objectCall { objects.put(name, body, on: thread, reply: $0) }
    // Waiting for the claim after a start would delay the next snapshot, which can delete these instead.
    guard case .success = owner.claim.permission(toDelete: true) else { return }
    let latest = Dictionary(earlier.map { ($0.store, $0.number) }) { $1 }
    // The former stores lose their last snapshots together, newest first. The earliest successor of a store without
    // snapshots is then one that has its records, which `SnapshotChoice` relies on.
    var keepsFormer = earlier.suffix(Self.snapshotsKept - 1).contains { $0.store != storeID }
    for old in earlier.dropLast(Self.snapshotsKept - 1).reversed() {
      if old.store != storeID, owner.identity.lacksFormerRetention { continue }
      if old.number == latest[old.store] {
        keepsFormer = keepsFormer || formerUploads.needsSnapshot(of: old.store)
        if keepsFormer { continue }
      }
      try await objectCall { objects.delete(old.description, on: thread, reply: $0) }
    }
  }
}

extension Engine {
  /// Whether this node does the work that the store needs only once. In a cluster, that is the first node that has a
  /// bucket and owns shards.
  var maintainsBucket: Bool {
    guard let cluster = services.cluster else { return true }
    let owners = cluster.ownerNodes
    let first = cluster.lastView?.nodes.first { owners.contains($0.id) && $0.hasBucket }
    return first?.id == cluster.node
  }
}
