// The server side of one HTTP/2 connection. nghttp2 implements the protocol, and the session enforces the limits.
import CNghttp2
import NIOCore

/// Invariants, which keep one stream from blocking another:
/// - Received bytes go back to the connection's flow-control window at once. Only a stream's own window holds it back.
/// - The oldest incomplete request is never held back, so some request can always complete.
/// - Responses take turns frame by frame, and little output is buffered below the session.
/// - Input is read while output is blocked, so new requests and window updates always arrive.
final class HTTP2Session: HTTP2Callbacks, HTTPSession {
  private let endpoint: HTTP2Endpoint
  var session: OpaquePointer { endpoint.session }
  let loop: LoopState
  /// The connection breaks this reference cycle when it closes.
  let connection: Connection
  private var streams: [Int32: HTTP2Exchange] = [:]
  /// Caches the last lookup in `streams`, because nghttp2 makes several consecutive callbacks for one stream.
  private var current: HTTP2Exchange?
  /// The head being received. One reader is enough, because HTTP/2 allows no other frames within a head.
  private var incoming: HTTP2HeadReader
  /// The requests whose head arrived in the current read, and whose handler waits for the body.
  private var newRequestsWithBody: [HTTP2Exchange] = []
  private var isMidHead = false
  private var isTrailer = false
  private var trailerBytes = 0
  private var headStart: UInt64 = 0
  /// The request body bytes that this connection holds, from their arrival until the response.
  var heldBytes = 0
  private var floodBudget: HTTP2FloodBudget
  private var isReceiving = false
  private var isPumping = false
  private(set) var isOver = false
  private var drainStage = 0
  /// The tick at which the last stream ended.
  var idleStart: UInt64
  private(set) lazy var caller = Caller(self)
  /// Whether the peer has authenticated as a cluster node.
  private(set) var isNode = false
  /// The tick at which a node whose key was removed is disconnected, even if it has requests in flight.
  private var revokedEndTick = UInt64.max
  /// The peer has finished sending, so no window will open again.
  private var hasInputEnded = false
  private var isResumeScheduled = false
  /// The total of response body bytes given to the connection.
  private var dataBytesSent = 0
  private var progress = SendProgress()

  /// Above this many buffered body bytes, the oldest incomplete request gets a head start over the others.
  static let heldBytesSoftMax = 1 << 20
  /// How long that head start lasts while memory is plentiful. It is short because the oldest request may be slow.
  private static let headStartTime = TimeAmount.milliseconds(100)
  static let streamWindowBytes = 128 << 10
  static let connectionWindowBytes = 1 << 20
  /// Input is paused while output is blocked and this many frames are queued, which only a flood achieves.
  private static let queuedFramesMax = 1024

  /// The output that one flush hands to the connection, and that the kernel may hold untransmitted. A small response
  /// waits behind that much of a large one. Nodes have fast links and get larger batches.
  var pumpBytesMax: Int { isNode ? 256 << 10 : 64 << 10 }

  init(connection: Connection, loop: LoopState) {
    self.connection = connection
    self.loop = loop
    incoming = HTTP2HeadReader(limits: loop.limits)
    floodBudget = HTTP2FloodBudget(tick: loop.tick)
    idleStart = loop.tick
    endpoint = HTTP2Endpoint(loop.http2)
    endpoint.callbacks = self
    endpoint.submit(
      [
        (NGHTTP2_SETTINGS_MAX_CONCURRENT_STREAMS, loop.limits.concurrentStreamsMax),
        (NGHTTP2_SETTINGS_INITIAL_WINDOW_SIZE, Self.streamWindowBytes),
        (NGHTTP2_SETTINGS_MAX_HEADER_LIST_SIZE, loop.limits.headBytesMax),
        (NGHTTP2_SETTINGS_NO_RFC7540_PRIORITIES, 1),
      ], windowBytes: Self.connectionWindowBytes)
    connection.socket?.limitUntransmitted(to: pumpBytesMax)
    connection.markDirty()
    if loop.isDraining { drain() }
  }

