// A request and its response in any HTTP version: the interface between the transport and the handlers.
//
// An exchange is confined to its connection's event loop. The transport passes it to a handler once the request body is
// complete. The handler may respond immediately or later, with a complete body or a stream of chunks.
import Engine
import NIOCore
import Synchronization

/// Request or response headers in their original order, with lowercase names.
public struct Headers: Sendable {
  public var fields: [(name: String, value: String)]
  public init(_ fields: [(name: String, value: String)] = []) { self.fields = fields }

  /// The first value of `name`, which must be in lower case.
  public subscript(name: String) -> String? {
    // Compare the lengths first, because comparing unequal strings calls into the Swift runtime.
    let length = name.utf8.count
    return fields.first { $0.name.utf8.count == length && $0.name == name }?.value
  }
  public func all(_ name: String) -> [String] { fields.filter { $0.name == name }.map(\.value) }
}

public struct RequestHead: Sendable {
  private struct Parts {
    var method: String
    var path: String
    var query: String?
    var headers: Headers
    var authority: String
    var isTLS: Bool
    var clientName: String?
    var isHTTP2: Bool
  }
  /// A head is copied many times and rarely changed. With a box, a copy retains one reference instead of six.
  private final class Box: Sendable {
    let parts: Parts
    let isHEAD: Bool
    let requestID: String?
    // `AtomicLazyReference` would be slower, because it looks up its type metadata on each call.
    let reading = Mutex<HeadInfo?>(nil)

    init(_ parts: consuming Parts) {
      isHEAD = parts.method == "HEAD"
      requestID = parts.headers[RequestID.name].flatMap { RequestID.isValid($0) ? $0 : nil }
      self.parts = parts
    }
  }
  private var box: Box
  /// This request's `content-length` if the box is shared with an earlier request (see `HeaderCache`), otherwise 0.
  private var bodyBytes = 0
  private var parts: Parts {
    get {
      var parts = box.parts
      parts.headers = headers
      return parts
    }
    set { (box, bodyBytes) = (Box(newValue), 0) }
  }

  /// Returns the head of a request that differs from this one only in its body length.
  func with(bodyBytes: Int) -> RequestHead {
    var head = self
    head.bodyBytes = bodyBytes
    return head
  }

  /// Cheaper than `headers`, but `content-length` may be that of an earlier request.
  var sharedHeaders: Headers { box.parts.headers }
  var isHEAD: Bool { box.isHEAD }
  /// The client's `Request-Id` header, if it is valid.
  var requestID: String? { box.requestID }

  /// Returns the cached `HeadInfo`, and calls `make` to compute it on first use.
  func reading(_ make: () -> HeadInfo) -> HeadInfo {
    if let known = box.reading.withLock({ $0 }) { return known }
    let info = make()
    box.reading.withLock { $0 = info }
    return info
  }

  /// The method exactly as the client sent it, such as "GET".
  public var method: String {
    get { box.parts.method }
    set { parts.method = newValue }
  }
  /// The percent-encoded path, without the query.
  public var path: String {
    get { box.parts.path }
    set { parts.path = newValue }
  }
  /// The percent-encoded query without the "?", or nil if there is none.
  public var query: String? {
    get { box.parts.query }
    set { parts.query = newValue }
  }
  public var headers: Headers {
    get {
      var headers = box.parts.headers
      if bodyBytes > 0,
        let index = headers.fields.firstIndex(where: { $0.name == "content-length" })
      {
        headers.fields[index].value = String(bodyBytes)
      }
      return headers
    }
    set { parts.headers = newValue }
  }
  /// The value of `Host` or `:authority`.
  public var authority: String {
    get { box.parts.authority }
    set { parts.authority = newValue }
  }
  public var isTLS: Bool {
    get { box.parts.isTLS }
    set { parts.isTLS = newValue }
  }
  /// The common name in the client's TLS certificate, if one was required.
  public var clientName: String? {
    get { box.parts.clientName }
    set { parts.clientName = newValue }
  }
  public var isHTTP2: Bool {
    get { box.parts.isHTTP2 }
    set { parts.isHTTP2 = newValue }
  }

