// Serves requests from other nodes, and forwards client requests to the nodes that own their resources.
import NIOCore
import Wire

/// The services that a gateway needs when it is part of a cluster.
package struct PeerServices: Sendable {
  package let clients: PeerClients
  package let host: any PeerHost
  package let home: @Sendable (Shard) -> Engine.Home

  package init(
    clients: PeerClients, host: any PeerHost, home: @escaping @Sendable (Shard) -> Engine.Home
  ) {
    self.clients = clients
    self.host = host
    self.home = home
  }
}

/// Confined to one event loop.
final class PeerServer {
  private let services: PeerServices
  private unowned let loop: GatewayLoop
  private var streams = SlotList<PeerStreamResponse>()
  private var forwarded = SlotList<ForwardedRequest>()
  private static let plain = Headers()

  init(_ services: PeerServices, on loop: GatewayLoop) {
    self.services = services
    self.loop = loop
  }

  /// Whether a `/_node/` request from an unauthenticated peer may be read. Only small handshake requests may.
  static func admits(_ head: RequestHead, contentLength: Int?) -> Bool {
    head.isHTTP2 && (contentLength ?? .max) <= handshakeBytesMax && isHandshake(head)
  }

  private static let handshakeBytesMax = 512

  /// Web pages cannot send a handshake request, because browsers add `Origin` to every POST.
  private static func isHandshake(_ head: RequestHead) -> Bool {
    head.method == "POST" && head.headers["origin"] == nil
      && (head.path == PeerPath.hello || head.path == PeerPath.proof)
  }

  /// Handles a `/_node/` request. Returns false if the path does not exist for this caller, which reveals nothing to
  /// unauthenticated clients.
  func handleIfPeerRequest(_ exchange: any Exchange) -> Bool {
    guard let caller = exchange.caller else { return false }
    let head = exchange.request
    guard caller.node != nil else { return Self.isHandshake(head) && handshake(exchange, caller) }
    guard head.method == "POST" else { return false }
    switch head.path {
    case PeerPath.call: call(exchange)
    case PeerPath.calls:
      PeerBundleResponse.serve(to: exchange, by: services.host, on: loop.executor)
    case PeerPath.stream: stream(exchange)
    case PeerPath.ticket:
      let isFresh = loop.gateway.tickets.use(
        Array(buffer: exchange.body), at: loop.gateway.clock.now)
      exchange.respond(200, Self.plain, isFresh ? ByteBuffer(integer: UInt8(1)) : nil)
    case PeerPath.inputEnd:
      var body = exchange.body
      if let stream = body.readInteger(as: Int32.self) { caller.endInput(of: stream) }
      exchange.respond(200, Self.plain, nil)
    default: return false
    }
    return true
  }

  // MARK: Authentication

  private func handshake(_ exchange: any Exchange, _ caller: Caller) -> Bool {
    if caller.isRefused { return false }
    if exchange.request.path == PeerPath.hello {
      let nonce = SecretBytes.generate(count: PeerChallenge.nonceBytes)
      caller.challenge = PeerChallenge(hello: exchange.body, nonce: nonce)
      guard caller.challenge != nil else { return false }
      exchange.respond(200, Self.plain, ByteBuffer(bytes: nonce))
      return true
    }
    guard let challenge = caller.challenge, let binding = caller.binding else { return false }
    caller.challenge = nil
    let directory = services.clients.directory
    let proof = Array(buffer: exchange.body)
    // Try every key, so that timing does not reveal which one matched.
    var matchingKey: HMACKey?
    for key in directory.secret.keys {
      let expected = challenge.proof(of: .caller, to: directory.node, binding: binding, with: key)
      if HMACKey.areEqual(proof, expected), matchingKey == nil { matchingKey = key }
    }
    guard let matchingKey else {
      caller.isRefused = true
      loop.gateway.logger.warning(
        "a peer failed to authenticate as a node of this cluster",
        metadata: ["node": "\(challenge.caller)"])
      return false
    }
    caller.prove(challenge.caller) {
      directory.secret.keys.contains { key in
        HMACKey.areEqual(
          proof, challenge.proof(of: .caller, to: directory.node, binding: binding, with: key))
      }
    }
    exchange.respond(
      200, Self.plain,
      ByteBuffer(
        bytes: challenge.proof(of: .called, to: directory.node, binding: binding, with: matchingKey)
      ))
    return true
  }

