// Computes how long a stream has left until it expires, on this node and on the others.
import NIOCore
import Synchronization
import Wire

extension Engine {
  /// Whether requests must treat the stream as deleted, although its entry still exists.
  package func hasExpired(_ stream: Stream) -> Bool {
    switch stream.spec.lifecycle.expiry {
    case nil: false
    case .at(let time): ExpiryCheck(self).timeLeft(of: stream, until: time) <= .zero
    case .idle: stream.shards[0].use.isExpiring.load(ordering: .acquiring)
    }
  }
}

package struct ExpiryCheck: Sendable {
  /// The delay after a failure, and between the checks of a node that does not own the stream.
  package static let retryDelay = Duration.seconds(1)
  /// The type of the peer message. It differs from the first byte of every other one.
  private static let messageType = PeerMessageType.streamExpiry.rawValue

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
    guard let cluster = engine.services.cluster, stream.spec.lifecycle.idleTTL != nil,
      case let others = cluster.others, !others.isEmpty
    else { return reply(.zero) }
    var message = ByteBuffer(integer: Self.messageType)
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
    guard (try? reader.byte()) == Self.messageType, let name = try? reader.text(),
      let incarnation = try? reader.number()
    else { return nil }
    let left = engine.catalog.stream(named: name, incarnation: incarnation).flatMap(timeLeft(of:))
    return PeerResponse.done {
      $0.writePeer(left.map { $0 > .zero ? Int($0.milliseconds) + 1 : 0 } ?? 0)
    }
  }
}
