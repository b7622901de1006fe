// One HTTP/2 connection above its bytes: nghttp2 does the protocol, this decides what a peer may ask of it.
import CNghttp2
import NIOCore

final class HTTP2Session: HTTP2Endpoint {
  let loop: LoopState
  /// Which lets go of this when it closes.
  let connection: Connection
  private var streams: [Int32: HTTP2Exchange] = [:]
  /// Of `streams`, the one that was wanted last: nghttp2 tells of one several times in a row.
  private var current: HTTP2Exchange?
  /// The head that is coming in. HTTP/2 lets no other frame come between.
  private var incoming: HTTP2HeadReader
  private var isMidHead = false
  private var isTrailer = false
  private var trailerBytes = 0
  private var headStart: UInt64 = 0
  /// Bytes of bodies that are being received or not yet answered, for this connection's share.
  var heldBytes = 0
  private var maxWait: HTTP2Patience
  private var isReceiving = false
  private var isPumping = false
  private(set) var isOver = false
  private var drainStage = 0
  /// When the last stream ended.
  var idleStart: UInt64
  private(set) lazy var caller = Caller(self)
  /// The other end has proved to be a node of the cluster.
  private(set) var isNode = false
  /// When a node whose key was removed is cut off, whatever it still does.
  private var outdatedEndTick = UInt64.max

  /// Unconsumed above it, only the oldest incomplete request's windows are opened.
  static let heldBytesSoftMax = 1 << 20
  static let streamWindowBytes = 128 << 10
  static let connectionWindowBytes = 1 << 20
  /// What is handed to the connection before its socket is tried.
  static let pumpBytesMax = 256 << 10

  init(connection: Connection, loop: LoopState) {
    self.connection = connection
    self.loop = loop
    incoming = HTTP2HeadReader(limits: loop.limits)
    maxWait = HTTP2Patience(tick: loop.tick)
    idleStart = loop.tick
    super.init(loop.http2)
    submit(
      [
        (NGHTTP2_SETTINGS_MAX_CONCURRENT_STREAMS, loop.limits.concurrentStreamsMax),
        (NGHTTP2_SETTINGS_INITIAL_WINDOW_SIZE, Self.streamWindowBytes),
        (NGHTTP2_SETTINGS_MAX_HEADER_LIST_SIZE, loop.limits.headBytesMax),
        (NGHTTP2_SETTINGS_NO_RFC7540_PRIORITIES, 1),
      ], windowBytes: Self.connectionWindowBytes)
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
    if isOver { return }
    if taken < 0 {
      // BAD_CLIENT_MAGIC, FLOODED, or no memory: nothing of what follows can be understood.
      loop.counters.requestsRefused += 1
      terminate(taken == Int(NGHTTP2_ERR_FLOODED.rawValue) ? .enhanceYourCalm : .protocolError)
      return
    }
    if maxWait.isExhausted, !isNode {
      loop.logger.debug("an HTTP/2 peer was told to calm down")
      terminate(.enhanceYourCalm)
      return
    }
    if isMidHead { connection.wake(at: headStart + loop.ticks(loop.limits.headTime)) }
    connection.markDirty()
  }

  enum GoAwayCode: UInt32 {
    case protocolError = 1
    case enhanceYourCalm = 11
  }

  /// Says why, and closes.
  private func terminate(_ why: GoAwayCode) {
    _ = nghttp2_session_terminate_session(session, why.rawValue)
    pump()
    isOver = true
    connection.lingers = true
    connection.closeAfterFlush()
    closed()
  }

  override func frameBegins(_ header: nghttp2_frame_hd) {
    maxWait.received(
      type: header.type, bytes: header.length,
      endsStream: header.flags & UInt8(NGHTTP2_FLAG_END_STREAM.rawValue) != 0, tick: loop.tick)
  }

  override func headersBegin(_ frame: nghttp2_frame) {
    isTrailer = frame.headers.cat != NGHTTP2_HCAT_REQUEST
    trailerBytes = 0
    headStart = loop.tick
    isMidHead = !isTrailer
    incoming.begin()
  }

