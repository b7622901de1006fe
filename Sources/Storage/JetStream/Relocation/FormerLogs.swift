// Finds and deletes the logs that a shard has had, and the copies that were started for it.
import StorageCore
import Wire

/// Replies on the context's executor, never within the call.
struct FormerLogs {
  /// A dedicated log, or a subject in a pool.
  struct Place {
    var log: ShardLogID
    var pool: PoolID?
  }
  struct Found {
    /// Includes the shard's current log.
    var places: [Place] = []
    /// The searched pools that exist.
    var pools: [PoolID] = []
  }

  private let shard: ShardID
  private let context: LogContext

  init(_ shard: ShardID, _ context: LogContext) { (self.shard, self.context) = (shard, context) }

  private var executor: any Executor { context.executor }

  func find(in pools: [PoolID], reply: @escaping LogCallback<Found>) {
    var found = Found()
    let listed: LogCompletion<[ReplicatedLogName]> = executor.confine(else: reply) { names in
      let logs = names.compactMap { ShardLogID($0) }.filter { $0.shard == shard }
      found.places += logs.map { Place(log: $0, pool: nil) }
      reply(.success(found))
    }
    let listLogs: LogCallback<Void> = onLocalSuccess(else: reply) {
      context.logs.names(prefix: ShardLogNames(shard).log.text, on: executor, reply: listed)
    }
    inBatches(pools[...], of: 1, reply: listLogs) { pool, done in
      let measured: LogCallback<LogUsage> = { result in
        if case .success(let usage) = result {
          found.pools.append(pool)
          found.places += usage.logs.filter { $0.shard == shard }.map { Place(log: $0, pool: pool) }
        }
        done(result.failure == .noLog ? .success(()) : result.map { _ in })
      }
      context.logs.usage(
        of: pool.log, listing: pool.allSubjects, on: executor, reply: executor.confine(measured))
    }
  }

  /// Replies with the reason that deleting a dedicated log among `places` might leave its files, or with nil.
  func checkReplicas(of places: [Place], reply: @escaping LogCallback<RelocationStatus?>) {
    var obstacle: RelocationStatus?
    let logs = places.filter { $0.pool == nil }.map { ShardLogNames($0.log).log }
    let checked: LogCallback<Void> = { result in
      executor.deliver(result.map { _ in obstacle }, to: reply)
    }
    inBatches(logs[...], reply: checked) { log, done in
      let measured: LogCallback<LogUsage> = { result in
        if case .success(let usage) = result, !usage.outdatedReplicas.isEmpty {
          obstacle = .replicasBehind(log: log.text, servers: usage.outdatedReplicas)
        }
        done(result.failure == .noLog ? .success(()) : result.map { _ in })
      }
      context.logs.usage(of: log, on: executor, reply: executor.confine(measured))
    }
  }

  /// Removes the subjects last, because only a subject that is left in a pool makes the cluster try again.
  func remove(_ places: [Place], reply: @escaping LogCallback<Void>) {
    guard !places.isEmpty else { return executor.deliver(.success(()), to: reply) }
    let ordered = places.filter { $0.pool == nil } + places.filter { $0.pool != nil }
    inBatches(ordered[...], of: 1, reply: reply) { place, done in
      if let pool = place.pool {
        context.logs.purgeAll(
          pool.log, subject: pool.subject(of: place.log), on: executor, reply: done)
      } else {
        context.logs.remove(
          ShardLogNames(place.log).log, on: executor, reply: executor.confine(done))
      }
    }
  }

  /// Removes all logs of a deleted shard, and its subjects in `pools`.
  func removeAll(in pools: [PoolID], reply: @escaping LogCallback<Void>) {
    let noted: LogCallback<Void> = onLocalSuccess(else: reply) {
      find(in: pools, reply: onLocalSuccess(else: reply) { remove($0.places, reply: reply) })
    }
    inBatches(pools[...], reply: noted) { context.registry.noteDeletion(in: $0, reply: $1) }
  }
}
