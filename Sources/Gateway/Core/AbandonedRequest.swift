// Rejects changes that waited while this node was stalled, if their clients have given up.
//
// Such a client may have retried on another node and made further changes, which the old request would undo.
import Wire

extension Request {
  /// How long a node may need after a stall to read the requests that waited in its sockets.
  fileprivate static let backlogTime = Duration.seconds(5)

  /// Whether the request is an append or an administrative one, and may have been sent before or during a stall of
  /// this node. The events of an inbox do not count, because their senders may never retry.
  var mayHaveWaitedThroughStall: Bool {
    guard let route, route.isAdministrative || route.needs == .appendToStreams else { return false }
    return engine.hasStalled(since: arrivalTime - Self.backlogTime)
  }

  /// Call this immediately before the request takes effect.
  /// - Throws: `catalog_failed` if the client or the forwarding node has disconnected during a stall. Only a client
  ///   that has half-closed its connection receives the error.
  package func checkNotAbandoned() throws(Problem) {
    guard mayHaveWaitedThroughStall, exchange.hasHungUp else { return }
    loop.gateway.logger.notice(
      "rejected a request whose client disconnected while this node was stalled",
      metadata: ["operation": "\(route?.operation ?? "")", "request": "\(exchange.requestID)"])
    throw Problem(
      .catalogFailed,
      "The client closed its connection while this node was stalled, so the request may be "
        + "outdated. Nothing was changed; retry the request.")
  }
}

extension GatewayLoop {
  /// Whether a request that is read now may have waited in its socket through a stall of this node.
  package var isReadingBacklog: Bool {
    engine.isClustered && engine.hasStalled(since: gateway.clock.monotonic - Request.backlogTime)
  }
}
