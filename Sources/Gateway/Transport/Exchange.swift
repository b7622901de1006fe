// One request and its answer, whichever protocol carried it: the seam between the transport and the handlers.
//
// An exchange lives on its connection's event loop and is touched nowhere else. The transport hands it over once the
// request's body is complete; the handler answers now or later, at once or in pieces.
import Engine
import NIOCore
import Synchronization

/// Request or response headers: names in lower case, in order, as they came.
public struct Headers: Sendable {
  public var fields: [(name: String, value: String)]
  public init(_ fields: [(name: String, value: String)] = []) { self.fields = fields }

  /// The first value of `name`, which must be in lower case.
  public subscript(name: String) -> String? {
    // Lengths first: strings that differ are compared by a call into the runtime.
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
  /// A head is handed on a dozen times and hardly ever changed: so a copy counts one reference, not six.
  private final class Box: Sendable {
    let parts: Parts
    let isHEAD: Bool
    let requestID: String?
    // Not `AtomicLazyReference`, which looks its type up on each call.
    let reading = Mutex<HeadInfo?>(nil)

    init(_ parts: consuming Parts) {
      isHEAD = parts.method == "HEAD"
      requestID = parts.headers[RequestID.name].flatMap { RequestID.isSane($0) ? $0 : nil }
      self.parts = parts
    }
  }
  private var box: Box
  /// Its own `content-length`, where the box is that of an earlier request (see `KnownHeads`); else 0.
  private var bodyBytes = 0
  private var parts: Parts {
    get {
      var parts = box.parts
      parts.headers = headers
      return parts
    }
    set { (box, bodyBytes) = (Box(newValue), 0) }
  }

  /// The head of a request that differs from this one's by the length of its body alone.
  func with(bodyBytes: Int) -> RequestHead {
    var head = self
    head.bodyBytes = bodyBytes
    return head
  }

  /// Cheaper than `headers`, for who does not look at `content-length`: that may be an earlier request's.
  var sharedHeaders: Headers { box.parts.headers }
  var isHEAD: Bool { box.isHEAD }
  /// The client's own name for the request, if it is sane.
  var requestID: String? { box.requestID }

  /// What `make` gave when this head was asked first.
  func reading(_ make: () -> HeadInfo) -> HeadInfo {
    if let known = box.reading.withLock({ $0 }) { return known }
    let made = make()
    box.reading.withLock { $0 = made }
    return made
  }

  /// As it came: "GET".
  public var method: String {
    get { box.parts.method }
    set { parts.method = newValue }
  }
  /// The raw path, percent-encoding and all, without the query.
  public var path: String {
    get { box.parts.path }
    set { parts.path = newValue }
  }
  /// The raw query, without "?"; nil if there is none.
  public var query: String? {
    get { box.parts.query }
    set { parts.query = newValue }
  }
  public var headers: Headers {
    get {
      var headers = box.parts.headers
      if bodyBytes > 0,
        let place = headers.fields.firstIndex(where: { $0.name == "content-length" })
      {
        headers.fields[place].value = String(bodyBytes)
      }
      return headers
    }
    set { parts.headers = newValue }
  }
  /// `Host` or `:authority`.
  public var authority: String {
    get { box.parts.authority }
    set { parts.authority = newValue }
  }
  public var isTLS: Bool {
    get { box.parts.isTLS }
    set { parts.isTLS = newValue }
  }
  /// The name in the client's certificate, if it had to show one.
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

/// Which request it is and where it comes from, as its exchange says.
public struct RequestOrigin {
  public var requestID: String
  public var address: SocketAddress?

  init(_ exchange: any Exchange) {
    requestID = exchange.requestID
    address = exchange.remoteAddress
  }
}

/// A piece of a streamed body, encoded once and written to any number of exchanges.
///
/// `chunked` is the same bytes with HTTP/1.1's chunk framing around them, in one buffer, so that a fan-out to thousands
/// of HTTP/1.1 readers writes the same memory to each.
public struct BodyChunk: Sendable {
  public let chunked: ByteBuffer
  /// The bytes alone: a slice of `chunked`.
  public let bytes: ByteBuffer

  /// Eight hexadecimal digits, leading zeros included, keep the head's length known before the body's is.
  private static let headBytes = 10

  /// Frames what `write` writes. `bytesHint` reserves room.
  public init(
    bytesHint: Int = 256, allocator: ByteBufferAllocator = .init(),
    _ write: (inout ByteBuffer) -> Void
  ) {
    var buffer = Self.room(bytesHint, allocator)
    write(&buffer)
    precondition(buffer.writerIndex > Self.headBytes, "an empty chunk would end the body")
    self.init(framing: buffer)
  }

  /// Frames what `write` writes; nil if that is nothing.
  public static func unlessEmpty(
    bytesHint: Int = 256, allocator: ByteBufferAllocator = .init(),
    _ write: (inout ByteBuffer) -> Void
  ) -> BodyChunk? {
    var buffer = room(bytesHint, allocator)
    write(&buffer)
    return buffer.writerIndex > headBytes ? BodyChunk(framing: buffer) : nil
  }

  private static func room(_ bytesHint: Int, _ allocator: ByteBufferAllocator) -> ByteBuffer {
    var buffer = allocator.buffer(capacity: bytesHint + headBytes + 2)
    buffer.writeRepeatingByte(UInt8(ascii: "0"), count: headBytes)
    return buffer
  }

  /// `bytes` as they are, not copied, for an exchange that came by HTTP/2.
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

  /// Calls `onClose` on the event loop's next turn: for handlers that ask for it when the client is gone already.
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
  /// The whole body as it came, still compressed if the client compressed it.
  var body: ByteBuffer { get }
  /// The body instead, if the handler takes it while it arrives.
  var openBody: OpenBody? { get }
  var eventLoop: any EventLoop { get }
  /// Echoed or made by the transport; on every answer as `Request-Id`.
  var requestID: String { get }
  /// Where it came from: a client, or the proxy before it.
  var remoteAddress: SocketAddress? { get }
  /// Who sent it, where that can be a node of the cluster: nodes speak HTTP/2.
  var caller: Caller? { get }
  /// The client will send no more than is on this machine already, read or not.
  var hasHungUp: Bool { get }

  /// Answers whole. The transport adds `content-length`, `date`, `request-id` and, for HEAD, leaves out the body.
  /// - Returns: false if the client was told something else, or nothing: it is gone, or answers that nobody takes
  ///   hold too much memory.
  @discardableResult
  func respond(_ status: Int, _ headers: Headers, _ body: ByteBuffer?) -> Bool

  /// Begins a streamed answer; on HTTP/1.1 it is chunked (or, for HTTP/1.0, ends with the connection).
  func start(_ status: Int, _ headers: Headers)
  /// Sends a piece. Always taken; mind `unsentBytes`.
  func write(_ chunk: BodyChunk)
  /// Ends a streamed answer.
  func finish()
  /// Ends a streamed response so that the client sees that it is incomplete. HTTP/1.0 resets the connection, HTTP/1.1
  /// closes it without the last chunk, and HTTP/2 resets the stream.
  func abort()

  /// Why a large answer would be refused by now: so many wait to be taken. Asked by whoever is about to make one.
  var refusal: TransportProblem? { get }
  /// Bytes written but not yet taken by the peer's side.
  var unsentBytes: Int { get }
  /// Called when `unsentBytes` falls below a quarter of the connection's limit after having been above it.
  var onDrain: (() -> Void)? { get set }
  /// Called once if the client goes away before the answer is finished, or did so before this was set; never within the
  /// call that sets it. Nothing may be written afterwards.
  var onClose: (() -> Void)? { get set }
  /// Called once if the client will send no more while its answer is not begun. Most are gone for good and it shows
  /// only when something is written; but some have just said all they had to say, and still read.
  var onInputEnd: (() -> Void)? { get set }
}

/// Stands before another exchange, which answers what this one does not.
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
  /// If it is an append, it is read beside the event loop.
  var hasLongBody: Bool { hasBody(over: AppendHandlers.longBodyBytes) }

  /// Of what gzip made smaller there may be a thousand times as much.
  func hasBody(over bytes: Int) -> Bool {
    let count = body.readableBytes
    return count > bytes || (count > 0 && request.sharedHeaders["content-encoding"] != nil)
  }
}

// MARK: - Open body
//
// A body that its handler takes while it arrives. What the handler leaves here holds the client back.

/// Lives on its connection's event loop.
public final class OpenBody {
  public enum End {
    case whole
    /// The client went away, or said no more, in the middle.
    case cut
    /// What came is no HTTP any more.
    case broken(TransportProblem)
  }

