// Implements `LogPools` for `JetStreamStore`.
import StorageCore
import Wire

struct PooledShards: LogPools {
  let directory: PoolDirectory
  let surveyor: Confined<PoolSurveyor>
  let loops: [Confined<StoreLoop>]
  let context: LogContext

  var options: PoolOptions { context.options.pools }
  var status: PoolStatus { directory.status }
  var isOutOfSpace: Bool { directory.isOutOfSpace }
  var all: [PoolID] { directory.all }
  var executor: any Executor { context.executor }

  func start(_ policy: PoolPolicy) {
    directory.start(policy) { surveyor.executor.execute { surveyor.value.request() } }
    executor.execute { surveyor.value.start() }
  }

  /// Ends the surveys, and breaks the reference cycle between the directory and the surveyor.
  func stop() {
    directory.start(directory.policy) { [weak directory] in
      directory?.resumeWaiting(.refused("the store is closed"))
    }
    executor.execute { surveyor.value.isStopped = true }
  }

  func idleShards(on lane: any Executor) -> [ShardID] {
    loops.filter { $0.executor === lane }.flatMap(\.value.shards.keys).filter(isIdle).sorted()
  }

  func isIdle(_ id: ShardID) -> Bool {
    guard let shard = loops[Int(id.rawValue % UInt64(loops.count))].value.shards[id] else {
      return false
    }
    return shard.locator.isInPool && !shard.isInactive && shard.job == nil
      && context.time.monotonic - shard.lastUse >= options.idleAfter
  }

  func countIdleClose() { directory.update { $0.idleCloses += 1 } }

  func shards(in pool: PoolID?, reply: @escaping @Sendable ([ShardID]?) -> Void) {
    guard let pool else {
      return context.logs.names(prefix: ShardLogNames.prefix, on: executor) {
        reply(try? $0.get().compactMap { ShardLogID($0)?.shard })
      }
    }
    context.logs.usage(of: pool.log, listing: pool.allSubjects, on: executor) {
      reply(try? $0.get().numbers.map { ShardID($0) })
    }
  }

  func wasRemoved(_ shard: ShardID) -> Bool { directory.removedShards.contains(shard) }

  /// Deletes the messages of a shard that the catalog lacks. Its entry in the registry stays, so that the shard is
  /// reported as lost instead of empty if a suspended node still adds it to the catalog.
  func removeOrphan(_ shard: ShardID, from pool: PoolID?) {
    context.purges.value.add { reply in
      FormerLogs(shard, context).removeAll(in: pool.map { [$0] } ?? []) { result in
        if result.failure == nil { directory.update { $0.orphansRemoved += 1 } }
        reply(result)
      }
    }
  }
}
