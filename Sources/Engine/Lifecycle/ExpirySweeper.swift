// Deletes the streams that have expired, and stores the last use of those with an idle TTL.
import NIOCore
import Storage
import Synchronization
import Wire

extension Engine {
  /// Whether requests must treat the stream as deleted, although its entry still exists.
  package func hasExpired(_ stream: Stream) -> Bool {
    switch stream.spec.lifecycle.expiry {
    case nil: false
    case .at(let time): ExpirySweeper(self).timeLeft(of: stream, until: time) <= .zero
    case .idle: stream.shards[0].use.isExpiring.load(ordering: .acquiring)
    }
  }
}

/// In a cluster, every node stores the uses that it sees. The owner of a stream's first shard deletes the stream, after
/// every other node has confirmed that it is idle there too.
struct ExpirySweeper: Sendable {
  private static let tick = Duration.milliseconds(100)
  /// The most streams to check per tick, which allows 20,000 per second on a single server.
  private static let sliceMax = (single: 2000, cluster: 100)
  /// The delay after a failure, and between the checks of a node that does not own the stream.
  private static let retryDelay = Duration.seconds(1)
  /// The type of the peer message. It differs from the first byte of every other one.
  private static let messageType: UInt8 = 120

  private let engine: Engine
  private var schedule: ExpirySchedule { engine.catalog.expiries }
  private var lane: any Executor { engine.lanes[0] }
  private var time: any TimeSource { engine.services.time }

  init(_ engine: Engine) { self.engine = engine }

  /// Does not keep the Engine alive.
  private struct Timer: Sendable {
    weak let engine: Engine?

    func start() {
      guard let lane = engine?.lanes[0] else { return }
      lane.execute {
        lane.schedule(after: ExpirySweeper.tick) { engine.map(ExpirySweeper.init)?.sweep() }
      }
    }
  }

  static func start(in engine: Engine) {
    engine.catalog.expiries.start { [timer = Timer(engine: engine)] in timer.start() }
  }

  private func sweep() {
    guard !engine.hasStopped else { return }
    lane.note("deleting expired streams")
    _ = forgottenAt
    let limit = engine.isOneOfSeveral ? Self.sliceMax.cluster : Self.sliceMax.single
    for shard in schedule.takeDue(limit: limit) {
      guard let name = shard.streamName,
        let stream = engine.catalog.stream(named: name, incarnation: shard.id.rawValue)
      else { continue }
      check(stream)
    }
  }

  private func check(_ stream: Stream) {
    guard let left = timeLeft(of: stream) else { return }
    guard left <= .zero else {
      return schedule.check(stream, after: min(left, renewIfUsed(stream) ?? left))
    }
    guard engine.home(of: stream.shards[0]) == .here else {
      _ = renewIfUsed(stream)
      return schedule.check(stream, after: Self.retryDelay)
    }
    schedule.countDeletions(1)
    let finish: @Sendable (_ delay: Duration) -> Void = { [schedule] delay in
      schedule.countDeletions(-1)
      schedule.check(stream, after: delay)
    }
    askOtherNodes(about: stream) { elsewhere in
      let left = max(elsewhere, timeLeft(of: stream) ?? .zero)
      guard left <= .zero else { return finish(left) }
      delete(stream, on: lane) { _ in finish(Self.retryDelay) }
    }
  }

  /// Deletes this revision of the stream. Replies with nil if it no longer exists.
  func delete(
    _ stream: Stream, on executor: any Executor, then: @escaping @Sendable (CatalogError?) -> Void
  ) {
    let shard = stream.shards[0]
    shard.use.isExpiring.store(true, ordering: .releasing)
    engine.deleteStream(stream.name, ifRevision: stream.revision, force: true, on: executor) {
      result in
      guard let error = result.failure else {
        engine.services.meters.streamsExpired.wrappingAdd(1, ordering: .relaxed)
        return then(nil)
      }
      shard.use.isExpiring.store(false, ordering: .releasing)
      switch error {
      case .notFound, .revisionMismatch: then(nil)
      default: then(error)
      }
    }
  }

  // MARK: Deadlines

  /// Returns the time until the stream may be deleted according to this node, or nil if it has no expiry.
  private func timeLeft(of stream: Stream) -> Duration? {
    switch stream.spec.lifecycle.expiry {
    case nil: nil
    case .at(let time): timeLeft(of: stream, until: time)
    case .idle(let ttl): timeLeft(of: stream, ttl: ttl)
    }
  }