  override func header(
    _ stream: Int32, _ name: UnsafeRawBufferPointer, _ value: UnsafeRawBufferPointer
  ) {
    if isTrailer {
      // Dropped, as HTTP/1.1's are; but the peer pays for a flood of them.
      trailerBytes += name.count + value.count + 32
      if trailerBytes > loop.limits.headBytesMax { maxWait.spend(100) }
      return
    }
    incoming.add(name, value)
  }

  override func data(_ stream: Int32, _ bytes: UnsafeRawBufferPointer) {
    addToBody(of: stream, bytes)
  }

  override func invalidHeader() { incoming.refuse(.malformed(.http2Messaging)) }

  override func frameReceived(_ frame: nghttp2_frame) {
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
    let head = incoming.finish(isTLS: connection.isTLS, known: loop.http2Heads)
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
      let answer = loop.hooks.admit(request, exchange.bodyExpected, { RequestOrigin(exchange) })
    {
      exchange.isAnsweredEarly = true
      exchange.respond(answer.status, answer.headers, answer.body)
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
      if head.expectsContinue { submitContinue(exchange) }
      connection.wake(at: loop.tick + loop.ticks(loop.limits.bodyStallTime))
    }
  }

  private func openBody(of exchange: HTTP2Exchange) {
    exchange.openBody = OpenBody(on: loop)
    exchange.openBody!.onRoom = { [weak self, weak exchange] in
      guard let self, let exchange, !isOver else { return }
      openWindow(for: exchange)
      connection.markDirty()
    }
    connection.keepAlive()
  }

  private func requestComplete(_ exchange: HTTP2Exchange) {
    exchange.isRequestComplete = true
    exchange.openBody?.finish(.whole)
    if exchange.isAnsweredEarly || exchange.phase != .receiving { return }
    exchange.phase = .handling
    if let problem = loop.refusal(ofHolding: 0), loop.hooks.isBulk(exchange.request) {
      refuse(exchange, problem)
    } else {
      loop.handle(exchange)
      // Said by a node while the body was still on its way.
      if exchange.hasInputEnded { endInput(of: exchange.stream) }
    }
  }

  func refuse(_ exchange: HTTP2Exchange, _ problem: TransportProblem) {
    loop.counters.requestsRefused += 1
    exchange.isAnsweredEarly = true
    let answer = loop.hooks.render(problem, exchange.requestID)
    exchange.respond(answer.status, answer.headers, answer.body)
  }

  override func streamClosed(_ stream: Int32, _ error: UInt32) {
    current = nil
    guard let exchange = streams.removeValue(forKey: stream) else { return }
    consumeRest(exchange)
    drop(exchange)
    if streams.isEmpty {
      idleStart = loop.tick
      if drainStage == 2 { finishDraining() }
    }
  }

  private func drop(_ exchange: HTTP2Exchange) {
    let isLost = exchange.phase != .finished
    exchange.session = nil
    exchange.openBody?.finish(.cut)
    exchange.dropPieces()
    release(exchange)
    let onClose = exchange.onClose
    exchange.onClose = nil
    exchange.onInputEnd = nil
    exchange.onDrain = nil
    if isLost { onClose?() }
  }

  // MARK: Output

  /// Gives the connection what may be sent now.
  func pump() {
    if isReceiving || isPumping || isOver { return }
    isPumping = true
    defer { isPumping = false }
    while connection.mayWrite(upTo: Self.pumpBytesMax) {
      var bytes: UnsafePointer<UInt8>?
      let count = nghttp2_session_mem_send(session, &bytes)
      if count <= 0 { break }
      connection.append(UnsafeRawBufferPointer(start: bytes, count: count))
    }
    if nghttp2_session_want_read(session) == 0, nghttp2_session_want_write(session) == 0 {
      isOver = true
      connection.lingers = true
      connection.closeAfterFlush()
    }
  }

