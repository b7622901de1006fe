// Accepts and opens a member's TCP streams, and enforces their limits.
import Glibc
import NIOCore
import NIOPosix
import Wire

/// Limits on the resources that a peer can consume through streams.
package struct StreamPortLimits: Sendable {
  /// The time limit from accepting a connection to its first complete frame, and from a frame's first byte to its last.
  package var frameTime = Duration.seconds(5)
  /// The time limit for establishing an outgoing connection.
  package var connectTime = Duration.seconds(1)
  /// The limit for incoming streams. A member normally has a few dozen. At the limit, the oldest stream that has not
  /// sent a frame is closed.
  package var acceptedMax = 512
  /// The limit for incoming streams that have not sent a frame yet.
  package var strangersMax = 128
  /// The limit for bytes buffered for a slow peer. It exceeds a full sync of the largest cluster with maximum metadata,
  /// which is written at once.
  package var unsentBytesMax = 16 << 20
  package var writeStallTime = Duration.seconds(5)

  package init() {}
}

/// For each stream, emits `accepted` or `connected`, then its frames, then `closed` once. A stream that the owner
/// closes emits no further events. Confined to its event loop.
final class StreamPort {
  struct Counters {
    var accepted: UInt64 = 0
    var opened: UInt64 = 0
    /// Streams that were closed by a limit.
    var cutOff: UInt64 = 0
    var bytesIn: UInt64 = 0
    var bytesOut: UInt64 = 0
  }

  let limits: StreamPortLimits
  private(set) var counters = Counters()
  private let loop: any EventLoop
  /// The source address of outgoing connections. The system picks the port.
  private let source: SocketAddress
  private let isIPv6: Bool
  private let emit: (StreamID, StreamEvent) -> Void
  private var listener: (any Channel)?
  private var streams: [StreamID: StreamConnection] = [:]
  private var acceptedCount = 0
  /// Incoming streams that have not sent a frame yet, oldest first.
  private var awaitingFirstFrame: [StreamID] = []
  private var nextAccepted: UInt64 = 1
  private var isClosed = false

  /// Takes ownership of `socket`, a listening socket that is bound to `address`.
  init(
    _ socket: CInt, address: SocketAddress, limits: StreamPortLimits, on loop: any EventLoop,
    emit: @escaping (StreamID, StreamEvent) -> Void
  ) {
    self.limits = limits
    self.loop = loop
    self.emit = emit
    isIPv6 = address.protocol == .inet6
    var source = address
    source.port = 0
    self.source = source
    let port = NIOLoopBound(self, eventLoop: loop)
    ServerBootstrap(group: loop)
      .serverChannelOption(.maxMessagesPerRead, value: 16)
      .serverChannelInitializer { channel in
        channel.eventLoop.makeCompletedFuture {
          // If file descriptors run out, pause accepting instead of spinning on a socket that stays readable.
          try channel.pipeline.syncOperations.addHandler(
            AcceptBackoffHandler(
              shouldForwardIOErrorCaught: false, backoffProvider: { _ in .milliseconds(50) }))
        }
      }
      .streamOptions()
      .childChannelInitializer { channel in
        channel.eventLoop.makeCompletedFuture { try port.value.accept(channel) }
      }
      .withBoundSocket(socket).assumeIsolated().whenSuccess { channel in
        if self.isClosed { channel.close(promise: nil) } else { self.listener = channel }
      }
  }

  var openCount: Int { streams.count }

  // MARK: Commands

  func open(_ id: StreamID, to endpoint: Endpoint) {
    precondition(streams[id] == nil, "stream \(id) is opened twice")
    let stream = StreamConnection(id, isAccepted: false, of: self)
    streams[id] = stream
    counters.opened += 1
    guard let address = endpoint.address(onIPv6: isIPv6) else {
      ended(stream, .unreachable)
      return
    }
    let handler = NIOLoopBound(stream, eventLoop: loop)
    ClientBootstrap(group: loop)
      .connectTimeout(.nanoseconds(limits.connectTime.nanoseconds))
      .streamOptions()
      .bind(to: source)
      .channelInitializer { channel in
        channel.eventLoop.makeCompletedFuture {
          try channel.pipeline.syncOperations.addHandler(handler.value)
        }
      }
      .connect(to: address).assumeIsolated().whenFailure { error in
        self.ended(stream, StreamEnd(error))
      }
  }

