// The socket's side of a connection: bytes between a channel, TLS and the protocol above, and nothing they should know.
import Glibc
import NIOCore

final class Connection: ChannelInboundHandler {
  typealias InboundIn = ByteBuffer
  typealias OutboundOut = ByteBuffer

  /// Why a connection is not read.
  struct Pause: OptionSet {
    let rawValue: UInt8
    /// The peer does not take what is sent.
    static let output = Pause(rawValue: 1)
    /// Enough of its requests wait for answers.
    static let requests = Pause(rawValue: 2)
  }

  private enum Session {
    /// The first bytes, from which it will be seen what the peer speaks.
    case sniffing(ByteBuffer)
    case http1(HTTP1Session)
    case http2(HTTP2Session)
    case gone
  }

  private enum Closing {
    case no
    /// Once what is written has been sent.
    case afterFlush
    /// Nothing more is sent; what comes is dropped until the peer closes or time is up.
    case lingering
    case closed
  }

  let loop: LoopState
  let id: UInt64
  private var context: ChannelHandlerContext?
  /// The context's, three objects nearer.
  private var channel: (any Channel)?
  /// The channel's, which closes it. Asking for it takes longer than an answer does.
  private var socket: NIOBSDSocket.Handle?
  private var session = Session.sniffing(ByteBuffer())
  private var tls: TLSSession?
  private var closing = Closing.no
  var isClosed: Bool { if case .closed = closing { true } else { false } }
  private var hasInputEnded = false
  /// An answer was given before the request was read to its end: the peer gets time to read it.
  var lingers = false
  private var isRefused = false
  private var paused: Pause = []
  /// Read in this tick, and not looked at yet.
  private var incoming: ByteBuffer?
  /// Small writes, together.
  private var outgoing = ByteBuffer()
  /// Others may share it: nothing is written behind it.
  private var isOutgoingShared = false
  private var isDirty = false
  /// The channel has bytes that the socket has not taken: whatever follows must queue behind them.
  private var isChannelHolding = false
  /// When the wheel will call, and the stamp it will show.
  private var wakeTick = UInt64.max
  private var wakeStamp: UInt64 = 0
  private var openTick: UInt64 = 0
  private var lingerEnd: UInt64 = 0
  /// Bytes given to the channel, and how many of them had been sent when the clock was last looked at.
  private var queuedBytes = 0
  private var sentBytesSeen = 0
  private var queuedBytesSeen = 0
  private var sentSeenTick: UInt64 = 0
  /// This connection's part of the loop's `heldAnswerBytes`.
  private var heldAnswerBytes = 0

  init(loop: LoopState) {
    self.loop = loop
    id = loop.nextConnectionID()
  }

  var isTLS: Bool { tls != nil }
  /// See `RequestHead.clientName`. Asked for once the handshake is over.
  private(set) lazy var clientName = tls?.peerName
  var remoteAddress: SocketAddress? { context?.channel.remoteAddress }

  /// See `Exchange.hasHungUp`.
  var hasHungUp: Bool {
    guard let context, context.channel.isActive, !hasInputEnded else { return true }
    guard let socket else { return false }
    // POLLRDHUP, which Glibc's module hides: known before what is still to be read has been.
    var asked = pollfd(fd: socket, events: 0x2000, revents: 0)
    return poll(&asked, 1, 0) == 1
  }

  /// See `Caller.binding`.
  var binding: [UInt8]? { tls == nil ? [] : tls?.binding }

  var now: NIODeadline { loop.hooks.accessLog == nil ? .uptimeNanoseconds(0) : .now() }

  // MARK: From the channel

  func channelActive(context: ChannelHandlerContext) {
    self.context = context
    channel = context.channel
    socket = try? context.pipeline.syncOperations.withUnsafeTransportIfAvailable { $0 }
    openTick = loop.tick
    sentSeenTick = loop.tick
    let isAdmitted = loop.opened(self)
    wake(at: loop.tick + loop.ticks(loop.limits.headTime))
    if !isAdmitted { refuse() }
  }

  /// One connection too many: told so if that can be said in clear, and if not too many others are being told.
  private func refuse() {
    isRefused = true
    if loop.certificates != nil || loop.refusedOpen > LoopState.refusedOpenMax {
      abort()
      return
    }
    refusing(.tooManyConnections(countMax: loop.limits.connectionsMax))
  }

  private func refusing(_ problem: TransportProblem) {
    let refusal = HTTP1Session(connection: self, loop: loop)
    session = .http1(refusal)
    refusal.fail(problem)
  }