  override func dataAvailable(_ stream: Int32, room: Int) -> (count: Int, isLast: Bool) {
    guard let exchange = exchange(of: stream) else { return (0, true) }
    let count = min(room, exchange.pendingBytes)
    let isLast = exchange.isLast && count == exchange.pendingBytes
    if count == 0 && !isLast { exchange.isDeferred = true }
    return (count, isLast)
  }

  /// Copies one DATA frame behind what the connection will send.
  override func sendData(_ stream: Int32, header: UnsafeRawBufferPointer, count: Int) -> Int32 {
    if !connection.mayWrite(upTo: Self.pumpBytesMax) { return NGHTTP2_ERR_WOULDBLOCK.rawValue }
    // An answer may break off between a frame's promise and its turn; nghttp2 then resets the stream.
    let exchange = exchange(of: stream)
    let pending = exchange?.pendingBytes ?? 0
    if count > pending { return NGHTTP2_ERR_TEMPORAL_CALLBACK_FAILURE.rawValue }
    connection.append(header)
    guard let exchange else { return 0 }
    if count > 0 { connection.append { exchange.consume(count, into: &$0) } }
    if exchange.owesDrain, exchange.pendingBytes < loop.limits.unsentBytesMax / 4 {
      exchange.owesDrain = false
      connection.later { [weak exchange] in exchange?.onDrain?() }
    }
    return 0
  }

  override func frameSent(_ frame: nghttp2_frame) {
    maxWait.sent(type: frame.hd.type)
    let type = nghttp2_frame_type(UInt32(frame.hd.type))
    if type == NGHTTP2_RST_STREAM, frame.rst_stream.error_code != NGHTTP2_NO_ERROR.rawValue {
      // "MadeYouReset" (CVE-2025-8671): a peer whose mistakes make the server reset streams costs as much as one that
      // resets them.
      maxWait.spend(20)
    }
    let endsStream = frame.hd.flags & UInt8(NGHTTP2_FLAG_END_STREAM.rawValue) != 0
    guard endsStream, type == NGHTTP2_HEADERS || type == NGHTTP2_DATA,
      let exchange = exchange(of: frame.hd.stream_id), !exchange.isRequestComplete
    else { return }
    // RFC 9113 §8.1: answered in full, the rest of the request is not wanted. Said only after a while, in which what
    // still comes is dropped: curl before 8.0, as in Debian 12, shows no answer if it is reset while it sends.
    exchange.restEndTick = loop.tick + loop.ticks(loop.limits.lingerTime)
    connection.wake(at: exchange.restEndTick)
  }

  // MARK: Nodes

  /// Of a request's body.
  var bodyBytesMax: Int { isNode ? Self.nodeBodyBytesMax : loop.limits.bodyBytesMax }

  /// The other end is a node: it passes on what many clients ask, and sends what it has at once.
  func trust() {
    isNode = true
    connection.keepAlive()
    submit(
      [
        (NGHTTP2_SETTINGS_MAX_CONCURRENT_STREAMS, loop.limits.connectionsMax),
        (NGHTTP2_SETTINGS_INITIAL_WINDOW_SIZE, Self.nodeStreamWindowBytes),
      ], windowBytes: Self.nodeConnectionWindowBytes)
    connection.markDirty()
  }

  /// What the Engine sends in one message is far below it.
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

  // MARK: The connection's fate

  func drained() { connection.markDirty() }

  /// As on HTTP/1.1, what was asked in full is still answered; but the reader of a live stream is gone.
  func inputEnded() {
    let isAnswerable = streams.values.allSatisfy { $0.isRequestComplete && $0.phase != .streaming }
    if isOver || !isAnswerable {
      isOver = true
      connection.abort()
    } else {
      if drainStage < 2 { finishDraining() }
      let waiting = streams.values.sorted { $0.stream < $1.stream }
      for exchange in waiting where exchange.phase == .handling {
        let listener = exchange.onInputEnd
        exchange.onInputEnd = nil
        listener?()
      }
    }
  }

