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
  /// The one behind it on its connection.
  var next: HTTP1Exchange?
  /// Nil once the answer is finished or the client is gone.
  var session: HTTP1Session?
  let requestIDBits: UInt64
  let keepsAlive: Bool
  let isHTTP10: Bool
  let isHEAD: Bool
  /// Answered before its body came, which is dropped.
  var isAnsweredEarly = false
  var openBody: OpenBody?
  /// It sends its body only when told to.
  var owesContinue = false
  /// This answer is the connection's last.
  var closes = false
  var isChunked = false
  var sendsBody = true
  var isEventStream = false
  /// The body so far ends with a complete line, so an event stream can continue with a comment.
  var isAtLineStart = true
  /// Written while earlier answers were not finished.
  var held: [ByteBuffer] = []
  var heldBytes = 0
  /// Counted in the loop's budget.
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

  /// The client's own name for the request, if it is sane.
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
    // A stream may last for days: what it was asked with is let go.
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