  private func exchange(of stream: Int32) -> HTTP2Exchange? {
    if current?.stream != stream { current = streams[stream] }
    return current
  }

  // MARK: Input

  func receive(_ data: ByteBuffer) {
    if isOver { return }
    isReceiving = true
    let taken = data.withUnsafeReadableBytes { bytes in
      nghttp2_session_mem_recv(
        session, bytes.baseAddress?.assumingMemoryBound(to: UInt8.self), bytes.count)
    }
    isReceiving = false
    reportPendingBodies()
    if isOver { return }
    if taken < 0 {
      // After BAD_CLIENT_MAGIC, FLOODED or an allocation failure, no further input can be parsed.
      loop.counters.requestsRefused += 1
      terminate(taken == Int(NGHTTP2_ERR_FLOODED.rawValue) ? .enhanceYourCalm : .protocolError)
      return
    }
    if floodBudget.isExhausted, !isNode {
      loop.logger.debug("closed an HTTP/2 connection that sent too many control frames")
      terminate(.enhanceYourCalm)
      return
    }
    if isMidHead { connection.wake(at: headStart + loop.ticks(loop.limits.headTime)) }
    updateReading()
    connection.markDirty()
  }

  private func reportPendingBodies() {
    for exchange in newRequestsWithBody
    where exchange.phase == .receiving && exchange.session != nil {
      exchange.pendingBody = loop.hooks.awaitsBody(exchange.request)
    }
    newRequestsWithBody.removeAll(keepingCapacity: true)
  }

  private func updateReading() {
    connection.setReadingPaused(
      connection.isOutputBlocked
        && nghttp2_session_get_outbound_queue_size(session) > Self.queuedFramesMax)
  }

  enum GoAwayCode: UInt32 {
    case protocolError = 1
    case enhanceYourCalm = 11
  }

  /// Sends GOAWAY with the given error code and closes the connection.
  private func terminate(_ why: GoAwayCode) {
    _ = nghttp2_session_terminate_session(session, why.rawValue)
    connection.close(expectsInput: true)
    pump()
    closed()
  }

  func frameBegins(_ header: nghttp2_frame_hd) {
    floodBudget.received(
      type: header.type, bytes: header.length,
      endsStream: header.flags & UInt8(NGHTTP2_FLAG_END_STREAM.rawValue) != 0, tick: loop.tick)
  }

  func headersBegin(_ frame: nghttp2_frame) {
    isTrailer = frame.headers.cat != NGHTTP2_HCAT_REQUEST
    trailerBytes = 0
    headStart = loop.tick
    isMidHead = !isTrailer
    incoming.begin()
  }

  func header(
    _ stream: Int32, _ name: UnsafeRawBufferPointer, _ value: UnsafeRawBufferPointer
  ) {
    if isTrailer {
      // Trailers are discarded, as in HTTP/1.1, but oversized ones count as flooding.
      trailerBytes += name.count + value.count + 32
      if trailerBytes > loop.limits.headBytesMax { floodBudget.spend(100) }
      return
    }
    incoming.add(name, value)
  }

  func data(_ stream: Int32, _ bytes: UnsafeRawBufferPointer) {
    addToBody(of: stream, bytes)
  }

  func invalidHeader() { incoming.reject(.malformed(.http2Messaging)) }

  func frameReceived(_ frame: nghttp2_frame) {
    let type = nghttp2_frame_type(UInt32(frame.hd.type))
    let endsStream = frame.hd.flags & UInt8(NGHTTP2_FLAG_END_STREAM.rawValue) != 0
    switch type {
    case NGHTTP2_HEADERS:
      if isMidHead {
        isMidHead = false
        headComplete(stream: frame.hd.stream_id, endsStream: endsStream)
      } else if endsStream, let exchange = exchange(of: frame.hd.stream_id) {
        requestComplete(exchange)
      }
    case NGHTTP2_DATA:
      if endsStream, let exchange = exchange(of: frame.hd.stream_id) { requestComplete(exchange) }
    case NGHTTP2_RST_STREAM: loop.counters.streamsReset += 1
    default: break
    }
  }

