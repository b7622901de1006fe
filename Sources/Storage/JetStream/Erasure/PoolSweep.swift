// Retires the pools that may have bytes of deleted shards, and waits until those shards' own logs are deleted.
import StorageCore
import Wire

/// Confined to the loop's executor. Retires one pool at a time, which limits the load and the space for copies.
final class PoolSweep {
  private typealias Reply = LogCallback<RelocationStatus?>

  private let loop: Confined<StoreLoop>
  private let isInCatalog: @Sendable (ShardID) -> Bool
  /// The logs that existed at the first step and may still have such bytes. Nil until then.
  private var remaining: (pools: [PoolID], ownLogs: Set<ReplicatedLogName>)?

  init(_ loop: Confined<StoreLoop>, isInCatalog: @escaping @Sendable (ShardID) -> Bool) {
    (self.loop, self.isInCatalog) = (loop, isInCatalog)
  }

  private var context: LogContext { loop.value.context }
  private var executor: any Executor { loop.executor }

  func advance(reply: @escaping @Sendable (ScrubOutcome) -> Void) {
    let finish: Reply = { [self] result in
      let failure = result.failure.map {
        RelocationStatus.failed(action: "check or retire a pool", reason: $0.description)
      }
      guard let status = failure ?? (try? result.get()) else { return reply(.done) }
      let progress = RelocationStatus.sweeping(status, poolsLeft: remaining?.pools.count ?? 0)
      reply(.waiting(.relocation(progress)))
    }
    let listed: LogCompletion<[ReplicatedLogName]> = executor.confine(else: finish) {
      [self] names in
      let unused = Set(names.filter { ShardLogID($0).map { !isInCatalog($0.shard) } ?? false })
      remaining = remaining ?? (names.compactMap { PoolID($0) }.ordered(), unused)
      remaining?.ownLogs.formIntersection(unused)
      sweepNextPool(reply: finish)
    }
    context.logs.names(prefix: "", on: executor, reply: listed)
  }

  private func sweepNextPool(reply: @escaping Reply) {
    guard let pool = remaining?.pools.first else {
      return reply(.success(remaining?.ownLogs.map(\.text).min().map { .unusedLog($0) }))
    }
    let swept: Reply = { [self] result in
      guard case .success(nil) = result else { return reply(result) }
      remaining?.pools.removeFirst()
      sweepNextPool(reply: reply)
    }
    checkIsClean(
      pool,
      reply: onLocalSuccess(else: reply) { [self] (isClean: Bool) in
        if isClean { swept(.success(nil)) } else { retire(pool, reply: swept) }
      })
  }

  /// A deletion changes the registry before it purges the shard, so reading in the opposite order cannot miss it.
  private func checkIsClean(_ pool: PoolID, reply: @escaping LogCallback<Bool>) {
    let measured: LogCallback<LogUsage> = { [self] result in
      guard case .success(let usage) = result else {
        return reply(result.failure == .noLog ? .success(true) : result.map { _ in false })
      }
      guard usage.lastSequence > 0 else { return reply(.success(true)) }
      guard !usage.isRetired, usage.logs.allSatisfy({ isInCatalog($0.shard) }) else {
        return reply(.success(false))
      }
      context.registry.confirmIsClean(pool, reply: reply)
    }
    context.logs.usage(
      of: pool.log, listing: pool.allSubjects, on: executor, reply: executor.confine(measured))
  }

  private func retire(_ pool: PoolID, reply: @escaping Reply) {
    let retirement = PoolRetirement(context, run: loop.value.random.next())
    let enabled: (MetaError?) -> Void = { error in
      if let error { return reply(.success(.notEnabled(error))) }
      retirement.begin(pool) { result in
        guard case .success(nil) = result else { return reply(result) }
        retirement.deleteIfEmpty(pool, reply: reply)
      }
    }
    guard !context.relocations.isEnabled else { return enabled(nil) }
    let confined = executor.confine(enabled)
    context.relocations.policy.enable(executor) { [executor] error in
      executor.execute { confined(error) }
    }
  }
}
