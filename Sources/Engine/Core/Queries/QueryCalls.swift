// Carries requests between the runners of queries and views on different nodes. QueryRuntime encodes them.
import NIOCore
import Wire

enum QueryCall {
  /// The message type. It differs from the first byte of every other peer message.
  static let messageType = PeerMessageType.queryCall.rawValue
}

extension Engine {
  /// Receives the request and the executor on which to reply.
  package typealias QueryCallHandler =
    @Sendable (ByteBuffer, any Executor, _ reply: @escaping @Sendable (ByteBuffer) -> Void) -> Void

  /// Sets the handler for the requests that other nodes send with `callQueries`.
  package func handleQueryCalls(_ handler: @escaping QueryCallHandler) {
    queryCalls.watcher = handler
  }

  /// Updates `stateSize` of the queries that run on other nodes, and calls `then` on any thread.
  package typealias StateSizeSource =
    @Sendable ([ContinuousQuery], any Executor, _ then: @escaping @Sendable () -> Void) -> Void

  package func provideStateSizes(_ source: @escaping StateSizeSource) {
    stateSizeSource.watcher = source
  }

  func refreshStateSizes(
    of queries: [ContinuousQuery], on executor: any Executor, then: @escaping @Sendable () -> Void
  ) {
    guard let source = stateSizeSource.watcher else { return then() }
    source(queries, executor, then)
  }

  /// Sends `request` to the handler on `node`. The response is empty if that node has no handler yet.
  package func callQueries(
    on node: NodeID, _ request: ByteBuffer, within time: Duration, on executor: any Executor,
    reply: @escaping @Sendable (Result<ByteBuffer, PeerError>) -> Void
  ) {
    guard let peers = services.cluster?.peers else {
      preconditionFailure("a single server has no other nodes")
    }
    var message = ByteBuffer(integer: QueryCall.messageType)
    message.writeImmutableBuffer(request)
    peers.call(node, message, within: time, on: executor, reply: reply)
  }

  /// Returns false if the message has another type.
  package func answersQueryCall(
    _ message: ByteBuffer, on executor: any Executor,
    reply: @escaping @Sendable (ByteBuffer) -> Void
  ) -> Bool {
    var request = message
    guard request.readInteger() == QueryCall.messageType else { return false }
    if let handler = queryCalls.watcher {
      handler(request, executor, reply)
    } else {
      executor.execute { reply(ByteBuffer()) }
    }
    return true
  }
}