  private func headComplete(stream: Int32, endsStream: Bool) {
    let head = incoming.finish(isTLS: connection.isTLS, known: loop.http2HeaderCache)
    var request = head.request
    if let name = connection.clientName { request.clientName = name }
    let exchange = HTTP2Exchange(
      request, stream: stream, session: self, requestIDBits: loop.nextRequestID(),
      receivedAt: connection.now)
    loop.counters.requestsHTTP2 += 1
    streams[stream] = exchange
    current = exchange
    exchange.bodyExpected = endsStream ? 0 : head.contentLength
    exchange.isRequestComplete = endsStream
    exchange.isPlain = isNode && request.path.hasPrefix(PeerPath.prefix)
    let isOpen = !endsStream && !isNode && loop.hooks.takesOpenBody(request)
    if let problem = head.problem {
      refuse(exchange, problem)
    } else if let length = exchange.bodyExpected, length > bodyBytesMax, !isOpen {
      refuse(exchange, .bodyTooLarge(bytesMax: bodyBytesMax))
    } else if !isNode,
      let response = loop.hooks.admit(request, exchange.bodyExpected, { RequestOrigin(exchange) })
    {
      exchange.hasRespondedEarly = true
      exchange.respond(response.status, response.headers, response.body)
    } else if isOpen {
      openBody(of: exchange)
      exchange.phase = .handling
      loop.handle(exchange)
      if head.expectsContinue, exchange.phase == .handling { submitContinue(exchange) }
    } else if loop.counters.heldBodyBytes + (exchange.bodyExpected ?? 0) > loop.heldBodyBytesMax {
      refuse(exchange, .tooManyBodies(bytesMax: loop.heldBodyBytesMax))
    } else if endsStream {
      requestComplete(exchange)
    } else {
      if !isNode { newRequestsWithBody.append(exchange) }
      if head.expectsContinue { submitContinue(exchange) }
      connection.wake(at: loop.tick + loop.ticks(loop.limits.bodyStallTime))
    }
  }

  private func openBody(of exchange: HTTP2Exchange) {
    exchange.openBody = OpenBody(on: loop)
    exchange.openBody!.onCapacity = { [weak self, weak exchange] in
      guard let self, let exchange, !isOver else { return }
      openWindow(for: exchange)
      connection.markDirty()
    }
    connection.socket?.enableKeepAlive()
  }

  private func requestComplete(_ exchange: HTTP2Exchange) {
    exchange.isRequestComplete = true
    exchange.openBody?.finish(.whole)
    if exchange.hasRespondedEarly || exchange.phase != .receiving { return }
    exchange.phase = .handling
    if let problem = loop.refusal(ofHolding: 0), loop.hooks.isBulk(exchange.request) {
      refuse(exchange, problem)
    } else {
      loop.handle(exchange)
      // A forwarding node reported this while the body was still arriving.
      if exchange.hasInputEnded { endInput(of: exchange.stream) }
    }
  }

  private func refuse(_ exchange: HTTP2Exchange, _ problem: TransportProblem) {
    exchange.hasRespondedEarly = true
    if problem.isAboutBody {
      loop.hooks.rejectedBody(exchange.request, problem, RequestOrigin(exchange))
    }
    exchange.reject(problem, on: loop)
  }

  func streamClosed(_ stream: Int32, _ error: UInt32) {
    current = nil
    guard let exchange = streams.removeValue(forKey: stream) else { return }
    drop(exchange)
    if streams.isEmpty {
      idleStart = loop.tick
      if drainStage == 2 { finishDraining() }
    }
  }

