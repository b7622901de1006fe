// The HTTP/1.x protocol on one connection: parses requests and sends their responses in request order.
import NIOCore
import Wire

/// Pipelined requests run concurrently only if a client cannot notice: all are safe, or all are POSTs to one path.
///
/// Invariants:
/// - `count` is the length of the list from `first` to `last`, and `heldBytes` is the sum over that list.
/// - Only `first` writes to the connection. Later exchanges buffer their output.
final class HTTP1Session: HTTPSession {
  let loop: LoopState
  /// The connection breaks this reference cycle when it closes.
  let connection: Connection
  private var parser: HTTP1Parser
  /// Unparsed input: an incomplete line, or pipelined requests that cannot start yet.
  private var inbound = ByteBuffer()
  /// The exchanges whose responses are outstanding, oldest first, linked by `next`.
  private(set) var first: HTTP1Exchange?
  private(set) var last: HTTP1Exchange?
  private var count = 0
  /// The output buffered for exchanges other than the first.
  var heldBytes = 0
  /// The exchange whose body is arriving. It is always the last one.
  private var receiving: HTTP1Exchange?
  private var bodyExpected = 0
  private var hasReportedPendingBody = false
  /// Whether `process` is running, or has yielded to other connections and will resume.
  private var isProcessing = false
  /// Whether the session has permanently stopped reading requests.
  private(set) var isInputOver = false
  private(set) var hasInputEnded = false
  private(set) var isDraining = false
  /// A request was rejected before its end, so the client may still be sending it.
  private var hasUnreadInput = false
  /// The tick at which the current timeout started.
  private var phaseStart: UInt64
  private var bodyBytesSeen = 0
  private var bodyBytesChecked = 0
  private static let timeSliceMilliseconds: Int64 = 5

  init(connection: Connection, loop: LoopState) {
    self.connection = connection
    self.loop = loop
    parser = HTTP1Parser(limits: loop.limits, isTLS: connection.isTLS)
    parser.takesOpenBody = loop.hooks.takesOpenBody
    isDraining = loop.isDraining
    phaseStart = loop.tick
  }

  private func checkInvariants() {
    guard Invariants.isEnabled else { return }
    var (length, bytes, next) = (0, 0, first)
    while let exchange = next {
      (length, bytes, next) = (length + 1, bytes + exchange.heldBytes, exchange.next)
    }
    precondition(length == count && bytes == heldBytes, "the totals differ from the exchanges")
    precondition(first?.held.isEmpty != false, "the first exchange has buffered output")
  }

  // MARK: Input

  func receive(_ data: ByteBuffer) {
    if isInputOver { return }
    checkInvariants()
    if inbound.readableBytes == 0 {
      if first == nil, !parser.isMidRequest { phaseStart = loop.tick }
      inbound = data
    } else {
      inbound.writeImmutableBuffer(data)
    }
    process()
  }

  /// Parses buffered input until it is exhausted or backpressure applies.
  private func process() {
    if isProcessing { return }
    isProcessing = true
    var isYielding = false
    defer { isProcessing = isYielding }
    let (start, heads) = (StallMonitor.now, loop.http1HeaderCache)
    parsing: while !isInputOver, mayTakeMore {
      var position = 0
      let event = inbound.withUnsafeReadableBytes {
        parser.next(in: $0, at: &position, known: heads)
      }
      switch event {
      case .needsMore:
        inbound.moveReaderIndex(forwardBy: position)
        shrinkInbound()
        if hasInputEnded { return finishInput() }
        reportPendingBody()
        armForPartial()
        updateReading()
        return
      case .head(let head):
        inbound.moveReaderIndex(forwardBy: position)
        headComplete(head)
      case .body(let range):
        bodyChunk(range)
        inbound.moveReaderIndex(forwardBy: position)
      case .end:
        inbound.moveReaderIndex(forwardBy: position)
        requestComplete()
        if inbound.readableBytes > 0, StallMonitor.now - start > Self.timeSliceMilliseconds {
          isYielding = true
          break parsing
        }
      case .failed(let problem):
        fail(problem)
      }
    }
    if isInputOver { inbound = ByteBuffer() }
    updateReading()
    if isYielding { yieldLoop() }
  }

