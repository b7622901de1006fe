// Closes a pool to new shards, and deletes it once every shard has left.
//
// A retired pool has a message on the subject `retired`. A pool is deleted only after one listing has shown that
// subject and no shard. A new log is used only after one listing has shown its first message and not that subject.
// Subjects are listed in the state of one replica, so even an outdated listing cannot satisfy both rules wrongly.
import StorageCore
import Wire

/// Replies on the context's executor. Every step is idempotent, and any node may perform it.
struct PoolRetirement {
  private let context: LogContext
  private let run: UInt64

  /// - Parameter run: a unique random number.
  init(_ context: LogContext, run: UInt64) { (self.context, self.run) = (context, run) }

  private var executor: any Executor { context.executor }

  /// Replies with nil once the pool is retired. New shards must still have a pool afterwards, and NATS cannot create
  /// one while a server is down or the account is at its limit.
  func begin(_ pool: PoolID, reply: @escaping LogCallback<RelocationStatus?>) {
    list(
      pool,
      reply: onLocalSuccess(else: reply) { (usage: LogUsage?) in
        guard let usage, !usage.isRetired else { return reply(.success(nil)) }
        guard usage.outdatedReplicas.isEmpty else {
          return reply(
            .success(.replicasBehind(log: pool.log.text, servers: usage.outdatedReplicas)))
        }
        guard context.pools.canSpare(pool) else {
          let reason = context.pools.status.failure ?? "no other pool is available yet"
          return reply(.failure(.undecided(reason)))
        }
        retire(pool) { reply($0.map { _ in nil }) }
      })
  }

  private func retire(_ pool: PoolID, reply: @escaping LogCallback<Void>) {
    let marked: LogCallback<UInt64> = { result in
      let isMarked = result.failure == .sequenceMoved || result.failure == .noLog
      reply(isMarked ? .success(()) : result.map { _ in })
    }
    // The entry comes first, because it makes the other nodes move their shards.
    context.relocated.add(
      retired: pool, run: run,
      reply: onLocalSuccess(else: reply) {
        context.pools.retire([pool])
        context.logs.append(
          [], to: pool.retiredSubject, of: pool.log, if: .lastOfSubject(0),
          messageID: pool.retiredSubject, isRemoval: false, on: executor,
          reply: executor.confine(marked))
      })
  }

  /// Replies with whether `log`, whose first message is stored, keeps the pool from being deleted.
  func isOpen(_ pool: PoolID, to log: ShardLogID, reply: @escaping LogCallback<Bool>) {
    list(
      pool,
      reply: onLocalSuccess(else: reply) { (usage: LogUsage?) in
        guard let usage, !usage.isRetired else {
          if usage == nil {
            context.pools.avoid(pool, after: .noLog)
          } else {
            context.pools.retire([pool])
          }
          return reply(.success(false))
        }
        let lagging = ReplicatedLogError.undecided("the leader of \(pool.log.text) is behind")
        reply(usage.logs.contains(log) ? .success(true) : .failure(lagging))
      })
  }

  /// Replies with nil if the pool no longer exists, and otherwise with what its deletion waits for.
  /// - Parameter isRegistered: whether the registry is known to list the pool as retired.
  func deleteIfEmpty(
    _ pool: PoolID, isRegistered: Bool = false, reply: @escaping LogCallback<RelocationStatus?>
  ) {
    list(
      pool,
      reply: onLocalSuccess(else: reply) { (usage: LogUsage?) in
        guard let usage else { return reply(.success(nil)) }
        let inUse = RelocationStatus.poolInUse(pool, shards: usage.numbers.map { ShardID($0) })
        guard usage.isRetired else { return retire(pool) { reply($0.map { _ in inUse }) } }
        guard usage.logs.isEmpty else {
          guard !isRegistered else { return reply(.success(inUse)) }
          // If the registry was lost, no node would move the remaining shards.
          return context.relocated.add(retired: pool, run: run) { reply($0.map { _ in inUse }) }
        }
        guard usage.outdatedReplicas.isEmpty else {
          return reply(
            .success(.replicasBehind(log: pool.log.text, servers: usage.outdatedReplicas)))
        }
        context.logs.remove(
          pool.log, on: executor, reply: executor.confine(else: reply) { reply(.success(nil)) })
      })
  }

  /// Deletes the retired pools that are empty, and replies with the shards in the others.
  func survey(reply: @escaping ([(shard: ShardID, pool: PoolID)]) -> Void) {
    var remaining: [(shard: ShardID, pool: PoolID)] = []
    let finish: LogCallback<Void> = { _ in reply(remaining) }
    context.relocated.retiredPools { result in
      let retired = (try? result.get()) ?? []
      context.pools.retire(retired)
      inBatches(retired[...], of: 1, reply: finish) { pool, done in
        deleteIfEmpty(pool, isRegistered: true) { result in
          if case .success(nil) = result { return forget(pool) { _ in done(.success(())) } }
          if case .success(.poolInUse(_, let shards)?) = result {
            remaining += shards.map { (shard: $0, pool: pool) }
          }
          done(.success(()))
        }
      }
    }
  }

  /// The entries of a deleted pool stay until a later pool exists, so that its number is not used again.
  private func forget(_ pool: PoolID, reply: @escaping LogCallback<Void>) {
    guard context.pools.hasPool(after: pool) else { return reply(.success(())) }
    context.registry.remove(
      pool,
      reply: onLocalSuccess(else: reply) { context.relocated.remove(retired: pool, reply: reply) })
  }

  /// Replies with nil if the pool does not exist.
  private func list(_ pool: PoolID, reply: @escaping LogCallback<LogUsage?>) {
    let measured: LogCallback<LogUsage> = { result in
      reply(result.failure == .noLog ? .success(nil) : result.map { Optional($0) })
    }
    context.logs.usage(
      of: pool.log, listing: pool.allSubjects, on: executor, reply: executor.confine(measured))
  }
}