  /// RFC 9113 §6.8: first a notice, then, a round trip later, the last stream that will be answered.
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
    _ = nghttp2_submit_goaway(session, Self.noFlags, last, NGHTTP2_NO_ERROR.rawValue, nil, 0)
    connection.markDirty()
    if streams.isEmpty {
      connection.lingers = true
      connection.closeAfterFlush()
    }
  }

  /// The connection is gone, or will say nothing more.
  func closed() {
    isOver = true
    let gone = streams.values.sorted { $0.stream < $1.stream }
    streams = [:]
    current = nil
    if gone.contains(where: { $0.phase != .finished }) { loop.counters.connectionsBroken += 1 }
    for exchange in gone { drop(exchange) }
  }

  // MARK: Time limits

  func due() -> UInt64 {
    let now = loop.tick
    let limits = loop.limits
    if isOver { return now + loop.ticks(limits.idleTime) }
    if drainStage == 1 {
      finishDraining()
      return now + 1
    }
    if isNode, let end = outdatedEnd(now) {
      if now >= end { connection.abort() }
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
    for exchange in Array(streams.values) { next = min(next, look(at: exchange, now)) }
    connection.markDirty()
    return next
  }

  /// nil unless the node's key was removed: it is told to connect anew, and given a while to end what it has begun.
  private func outdatedEnd(_ now: UInt64) -> UInt64? {
    if outdatedEndTick == .max, caller.isOutdated {
      outdatedEndTick = now + loop.ticks(loop.limits.lingerTime)
      if drainStage == 0 { finishDraining() }
    }
    return outdatedEndTick == .max ? nil : outdatedEndTick
  }

  /// Ends a stream that has made no progress, either way. Returns when to look again.
  private func look(at exchange: HTTP2Exchange, _ now: UInt64) -> UInt64 {
    let limits = loop.limits
    var next = UInt64.max
    if !exchange.isRequestComplete {
      if exchange.restEndTick <= now {
        _ = nghttp2_submit_rst_stream(
          session, Self.noFlags, exchange.stream, NGHTTP2_NO_ERROR.rawValue)
        return next
      }
      next = exchange.restEndTick
    }
    if !exchange.isRequestComplete, exchange.unconsumedBytes == 0, !exchange.isOpen {
      let interval = loop.ticks(limits.bodyStallTime)
      if now >= exchange.bodyCheckedTick + interval {
        if exchange.bodyBytesSeen - exchange.bodyBytesChecked
          < limits.bytesWanted(within: limits.bodyStallTime)
        {
          if exchange.phase == .receiving, !exchange.isAnsweredEarly {
            refuse(exchange, .bodyTimeout(after: limits.bodyStallTime))
          } else {
            reset(exchange)
          }
        }
        exchange.bodyBytesChecked = exchange.bodyBytesSeen
        exchange.bodyCheckedTick = now
      }
      next = min(next, exchange.bodyCheckedTick + interval)
    }
    if exchange.pendingBytes > 0 || exchange.isLast {
      let wanted = limits.bytesWanted(within: limits.writeStallTime)
      if exchange.hasMoved(by: wanted) { exchange.noteMoved(at: now) }
      let end = exchange.takenSeenTick + loop.ticks(limits.writeStallTime)
      if now >= end { reset(exchange) }
      next = min(next, max(end, now + 1))
    } else {
      exchange.noteMoved(at: now)
      next = min(next, now + loop.ticks(limits.writeStallTime))
    }
    return next
  }

  func reset(_ exchange: HTTP2Exchange) {
    _ = nghttp2_submit_rst_stream(
      session, Self.noFlags, exchange.stream, NGHTTP2_CANCEL.rawValue)
  }
}

// MARK: - Answers
//
// The answering half of an HTTP/2 session, and the windows of the bodies it receives.

extension HTTP2Session {
  // MARK: Bodies and their windows

