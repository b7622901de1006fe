// An outgoing connection to another node: the socket, TLS, mutual authentication and liveness checks.
import Glibc
import NIOCore
import NIOPosix
import Wire

final class PeerConnection: ChannelInboundHandler {
  typealias InboundIn = ByteBuffer
  typealias OutboundOut = ByteBuffer

  private enum Stage {
    case connecting
    /// Connected, with mutual authentication in progress.
    case handshaking
    case ready
    case closed
  }

  private unowned let link: PeerLink
  private let loop: PeerLoop
  private var stage = Stage.connecting
  private var context: ChannelHandlerContext?
  private var tls: TLSSession?
  private(set) lazy var session = PeerSession(
    connection: self, library: loop.library, fields: loop.fields)
  private var outgoing = ByteBuffer()
  private var isWritable = true
  private var isDirty = false
  /// Ticks since the last input, counted only while requests are in flight.
  private var silentTicks = 0
  private var handshakeTicks = 0
  private var reason = "the peer closed the connection"
  let authority: String
  let isTLS: Bool

  private static let connectTime = TimeAmount.seconds(2)
  private static let handshakeTicksMax = PeerLoop.ticks(.seconds(3))
  /// The silence after which a PING is sent.
  private static let pingTicks = PeerLoop.ticks(.milliseconds(500))
  /// The silence after which the connection is closed.
  private static let silentTicksMax = PeerLoop.ticks(.milliseconds(1750))

  init(_ link: PeerLink, on loop: PeerLoop) {
    self.link = link
    self.loop = loop
    isTLS = link.address.isTLS
    authority = link.address.authority
  }

  var isReady: Bool { if case .ready = stage { true } else { false } }

  // MARK: Connecting

  func open() {
    if isTLS {
      guard let certificates = loop.directory.certificates else {
        return later { $0.close("the peer uses TLS, but this node has no certificate") }
      }
      tls = TLSSession(certificates.peerContext, bio: loop.tlsMethod, isClient: true)
    }
    let connection = NIOLoopBound(self, eventLoop: loop.eventLoop)
    let connected = ClientBootstrap(group: loop.eventLoop)
      .connectTimeout(Self.connectTime)
      .channelOption(.tcpOption(.tcp_nodelay), value: 1)
      .channelOption(.writeBufferWaterMark, value: .init(low: 256 << 10, high: 1 << 20))
      .channelOption(
        .recvAllocator,
        value: AdaptiveRecvByteBufferAllocator(minimum: 4096, initial: 16384, maximum: 512 << 10)
      )
      .channelInitializer { channel in
        channel.eventLoop.makeCompletedFuture {
          try channel.pipeline.syncOperations.addHandler(connection.value)
        }
      }
      .connect(host: link.address.host, port: link.address.port)
    connected.assumeIsolated().whenFailure { self.close("\($0)") }
  }

  func channelActive(context: ChannelHandlerContext) {
    guard case .connecting = stage else { return context.close(promise: nil) }
    self.context = context
    stage = .handshaking
    tls?.start()
    startHandshake()
    markDirty()
  }

  /// Starts the handshake, in which each side proves for this connection that it has the cluster key.
  private func startHandshake() {
    let nonce = SecretBytes.generate(count: PeerChallenge.nonceBytes)
    let me = loop.directory.node
    call(PeerPath.hello, PeerChallenge.writeHello(me, nonce)) { connection, response in
      guard response.readableBytes == PeerChallenge.nonceBytes, let binding = connection.binding
      else { return connection.close("the peer did not respond as a Millrace node") }
      connection.prove(
        PeerChallenge(caller: me, callerNonce: nonce, calledNonce: Array(buffer: response)), binding
      )
    }
  }

  private var binding: [UInt8]? { tls == nil ? [] : tls?.binding }

  private func prove(_ challenge: PeerChallenge, _ binding: [UInt8]) {
    let key = loop.directory.secret.keys[0]
    let node = link.node
    func proof(_ side: PeerChallenge.Side) -> [UInt8] {
      challenge.proof(of: side, to: node, binding: binding, with: key)
    }
    let expected = proof(.called)
    call(PeerPath.proof, ByteBuffer(bytes: proof(.caller))) { connection, response in
      guard HMACKey.areEqual(Array(buffer: response), expected) else {
        return connection.close("the peer does not have the cluster key")
      }
      connection.stage = .ready
      connection.link.ready(connection)
    }
  }