  /// What one body may keep here, and what it may when bodies fill half of their budget.
  private static let bytesMax = 512 << 10
  private static let bytesMaxInNeed = 32 << 10
  /// Pieces below it are gathered: each would keep a buffer alive.
  private static let smallBytes = 4 << 10

  private let loop: LoopState?
  private var pieces: [ByteBuffer] = []
  private var isLastOwn = false
  /// What has arrived and was not taken.
  private(set) var count = 0
  private(set) var end: End?
  private var isTelling = false
  /// Called soon after something has arrived, or the end.
  var onArrival: (() -> Void)?
  /// Called once there is room again after there was none.
  var onRoom: (() -> Void)?
  private var wasFull = false
  /// Bytes of it that the handler has taken and cannot use yet: they count as if they were still here.
  var keptBytes = 0 {
    didSet { loop?.counters.heldBodyBytes += keptBytes - oldValue }
  }

  init(on loop: LoopState) { self.loop = loop }

  /// One that was whole before its handler asked.
  init(whole: ByteBuffer) {
    loop = nil
    pieces = [whole]
    count = whole.readableBytes
    end = .whole
  }

  /// Whether the client may send more.
  var hasRoom: Bool {
    let hasRoom = count < (isMemoryShort ? Self.bytesMaxInNeed : Self.bytesMax)
    if !hasRoom { wasFull = true }
    return hasRoom
  }

