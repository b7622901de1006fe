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
    producers.takeTurn(stamp, for: shards, of: stream, until: deadline, on: executor, reply: reply)
  }

  /// Reports that a producer's request was permanently rejected, so that later requests stop waiting for it.
  /// - Parameters:
  ///   - shards: The shards that rejected it, or nil if it reached none.
  ///   - shard: The request's only possible shard, if that is known.
  public func refused(
    _ stamp: ProducerStamp, by shards: [Int]?, of stream: Stream, to shard: Shard? = nil
  ) {
    producers.refused(stamp, by: shards, of: stream, to: shard)
  }

}

/// Routes each request to the `ProducerSequencer` of its producer, on this node or another one.
struct ProducerCoordinator: Sendable {
  let engine: Engine

  private var services: OwnerServices { engine.services }

  func takeTurn(
    _ stamp: ProducerStamp, for shards: [Int], of stream: Stream, until deadline: Duration?,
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
    ShardRouter(engine: engine, cluster: cluster).send(call, on: executor) { before in
      guard case .failure(.unavailable(let reason, _)) = before else { return answer(before) }
      reply(.failure(.unavailable(reason, applied: .no)))
    }
  }

  func refused(
    _ stamp: ProducerStamp, by shards: [Int]?, of stream: Stream, to shard: Shard?
  ) {
    let only = shard ?? (stream.shards.count == 1 ? stream.shards[0] : nil)
    let home = only ?? stream.home(ofKey: stamp.id)
    let refuse = { @Sendable [self] (owner: ShardOwner) in
      if only != nil { owner.refuse(stamp) } else { refusedHere(stamp, by: shards, of: stream) }
    }
    guard let cluster = services.cluster else {
      return services.mailboxes.post(to: home.executor) { [self] in refuse(engine.owner(of: home)) }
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
    ShardRouter(engine: engine, cluster: cluster).send(call, on: home.executor) { _ in }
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
        ShardRouter(engine: engine, cluster: cluster).send(call, on: executor) {
          all.finish(place, $0)
        }
      } else {
        mailboxes.post(to: shard.executor) { [self] in
          engine.owner(of: shard).trace(of: producer) { trace in
            mailboxes.post(to: executor) { all.finish(place, trace) }
          }
        }
      }
    }
  }
}
