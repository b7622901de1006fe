// Finds, creates and deletes the log of one shard, which is either dedicated or in a pool.
import StorageCore
import Wire

/// Confined to the shard's executor. Nodes that create a shard concurrently may choose different locations, and the
/// first entry in the `CreatedLogRegistry` wins.
///
/// Invariant: `messages` is set only for the registered location, or for a shard that can never be pooled.
final class ShardLocator {
  private let shard: ShardID
  private let context: LogContext
  private let run: UInt64
  private(set) var messages: (any ShardMessages)?
  /// The same object as `messages`, if the shard started in a pool.
  private(set) var pooled: PooledLog?
  private(set) var isRegistered = false
  /// The append that has just found no entry in the registry.
  private var firstAppend: LogAppend?
  /// The result of `create`, or nil for a dedicated log.
  private var candidate: PooledLog?

  /// - Parameter run: a unique random number.
  init(_ shard: ShardID, _ context: LogContext, run: UInt64) {
    self.shard = shard
    self.context = context
    self.run = run
    if !context.pools.policy.isEligible(shard) { messages = dedicated }
  }

  private var executor: any Executor { context.executor }
  private var dedicated: DedicatedLog { DedicatedLog(shard, context) }
  var isInPool: Bool { pooled?.hasMoved == false }

  private func adopt(_ log: PooledLog?) {
    (pooled, messages, isRegistered) = (log, log ?? dedicated, true)
  }

  /// Forgets the addresses in the pool, which a restore may have changed.
  func discardAddresses() {
    if let pooled { adopt(PooledLog(shard, in: pooled.pool, context)) }
  }

  private func lookUp(reply: @escaping LogCallback<Bool>) {
    guard !isRegistered else { return executor.deliver(.success(true), to: reply) }
    context.registry.location(
      of: shard,
      reply: onLocalSuccess(else: reply) { [self] location in
        switch location {
        case nil: break
        case .dedicated: adopt(nil)
        case .pooled(let pool): adopt(pooled ?? PooledLog(shard, in: pool, context))
        }
        reply(.success(isRegistered))
      })
  }

  /// Fails with `.noLog` if the shard must first be created and registered.
  func append(_ append: LogAppend, reply: @escaping LogCompletion<UInt64>) {
    if let messages { return messages.append(append, reply: reply) }
    lookUp(
      reply: onLocalSuccess(else: reply) { [self] _ in
        if let messages { return messages.append(append, reply: reply) }
        firstAppend = append
        reply(.failure(.noLog))
      })
  }

  func wasCreated(reply: @escaping LogCallback<Bool>) {
    if firstAppend == nil {
      lookUp(reply: reply)
    } else {
      executor.deliver(.success(isRegistered), to: reply)
    }
  }

  func exists(reply: @escaping LogCallback<Bool>) {
    guard messages == nil else { return dedicated.exists(reply: executor.confine(reply)) }
    lookUp(
      reply: onLocalSuccess(else: reply) { [self] _ in
        if pooled != nil {
          reply(.success(true))
        } else {
          dedicated.exists(reply: executor.confine(reply))
        }
      })
  }

  // MARK: Creating

  func create(reply: @escaping LogCallback<Void>) {
    let first = firstAppend.take()
    candidate = nil
    let policy = context.pools.policy
    guard messages == nil, policy.isEnabled(), policy.isEligible(shard) else {
      return dedicated.create(reply: executor.confine(reply))
    }
    guard let first else {
      return executor.deliver(.failure(.undecided("the log made did not respond")), to: reply)
    }
    context.pools.choose(
      on: executor,
      reply: executor.confine(else: reply) { [self] pool in
        checkIsNew(
          pool,
          reply: onLocalSuccess(else: reply) { [self] isNew in
            guard isNew else { return reply(.success(())) }
            let log = PooledLog(shard, in: pool, context)
            candidate = log
            log.create(with: first) { [self] result in
              if let error = result.failure { context.pools.avoid(pool, after: error) }
              reply(result)
            }
          })
      })
  }

  /// A shard without an entry can have records if version 0.1.0 created its log, or if the registry was lost.
  private func checkIsNew(_ pool: PoolID, reply: @escaping LogCallback<Bool>) {
    let (reply, pools) = (executor.confine(reply), context.pools)
    let all = JoinAll<Result<Bool, ReplicatedLogError>>(2) { results in
      guard results[0] != .success(true) else { return reply(results[1].map { !$0 }) }
      let error = results[0].failure ?? .undecided("the log made is being rebuilt from the pools")
      pools.avoid(pool, after: error)
      reply(.failure(error))
    }
    context.registry.contains(pool) { all.finish(0, $0) }
    dedicated.exists { all.finish(1, $0) }
  }

  /// Registers the result of `create`. If another node was faster, the next append looks its choice up.
  func register(reply: @escaping LogCallback<Void>) {
    let log = candidate
    context.registry.add(shard, at: log.map { .pooled($0.pool) } ?? .dedicated, run: run) {
      [self] result in
      if result == .success(true) { adopt(log) }
      reply(result.map { _ in })
    }
  }

  // MARK: Deleting

  /// Idempotent. The entry is removed last, so that a retry still finds the pool.
  func remove(reply: @escaping LogCallback<Void>) {
    let logs = context.logs
    let unregister: LogCallback<Void> = onLocalSuccess(else: reply) { [self] in
      context.registry.remove(shard, reply: reply)
    }
    logs.remove(
      ShardLogNames(shard).log, on: executor,
      reply: executor.confine(else: reply) { [self] in
        lookUp(
          reply: onLocalSuccess(else: reply) { [self] isRegistered in
            guard isRegistered else { return reply(.success(())) }
            guard let pool = pooled?.pool else { return unregister(.success(())) }
            logs.purgeAll(
              pool.log, subject: pool.subject(of: shard), on: executor, reply: unregister)
          })
      })
  }
}