  private func call(
    _ path: String, _ body: ByteBuffer,
    _ responded: @escaping (PeerConnection, ByteBuffer) -> Void
  ) {
    // The peer's GOAWAY may have arrived in the same read as its previous response.
    guard !session.isRetiring else { return close("the peer is not accepting new connections") }
    session.send(
      UnaryTransfer(path, body, deadline: .distantFuture) { [weak self] result in
        guard let self, case .handshaking = stage else { return }
        switch result {
        case .success(let response): responded(self, response)
        case .failure:
          close("the peer did not authenticate this node; check that both use the same cluster key")
        }
      })
  }

  // MARK: Input

  func channelRead(context: ChannelHandlerContext, data: NIOAny) {
    silentTicks = 0
    let bytes = unwrapInboundIn(data)
    guard let tls else { return session.receive(bytes) }
    let plaintext = tls.receive(bytes)
    if plaintext.readableBytes > 0 { session.receive(plaintext) }
    switch tls.state {
    case .handshaking, .established: markDirty()
    case .ended: close("the peer closed the connection")
    case .failed: close("TLS failed: \(TLSContext.lastError())")
    }
  }

  func channelInactive(context: ChannelHandlerContext) {
    self.context = nil
    close(reason)
  }

  func errorCaught(context: ChannelHandlerContext, error: any Error) { close("\(error)") }

  // MARK: Output

  func channelWritabilityChanged(context: ChannelHandlerContext) {
    isWritable = context.channel.isWritable
    if isWritable { markDirty() }
  }

  func mayWrite(upTo bytes: Int) -> Bool { isWritable && outgoing.readableBytes < bytes }

  func append(_ bytes: UnsafeRawBufferPointer) { outgoing.writeBytes(bytes) }
  func append(_ bytes: ByteBuffer) { outgoing.writeImmutableBuffer(bytes) }

  func markDirty() {
    if isDirty { return }
    isDirty = true
    later { $0.flush() }
  }

  private func flush() {
    isDirty = false
    guard let context, !isClosed else { return }
    // Nothing can be sent until the TLS handshake has finished.
    if tls == nil || tls?.state == .established { session.pump() }
    let isFull = outgoing.readableBytes >= PeerSession.pumpBytesMax
    if outgoing.readableBytes > 0 {
      let bytes = outgoing
      outgoing = ByteBuffer()
      if let tls { tls.send(bytes) } else { context.write(wrapOutboundOut(bytes), promise: nil) }
    }
    if let ciphertext = tls?.takeOutgoing() {
      context.write(wrapOutboundOut(ciphertext), promise: nil)
    }
    context.flush()
    if isFull, isWritable { markDirty() }
  }

  /// Runs `job` later in this event-loop iteration, outside the current call stack.
  func later(_ job: @escaping (PeerConnection) -> Void) {
    loop.eventLoop.assumeIsolated().execute { job(self) }
  }

  // MARK: Lifecycle

  private var isClosed: Bool { if case .closed = stage { true } else { false } }

  func ticked(_ now: NIODeadline) {
    switch stage {
    case .connecting, .closed: return
    case .handshaking:
      handshakeTicks += 1
      if handshakeTicks > Self.handshakeTicksMax { close("the handshake with the peer timed out") }
    case .ready:
      session.expire(now)
      if session.isIdle {
        silentTicks = 0
        return
      }
      silentTicks += 1
      if silentTicks == Self.pingTicks { session.ping() }
      if silentTicks > Self.silentTicksMax {
        dropUnsent()
        close("the peer stopped responding")
      }
    }
  }

  /// Stops accepting requests, and closes once those in flight have finished.
  func retire() {
    if isClosed { return }
    guard isReady else { return close("the peer is not accepting new connections") }
    link.retired(self)
    closeIfIdle()
  }

  func closeIfIdle() {
    if session.isIdle { close("the peer accepts no more requests on this connection") }
  }

  /// Makes the close discard the kernel's send buffer. Otherwise, requests that were reported as lost could still reach
  /// the peer minutes later, when a network partition heals.
  private func dropUnsent() {
    guard let socket = context?.channel as? any SocketOptionProvider else { return }
    _ = socket.setSoLinger(linger(l_onoff: 1, l_linger: 0))
  }

  func close(_ reason: String) {
    if isClosed { return }
    let wasReady = isReady
    stage = .closed
    self.reason = reason
    context?.close(mode: .all, promise: nil)
    session.closed(reason)
    link.closed(self, reason, wasReady: wasReady)
  }
}