  /// Yields the event loop, so that a long pipeline does not delay other connections.
  private func yieldLoop() {
    loop.eventLoop.assumeIsolated().execute { [self] in
      isProcessing = false
      if connection.isServing { process() }
    }
  }

  /// Frees consumed input, so that an idle connection holds no buffer and a waiting one holds only what it needs.
  private func shrinkInbound() {
    if inbound.readableBytes == 0 {
      inbound = ByteBuffer()
    } else if inbound.readerIndex > 0 {
      inbound = ByteBuffer(bytes: inbound.readableBytesView)
    }
  }

  private var mayTakeMore: Bool {
    // After the end of input, the rest of an upload is in memory already, and backpressure has no purpose.
    if let receiving { return hasInputEnded || receiving.openBody?.hasRoom ?? true }
    // Wait for unread responses. Otherwise a single socket read could request an unbounded number of pages.
    let bytesMax = loop.limits.unsentBytesMax
    guard connection.mayWrite(upTo: bytesMax), heldBytes < bytesMax else { return false }
    guard let last else { return true }
    if count >= loop.limits.pipelinedMax || isDraining { return false }
    // Whether the next request may overlap is decided after it has been parsed; see `mayOverlap`.
    return last.phase != .streaming && waiting == nil
  }

  /// A request that must not start until all earlier responses are finished.
  private var waiting: HTTP1Exchange?

  private func headComplete(_ parsed: HTTP1Head) {
    var head = parsed
    if let name = connection.clientName { head.request.clientName = name }
    let exchange = HTTP1Exchange(
      head, session: self, requestIDBits: loop.nextRequestID(), receivedAt: connection.now)
    loop.counters.requestsHTTP1 += 1
    enqueue(exchange)
    receiving = exchange
    hasReportedPendingBody = false
    bodyBytesSeen = 0
    bodyBytesChecked = 0
    phaseStart = loop.tick
    if !head.keepsAlive { exchange.closes = true }
    var length: Int? = 0
    switch head.framing {
    case .none: bodyExpected = 0
    case .length(let bytes):
      bodyExpected = bytes
      length = bytes
    case .chunked:
      bodyExpected = 0
      length = nil
    }
    if head.hasOpenBody {
      exchange.openBody = makeOpenBody()
      bodyExpected = 0
    }
    if let response = loop.hooks.admit(head.request, length, { RequestOrigin(exchange) }) {
      respondEarly(exchange, response, head)
    } else if loop.counters.heldBodyBytes + bodyExpected > loop.heldBodyBytesMax {
      let problem = TransportProblem.tooManyBodies(bytesMax: loop.heldBodyBytesMax)
      loop.hooks.rejectedBody(head.request, problem, RequestOrigin(exchange))
      respondEarly(exchange, loop.hooks.render(problem, exchange.requestID), head)
    } else if exchange.openBody != nil {
      exchange.owesContinue = head.expectsContinue && inbound.readableBytes == 0
      if exchange === first { handle(exchange) } else { waiting = exchange }
    } else if head.expectsContinue, inbound.readableBytes == 0 {
      output(of: exchange) { $0.writeStaticString(HTTP1Encoder.continueLine) }
    }
  }

  private func reportPendingBody() {
    guard !hasReportedPendingBody, let exchange = receiving, exchange.phase == .receiving else {
      return
    }
    hasReportedPendingBody = true
    exchange.pendingBody = loop.hooks.awaitsBody(exchange.request)
  }

  private func makeOpenBody() -> OpenBody {
    let body = OpenBody(on: loop)
    body.onCapacity = { [weak self] in
      guard let self else { return }
      connection.later { [weak self] in
        guard let self, connection.isServing else { return }
        // Even without input: the parser may not have reported the end of the body yet.
        process()
      }
    }
    // An upload may be silent for days, so only TCP can detect that its client is gone.
    connection.socket?.enableKeepAlive()
    return body
  }

  /// Responds before the body has arrived. A short body is skipped. A long body or one of unknown length closes the
  /// connection.
  private func respondEarly(
    _ exchange: HTTP1Exchange, _ response: BufferedResponse, _ head: HTTP1Head
  ) {
    exchange.hasRespondedEarly = true
    switch head.framing {
    case .none: break
    case .length(let bytes) where bytes <= 64 << 10 && !head.expectsContinue: break
    case .length, .chunked: stopInput(exchange)
    }
    exchange.respond(response.status, response.headers, response.body)
  }

