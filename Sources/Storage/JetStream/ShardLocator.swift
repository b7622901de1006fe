// Finds, creates and deletes the log of one shard, which is either dedicated or in a pool.
import StorageCore
import Wire

/// Confined to the shard's executor. Nodes that create a shard concurrently may choose different locations, and the
/// first entry in the `CreatedLogRegistry` wins.
///
/// Invariant: `messages` is set only for the registered location, for a committed relocation, or for a shard that can
/// never be pooled.
final class ShardLocator {
  private let shard: ShardID
  private let context: LogContext
  private let run: UInt64
  private var confirmations: UInt64 = 0
  /// Nil while the shard is thought to be in its original log.
  private(set) var relocation: Relocation?
  private(set) var messages: (any ShardMessages)?
  /// The same object as `messages`, if the log started in a pool.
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
  var log: ShardLogID { relocation?.log ?? ShardLogID(shard) }
  private var dedicated: DedicatedLog { DedicatedLog(log, context) }
  var isInPool: Bool { pooled?.hasMoved == false }

  private func adopt(_ log: PooledLog?) {
    (pooled, messages, isRegistered) = (log, log ?? dedicated, true)
  }

  /// Forgets the addresses in the pool, which a restore may have changed.
  func discardAddresses() {
    if let pooled { adopt(PooledLog(log, in: pooled.pool, context)) }
  }

  /// - Parameter target: the log that the copy was written to, if this node wrote it.
  func follow(_ relocation: Relocation, through target: (any ShardMessages)? = nil) {
    // This stops the queued purges of the former log, and deletes the log of a move that was still being prepared.
    let unused = target != nil && isInPool ? [FormerLogs.Place(log: log, pool: nil)] : []
    pooled?.removeAgain = { [former = FormerLogs(shard, context), context] in
      context.purges.value.add { former.remove(unused, reply: $0) }
    }
    self.relocation = relocation
    adopt(relocation.pool.map { target as? PooledLog ?? PooledLog(log, in: $0, context) })
    pooled?.isCopy = false
  }

