// One client connection: moves bytes between a channel, TLS and an HTTP session, and closes without losing output.
import NIOCore
import Wire

/// `ConnectionState` describes the lifecycle and its invariants.
final class Connection: ChannelInboundHandler {
  typealias InboundIn = ByteBuffer
  typealias OutboundOut = ByteBuffer

  private enum Session {
    /// Holds the first bytes until they identify the protocol.
    case sniffing(ByteBuffer)
    case http1(HTTP1Session)
    case http2(HTTP2Session)
    case gone
  }

  let loop: LoopState
  let id: UInt64
  private var context: ChannelHandlerContext?
  /// The context's channel, cached to save three pointer lookups.
  private var channel: (any Channel)?
  /// The channel's descriptor, cached because looking it up costs more than sending a small response.
  private var descriptor: NIOBSDSocket.Handle?
  private var session = Session.sniffing(ByteBuffer())
  private var tls: TLSSession?
  private var state = ConnectionState.open
  /// Whether the session may still process requests.
  var isServing: Bool { state.isServing }
  private var isRejected = false
  /// The channel holds more than its high watermark, because the peer is not reading fast enough.
  private(set) var isOutputBlocked = false
  private var isReadingPaused = false
  /// Input that was read in this event-loop iteration and has not been processed yet.
  private var incoming: ByteBuffer?
  /// Collects small writes so that they are sent together.
  private var outgoing = ByteBuffer()
  /// Whether other connections may share `outgoing`. Appending to it would then cause a copy.
  private var isOutgoingShared = false
  private var isDirty = false
  /// Whether the channel holds bytes that the socket has not accepted. Later output must queue after them.
  private var isChannelHolding = false
  /// The tick of the pending timer. A timer with a stamp other than `wakeStamp` is stale.
  private var wakeTick = UInt64.max
  private var wakeStamp: UInt64 = 0
  private var openTick: UInt64 = 0
  /// The total of bytes given to the channel or straight to the socket.
  private var queuedBytes = 0
  private var progress = SendProgress()
  /// This connection's share of the loop's `heldAnswerBytes`.
  private var heldAnswerBytes = 0

  init(loop: LoopState) {
    self.loop = loop
    id = loop.nextConnectionID()
  }

  var isTLS: Bool { tls != nil }
  /// See `RequestHead.clientName`. Must not be read before the TLS handshake has finished.
  private(set) lazy var clientName = tls?.peerName
  var remoteAddress: SocketAddress? { context?.channel.remoteAddress }

  /// nil once the channel has closed the descriptor, and for channels without one.
  var socket: TCPSocket? {
    guard let descriptor, let channel, channel.isActive else { return nil }
    return TCPSocket(descriptor: descriptor)
  }

  /// See `Exchange.hasHungUp`.
  var hasHungUp: Bool {
    guard state.acceptsInput, let channel, channel.isActive else { return true }
    return socket?.hasPeerFinished ?? false
  }

  /// See `Caller.binding`.
  var binding: [UInt8]? { tls == nil ? [] : tls?.binding }

  var now: NIODeadline { loop.hooks.accessLog == nil ? .uptimeNanoseconds(0) : .now() }

  // MARK: Channel events

  func channelActive(context: ChannelHandlerContext) {
    self.context = context
    channel = context.channel
    descriptor = try? context.pipeline.syncOperations.withUnsafeTransportIfAvailable { $0 }
    openTick = loop.tick
    let isAdmitted = loop.opened(self)
    wake(at: loop.tick + loop.ticks(min(loop.limits.headTime, loop.limits.writeStallTime)))
    if !isAdmitted { rejectOverLimit() }
  }

  /// Rejects a connection above the limit. The client gets a 503 unless the port uses TLS or too many other rejections
  /// are in progress.
  private func rejectOverLimit() {
    isRejected = true
    if loop.certificates != nil || loop.rejectedOpen > LoopState.rejectedOpenMax {
      abort()
      return
    }
    reject(.tooManyConnections(countMax: loop.limits.connectionsMax))
    guard loop.hasManyRejected else { return }
    // The descriptor is needed for the next 503, so this client does not get the full linger time.
    loop.eventLoop.assumeIsolated().scheduleTask(in: .milliseconds(100)) { [weak self] in
      self?.abort()
    }
  }

  private func reject(_ problem: TransportProblem) {
    let rejection = HTTP1Session(connection: self, loop: loop)
    session = .http1(rejection)
    rejection.fail(problem)
  }

  func channelRead(context: ChannelHandlerContext, data: NIOAny) {
    let bytes = unwrapInboundIn(data)
    loop.counters.bytesIn += bytes.readableBytes
    processIncoming()
    guard bytes.readableBytes <= Self.deferredBytesMax else { return take(bytes) }
    incoming = bytes
    loop.markRead(self)
  }

