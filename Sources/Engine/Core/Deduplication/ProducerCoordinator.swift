// Orders the requests of a producer across the shards of a stream.
import Wire

extension Engine {
  /// Waits until the producer's earlier requests have been admitted. Replies on `executor` with the preceding request
  /// in each of `shards` (shard indexes), which the appends must carry as their `order`. If an earlier request does not
  /// arrive in time, the result is `.sequenceGap`, and the client should retry.
  package func takeTurn(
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
  package func refused(
    _ stamp: ProducerStamp, by shards: [Int]?, of stream: Stream, to shard: Shard? = nil
  ) {
    producers.refused(stamp, by: shards, of: stream, to: shard)
  }
}

/// Routes each request to the `ProducerSequencer` of its producer, on this node or another one.
package struct ProducerCoordinator: Sendable {
  let engine: Engine

  private var services: OwnerServices { engine.services }

  func takeTurn(
    _ stamp: ProducerStamp, for shards: [Int], of stream: Stream, until deadline: Duration?,
    on executor: any Executor,
    reply: @escaping @Sendable (Result<[ProducerOrder?], AppendError>) -> Void
  ) {
    let respond: @Sendable (Result<[UInt64?], AppendError>) -> Void = { before in
      reply(before.map { $0.map { $0.map { .after($0) } } })
    }
    guard let cluster = services.cluster else {
      let mailboxes = services.mailboxes
      mailboxes.post(to: stream.home(ofKey: stamp.id).executor) { [self] in
        admitLocally(stamp, for: shards, of: stream, until: deadline) { before in
          mailboxes.post(to: executor) { respond(before) }
        }
      }
      return
    }
    if let refusal = cluster.orderingError { return respond(.failure(refusal)) }
    var call = OwnerCall<[UInt64?]>(
      shard: stream.home(ofKey: stamp.id), isIdempotent: true,
      here: { [self] _, reply in
        admitLocally(stamp, for: shards, of: stream, until: deadline, reply: reply)
      },
      there: { .takeTurn(stamp, shards: shards) },
      read: { reader throws(PeerDecodingError) in
        let before = try reader.list { reader throws(PeerDecodingError) in
          try reader.optional { reader throws(PeerDecodingError) in try reader.number() }
        }
        guard before.count == shards.count else { throw PeerDecodingError() }
        return before
      })
    call.deadline = deadline
    ShardRouter(engine: engine, cluster: cluster).send(call, on: executor) { before in
      guard case .failure(.unavailable(let reason, _)) = before else { return respond(before) }
      reply(.failure(.unavailable(reason, applied: .no)))
    }
  }

  func refused(
    _ stamp: ProducerStamp, by shards: [Int]?, of stream: Stream, to shard: Shard?
  ) {
    let only = shard ?? (stream.shards.count == 1 ? stream.shards[0] : nil)
    let home = only ?? stream.home(ofKey: stamp.id)
    let refuse = { @Sendable [self] (owner: ShardOwner) in
      if only != nil { owner.refuse(stamp) } else { rejectLocally(stamp, by: shards, of: stream) }
    }
    guard let cluster = services.cluster else {
      return services.mailboxes.post(to: home.executor) { [self] in refuse(engine.owner(of: home)) }
    }
    let call = OwnerCall<Bool>(
      shard: home, isIdempotent: true,
      here: { owner, reply in
        refuse(owner)
        reply(.success(true))
      },
      there: { .refused(stamp, by: shards, atHome: only == nil) },
      read: { _ throws(PeerDecodingError) in true })
    ShardRouter(engine: engine, cluster: cluster).send(call, on: home.executor) { _ in }
  }

  /// Admits a request on this node. Runs and replies on the executor of the producer's coordinator shard.
  package func admitLocally(
    _ stamp: ProducerStamp, for shards: [Int], of stream: Stream, until deadline: Duration?,
    reply: @escaping @Sendable (Result<[UInt64?], AppendError>) -> Void
  ) {
    let home = stream.home(ofKey: stamp.id)
    sequencer(of: home, in: stream).enter(
      stamp, for: shards, until: deadline,
      query: { [self] producer, reply in
        histories(of: producer, in: stream, on: home.executor, reply: reply)
      },
      reply: { reply($0) })
  }

  /// Runs on the executor of the producer's coordinator shard.
  package func rejectLocally(_ stamp: ProducerStamp, by shards: [Int]?, of stream: Stream) {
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
  func histories(
    of producer: String, in stream: Stream, on executor: any Executor,
    reply: @escaping @Sendable (ProducerSequencer.Histories) -> Void
  ) {
    // An empty shard has no history. In a cluster, only its owner knows whether a shard is empty.
    let queried = services.cluster == nil ? stream.shards.filter { $0.tail > .zero } : stream.shards
    guard !queried.isEmpty else { return reply(.success([])) }
    let all = JoinAll<Result<ProducerHistory?, AppendError>>(queried.count) { histories in
      var found: [(shard: Int, history: ProducerHistory)] = []
      for (shard, history) in zip(queried, histories) {
        switch history {
        case .success(let history): if let history { found.append((shard.index, history)) }
        case .failure(let error): return reply(.failure(error))
        }
      }
      reply(.success(found))
    }
    let mailboxes = services.mailboxes
    for (index, shard) in queried.enumerated() {
      if let cluster = services.cluster {
        let call = OwnerCall<ProducerHistory?>(
          shard: shard, isIdempotent: true, here: { $0.history(of: producer, $1) },
          there: { .producerHistory(producer) },
          read: { reader throws(PeerDecodingError) in
            try reader.optional { reader throws(PeerDecodingError) in try ProducerHistory(&reader) }
          })
        ShardRouter(engine: engine, cluster: cluster).send(call, on: executor) {
          all.finish(index, $0)
        }
      } else {
        mailboxes.post(to: shard.executor) { [self] in
          engine.owner(of: shard).history(of: producer) { history in
            mailboxes.post(to: executor) { all.finish(index, history) }
          }
        }
      }
    }
  }
}
