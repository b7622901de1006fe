// Lists and measures the pools, creates more ahead of need, and rebuilds a lost registry from them.
import StorageCore
import Wire

/// Confined to its context's executor. Every node runs one, and all of its steps are idempotent.
final class PoolSurveyor {
  /// The number of unchanged pools that a periodic survey measures.
  private static let sliceMax = 32

  private let context: LogContext
  private var random: Random
  private var isRunning = false
  /// The `extra` of the survey that follows the running one, if any was requested.
  private var requested: Int?
  private var isCreating = false
  private var lastCreated: PoolID?
  private var failingSince: Duration?
  /// Servers that have just started may omit a pool, so it is reported only if the next survey misses it too.
  private var unlisted: [PoolID] = []
  var isStopped = false

  init(_ context: LogContext, random: Random) {
    self.context = context
    self.random = random
  }

  private var executor: any Executor { context.executor }
  private var pools: PoolDirectory { context.pools }

  /// Surveys now and then periodically.
  func start() {
    guard !isStopped else { return }
    if pools.policy.isEnabled() { request(extra: Self.sliceMax) }
    let next = Confined({ [weak self] in self?.start() }, to: executor)
    executor.schedule(after: context.options.pools.surveyEvery) { next.value() }
  }

  /// - Parameter extra: the number of unchanged pools to measure.
  func request(extra: Int = 0) {
    guard !isRunning else { return requested = max(requested ?? 0, extra) }
    isRunning = true
    survey(extra: extra) { [self] result in
      isRunning = false
      if case .success(let next) = result, pools.needsAnotherPool, !isStopped { create(next) }
      if !isCreating { report(result.failure) }
      if let extra = requested.take() { request(extra: extra) }
    }
  }

  private func report(_ error: ReplicatedLogError?) {
    let now = context.time.monotonic
    failingSince = error == nil ? nil : failingSince ?? now
    let isLasting = now - (failingSince ?? now) >= context.options.pools.surveyEvery * 2
    pools.update { $0.failure = isLasting ? error?.description : nil }
    pools.resumeWaiting(error)
  }

  /// Replies with the ID for a new pool, which is never that of a lost one.
  private func survey(extra: Int, reply: @escaping LogCallback<PoolID>) {
    context.relocated.retiredPools(
      reply: onLocalSuccess(else: reply) { [self] (retired: [PoolID]) in
        pools.retire(retired)
        survey(extra: extra, retired: retired, reply: reply)
      })
  }

  private func survey(extra: Int, retired: [PoolID], reply: @escaping LogCallback<PoolID>) {
    // The registry is read first, so that a pool that another node creates meanwhile does not appear to be lost.
    context.registry.pools(
      reply: onLocalSuccess(else: reply) { [self] registered in
        context.logs.names(
          prefix: "", on: executor,
          reply: executor.confine(else: reply) { [self] logs in
            let existing = Set(logs.compactMap { PoolID($0) })
            publish(
              logs, unlisted: registered.filter { !existing.contains($0) && !retired.contains($0) })
            let next = PoolID((existing.union(registered + retired).max()?.number ?? 0) + 1)
            let copies =
              registered.isEmpty ? logs.compactMap { ShardLogID($0) }.filter { $0.number > 0 } : []
            register(existing.subtracting(registered).ordered(), copies: copies) { [self] result in
              let usable = result.failure == nil ? existing : existing.intersection(registered)
              measure(pools.listed(usable.ordered(), extra: extra)) { _ in
                reply(result.map { next })
              }
            }
          })
      })
  }

  private func publish(_ logs: [ReplicatedLogName], unlisted now: [PoolID]) {
    let dedicated = logs.count { $0.text.hasPrefix(ShardLogNames.prefix) }
    pools.update { status in
      status.missing = now.filter(unlisted.contains).map(\.log.text)
      status.dedicatedLogs = dedicated
      if let log = status.strayLog, !logs.contains(ReplicatedLogName(log)) { status.strayLog = nil }
    }
    unlisted = now
  }

  /// Surveys continue meanwhile, because a creation takes seconds to fail while a server is down.
  private func create(_ pool: PoolID) {
    // A listing that lacks the new pool must not cause a busy loop.
    guard !isCreating, lastCreated.take() != pool else { return }
    isCreating = true
    context.logs.create(
      pool.log, ReplicatedLogSettings(subjects: [pool.allSubjects]), on: executor,
      reply: executor.confine { [self] result in
        isCreating = false
        if let error = result.failure { return report(error) }
        lastCreated = pool
        request()
      })
  }

  private func measure(_ due: [PoolID], reply: @escaping LogCallback<Void>) {
    inBatches(due[...], reply: reply) { [self] pool, done in
      context.logs.usage(
        of: pool.log, on: executor,
        reply: executor.confine { [self] result in
          pools.measured(pool, try? result.get())
          done(.success(()))
        })
    }
  }

  // MARK: Registering

  /// Registers the shards of these pools, and then the pools. They have shards only if the registry was lost.
  /// - Parameter copies: dedicated logs whose shards would otherwise start again empty if `moved` is lost too.
  private func register(
    _ unregistered: [PoolID], copies: [ShardLogID], reply: @escaping LogCallback<Void>
  ) {
    var found: [UInt64: [PoolID]] = [:]
    for copy in copies { found[copy.shard.rawValue] = [] }
    var clean: Set<PoolID> = []
    let (run, tracksDeletions) = (random.next(), context.relocations.isEnabled)
    let addPools: LogCallback<Void> = onLocalSuccess(else: reply) { [self] in
      inBatches(unregistered[...], reply: reply) { [self] in
        context.registry.add($0, isClean: clean.contains($0), run: run, reply: $1)
      }
    }
    let addShards: LogCallback<Void> = onLocalSuccess(else: reply) { [self] in
      inBatches(found.ordered { $0.key < $1.key }[...], reply: addPools) { [self] entry, done in
        register(ShardID(entry.key), foundIn: entry.value, run: run, reply: done)
      }
    }
    inBatches(unregistered[...], reply: addShards) { [self] pool, done in
      context.logs.usage(
        of: pool.log, listing: pool.allSubjects, on: executor,
        reply: executor.confine(else: done) { usage in
          // A copy's pool is not recorded, because a waiting takeover may create an empty original log there.
          for log in usage.logs {
            found[log.shard.rawValue, default: []] += log.number == 0 ? [pool] : []
          }
          if tracksDeletions, usage.lastSequence == 0 { clean.insert(pool) }
          done(.success(()))
        })
    }
  }

  /// An attempt to create the shard that was never registered has left one message, so the longest log is the real one.
  private func register(
    _ shard: ShardID, foundIn pools: [PoolID], run: UInt64, reply: @escaping LogCallback<Void>
  ) {
    let subjects = pools.map {
      PoolSubject(ShardLogID(shard), in: $0, logs: context.logs, on: executor)
    }
    let add: (LogLocation) -> Void = { [self] location in
      context.registry.add(shard, at: location, run: run) { reply($0.map { _ in }) }
    }
    guard !subjects.isEmpty else { return add(.dedicated) }
    let choose: LogCallback<Void> = onLocalSuccess(else: reply) { [self] in
      let longest = subjects.max { $0.head.sequence < $1.head.sequence }!
      guard longest.head.sequence <= 1 else { return add(.pooled(longest.pool)) }
      DedicatedLog(ShardLogID(shard), context).exists(
        reply: executor.confine(else: reply) {
          add($0 ? .dedicated : .pooled(longest.pool))
        })
    }
    inBatches(subjects[...], reply: choose) { $0.refresh(reply: $1) }
  }
}
