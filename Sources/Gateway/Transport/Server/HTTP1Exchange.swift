// One HTTP/1.x request and its response, which waits while earlier responses on the connection are unfinished.
import NIOCore

final class HTTP1Exchange: SessionExchange {
  var request: RequestHead
  var body = ByteBuffer()
  let eventLoop: any EventLoop
  var phase = ExchangePhase.receiving
  /// The next pipelined exchange on the connection.
  var next: HTTP1Exchange?
  /// Nil once the response is finished or the client has disconnected.
  var session: HTTP1Session?
  let requestIDBits: UInt64
  var keptRequestID: String?
  let keepsAlive: Bool
  let isHTTP10: Bool
  let isHEAD: Bool
  /// Whether the response was sent before the body arrived. The body is then discarded.
  var hasRespondedEarly = false
  var openBody: OpenBody?
  /// The result of the hook `awaitsBody`.
  var pendingBody = PendingBody()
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

  private(set) lazy var isBulk = session?.loop.hooks.isBulk(request) ?? false
  var unsentBytes: Int {
    guard let session else { return 0 }
    return session.unsentBytes(of: self)
  }
}