  private func stopInput(_ exchange: HTTP1Exchange) {
    isInputOver = true
    receiving = nil
    exchange.closes = true
    hasUnreadInput = true
  }

  private func bodyChunk(_ range: Range<Int>) {
    guard let exchange = receiving else { preconditionFailure("a body without a head") }
    bodyBytesSeen += range.count
    if exchange.hasRespondedEarly { return }
    let start = inbound.readerIndex + range.lowerBound
    if let body = exchange.openBody {
      return body.add(inbound.getSlice(at: start, length: range.count)!)
    }
    hold(exchange, range.count)
    if exchange.body.readableBytes == 0, range.count == bodyExpected,
      range.count * 4 >= inbound.storageCapacity
    {
      // Slice a complete body that fills at least a quarter of its buffer. A smaller slice would waste too much memory.
      exchange.body = inbound.getSlice(at: start, length: range.count)!
      return
    }
    if exchange.body.capacity == 0 {
      // Limit the reservation, because a client may declare a large body and never send it.
      exchange.body.reserveCapacity(min(max(bodyExpected, range.count), 64 << 10))
    }
    inbound.withUnsafeReadableBytes { _ = exchange.body.writeBytes($0[range]) }
    if loop.counters.heldBodyBytes > loop.heldBodyBytesMax {
      fail(.tooManyBodies(bytesMax: loop.heldBodyBytesMax))
    }
  }

  private func hold(_ exchange: HTTP1Exchange, _ bytes: Int) {
    exchange.heldBodyBytes += bytes
    loop.counters.heldBodyBytes += bytes
  }

  /// Frees a request body and returns its bytes to the memory budget.
  func release(_ exchange: HTTP1Exchange) {
    loop.counters.heldBodyBytes -= exchange.heldBodyBytes
    exchange.heldBodyBytes = 0
    exchange.pendingBody = PendingBody()
    exchange.body = ByteBuffer()
  }

  private func requestComplete() {
    guard let exchange = receiving else { preconditionFailure("an end without a head") }
    receiving = nil
    phaseStart = loop.tick
    if !exchange.keepsAlive { isInputOver = true }
    if exchange.hasRespondedEarly {
      advance()
      return
    }
    if let body = exchange.openBody { return body.finish(.whole) }
    exchange.phase = .handling
    if mayOverlap(exchange) { handle(exchange) } else { waiting = exchange }
  }

  private func handle(_ exchange: HTTP1Exchange) {
    exchange.phase = .handling
    if let problem = loop.refusal(ofHolding: 0), exchange.isBulk {
      exchange.reject(problem, on: loop)
    } else {
      loop.handle(exchange)
      if exchange.owesContinue, exchange.phase == .handling {
        output(of: exchange) { $0.writeStaticString(HTTP1Encoder.continueLine) }
      }
      if hasInputEnded { notifyInputEnd() }
    }
  }

  /// RFC 9112 §9.3.2 lets safe requests overlap. POSTs to one path may too, because their handler processes them in
  /// order, except for long bodies, which it parses on another thread. Large reads do not overlap, because their
  /// responses would wait for each other in memory. A request without an idempotency key does not overlap one with a
  /// key, which it would overtake while the keys are being loaded.
  private func mayOverlap(_ exchange: HTTP1Exchange) -> Bool {
    var earlier = first
    var previous: HTTP1Exchange?
    while let other = earlier, other !== exchange {
      if other.phase != .finished {
        let bothSafe = Self.isSafe(other.request.method) && Self.isSafe(exchange.request.method)
        let sameAppend =
          other.request.method == "POST" && exchange.request.method == "POST"
          && other.request.path == exchange.request.path && !other.hasLongBody
        if !bothSafe && !sameAppend { return false }
        if exchange.isBulk || other.isBulk || other.openBody != nil { return false }
        previous = other
      }
      earlier = other.next
    }
    return previous?.request.sharedHeaders["idempotency-key"] == nil
      || exchange.request.sharedHeaders["idempotency-key"] != nil
  }

