// Confirms that every other node of a cluster hides the records of an erasure.
import NIOCore
import Wire

package struct ErasureConfirmation: Sendable {
  package enum Failure: Error, CustomStringConvertible {
    /// This node rejects requests, so its list of the other nodes may be outdated.
    case notServing(reason: String)
    case unconfirmed(by: NodeID)

    package var description: String {
      switch self {
      case .notServing(let reason): reason
      case .unconfirmed(let node): "node \(node) has not confirmed it"
      }
    }
  }

  /// Longer than the last heartbeat of a dead node counts, so that a failover only delays an erasure.
  private static let maxWait = Duration.seconds(10)
  private static let callTimeout = Duration.seconds(2)
  private static let retryDelay = Duration.milliseconds(250)

  private let engine: Engine
  private let executor: any Executor

  package init(_ engine: Engine, on executor: any Executor) {
    self.engine = engine
    self.executor = executor
  }

  /// Succeeds once every node that may be serving has loaded the erasures of `stream`.
  package func request(
    for stream: Stream, reply: @escaping @Sendable (Result<Void, Failure>) -> Void
  ) {
    guard let cluster = engine.services.cluster else { return reply(.success(())) }
    var message = PeerMessageType.erasure.emptyMessage
    message.writePeer(stream.name)
    let deadline = engine.services.time.monotonic + Self.maxWait
    ask(cluster, message, confirmed: [], until: deadline, reply: reply)
  }

  private func ask(
    _ cluster: Cluster, _ message: ByteBuffer, confirmed: Set<NodeID>, until deadline: Duration,
    reply: @escaping @Sendable (Result<Void, Failure>) -> Void
  ) {
    if let refusal = cluster.refusal { return reply(.failure(.notServing(reason: refusal))) }
    let now = engine.services.time.monotonic
    // A node that has just left the view may not have noticed yet that it lacks a quorum.
    let serving = cluster.others + (cluster.presence?.recentlyServing(at: now) ?? [])
    let nodes = Set(serving).subtracting(confirmed).ordered()
    guard let first = nodes.first else { return reply(.success(())) }
    guard now < deadline, !engine.hasStopped else {
      return reply(.failure(.unconfirmed(by: first)))
    }
    let all = JoinAll<NodeID?>(nodes.count) { answers in
      let confirmed = confirmed.union(answers.compactMap { $0 })
      executor.schedule(after: answers.contains(nil) ? Self.retryDelay : .zero) {
        ask(cluster, message, confirmed: confirmed, until: deadline, reply: reply)
      }
    }
    for (index, node) in nodes.enumerated() {
      cluster.peers.call(node, message, within: Self.callTimeout, on: executor) { outcome in
        all.finish(index, (try? outcome.get()) == PeerResponse.done { _ in } ? node : nil)
      }
    }
  }

  /// Returns whether `message` comes from `request`, in which case it replies once the stream's entry is reloaded.
  package func answers(_ message: ByteBuffer, reply: @escaping @Sendable (ByteBuffer) -> Void)
    -> Bool
  {
    guard var reader = PeerReader(message, of: .erasure), let name = try? reader.text() else {
      return false
    }
    engine.catalog.streams.refreshOrDistrust(name, within: Self.callTimeout, on: executor) {
      error in
      // A stopping node reloads nothing.
      let isLoaded = error == nil && !engine.hasStopped
      executor.run { reply(isLoaded ? PeerResponse.done { _ in } : PeerResponse.elsewhere()) }
    }
    return true
  }
}