  func channelRead(context: ChannelHandlerContext, data: NIOAny) {
    let bytes = unwrapInboundIn(data)
    loop.counters.bytesIn += bytes.readableBytes
    takeIncoming()
    guard bytes.readableBytes <= Self.postponedBytesMax else { return take(bytes) }
    incoming = bytes
    loop.markRead(self)
  }

  /// Short requests wait until the tick's other sockets are read: the kernel's code and ours then each stay in the
  /// processor's caches for a while. Long ones are looked at while their bytes are still there.
  private static let postponedBytesMax = 4 << 10

  /// Looks at what was read: at the end of the tick, and before anything counts that happened later.
  func takeIncoming() {
    if let bytes = incoming.take() { take(bytes) }
  }

  private func take(_ bytes: ByteBuffer) {
    guard case .no = closing else { return }
    guard let tls else {
      received(bytes)
      return
    }
    let plaintext = tls.receive(bytes)
    if tls.outgoing.readableBytes > 0 { markDirty() }
    if tls.state != .handshaking, case .sniffing(let held) = session, tls.hasChosenProtocol {
      session = tls.isHTTP2 ? .http2(.init(connection: self, loop: loop)) : .http1(makeHTTP1())
      precondition(held.readableBytes == 0, "plaintext before the handshake's end")
    }
    if plaintext.readableBytes > 0 { received(plaintext) }
    switch tls.state {
    case .handshaking, .established: break
    case .ended: inputEnded()
    case .failed:
      if case .sniffing = session { loop.counters.tlsHandshakesFailed += 1 }
      loop.logger.debug("TLS ended", metadata: ["reason": "\(TLSContext.lastError())"])
      // An alert may be waiting.
      closeAfterFlush()
    }
  }

  private func makeHTTP1() -> HTTP1Session { HTTP1Session(connection: self, loop: loop) }

  private func received(_ bytes: ByteBuffer) {
    switch session {
    case .http1(let session): session.receive(bytes)
    case .http2(let session): session.receive(bytes)
    case .sniffing(var held):
      if held.readableBytes == 0 { held = bytes } else { held.writeImmutableBuffer(bytes) }
      sniff(held)
    case .gone: break
    }
  }

  /// HTTP/2 with prior knowledge begins with 24 bytes that no HTTP/1 request begins with.
  private func sniff(_ held: ByteBuffer) {
    if tls == nil, let certificates = loop.certificates {
      if held.getInteger(at: held.readerIndex, as: UInt8.self) == 22 {
        let tls = TLSSession(certificates.context, bio: loop.tlsMethod)
        self.tls = tls
        session = .sniffing(ByteBuffer())
        // The first bytes again, now that they are known to be TLS.
        take(held)
      } else {
        refusing(.plainTextOnTLSPort)
      }
      return
    }
    let preface: StaticString = "PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"
    let count = min(held.readableBytes, preface.utf8CodeUnitCount)
    let isAlike = held.withUnsafeReadableBytes { bytes in
      (0..<count).allSatisfy { bytes[$0] == preface.utf8Start[$0] }
    }
    if isAlike, count < preface.utf8CodeUnitCount {
      session = .sniffing(held)
    } else if isAlike {
      let http2 = HTTP2Session(connection: self, loop: loop)
      session = .http2(http2)
      http2.receive(held)
    } else {
      let http1 = makeHTTP1()
      session = .http1(http1)
      http1.receive(held)
    }
  }

  /// No handler follows this one.
  func channelReadComplete(context: ChannelHandlerContext) {}

  func channelWritabilityChanged(context: ChannelHandlerContext) {
    let isWritable = context.channel.isWritable
    if isWritable { recountHeld() }
    setPaused(.output, !isWritable)
    guard isWritable, case .no = closing else { return }
    switch session {
    case .http1(let session): session.drained()
    case .http2(let session): session.drained()
    case .sniffing, .gone: break
    }
  }

  func userInboundEventTriggered(context: ChannelHandlerContext, event: Any) {
    guard let event = event as? ChannelEvent, event == .inputClosed else { return }
    takeIncoming()
    inputEnded()
  }

  private func inputEnded() {
    if hasInputEnded { return }
    hasInputEnded = true
    switch closing {
    case .lingering: abort()
    case .afterFlush, .closed: break
    case .no:
      switch session {
      case .http1(let session): session.inputEnded()
      case .http2(let session): session.inputEnded()
      case .sniffing, .gone: abort()
      }
    }
  }

  func errorCaught(context: ChannelHandlerContext, error: any Error) {
    loop.logger.debug("connection error", metadata: ["error": "\(error)"])
    takeIncoming()
    abort()
  }

