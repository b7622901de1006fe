// Computes how long a stream has left until it expires or is closed, on this node and on the others.
import NIOCore
import Synchronization
import Wire

extension Engine {
  /// Whether the stream's retention and expiry are suspended.
  package func keepsExpiredData(of stream: Stream) -> Bool {
    settings.keepsExpiredData || stream.spec.tier != nil && settings.keepsExpiredTiers()
  }

  /// Whether requests must treat the stream as deleted, although its entry still exists.
  package func hasExpired(_ stream: Stream) -> Bool {
    switch stream.spec.lifecycle.expiry {
    case nil: false
    case .at(let time):
      !keepsExpiredData(of: stream) && ExpiryCheck(self).timeLeft(of: stream, until: time) <= .zero
    case .idle: stream.shards[0].use.isExpiring.load(ordering: .acquiring)
    }
  }
}

package struct ExpiryCheck: Sendable {
  /// The delay after a failure, and between the checks of a node that does not own the stream.
  package static let retryDelay = Duration.seconds(1)

  private let engine: Engine
  private var time: any TimeSource { engine.services.time }

  package init(_ engine: Engine) { self.engine = engine }

  // MARK: Deadlines

  /// Returns the time until the stream may be deleted according to this node, or nil if it has no expiry.
  package func timeLeft(of stream: Stream) -> Duration? {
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

  /// Returns the time until `close_after` has passed according to this node, or nil if there is nothing to close.
  package func timeUntilClose(of stream: Stream) -> Duration? {
    guard let limit = stream.spec.lifecycle.closeAfter, !stream.isClosed else { return nil }
    let (shard, now) = (stream.shards[0], time.monotonic)
    let appended = stream.shards.compactMap { $0.activity.lastRecordAt }.max() ?? stream.createdAt
    let silence = engine.clock.retentionTime(forAge: limit * 2) - max(appended, stream.createdAt)
    // A writer could not append while the server was down, and needs time to reconnect.
    var left = max(min(limit, limit - silence), forgottenAt + min(limit, IdleDeadline.grace) - now)
    let setAt = shard.use.silenceStart.load(ordering: .relaxed)
    if setAt != .min { left = max(left, .milliseconds(setAt) + limit - now) }
    let isReceiving = shard.use.writers.load(ordering: .sequentiallyConsistent) > 0
    return isReceiving ? max(left, Self.retryDelay) : left
  }

  package func lastUse(of stream: Stream) -> Duration? {
    let milliseconds = stream.shards[0].use.lastUse.load(ordering: .sequentiallyConsistent)
    return milliseconds == .min ? nil : .milliseconds(milliseconds)
  }

  package var forgottenAt: Duration {
    engine.catalog.expiries.forgottenAt(
      engine.services.cluster.map { .init(placement: $0.placement, others: $0.others) })
  }

  // MARK: Other nodes

  /// Replies with the longest time that another node still needs the stream. A node that does not respond needs it.
  package func askOtherNodes(about stream: Stream, reply: @escaping @Sendable (Duration) -> Void) {
    guard stream.spec.lifecycle.idleTTL != nil else { return reply(.zero) }
    askOtherNodes(.streamExpiry, stream, reply: reply)
  }

  /// Replies with the longest `timeUntilClose` of another node.
  package func askOtherNodes(
    aboutClosing stream: Stream, reply: @escaping @Sendable (Duration) -> Void
  ) {
    askOtherNodes(.streamSilence, stream, reply: reply)
  }

  private func askOtherNodes(
    _ type: PeerMessageType, _ stream: Stream, reply: @escaping @Sendable (Duration) -> Void
  ) {
    guard let cluster = engine.services.cluster, case let others = cluster.others, !others.isEmpty
    else { return reply(.zero) }
    var message = type.emptyMessage
    message.writePeer(stream.name)
    message.writePeer(number: stream.incarnation)
    let all = JoinAll<Duration>(others.count) { reply($0.max() ?? .zero) }
    for (index, node) in others.enumerated() {
      cluster.peers.call(node, message, within: .seconds(2), on: engine.lanes[0]) { outcome in
        guard case .success(let response) = outcome,
          case .success(let milliseconds)? = try? PeerResponse.read(
            response, { reader throws(PeerDecodingError) in try reader.count() })
        else { return all.finish(index, Self.retryDelay) }
        all.finish(index, .milliseconds(milliseconds))
      }
    }
  }

  /// Returns the response if `message` comes from `askOtherNodes`.
  package func response(to message: ByteBuffer) -> ByteBuffer? {
    var reader = PeerReader(message)
    guard let type = (try? reader.byte()).flatMap(PeerMessageType.init(rawValue:)),
      type == .streamExpiry || type == .streamSilence, let name = try? reader.text(),
      let incarnation = try? reader.number()
    else { return nil }
    let left = engine.catalog.stream(named: name, incarnation: incarnation).flatMap {
      type == .streamExpiry ? timeLeft(of: $0) : timeUntilClose(of: $0)
    }
    return PeerResponse.done {
      $0.writePeer(left.map { $0 > .zero ? Int($0.milliseconds) + 1 : 0 } ?? 0)
    }
  }
}