  /// Forward steps of the clock since the expiry was set do not count.
  fileprivate func timeLeft(of stream: Stream, until end: Timestamp) -> Duration {
    let now = time.now
    guard now >= end else { return end - now }
    return end - engine.clock.retentionTime(forAge: max(.zero, now - stream.usedAt))
  }

  private func timeLeft(of stream: Stream, ttl: Duration) -> Duration {
    let shard = stream.shards[0]
    if shard.use.holders.load(ordering: .sequentiallyConsistent) > 0 { return ttl }
    let (now, wall) = (time.monotonic, engine.clock.retentionTime(forAge: ttl * 2))
    // Connectors and dead letters append without a request.
    let appended = stream.shards.compactMap { $0.activity.lastRecordAt }.max()
    let deadline = IdleDeadline(
      ttl: ttl, lastUse: lastUse(of: stream), storedUse: now - (wall - stream.usedAt),
      forgottenAt: forgottenAt)
    return max(deadline.time - now, appended.map { min(ttl, ttl - (wall - $0)) } ?? .zero)
  }

  private func lastUse(of stream: Stream) -> Duration? {
    let milliseconds = stream.shards[0].use.lastUse.load(ordering: .sequentiallyConsistent)
    return milliseconds == .min ? nil : .milliseconds(milliseconds)
  }

  private var forgottenAt: Duration {
    schedule.forgottenAt(
      engine.services.cluster.map { .init(placement: $0.placement, others: $0.others) })
  }

  // MARK: Storing the last use

  /// Rewrites `used_at` if the stream was used long after it. Returns the time until this must be checked again
  /// although no request arrives, which is necessary while a reader stays connected.
  private func renewIfUsed(_ stream: Stream) -> Duration? {
    guard let interval = stream.spec.lifecycle.idleTTL.flatMap(IdleDeadline.renewalInterval) else {
      return nil
    }
    let (shard, now, wall) = (stream.shards[0], time.monotonic, time.now)
    // Renewing early leaves time for the write. A stored time in the future means that the clock was set back.
    let due =
      stream.usedAt.isFarAhead(of: wall) ? now : now - (wall - stream.usedAt) + interval * 3 / 4
    shard.use.renewalDue.store(due.milliseconds, ordering: .sequentiallyConsistent)
    let isHeld = shard.use.holders.load(ordering: .sequentiallyConsistent) > 0
    guard let used = isHeld ? now : lastUse(of: stream), used >= due else {
      return due > now ? due - now : nil
    }
    shard.use.renewalDue.store(.max, ordering: .relaxed)
    engine.catalog.storeUse(of: stream, at: wall, on: lane) { _ in }
    // A successful write changes the entry, which schedules a check anyway.
    return Self.retryDelay
  }

  // MARK: Other nodes

  /// Replies with the longest time that another node still needs the stream. A node that does not respond needs it.
  private func askOtherNodes(about stream: Stream, reply: @escaping @Sendable (Duration) -> Void) {
    guard let cluster = engine.services.cluster, stream.spec.lifecycle.idleTTL != nil,
      case let others = cluster.others, !others.isEmpty
    else { return reply(.zero) }
    var message = ByteBuffer(integer: Self.messageType)
    message.writePeer(stream.name)
    message.writePeer(number: stream.incarnation)
    let all = JoinAll<Duration>(others.count) { reply($0.max() ?? .zero) }
    for (index, node) in others.enumerated() {
      cluster.peers.call(node, message, within: .seconds(2), on: lane) { outcome in
        guard case .success(let response) = outcome,
          case .success(let milliseconds)? = try? PeerResponse.read(
            response, { reader throws(PeerDecodingError) in try reader.count() })
        else { return all.finish(index, Self.retryDelay) }
        all.finish(index, .milliseconds(milliseconds))
      }
    }
  }

  /// Returns the response if `message` comes from `askOtherNodes`.
  func response(to message: ByteBuffer) -> ByteBuffer? {
    var reader = PeerReader(message)
    guard (try? reader.byte()) == Self.messageType, let name = try? reader.text(),
      let incarnation = try? reader.number()
    else { return nil }
    let left = engine.catalog.stream(named: name, incarnation: incarnation).flatMap(timeLeft(of:))
    return PeerResponse.done {
      $0.writePeer(left.map { $0 > .zero ? Int($0.milliseconds) + 1 : 0 } ?? 0)
    }
  }
}
