// Requests to another node: single calls and streaming calls.
import NIOCore
import Wire

/// The method, target and headers of a request to another node.
struct PeerRequestHead {
  var method = "POST"
  /// The path and query.
  var target: String
  /// If nil, the called node's address is used.
  var authority: String?
  var headers = Headers()
}

/// One request to another node and its response. Subclasses process the response, and are never called from inside an
/// nghttp2 callback. Confined to its event loop.
class PeerTransfer {
  let head: PeerRequestHead
  let bodyBytes: Int
  /// The part of the request body that has not been sent yet.
  private(set) var body: ByteBuffer
  /// `.distantFuture` if the transfer has no time limit.
  let deadline: NIODeadline
  /// Nil before a connection has accepted the transfer, and after the transfer has ended.
  var session: PeerSession?
  var stream: Int32 = 0
  /// Whether the request head has been sent. After that, a failure leaves the outcome unknown.
  var isSent = false
  private(set) var isOver = false

  var status = 0
  var headers = Headers()
  /// The response bytes that have arrived and have not been consumed.
  var response = ByteBuffer()
  var responseBytesExpected: Int?
  var responseBytesSeen = 0
  /// Whether the whole response has arrived.
  var isResponseComplete = false
  var isWindowWide = false
  /// Events that have not been delivered to the subclass yet.
  var pendingEvents: Events = []

  struct Events: OptionSet {
    let rawValue: UInt8
    static let head = Events(rawValue: 1)
    static let body = Events(rawValue: 2)
    /// The response has no body.
    static let onlyHead = Events(rawValue: 4)
    static let end = Events(rawValue: 8)
  }
  var error: PeerError?

  /// Whether to collect the response headers.
  var keepsHeaders: Bool { false }
  /// Whether the flow-control window reopens as data arrives. If not, the subclass must call `session.consume`.
  var isEager: Bool { true }

  init(_ head: PeerRequestHead, _ body: ByteBuffer, deadline: NIODeadline) {
    self.head = head
    self.body = body
    bodyBytes = body.readableBytes
    self.deadline = deadline
  }

  func takeBody(_ count: Int) -> ByteBuffer {
    guard let slice = body.readSlice(length: count) else {
      preconditionFailure("\(count) bytes requested of \(body.readableBytes)")
    }
    return slice
  }

  /// Called once `session` and `stream` are set.
  func taken() {}
  /// Called once `status` and `headers` are set.
  func responseStarted(isWhole: Bool) {}
  /// Called when data has been appended to `response`.
  func responseDataArrived() {}
  /// Called once, as the last callback. A nil error means that the response is complete.
  func ended(_ error: PeerError?) {}

  func end(_ error: PeerError?) {
    if isOver { return }
    isOver = true
    session = nil
    body = ByteBuffer()
    ended(error)
  }

  /// Abandons the transfer without any further callbacks.
  func cancel() {
    if isOver { return }
    isOver = true
    session?.cancel(self)
    session = nil
    body = ByteBuffer()
  }

  func deliverEvents() {
    let pendingEvents = pendingEvents
    self.pendingEvents = []
    if pendingEvents.contains(.head), !isOver {
      responseStarted(isWhole: pendingEvents.contains(.onlyHead))
    }
    if pendingEvents.contains(.body), !isOver { responseDataArrived() }
    if pendingEvents.contains(.end) { end(error) }
  }
}

/// A call with one request message and one response message.
final class UnaryTransfer: PeerTransfer {
  private let reply: (Result<ByteBuffer, PeerError>) -> Void

  init(
    _ path: String, _ message: ByteBuffer, deadline: NIODeadline,
    reply: @escaping (Result<ByteBuffer, PeerError>) -> Void
  ) {
    self.reply = reply
    super.init(PeerRequestHead(target: path), message, deadline: deadline)
  }

  /// Completes a call that was sent in a bundle.
  func responded(by message: ByteBuffer) {
    (status, response) = (200, message)
    end(nil)
  }

  override func ended(_ error: PeerError?) {
    if let error {
      reply(.failure(error))
    } else if status == 200 {
      reply(.success(response))
    } else {
      // A processed message always gets status 200, so this one was rejected without any effect.
      reply(.failure(.unreachable("the peer rejected the message (status \(status))")))
    }
  }
}

/// A call with one request message and a stream of length-prefixed response messages.
final class PeerStreamCall: PeerTransfer {
  private let receive: (PeerEvent) -> Void
  static let messageBytesMax = 64 << 20

  init(
    _ path: String, _ message: ByteBuffer, deadline: NIODeadline,
    receive: @escaping (PeerEvent) -> Void
  ) {
    self.receive = receive
    super.init(PeerRequestHead(target: path), message, deadline: deadline)
  }

  override func responseDataArrived() {
    guard status == 200 else { return }
    while !isOver,
      let length = response.getInteger(
        at: response.readerIndex, endianness: .little, as: UInt32.self)
    {
      guard length <= Self.messageBytesMax else {
        session?.reset(self)
        return end(.lost("the peer sent an oversized message of \(length) bytes"))
      }
      let count = Int(length)
      guard response.readableBytes >= 4 + count else {
        reserve(4 + count)
        return
      }
      response.moveReaderIndex(forwardBy: 4)
      receive(.message(response.readSlice(length: count)!))
    }
    if response.readableBytes == 0 { response = ByteBuffer() }
  }

  /// Moves an incomplete message to its own buffer, because earlier messages are slices of the current one.
  private func reserve(_ count: Int) {
    if response.readerIndex == 0, response.capacity >= count { return }
    var buffer = ByteBufferAllocator().buffer(capacity: count)
    buffer.writeBuffer(&response)
    response = buffer
  }

  override func ended(_ error: PeerError?) {
    if error == nil, status != 200 {
      receive(.ended(.unreachable("the peer rejected the streaming request (status \(status))")))
    } else if error == nil, response.readableBytes > 0 {
      receive(.ended(.lost("the peer sent an incomplete message")))
    } else {
      receive(.ended(error))
    }
  }
}
