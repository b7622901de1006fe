// The behaviour that HTTP/1 and HTTP/2 exchanges share.
import NIOCore

enum ExchangePhase {
  /// The request body is still arriving.
  case receiving
  /// The handler has the request and has not started a response.
  case handling
  case streaming
  case finished
}

/// Sends responses in one HTTP version.
protocol HTTPSession: AnyObject {
  associatedtype Item
  var loop: LoopState { get }
  var connection: Connection { get }

  func respond(_ exchange: Item, _ status: Int, _ headers: Headers, _ body: ByteBuffer?) -> Bool
  func start(_ exchange: Item, _ status: Int, _ headers: Headers)
  func write(_ exchange: Item, _ chunk: BodyChunk)
  func finish(_ exchange: Item)
  func abort(_ exchange: Item)
  /// Frees the request body.
  func release(_ exchange: Item)
}

/// An exchange that checks its phase and passes its response to a session. Use it only through the concrete final
/// classes, so that the compiler specializes these methods and they cost no dynamic dispatch.
protocol SessionExchange: Exchange {
  associatedtype Session: HTTPSession where Session.Item == Self
  var session: Session? { get }
  var phase: ExchangePhase { get }
  var request: RequestHead { get set }
  /// The client's request ID, saved when the request's headers are freed.
  var keptRequestID: String? { get set }
  var requestIDBits: UInt64 { get }
  var receivedAt: NIODeadline { get }
  var status: Int { get }
  var bodyBytesSent: Int { get }
}

extension SessionExchange {
  var clientRequestID: String? { keptRequestID ?? request.requestID }
  var requestID: String { clientRequestID ?? RequestID.text(requestIDBits) }
  var refusal: TransportProblem? { session?.loop.refusal(ofHolding: 0) }
  var remoteAddress: SocketAddress? { session?.connection.remoteAddress }
  var hasHungUp: Bool { session?.connection.hasHungUp ?? true }

  @discardableResult
  func respond(_ status: Int, _ headers: Headers, _ body: ByteBuffer?) -> Bool {
    guard let session else { return false }
    precondition(phase == .handling || phase == .receiving, "an exchange got two responses")
    return session.respond(self, status, headers, body)
  }

  func respond(_ status: Int, _ headers: Headers, parts: [ByteBuffer]) {
    guard let session else { return }
    let bytes = parts.reduce(0) { $0 + $1.readableBytes }
    if bytes > Connection.smallBytes, let problem = session.loop.refusal(ofHolding: bytes),
      session.loop.hooks.isBulk(request)
    {
      return reject(problem, on: session.loop)
    }
    start(status, Headers(headers.fields + [("content-length", String(bytes))]))
    for part in parts { write(BodyChunk(unframed: part)) }
    finish()
  }

  func start(_ status: Int, _ headers: Headers) {
    guard let session else { return }
    precondition(phase == .handling, "an exchange got two responses")
    session.start(self, status, headers)
    // A streamed response may last for days, so free the request's headers and body.
    keptRequestID = clientRequestID
    request.headers = Headers()
    session.release(self)
  }

  func write(_ chunk: BodyChunk) {
    guard let session else { return }
    precondition(phase == .streaming, "only a streaming response accepts chunks")
    session.write(self, chunk)
  }

  func finish() {
    guard let session else { return }
    precondition(phase == .streaming, "only a streaming response can be finished")
    session.finish(self)
  }

  func abort() {
    guard let session else { return }
    precondition(phase == .streaming, "only a streaming response can be aborted")
    session.abort(self)
  }

  /// Responds with `problem` and counts the rejection.
  func reject(_ problem: TransportProblem, on loop: LoopState) {
    loop.counters.requestsRefused += 1
    let response = loop.hooks.render(problem, requestID)
    respond(response.status, response.headers, response.body)
  }

  /// Writes an access log entry if the log is enabled.
  func logResponse(on loop: LoopState) {
    guard let log = loop.hooks.accessLog else { return }
    log(
      AccessRecord(
        method: request.method, path: request.path, status: status, bodyBytes: bodyBytesSent,
        duration: .nanoseconds((NIODeadline.now() - receivedAt).nanoseconds), requestID: requestID))
  }
}
