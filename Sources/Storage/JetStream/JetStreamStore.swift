// The log store of a cluster, in which each shard is a replicated log with a single writer.
import StorageCore
import Synchronization
import Wire

/// A shard's state is known only after it is opened here, so `recovered` is empty and only the owner can read.
package final class JetStreamStore: LogStore, PoolingStore, ScrubbingStore, RelocatingStore,
  SweepingStore
{
  private let logs: any ReplicatedLogs
  private let options: JetStreamOptions
  private let loops: [Confined<StoreLoop>]
  private let pooled: PooledShards
  package var pools: any LogPools { pooled }
  private let counters = JetStreamCounters()

  /// - Parameter loops: at least one. Shard `s` belongs to `loops[s % loops.count]`.
  /// - Parameter readers: one executor per loop that verifies fetched frames. The loops themselves may be used.
  /// - Parameter random: generates message IDs, which must be unique across nodes and restarts. Seed it from the
  ///   system.
  package init(
    _ logs: any ReplicatedLogs, options: JetStreamOptions, loops: [any Executor],
    readers: [any Executor], time: any TimeSource, random: Random
  ) {
    precondition(!loops.isEmpty && readers.count == loops.count, "each loop has a reader")
    self.logs = logs
    self.options = options
    var random = random
    let directory = PoolDirectory(options.pools)
    let relocations = Relocations()
    let contexts = loops.map {
      LogContext(logs, options, directory, relocations, time: time, on: $0)
    }
    self.loops = zip(contexts, readers).map { [counters] context, reader in
      let storeLoop = StoreLoop(
        context, reader: reader, loopCount: loops.count, random: Random(seed: random.next()),
        counters: counters)
      return Confined(storeLoop, to: context.executor)
    }
    pooled = PooledShards(
      directory: directory,
      surveyor: Confined(PoolSurveyor(contexts[0], random: random), to: loops[0]),
      loops: self.loops, context: contexts[0])
  }

  /// - Parameter run: a unique random number.
  package func importer(of shard: ShardID, run: UInt64) -> ShardImport {
    ShardImport(
      locator: Confined(ShardLocator(shard, pooled.context, run: run), to: pools.executor))
  }

  private func loop(of shard: ShardID) -> Confined<StoreLoop> {
    loops[Int(shard.rawValue % UInt64(loops.count))]
  }

  package func executor(of shard: ShardID) -> any Executor { loop(of: shard).executor }

  package var recovered: [ShardID: ShardSummary] { [:] }

  package func open(
    _ shard: ShardID, epoch: Epoch, client: any LogClient,
    reply: @escaping @Sendable (Result<ShardRecovery, LogError>) -> Void
  ) {
    let loop = loop(of: shard)
    guard !loop.value.isClosing else { return loop.executor.execute { reply(.failure(.gone)) } }
    loop.value.shard(shard).open(epoch: epoch, client: client, reply: reply)
  }

  package var frameBytesMax: Int { options.frameBytesMax }

  package func append(_ frame: Frame) {
    guard let shard = loop(of: frame.shard).value.shards[frame.shard] else {
      preconditionFailure("shard \(frame.shard) was not opened")
    }
    shard.append(frame)
  }

  package func room(for shard: ShardID) -> Int {
    let queued = loop(of: shard).value.shards[shard]?.queuedBytes ?? 0
    return min(
      options.shardQueueBytesMax - queued,
      options.queueBytesMax - counters.queuedBytes.load(ordering: .relaxed))
  }

  package func trim(_ shard: ShardID, before: Offset, epoch: Epoch) {
    guard let open = loop(of: shard).value.shards[shard] else {
      preconditionFailure("shard \(shard) was not opened")
    }
    open.trim(before: before, epoch: epoch)
  }

  /// Records expire in whole index ranges of about 256 KiB, or a quarter of the size limit or an eighth of the age
  /// limit if that is less. In a log of many GiB, a range is about 1/4000 of the log.
  package func expired(_ shard: ShardID, policy: Retention, now: Timestamp) -> Offset? {
    let loop = loop(of: shard).value
    if let open = loop.shards[shard], open.writer != nil { return open.expired(policy, now: now) }
    return loop.released[shard]?.expired(policy, now: now)
  }

  package func read(
    _ shard: ShardID, from: Offset, bytesMax: Int, on executor: any Executor,
    reply: @escaping @Sendable (ReadOutcome) -> Void
  ) {
    guard let open = loop(of: shard).value.shards[shard] else {
      return executor.execute { reply(.failed(.notOpen)) }
    }
    open.reader.read(from: from, bytesMax: bytesMax, on: executor, reply: reply)
  }

  package func find(
    _ time: Timestamp, in shard: ShardID, on executor: any Executor,
    reply: @escaping @Sendable (Result<Offset, LogError>) -> Void
  ) {
    guard let open = loop(of: shard).value.shards[shard] else {
      return executor.execute { reply(.failure(.notOpen)) }
    }
    open.reader.find(time, on: executor, reply: reply)
  }

  package func release(_ shard: ShardID, reply: @escaping @Sendable () -> Void) {
    let loop = loop(of: shard)
    guard let open = loop.value.shards[shard] else { return loop.executor.execute(reply) }
    open.release {
      // Deferred, so that a caller that is waiting to reopen the shard runs first.
      loop.executor.execute {
        loop.value.forget(shard)
        reply()
      }
    }
  }

  package func remove(_ shard: ShardID) { loop(of: shard).value.remove(shard) }

  package func close(reply: @escaping @Sendable () -> Void) {
    pools.stop()
    let all = JoinAll<Void>(loops.count) { _ in reply() }
    for (index, loop) in loops.enumerated() {
      loop.executor.execute { loop.value.close { all.finish(index) } }
    }
  }

  package func hasLog(_ shard: ShardID, reply: @escaping @Sendable (Bool?) -> Void) {
    loop(of: shard).value.locator(of: shard).exists { reply(try? $0.get()) }
  }

  package func setNodeCount(_ count: Int) { logs.capacity?.setNodeCount(count) }

  package var storageLimit: String? { logs.capacity?.explanation }

  package var unready: String? { logs.unready }

  package var warnings: [String] {
    let absent = logs.absentServers
    let limits = logs.capacity?.warnings ?? []
    guard !absent.isEmpty else { return limits }
    return limits + [
      "\(absent.joined(separator: ", ")) \(absent.count == 1 ? "is" : "are") unreachable; writes "
        + "fail if a majority of the NATS servers that store the records is unreachable"
    ]
  }

  package var remarks: [String] { logs.neighbourRemark.map { [$0] } ?? [] }

  package var servers: LogServers? { logs.servers }

  package var metrics: [MetricSample] {
    counters.samples + (logs.capacity?.samples ?? []) + [
      MetricSample(
        "millrace_cluster_log_absent_servers", .gauge,
        "NATS servers that store records and are unreachable.",
        value: Double(logs.absentServers.count)),
      MetricSample(
        "millrace_cluster_log_catching_up_servers", .gauge,
        "NATS servers that are reachable, but have replicas that are behind their leaders.",
        value: Double(logs.servers?.catchingUp.count ?? 0)),
    ]
  }

  // MARK: Erasure

  package func startRelocations(_ policy: RelocationPolicy) {
    pooled.context.relocations.start(policy)
  }

  package func scrub(
    _ shard: ShardID, mask: ErasureMask, reply: @escaping @Sendable (ScrubOutcome) -> Void
  ) { run(.erase(mask), in: shard, reply: reply) }

  package func removeTrimmed(
    _ shard: ShardID, before end: Offset, reply: @escaping @Sendable (ScrubOutcome) -> Void
  ) { run(.removeTrimmed(before: end), in: shard, reply: reply) }

  package func evacuate(
    _ shard: ShardID, from pool: PoolID, reply: @escaping @Sendable (ScrubOutcome) -> Void
  ) { run(.leave(pool), in: shard, reply: reply) }

  package func surveyRetiredPools(
    reply: @escaping @Sendable ([(shard: ShardID, pool: PoolID)]) -> Void
  ) {
    let loop = loops[0]
    loop.executor.execute {
      PoolRetirement(loop.value.context, run: loop.value.random.next()).survey(reply: reply)
    }
  }

  package func makeSweep(isInCatalog: @escaping @Sendable (ShardID) -> Bool) -> Sweep {
    let sweep = Confined(PoolSweep(loops[0], isInCatalog: isInCatalog), to: loops[0].executor)
    return { reply in sweep.executor.execute { sweep.value.advance(reply: reply) } }
  }

  private func run(
    _ goal: RelocationJob.Goal, in shard: ShardID, reply: @escaping RelocationJob.Reply
  ) {
    let loop = loop(of: shard)
    loop.executor.execute { RelocationJob.run(goal, in: loop.value.shards[shard], reply: reply) }
  }

  // MARK: Verification

  /// Like `hasLog`, but also true for a log that NATS has lost. *(shard's executor; replies there)*
  package func wasCreated(_ id: ShardID, reply: @escaping @Sendable (Bool?) -> Void) {
    let loop = loop(of: id).value
    guard loop.shards[id]?.writer == nil else { return reply(true) }
    loop.locator(of: id).wasCreated { [self] result in
      if result == .success(false) { hasLog(id, reply: reply) } else { reply(try? result.get()) }
    }
  }

  /// Verifies the records of one fetch, from an offset below the tail. *(shard's executor; replies there)*
  /// - Parameter previous: The end of the previous scan, which saves a search.
  package func scan(
    _ id: ShardID, from: Offset, after previous: ScanPosition?,
    reply: @escaping @Sendable (ScanOutcome) -> Void
  ) {
    guard let shard = loop(of: id).value.shards[id] else { return reply(.notOpen) }
    RecordScan(shard, from: from, after: previous, reply: reply).fetch()
  }

  /// Replies with the error that a takeover would have, or with `.fenced` if the shard is not open.
  /// *(shard's executor; replies there)*
  package func checkReplay(of id: ShardID, reply: @escaping @Sendable (LogError?) -> Void) {
    guard let shard = loop(of: id).value.shards[id], let last = shard.writer?.state.sequence else {
      return reply(.notOpen)
    }
    ReplayCheck(shard, upTo: last, reply: reply).start()
  }
}