  public init(
    method: String, path: String, query: String? = nil, headers: Headers = Headers(),
    authority: String = "", isTLS: Bool = false, isHTTP2: Bool = false
  ) {
    box = Box(
      Parts(
        method: method, path: path, query: query, headers: headers, authority: authority,
        isTLS: isTLS, isHTTP2: isHTTP2))
  }
}

/// A request's ID and the address that it came from.
public struct RequestOrigin {
  public var requestID: String
  public var address: SocketAddress?

  init(_ exchange: any Exchange) {
    requestID = exchange.requestID
    address = exchange.remoteAddress
  }
}

/// A chunk of a streamed body, encoded once and written to any number of exchanges.
///
/// `chunked` includes the HTTP/1.1 chunk framing, so that a fan-out to thousands of readers shares one buffer.
public struct BodyChunk: Sendable {
  public let chunked: ByteBuffer
  /// The payload without framing, as a slice of `chunked`.
  public let bytes: ByteBuffer

  /// The size line always has eight hexadecimal digits and CRLF, so it can be reserved before the payload is written.
  private static let headBytes = 10

  /// Creates a chunk from the bytes that `write` produces, which must not be empty. `bytesHint` reserves capacity.
  public init(
    bytesHint: Int = 256, allocator: ByteBufferAllocator = .init(),
    _ write: (inout ByteBuffer) -> Void
  ) {
    var buffer = Self.makeBuffer(bytesHint, allocator)
    write(&buffer)
    precondition(buffer.writerIndex > Self.headBytes, "an empty chunk would end the body")
    self.init(framing: buffer)
  }

  /// Creates a chunk from the bytes that `write` produces, or returns nil if there are none.
  public static func unlessEmpty(
    bytesHint: Int = 256, allocator: ByteBufferAllocator = .init(),
    _ write: (inout ByteBuffer) -> Void
  ) -> BodyChunk? {
    var buffer = makeBuffer(bytesHint, allocator)
    write(&buffer)
    return buffer.writerIndex > headBytes ? BodyChunk(framing: buffer) : nil
  }

  private static func makeBuffer(_ bytesHint: Int, _ allocator: ByteBufferAllocator) -> ByteBuffer {
    var buffer = allocator.buffer(capacity: bytesHint + headBytes + 2)
    buffer.writeRepeatingByte(UInt8(ascii: "0"), count: headBytes)
    return buffer
  }

  /// Wraps `bytes` without copying or framing them. Such a chunk may only be written to an HTTP/2 exchange.
  init(unframed bytes: ByteBuffer) {
    precondition(bytes.readableBytes > 0, "an empty chunk would end the body")
    chunked = bytes
    self.bytes = bytes
  }

  private init(framing buffer: consuming ByteBuffer) {
    let headBytes = Self.headBytes
    let count = buffer.writerIndex - headBytes
    for digit in 0..<8 {
      let nibble = UInt8(truncatingIfNeeded: count >> (4 * (7 - digit))) & 15
      buffer.setInteger(nibble < 10 ? nibble + 48 : nibble + 87, at: digit)
    }
    buffer.setBytes([13, 10], at: 8)
    buffer.writeBytes([13, 10])
    chunked = buffer
    bytes = buffer.getSlice(at: headBytes, length: count)!
  }
}

extension Exchange {
  public var caller: Caller? { nil }
  public var remoteAddress: SocketAddress? { nil }
  public var refusal: TransportProblem? { nil }
  public var openBody: OpenBody? { nil }
  public var hasHungUp: Bool { false }

  /// Calls `onClose` asynchronously, for a handler that sets it after the client has disconnected.
  func closeLater() {
    eventLoop.assumeIsolated().execute { [self] in
      let close = onClose
      onClose = nil
      close?()
    }
  }
}