  private func lookUp(reply: @escaping LogCallback<Bool>) {
    guard !isRegistered else { return executor.deliver(.success(true), to: reply) }
    context.registry.location(
      of: shard,
      reply: onLocalSuccess(else: reply) { [self] location in
        switch relocation == nil ? location : nil {
        case nil: break
        case .dedicated: adopt(nil)
        case .pooled(let pool): adopt(pooled ?? PooledLog(log, in: pool, context))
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

  /// Call this only on a new locator.
  func exists(reply: @escaping LogCallback<Bool>) {
    guard context.relocations.isEnabled else { return originalExists(reply: reply) }
    context.relocated.entry(
      of: shard,
      reply: onLocalSuccess(else: reply) { [self] (entry: RelocationRegistry.Entry) in
        guard let found = entry.relocation else { return originalExists(reply: reply) }
        guard found.pool == nil else { return reply(.success(true)) }
        DedicatedLog(found.log, context).exists(reply: executor.confine(reply))
      })
  }

  private func originalExists(reply: @escaping LogCallback<Bool>) {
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
    guard context.relocations.isEnabled else { return create(with: first, reply: reply) }
    confirm(
      reply: onLocalSuccess(else: reply) { [self] in
        if relocation == nil { create(with: first, reply: reply) } else { reply(.success(())) }
      })
  }

  /// Fails if the shard was relocated. Only a write proves that it was not, because a lookup can be outdated.
  func confirm(reply: @escaping LogCallback<Void>) {
    // This locator has just registered the shard, and its appends depend on the address of its first message.
    if candidate != nil, candidate === pooled { return executor.deliver(.success(()), to: reply) }
    confirmations += 1
    let written: LogCallback<RelocationRegistry.Entry> = { result in
      reply(result.failure == .noLog ? .success(()) : result.map { _ in })
    }
    context.relocated.update(shard, run: run &+ confirmations, mayCreate: false, reply: written) {
      $0.relocation == nil ? nil : .undecided("the shard was copied to a new log")
    }
  }

  private func create(with first: LogAppend?, reply: @escaping LogCallback<Void>) {
    let policy = context.pools.policy
    guard messages == nil, policy.isEnabled(), policy.isEligible(shard) else {
      return createDedicated(reply: reply)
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
            guard isNew, relocation == nil else { return reply(.success(())) }
            let log = PooledLog(ShardLogID(shard), in: pool, context)
            candidate = log
            log.create(with: first) { [self] result in
              if let error = result.failure { context.pools.avoid(pool, after: error) }
              guard result.failure == nil else { return reply(result) }
              checkIsOpen(pool, reply: reply)
            }
          })
      })
  }

  /// A shard that has a copy but no entries has lost both registries, and must not start again empty.
  private func createDedicated(reply: @escaping LogCallback<Void>) {
    let original = dedicated
    guard context.relocations.isEnabled else {
      return original.create(reply: executor.confine(reply))
    }
    context.relocations.listing.copies(
      context,
      reply: onLocalSuccess(else: reply) { [self] (copies: CopyListing.Copies) in
        guard let copy = copies[shard] else {
          return original.create(reply: executor.confine(reply))
        }
        let name = ShardLogNames(copy).log.text
        reply(.failure(.undecided("the entry for its copy \(name) is missing from the log moved")))
      })
  }

  private func checkIsOpen(_ pool: PoolID, reply: @escaping LogCallback<Void>) {
    guard context.relocations.isEnabled else { return reply(.success(())) }
    PoolRetirement(context, run: run).isOpen(
      pool, to: ShardLogID(shard),
      reply: onLocalSuccess(else: reply) { (isOpen: Bool) in
        reply(isOpen ? .success(()) : .failure(.undecided("\(pool.log.text) was retired")))
      })
  }

  /// A shard without an entry can have records if its log was never registered, or if the registry was lost.
  private func checkIsNew(_ pool: PoolID, reply done: @escaping LogCallback<Bool>) {
    let checked: LogCallback<Bool> = onLocalSuccess(else: done) { [self] (isNew: Bool) in
      guard isNew, context.relocations.isEnabled else { return done(.success(isNew)) }
      // The registry may have been rebuilt since the first lookup. A relocated shard has no original log that would
      // make the creation fail.
      context.registry.location(of: shard) { done($0.map { $0 == nil }) }
    }
    let (reply, pools) = (executor.confine(checked), context.pools)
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
      if result == .success(true), relocation == nil { adopt(log) }
      reply(result.map { _ in })
    }
  }

  // MARK: Deleting

  /// Idempotent. Each entry is removed after the logs, so that a retry still finds the pools.
  func remove(reply: @escaping LogCallback<Void>) {
    guard context.relocations.isEnabled else { return removeOriginal(reply: reply) }
    let unregister: LogCallback<Void> = onLocalSuccess(else: reply) { [self] in
      context.relocated.remove(shard, reply: reply)
    }
    let removeRest: LogCallback<Void> = onLocalSuccess(else: reply) { [self] in
      removeOriginal(reply: unregister)
    }
    context.relocated.entry(
      of: shard,
      reply: onLocalSuccess(else: reply) { [self] (entry: RelocationRegistry.Entry) in
        guard entry.epoch > Epoch(0) else { return removeRest(.success(())) }
        FormerLogs(shard, context).removeAll(in: entry.pools, reply: removeRest)
      })
  }

  private func removeOriginal(reply: @escaping LogCallback<Void>) {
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
            let purge: LogCallback<Void> = onLocalSuccess(else: reply) { [self] in
              logs.purgeAll(
                pool.log, subject: pool.subject(of: log), on: executor, reply: unregister)
            }
            guard context.relocations.isEnabled else { return purge(.success(())) }
            context.registry.noteDeletion(in: pool, reply: purge)
          })
      })
  }
}
