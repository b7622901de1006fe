// Orders the requests of a producer across the shards of a stream.
import Storage
import Wire

extension Engine {
  /// Waits until the producer's earlier requests have been admitted. Replies on `executor` with the preceding request
  /// in each of `shards` (shard indexes), which the appends must carry as their `order`. If an earlier request does not
  /// arrive in time, the result is `.sequenceGap`, and the client should retry.
  public func takeTurn(
    _ stamp: ProducerStamp, for shards: [Int], of stream: Stream, until deadline: Duration? = nil,
    on executor: any Executor,
    reply: @escaping @Sendable (Result<[ProducerOrder?], AppendError>) -> Void
  ) {
    let answer: @Sendable (Result<[UInt64?], AppendError>) -> Void = { before in
      reply(before.map { $0.map { $0.map { .after($0) } } })
    }
    guard let cluster = services.cluster else {
      let mailboxes = services.mailboxes
      mailboxes.post(to: stream.home(ofKey: stamp.id).executor) { [self] in
        takeTurnHere(stamp, for: shards, of: stream, until: deadline) { before in
          mailboxes.post(to: executor) { answer(before) }
        }
      }
      return
    }
    if let refusal = cluster.refusalOfOrder { return answer(.failure(refusal)) }
    guard cluster.knowsOrder else {
      return answer(.success(Array(repeating: nil, count: shards.count)))
    }
    var call = OwnerCall<[UInt64?]>(
      shard: stream.home(ofKey: stamp.id), isRepeatable: true,
      here: { [self] _, reply in
        takeTurnHere(stamp, for: shards, of: stream, until: deadline, reply: reply)
      },
      there: { .takeTurn(stamp, shards: shards) },
      read: { reader throws(PeerDamage) in
        let before = try reader.list { reader throws(PeerDamage) in
          try reader.optional { reader throws(PeerDamage) in try reader.number() }
        }
        guard before.count == shards.count else { throw PeerDamage() }
        return before
      })
    call.deadline = deadline
    ask(call, in: cluster, on: executor) { before in
      guard case .failure(.unavailable(let reason, _)) = before else { return answer(before) }
      reply(.failure(.unavailable(reason, applied: .no)))
    }
  }

  /// Admits a request on this node. Runs and replies on the executor of the producer's coordinator shard.
  func takeTurnHere(
    _ stamp: ProducerStamp, for shards: [Int], of stream: Stream, until deadline: Duration?,
    reply: @escaping @Sendable (Result<[UInt64?], AppendError>) -> Void
  ) {
    let home = stream.home(ofKey: stamp.id)
    sequencer(of: home, in: stream).enter(
      stamp, for: shards, until: deadline,
      ask: { [self] producer, reply in
        traces(of: producer, in: stream, on: home.executor, reply: reply)
      },
      reply: { reply($0) })
  }

  /// Reports that a producer's request was permanently rejected, so that later requests stop waiting for it.
  /// - Parameters:
  ///   - shards: The shards that rejected it, or nil if it reached none.
  ///   - shard: The request's only possible shard, if that is known.
  public func refused(
    _ stamp: ProducerStamp, by shards: [Int]?, of stream: Stream, to shard: Shard? = nil
  ) {
    let only = shard ?? (stream.shards.count == 1 ? stream.shards[0] : nil)
    let home = only ?? stream.home(ofKey: stamp.id)
    let refuse = { @Sendable [self] (owner: ShardOwner) in
      if only != nil { owner.refuse(stamp) } else { refusedHere(stamp, by: shards, of: stream) }
    }
    guard let cluster = services.cluster else {
      return services.mailboxes.post(to: home.executor) { [self] in refuse(owner(of: home)) }
    }
    guard cluster.knowsOrder else { return }
    let call = OwnerCall<Bool>(
      shard: home, isRepeatable: true,
      here: { owner, reply in
        refuse(owner)
        reply(.success(true))
      },
      there: { .refused(stamp, by: shards, atHome: only == nil) },
      read: { _ throws(PeerDamage) in true })
    ask(call, in: cluster, on: home.executor) { _ in }
  }

  /// Runs on the executor of the producer's coordinator shard.
  func refusedHere(_ stamp: ProducerStamp, by shards: [Int]?, of stream: Stream) {
    stream.home(ofKey: stamp.id).local.value.sequences?.refuse(stamp, by: shards)
  }

