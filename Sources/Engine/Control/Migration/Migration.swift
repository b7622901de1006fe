// Copies a single server's data directory into a cluster's store, several shards at a time.
//
// The process can be killed at any point. It first writes a marker that prevents nodes from starting, then copies the
// shards and the catalog, and finally marks the migration as finished. A rerun resumes from each target log's tail.
import NIOCore
import Synchronization
import Wire

package struct MigrationOptions: Sendable {
  /// The number of shards that are copied concurrently. Each has one message in flight.
  var shardsAtOnce = 8
  /// The target size of a message. It can be large, because latency does not matter.
  package var messageBytes = 1 << 20
  /// The limit per shard on bytes that have been read but are not yet durable in the target.
  package var queuedBytesMax = 3 << 20
  /// Verification compares one sample per this many bytes, in addition to each shard's first and last record.
  var sampleEveryBytes = 64 << 20
  package var pools = PoolOptions()
  package init() {}
}

/// Unlike the rest of the Engine, a migration uses async/await, because it mostly waits and serves no requests.
package final class Migration: Sendable {
  package let plan: MigrationPlan
  package let progress: MigrationProgress
  let source: Confined<MigrationSource>
  let logs: any ReplicatedLogs
  let meta: any MetaStore
  let executor: any Executor
  let options: MigrationOptions
  private let time: any TimeSource
  private let random: Mutex<Random>
  private let frameBytesMax: Int

  /// - Parameters:
  ///   - executor: The executor that writes the target's logs. It must not be the source's executor, which blocks.
  ///   - frameBytesMax: The largest frame that the servers accept. Larger batches are split.
  ///   - random: Must differ between runs, so seed it from the system.
  package init(
    _ plan: MigrationPlan, from source: Confined<MigrationSource>, to logs: any ReplicatedLogs,
    _ meta: any MetaStore, on executor: any Executor, frameBytesMax: Int,
    options: MigrationOptions, time: any TimeSource, random: Random
  ) {
    self.plan = plan
    self.source = source
    self.logs = logs
    self.meta = meta
    self.executor = executor
    self.frameBytesMax = frameBytesMax
    self.options = options
    self.time = time
    self.random = Mutex(random)
    progress = MigrationProgress(plan)
  }

  package enum Outcome: Sendable {
    case moved
    /// An earlier run finished the migration. Nothing was changed, because nodes may have used the target since.
    case wasMoved(begunAt: Timestamp)
  }

  /// - Parameter origin: A description of the source, which is stored in the marker.
  package func run(origin: String) async throws(MigrationFailure) -> Outcome {
    let mark: MigrationMark
    switch try await claim(origin: origin, now: time.now) {
    case .finished(let mark): return .wasMoved(begunAt: mark.begunAt)
    case .begun(let begun): mark = begun
    }
    let epoch = try await claimEpoch()
    let usesPools = try await enablePools()
    let store = makeStore(usesPools: usesPools)
    defer { store.pools.stop() }
    try await each { shard async throws(MigrationFailure) in
      try await self.copy(shard, epoch, to: store)
      self.progress.finished(shard.id)
    }
    progress.enter(.checking)
    // A new store has no cached state, so verification sees only what the servers hold.
    let checker = makeStore(usesPools: usesPools)
    defer { checker.pools.stop() }
    try await each { shard async throws(MigrationFailure) in
      try await self.check(shard, epoch, in: checker)
      self.progress.finished(shard.id)
    }
    progress.enter(.finishing)
    try await removeStrays()
    try await advanceRevisions()
    try await writeCatalog(now: time.now)
    try await finish(mark, epoch)
    return .moved
  }

  private func makeStore(usesPools: Bool) -> JetStreamStore {
    var sizes = JetStreamOptions()
    sizes.frameBytesMax = frameBytesMax
    sizes.messageBytes = options.messageBytes
    sizes.recentBytesMax = 1 << 20
    sizes.historyBytesMax = 8 << 20
    sizes.fetchBytes = 1 << 20
    sizes.pools = options.pools
    let store = JetStreamStore(
      logs, options: sizes, loops: [executor], readers: [executor], time: time,
      random: Random(seed: nextRun()))
    let partitioned = plan.partitioned
    store.pools.start(
      PoolPolicy(isEnabled: { usesPools }, isEligible: { usesPools && !partitioned.contains($0) }))
    return store
  }

  func nextRun() -> UInt64 { random.withLock { $0.next() } }

  /// Runs `job` for each shard, `shardsAtOnce` at a time. The first failure cancels the other jobs.
  private func each(
    _ job: @escaping @Sendable (MigrationPlan.Shard) async throws(MigrationFailure) -> Void
  ) async throws(MigrationFailure) {
    let attempt: @Sendable (MigrationPlan.Shard) async -> MigrationFailure? = { shard in
      do throws(MigrationFailure) {
        try await job(shard)
        return nil
      } catch {
        return error
      }
    }
    let failure = await withTaskGroup(of: MigrationFailure?.self) { group in
      var waiting = plan.shards[...]
      var failure: MigrationFailure?
      var running = 0
      while true {
        while failure == nil, let next = waiting.first, running < concurrency(at: next) {
          waiting.removeFirst()
          running += 1
          group.addTask { await attempt(next) }
        }
        guard let ended = await group.next() else { break }
        running -= 1
        if failure == nil, ended != nil {
          failure = ended
          group.cancelAll()
        }
      }
      return failure
    }
    if let failure { throw failure }
  }

  /// Small shards come last. In pools they cost only round trips, so more of them run at once if there are many.
  private func concurrency(at shard: MigrationPlan.Shard) -> Int {
    let isCheap =
      options.pools.isEnabledInNewCluster && plan.streams > 1000 && shard.bytes < 64 << 10
    return options.shardsAtOnce * (isCheap ? 8 : 1)
  }

  // MARK: Copying a shard

  private enum CopyError: Error {
    case failure(MigrationFailure)
    case log(LogError)
    /// The target log is not a prefix of the source's current records.
    case stale
  }

  private func copy(
    _ shard: MigrationPlan.Shard, _ epoch: Epoch, to store: JetStreamStore
  ) async throws(MigrationFailure) {
    var attemptsWithoutProgress = 0
    var reached = -1
    while true {
      do throws(CopyError) {
        return try await copyOnce(shard, epoch, to: store)
      } catch {
        let written = progress.figures.written
        attemptsWithoutProgress = written > reached ? 1 : attemptsWithoutProgress + 1
        reached = written
        switch error {
        case .failure(let failure): throw failure
        case .stale where attemptsWithoutProgress < 5: try await remove(shard.id, from: store)
        case .log(.lost) where attemptsWithoutProgress < 5: await executor.pause(.seconds(1))
        case .log(let error): throw failure(error, shard.id)
        case .stale:
          throw failure(
            .lost("the target log contains data that did not come from this directory"), shard.id)
        }
      }
    }
  }

  private func copyOnce(
    _ shard: MigrationPlan.Shard, _ epoch: Epoch, to store: JetStreamStore
  ) async throws(CopyError) {
    let state = try await readSourceForCopy { source throws(MigrationFailure) in
      try source.initialState(of: shard, epoch)
    }
    let target = TargetShard(shard.id, epoch: epoch, in: store, progress)
    let found: ShardRecovery
    do throws(LogError) {
      if state.tail > .zero {
        let seed = ShardSeed(
          log: store.importer(of: shard.id, run: nextRun()), executor: executor,
          partBytesMax: frameBytesMax)
        try await seed.write(state, run: nextRun())
      }
      found = try await target.open()
    } catch {
      throw .log(error)
    }
    var next = found.summary.tail
    var isClosed = found.writeState.isClosed
    guard state.tail <= next, next <= shard.tail, found.summary.earliest <= shard.earliest else {
      await target.release()
      throw .stale
    }
    progress.found(
      shard.id, records: next.distance(from: found.summary.earliest), bytes: found.summary.bytes)
    while next < shard.tail {
      guard !Task.isCancelled else { return }
      let (from, bytesMax) = (next, options.messageBytes)
      let frames = try await readSourceForCopy { source throws(MigrationFailure) in
        try source.frames(
          shard.id, from: from, bytesMax: bytesMax, under: epoch, frameBytesMax: self.frameBytesMax)
      }
      let continuesTarget =
        next > found.summary.tail || frames[0].timestamp >= found.lastTimestamp
        || found.lastTimestamp.isFarAhead(of: frames[0].timestamp)
      guard frames[0].baseOffset == next, continuesTarget else {
        await target.release()
        throw .stale
      }
      do { try await target.append(frames, bytesMax: options.queuedBytesMax) } catch {
        throw .log(error)
      }
      next = frames.last!.endOffset
      isClosed = frames.last!.flags.contains(.closes)
    }
    do throws(LogError) {
      if shard.writeState.isClosed, !isClosed {
        // The closing frame had no records, or was trimmed.
        let close = FrameDraft.close(by: shard.writeState.closedBy)
          .with(closes: true, streamSequence: shard.writeState.sequence)
          .seal(shard: shard.id, baseOffset: shard.tail, epoch: epoch, timestamp: time.now)
        try await target.append([close], bytesMax: 0)
      }
      try await target.finish()
      if found.summary.earliest < shard.earliest { try await target.trim(before: shard.earliest) }
    } catch {
      throw .log(error)
    }
    await target.release()
  }

  /// Runs `body` on the source's executor.
  private func readSourceForCopy<Value: Sendable>(
    _ body: @escaping @Sendable (MigrationSource) throws(MigrationFailure) -> Value
  ) async throws(CopyError) -> Value {
    do { return try await readSource(body) } catch { throw .failure(error) }
  }

  func readSource<Value: Sendable>(
    _ body: @escaping @Sendable (MigrationSource) throws(MigrationFailure) -> Value
  ) async throws(MigrationFailure) -> Value {
    let source = source
    let result = await withCheckedContinuation { continuation in
      source.executor.execute {
        continuation.resume(
          returning: Result { () throws(MigrationFailure) in try body(source.value) })
      }
    }
    return try result.get()
  }

  private func remove(_ shard: ShardID, from store: JetStreamStore) async throws(MigrationFailure) {
    let log = store.importer(of: shard, run: nextRun())
    let result = await withCheckedContinuation { continuation in
      log.remove { continuation.resume(returning: $0) }
    }
    if case .failure(let error) = result { throw failure(.lost("\(error)"), shard) }
  }

  func failure(_ error: LogError, _ shard: ShardID) -> MigrationFailure {
    switch error {
    case .fenced:
      MigrationFailure(
        "another process is writing to the target: a second migration or a running node",
        "Stop the other process or wait for it to finish, then run this command again to resume.")
    case .full:
      MigrationFailure(
        "the NATS servers are out of storage space"
          + (logs.capacity.map { ": \($0.explanation)" } ?? ""),
        "Raise the limit, then run this command again to resume.")
    default:
      MigrationFailure(
        "shard \(shard) cannot be written: \(error)",
        "Check that the NATS servers are healthy, then run this command again to resume.")
    }
  }
}