  func write(_ id: StreamID, _ frame: ByteBuffer) {
    guard let stream = streams[id] else { return }
    counters.bytesOut += UInt64(FrameDecoder.lengthBytes + frame.readableBytes)
    stream.write(FrameDecoder.encode(frame))
  }

  /// Closes a stream after flushing its writes.
  func close(_ id: StreamID) {
    guard let stream = remove(id) else { return }
    stream.closeWhenWritten()
  }

  /// Stops listening, and closes every stream after flushing its writes.
  func close() {
    guard !isClosed else { return }
    isClosed = true
    listener?.close(promise: nil)
    listener = nil
    for id in streams.keys.ordered() { close(id) }
  }

  // MARK: Connection events

  private func accept(_ channel: any Channel) throws {
    guard !isClosed, acceptedCount < limits.acceptedMax || !awaitingFirstFrame.isEmpty else {
      counters.cutOff += 1
      throw ChannelError.inputClosed
    }
    let id = StreamID(nextAccepted)
    nextAccepted += 2
    let stream = StreamConnection(id, isAccepted: true, of: self)
    try channel.pipeline.syncOperations.addHandler(stream)
    streams[id] = stream
    acceptedCount += 1
    awaitingFirstFrame.append(id)
    counters.accepted += 1
    if acceptedCount > limits.acceptedMax || awaitingFirstFrame.count > limits.strangersMax {
      cutOff(streams[awaitingFirstFrame[0]]!, .reset)
    }
  }

  fileprivate func became(_ stream: StreamConnection, active channel: any Channel) {
    guard streams[stream.id] != nil else { return }
    if stream.isAccepted {
      guard let address = channel.remoteAddress, let endpoint = Endpoint(address) else {
        cutOff(stream, .reset)
        return
      }
      emit(stream.id, .accepted(from: endpoint))
    } else {
      emit(stream.id, .connected)
    }
  }

  fileprivate func received(_ frame: ByteBuffer, on stream: StreamConnection) {
    guard streams[stream.id] != nil else { return }
    if let index = awaitingFirstFrame.firstIndex(of: stream.id) {
      awaitingFirstFrame.remove(at: index)
    }
    counters.bytesIn += UInt64(FrameDecoder.lengthBytes + frame.readableBytes)
    emit(stream.id, .frame(frame.readableBytesView))
  }

  /// Aborts a stream that exceeded a limit.
  fileprivate func cutOff(_ stream: StreamConnection, _ end: StreamEnd) {
    counters.cutOff += 1
    ended(stream, end)
    stream.abort()
  }

  fileprivate func ended(_ stream: StreamConnection, _ end: StreamEnd) {
    guard remove(stream.id) != nil else { return }
    emit(stream.id, .closed(end))
  }

  private func remove(_ id: StreamID) -> StreamConnection? {
    guard let stream = streams.removeValue(forKey: id) else { return nil }
    if stream.isAccepted {
      acceptedCount -= 1
      if let index = awaitingFirstFrame.firstIndex(of: id) { awaitingFirstFrame.remove(at: index) }
    }
    return stream
  }
}

/// The channel handler of one stream.
private final class StreamConnection: ChannelInboundHandler {
  typealias InboundIn = ByteBuffer
  let id: StreamID
  let isAccepted: Bool
  private unowned let port: StreamPort
  private var channel: (any Channel)?
  private var decoder = FrameDecoder()
  /// Runs while a frame is incomplete. `writeTimer` runs while the peer is not reading.
  private var frameTimer: Scheduled<Void>?
  private var writeTimer: Scheduled<Void>?
  private var end = StreamEnd.ended
  private var isClosing = false

  init(_ id: StreamID, isAccepted: Bool, of port: StreamPort) {
    self.id = id
    self.isAccepted = isAccepted
    self.port = port
  }

  func channelActive(context: ChannelHandlerContext) {
    channel = context.channel
    if isClosing {
      context.close(promise: nil)
      return
    }
    if isAccepted { startFrameTimer(context.eventLoop) }
    port.became(self, active: context.channel)
  }

  func channelRead(context: ChannelHandlerContext, data: NIOAny) {
    guard !isClosing else { return }
    var bytes = unwrapInboundIn(data)
    decoder.append(&bytes)
    do throws(FrameDecoder.TooLong) {
      while !isClosing, let frame = try decoder.next() {
        frameTimer?.cancel()
        frameTimer = nil
        port.received(frame, on: self)
      }
    } catch {
      port.cutOff(self, .reset)
      return
    }
    if decoder.isWithinFrame, frameTimer == nil { startFrameTimer(context.eventLoop) }
  }