  func channelInactive(context: ChannelHandlerContext) {
    closing = .closed
    incoming = nil
    outgoing = ByteBuffer()
    holdAnswer(-heldAnswerBytes)
    let ended = session
    session = .gone
    switch ended {
    case .http1(let session): session.closed()
    case .http2(let session): session.closed()
    case .sniffing, .gone: break
    }
    loop.closed(self, wasRefused: isRefused)
    self.context = nil
    channel = nil
  }

  // MARK: To the channel

  /// Appends to what will be sent at the end of the loop's tick.
  func write(_ body: (inout ByteBuffer) -> Void) {
    if isClosed { return }
    if isOutgoingShared { pushOutgoing() }
    append(body)
    markDirty()
  }

  /// For use while flushing: appends, and leaves the flush to the caller.
  func append(_ body: (inout ByteBuffer) -> Void) {
    if outgoing.capacity == 0 { outgoing = loop.takeBuffer() }
    body(&outgoing)
  }

  func append(_ bytes: UnsafeRawBufferPointer) { append { $0.writeBytes(bytes) } }

  /// Whether the peer takes what is sent, and less than `bytes` wait to be tried.
  func mayWrite(upTo bytes: Int) -> Bool {
    !paused.contains(.output) && outgoing.readableBytes < bytes
  }

  /// Sends a buffer that others may share, without copying it.
  func send(_ buffer: ByteBuffer) {
    if isClosed { return }
    pushOutgoing()
    if buffer.readableBytes > Self.smallBytes {
      if let bytes = encrypted(buffer) { queue(bytes) }
    } else {
      outgoing = buffer
      isOutgoingShared = true
    }
    markDirty()
  }

  private func pushOutgoing() {
    if let bytes = takeOutgoing() { queue(bytes) }
  }

  private func takeOutgoing() -> ByteBuffer? {
    guard outgoing.readableBytes > 0 else { return nil }
    let buffer = outgoing
    outgoing = ByteBuffer()
    isOutgoingShared = false
    return encrypted(buffer)
  }

  /// As it goes over the wire.
  private func encrypted(_ buffer: ByteBuffer) -> ByteBuffer? {
    guard let tls else { return buffer }
    tls.send(buffer)
    return tls.takeOutgoing()
  }

  private func queue(_ buffer: ByteBuffer) {
    queuedBytes += buffer.readableBytes
    loop.counters.bytesOut += buffer.readableBytes
    if buffer.readableBytes > Self.smallBytes { holdAnswer(buffer.readableBytes) }
    isChannelHolding = true
    context?.write(wrapOutboundOut(buffer), promise: nil)
  }

  /// Gives a small answer straight to the socket: the channel's own bookkeeping would cost as much as the answer. What
  /// is not taken, and whatever is wrong with the socket, is left to the channel.
  private func writeThrough(_ buffer: inout ByteBuffer) {
    // A channel that is active has not closed its socket.
    guard let socket, let channel, channel.isActive else { return }
    let sent = buffer.withUnsafeReadableBytes {
      Glibc.send(socket, $0.baseAddress, $0.count, CInt(MSG_NOSIGNAL))
    }
    guard sent > 0 else { return }
    buffer.moveReaderIndex(forwardBy: sent)
    queuedBytes += sent
    loop.counters.bytesOut += sent
  }

  /// Less than this is not worth counting while it waits: small answers are bounded by reading no more requests.
  static let smallBytes = 16 << 10

  private func holdAnswer(_ bytes: Int) {
    heldAnswerBytes += bytes
    loop.counters.heldAnswerBytes += bytes
  }

  private func recountHeld() {
    if heldAnswerBytes > 0 { holdAnswer(channelUnsentBytes - heldAnswerBytes) }
  }

  func markDirty() {
    if isDirty { return }
    isDirty = true
    loop.markDirty(self)
  }

  /// Called once at the end of a tick in which something was written.
  func flush() {
    isDirty = false
    guard let context else { return }
    var isFull = false
    if case .http2(let session) = session {
      session.pump()
      isFull = outgoing.readableBytes >= HTTP2Session.pumpBytesMax
    }
    let isOwn = !isOutgoingShared && tls == nil
    // Also what TLS has to say by itself.
    if var last = takeOutgoing() ?? tls?.takeOutgoing() {
      if !isChannelHolding { writeThrough(&last) }
      if last.readableBytes > 0 { queue(last) } else if isOwn { loop.keep(last) }
    }
    if isChannelHolding {
      context.flush()
      recountHeld()
      isChannelHolding = channelUnsentBytes > 0
    }
    if isFull, !paused.contains(.output) { markDirty() }
    if case .afterFlush = closing { finishClosing() }
  }

  private var channelUnsentBytes: Int {
    guard let options = context?.channel.syncOptions,
      let bytes = try? options.getOption(.bufferedWritableBytes)
    else { return 0 }
    return bytes
  }

