// Claims and settles the idempotency keys of multi-shard streams.
import Synchronization
import Wire

extension Engine {
  /// Claims an idempotency key for a request, and replies on `executor`. On success, the caller must append frames that
  /// carry the key and digest, and then call `settle`.
  /// - Parameter deadline: The monotonic time until which the key's coordinator is searched for.
  package func claim(
    _ key: String, _ digest: BodyDigest, in stream: Stream, until deadline: Duration? = nil,
    on executor: any Executor, reply: @escaping @Sendable (Result<KeyClaim, AppendError>) -> Void
  ) {
    if executor.isCurrent, let result = claimImmediately(key, digest, in: stream) {
      return reply(result)
    }
    idempotency.claim(key, digest, in: stream, until: deadline, on: executor, reply: reply)
  }

  /// Like `claim`, without a callback or an allocation. Returns nil, without any effect, if the decision needs another
  /// node or keys that are not loaded yet. Any thread may call it.
  package func claimImmediately(_ key: String, _ digest: BodyDigest, in stream: Stream)
    -> Result<KeyClaim, AppendError>?
  {
    idempotency.claimImmediately(key, digest, in: stream)
  }

  /// Reports the outcome of the request that holds `claim`.
  package func settle(_ claim: KeyClaim, _ outcome: KeyOutcome) {
    idempotency.settle(claim, outcome)
  }
}