  private func drop(_ exchange: HTTP2Exchange) {
    let isLost = exchange.phase != .finished
    exchange.session = nil
    exchange.openBody?.abandon()
    exchange.dropChunks()
    release(exchange)
    let onClose = exchange.onClose
    exchange.removeCallbacks()
    if isLost { onClose?() }
  }

  // MARK: Output

  /// Passes the frames that can be sent now to the connection.
  func pump() {
    if isReceiving || isPumping || isOver { return }
    isPumping = true
    defer { isPumping = false }
    while maySend {
      var bytes: UnsafePointer<UInt8>?
      let count = nghttp2_session_mem_send(session, &bytes)
      if count <= 0 { break }
      connection.append(UnsafeRawBufferPointer(start: bytes, count: count))
    }
    if nghttp2_session_want_read(session) == 0, nghttp2_session_want_write(session) == 0 {
      isOver = true
      connection.close(expectsInput: true)
    }
  }

  /// A closing connection has only its last control frames to send, and it does not flush again.
  private var maySend: Bool { connection.mayWrite(upTo: pumpBytesMax) || !connection.isServing }

  func dataAvailable(_ stream: Int32, room: Int) -> (count: Int, isLast: Bool) {
    guard let exchange = exchange(of: stream) else { return (0, true) }
    let count = min(room, exchange.pendingBytes)
    let isLast = exchange.isLast && count == exchange.pendingBytes
    if count == 0 && !isLast { exchange.isDeferred = true }
    return (count, isLast)
  }

  /// Appends one DATA frame to the connection's output.
  func sendData(_ stream: Int32, header: UnsafeRawBufferPointer, count: Int) -> Int32 {
    if !maySend { return NGHTTP2_ERR_WOULDBLOCK.rawValue }
    // The response may have been aborted since `dataAvailable`. nghttp2 then resets the stream.
    let exchange = exchange(of: stream)
    let pending = exchange?.pendingBytes ?? 0
    if count > pending { return NGHTTP2_ERR_TEMPORAL_CALLBACK_FAILURE.rawValue }
    connection.append(header)
    guard let exchange else { return 0 }
    if count > 0 { connection.append { exchange.consume(count, into: &$0) } }
    dataBytesSent += count
    floodBudget.sentData(bytes: count)
    if exchange.owesDrain, exchange.pendingBytes < loop.limits.unsentBytesMax / 4 {
      exchange.owesDrain = false
      connection.later { [weak exchange] in exchange?.onDrain?() }
    }
    return 0
  }

  func frameNotSent(_ frame: nghttp2_frame) {}

  func frameSent(_ frame: nghttp2_frame) {
    let type = nghttp2_frame_type(UInt32(frame.hd.type))
    if type == NGHTTP2_RST_STREAM, frame.rst_stream.error_code != NGHTTP2_NO_ERROR.rawValue,
      frame.rst_stream.error_code != NGHTTP2_INTERNAL_ERROR.rawValue
    {
      // "MadeYouReset" (CVE-2025-8671): provoking the server to reset streams is as expensive as resetting them.
      floodBudget.spend(20)
    }
    let endsStream = frame.hd.flags & UInt8(NGHTTP2_FLAG_END_STREAM.rawValue) != 0
    guard endsStream, type == NGHTTP2_HEADERS || type == NGHTTP2_DATA,
      let exchange = exchange(of: frame.hd.stream_id), !exchange.isRequestComplete
    else { return }
    // RFC 9113 §8.1 lets a server reset the request once its response is complete. The reset is delayed, and input is
    // discarded meanwhile, because curl before 8.0 (Debian 12) drops the response if it is reset while sending.
    exchange.discardEndTick = loop.tick + loop.ticks(loop.limits.lingerTime)
    connection.wake(at: exchange.discardEndTick)
  }

  // MARK: Cluster nodes

  /// The size limit for a request body.
  var bodyBytesMax: Int { isNode ? Self.nodeBodyBytesMax : loop.limits.bodyBytesMax }

