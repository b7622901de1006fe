// One HTTP/1.x request and its response, which waits while earlier responses on the connection are unfinished.
import NIOCore

final class HTTP1Exchange: Exchange {
  enum Phase {
    /// Its body is still coming in.
    case receiving
    /// With its handler.
    case handling
    case streaming
    case finished
  }

  private(set) var request: RequestHead
  var body = ByteBuffer()
  let eventLoop: any EventLoop
  var phase = Phase.receiving
  /// The next pipelined exchange on the connection.
  var next: HTTP1Exchange?
  /// Nil once the response is finished or the client has disconnected.
  var session: HTTP1Session?
  let requestIDBits: UInt64
  let keepsAlive: Bool
  let isHTTP10: Bool
  let isHEAD: Bool
  /// Whether the response was sent before the body arrived. The body is then discarded.
  var isAnsweredEarly = false
  var openBody: OpenBody?
  /// Whether the client is waiting for `100 Continue` before it sends the body.
  var owesContinue = false
  /// Whether the connection closes after this response.
  var closes = false
  var isChunked = false
  var sendsBody = true
  var isEventStream = false
  /// The body so far ends with a complete line, so an event stream can continue with a comment.
  var isAtLineStart = true
  /// Output that was written while earlier responses were unfinished.
  var held: [ByteBuffer] = []
  var heldBytes = 0
  /// The request body's share of the loop's memory budget.
  var heldBodyBytes = 0
  let receivedAt: NIODeadline
  var status = 0
  var bodyBytesSent = 0

  var onDrain: (() -> Void)?
  var onClose: (() -> Void)? {
    didSet { if onClose != nil, session == nil, phase != .finished { closeLater() } }
  }
  var onInputEnd: (() -> Void)?

  init(_ head: HTTP1Head, session: HTTP1Session, requestIDBits: UInt64, receivedAt: NIODeadline) {
    request = head.request
    keepsAlive = head.keepsAlive
    isHTTP10 = head.isHTTP10
    isHEAD = head.request.isHEAD
    eventLoop = session.loop.eventLoop
    self.session = session
    self.requestIDBits = requestIDBits
    self.receivedAt = receivedAt
  }

  var clientRequestID: String? { request.requestID }

  var requestID: String { keptRequestID ?? clientRequestID ?? RequestID.text(requestIDBits) }
  private var keptRequestID: String?

  private(set) lazy var isBulk = session?.loop.hooks.isBulk(request) ?? false
  var refusal: TransportProblem? { session?.loop.refusal(ofHolding: 0) }
  var remoteAddress: SocketAddress? { session?.connection.remoteAddress }
  var hasHungUp: Bool { session?.connection.hasHungUp ?? true }
  var unsentBytes: Int {
    guard let session else { return 0 }
    return session.unsentBytes(of: self)
  }

  @discardableResult
  func respond(_ status: Int, _ headers: Headers, _ body: ByteBuffer?) -> Bool {
    guard let session else { return false }
    precondition(phase == .handling || phase == .receiving, "an exchange was answered twice")
    return session.respond(self, status, headers, body)
  }

  func start(_ status: Int, _ headers: Headers) {
    guard let session else { return }
    precondition(phase == .handling, "an exchange was answered twice")
    session.start(self, status, headers)
    // A streamed response may last for days, so free the request's headers and body.
    keptRequestID = clientRequestID
    request.headers = Headers()
    session.release(self)
  }

  func write(_ chunk: BodyChunk) {
    guard let session else { return }
    precondition(phase == .streaming, "a piece was written outside a streamed answer")
    session.write(self, chunk)
  }

  func finish() {
    guard let session else { return }
    precondition(phase == .streaming, "a streamed answer was ended twice, or before it began")
    session.finish(self)
  }

  func abort() {
    guard let session else { return }
    precondition(phase == .streaming, "only a streaming response can be aborted")
    session.breakOff(self)
  }
}
