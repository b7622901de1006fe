// Removes records from the files of NATS, by copying their shard to a new log and deleting the old one.
//
// NATS keeps the bytes of purged messages in its files, and frees them only with their stream. Each job starts from
// what is stored, so it also completes or undoes the work of an owner that crashed (docs/design/erasure.md#relocation).
import StorageCore
import Wire

/// Confined to the shard's executor. The job's pending step keeps it alive.
final class ShardRelocator {
  /// A search only reads, so it may be this many times faster than a copy.
  private static let searchSpeedup = 4

  private let job: RelocationJob
  private let shard: ReplicatedShard
  private let context: LogContext
  /// The existing pools that may have bytes of the shard. Nil until the former logs were deleted.
  private var pools: [PoolID]?

  init(_ job: RelocationJob) {
    self.job = job
    (shard, context) = (job.shard, job.loop.context)
  }

  private var current: Relocation? { shard.locator.relocation }
  private var currentPool: PoolID? { shard.locator.pooled?.pool }
  private var retirement: PoolRetirement { PoolRetirement(context, run: job.loop.random.next()) }

  func start() {
    guard context.relocations.isEnabled || current != nil else { return decide() }
    deleteFormerLogs { [self] in decide() }
  }

  // MARK: Deciding whether to copy

  private func decide() {
    let start = current?.start ?? .zero
    switch job.goal {
    case .leave(let pool): if pool == currentPool { prepare() } else { job.finish(.done) }
    case .removeTrimmed(let end):
      guard start < end else { return deleteFormerPools() }
      guard job.state.earliest >= end else { return job.finish(.waiting(.retained(until: end))) }
      prepare()
    case .erase(let mask):
      // Only a former owner can lack records that the erasure covers.
      guard mask.end <= job.state.tail else { return job.finish(.waiting(.shardMoving)) }
      guard mask.generation > max(current?.erasure ?? 0, shard.searchedThrough) else {
        return deleteFormerPools()
      }
      job.takeTurn { [self] in search(for: mask, from: start) }
    }
  }

  /// A copy is needed if a record matches, or if a trim has made it impossible to tell.
  private func search(for mask: ErasureMask, from offset: Offset) {
    let (end, earliest) = (mask.end, job.state.earliest)
    guard offset < end else {
      shard.searchedThrough = mask.generation
      return deleteFormerPools()
    }
    guard offset >= earliest else { return prepare() }
    job.status = .searching(at: offset, end: end)
    let began = context.time.monotonic
    job.read(from: offset) { [self] chunk in
      guard let chunk, mask.apply(to: chunk) == nil else { return prepare() }
      job.pace(chunk.byteCount / Self.searchSpeedup, since: began) { [self] in
        search(for: mask, from: chunk.end)
      }
    }
  }

  // MARK: Preparing the copy

  private func prepare() {
    guard let pools else { return enable() }
    job.takeTurn { [self] in
      job.status = .starting
      guard job.checkRoom(for: job.state.summary.bytes) else { return }
      if case .leave = job.goal { return choosePool(after: pools) }
      // An abandoned copy may have left the records in another pool than the current one.
      retire(pools[...]) { [self] in choosePool(after: pools) }
    }
  }

  private func retire(_ pools: ArraySlice<PoolID>, then next: @escaping () -> Void) {
    guard let pool = pools.first else { return next() }
    job.request(
      "retire the log \(pool.log.text)", { [self] in retirement.begin(pool, reply: $0) },
      then: { [self] (obstacle: RelocationStatus?) in
        if let obstacle { return job.fail(obstacle) }
        retire(pools.dropFirst(), then: next)
      })
  }

  private func enable() {
    let enabled = job.step { [self] (error: MetaError?) in
      if let error { return job.fail(.notEnabled(error)) }
      deleteFormerLogs { [self] in prepare() }
    }
    context.relocations.policy.enable(context.executor, enabled)
  }

  private func choosePool(after pools: [PoolID]) {
    guard shard.locator.isInPool else { return reserve(in: nil, after: pools) }
    job.request(
      "find a pool for the copy",
      { [context] reply in
        context.pools.choose(on: context.executor, reply: context.executor.confine(reply))
      }, then: { [self] (pool: PoolID) in reserve(in: pool, after: pools) })
  }

  /// Records the copy's pool before anything is written there. The entry's revision makes the copy's number unique.
  private func reserve(in pool: PoolID?, after pools: [PoolID]) {
    updateEntry(
      { entry in
        entry.pools = pools
        entry.add(pool)
      },
      then: { [self] entry in
        // Revisions start again if the registry is rebuilt, but the number must still rise.
        let number = shard.locator.log.number + entry.revision
        let log = ShardLogID(shard.id, number: number, epoch: job.epoch)
        var next = Relocation(log: log, pool: pool)
        (next.start, next.erasure) = (current?.start ?? .zero, current?.erasure ?? 0)
        next.formerPools = pools
        if case .leave = job.goal {
          next.formerPools = (current?.formerPools ?? []).filter(pools.contains)
        }
        create(next)
      })
  }