  private func addToBody(of stream: Int32, _ bytes: UnsafeRawBufferPointer) {
    guard let exchange = exchange(of: stream) else {
      // The stream is gone, its bytes still count against the connection's window.
      _ = nghttp2_session_consume_connection(session, bytes.count)
      return
    }
    exchange.bodyBytesSeen += bytes.count
    if exchange.isOpen, let body = exchange.openBody {
      // The connection's window is everybody's, this one's own holds it back.
      _ = nghttp2_session_consume_connection(session, bytes.count)
      exchange.windowOwed += bytes.count
      body.add(ByteBuffer(bytes: bytes))
      if body.hasRoom { openWindow(for: exchange) }
      return
    }
    exchange.unconsumedBytes += bytes.count
    if exchange.isAnsweredEarly || exchange.phase != .receiving {
      consumeRest(exchange)
      return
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
      // A node's word is good for memory; a client's is not.
      exchange.body = loop.takeBuffer(
        room: min(
          max(exchange.bodyExpected ?? 0, bytes.count), isNode ? bodyBytesMax : 64 << 10))
    }
    exchange.body.writeBytes(bytes)
    openWindows(for: exchange)
  }

  /// Windows open at once while little is held, and for the oldest incomplete request always, so that some request can
  /// end.
  private func openWindows(for exchange: HTTP2Exchange) {
    if isNode || heldBytes <= Self.heldBytesSoftMax || isOldestIncomplete(exchange) {
      consumeRest(exchange)
    }
  }

  private func openWindow(for exchange: HTTP2Exchange) {
    if exchange.windowOwed == 0 { return }
    _ = nghttp2_session_consume_stream(session, exchange.stream, exchange.windowOwed)
    exchange.windowOwed = 0
  }

  private func isOldestIncomplete(_ exchange: HTTP2Exchange) -> Bool {
    !streams.values.contains {
      !$0.isRequestComplete && !$0.isOpen && $0.stream < exchange.stream
    }
  }

  /// Gives back to the peer's windows what this exchange has received.
  func consumeRest(_ exchange: HTTP2Exchange) {
    if exchange.unconsumedBytes == 0 { return }
    _ = nghttp2_session_consume(session, exchange.stream, exchange.unconsumedBytes)
    exchange.unconsumedBytes = 0
  }

  /// Lets go of an exchange's body, and opens the windows that waited for it.
  func release(_ exchange: HTTP2Exchange) {
    let wasFull = heldBytes > Self.heldBytesSoftMax
    heldBytes -= exchange.heldBodyBytes
    loop.counters.heldBodyBytes -= exchange.heldBodyBytes
    exchange.heldBodyBytes = 0
    if exchange.body.capacity > 0 {
      loop.keep(exchange.body)
      exchange.body = ByteBuffer()
    }
    guard wasFull, !isOver else { return }
    for other in streams.values.sorted(by: { $0.stream < $1.stream })
    where other.unconsumedBytes > 0 {
      openWindows(for: other)
    }
    connection.markDirty()
  }

  // MARK: Answers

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
    submit(exchange, status, headers, contentLength: nil, hasBody: exchange.sendsBody)
  }

  func write(_ exchange: HTTP2Exchange, _ bytes: ByteBuffer) {
    if !exchange.sendsBody { return }
    exchange.bodyBytesSent += bytes.readableBytes
    exchange.append(bytes)
    if exchange.pendingBytes > loop.limits.unsentBytesMax / 4 { exchange.owesDrain = true }
    resume(exchange)
  }

  func finish(_ exchange: HTTP2Exchange) {
    exchange.isLast = true
    if exchange.sendsBody { resume(exchange) }
    complete(exchange)
  }

  /// Resets the stream: its answer is not whole.
  func breakOff(_ exchange: HTTP2Exchange) {
    exchange.dropPieces()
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
    exchange.onClose = nil
    exchange.onInputEnd = nil
    exchange.onDrain = nil
    release(exchange)
    consumeRest(exchange)
    openWindow(for: exchange)
    loop.log(exchange.request, exchange.status, exchange.bodyBytesSent, exchange.receivedAt) {
      exchange.requestID
    }
  }

  func submitContinue(_ exchange: HTTP2Exchange) {
    let fields = loop.http2Fields
    fields.add(":status", decimal: 100)
    fields.submit { list, count in
      _ = nghttp2_submit_headers(
        session, Self.noFlags, exchange.stream, nil, list, count, nil)
    }
    connection.markDirty()
  }

  private func submit(
    _ exchange: HTTP2Exchange, _ status: Int, _ headers: Headers, contentLength: Int?,
    hasBody: Bool
  ) {
    precondition((200...599).contains(status), "\(status) is no final HTTP status")
    exchange.status = status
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
      // The stream may have been reset within the same read; then there is nobody to answer.
      precondition(
        result == 0 || result == NGHTTP2_ERR_DATA_EXIST.rawValue
          || result == NGHTTP2_ERR_PROTO.rawValue, "nghttp2: error \(result)")
    }
    connection.markDirty()
  }
}

