// Serves the requests that other nodes send about the shards that this node owns.
import EngineCore
import NIOCore
import Wire

extension Engine: PeerHost {
  package func answer(
    _ message: ByteBuffer, on executor: any Executor,
    reply: @escaping @Sendable (ByteBuffer) -> Void
  ) {
    PeerRequestHandler(engine: self).answer(message, on: executor, reply: reply)
  }

  package func stream(
    _ message: ByteBuffer, on executor: any Executor,
    send: @escaping @Sendable (ByteBuffer?) -> Void
  ) -> PeerStream {
    PeerRequestHandler(engine: self).stream(message, on: executor, send: send)
  }
}

private struct PeerRequestHandler: Sendable {
  let engine: Engine

  private var services: OwnerServices { engine.services }

  func answer(
    _ message: ByteBuffer, on executor: any Executor,
    reply: @escaping @Sendable (ByteBuffer) -> Void
  ) {
    if NodeLoad.isRequest(message), let stats = services.cluster?.stats {
      return executor.execute { reply(stats.load.withLock { $0.message }) }
    }
    if let notification = CatalogNotification(message) {
      return notification.apply(to: engine, on: executor) { _ in
        reply(PeerResponse.done { _ in })
      }
    }
    if let notification = TrimNotification(message) {
      return learn(notification, on: executor) { reply(PeerResponse.done { _ in }) }
    }
    if let response = ExpiryCheck(engine).response(to: message) {
      return executor.execute { reply(response) }
    }
    if ErasureConfirmation(engine, on: executor).answers(message, reply: reply) { return }
    if PendingWorkCall(engine).answers(message, on: executor, reply: reply) { return }
    if ShardSurvey(engine: engine).answers(message, on: executor, reply: reply) { return }
    if engine.answersQueryCall(message, on: executor, reply: reply) { return }
    if StreamRanking.answers(message, of: engine, on: executor, reply: reply) { return }
    let request: (shard: ShardID, time: Duration, call: PeerCall)
    do throws(PeerDecodingError) {
      request = try PeerCall.read(message)
    } catch {
      // Responding "not the owner" would make the caller retry until its deadline.
      let undecodable = AppendError.device(
        "a node could not decode a request from another node", applied: .no)
      return executor.execute { reply(PeerResponse.failed(undecodable)) }
    }
    let (time, call) = (request.time, request.call)
    if case .awaitRelease = call, let shard = services.cluster?.shards[request.shard]?.shard {
      return awaitRelease(of: shard, until: services.time.monotonic + time) {
        executor.execute { reply(PeerResponse.done { _ in }) }
      }
    }
    guard let entry = entry(of: request.shard) else {
      return executor.execute { reply(PeerResponse.elsewhere()) }
    }
    let shard = entry.shard
    if shard.isRemoved { return executor.execute { reply(PeerResponse.failed(.gone)) } }
    let mailboxes = services.mailboxes
    let deadline = services.time.monotonic + time
    mailboxes.post(to: shard.executor) { [self] in
      answer(call, entry, engine.owner(of: shard), until: deadline, on: executor) { message in
        mailboxes.post(to: executor) { reply(message) }
      }
    }
  }

  private func awaitRelease(
    of shard: Shard, until deadline: Duration, after delay: Duration = .zero,
    then: @escaping @Sendable () -> Void
  ) {
    shard.executor.schedule(after: delay) { [self] in
      guard shard.local.value.owner?.isOpen == true, services.time.monotonic < deadline else {
        return then()
      }
      awaitRelease(of: shard, until: deadline, after: .milliseconds(4), then: then)
    }
  }

  /// Returns the shard if this node owns it. An unknown shard may have been created a few milliseconds ago.
  private func entry(of shard: ShardID) -> ShardIndex.Entry? {
    guard let cluster = services.cluster, !engine.hasStopped, let entry = cluster.shards[shard],
      cluster.home(of: entry.shard) == .here
    else { return nil }
    return entry
  }

