// Routes the Engine's shard operations to the owner of each shard in a cluster.
import NIOCore
import Wire

/// Every operation replies on the caller's executor, and is retried as `OwnerCall` describes.
package struct ShardRouter: Sendable {
  let engine: Engine
  package let cluster: Cluster

  private var services: OwnerServices { engine.services }

  /// Sends `call` to the owner of its shard, and replies on `executor`.
  func send<Value>(
    _ call: OwnerCall<Value>, on executor: any Executor,
    reply: @escaping OwnerCall<Value>.Reply
  ) {
    OwnerCallRunner(call, engine, cluster, on: executor, reply: reply).start()
  }

  func append(
    _ draft: consuming FrameDraft, to shard: Shard, if condition: AppendCondition,
    on executor: any Executor, reply: @escaping AppendReply
  ) {
    // The owner also checks the draft, but a remote owner would report the error as a corrupt message.
    if cluster.home(of: shard) != .here, let refusal = services.refusal(of: draft, for: shard) {
      return executor.execute { reply(.failure(refusal)) }
    }
    if condition.order != nil, let refusal = cluster.orderingError {
      return executor.execute { reply(.failure(refusal)) }
    }
    let draft = RetryableDraft(draft)
    var call = OwnerCall<Appended>(
      shard: shard, isIdempotent: false,
      here: { owner, reply in
        owner.append(draft.nextDraft(), if: condition, on: executor, reply: reply)
      },
      there: { .append(draft.frame(for: shard.id), condition) },
      read: { reader throws(PeerDecodingError) in
        let appended = try Appended(&reader)
        if let tail = appended.finalTail { shard.advance(finalTail: tail) }
        return appended
      })
    call.deadline = condition.deadline
    send(call, on: executor, reply: reply)
  }

  func claimProducer(
    _ id: String, epoch: UInt64, in shard: Shard, on executor: any Executor,
    reply: @escaping ClaimReply
  ) {
    let call = OwnerCall<ProducerPlace?>(
      shard: shard, isIdempotent: true,
      here: { $0.claim(id, epoch: epoch, on: executor, reply: $1) },
      there: { .claimProducer(id, epoch: epoch) },
      read: { reader throws(PeerDecodingError) in
        try reader.optional { reader throws(PeerDecodingError) in try ProducerPlace(&reader) }
      })
    send(call, on: executor, reply: reply)
  }

  func trim(
    _ shard: Shard, before: Offset, until deadline: Duration?,
    on executor: any Executor, reply: @escaping @Sendable (Result<Offset, AppendError>) -> Void
  ) {
    var call = OwnerCall<Offset>(
      shard: shard, isIdempotent: true,
      here: { $0.trim(before: before, on: executor, reply: $1) }, there: { .trim(before: before) },
      read: { reader throws(PeerDecodingError) in try reader.offset() })
    call.deadline = deadline
    send(call, on: executor) { [self] result in
      guard case .success(let earliest) = result else { return reply(result) }
      shard.advance(earliest: earliest)
      announceTrim(of: shard, earliest: earliest, on: executor) { reply(result) }
    }
  }

  func read(
    _ shard: Shard, from: Offset, bytesMax: Int, on executor: any Executor,
    reply: @escaping @Sendable (ReadOutcome) -> Void
  ) {
    let call = OwnerCall<ReadOutcome>(
      shard: shard, isIdempotent: true,
      here: { $0.read(from: from, bytesMax: bytesMax, on: executor, reply: $1) },
      there: { .read(from: from, bytesMax: bytesMax) },
      read: { reader throws(PeerDecodingError) in
        let outcome = try ReadOutcome(&reader)
        // This reader may start the node's feed at the chunk's end. The feed would then never report these records,
        // and the other readers, which compare their positions with the tail, would wait for the next append.
        if case .frames(let chunk) = outcome, case let tail = shard.tail, tail < chunk.end {
          let unknown = chunk.part(from: max(tail, chunk.start), bytesMax: .max)
          shard.advance(tail: chunk.end, addingBytes: unknown.byteCount)
        }
        return outcome
      })
    send(call, on: executor) { result in
      switch result {
      case .success(let outcome): reply(outcome)
      case .failure(let error): reply(.failed(LogError(error)))
      }
    }
  }

  func find(
    _ time: Timestamp, in shard: Shard, on executor: any Executor,
    reply: @escaping @Sendable (Result<Offset, LogError>) -> Void
  ) {
    let call = OwnerCall<Offset>(
      shard: shard, isIdempotent: true, here: { $0.find(time, on: executor, reply: $1) },
      there: { .find(time) }, read: { reader throws(PeerDecodingError) in try reader.offset() })
    send(call, on: executor) { reply($0.mapError(LogError.init)) }
  }

  /// Fetches a page of the idempotency keys that the shard's owner knows.
  func rememberedKeys(
    of shard: Shard, _ request: KeyPage.Request, on executor: any Executor,
    reply: @escaping @Sendable (Result<KeyPage, AppendError>) -> Void
  ) {
    let call = OwnerCall<KeyPage>(
      shard: shard, isIdempotent: true,
      here: { owner, reply in
        owner.rememberedKeys { keys in
          reply(keys.map { KeyPage(of: $0, for: request, shardCount: shard.shardCount) })
        }
      },
      there: { .rememberedKeys(request) },
      read: { reader throws(PeerDecodingError) in try KeyPage(&reader) })
    send(call, on: executor, reply: reply)
  }

  /// The attempts and the pause between them while another request holds a key.
  private static let claimTries = 20
  private static let claimPause = Duration.milliseconds(25)

  /// Claims an idempotency key at the owner of its coordinator shard.
  func claim(
    _ claim: KeyClaim, triesLeft: Int = claimTries, until deadline: Duration?,
    on executor: any Executor,
    reply: @escaping @Sendable (Result<KeyClaim, AppendError>) -> Void
  ) {
    let (key, digest, claimant) = (claim.key, claim.digest, claim.claimant)
    var call = OwnerCall<KeyClaim>(
      shard: claim.stream.home(ofKey: key), isIdempotent: true,
      here: { [self] _, reply in
        engine.idempotency.claimLocally(key, digest, by: claimant, in: claim.stream) { refusal in
          reply(refusal.map { .failure($0) } ?? .success(claim))
        }
      },
      there: { .claimKey(key, digest, by: claimant.number) },
      read: { _ throws(PeerDecodingError) in claim })
    call.deadline = deadline
    send(call, on: executor) { [self] result in
      if case .failure(.idempotencyInProgress) = result, triesLeft > 1 {
        // Another node may have responded to the client already, while its settlement of the key is still in flight.
        executor.schedule(after: Self.claimPause) { [self] in
          self.claim(
            claim, triesLeft: triesLeft - 1, until: deadline, on: executor,
            reply: reply)
        }
        return
      }
      guard case .failure(.unavailable(let reason, _)) = result else { return reply(result) }
      // The claim may have been granted although its response was lost. Nothing was appended, so release it.
      settle(claim, .nothing)
      reply(.failure(.unavailable(reason, applied: .no)))
    }
  }

  /// Reports the outcome of a request to the coordinator of its key.
  func settle(_ claim: KeyClaim, _ outcome: KeyOutcome) {
    let (key, digest, claimant) = (claim.key, claim.digest, claim.claimant)
    let home = claim.stream.home(ofKey: key)
    let call = OwnerCall<Bool>(
      shard: home, isIdempotent: true,
      here: { [self] _, reply in
        engine.idempotency.settleLocally(key, digest, outcome, by: claimant, in: claim.stream)
        reply(.success(true))
      },
      there: { .settleKey(key, digest, outcome, by: claimant.number) },
      read: { _ throws(PeerDecodingError) in true })
    send(call, on: home.executor) { _ in }
  }

  // MARK: Shard status

  func refresh(
    _ shards: [Shard], within maxWait: Duration?, on executor: any Executor,
    then: @escaping @Sendable (AppendError?) -> Void
  ) {
    let groups = cluster.groupedByOwner(shards)
    let all = JoinAll<AppendError?>(shards.count) { then($0.lazy.compactMap { $0 }.first) }
    var start = 0
    // One request per node covers the shards that are open there. The owners of the remaining shards are called singly.
    for (home, shards) in groups {
      let indexes = start..<(start + shards.count)
      start = indexes.upperBound
      requestOpenStatus(of: shards, at: home, on: executor) { [self] found in
        for (index, (shard, status)) in zip(indexes, zip(shards, found)) {
          if let status {
            shard.advance(status.summary, status.epoch)
            all.finish(index, nil)
          } else {
            refresh(shard, within: maxWait, on: executor) { all.finish(index, $0) }
          }
        }
      }
    }
  }

  private func refresh(
    _ shard: Shard, within maxWait: Duration?, on executor: any Executor,
    then: @escaping @Sendable (AppendError?) -> Void
  ) {
    var call = OwnerCall<ShardStatus>(
      shard: shard, isIdempotent: true, here: { $0.status($1) }, there: { .status },
      read: { reader throws(PeerDecodingError) in try ShardStatus.readSingle(&reader) })
    call.deadline = maxWait.map { services.time.monotonic + $0 }
    send(call, on: executor) { result in
      if case .success(let status) = result { shard.advance(status.summary, status.epoch) }
      then(result.failure)
    }
  }

  /// Replies immediately or on `executor` with one element per shard, which is nil if the shard needs its own call.
  private func requestOpenStatus(
    of shards: [Shard], at home: Engine.Home, on executor: any Executor,
    reply: @escaping @Sendable ([ShardStatus?]) -> Void
  ) {
    let none = [ShardStatus?](repeating: nil, count: shards.count)
    guard shards.count > 1 else { return reply(none) }
    switch home {
    case .nowhere: reply(none)
    case .here: openStatus(of: shards, on: executor, reply: reply)
    case .node(let node):
      let time = Duration.milliseconds(500)
      let message = PeerCall.openStatus(shards.map(\.id)).message(of: shards[0].id, within: time)
      cluster.peers.call(node, message, within: time, on: executor) { outcome in
        guard case .success(let response) = outcome,
          case .success(let status)? = try? PeerResponse.read(response, ShardStatus.readOpen),
          status.count == shards.count
        else { return reply(none) }
        reply(status)
      }
    }
  }

  /// Replies with the status of each shard that is open on this node, and nil for the others. Never waits for an owner.
  package func openStatus(
    of shards: [Shard?], on executor: any Executor,
    reply: @escaping @Sendable ([ShardStatus?]) -> Void
  ) {
    let none = [ShardStatus?](repeating: nil, count: shards.count)
    let all = JoinAll<[ShardStatus?]>(engine.lanes.count) { found in
      reply(found.reduce(none) { status, more in zip(status, more).map { $0 ?? $1 } })
    }
    for (index, lane) in engine.lanes.enumerated() {
      services.mailboxes.post(to: lane) { [self] in
        let found = shards.map { shard -> ShardStatus? in
          guard let shard, shard.executor === lane, cluster.home(of: shard) == .here else {
            return nil
          }
          return shard.local.value.owner?.openStatus
        }
        services.mailboxes.post(to: executor) { all.finish(index, found) }
      }
    }
  }

  // MARK: Notifications

  /// How long to wait for a stalled or partitioned node.
  private static let broadcastTimeout = Duration.seconds(1)

  /// Calls `then` on `executor` after every other node has acknowledged `notification` or has timed out.
  package func broadcast(
    _ notification: ByteBuffer, on executor: any Executor,
    then: @escaping @Sendable () -> Void
  ) {
    let (others, mailboxes) = (cluster.others, services.mailboxes)
    guard !others.isEmpty else { return mailboxes.post(to: executor, then) }
    let all = JoinAll<Void>(others.count) { _ in mailboxes.post(to: executor, then) }
    for (index, node) in others.enumerated() {
      cluster.peers.call(node, notification, within: Self.broadcastTimeout, on: executor) { _ in
        all.finish(index)
      }
    }
  }

  /// Calls `then` on `executor` after any other nodes have learned the shard's new earliest offset.
  package func announceTrim(
    of shard: Shard, earliest: Offset, on executor: any Executor,
    then: @escaping @Sendable () -> Void
  ) {
    // Only its owner reads a journal.
    guard cluster.shards[shard.id]?.stream != nil else {
      return then()
    }
    broadcast(
      TrimNotification(shard.id, earliest: earliest).message, on: executor, then: then)
  }

}