// MARK: - Verification

extension Migration {
  /// The approximate size of a sample, which always contains at least one frame.
  private static let sampleBytes = 16 << 10

  /// Opens the target shard as a node would, and compares its bounds and sample frames with the source.
  func check(
    _ shard: MigrationPlan.Shard, _ epoch: Epoch, in store: JetStreamStore
  ) async throws(MigrationFailure) {
    let target = TargetShard(shard.id, epoch: epoch, in: store, nil)
    let found: ShardRecovery
    do { found = try await target.open() } catch { throw failure(error, shard.id) }
    guard found.summary.earliest == shard.earliest, found.summary.tail == shard.tail,
      found.lastTimestamp == shard.lastTimestamp
    else {
      throw difference(
        shard,
        "the target has offsets \(found.summary.earliest) up to \(found.summary.tail), and the "
          + "source has \(shard.earliest) up to \(shard.tail)")
    }
    guard found.writeState == shard.writeState else {
      throw difference(shard, "only one of them is closed, or their Stream-Seq is different")
    }
    for offset in samples(of: shard) {
      guard !Task.isCancelled else { break }
      let here = try await readSource { source throws(MigrationFailure) in
        try source.frames(
          shard.id, from: offset, bytesMax: Self.sampleBytes, under: Epoch(0),
          frameBytesMax: self.frameBytesMax)
      }
      guard case .frames(let chunk) = await target.read(from: offset, bytesMax: Self.sampleBytes)
      else { throw difference(shard, "record \(offset) cannot be read from the target") }
      for (one, other) in zip(here, chunk.frames(under: Epoch(0))) where one.bytes != other.bytes {
        throw difference(shard, "the batch that contains record \(one.baseOffset) is different")
      }
    }
    await target.release()
  }

  /// Returns the offsets of the first record, the last record, and evenly spaced records between them.
  private func samples(of shard: MigrationPlan.Shard) -> [Offset] {
    let count = shard.tail.distance(from: shard.earliest)
    guard count > 0 else { return [] }
    let parts = min(shard.bytes / options.sampleEveryBytes + 1, count)
    return (0..<parts).map { shard.earliest + count / parts * $0 }
      + [Offset(shard.tail.rawValue - 1)]
  }

  private func difference(_ shard: MigrationPlan.Shard, _ what: String) -> MigrationFailure {
    MigrationFailure(
      "shard \(shard.id) differs between the source and the target: \(what)",
      "The source is unchanged, and no node will start on this target. Migrate to a new cluster "
        + "NAME, and report this as a bug."
    )
  }
}