  private func answer(
    _ call: PeerCall, _ entry: ShardIndex.Entry, _ owner: ShardOwner, until deadline: Duration,
    on executor: any Executor, reply: @escaping @Sendable (ByteBuffer) -> Void
  ) {
    func answer<Value: Sendable>(
      _ write: @escaping @Sendable (inout ByteBuffer, Value) -> Void
    ) -> @Sendable (Result<Value, AppendError>) -> Void {
      { result in
        switch result {
        case .success(let value): reply(PeerResponse.done { write(&$0, value) })
        // The call had no effect, so the caller can retry it with the real owner.
        case .failure(.fenced), .failure(.stopping): reply(PeerResponse.elsewhere())
        case .failure(let error): reply(PeerResponse.failed(error, of: entry.shard))
        }
      }
    }
    switch call {
    case .append(let frame, var condition):
      condition.deadline = deadline
      owner.append(
        FrameDraft(reopening: frame), if: condition, on: executor,
        reply: answer { $1.write(into: &$0) })
    case .trim(let before):
      owner.trim(before: before, on: executor, reply: answer { $0.writePeer($1) })
    case .read(let from, let bytesMax):
      owner.read(
        from: from, bytesMax: bytesMax, on: executor, reply: answer { $1.write(into: &$0) })
    case .find(let time): owner.find(time, on: executor, reply: answer { $0.writePeer($1) })
    case .claimProducer(let id, let epoch):
      owner.claim(
        id, epoch: epoch, on: executor,
        reply: answer { $0.writePeer(optional: $1) { $1.write(into: &$0) } })
    case .rememberedKeys(let request):
      owner.rememberedKeys(
        answer {
          KeyPage(of: $1, for: request, shardCount: entry.shard.shardCount).write(into: &$0)
        })
    case .status: owner.status(answer { $1.writeSingle(into: &$0) })
    case .openStatus(let ids):
      guard let router = engine.router else { return reply(PeerResponse.elsewhere()) }
      router.openStatus(of: ids.map { router.cluster.shards[$0]?.shard }, on: executor) { status in
        reply(PeerResponse.done { ShardStatus.writeOpen(status, into: &$0) })
      }
    case .claimKey(let key, let digest, let number):
      guard let stream = stream(of: entry) else { return reply(PeerResponse.elsewhere()) }
      let claimant = KeyClaimant(number: number, mayBeLost: true)
      engine.idempotency.claimLocally(key, digest, by: claimant, in: stream) { refusal in
        reply(
          refusal.map { PeerResponse.failed($0, of: entry.shard) } ?? PeerResponse.done { _ in })
      }
    case .settleKey(let key, let digest, let outcome, let number):
      guard let stream = stream(of: entry) else { return reply(PeerResponse.elsewhere()) }
      engine.idempotency.settleLocally(
        key, digest, outcome, by: KeyClaimant(number: number), in: stream)
      reply(PeerResponse.done { _ in })
    case .takeTurn(let stamp, let shards):
      guard let stream = stream(of: entry) else { return reply(PeerResponse.elsewhere()) }
      engine.producers.admitLocally(
        stamp, for: shards, of: stream, until: deadline,
        reply: answer { buffer, before in
          buffer.writePeer(list: before) { $0.writePeer(optional: $1) { $0.writePeer(number: $1) } }
        })
    case .refused(let stamp, let shards, let atHome):
      if atHome, let stream = stream(of: entry) {
        engine.producers.rejectLocally(stamp, by: shards, of: stream)
      } else {
        owner.refuse(stamp)
      }
      reply(PeerResponse.done { _ in })
    case .producerHistory(let producer):
      owner.history(
        of: producer,
        answer { buffer, history in buffer.writePeer(optional: history) { $1.write(into: &$0) } })
    case .awaitRelease: reply(PeerResponse.done { _ in })
    case .follow:
      reply(
        PeerResponse.failed(
          .unavailable("the call between nodes was not sent as a streaming request", applied: .no)))
    }
  }

  private func stream(of entry: ShardIndex.Entry) -> Stream? {
    entry.stream.flatMap { engine.stream(named: $0) }
  }

  /// Applies a trim from another node, and calls `then` on `executor`.
  private func learn(
    _ notification: TrimNotification, on executor: any Executor,
    then: @escaping @Sendable () -> Void
  ) {
    guard let shard = services.cluster?.shards[notification.shard]?.shard else {
      return executor.execute(then)
    }
    services.mailboxes.post(to: shard.executor) {
      // An open owner trusts only its log. It may be a former owner whose log ends before this offset.
      if shard.local.value.owner?.isOpen != true {
        // This node may not know these records yet, and the earliest offset must never exceed the tail.
        shard.advance(tail: notification.earliest, addingBytes: 0)
        shard.advance(earliest: notification.earliest)
      }
      executor.execute(then)
    }
  }

  // MARK: Streaming requests

  func stream(
    _ message: ByteBuffer, on executor: any Executor,
    send: @escaping @Sendable (ByteBuffer?) -> Void
  ) -> PeerStream {
    guard let (id, _, call) = try? PeerCall.read(message), case .follow(let from) = call,
      let entry = entry(of: id)
    else {
      executor.execute { send(nil) }
      return PeerStream {}
    }
    let shard = entry.shard
    let feed = TailFeed(shard, from: from, engine) { event in
      executor.execute {
        switch event {
        case .records, .trimmed, .unreadable, .closed, .gone: send(event.message)
        case .moved: send(nil)
        }
        if case .gone = event { send(nil) }
      }
    }
    let confined = Confined(feed, to: shard.executor)
    shard.executor.execute { confined.value.start() }
    return PeerStream { shard.executor.execute { confined.value.cancel() } }
  }
}