public protocol Exchange: AnyObject {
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
protocol ExchangeWrapper: Exchange {
  var exchange: any Exchange { get }
}

extension ExchangeWrapper {
  var request: RequestHead { exchange.request }
  var body: ByteBuffer { exchange.body }
  var openBody: OpenBody? { exchange.openBody }
  var eventLoop: any EventLoop { exchange.eventLoop }
  var requestID: String { exchange.requestID }
  var caller: Caller? { exchange.caller }
  var remoteAddress: SocketAddress? { exchange.remoteAddress }
  var hasHungUp: Bool { exchange.hasHungUp }
  var refusal: TransportProblem? { exchange.refusal }
  var onDrain: (() -> Void)? {
    get { exchange.onDrain }
    set { exchange.onDrain = newValue }
  }
  var onInputEnd: (() -> Void)? {
    get { exchange.onInputEnd }
    set { exchange.onInputEnd = newValue }
  }
  func start(_ status: Int, _ headers: Headers) { exchange.start(status, headers) }
}

extension Exchange {
  /// Whether the body is large enough that an append parses it off the event loop.
  var hasLongBody: Bool { hasBody(over: AppendHandlers.longBodyBytes) }

  /// A compressed body always counts as large, because gzip can expand a thousandfold.
  func hasBody(over bytes: Int) -> Bool {
    let count = body.readableBytes
    return count > bytes || (count > 0 && request.sharedHeaders["content-encoding"] != nil)
  }
}


/// A request body that the handler reads while it arrives. Unread bytes apply backpressure to the client.
///
/// Confined to its connection's event loop.
public final class OpenBody {
  public enum End {
    case whole
    /// The client disconnected or stopped sending before the end of the body.
    case cut
    /// The input is no longer valid HTTP.
    case broken(TransportProblem)
  }

  /// The buffer limit for one body, and the lower limit that applies when all bodies use over half of their budget.
  private static let bytesMax = 512 << 10
  private static let bytesMaxUnderPressure = 32 << 10
  /// Smaller chunks are copied together, because each would otherwise keep a whole read buffer alive.
  private static let smallBytes = 4 << 10

  private let loop: LoopState?
  private var chunks: [ByteBuffer] = []
  private var isLastOwn = false
  /// The bytes that have arrived and have not been taken.
  private(set) var count = 0
  private(set) var end: End?
  private var isNotifyScheduled = false
  /// Called asynchronously after data or the end of the body has arrived.
  var onArrival: (() -> Void)?
  /// Called when a full buffer has been emptied.
  var onCapacity: (() -> Void)?
  private var wasFull = false
  /// Bytes that the handler has taken but cannot process yet. They still count towards the memory budget.
  var keptBytes = 0 {
    didSet { loop?.counters.heldBodyBytes += keptBytes - oldValue }
  }

  init(on loop: LoopState) { self.loop = loop }

  /// Wraps a body that is already complete.
  init(whole: ByteBuffer) {
    loop = nil
    chunks = [whole]
    count = whole.readableBytes
    end = .whole
  }

  /// Whether the client may send more.
  var hasRoom: Bool {
    let hasRoom = count < (isMemoryShort ? Self.bytesMaxUnderPressure : Self.bytesMax)
    if !hasRoom { wasFull = true }
    return hasRoom
  }

  /// Whether request bodies use more than half of their budget.
  var isMemoryShort: Bool { loop?.isBodyMemoryShort ?? false }

  func add(_ chunk: ByteBuffer) {
    let bytes = chunk.readableBytes
    if bytes == 0 || end != nil { return }
    count += bytes
    loop?.counters.heldBodyBytes += bytes
    if bytes >= Self.smallBytes {
      chunks.append(chunk)
      isLastOwn = false
    } else if isLastOwn {
      chunks[chunks.count - 1].writeImmutableBuffer(chunk)
    } else {
      chunks.append(ByteBuffer(bytes: chunk.readableBytesView))
      isLastOwn = true
    }
    notify()
  }