// MARK: - One exchange
//
// A request that came as an HTTP/2 stream, and its answer, whose pieces wait here until the stream's window opens.

final class HTTP2Exchange: Exchange {
  enum Phase {
    case receiving
    case handling
    case streaming
    case finished
  }

  let stream: Int32
  private(set) var request: RequestHead
  var body = ByteBuffer()
  let eventLoop: any EventLoop
  private let loop: LoopState
  var phase = Phase.receiving
  /// Nil once the stream is closed.
  var session: HTTP2Session?
  let requestIDBits: UInt64
  let isHEAD: Bool
  let receivedAt: NIODeadline
  private var keptRequestID: String?
  /// Between nodes: the answer's head says no more than it must.
  var isPlain = false
  /// The node that passed it on says that its client will send no more.
  var hasInputEnded = false

  // The request's body.
  var isRequestComplete = false
  /// Answered before its body came, which is dropped.
  var isAnsweredEarly = false
  var openBody: OpenBody?
  /// Its handler takes the body while it arrives.
  var isOpen: Bool { openBody != nil && phase == .handling }
  var windowOwed = 0
  var heldBodyBytes = 0
  /// Received, and not given back to the peer's windows.
  var unconsumedBytes = 0
  var bodyExpected: Int?
  var bodyBytesSeen = 0
  var bodyBytesChecked = 0
  var bodyCheckedTick: UInt64 = 0
  /// Answered in full while the body still comes: how long the rest of it is taken and dropped.
  var restEndTick = UInt64.max

