// One HTTP/2 request and its response, whose chunks wait here until flow control lets them be sent.
import NIOCore

final class HTTP2Exchange: SessionExchange {
  let stream: Int32
  var request: RequestHead
  var body = ByteBuffer()
  let eventLoop: any EventLoop
  private let loop: LoopState
  var phase = ExchangePhase.receiving
  /// Nil once the stream is closed.
  var session: HTTP2Session?
  let requestIDBits: UInt64
  let isHEAD: Bool
  let receivedAt: NIODeadline
  var keptRequestID: String?
  /// Whether this is a call between nodes, whose response omits `date` and `request-id`.
  var isPlain = false
  /// Whether the client has finished sending. For a forwarded request, the forwarding node reports this.
  var hasInputEnded = false

  var isRequestComplete = false
  /// Whether the response was sent before the body arrived. The body is then discarded.
  var hasRespondedEarly = false
  var openBody: OpenBody?
  /// The result of the hook `awaitsBody`.
  var pendingBody = PendingBody()
  /// Whether the handler is reading the body while it arrives.
  var isOpen: Bool { openBody != nil && phase == .handling }
  /// Bytes that were received and not yet returned to the stream's flow-control window.
  var windowOwed = 0
  /// Whether this request's body was already paused once because older requests held too much body memory. It is paused
  /// again only if the event loop is short of memory.
  var hasWaited = false
  var heldBodyBytes = 0
  var bodyExpected: Int?
  var bodyBytesSeen = 0
  var bodyBytesChecked = 0
  var bodyCheckedTick: UInt64 = 0
  /// If the response finished before the request, the rest of the body is discarded until this tick.
  var discardEndTick = UInt64.max

  /// The chunk being sent. It is stored apart from the queue, so that a response with one chunk needs no allocation.
  private var chunk: ByteBuffer?
  private var chunks: [ByteBuffer] = []
  private var chunksTaken = 0
  private(set) var pendingBytes = 0
  /// Whether the last chunk has been written.
  var isLast = false
  /// Whether nghttp2 has deferred the stream because no data was available.
  var isDeferred = false
  var owesDrain = false
  var status = 0
  var bodyBytesSent = 0
  var sendsBody = true
  var bytesTaken = 0
  var progress = SendProgress()
  /// A streamed response that another node relays to a client. That node enforces the write timeout.
  var isPacedByNode = false

  /// The output that counts towards the write timeout. An unsent end of the response counts as one byte.
  var waitingBytes: Int {
    if isPacedByNode || discardEndTick != .max { return 0 }
    return isLast ? max(1, pendingBytes) : pendingBytes
  }

  var onDrain: (() -> Void)?
  var onClose: (() -> Void)? {
    didSet { if onClose != nil, session == nil, phase != .finished { closeLater() } }
  }
  var onInputEnd: (() -> Void)?

  init(
    _ request: RequestHead, stream: Int32, session: HTTP2Session, requestIDBits: UInt64,
    receivedAt: NIODeadline
  ) {
    self.request = request
    self.stream = stream
    self.session = session
    self.requestIDBits = requestIDBits
    self.receivedAt = receivedAt
    loop = session.loop
    eventLoop = session.loop.eventLoop
    isHEAD = request.isHEAD
    bodyCheckedTick = session.loop.tick
  }

  var caller: Caller? { session?.caller }

  /// Counts only this stream's queue. The connection's buffer has its own limit, which all streams share.
  var unsentBytes: Int { pendingBytes }

  // MARK: Response chunks

  func append(_ chunk: ByteBuffer) {
    if self.chunk == nil { self.chunk = chunk } else { chunks.append(chunk) }
    hold(chunk.readableBytes)
  }

  private func hold(_ bytes: Int) {
    pendingBytes += bytes
    loop.counters.heldAnswerBytes += bytes
  }

  /// Moves `count` bytes to `buffer`.
  func consume(_ count: Int, into buffer: inout ByteBuffer) {
    precondition(count <= pendingBytes, "\(count) bytes requested of \(pendingBytes)")
    var left = count
    while left > 0 {
      let bytes = min(left, chunk!.readableBytes)
      buffer.writeImmutableBuffer(chunk!.readSlice(length: bytes)!)
      left -= bytes
      if chunk!.readableBytes == 0 { takeNextChunk() }
    }
    hold(-count)
    bytesTaken += count
  }

  private func takeNextChunk() {
    chunk = nil
    if chunks.isEmpty { return }
    chunk = chunks[chunksTaken]
    chunks[chunksTaken] = ByteBuffer()
    chunksTaken += 1
    if chunksTaken == chunks.count {
      chunks.removeAll(keepingCapacity: chunks.count <= 4)
      chunksTaken = 0
    } else if chunksTaken >= 64 {
      chunks.removeFirst(chunksTaken)
      chunksTaken = 0
    }
  }

  func dropChunks() {
    guard chunk != nil else { return }
    chunk = nil
    chunks = []
    chunksTaken = 0
    hold(-pendingBytes)
  }
}