extension LogError {
  /// The shard is not open on this node, and the epoch of its current owner is unknown.
  static let notOpen = LogError.fenced(by: Epoch(0))
}

/// The shards of one event loop, and the state that they share.
final class StoreLoop {
  let context: LogContext
  let logs: any ReplicatedLogs
  let options: JetStreamOptions
  let executor: any Executor
  let reader: any Executor
  let time: any TimeSource
  let counters: JetStreamCounters
  var random: Random
  private(set) var shards: [ShardID: ReplicatedShard] = [:]
  /// The last state of each pooled shard that was released, so that retention need not open it to find nothing.
  var released: [ShardID: ShardLogState] = [:]
  private(set) var isClosing = false
  /// The frames that this node wrote most recently.
  var recent: FrameCache
  /// The frames that were most recently fetched from the servers.
  var history: FrameCache

  init(
    _ context: LogContext, reader: any Executor, loopCount: Int, random: Random,
    counters: JetStreamCounters
  ) {
    self.context = context
    (logs, options, executor, time) = (
      context.logs, context.options, context.executor, context.time
    )
    self.reader = reader
    self.random = random
    self.counters = counters
    recent = FrameCache(bytesMax: options.recentBytesMax / loopCount)
    history = FrameCache(bytesMax: options.historyBytesMax / loopCount)
  }