  // The answer.
  /// The piece whose turn it is, and those behind it: most answers are one.
  private var piece: ByteBuffer?
  private var pieces: [ByteBuffer] = []
  private var piecesTaken = 0
  private(set) var pendingBytes = 0
  /// No more pieces will come.
  var isLast = false
  /// nghttp2 has been told that there is nothing to send at the moment.
  var isDeferred = false
  var owesDrain = false
  var status = 0
  var bodyBytesSent = 0
  var sendsBody = true
  var bytesTaken = 0
  private var bytesTakenSeen = 0
  private var bytesGivenSeen = 0
  private(set) var takenSeenTick: UInt64 = 0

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
    takenSeenTick = session.loop.tick
  }

  var clientRequestID: String? { keptRequestID ?? request.requestID }

  var requestID: String { clientRequestID ?? RequestID.text(requestIDBits) }

  var caller: Caller? { session?.caller }

  var refusal: TransportProblem? { session?.loop.refusal(ofHolding: 0) }
  var remoteAddress: SocketAddress? { session?.connection.remoteAddress }
  var hasHungUp: Bool { session?.connection.hasHungUp ?? true }
  /// What waits for this stream's turn; what the connection has taken is bounded for all its streams together.
  var unsentBytes: Int { pendingBytes }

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
    keptRequestID = clientRequestID
    request.headers = Headers()
    session.release(self)
  }

  func write(_ chunk: BodyChunk) {
    guard let session else { return }
    precondition(phase == .streaming, "a piece was written outside a streamed answer")
    session.write(self, chunk.bytes)
  }

  func finish() {
    guard let session else { return }
    precondition(phase == .streaming, "a streamed answer was ended twice, or before it began")
    session.finish(self)
  }

  func abort() {
    guard let session else { return }
    precondition(phase == .streaming, "only a streamed answer can break off")
    session.breakOff(self)
  }

  // MARK: Pieces

  func append(_ piece: ByteBuffer) {
    if self.piece == nil { self.piece = piece } else { pieces.append(piece) }
    hold(piece.readableBytes)
  }

  private func hold(_ bytes: Int) {
    pendingBytes += bytes
    loop.counters.heldAnswerBytes += bytes
  }

  /// Whether all that waited at the last look has gone, or `wanted` bytes of it.
  func hasMoved(by wanted: Int) -> Bool {
    (bytesTaken > bytesTakenSeen && bytesTaken >= bytesGivenSeen)
      || bytesTaken - bytesTakenSeen >= wanted
  }

  func noteMoved(at tick: UInt64) {
    bytesTakenSeen = bytesTaken
    bytesGivenSeen = bytesTaken + pendingBytes
    takenSeenTick = tick
  }

  /// Moves `count` bytes to `buffer`.
  func consume(_ count: Int, into buffer: inout ByteBuffer) {
    precondition(count <= pendingBytes, "\(count) bytes asked of \(pendingBytes)")
    var left = count
    while left > 0 {
      let bytes = min(left, piece!.readableBytes)
      buffer.writeImmutableBuffer(piece!.readSlice(length: bytes)!)
      left -= bytes
      if piece!.readableBytes == 0 { takeNextPiece() }
    }
    hold(-count)
    bytesTaken += count
  }

  private func takeNextPiece() {
    piece = nil
    if pieces.isEmpty { return }
    piece = pieces[piecesTaken]
    pieces[piecesTaken] = ByteBuffer()
    piecesTaken += 1
    if piecesTaken == pieces.count {
      pieces.removeAll(keepingCapacity: pieces.count <= 4)
      piecesTaken = 0
    } else if piecesTaken >= 64 {
      pieces.removeFirst(piecesTaken)
      piecesTaken = 0
    }
  }

  func dropPieces() {
    guard piece != nil else { return }
    piece = nil
    pieces = []
    piecesTaken = 0
    hold(-pendingBytes)
  }
}

// MARK: - Idle frames
//
// How many idle frames an HTTP/2 peer may send: a bucket that honest work fills and floods empty.

/// PING, SETTINGS, PRIORITY, WINDOW_UPDATE, RST_STREAM, unknown frames and empty DATA each cost a point; requests, data
/// and the passing of time earn them. An honest peer sends a few for each frame of data; a flood sends nothing else
/// (CVE-2019-9511 … -9518).
struct HTTP2Patience {
  private static let pointsMax = 4000
  private static let pointsAtStart = 2000
  private static let pointsPerTick = 50

  private var points = pointsAtStart
  private var tick: UInt64

  init(tick: UInt64) { self.tick = tick }

  var isExhausted: Bool { points < 0 }

  mutating func received(type: UInt8, bytes: Int, endsStream: Bool, tick now: UInt64) {
    if now != tick {
      earn(Int(min(now - tick, 100)) * Self.pointsPerTick)
      tick = now
    }
    switch nghttp2_frame_type(UInt32(type)) {
    case NGHTTP2_HEADERS: earn(2)
    case NGHTTP2_DATA:
      if bytes > 0 || endsStream { earn(2) } else { spend(1) }
    default: spend(1)
    }
  }

  /// DATA invites WINDOW_UPDATE frames for the stream and for the connection.
  mutating func sent(type: UInt8) {
    if nghttp2_frame_type(UInt32(type)) == NGHTTP2_DATA { earn(3) }
  }

  mutating func spend(_ count: Int) { points -= count }

  private mutating func earn(_ count: Int) {
    // What is exhausted stays so, until the session has seen it.
    if points >= 0 { points = min(points + count, Self.pointsMax) }
  }
}