  private func create(_ next: Relocation) {
    let former = FormerLogs(shard.id, context)
    let place = FormerLogs.Place(log: next.log, pool: next.pool)
    job.discardCopy = { [context] in
      context.purges.value.add { former.remove([place], reply: $0) }
    }
    let committed: () -> Void = { [self] in
      job.endTurn()
      deleteFormerLogs { [self] in
        if case .leave = job.goal { job.finish(.done) } else { deleteFormerPools() }
      }
    }
    if let pool = next.pool {
      let target = PooledLog(next.log, in: pool, context)
      target.isCopy = true
      return LogCopy(job, to: target, next, then: committed).start()
    }
    let target = DedicatedLog(next.log, context)
    job.request(
      "create a log for the copy",
      { [context] reply in target.create(reply: context.executor.confine(reply)) },
      then: { [self] (_: Void) in
        // A later owner that has already looked for former logs would not find this one.
        updateEntry(
          { _ in }, then: { [job] _ in LogCopy(job, to: target, next, then: committed).start() })
      })
  }

  // MARK: Deleting

  /// Also publishes the current log, and fails if a later owner has changed the entry.
  private func updateEntry(
    _ change: @escaping (inout RelocationRegistry.Entry) -> Void,
    then next: @escaping (RelocationRegistry.Entry) -> Void
  ) {
    let (epoch, current, pool) = (job.epoch, current, currentPool)
    let apply: (inout RelocationRegistry.Entry) -> ReplicatedLogError? = { entry in
      guard entry.epoch <= epoch, entry.relocation?.log.number ?? 0 <= current?.log.number ?? 0
      else { return .refused("another node has taken the shard over") }
      if entry.relocation == nil { for former in current?.formerPools ?? [] { entry.add(former) } }
      change(&entry)
      (entry.epoch, entry.relocation) = (epoch, current)
      entry.add(pool)
      return nil
    }
    job.request(
      "record the shard's location",
      { [self] reply in
        context.relocated.update(shard.id, run: job.loop.random.next(), reply: reply, change: apply)
      }, then: next)
  }

  /// Deletes the predecessors of the current log, and the abandoned copies. An owner up to this one cannot commit its
  /// copy any more, because its marker would have preceded this owner's epoch frame.
  private func deleteFormerLogs(then next: @escaping () -> Void) {
    let former = FormerLogs(shard.id, context)
    updateEntry(
      { _ in },
      then: { [self] stored in
        var entry = stored
        if case .leave(let pool) = job.goal { entry.add(pool) }
        job.request(
          "list the shard's logs", { former.find(in: entry.pools, reply: $0) },
          then: { [self] (found: FormerLogs.Found) in
            guard found.places.allSatisfy({ $0.log.epoch <= job.epoch }) else {
              return job.finish(.waiting(.shardMoving))
            }
            pools = found.pools.filter(stored.pools.contains)
            let log = shard.locator.log
            let dead = found.places.filter {
              $0.log != log || $0.pool != nil && $0.pool != currentPool
            }
            delete(dead, then: next)
          })
      })
  }

  private func delete(_ places: [FormerLogs.Place], then next: @escaping () -> Void) {
    guard !places.isEmpty else { return next() }
    let former = FormerLogs(shard.id, context)
    job.status = .deleting
    job.request(
      "check the replicas of the former log", { former.checkReplicas(of: places, reply: $0) },
      then: { [job] (obstacle: RelocationStatus?) in
        if let obstacle { return job.fail(obstacle) }
        job.request(
          "delete the former log", { former.remove(places, reply: $0) },
          then: { (_: Void) in next() })
      })
  }

  /// Waits a few seconds for the owners of the other shards, so that the usual erasure needs no further round.
  private func deleteFormerPools(since: Duration? = nil) {
    job.endTurn()
    let since = since ?? context.time.monotonic
    guard let pool = current?.formerPools.first(where: (pools ?? []).contains) else {
      return job.finish(.done)
    }
    job.status = .deleting
    job.request(
      "delete the log \(pool.log.text)", { [self] in retirement.deleteIfEmpty(pool, reply: $0) },
      then: { [self] (obstacle: RelocationStatus?) in
        guard let obstacle else {
          pools?.removeAll { $0 == pool }
          return deleteFormerPools(since: since)
        }
        guard context.time.monotonic - since < job.patience / 2 else { return job.fail(obstacle) }
        job.status = obstacle
        job.after(job.pollInterval) { [self] in deleteFormerPools(since: since) }
      })
  }
}