  func channelWritabilityChanged(context: ChannelHandlerContext) {
    if context.channel.isWritable {
      writeTimer?.cancel()
      writeTimer = nil
    } else {
      startWriteTimer(context.eventLoop)
    }
  }

  func errorCaught(context: ChannelHandlerContext, error: any Error) {
    end = StreamEnd(error)
    context.close(promise: nil)
  }

  func channelInactive(context: ChannelHandlerContext) {
    finish()
    port.ended(self, end)
  }

  func handlerRemoved(context: ChannelHandlerContext) { finish() }

  func write(_ bytes: ByteBuffer) {
    guard let channel else { return }
    channel.writeAndFlush(bytes, promise: nil)
    guard let unsent = try? channel.syncOptions?.getOption(.bufferedWritableBytes) else { return }
    if unsent > port.limits.unsentBytesMax { port.cutOff(self, .reset) }
  }

  /// Called after the port has removed the stream.
  func closeWhenWritten() {
    guard !isClosing else { return }
    isClosing = true
    frameTimer?.cancel()
    guard let channel else { return }
    // Write promises complete in order, so the empty write completes after all earlier ones.
    if writeTimer == nil { startWriteTimer(channel.eventLoop) }
    channel.writeAndFlush(ByteBuffer()).assumeIsolated().whenComplete { _ in
      channel.close(promise: nil)
    }
  }

  func abort() {
    isClosing = true
    let channel = channel
    finish()
    channel?.close(promise: nil)
  }

  private func finish() {
    frameTimer?.cancel()
    writeTimer?.cancel()
    frameTimer = nil
    writeTimer = nil
    channel = nil
  }

  private func startFrameTimer(_ loop: any EventLoop) {
    frameTimer = loop.assumeIsolated().scheduleTask(
      in: .nanoseconds(port.limits.frameTime.nanoseconds)
    ) { self.port.cutOff(self, .timedOut) }
  }

  private func startWriteTimer(_ loop: any EventLoop) {
    guard writeTimer == nil else { return }
    let channel = channel
    writeTimer = loop.assumeIsolated().scheduleTask(
      in: .nanoseconds(port.limits.writeStallTime.nanoseconds)
    ) {
      if self.isClosing {
        channel?.close(promise: nil)
      } else {
        self.port.cutOff(self, .timedOut)
      }
    }
  }
}

extension StreamEnd {
  init(_ error: any Error) {
    if case .connectTimeout = error as? ChannelError {
      self = .timedOut
      return
    }
    let code =
      if let error = error as? NIOConnectionError {
        error.connectionErrors.lazy.compactMap { ($0.error as? IOError)?.errnoCode }.first
      } else {
        (error as? IOError)?.errnoCode
      }
    self =
      switch code {
      case ECONNREFUSED: .refused
      case ECONNRESET, EPIPE, nil: .reset
      case ETIMEDOUT: .timedOut
      default: .unreachable
      }
  }
}

/// Lets the server and client bootstraps share their channel options.
private protocol StreamBootstrap {
  func streamOption<Option: ChannelOption>(_ option: Option, value: Option.Value) -> Self
}

extension ServerBootstrap: StreamBootstrap {
  fileprivate func streamOption<Option: ChannelOption>(
    _ option: Option, value: Option.Value
  ) -> Self { childChannelOption(option, value: value) }
}

extension ClientBootstrap: StreamBootstrap {
  fileprivate func streamOption<Option: ChannelOption>(
    _ option: Option, value: Option.Value
  ) -> Self { channelOption(option, value: value) }
}

extension StreamBootstrap {
  fileprivate func streamOptions() -> Self {
    // Nagle's algorithm would delay TCP pings.
    streamOption(ChannelOptions.tcpOption(.tcp_nodelay), value: 1)
      // Monitoring connections are idle for days, so start with small receive buffers.
      .streamOption(
        ChannelOptions.recvAllocator,
        value: AdaptiveRecvByteBufferAllocator(minimum: 512, initial: 512, maximum: 65_536)
      )
      .streamOption(ChannelOptions.maxMessagesPerRead, value: 4)
      .streamOption(
        ChannelOptions.writeBufferWaterMark, value: .init(low: 16 << 10, high: 64 << 10))
  }
}