  private static func isSafe(_ method: String) -> Bool {
    method == "GET" || method == "HEAD" || method == "OPTIONS"
  }

  // MARK: Fatal errors

  /// Responds with `problem` and stops reading from the connection.
  func fail(_ problem: TransportProblem) {
    loop.counters.requestsRefused += 1
    let exchange: HTTP1Exchange
    if let receiving {
      exchange = receiving
    } else {
      let head = HTTP1Head(
        request: RequestHead(method: "", path: ""), framing: .none, keepsAlive: false,
        expectsContinue: false, isHTTP10: false)
      exchange = HTTP1Exchange(
        head, session: self, requestIDBits: loop.nextRequestID(), receivedAt: connection.now)
      enqueue(exchange)
    }
    stopInput(exchange)
    inbound = ByteBuffer()
    if exchange.hasRespondedEarly {
      advance()
      return
    }
    if let body = exchange.openBody { return body.finish(.broken(problem)) }
    if problem.isAboutBody {
      loop.hooks.rejectedBody(
        parser.oversizedRequest ?? exchange.request, problem, RequestOrigin(exchange))
    }
    let response = loop.hooks.render(problem, exchange.requestID)
    exchange.respond(response.status, response.headers, response.body)
  }

  // MARK: Response order

  private func enqueue(_ exchange: HTTP1Exchange) {
    if let last { last.next = exchange } else { first = exchange }
    last = exchange
    count += 1
  }

  /// Removes finished exchanges from the front of the queue, and sends the output that their successors buffered.
  func advance() {
    while let exchange = first, exchange.phase == .finished, exchange !== receiving {
      first = exchange.next
      exchange.next = nil
      if first == nil { last = nil }
      count -= 1
      if exchange.closes {
        dropAll()
        return close()
      }
      if let next = first {
        for buffer in next.held { connection.send(buffer) }
        dropHeld(next)
        if next.onDrain != nil { connection.later { next.onDrain?() } }
      }
    }
    if let exchange = waiting, exchange === first {
      waiting = nil
      handle(exchange)
    }
    if first == nil {
      phaseStart = loop.tick
      if (hasInputEnded && inbound.readableBytes == 0) || (isDraining && !parser.isMidRequest) {
        return close()
      }
    }
    if inbound.readableBytes > 0 { process() } else { updateReading() }
  }

  private func updateReading() {
    connection.setReadingPaused(!isInputOver && !mayTakeMore)
  }

  // MARK: Connection lifecycle

  private func close() {
    let expectsInput = hasUnreadInput || inbound.readableBytes > 0
    isInputOver = true
    inbound = ByteBuffer()
    connection.close(expectsInput: expectsInput)
  }

  func writabilityChanged() {
    if connection.isOutputBlocked { return updateReading() }
    // The time in which the server did not read must not count against the client's next request.
    if receiving == nil { phaseStart = loop.tick }
    // A handler may also wait before it starts its response, while the previous response is still being sent.
    first?.onDrain?()
    if inbound.readableBytes > 0 || hasInputEnded { process() } else { updateReading() }
  }

  /// The peer will send no more, but may still read. The requests that it sent before get their responses.
  func inputEnded() {
    hasInputEnded = true
    // A client that has closed its socket looks the same until it is sent something, to which it replies with a reset.
    if let exchange = first, exchange.phase == .streaming, exchange.isEventStream,
      exchange.isAtLineStart
    {
      write(exchange, BodyChunk { $0.writeStaticString(":\n") })
    }
    if isInputOver { finishInput() } else { process() }
    notifyInputEnd()
  }

  private func notifyInputEnd() {
    var listeners: [() -> Void] = []
    var exchange = first
    while let one = exchange {
      if one.phase == .handling, let listener = one.onInputEnd { listeners.append(listener) }
      one.onInputEnd = nil
      exchange = one.next
    }
    for listener in listeners { listener() }
  }

  /// Handles the end of input, once everything before it has been parsed.
  private func finishInput() {
    isInputOver = true
    inbound = ByteBuffer()
    if let exchange = receiving {
      receiving = nil
      if let body = exchange.openBody, !exchange.hasRespondedEarly {
        // The client may still read the response, which reports how much was stored.
        exchange.closes = true
        return body.finish(.cut)
      }
      if !exchange.hasRespondedEarly {
        // This body can never be completed. Earlier requests still get their responses.
        loop.counters.connectionsBroken += 1
        exchange.closes = true
        exchange.phase = .finished
        exchange.session = nil
        release(exchange)
      }
      advance()
      return
    }
    // The close is graceful, because the last response may still be unsent.
    if first == nil { close() }
  }

