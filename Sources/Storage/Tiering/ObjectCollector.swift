// Checks that a shard's objects exist, and deletes those that are no longer needed.
import StorageCore
import Wire

/// Confined to the executor of its objects. It does not need the log, and is safe on a former owner too.
final class ObjectCollector {
  /// Uploads can take their turn after this many deletions.
  private static let deletionsMax = 1000

  private let objects: ShardObjects
  private var isRunning = false
  private var failures = 0
  private var lastRun: Duration?
  /// When the uncommitted objects that the last run kept are old enough to be deleted.
  private var revisitAt: Timestamp?

  private var context: TierContext { objects.context }
  /// What was trimmed or deleted before this time has passed its grace period.
  private var cutoff: Timestamp { context.time.now.earlier(by: context.options.deleteAfter) }

  init(_ objects: ShardObjects) { self.objects = objects }

  /// Calls `then` only if it runs.
  func runIfDue(then: @escaping () -> Void = {}) {
    guard !isRunning, let entry = objects.entry, isDue(entry) else { return }
    isRunning = true
    objects.runJob(collect) { [self] result in
      (isRunning, lastRun) = (false, context.time.monotonic)
      if case .failure(let error) = result {
        failures += 1
        objects.report(error, as: .objects)
      } else {
        failures = 0
        context.health.clear(.objects, of: objects.shard)
      }
      then()
    }
  }

  private func isDue(_ entry: TierEntry) -> Bool {
    guard let lastRun else { return true }
    let elapsed = context.time.monotonic - lastRun
    guard elapsed >= context.options.backoff.delay(afterFailures: failures) else { return false }
    let hasTrimmed =
      entry.retired > entry.purged ? entry.retiredAt <= cutoff : entry.earliest > entry.retired
    return failures > 0 || (hasTrimmed && !context.options.isReadOnly) || objects.needsCheck
      || objects.current == nil
      || elapsed >= context.options.sweepInterval
      || revisitAt.map { $0 <= context.time.now } ?? false
  }

  private func collect(_ reply: @escaping Reply<Void>) {
    objects.needsCheck = false
    let listed: Reply<TierIndex> = onLocalSuccess(else: reply) { [self] index in
      if context.options.isReadOnly { return check(index, reply) }
      if let conflict = objects.conflict(in: index) { return reply(.failure(conflict)) }
      // While objects are missing, an uncommitted one may be the only copy of their records.
      // So may one of a former store, which uploaded it after the backup from which this store was restored.
      guard index.gaps.isEmpty else {
        revisitAt = nil
        return purge(index, and: [], reply)
      }
      let (strays, cutoff) = (index.strays(in: context.options.storeID), cutoff)
      let expired = strays.uploads.filter { $0.lastTime <= cutoff }
      let isWaiting = expired.count < strays.uploads.count
      revisitAt = isWaiting ? context.time.now + context.options.deleteAfter : nil
      // The sources of a merge need no grace period, because backups read the merged object instead.
      let old = expired + strays.ofMerges.reversed()
      guard !old.isEmpty else { return purge(index, and: [], reply) }
      objects.fenceUploads(
        after: index,
        reply: onLocalSuccess(else: reply) { self.purge(index, and: $0 ? old : [], reply) })
    }
    objects.list(listed)
  }

  private func purge(_ index: TierIndex, and strays: [TierObject], _ reply: @escaping Reply<Void>) {
    let end = index.entry.retiredAt <= cutoff ? index.entry.retired : index.entry.purged
    let expired = releasable(index.keptForBackups(by: context.options.storeID), in: index).filter {
      $0.end <= end
    }
    let unused = (expired + index.replaced + strays)
      .filter(context.options.owns)
    let recorded: Reply<TierEntry> = onLocalSuccess(else: reply) { _ in self.check(index, reply) }
    let deleted: Reply<Void> = onLocalSuccess(else: reply) { [self] in
      if unused.count > Self.deletionsMax { objects.needsCheck = true }
      let now = context.time.now
      objects.update(
        { entry in
          entry.purged = max(entry.purged, min(end, entry.retired))
          guard entry.retired == entry.purged, entry.earliest > entry.retired else { return }
          (entry.retired, entry.retiredAt) = (entry.earliest, now)
        }, reply: recorded)
    }
    objects.delete(unused.prefix(Self.deletionsMax), reply: deleted)
  }

  /// Omits the objects of a former store that kept uploading after the restored backup, and may have had a longer
  /// retention by then. `FormerUploads` deletes those.
  private func releasable(_ objects: [TierObject], in index: TierIndex) -> [TierObject] {
    let held = Set(index.leftovers(besides: context.options.storeID).map(\.store))
    return objects.filter { !held.contains($0.store) }
  }

  /// Fails if objects are missing, or if the last read that failed still fails.
  private func check(_ index: TierIndex, _ reply: @escaping Reply<Void>) {
    if let gap = index.gaps.first { return reply(.failure(.lost(TierIndex.describe(gap)))) }
    guard let offset = objects.unreadable.take() else { return reply(.success(())) }
    ColdReader(objects).read(from: offset, bytesMax: 1) { outcome in
      guard case .failed(let error) = outcome, error.isTemporary else { return reply(.success(())) }
      reply(.failure(error))
    }
  }

  /// Starts the grace period of a shard whose stream was deleted. After it, deletes the objects and then the entry.
  func collectDeleted(_ reply: @escaping Reply<Void>) {
    guard let deletedAt = objects.entry?.deletedAt else {
      let now = context.time.now
      return objects.update(
        { $0.deletedAt = $0.deletedAt ?? now }, reply: { reply($0.map { _ in }) })
    }
    guard deletedAt <= cutoff, !context.options.isReadOnly else { return reply(.success(())) }
    let listed: Reply<TierIndex> = onLocalSuccess(else: reply) { [self] index in
      if let conflict = objects.conflict(in: index) { return reply(.failure(conflict)) }
      let all = releasable(index.unused + index.trimmed + index.spans.map(\.object), in: index)
      let deleted: Reply<Void> = onLocalSuccess(else: reply) { [self] in
        context.table.delete(
          objects.shard, expected: index.entry, on: objects.executor, reply: reply)
      }
      objects.delete(all[...], reply: deleted)
    }
    objects.list(listed)
  }
}