  /// Raises the limits for an authenticated node, which forwards the requests of many clients.
  func trust() {
    isNode = true
    connection.socket?.limitUntransmitted(to: Self.nodeStreamWindowBytes)
    connection.socket?.enableKeepAlive()
    endpoint.submit(
      [
        (NGHTTP2_SETTINGS_MAX_CONCURRENT_STREAMS, loop.limits.connectionsMax),
        (NGHTTP2_SETTINGS_INITIAL_WINDOW_SIZE, Self.nodeStreamWindowBytes),
      ], windowBytes: Self.nodeConnectionWindowBytes)
    connection.markDirty()
  }

  /// The Engine's largest message is far below this limit.
  static let nodeBodyBytesMax = 64 << 20
  static let nodeStreamWindowBytes = 4 << 20
  static let nodeConnectionWindowBytes = 32 << 20

  func endInput(of stream: Int32) {
    guard let exchange = exchange(of: stream) else { return }
    exchange.hasInputEnded = true
    guard exchange.phase == .handling else { return }
    let listener = exchange.onInputEnd
    exchange.onInputEnd = nil
    listener?()
  }

  // MARK: Connection lifecycle

  func writabilityChanged() {
    updateReading()
    if !connection.isOutputBlocked { connection.markDirty() }
  }

  /// As on HTTP/1.1, complete requests still get their responses. A client that has closed its socket replies to the
  /// GOAWAY frame with a TCP reset, which ends the connection.
  func inputEnded() {
    if isOver { return }
    hasInputEnded = true
    finishDraining()
    for exchange in streams.values.ordered(by: { $0.stream < $1.stream }) {
      if exchange.isRequestComplete {
        endInput(of: exchange.stream)
      } else if exchange.isOpen {
        exchange.openBody?.finish(.cut)
      } else if exchange.phase == .receiving {
        reset(exchange)
      }
    }
    connection.wake(at: loop.tick + 1)
  }

  /// Starts a graceful shutdown (RFC 9113 §6.8): first a notice, then, a round trip later, the final GOAWAY.
  func drain() {
    if drainStage > 0 || isOver { return }
    drainStage = 1
    _ = nghttp2_submit_shutdown_notice(session)
    connection.markDirty()
    connection.wake(at: loop.tick + 1)
  }

  private func finishDraining() {
    drainStage = 2
    let last = nghttp2_session_get_last_proc_stream_id(session)
    _ = nghttp2_submit_goaway(
      session, HTTP2Endpoint.noFlags, last, NGHTTP2_NO_ERROR.rawValue, nil, 0)
    connection.markDirty()
    if streams.isEmpty { connection.close(expectsInput: true) }
  }

  /// Drops all streams once the connection has closed or can send nothing more.
  func closed() {
    isOver = true
    let dropped = streams.values.ordered { $0.stream < $1.stream }
    streams = [:]
    current = nil
    if dropped.contains(where: { $0.phase != .finished }) { loop.counters.connectionsBroken += 1 }
    for exchange in dropped { drop(exchange) }
  }

  // MARK: Timeouts

  func due() -> UInt64 {
    let now = loop.tick
    let limits = loop.limits
    if isOver { return now + loop.ticks(limits.idleTime) }
    if drainStage == 1 {
      finishDraining()
      return now + 1
    }
    if isNode, let end = revokedEnd(now) {
      if now >= end {
        connection.close()
        closed()
      }
      return max(end, now + 1)
    }
    var next = now + loop.ticks(limits.idleTime)
    if isMidHead {
      let end = headStart + loop.ticks(limits.headTime)
      if now >= end {
        terminate(.enhanceYourCalm)
        return now + 1
      }
      next = min(next, end)
    }
    if streams.isEmpty, !isNode {
      let end = idleStart + loop.ticks(limits.idleTime)
      if now >= end {
        finishDraining()
        return now + 1
      }
      return min(next, end)
    }
    for exchange in Array(streams.values) {
      next = min(next, checkRequest(of: exchange, now), checkResponse(of: exchange, now))
    }
    next = min(next, checkConnectionWindow(now))
    connection.markDirty()
    return next
  }