  var confined: Confined<StoreLoop> { Confined(self, to: executor) }

  /// Grows with the number of open shards, so that a loop checks at most about 64 of them per `lookEvery`.
  var pooledCheckInterval: Duration { options.lookEvery * (1 + shards.count / 64) }

  func locator(of shard: ShardID) -> ShardLocator {
    ShardLocator(shard, context, run: random.next())
  }

  func shard(_ id: ShardID) -> ReplicatedShard {
    if let known = shards[id] { return known }
    let shard = ReplicatedShard(id, loop: self)
    shards[id] = shard
    return shard
  }

  /// Discards a released shard, unless it has been reopened.
  func forget(_ id: ShardID) {
    guard let shard = shards[id], shard.isInactive else { return }
    shard.reader.failReaders(.notOpen)
    drop(id)
    if shard.locator.pooled != nil { released[id] = shard.writer?.state.withoutDeduplication }
  }

  private func drop(_ id: ShardID) {
    shards[id] = nil
    released[id] = nil
    recent.drop(id)
    history.drop(id)
  }

  func remove(_ id: ShardID) {
    let shard = shards[id]
    // Every node removes a deleted shard. The owner goes first, so that the others find nothing left to purge.
    let isFirst = shard != nil || released[id] != nil || !context.pools.policy.isEnabled()
    let delay = isFirst ? .zero : options.pools.surveyEvery * (50 + random.below(100)) / 1000
    drop(id)
    context.pools.removedShards.insert(id)
    shard?.remove()
    let (locator, purges) = (locator(of: id), context.purges.value)
    purges.add(after: delay, locator.remove)
    shard?.locator.pooled?.removeAgain = { purges.add(locator.remove) }
  }

  /// Releases all shards in the order of their IDs.
  func close(_ done: @escaping () -> Void) {
    precondition(!isClosing, "a store is closed once")
    isClosing = true
    var left = shards.count
    guard left > 0 else { return done() }
    for shard in shards.values.ordered(by: { $0.id < $1.id }) {
      shard.release { [self] in
        shard.reader.failReaders(.gone)
        drop(shard.id)
        left -= 1
        if left == 0 { done() }
      }
    }
  }
}

// The size limits and timeouts of `JetStreamStore`.

package struct JetStreamOptions: Sendable {
  /// The size of the largest frame, which must fit into one NATS message.
  package var frameBytesMax = 4 << 20
  /// The limit for batching frames into one message. In measurements, 256 KiB gave three quarters of the throughput of
  /// 1 MiB at a quarter of the latency.
  package var messageBytes = 256 << 10
  /// The limits on queued bytes, per shard and in total.
  var shardQueueBytesMax = 16 << 20
  var queueBytesMax = 256 << 20
  /// A state snapshot is written after this many bytes, which limits how much the next owner must replay.
  package var stateEveryBytes = 64 << 20
  /// A snapshot is also written once this many trimmed bytes cannot be purged without one.
  package var stateAfterTrimBytes = 4 << 20
  /// The total sizes of the caches of written frames and of fetched frames.
  package var recentBytesMax = 64 << 20
  package var historyBytesMax = 64 << 20
  /// The size of each fetch from the servers.
  package var fetchBytes = 4 << 20
  /// If an append's outcome is unknown for this long, the shard fails until it is reopened. JetStream needs up to 9
  /// seconds to replace a leader.
  package var lostAfter = Duration.seconds(20)
  /// The interval at which an idle owner checks whether it has been fenced.
  package var lookEvery = Duration.seconds(2)
  /// The rate at which a node copies a shard to remove erased records. It searches four times as fast.
  package var relocationBytesPerSecond = 8 << 20
  package var pools = PoolOptions()
  package init() {}
}