  func drain() {
    isDraining = true
    if first == nil, !parser.isMidRequest, inbound.readableBytes == 0 { close() }
  }

  /// Called when the connection has closed.
  func closed() { dropAll() }

  private func dropAll() {
    var exchange = first
    first = nil
    last = nil
    receiving = nil
    waiting = nil
    count = 0
    var lost = false
    while let dropped = exchange {
      exchange = dropped.next
      dropped.next = nil
      dropped.session = nil
      dropHeld(dropped)
      release(dropped)
      dropped.openBody?.abandon()
      if dropped.phase != .finished {
        lost = true
        let onClose = dropped.onClose
        dropped.removeCallbacks()
        onClose?()
      }
    }
    if lost { loop.counters.connectionsBroken += 1 }
  }

  // MARK: Timeouts

  private func armForPartial() {
    let limits = loop.limits
    if let receiving {
      if receiving.openBody != nil { return }
      connection.wake(at: phaseStart + loop.ticks(limits.bodyStallTime))
    } else if inbound.readableBytes > 0 || parser.isMidRequest {
      connection.wake(at: phaseStart + loop.ticks(limits.headTime))
    }
  }

  /// Enforces the timeouts, and returns the tick of the next check.
  func due() -> UInt64 {
    let now = loop.tick
    let limits = loop.limits
    if let exchange = receiving, exchange.openBody == nil, !isInputOver {
      let checkTick = phaseStart + loop.ticks(limits.bodyStallTime)
      if now < checkTick { return checkTick }
      if exchange.pendingBody.timesOut(afterReceiving: bodyBytesSeen - bodyBytesChecked, limits) {
        if exchange.hasRespondedEarly {
          connection.abort()
        } else {
          fail(.bodyTimeout(after: limits.bodyStallTime))
        }
        return now + 1
      }
      bodyBytesChecked = bodyBytesSeen
      phaseStart = now
      return now + loop.ticks(limits.bodyStallTime)
    }
    if first != nil || isInputOver || connection.isOutputBlocked {
      return now + loop.ticks(limits.idleTime)
    }
    if inbound.readableBytes > 0 || parser.isMidRequest {
      let end = phaseStart + loop.ticks(limits.headTime)
      if now < end { return end }
      fail(.headTimeout(after: limits.headTime))
      return now + 1
    }
    let end = phaseStart + loop.ticks(limits.idleTime)
    if now < end { return end }
    close()
    return now + 1
  }
}

// MARK: - Responses

extension HTTP1Session {
  func output(of exchange: HTTP1Exchange, _ write: (inout ByteBuffer) -> Void) {
    if exchange === first {
      connection.write(write)
    } else {
      var buffer = ByteBuffer()
      write(&buffer)
      hold(exchange, buffer)
    }
  }

  private func send(_ buffer: ByteBuffer, of exchange: HTTP1Exchange) {
    if exchange === first { connection.send(buffer) } else { hold(exchange, buffer) }
  }

  private func hold(_ exchange: HTTP1Exchange, _ buffer: ByteBuffer) {
    exchange.held.append(buffer)
    exchange.heldBytes += buffer.readableBytes
    heldBytes += buffer.readableBytes
    loop.counters.heldAnswerBytes += buffer.readableBytes
  }

  func dropHeld(_ exchange: HTTP1Exchange) {
    heldBytes -= exchange.heldBytes
    loop.counters.heldAnswerBytes -= exchange.heldBytes
    exchange.held = []
    exchange.heldBytes = 0
  }

  func unsentBytes(of exchange: HTTP1Exchange) -> Int {
    exchange.heldBytes + connection.unsentBytes
  }