  /// Bodies hold much of what they may together.
  var isMemoryShort: Bool { loop?.isBodyMemoryShort ?? false }

  func add(_ piece: ByteBuffer) {
    let bytes = piece.readableBytes
    if bytes == 0 || end != nil { return }
    count += bytes
    loop?.counters.heldBodyBytes += bytes
    if bytes >= Self.smallBytes {
      pieces.append(piece)
      isLastOwn = false
    } else if isLastOwn {
      pieces[pieces.count - 1].writeImmutableBuffer(piece)
    } else {
      pieces.append(ByteBuffer(bytes: piece.readableBytesView))
      isLastOwn = true
    }
    tell()
  }

  func finish(_ end: End) {
    if self.end != nil { return }
    self.end = end
    tell()
  }

  private func tell() {
    guard !isTelling, let loop else { return }
    isTelling = true
    loop.eventLoop.assumeIsolated().execute { [self] in
      isTelling = false
      onArrival?()
    }
  }

  /// Takes all that has arrived.
  func take() -> [ByteBuffer] {
    let taken = pieces
    pieces = []
    isLastOwn = false
    loop?.counters.heldBodyBytes -= count
    count = 0
    if wasFull {
      wasFull = false
      onRoom?()
    }
    return taken
  }

  /// The exchange is over. A handler that reads the body keeps what has arrived; otherwise it is freed here.
  func abandon() {
    if onArrival == nil { close() } else { finish(.cut) }
  }

  /// Its handler is done with it.
  func close() {
    onArrival = nil
    onRoom = nil
    keptBytes = 0
    _ = take()
    if end == nil { end = .cut }
  }
}

// MARK: - Request ID
//
// The name of a request: the client's own if it is sane, else thirteen characters that cost nearly nothing.

enum RequestID {
  static let name = "request-id"
  static let generatedBytes = 13

  /// Whether a client's own may be kept: it goes into logs, headers and documents as it is.
  static func isSane(_ text: String) -> Bool {
    (1...128).contains(text.utf8.count)
      && text.utf8.allSatisfy { byte in
        byte &- 48 < 10 || (byte | 32) &- 97 < 26 || byte == 46 || byte == 95 || byte == 126
          || byte == 45
      }
  }

  /// 65 bits of base 32, most significant first, into `target`.
  static func write(_ bits: UInt64, to target: UnsafeMutablePointer<UInt8>) {
    let alphabet: StaticString = "0123456789abcdefghjkmnpqrstvwxyz"
    var rest = bits
    for index in (0..<generatedBytes).reversed() {
      target[index] = alphabet.utf8Start[Int(rest & 31)]
      rest >>= 5
    }
  }

  static func text(_ bits: UInt64) -> String {
    String(unsafeUninitializedCapacity: generatedBytes) { target in
      write(bits, to: target.baseAddress!)
      return generatedBytes
    }
  }
}

// MARK: - Caller
//
// Who is at the other end of a connection: any client, until it has proved to be a node of the cluster.

/// Lives on its connection's event loop; what a node has proved holds until the connection closes, which it does soon
/// after the key is removed.
public final class Caller {
  /// What it was asked to prove last; good for one answer.
  var challenge: PeerChallenge?
  /// It gave a wrong proof: no other is looked at.
  var isRefused = false
  private(set) var node: NodeID?
  private var isKeyKnown: () -> Bool = { true }
  private unowned let session: HTTP2Session

  init(_ session: HTTP2Session) { self.session = session }

  /// Ties a proof to this connection under TLS, so that nobody can pass one on; empty in clear. nil: TLS is too old.
  var binding: [UInt8]? { session.connection.binding }

  /// Whether it proved to be a node with a key that has been removed since.
  var isOutdated: Bool { node != nil && !isKeyKnown() }

  /// It has proved to be `node`: what it sends is trusted, and it may ask for more at once.
  /// - Parameter isKeyKnown: whether it could do so still.
  func prove(_ node: NodeID, isKeyKnown: @escaping () -> Bool) {
    self.node = node
    self.isKeyKnown = isKeyKnown
    session.trust()
  }

  /// The client for whom the node asked by `stream` will say no more: told as if it were here.
  func endInput(of stream: Int32) { session.endInput(of: stream) }
}