  /// Returns the disconnect deadline for a node whose key was removed, or nil for any other node. The node is sent
  /// GOAWAY and has until then to finish its requests.
  private func revokedEnd(_ now: UInt64) -> UInt64? {
    if revokedEndTick == .max, caller.isOutdated {
      revokedEndTick = now + loop.ticks(loop.limits.lingerTime)
      if drainStage == 0 { finishDraining() }
    }
    return revokedEndTick == .max ? nil : revokedEndTick
  }

  /// Ends a stream whose request body has stalled or is no longer wanted. Returns the tick of the next check.
  private func checkRequest(of exchange: HTTP2Exchange, _ now: UInt64) -> UInt64 {
    if exchange.isRequestComplete || exchange.isOpen { return .max }
    if exchange.discardEndTick <= now {
      _ = nghttp2_submit_rst_stream(
        session, HTTP2Endpoint.noFlags, exchange.stream, NGHTTP2_NO_ERROR.rawValue)
      return .max
    }
    let limits = loop.limits
    let interval = loop.ticks(limits.bodyStallTime)
    if now >= exchange.bodyCheckedTick + interval {
      let grownBytes = exchange.bodyBytesSeen - exchange.bodyBytesChecked
      if exchange.phase == .receiving, exchange.windowOwed == 0,
        exchange.pendingBody.timesOut(afterReceiving: grownBytes, limits)
      {
        refuse(exchange, .bodyTimeout(after: limits.bodyStallTime))
      }
      exchange.bodyBytesChecked = exchange.bodyBytesSeen
      exchange.bodyCheckedTick = now
    }
    return min(exchange.discardEndTick, exchange.bodyCheckedTick + interval)
  }

  /// Resets a stream whose own window has stayed closed. A stream that only waits for its turn is not stalled.
  private func checkResponse(of exchange: HTTP2Exchange, _ now: UInt64) -> UInt64 {
    let isClosed = nghttp2_session_get_stream_remote_window_size(session, exchange.stream) <= 0
    let waitingBytes = isClosed ? exchange.waitingBytes : 0
    let isStalled = exchange.progress.isStalled(
      deliveredBytes: exchange.bytesTaken, waitingBytes: waitingBytes, now: now, limits: loop.limits
    )
    if isStalled || (hasInputEnded && waitingBytes > 0) { reset(exchange) }
    return exchange.progress.deadlineTick
  }

  /// Resets all waiting streams if none of them can send although the socket has room.
  private func checkConnectionWindow(_ now: UInt64) -> UInt64 {
    let waiting = connection.isOutputBlocked ? [] : streams.values.filter { $0.waitingBytes > 0 }
    let isStalled = progress.isStalled(
      deliveredBytes: dataBytesSent, waitingBytes: waiting.reduce(0) { $0 + $1.waitingBytes },
      now: now, limits: loop.limits)
    if isStalled || (hasInputEnded && nghttp2_session_get_remote_window_size(session) <= 0) {
      for exchange in waiting { reset(exchange) }
    }
    return hasInputEnded ? now + 1 : progress.deadlineTick
  }

  /// Uses INTERNAL_ERROR because some clients, such as Node.js, report CANCEL as a normal end of the response.
  private func reset(_ exchange: HTTP2Exchange) {
    _ = nghttp2_submit_rst_stream(
      session, HTTP2Endpoint.noFlags, exchange.stream, NGHTTP2_INTERNAL_ERROR.rawValue)
  }
}

// MARK: - Request bodies and responses

extension HTTP2Session {
  // MARK: Request bodies and flow control