  func respond(
    _ exchange: HTTP1Exchange, _ status: Int, _ headers: Headers, _ body: ByteBuffer?
  ) -> Bool {
    if exchange === receiving, exchange.openBody != nil {
      // The rest of the request body is no longer needed.
      exchange.hasRespondedEarly = true
      stopInput(exchange)
    }
    let hasBody = status != 204 && status != 304 && status >= 200
    let bodyBytes = body?.readableBytes ?? 0
    if bodyBytes > Connection.smallBytes, exchange.isBulk,
      let problem = loop.refusal(ofHolding: bodyBytes)
    {
      exchange.reject(problem, on: loop)
      return false
    }
    let sent = hasBody && !exchange.isHEAD ? bodyBytes : 0
    // A small body is copied after the head, so that both are sent with one write.
    let isCopied = sent <= 16 << 10
    writeHead(
      exchange, status, headers, hasBody ? .length(bodyBytes) : .none,
      bodyBytes: isCopied ? sent : 0, body: isCopied && sent > 0 ? body : nil)
    if sent > 0, !isCopied { send(body!, of: exchange) }
    exchange.bodyBytesSent = sent
    complete(exchange)
    return true
  }

  private func writeHead(
    _ exchange: HTTP1Exchange, _ status: Int, _ headers: Headers, _ framing: HTTP1ResponseFraming,
    bodyBytes: Int = 0, body: ByteBuffer? = nil
  ) {
    exchange.status = status
    if isDraining, exchange === last { exchange.closes = true }
    let connection: HTTP1ConnectionHeader =
      if exchange.closes { .close } else if exchange.isHTTP10 { .keepAlive } else { .omitted }
    let requestID = exchange.clientRequestID
    output(of: exchange) { buffer in
      HTTP1Encoder.writeHead(
        into: &buffer, status: status, headers: headers, framing: framing, connection: connection,
        date: loop.dateLine, requestID: requestID, requestIDBits: exchange.requestIDBits,
        bodyBytes: bodyBytes)
      if let body { buffer.writeImmutableBuffer(body) }
    }
  }

  func start(_ exchange: HTTP1Exchange, _ status: Int, _ headers: Headers) {
    exchange.sendsBody = !exchange.isHEAD && status != 204 && status != 304
    let hasLength = headers["content-length"] != nil
    var framing = HTTP1ResponseFraming.none
    if !hasLength, status != 204, status != 304 {
      if exchange.isHTTP10 {
        exchange.closes = true
        // A FIN ends this body, so the kernel must not send one if the process is killed midway.
        connection.socket?.setResetsOnClose(true)
      } else {
        framing = .chunked
      }
    }
    if case .chunked = framing { exchange.isChunked = true }
    exchange.isEventStream =
      exchange.sendsBody && (headers["content-type"]?.hasPrefix("text/event-stream") ?? false)
    writeHead(exchange, status, headers, framing)
    exchange.phase = .streaming
  }

  func write(_ exchange: HTTP1Exchange, _ chunk: BodyChunk) {
    if !exchange.sendsBody { return }
    exchange.bodyBytesSent += chunk.bytes.readableBytes
    if exchange.isEventStream {
      let lastByte = chunk.bytes.getInteger(at: chunk.bytes.writerIndex - 1, as: UInt8.self)
      exchange.isAtLineStart = lastByte == UInt8(ascii: "\n")
    }
    guard exchange.isChunked else { return send(chunk.bytes, of: exchange) }
    if chunk.isFramed { return send(chunk.chunked, of: exchange) }
    output(of: exchange) { $0.writeString(String(chunk.bytes.readableBytes, radix: 16) + "\r\n") }
    send(chunk.bytes, of: exchange)
    output(of: exchange) { $0.writeStaticString("\r\n") }
  }

  func finish(_ exchange: HTTP1Exchange) {
    if exchange.isChunked, exchange.sendsBody { send(loop.lastChunk, of: exchange) }
    complete(exchange)
  }

  /// Makes the failure visible: a chunked body lacks its last chunk, and any other body ends with a reset.
  func abort(_ exchange: HTTP1Exchange) {
    if !exchange.isChunked { return connection.abort() }
    exchange.closes = true
    complete(exchange)
  }

  private func complete(_ exchange: HTTP1Exchange) {
    exchange.phase = .finished
    exchange.session = nil
    exchange.removeCallbacks()
    exchange.openBody?.abandon()
    release(exchange)
    exchange.logResponse(on: loop)
    advance()
  }
}
