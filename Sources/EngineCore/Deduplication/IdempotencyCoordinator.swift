// Claims and settles the idempotency keys of multi-shard streams.
import Synchronization
import Wire

extension Engine {
  /// Claims an idempotency key for a request, and replies on `executor`. On success, the caller must append frames that
  /// carry the key and digest, and then call `settle`.
  /// - Parameter deadline: The monotonic time until which the key's coordinator is searched for.
  public func claim(
    _ key: String, _ digest: BodyDigest, in stream: Stream, until deadline: Duration? = nil,
    on executor: any Executor, reply: @escaping @Sendable (Result<KeyClaim, AppendError>) -> Void
  ) {
    idempotency.claim(key, digest, in: stream, until: deadline, on: executor, reply: reply)
  }

  /// Reports the outcome of the request that holds `claim`.
  public func settle(_ claim: KeyClaim, _ outcome: KeyOutcome) {
    idempotency.settle(claim, outcome)
  }

}

/// Routes each claim to the `IdempotencyClaims` of its key's coordinator shard, on this node or another one.
package struct IdempotencyCoordinator: Sendable {
  let engine: Engine

  private var services: OwnerServices { engine.services }

  func claim(
    _ key: String, _ digest: BodyDigest, in stream: Stream, until deadline: Duration?,
    on executor: any Executor, reply: @escaping @Sendable (Result<KeyClaim, AppendError>) -> Void
  ) {
    let number = services.meters.claims.wrappingAdd(1, ordering: .relaxed).newValue
    let claim = KeyClaim(
      key: key, digest: digest, stream: stream, number: engine.epoch.rawValue << 40 | UInt64(number)
    )
    if let router = engine.router {
      return router.claim(claim, until: deadline, on: executor, reply: reply)
    }
    let mailboxes = services.mailboxes
    claimLocally(claim.key, claim.digest, by: claim.claimant, in: stream) { refusal in
      mailboxes.post(to: executor) { reply(refusal.map { .failure($0) } ?? .success(claim)) }
    }
  }

  func settle(_ claim: KeyClaim, _ outcome: KeyOutcome) {
    if let router = engine.router { return router.settle(claim, outcome) }
    settleLocally(claim.key, claim.digest, outcome, by: claim.claimant, in: claim.stream)
  }

  /// Claims a key on this node, and replies on the executor of the key's coordinator shard.
  package func claimLocally(
    _ key: String, _ digest: BodyDigest, by claimant: KeyClaimant, in stream: Stream,
    reply: @escaping @Sendable (AppendError?) -> Void
  ) {
    let home = stream.home(ofKey: key)
    // Always enqueue, so that an earlier request's settlement from another event loop is processed first.
    services.mailboxes.queue(to: home.executor) { [self] in
      let keyClaims = keyClaims(of: home)
      keyClaims.claim(
        key, digest, by: claimant, fill: { fill(keyClaims, of: home, in: stream) },
        reply: { refusal in
          if refusal == .idempotencyFull, let time = keyClaims.nextCapacityAt {
            home.publish(roomAt: time)
          }
          reply(refusal)
        })
    }
  }

  package func settleLocally(
    _ key: String, _ digest: BodyDigest, _ outcome: KeyOutcome, by claimant: KeyClaimant,
    in stream: Stream
  ) {
    let home = stream.home(ofKey: key)
    services.mailboxes.queue(to: home.executor) { [self] in
      keyClaims(of: home).settle(key, digest, outcome, by: claimant)
    }
  }

  private func keyClaims(of home: Shard) -> IdempotencyClaims {
    let local = home.local.value
    if let keyClaims = local.keys { return keyClaims }
    let keyClaims = IdempotencyClaims(services)
    // A deleted shard must not retain its claims.
    if !home.isRemoved { local.keys = keyClaims }
    return keyClaims
  }

  /// Loads the keys that `home` coordinates from every shard. Returns the number of shards that were queried.
  private func fill(_ keyClaims: IdempotencyClaims, of home: Shard, in stream: Stream) -> Int {
    // An empty shard has no keys. In a cluster, only its owner knows whether a shard is empty.
    let queried = services.cluster == nil ? stream.shards.filter { $0.tail > .zero } : stream.shards
    let keyClaims = Confined(keyClaims, to: home.executor)
    let mailboxes = services.mailboxes
    let filled: @Sendable (IdempotencyClaims.Remembered) -> Void = { remembered in
      let atHome = remembered.map { entries in
        entries.filter { stream.home(ofKey: $0.key) === home }
      }
      mailboxes.post(to: home.executor) { keyClaims.value.filled(atHome) }
    }
    for shard in queried {
      if let router = engine.router {
        router.rememberedKeys(of: shard, on: home.executor, reply: filled)
      } else {
        mailboxes.post(to: shard.executor) { [self] in
          engine.owner(of: shard).rememberedKeys(filled)
        }
      }
    }
    return queried.count
  }
}

/// Permission for one request to append with its idempotency key.
public struct KeyClaim: Sendable {
  let key: String
  let digest: BodyDigest
  let stream: Stream
  /// Unique in the cluster: the node's epoch, followed by a 40-bit counter.
  fileprivate let number: UInt64

  var claimant: KeyClaimant { KeyClaimant(number: number) }
}

extension Stream {
  /// Returns the coordinator shard of an idempotency key or a producer ID. Records without a key are appended to the
  /// coordinator of their request's idempotency key.
  public func home(ofKey key: String) -> Shard { shard(forKeyHash: KeyHash.xxh64(key)) }
}