  private func addToBody(of stream: Int32, _ bytes: UnsafeRawBufferPointer) {
    _ = nghttp2_session_consume_connection(session, bytes.count)
    guard let exchange = exchange(of: stream) else { return }
    exchange.bodyBytesSeen += bytes.count
    exchange.windowOwed += bytes.count
    if exchange.isOpen, let body = exchange.openBody {
      body.add(ByteBuffer(bytes: bytes))
      if body.hasRoom { openWindow(for: exchange) }
      return
    }
    if exchange.hasRespondedEarly || exchange.phase != .receiving {
      return openWindow(for: exchange)
    }
    if exchange.body.readableBytes + bytes.count > bodyBytesMax {
      refuse(exchange, .bodyTooLarge(bytesMax: bodyBytesMax))
      return
    }
    exchange.heldBodyBytes += bytes.count
    heldBytes += bytes.count
    loop.counters.heldBodyBytes += bytes.count
    if loop.counters.heldBodyBytes > loop.heldBodyBytesMax {
      refuse(exchange, .tooManyBodies(bytesMax: loop.heldBodyBytesMax))
      return
    }
    if exchange.body.capacity == 0 {
      // Only a node is trusted to send the whole length that it declared.
      exchange.body = loop.takeBuffer(
        room: min(
          max(exchange.bodyExpected ?? 0, bytes.count), isNode ? bodyBytesMax : 64 << 10))
    }
    exchange.body.writeBytes(bytes)
    if mustWait(exchange) { scheduleResume() } else { openWindow(for: exchange) }
  }

  /// Whether a request body must wait for an older one. Bodies that complete one after another need less memory than
  /// bodies that all grow at once.
  private func mustWait(_ exchange: HTTP2Exchange) -> Bool {
    if heldBytes <= Self.heldBytesSoftMax || isNode { return false }
    if exchange.hasWaited, !loop.isBodyMemoryShort { return false }
    return streams.values.contains { $0.phase == .receiving && $0.stream < exchange.stream }
  }

  private func openWindow(for exchange: HTTP2Exchange) {
    if exchange.windowOwed == 0 { return }
    _ = nghttp2_session_consume_stream(session, exchange.stream, exchange.windowOwed)
    exchange.windowOwed = 0
  }

  /// The requests whose windows `mustWait` has kept closed.
  private var waitingRequests: [HTTP2Exchange] {
    streams.values.filter { $0.phase == .receiving && $0.windowOwed > 0 }
  }

  private func scheduleResume() {
    if isResumeScheduled { return }
    isResumeScheduled = true
    loop.eventLoop.assumeIsolated().scheduleTask(in: Self.headStartTime) { [weak self] in
      guard let self else { return }
      isResumeScheduled = false
      for exchange in waitingRequests { exchange.hasWaited = true }
      resumeWaitingRequests()
    }
  }

  private func resumeWaitingRequests() {
    if isOver { return }
    for exchange in waitingRequests {
      // The time in which the server held the body back does not count against the client.
      exchange.bodyCheckedTick = loop.tick
      if mustWait(exchange) { scheduleResume() } else { openWindow(for: exchange) }
    }
    connection.markDirty()
  }

  /// Frees a request's body, and resumes the requests that waited for the memory.
  func release(_ exchange: HTTP2Exchange) {
    let freedBytes = exchange.heldBodyBytes
    heldBytes -= freedBytes
    loop.counters.heldBodyBytes -= freedBytes
    exchange.heldBodyBytes = 0
    exchange.pendingBody = PendingBody()
    if exchange.body.capacity > 0 {
      loop.keep(exchange.body)
      exchange.body = ByteBuffer()
    }
    if isResumeScheduled, freedBytes > 0 { resumeWaitingRequests() }
  }

  // MARK: Responses

  func respond(
    _ exchange: HTTP2Exchange, _ status: Int, _ headers: Headers, _ body: ByteBuffer?
  ) -> Bool {
    let mayHaveBody = status != 204 && status != 304 && status >= 200
    let bytes = mayHaveBody ? body?.readableBytes ?? 0 : 0
    if bytes > Connection.smallBytes, loop.hooks.isBulk(exchange.request),
      let problem = loop.refusal(ofHolding: bytes)
    {
      refuse(exchange, problem)
      return false
    }
    let sent = exchange.isHEAD ? 0 : bytes
    if sent > 0 { exchange.append(body!) }
    exchange.isLast = true
    exchange.bodyBytesSent = sent
    submit(exchange, status, headers, contentLength: mayHaveBody ? bytes : nil, hasBody: sent > 0)
    complete(exchange)
    return true
  }