  private func sequencer(of home: Shard, in stream: Stream) -> ProducerSequencer {
    let local = home.local.value
    let placement = services.cluster?.placement ?? 0
    if let sequencer = local.sequences {
      if sequencer.placement == placement { return sequencer }
      // The coordinator may have moved away and back, so this sequencer may have missed requests.
      sequencer.close()
    }
    let sequencer = ProducerSequencer(
      services, stream: stream.name, on: home.executor, placement: placement)
    // A deleted shard must not retain a sequencer.
    if !home.isRemoved { local.sequences = sequencer }
    return sequencer
  }

  /// Fetches the producer's latest batches from every shard of `stream`, and replies on `executor`.
  func traces(
    of producer: String, in stream: Stream, on executor: any Executor,
    reply: @escaping @Sendable (ProducerSequencer.Traces) -> Void
  ) {
    // An empty shard has no history. In a cluster, only its owner knows whether a shard is empty.
    let asked = services.cluster == nil ? stream.shards.filter { $0.tail > .zero } : stream.shards
    guard !asked.isEmpty else { return reply(.success([])) }
    let all = JoinAll<Result<ProducerTrace?, AppendError>>(asked.count) { traces in
      var found: [(shard: Int, trace: ProducerTrace)] = []
      for (shard, trace) in zip(asked, traces) {
        switch trace {
        case .success(let trace): if let trace { found.append((shard.index, trace)) }
        case .failure(let error): return reply(.failure(error))
        }
      }
      reply(.success(found))
    }
    let mailboxes = services.mailboxes
    for (place, shard) in asked.enumerated() {
      if let cluster = services.cluster {
        let call = OwnerCall<ProducerTrace?>(
          shard: shard, isRepeatable: true, here: { $0.trace(of: producer, $1) },
          there: { .producerTrace(producer) },
          read: { reader throws(PeerDamage) in
            try reader.optional { reader throws(PeerDamage) in try ProducerTrace(&reader) }
          })
        ask(call, in: cluster, on: executor) { all.finish(place, $0) }
      } else {
        mailboxes.post(to: shard.executor) { [self] in
          owner(of: shard).trace(of: producer) { trace in
            mailboxes.post(to: executor) { all.finish(place, trace) }
          }
        }
      }
    }
  }
}

// MARK: - Engine keys

extension Engine {
  /// Claims an idempotency key for a request, and replies on `executor`. On success, the caller must append frames that
  /// carry the key and digest, and then call `settle`.
  /// - Parameter deadline: The monotonic time until which the key's coordinator is searched for.
  public func claim(
    _ key: String, _ digest: BodyDigest, in stream: Stream, until deadline: Duration? = nil,
    on executor: any Executor, reply: @escaping @Sendable (Result<KeyClaim, AppendError>) -> Void
  ) {
    let number = services.meters.claims.wrappingAdd(1, ordering: .relaxed).newValue
    let claim = KeyClaim(
      key: key, digest: digest, stream: stream, number: epoch.rawValue << 40 | UInt64(number))
    if let cluster = services.cluster {
      return ask(claim, until: deadline, in: cluster, on: executor, reply: reply)
    }
    let mailboxes = services.mailboxes
    claimHere(claim.key, claim.digest, by: claim.claimant, in: stream) { refusal in
      mailboxes.post(to: executor) { reply(refusal.map { .failure($0) } ?? .success(claim)) }
    }
  }

  /// Claims a key on this node, and replies on the executor of the key's coordinator shard.
  func claimHere(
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
          if refusal == .idempotencyFull, let time = keyClaims.nextRoom {
            home.publish(roomAt: time)
          }
          reply(refusal)
        })
    }
  }

  /// Reports the outcome of the request that holds `claim`.
  public func settle(_ claim: KeyClaim, _ outcome: KeyOutcome) {
    if let cluster = services.cluster { return tell(claim, outcome, in: cluster) }
    settleHere(claim.key, claim.digest, outcome, by: claim.claimant, in: claim.stream)
  }

  func settleHere(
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
    let asked = services.cluster == nil ? stream.shards.filter { $0.tail > .zero } : stream.shards
    let keyClaims = Confined(keyClaims, to: home.executor)
    let mailboxes = services.mailboxes
    let filled: @Sendable (IdempotencyClaims.Remembered) -> Void = { remembered in
      let atHome = remembered.map { entries in
        entries.filter { stream.home(ofKey: $0.key) === home }
      }
      mailboxes.post(to: home.executor) { keyClaims.value.filled(atHome) }
    }
    for shard in asked {
      if let cluster = services.cluster {
        rememberedKeys(of: shard, in: cluster, on: home.executor, reply: filled)
      } else {
        mailboxes.post(to: shard.executor) { [self] in owner(of: shard).rememberedKeys(filled) }
      }
    }
    return asked.count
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