  /// Input up to this size is processed after all ready sockets have been read, so that kernel code and server code
  /// each stay in the CPU caches for longer. Larger input is processed at once, while it is still cached.
  private static let deferredBytesMax = 4 << 10

  /// Processes deferred input. Called at the end of the event-loop iteration, and before any later event is handled.
  func processIncoming() {
    if let bytes = incoming.take() { take(bytes) }
  }

  private func take(_ bytes: ByteBuffer) {
    guard state.acceptsInput else { return }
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
      loop.logger.debug("TLS failed", metadata: ["reason": "\(TLSContext.lastError())"])
      guard case .sniffing = session else { return abort() }
      loop.counters.tlsHandshakesFailed += 1
      // The alert that explains the failure is still to be sent.
      close()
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

  /// Detects the protocol. HTTP/2 with prior knowledge begins with 24 bytes that no HTTP/1 request begins with.
  private func sniff(_ held: ByteBuffer) {
    if tls == nil, let certificates = loop.certificates {
      if held.getInteger(at: held.readerIndex, as: UInt8.self) == 22 {
        let tls = TLSSession(certificates.context, bio: loop.tlsMethod)
        self.tls = tls
        session = .sniffing(ByteBuffer())
        // Process the same bytes again, now through TLS.
        take(held)
      } else {
        reject(.plainTextOnTLSPort)
      }
      return
    }
    let preface: StaticString = "PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"
    let count = min(held.readableBytes, preface.utf8CodeUnitCount)
    let matchesPreface = held.withUnsafeReadableBytes { bytes in
      (0..<count).allSatisfy { bytes[$0] == preface.utf8Start[$0] }
    }
    if matchesPreface, count < preface.utf8CodeUnitCount {
      session = .sniffing(held)
    } else if matchesPreface {
      let http2 = HTTP2Session(connection: self, loop: loop)
      session = .http2(http2)
      http2.receive(held)
    } else {
      let http1 = makeHTTP1()
      session = .http1(http1)
      http1.receive(held)
    }
  }

  /// Does not forward the event, because this is the last handler in the pipeline.
  func channelReadComplete(context: ChannelHandlerContext) {}

  func channelWritabilityChanged(context: ChannelHandlerContext) {
    isOutputBlocked = !context.channel.isWritable
    if !isOutputBlocked { recountHeld() }
    notifyWritability()
  }

  private func notifyWritability() {
    guard state.isServing else { return }
    switch session {
    case .http1(let session): session.writabilityChanged()
    case .http2(let session): session.writabilityChanged()
    case .sniffing, .gone: break
    }
  }

  func userInboundEventTriggered(context: ChannelHandlerContext, event: Any) {
    guard let event = event as? ChannelEvent, event == .inputClosed else { return }
    processIncoming()
    inputEnded()
  }

  private func inputEnded() {
    guard state.endInput() else {
      if state.isOutputComplete { closeIfDelivered() }
      return
    }
    switch session {
    case .http1(let session): session.inputEnded()
    case .http2(let session): session.inputEnded()
    case .sniffing, .gone: close()
    }
  }

  func errorCaught(context: ChannelHandlerContext, error: any Error) {
    loop.logger.debug("connection error", metadata: ["error": "\(error)"])
    processIncoming()
    abort()
  }

  func channelInactive(context: ChannelHandlerContext) {
    state.channelClosed()
    incoming = nil
    outgoing = ByteBuffer()
    countHeldResponse(-heldAnswerBytes)
    let ended = session
    session = .gone
    switch ended {
    case .http1(let session): session.closed()
    case .http2(let session): session.closed()
    case .sniffing, .gone: break
    }
    loop.closed(self, wasRejected: isRejected)
    self.context = nil
    channel = nil
  }

  // MARK: Output

  /// Appends to the output that is sent at the end of the event-loop iteration.
  func write(_ body: (inout ByteBuffer) -> Void) {
    guard state.acceptsOutput else { return }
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

  /// Whether output is not blocked and fewer than `bytes` are waiting for the next flush.
  func mayWrite(upTo bytes: Int) -> Bool {
    !isOutputBlocked && outgoing.readableBytes < bytes
  }

  /// Sends a buffer without copying it. Other connections may share the buffer.
  func send(_ buffer: ByteBuffer) {
    guard state.acceptsOutput else { return }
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

  /// Returns `buffer` unchanged if the connection does not use TLS.
  private func encrypted(_ buffer: ByteBuffer) -> ByteBuffer? {
    guard let tls else { return buffer }
    tls.send(buffer)
    return tls.takeOutgoing()
  }

  private func queue(_ buffer: ByteBuffer) {
    queuedBytes += buffer.readableBytes
    loop.counters.bytesOut += buffer.readableBytes
    if buffer.readableBytes > Self.smallBytes { countHeldResponse(buffer.readableBytes) }
    isChannelHolding = true
    context?.write(wrapOutboundOut(buffer), promise: nil)
  }

  /// Writes directly to the socket, because the channel's bookkeeping costs as much as sending a small response. The
  /// channel handles any remaining bytes and any socket error.
  private func writeThrough(_ buffer: inout ByteBuffer) {
    let sent = socket?.send(buffer) ?? 0
    guard sent > 0 else { return }
    buffer.moveReaderIndex(forwardBy: sent)
    queuedBytes += sent
    loop.counters.bytesOut += sent
  }

  /// Buffers up to this size do not count towards the response memory budget. Pausing input is enough to bound them.
  static let smallBytes = 16 << 10

  private func countHeldResponse(_ bytes: Int) {
    heldAnswerBytes += bytes
    loop.counters.heldAnswerBytes += bytes
  }

  private func recountHeld() {
    if heldAnswerBytes > 0 { countHeldResponse(channelUnsentBytes - heldAnswerBytes) }
  }

  func markDirty() {
    if isDirty { return }
    isDirty = true
    loop.markDirty(self)
  }

  /// Sends what was written. Called once at the end of each event-loop iteration that marked the connection dirty.
  func flush() {
    isDirty = false
    guard let context, state.acceptsOutput else { return }
    var batchBytesMax = loop.limits.unsentBytesMax
    if case .http2(let session) = session {
      session.pump()
      batchBytesMax = session.pumpBytesMax
    }
    let wasFull = outgoing.readableBytes >= batchBytesMax
    let isOwn = !isOutgoingShared && tls == nil
    // TLS may have output of its own, such as handshake messages.
    if var last = takeOutgoing() ?? tls?.takeOutgoing() {
      if !isChannelHolding { writeThrough(&last) }
      if last.readableBytes > 0 { queue(last) } else if isOwn { loop.keep(last) }
    }
    if isChannelHolding {
      context.flush()
      recountHeld()
      isChannelHolding = channelUnsentBytes > 0
    }
    // The session stopped at a full batch. If the socket took it all, no channel event will resume the session.
    if wasFull, !isOutputBlocked { notifyWritability() }
    // Flushing can make the session write more. That marks the connection dirty, and the next flush sends it.
    if !isDirty, state.drain != nil { finishOutput() }
  }

  private var channelUnsentBytes: Int {
    guard let options = context?.channel.syncOptions,
      let bytes = try? options.getOption(.bufferedWritableBytes)
    else { return 0 }
    return bytes
  }

  /// The output that is waiting for the peer. This omits the channel's buffer while it is below its watermark (a
  /// quarter of `unsentBytesMax`), because querying it would slow down every delivery of a fan-out.
  var unsentBytes: Int {
    outgoing.readableBytes + (isOutputBlocked ? channelUnsentBytes : 0)
  }

  /// Runs `job` later in this event-loop iteration, outside the current call stack.
  func later(_ job: @escaping () -> Void) {
    loop.eventLoop.assumeIsolated().execute(job)
  }

  /// Stops or resumes reading from the socket. A connection that is closing always reads, to discard its input.
  func setReadingPaused(_ isWanted: Bool) {
    let isPaused = isWanted && state.isServing
    if isPaused == isReadingPaused { return }
    isReadingPaused = isPaused
    try? context?.channel.syncOptions?.setOption(.autoRead, value: !isPaused)
  }

  // MARK: Closing

  /// Closes gracefully: the peer receives everything that was written, however slowly it reads.
  /// - Parameter expectsInput: the peer may still be sending, so it also gets `lingerTime` to read the response.
  func close(expectsInput: Bool = false) {
    guard state.beginDrain(expectsInput: expectsInput) else { return }
    setReadingPaused(false)
    markDirty()
  }

  /// Closes now. A peer that has been sent only a part of its output gets a reset.
  func abort() {
    if state.isFinal { return }
    state.terminate()
    if case .aborted = state, queuedBytes > 0 { socket?.setResetsOnClose(true) }
    context?.close(mode: .all, promise: nil)
  }

  /// Ends the output and waits until the channel has handed all of it to the kernel.
  private func finishOutput() {
    guard let context else { return }
    assert(outgoing.readableBytes == 0, "output was left behind by the last flush")
    state.advanceDrain(to: .sending)
    tls?.end()
    if let closeNotify = tls?.takeOutgoing() { queue(closeNotify) }
    guard isChannelHolding else { return outputReachedKernel() }
    // The channel completes writes in order, so an empty write completes after all others.
    context.writeAndFlush(wrapOutboundOut(ByteBuffer())).assumeIsolated().whenSuccess {
      self.later { self.outputReachedKernel() }
    }
  }

  private func outputReachedKernel() {
    guard let context, let drain = state.drain else { return }
    state.advanceDrain(to: .delivering)
    socket?.setResetsOnClose(false)
    // SwiftNIO closes a socket once both directions have ended, so a half-closed peer gets its FIN after delivery.
    let isDelivered = undeliveredBytes(drain) == 0
    if !drain.hasInputEnded { context.close(mode: .output, promise: nil) }
    if isDelivered { outputDelivered() } else { awaitDelivery(poll: 1) }
  }

  /// The bytes in the kernel that closing the socket could still lose. Once the peer's input has ended, nothing can
  /// provoke a reset, and the kernel retransmits reliably by itself.
  private func undeliveredBytes(_ drain: ConnectionState.Drain) -> Int {
    (drain.hasInputEnded ? socket?.untransmittedBytes : socket?.unacknowledgedBytes) ?? 0
  }

  /// Polls with backoff, because the kernel has no event for an empty send buffer.
  private func awaitDelivery(poll: Int) {
    let backoff = Backoff(from: .milliseconds(2), upTo: loop.limits.tick)
    let delay = backoff.delay(afterFailures: poll)
    loop.eventLoop.assumeIsolated().scheduleTask(in: .nanoseconds(delay.nanoseconds)) {
      [weak self] in
      guard let self else { return }
      closeIfDelivered()
      if case .delivering = state.drain?.step { awaitDelivery(poll: poll + 1) }
    }
  }

  private func closeIfDelivered() {
    if let drain = state.drain, undeliveredBytes(drain) == 0 { outputDelivered() }
  }

  private func outputDelivered() {
    guard let drain = state.drain else { return }
    guard drain.expectsInput, !drain.hasInputEnded else { return abort() }
    guard case .delivering = drain.step else { return }
    let end = loop.tick + loop.ticks(loop.limits.lingerTime)
    state.advanceDrain(to: .lingering(untilTick: end))
    wake(at: end)
  }

  /// The server is stopping: the session finishes the requests in flight and then closes.
  func drain() {
    processIncoming()
    guard state.isServing else { return }
    switch session {
    case .http1(let session): session.drain()
    case .http2(let session): session.drain()
    case .sniffing, .gone: close()
    }
  }

  // MARK: Timeouts

  /// Ensures that `due` is called no later than about `tick`.
  func wake(at tick: UInt64) {
    if tick >= wakeTick { return }
    wakeStamp += 1
    wakeTick = loop.schedule(self, stamp: wakeStamp, at: tick)
  }

  func due(stamp: UInt64) {
    processIncoming()
    guard stamp == wakeStamp, context != nil else { return }
    wakeTick = .max
    let now = loop.tick
    if state.isFinal { return }
    if case .lingering(let end) = state.drain?.step {
      return now >= end ? abort() : wake(at: end)
    }
    if isOutputStalled(now) {
      loop.counters.connectionsBroken += 1
      return abort()
    }
    var next = min(progress.deadlineTick, now + loop.ticks(loop.limits.writeStallTime))
    if state.isServing { next = min(next, checkSessionTimeouts(now)) }
    wake(at: max(next, now + 1))
  }

  /// Returns the tick of the session's next timeout.
  private func checkSessionTimeouts(_ now: UInt64) -> UInt64 {
    switch session {
    case .http1(let session): return session.due()
    case .http2(let session): return session.due()
    case .sniffing:
      let end = openTick + loop.ticks(loop.limits.headTime)
      if now >= end { close() }
      return end
    case .gone: return .max
    }
  }

  /// Progress is what the peer has acknowledged. The channel's own count moves only once per third of the kernel's send
  /// buffer, which can be more than a megabyte.
  private func isOutputStalled(_ now: UInt64) -> Bool {
    recountHeld()
    let channelBytes = channelUnsentBytes
    let kernelBytes = socket?.unacknowledgedBytes ?? 0
    // Output that is entirely in the kernel costs the server no memory, so it only limits how long a close waits.
    let isWaiting = channelBytes > 0 || state.isOutputComplete
    return progress.isStalled(
      deliveredBytes: queuedBytes - channelBytes - kernelBytes,
      waitingBytes: isWaiting ? channelBytes + kernelBytes : 0, now: now, limits: loop.limits)
  }
}