  func start(_ exchange: HTTP2Exchange, _ status: Int, _ headers: Headers) {
    exchange.sendsBody = !exchange.isHEAD && status != 204 && status != 304
    exchange.phase = .streaming
    exchange.isPacedByNode = isNode && !exchange.isPlain
    submit(exchange, status, headers, contentLength: nil, hasBody: exchange.sendsBody)
  }

  func write(_ exchange: HTTP2Exchange, _ chunk: BodyChunk) {
    if !exchange.sendsBody { return }
    exchange.bodyBytesSent += chunk.bytes.readableBytes
    exchange.append(chunk.bytes)
    if exchange.pendingBytes > loop.limits.unsentBytesMax / 4 { exchange.owesDrain = true }
    resume(exchange)
  }

  func finish(_ exchange: HTTP2Exchange) {
    exchange.isLast = true
    if exchange.sendsBody { resume(exchange) }
    complete(exchange)
  }

  /// Resets the stream, so that the client sees that the response is incomplete.
  func abort(_ exchange: HTTP2Exchange) {
    exchange.dropChunks()
    reset(exchange)
    complete(exchange)
    connection.markDirty()
  }

  private func resume(_ exchange: HTTP2Exchange) {
    if exchange.isDeferred {
      exchange.isDeferred = false
      _ = nghttp2_session_resume_data(session, exchange.stream)
    }
    connection.markDirty()
  }

  private func complete(_ exchange: HTTP2Exchange) {
    exchange.phase = .finished
    exchange.removeCallbacks()
    release(exchange)
    openWindow(for: exchange)
    exchange.logResponse(on: loop)
  }

  private func submitContinue(_ exchange: HTTP2Exchange) {
    let fields = loop.http2Fields
    fields.add(":status", decimal: 100)
    fields.submit { list, count in
      _ = nghttp2_submit_headers(
        session, HTTP2Endpoint.noFlags, exchange.stream, nil, list, count, nil)
    }
    connection.markDirty()
  }

  private func submit(
    _ exchange: HTTP2Exchange, _ status: Int, _ headers: Headers, contentLength: Int?,
    hasBody: Bool
  ) {
    precondition((200...599).contains(status), "\(status) is not a final HTTP status")
    exchange.status = status
    // By default nghttp2 sends one response to its end before the next. Equal, incremental priorities take turns.
    var priority = nghttp2_extpri(urgency: UInt32(NGHTTP2_EXTPRI_DEFAULT_URGENCY), inc: 1)
    _ = nghttp2_session_change_extpri_stream_priority(session, exchange.stream, &priority, 1)
    let fields = loop.http2Fields
    fields.add(":status", decimal: status)
    for field in headers.fields { fields.add(field.name, field.value) }
    if let contentLength { fields.add("content-length", decimal: contentLength) }
    if !exchange.isPlain {
      fields.add(date: loop.dateText)
      fields.add(requestID: exchange.clientRequestID, bits: exchange.requestIDBits)
    }
    fields.submit { list, count in
      var provider = HTTP2Library.dataProvider()
      let result = withUnsafePointer(to: &provider) {
        nghttp2_submit_response(session, exchange.stream, list, count, hasBody ? $0 : nil)
      }
      // The client may have reset the stream within the same read, so these errors are expected.
      precondition(
        result == 0 || result == NGHTTP2_ERR_DATA_EXIST.rawValue
          || result == NGHTTP2_ERR_PROTO.rawValue, "nghttp2: error \(result)")
    }
    connection.markDirty()
  }
}
