// A log store that keeps older records in a bucket, above the embedded or the JetStream store.
//
// A shard's owner uploads durable frames as an object, commits it in the shard's `TierEntry`, and later trims the inner
// log. A crash or a former owner can leave only uncommitted objects, so the bucket needs no conditional writes. See
// docs/design/tiering.md#one-tier-above-both-stores.
import StorageCore
import Synchronization
import Wire

/// A store that frees evicted records by whole segments, and therefore needs to know when to end a segment.
package protocol SegmentedStore: Sendable {
  /// - Parameter period: How long records stay in the store, or nil if they are not evicted.
  func setEvictionPeriod(_ period: Duration?, of shard: ShardID)
}

package final class TieredStore: LogStore, LayeredStore, ScrubbingStore {
  /// A cluster's store waits longer than this before it skips messages that another node has purged.
  private static let skipAfter = Duration.milliseconds(200)

  package let inner: any LogStore
  private let segments: (any SegmentedStore)?
  private let context: TierContext
  private let shards = Mutex<[ShardID: Confined<TieredShard>]>([:])
  /// The searches that have failed, and will be continued.
  private let copyScrubbers = Mutex<[ShardID: Confined<CopyScrubber>]>([:])

  /// Blocks to read the catalog.
  package init(
    inner: any LogStore, meta: any MetaStore, objects: any ObjectStore, time: any TimeSource,
    options: TierOptions, compressor: any Executor, decompressor: any Executor
  ) throws(MetaError) {
    self.inner = inner
    segments = inner as? any SegmentedStore
    context = TierContext(
      inner: inner, table: try TierTable(meta), objects: objects, time: time, options: options,
      compressor: compressor, decompressor: decompressor)
    let recovered = inner.recovered
    for id in context.table.all.keys where recovered[id] != nil {
      let shard = Confined(TieredShard(id, context, recovered: recovered[id]), to: executor(of: id))
      shards.withLock { $0[id] = shard }
    }
  }

  package var options: TierOptions { context.options }
  package var entries: [ShardID: TierEntry] { context.table.all }
  /// Nil until the shard of a tiered stream has records. On another node than the owner, it may lag behind.
  package func entry(of shard: ShardID) -> TierEntry? { context.table[shard] }
  package var failures: [TierFailure] { context.health.failures + savedErasures.failures }
  package var savedErasures: SavedErasures { context.table.savedErasures }

  private func known(_ id: ShardID) -> TieredShard? { shards.withLock { $0[id] }?.value }

  private func shard(_ id: ShardID) -> TieredShard {
    if let known = known(id) { return known }
    let shard = Confined(TieredShard(id, context, recovered: nil), to: executor(of: id))
    shards.withLock { $0[id] = shard }
    return shard.value
  }

  // MARK: Background work

  /// Starts the work that is due for a shard that was opened on this node. Returns true if some of it needs the log to
  /// be opened first. *(shard's executor)*
  package func maintain(_ id: ShardID, _ assignment: TierAssignment) -> Bool {
    guard let shard = known(id) else { return true }
    let uploader = shard.uploader ?? ShardUploader(shard, assignment)
    (shard.uploader, uploader.assignment) = (uploader, assignment)
    segments?.setEvictionPeriod(
      assignment.policy.local.map { max($0, options.uploadDelay(forLocal: $0)) }, of: id)
    if let entry = entry(of: id) {
      let waiting = assignment.policy.local == nil ? 0 : shard.waitingBytes
      context.health.setSizes(of: id, waiting: waiting, stored: entry.storedBytes)
      context.health.clearCorruption(of: id, in: .zero..<entry.earliest)
    }
    shard.collector.runIfDue(then: uploader.run)
    uploader.run()
    shard.merger.runIfDue(assignment, evicted: shard.local.earliest) {
      shard.collector.runIfDue(then: uploader.run)
    }
    return !shard.isOpen && uploader.hasWork
  }

  /// Stops reporting a shard that belongs to another node. *(shard's executor)*
  package func disown(_ id: ShardID) { context.health.forget(id) }

  /// Advances the removal of a shard that the catalog no longer has. Replies with false after a failure. *(`executor`)*
  package func collectDeleted(
    _ id: ShardID, on executor: any Executor, reply: @escaping (Bool) -> Void
  ) {
    let objects = ShardObjects(id, context, on: executor)
    objects.runJob(ObjectCollector(objects).collectDeleted) { [self] result in
      guard case .failure(let error) = result else {
        disown(id)
        return reply(true)
      }
      objects.report(error, as: .objects)
      reply(false)
    }
  }

  /// No eviction starts while an instance exists, so a backup's logs continue where its catalog's entries end.
  package final class EvictionPause: Sendable {
    private let context: TierContext

    fileprivate init(_ context: TierContext) {
      self.context = context
      context.evictionPauses.add(1, ordering: .sequentiallyConsistent)
    }

    deinit { context.evictionPauses.subtract(1, ordering: .sequentiallyConsistent) }
  }

  package func pauseEviction() -> EvictionPause { EvictionPause(context) }

  package func scrub(
    _ id: ShardID, mask: ErasureMask, reply: @escaping @Sendable (ScrubOutcome) -> Void
  ) {
    guard let inner = inner as? any ScrubbingStore else {
      return reply(.waiting(.unsupportedStore))
    }
    inner.scrub(id, mask: mask) { [self] local in
      guard entry(of: id) != nil else { return reply(local) }
      shard(id).scrubber.scrub(mask, isFinal: local.isDone) { result in
        guard case .failure(let error) = result else { return reply(local) }
        reply(.waiting(.bucket(error)))
      }
    }
  }

  /// Journals are never tiered.
  package func removeTrimmed(
    _ id: ShardID, before end: Offset, reply: @escaping @Sendable (ScrubOutcome) -> Void
  ) {
    guard let inner = inner as? any ScrubbingStore else {
      return reply(.waiting(.unsupportedStore))
    }
    inner.removeTrimmed(id, before: end, reply: reply)
  }

  /// Searches the objects of related stores, even if the shard is not tiered or open here. *(shard's executor)*
  package func scrubCopies(
    of id: ShardID, keys: ErasureMask, reply: @escaping @Sendable (ScrubOutcome) -> Void
  ) {
    let earlier = copyScrubbers.withLock { $0.removeValue(forKey: id) }?.value
    let scrubber =
      earlier.flatMap { $0.generation == keys.generation ? $0 : nil }
      ?? CopyScrubber(ShardObjects(id, context, on: executor(of: id)), keys: keys)
    scrubber.scrub { [self] result in
      guard case .failure(let error) = result else { return reply(.done) }
      let confined = Confined(scrubber, to: executor(of: id))
      copyScrubbers.withLock { $0[id] = confined }
      reply(.waiting(.bucket(error)))
    }
  }

  /// `mask` applies to this store's objects, and `keys` to those of related stores.
  package func scrubber(
    ofDeleted id: ShardID, mask: ErasureMask?, keys: ErasureMask, on executor: any Executor
  ) -> DeletedShardScrubber {
    DeletedShardScrubber(ShardObjects(id, context, on: executor), mask: mask, keys: keys)
  }

  // MARK: Writing

  package var recovered: [ShardID: ShardSummary] {
    var summaries = inner.recovered
    for (id, entry) in entries { summaries[id] = summaries[id].map(entry.combined) }
    return summaries
  }

  package func open(
    _ id: ShardID, epoch: Epoch, client: any LogClient,
    reply: @escaping @Sendable (Result<ShardRecovery, LogError>) -> Void
  ) {
    shard(id).open(epoch: epoch, client: client, reply: reply)
  }

  package func trim(_ id: ShardID, before: Offset, epoch: Epoch) {
    shard(id).trim(before: before, epoch: epoch)
  }

  package func expired(_ id: ShardID, policy: Retention, now: Timestamp) -> Offset? {
    let local = inner.expired(id, policy: policy, now: now)
    return known(id)?.expired(policy, now: now).map { max($0, local ?? .zero) } ?? local
  }

  package func release(_ id: ShardID, reply: @escaping @Sendable () -> Void) {
    guard let shard = known(id) else { return inner.release(id, reply: reply) }
    shard.release(reply: reply)
  }

  package func remove(_ id: ShardID) {
    let shard = shards.withLock { shards in
      defer { shards.shrinkIfSparse() }
      return shards.removeValue(forKey: id)
    }
    copyScrubbers.withLock { $0[id] = nil }
    shard?.value.close()
    shard?.value.uploader = nil
    disown(id)
    inner.remove(id)
  }

  package func close(reply: @escaping @Sendable () -> Void) {
    context.table.close()
    inner.close(reply: reply)
  }

  // MARK: Reading

  package func read(
    _ id: ShardID, from: Offset, bytesMax: Int, on target: any Executor,
    reply: @escaping @Sendable (ReadOutcome) -> Void
  ) {
    // The log goes first, because records can be evicted while it reads them.
    inner.read(id, from: from, bytesMax: bytesMax, on: target) { [self] outcome in
      guard case .trimmed(let local) = outcome else {
        guard case .frames = outcome, let earliest = entry(of: id)?.earliest, from < earliest else {
          return reply(outcome)
        }
        return reply(.trimmed(earliest: earliest))
      }
      executor(of: id).run { [self] in
        read(id, from: from, below: local, bytesMax: bytesMax) { outcome in
          target.run { reply(outcome) }
        }
      }
    }
  }

  /// Reads a record that precedes the log, which starts at `local`.
  private func read(
    _ id: ShardID, from: Offset, below local: Offset, bytesMax: Int,
    reply: @escaping (ReadOutcome) -> Void
  ) {
    refreshEntry(of: id, if: local > known(id)?.local.earliest ?? .zero) { [self] refreshed in
      if case .failure(let error) = refreshed { return reply(.failed(error)) }
      let earliest = entry(of: id)?.earliest(withLogFrom: local) ?? local
      guard from >= earliest else { return reply(.trimmed(earliest: earliest)) }
      guard let shard = known(id) else { return reply(.failed(.gone)) }
      ColdReader(shard.objects).read(from: from, bytesMax: bytesMax, reply: reply)
    }
  }

  /// A former owner can find records missing that its successor has evicted, and must not take them for trimmed.
  private func refreshEntry(of id: ShardID, if mayBeOutdated: Bool, reply: @escaping Reply<Void>) {
    guard mayBeOutdated, options.isShared else { return reply(.success(())) }
    context.table.refresh(id, on: executor(of: id), reply: reply)
  }

  package func seek(
    _ key: KeyDigest, in id: ShardID, from: Offset, on target: any Executor,
    reply: @escaping @Sendable (KeyRun) -> Void
  ) {
    guard let entry = entry(of: id), entry.earliest <= from, let shard = known(id),
      from < min(entry.end, shard.local.earliest)
    else { return inner.seek(key, in: id, from: from, on: target, reply: reply) }
    ColdReader(shard.objects).seek(key, from: from) { run in target.execute { reply(run) } }
  }

  package func find(
    _ time: Timestamp, in id: ShardID, on target: any Executor,
    reply: @escaping @Sendable (Result<Offset, LogError>) -> Void
  ) {
    let start = context.time.monotonic
    inner.find(time, in: id, on: executor(of: id)) { [self] result in
      let finish: Reply<Offset> = { result in target.run { reply(result) } }
      guard case .success(let found) = result else { return finish(result) }
      let mayHaveSkipped = options.isShared && context.time.monotonic - start >= Self.skipAfter
      let search: Reply<Void> = onLocalSuccess(else: finish) { [self] in
        guard let entry = entry(of: id), let shard = known(id) else { return finish(result) }
        // A result after the start of the log follows an older record, so the bucket cannot have a better one.
        let isAtStart = mayHaveSkipped || found <= max(shard.local.earliest, shard.evictBefore)
        guard isAtStart, entry.earliest < found, found <= entry.end, time <= entry.lastTime else {
          return finish(.success(max(found, entry.earliest)))
        }
        ColdReader(shard.objects).find(time, before: found, reply: finish)
      }
      refreshEntry(of: id, if: mayHaveSkipped, reply: search)
    }
  }

  package func localStart(of shard: ShardID) -> Offset { entry(of: shard)?.evicted ?? .zero }

  // MARK: Calls that the inner store answers alone

  package func executor(of shard: ShardID) -> any Executor { inner.executor(of: shard) }
  package func append(_ frame: Frame) { inner.append(frame) }
  package func room(for shard: ShardID) -> Int { inner.room(for: shard) }
  package func setNodeCount(_ count: Int) { inner.setNodeCount(count) }
  package func hasLog(_ shard: ShardID, reply: @escaping @Sendable (Bool?) -> Void) {
    inner.hasLog(shard, reply: reply)
  }
  package var frameBytesMax: Int { inner.frameBytesMax }
  package var unready: String? { inner.unready }
  package var warnings: [String] { inner.warnings }
  package var remarks: [String] { inner.remarks }
  package var storageLimit: String? { inner.storageLimit }
  package var servers: LogServers? { inner.servers }
  package var metrics: [MetricSample] { inner.metrics + context.health.samples }
}