  func finish(_ end: End) {
    if self.end != nil { return }
    self.end = end
    notify()
  }

  private func notify() {
    guard !isNotifyScheduled, let loop else { return }
    isNotifyScheduled = true
    loop.eventLoop.assumeIsolated().execute { [self] in
      isNotifyScheduled = false
      onArrival?()
    }
  }

  /// Removes and returns all buffered chunks.
  func take() -> [ByteBuffer] {
    let taken = chunks
    chunks = []
    isLastOwn = false
    loop?.counters.heldBodyBytes -= count
    count = 0
    if wasFull {
      wasFull = false
      onCapacity?()
    }
    return taken
  }

  /// The exchange is over. A handler that reads the body keeps what has arrived; otherwise it is freed here.
  func abandon() {
    if onArrival == nil { close() } else { finish(.cut) }
  }

  /// Frees the buffer once the handler has finished with the body.
  func close() {
    onArrival = nil
    onCapacity = nil
    keptBytes = 0
    _ = take()
    if end == nil { end = .cut }
  }
}

// MARK: - Request ID
//
// A request's ID is the client's own if that is valid, otherwise 13 characters that are cheap to generate.

enum RequestID {
  static let name = "request-id"
  static let generatedBytes = 13

  /// Whether a client's ID is safe to put into logs, headers and JSON without escaping.
  static func isValid(_ text: String) -> Bool {
    (1...128).contains(text.utf8.count)
      && text.utf8.allSatisfy { byte in
        byte &- 48 < 10 || (byte | 32) &- 97 < 26 || byte == 46 || byte == 95 || byte == 126
          || byte == 45
      }
  }

  /// Writes `bits` to `target` as 13 base-32 digits, most significant first.
  static func write(_ bits: UInt64, to target: UnsafeMutablePointer<UInt8>) {
    let alphabet: StaticString = "0123456789abcdefghjkmnpqrstvwxyz"
    var remaining = bits
    for index in (0..<generatedBytes).reversed() {
      target[index] = alphabet.utf8Start[Int(remaining & 31)]
      remaining >>= 5
    }
  }

  static func text(_ bits: UInt64) -> String {
    String(unsafeUninitializedCapacity: generatedBytes) { target in
      write(bits, to: target.baseAddress!)
      return generatedBytes
    }
  }
}


/// The peer of an HTTP/2 connection, which is an ordinary client until it proves that it is a cluster node.
///
/// The proof holds until the connection closes, which happens soon after its key is removed. Confined to the
/// connection's event loop.
public final class Caller {
  /// The latest challenge sent to the peer. It is valid for one attempt.
  var challenge: PeerChallenge?
  /// Whether the peer has sent a wrong proof. Further proofs are then ignored.
  var isRefused = false
  private(set) var node: NodeID?
  private var isKeyKnown: () -> Bool = { true }
  private unowned let session: HTTP2Session

  init(_ session: HTTP2Session) { self.session = session }

  /// The TLS channel binding, which prevents a proof from being relayed to another connection. It is empty without TLS,
  /// and nil if the TLS version is too old.
  var binding: [UInt8]? { session.connection.binding }

  /// Whether the peer authenticated as a node with a key that has since been removed.
  var isOutdated: Bool { node != nil && !isKeyKnown() }

  /// Marks the peer as `node`. Its requests are then trusted, and it gets higher concurrency limits.
  /// - Parameter isKeyKnown: returns whether the key that it used is still configured.
  func prove(_ node: NodeID, isKeyKnown: @escaping () -> Bool) {
    self.node = node
    self.isKeyKnown = isKeyKnown
    session.trust()
  }

  /// Reports that the client whose request was forwarded on `stream` has finished sending.
  func endInput(of stream: Int32) { session.endInput(of: stream) }
}