  // MARK: Calls

  private func call(_ exchange: any Exchange) {
    let confined = Confined(exchange, to: loop.executor)
    services.host.answer(exchange.body, on: loop.executor) { answer in
      _ = confined.value.respond(200, PeerServer.plain, answer)
    }
  }

  private func stream(_ exchange: any Exchange) {
    if loop.isDraining {
      exchange.respond(503, Self.plain, nil)
      return
    }
    let answer = PeerStreamResponse(exchange) { [self] in streams.remove($0) }
    streams.compact()
    streams.add(answer)
    answer.start(services.host, on: loop.executor)
  }

  // MARK: Forwarding

  /// Forwards `request` to the node that owns its resource. Returns false if it must be served locally.
  /// - Throws: `stopping` for a GET during shutdown. `owner_moved` if another node forwarded the request here; that
  ///   node then looks up the owner again, which prevents forwarding loops.
  func forwardIfRemote(_ request: Request, _ route: Route) throws(Problem) -> Bool {
    guard let journal = request.journal(of: route) else { return false }
    if case .here = services.home(journal) { return false }
    if request.isForwarded {
      throw Problem(
        .ownerMoved, "This node does not own the resource. The request was not applied.")
    }
    // Start no new reads during shutdown. Local read handlers make the same check.
    if loop.isDraining, request.head.method == "GET" { throw Problem.stopping }
    if request.metered != nil, try route.staysOpen?(request) == true { try request.countLive() }
    forwarded.compact()
    let forwarding = ForwardedRequest(request, route, services) { [self] in forwarded.remove($0) }
    forwarded.add(forwarding)
    forwarding.start()
    return true
  }

  /// Aborts all streams at shutdown, so that their readers reconnect to another node.
  func drain() {
    for slot in 0..<streams.end { streams[slot]?.abort() }
    for slot in 0..<forwarded.end { forwarded[slot]?.drain() }
  }
}

/// A streamed response to another node, as a sequence of length-prefixed messages.
final class PeerStreamResponse: SlotListMember {
  var listSlot = 0
  private let exchange: any Exchange
  private let onEnd: (PeerStreamResponse) -> Void
  private var stream: PeerStream?
  private var isOver = false
  /// A peer that falls this far behind is disconnected, and resumes from its last position.
  private static let unsentBytesMax = 16 << 20

  init(_ exchange: any Exchange, onEnd: @escaping (PeerStreamResponse) -> Void) {
    self.exchange = exchange
    self.onEnd = onEnd
  }

  func start(_ host: any PeerHost, on executor: any Executor) {
    let message = exchange.body
    exchange.start(200, Headers())
    exchange.onClose = { [self] in close() }
    let answer = Confined(self, to: executor)
    let stream = host.stream(message, on: executor) { answer.value.send($0) }
    if isOver { stream.cancel() } else { self.stream = stream }
  }

  private func send(_ message: ByteBuffer?) {
    if isOver { return }
    guard let message else {
      // The stream has ended by itself, so it needs no cancellation.
      stream = nil
      close()
      return exchange.finish()
    }
    if exchange.unsentBytes > Self.unsentBytesMax { return abort() }
    var length = ByteBuffer()
    length.writeInteger(UInt32(message.readableBytes), endianness: .little)
    exchange.write(BodyChunk(unframed: length))
    if message.readableBytes > 0 { exchange.write(BodyChunk(unframed: message)) }
  }

  func abort() {
    if isOver { return }
    close()
    exchange.abort()
  }

  private func close() {
    if isOver { return }
    isOver = true
    exchange.onClose = nil
    stream?.cancel()
    stream = nil
    onEnd(self)
  }
}