  /// Bytes that the peer's side has not taken. What the channel holds below its watermark, a quarter of what a
  /// connection may leave unsent, does not count: asking for it costs a fan-out a part of every delivery.
  var unsentBytes: Int {
    outgoing.readableBytes + (paused.contains(.output) ? channelUnsentBytes : 0)
  }

  /// Runs `job` later in this tick, outside whatever is running now.
  func later(_ job: @escaping () -> Void) {
    loop.eventLoop.assumeIsolated().execute(job)
  }

  func setPaused(_ why: Pause, _ isPaused: Bool) {
    let was = paused.isEmpty
    if isPaused { paused.insert(why) } else { paused.remove(why) }
    if paused.isEmpty == was { return }
    guard let context else { return }
    try? context.channel.syncOptions?.setOption(.autoRead, value: paused.isEmpty)
  }

  /// Has the system ask a silent peer whether it is still there: a minute after its last word, then every ten seconds.
  /// One that never answers is gone after two minutes.
  func keepAlive() {
    guard let options = context?.channel.syncOptions else { return }
    for (option, value) in [(TCP_KEEPIDLE, 60), (TCP_KEEPINTVL, 10), (TCP_KEEPCNT, 6)] {
      try? options.setOption(
        .tcpOption(NIOBSDSocket.Option(rawValue: option)), value: SocketOptionValue(value))
    }
    try? options.setOption(.socketOption(.so_keepalive), value: 1)
  }

  // MARK: Closing

  /// Closes when all that was written has been sent; if `lingers`, gives the peer time to read it.
  func closeAfterFlush() {
    guard case .no = closing else { return }
    closing = .afterFlush
    markDirty()
  }

  private func finishClosing() {
    guard let context else { return }
    closing = .lingering
    if let tls {
      tls.end()
      if let ciphertext = tls.takeOutgoing() { queue(ciphertext) }
      context.flush()
    }
    lingerEnd =
      loop.tick + loop.ticks(lingers ? loop.limits.lingerTime : loop.limits.writeStallTime)
    wake(at: lingerEnd)
    let sent = context.eventLoop.makePromise(of: Void.self)
    sent.futureResult.assumeIsolated().whenComplete { _ in
      if self.hasInputEnded || !self.lingers { self.abort() }
    }
    // What comes from here on is dropped, not held back.
    paused = []
    try? context.channel.syncOptions?.setOption(.autoRead, value: true)
    context.close(mode: .output, promise: sent)
  }

  /// Closes now, whatever is unsent.
  func abort() {
    if isClosed { return }
    closing = .closed
    context?.close(mode: .all, promise: nil)
  }

  func drain() {
    takeIncoming()
    switch session {
    case .http1(let session): session.drain()
    case .http2(let session): session.drain()
    case .sniffing, .gone: abort()
    }
  }

  // MARK: Time

  /// Sees to it that `due` is called at `tick` or soon after it.
  func wake(at tick: UInt64) {
    if tick >= wakeTick { return }
    wakeStamp += 1
    wakeTick = loop.schedule(self, stamp: wakeStamp, at: tick)
  }

  func due(stamp: UInt64) {
    takeIncoming()
    guard stamp == wakeStamp, context != nil else { return }
    wakeTick = .max
    let now = loop.tick
    switch closing {
    case .closed: return
    case .lingering:
      if now >= lingerEnd { abort() } else { wake(at: lingerEnd) }
      return
    case .no, .afterFlush: break
    }
    if isWriteStalled(now) {
      loop.counters.connectionsBroken += 1
      abort()
      return
    }
    var next = now + loop.ticks(loop.limits.writeStallTime)
    switch session {
    case .http1(let session): next = min(next, session.due())
    case .http2(let session): next = min(next, session.due())
    case .sniffing:
      let end = openTick + loop.ticks(loop.limits.headTime)
      if now >= end { abort() }
      next = min(next, end)
    case .gone: break
    }
    wake(at: max(next, now + 1))
  }

  /// Whether bytes wait and too few have gone within the time limit.
  private func isWriteStalled(_ now: UInt64) -> Bool {
    recountHeld()
    let unsent = channelUnsentBytes
    let sent = queuedBytes - unsent
    let time = loop.limits.writeStallTime
    // What waited at the last look has all gone, or enough of it.
    let moves =
      sent >= queuedBytesSeen || sent - sentBytesSeen >= loop.limits.bytesWanted(within: time)
    if unsent == 0 || moves {
      sentBytesSeen = sent
      queuedBytesSeen = queuedBytes
      sentSeenTick = now
      return false
    }
    return now - sentSeenTick >= loop.ticks(time)
  }
}