/// Routes each claim to the `IdempotencyClaims` of its key's coordinator shard, on this node or another one.
package struct IdempotencyCoordinator: Sendable {
  let engine: Engine

  /// On a single server the first shard coordinates all keys, so that one pass over them rebuilds the registry.
  private func coordinator(of key: String, in stream: Stream) -> Shard {
    engine.services.cluster == nil ? stream.shards[0] : stream.home(ofKey: key)
  }

  private func isLocal(_ shard: Shard) -> Bool {
    guard let cluster = engine.services.cluster else { return true }
    return cluster.home(of: shard) == .here
  }

  private func request(_ key: String, _ digest: BodyDigest, by claimant: KeyClaimant)
    -> IdempotencyClaims.Request
  {
    let resources = engine.services.keys
    let key = key.withKeyBytes { resources.withTableKey($0) { KeyFingerprint($0) } }
    return IdempotencyClaims.Request(key: key, digest: digest, claimant: claimant)
  }

  private func makeClaim(_ key: String, _ digest: BodyDigest, in stream: Stream) -> KeyClaim {
    let count = engine.services.meters.claims.wrappingAdd(1, ordering: .relaxed).newValue
    // The node's epoch makes the number unique in the cluster.
    let claimant = KeyClaimant(number: engine.epoch.rawValue << 40 | UInt64(count))
    return KeyClaim(key: key, stream: stream, request: request(key, digest, by: claimant))
  }

  func claimImmediately(_ key: String, _ digest: BodyDigest, in stream: Stream)
    -> Result<KeyClaim, AppendError>?
  {
    let home = coordinator(of: key, in: stream)
    guard isLocal(home) else { return nil }
    let claim = makeClaim(key, digest, in: stream)
    switch home.keyClaims.claimIfLoaded(claim.request, engine.services.time) {
    case nil: return nil
    case .success: return .success(claim)
    // The router waits for a settlement that is still in flight from another node.
    case .failure(.idempotencyInProgress) where engine.services.cluster != nil: return nil
    case .failure(let error):
      publishCapacity(after: error, for: key, in: stream)
      return .failure(error)
    }
  }

  func claim(
    _ key: String, _ digest: BodyDigest, in stream: Stream, until deadline: Duration?,
    on executor: any Executor, reply: @escaping @Sendable (Result<KeyClaim, AppendError>) -> Void
  ) {
    let claim = makeClaim(key, digest, in: stream)
    if let router = engine.router {
      return router.claim(claim, until: deadline, on: executor, reply: reply)
    }
    let mailboxes = engine.services.mailboxes
    claimLocally(key, digest, by: claim.claimant, in: stream) { refusal in
      mailboxes.post(to: executor) { reply(refusal.map { .failure($0) } ?? .success(claim)) }
    }
  }

  func settle(_ claim: KeyClaim, _ outcome: KeyOutcome) {
    let home = coordinator(of: claim.key, in: claim.stream)
    if !isLocal(home), let router = engine.router { return router.settle(claim, outcome) }
    home.keyClaims.settle(claim.request, outcome, engine.services.time)
  }

  /// Claims a key on this node, and replies on any executor.
  package func claimLocally(
    _ key: String, _ digest: BodyDigest, by claimant: KeyClaimant, in stream: Stream,
    reply: @escaping @Sendable (AppendError?) -> Void
  ) {
    let (home, time) = (coordinator(of: key, in: stream), engine.services.time)
    let started = home.keyClaims.claim(request(key, digest, by: claimant), time) { refusal in
      if let refusal { publishCapacity(after: refusal, for: key, in: stream) }
      reply(refusal)
    }
    if let started { load(started, of: home, in: stream) }
  }

  package func settleLocally(
    _ key: String, _ digest: BodyDigest, _ outcome: KeyOutcome, by claimant: KeyClaimant,
    in stream: Stream
  ) {
    coordinator(of: key, in: stream).keyClaims.settle(
      request(key, digest, by: claimant), outcome, engine.services.time)
  }

  private func publishCapacity(after error: AppendError, for key: String, in stream: Stream) {
    guard error == .idempotencyFull,
      let time = coordinator(of: key, in: stream).keyClaims.nextCapacityAt
    else { return }
    stream.home(ofKey: key).publish(roomAt: time)
  }

  private func load(_ generation: IdempotencyClaims.Generation, of home: Shard, in stream: Stream) {
    let (services, limits) = (engine.services, engine.services.limits)
    // The shards enforce the exact limits. This one covers the keys of requests whose outcome is unknown.
    let keysMax = min(limits.idempotencyKeysMax, 1 << 30) * home.shardCount + limits.sharedKeysMax
    KeyCollector.collect(for: home, in: stream, engine) { logs in
      let build: @Sendable () -> Void = {
        if case .success(let logs) = logs {
          generation.prepare(
            KeyRegistry(
              logs, keysMax: keysMax, kept: limits.idempotencyKept,
              allowanceMax: limits.keyAllowanceMax))
        }
        let failure = logs.failure
        services.mailboxes.post(to: home.executor) {
          home.keyClaims.loaded(generation, failure: failure, services.time)
        }
      }
      let count = (try? logs.get())?.reduce(0) { $0 + $1.count } ?? 0
      if count > services.keys.inlineKeysMax { services.keys.background(build) } else { build() }
    }
  }

  /// Frees the expired keys of the shards on `lane`. Call it on that executor.
  package func sweep(_ streams: [Stream], on lane: any Executor) {
    let now = min(
      engine.services.time.now,
      engine.clock.retentionTime(forAge: engine.services.limits.idempotencyKept))
    for stream in streams {
      for shard in stream.shards where shard.executor === lane {
        shard.local.value.owner?.sweepKeys(now: now)
        shard.keyClaims.sweep(now: now)
      }
    }
  }
}

/// Permission for one request to append with its idempotency key.
package struct KeyClaim: Sendable {
  let key: String
  let stream: Stream
  fileprivate let request: IdempotencyClaims.Request

  var digest: BodyDigest { request.digest }
  var claimant: KeyClaimant { request.claimant }
}

extension Stream {
  /// Returns the coordinator shard of an idempotency key or a producer ID. Records without a key are appended to the
  /// coordinator of their request's idempotency key.
  package func home(ofKey key: String) -> Shard { shard(forKeyHash: KeyHash.xxh64(key)) }
}
