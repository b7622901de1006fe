// A request and its response in any HTTP version: the interface between the transport and the handlers.
//
// An exchange is confined to its connection's event loop. The transport passes it to a handler once the request body is
// complete. The handler may respond immediately or later, with a complete body or a stream of chunks.
import NIOCore

/// A request's ID and the address that it came from.
package struct RequestOrigin {
  package var requestID: String
  package var address: SocketAddress?

  package init(_ exchange: any Exchange) {
    requestID = exchange.requestID
    address = exchange.remoteAddress
  }
}

extension Exchange {
  package var caller: Caller? { nil }
  package var remoteAddress: SocketAddress? { nil }
  package var refusal: TransportProblem? { nil }
  package var openBody: OpenBody? { nil }
  package var hasHungUp: Bool { false }

  package func respond(_ status: Int, _ headers: Headers, parts: [ByteBuffer]) {
    var body = ByteBufferAllocator().buffer(capacity: parts.reduce(0) { $0 + $1.readableBytes })
    for part in parts { body.writeImmutableBuffer(part) }
    respond(status, headers, body)
  }

  package func removeCallbacks() {
    onClose = nil
    onInputEnd = nil
    onDrain = nil
  }

  /// Calls `onClose` asynchronously, for a handler that sets it after the client has disconnected.
  package func closeLater() {
    eventLoop.assumeIsolated().execute { [self] in
      let close = onClose
      onClose = nil
      close?()
    }
  }

  /// Whether the body is large enough that an append parses it off the event loop.
  package var hasLongBody: Bool { hasBody(over: TransportLimits.longBodyBytes) }
}

package protocol Exchange: AnyObject {
  var request: RequestHead { get }
  /// The complete body as received. It is still compressed if the client compressed it.
  var body: ByteBuffer { get }
  /// Replaces `body` if the handler reads the body while it arrives.
  var openBody: OpenBody? { get }
  var eventLoop: any EventLoop { get }
  /// The client's request ID or a generated one. Every response carries it as `Request-Id`.
  var requestID: String { get }
  /// The address of the client or its proxy.
  var remoteAddress: SocketAddress? { get }
  /// The peer's identity as a cluster node. Only HTTP/2 exchanges have one, because nodes use HTTP/2.
  var caller: Caller? { get }
  /// Whether the client has finished sending, even if some of its input is still unread.
  var hasHungUp: Bool { get }

  /// Sends a complete response. The transport adds `content-length`, `date` and `request-id`, and omits the body for
  /// HEAD.
  /// - Returns: false if this response was not sent, because the client has disconnected or because unread responses
  ///   use too much memory. In the second case the client receives an error.
  @discardableResult
  func respond(_ status: Int, _ headers: Headers, _ body: ByteBuffer?) -> Bool
  /// Like `respond`, for a body in several buffers, none of which is empty. The transport does not join them.
  func respond(_ status: Int, _ headers: Headers, parts: [ByteBuffer])

  /// Starts a streamed response. HTTP/1.1 uses chunked encoding, and HTTP/1.0 ends the body by closing the connection.
  func start(_ status: Int, _ headers: Headers)
  /// Sends a chunk. This never blocks or fails, so the caller must apply backpressure using `unsentBytes`.
  func write(_ chunk: BodyChunk)
  /// Ends a streamed response.
  func finish()
  /// Ends a streamed response so that the client sees that it is incomplete. HTTP/1.0 resets the connection, HTTP/1.1
  /// closes it without the last chunk, and HTTP/2 resets the stream.
  func abort()

  /// The error that a large response would get now because unread responses use too much memory. Check it before
  /// building one.
  var refusal: TransportProblem? { get }
  /// The bytes that have been written and are still waiting for the peer.
  var unsentBytes: Int { get }
  /// Called when `unsentBytes` falls below a quarter of the connection's limit after having been above it.
  var onDrain: (() -> Void)? { get set }
  /// Called once if the client disconnects before the response is finished, even if that happened before this was set.
  /// It is never called from within the setter. Nothing may be written afterwards.
  var onClose: (() -> Void)? { get set }
  /// Called once if the client finishes sending before the response has started. Most such clients have disconnected,
  /// which only a write can reveal, but some have half-closed the connection and are still reading.
  var onInputEnd: (() -> Void)? { get set }
}

/// A decorator for an exchange. The members that it does not implement are forwarded to `exchange`.
package protocol ExchangeWrapper: Exchange {
  var exchange: any Exchange { get }
}

extension ExchangeWrapper {
  package var request: RequestHead { exchange.request }
  package var body: ByteBuffer { exchange.body }
  package var openBody: OpenBody? { exchange.openBody }
  package var eventLoop: any EventLoop { exchange.eventLoop }
  package var requestID: String { exchange.requestID }
  package var caller: Caller? { exchange.caller }
  package var remoteAddress: SocketAddress? { exchange.remoteAddress }
  package var hasHungUp: Bool { exchange.hasHungUp }
  package var refusal: TransportProblem? { exchange.refusal }
  package var onDrain: (() -> Void)? {
    get { exchange.onDrain }
    set { exchange.onDrain = newValue }
  }
  package var onInputEnd: (() -> Void)? {
    get { exchange.onInputEnd }
    set { exchange.onInputEnd = newValue }
  }
  package func start(_ status: Int, _ headers: Headers) { exchange.start(status, headers) }
}

extension Exchange {
  /// A compressed body always counts as large, because gzip can expand a thousandfold.
  package func hasBody(over bytes: Int) -> Bool {
    let count = body.readableBytes
    return count > bytes || (count > 0 && request.sharedHeaders["content-encoding"] != nil)
  }
}
