// Tests node authentication with hand-built, replayed and wrong proofs.
import Engine
import NIOCore
import NIOPosix
import Testing
import Wire

@testable import Gateway
@testable import GatewayCore

/// A minimal HTTP/2 client that can send requests that no real node would.
struct RawNode {
  let client: Client
  private var stream: UInt8 = 1
  let node: TestNode

  init(_ node: TestNode, receiveBufferBytes: Int? = nil) throws {
    self.node = node
    client = try Client(port: node.server.port, receiveBufferBytes: receiveBufferBytes)
    // Use the largest flow-control windows.
    try client.send(
      Array("PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n".utf8)
        + Self.frame(4, 0, 0, [0, 4, 0x7f, 0xff, 0xff, 0xff])
        + Self.frame(8, 0, 0, [0x7f, 0xff, 0, 0]))
  }

  static func frame(
    _ type: UInt8, _ flags: UInt8, _ stream: UInt8, _ payload: [UInt8]
  ) -> [UInt8] {
    [0, UInt8(payload.count >> 8), UInt8(payload.count & 255), type, flags, 0, 0, 0, stream]
      + payload
  }

  mutating func send(
    _ method: String, _ path: String, _ body: [UInt8], _ headers: [String] = []
  ) throws {
    var block: [UInt8] = []
    let fields =
      [":method", method, ":scheme", "http", ":path", path, ":authority", "node.example"] + headers
      + ["content-length", String(body.count)]
    for (index, text) in fields.enumerated() {
      // Fields are never-indexed literals, with names and values below 127 bytes.
      if index % 2 == 0 { block.append(0x10) }
      block += [UInt8(text.utf8.count)] + Array(text.utf8)
    }
    try client.send(
      Self.frame(1, 4, stream, block) + Self.frame(0, 1, stream, body))
    stream += 2
  }

  /// Reads the next response. Status 200 is recognized by its index in HPACK's static table.
  func answer() throws -> (isOK: Bool, body: [UInt8]) {
    var body: [UInt8] = []
    var isOK = false
    while true {
      let head = try client.receive(count: 9)
      let count = Int(head[0]) << 16 | Int(head[1]) << 8 | Int(head[2])
      let payload = try client.receive(count: count)
      if head[3] == 1 {
        // A dynamic table size update may come first.
        isOK = payload.first { $0 & 0xe0 != 0x20 } == 0x88
      }
      if head[3] == 0 { body += payload }
      if head[3] <= 1, head[4] & 1 == 1 { return (isOK, body) }
    }
  }

  mutating func ask(_ path: String, _ body: [UInt8]) throws -> (isOK: Bool, body: [UInt8]) {
    try send("POST", path, body)
    return try answer()
  }

  /// Starts the handshake as `name`, and returns the challenge and its proof.
  mutating func greet(
    as name: String = "one", key: [UInt8] = clusterKey
  ) throws -> (PeerChallenge, proof: [UInt8]) {
    let nonce = [UInt8](repeating: 1, count: PeerChallenge.nonceBytes)
    let hello = PeerChallenge.writeHello(NodeID(name), nonce)
    let (isOK, answer) = try ask(PeerPath.hello, Array(buffer: hello))
    #expect(isOK && answer.count == PeerChallenge.nonceBytes)
    let challenge = PeerChallenge(
      caller: NodeID(name), callerNonce: nonce, calledNonce: answer)
    return (challenge, proof(of: .caller, challenge, key))
  }

  func proof(
    of side: PeerChallenge.Side, _ challenge: PeerChallenge, _ key: [UInt8] = clusterKey
  ) -> [UInt8] {
    challenge.proof(
      of: side, to: node.id, binding: [], with: PeerSecret(clusterKeys: [key]).keys[0])
  }
}

/// Simulates a stopping node, which sends GOAWAY together with its first response.
private final class LeavingNode: ChannelInboundHandler {
  typealias InboundIn = ByteBuffer
  typealias OutboundOut = ByteBuffer
  private var received: [UInt8] = []

  func channelRead(context: ChannelHandlerContext, data: NIOAny) {
    received += Array(buffer: unwrapInboundIn(data))
    // A hello ends with the caller's name.
    guard received.suffix(3).elementsEqual("one".utf8) else { return }
    received = []
    let nonce = [UInt8](repeating: 5, count: PeerChallenge.nonceBytes)
    let answer =
      RawNode.frame(4, 0, 0, []) + RawNode.frame(1, 4, 1, [0x88]) + RawNode.frame(0, 1, 1, nonce)
      + RawNode.frame(7, 0, 0, [0, 0, 0, 1, 0, 0, 0, 0])
    context.writeAndFlush(wrapOutboundOut(ByteBuffer(bytes: answer)), promise: nil)
  }
}

private let hello = Array("hello".utf8)

struct PeerProofTests {
  @Test func `the handshake authenticates both nodes`() async throws {
    try await withNodes { _, two in
      var raw = try RawNode(two)
      #expect(try !raw.ask(PeerPath.call, hello).isOK)
      let (challenge, proof) = try raw.greet()
      #expect(try !raw.ask(PeerPath.call, hello).isOK)
      let (isOK, answer) = try raw.ask(PeerPath.proof, proof)
      #expect(isOK && answer == raw.proof(of: .called, challenge))
      let called = try raw.ask(PeerPath.call, hello)
      #expect(called.isOK && called.body == hello)
    }
  }

  @Test func `a proof is valid only once and only on its own connection`() async throws {
    try await withNodes { _, two in
      var first = try RawNode(two)
      let (_, proof) = try first.greet()
      var second = try RawNode(two)
      _ = try second.greet()
      #expect(try !second.ask(PeerPath.proof, proof).isOK)
      // After one wrong proof, a connection gets no second attempt.
      try second.send("POST", PeerPath.hello, Array(repeating: 1, count: 36))
      #expect(try !second.answer().isOK)
      #expect(try first.ask(PeerPath.proof, proof).isOK)
      // An authenticated connection has no pending challenge.
      #expect(try !first.ask(PeerPath.proof, proof).isOK)
    }
  }

  @Test func `a reflected proof and a proof with another key are rejected`() async throws {
    try await withNodes { _, two in
      var mirror = try RawNode(two)
      let (challenge, _) = try mirror.greet()
      #expect(try !mirror.ask(PeerPath.proof, mirror.proof(of: .called, challenge)).isOK)
      var unknownPeer = try RawNode(two)
      let (_, wrong) = try unknownPeer.greet(key: [UInt8](repeating: 8, count: 32))
      #expect(try !unknownPeer.ask(PeerPath.proof, wrong).isOK)
    }
  }

  @Test func `a node accepts calls only with a key that it knows`() async throws {
    let newKey = [UInt8](repeating: 9, count: 32)
    try await withNodes(keys: (clusterKey, newKey)) { one, two in
      #expect(await one.call(two, "hello").text == "unreachable")
      two.peers.use(PeerSecret(clusterKeys: [newKey, clusterKey]))
      #expect(await one.call(two, "hello").text == "hello")
      #expect(await two.call(one, "hello").text == "unreachable")
      one.peers.use(PeerSecret(clusterKeys: [clusterKey, newKey]))
      #expect(await two.call(one, "hello").text == "hello")
    }
  }

  @Test func `a node is disconnected when its key is removed`() async throws {
    var limits = TransportLimits()
    // This sets how often the server checks a connection.
    limits.writeStallTime = .milliseconds(300)
    limits.headTime = .milliseconds(600)
    limits.lingerTime = .milliseconds(200)
    try await withNodes(limits: limits) { _, two in
      var raw = try RawNode(two)
      let (_, proof) = try raw.greet()
      #expect(try raw.ask(PeerPath.proof, proof).isOK)
      try raw.send("POST", PeerPath.call, Array("never".utf8))
      #expect(await two.isRequested())
      two.peers.use(PeerSecret(clusterKeys: [[UInt8](repeating: 9, count: 32)]))
      // A pending call does not keep the connection open. The read would fail after a minute.
      _ = try raw.client.receiveToEnd()
    }
  }

  @Test func `a GOAWAY during the handshake makes the node unreachable`() async throws {
    try await withNodes { one, two in
      let leaving = try await ServerBootstrap(group: one.executor.eventLoop)
        .childChannelInitializer { channel in
          channel.eventLoop.makeCompletedFuture {
            try channel.pipeline.syncOperations.addHandler(LeavingNode())
          }
        }
        .bind(host: "127.0.0.1", port: 0).get()
      let port = leaving.localAddress?.port ?? 0
      one.peers.know([two.id: PeerAddress(host: "127.0.0.1", port: port, isTLS: false)])
      #expect(await one.call(two, "hello").text == "unreachable")
      try await leaving.close()
    }
  }

  @Test func `a handshake with an invalid node name is rejected`() {
    let nonce = [UInt8](repeating: 1, count: PeerChallenge.nonceBytes)
    func isHello(_ name: String) -> Bool {
      let hello = PeerChallenge.writeHello(NodeID(name), nonce)
      return PeerChallenge(hello: hello, nonce: nonce) != nil
    }
    #expect(isHello("millrace-0.millrace.svc"))
    for name in ["", "a\nb", "a b", "\u{1b}[2J", String(repeating: "a", count: 65)] {
      #expect(!isHello(name), "\(name)")
    }
  }

  @Test func `a web page cannot start the handshake`() async throws {
    try await withNodes { _, two in
      var page = try RawNode(two)
      let nonce = [UInt8](repeating: 1, count: PeerChallenge.nonceBytes)
      let greeting = Array(buffer: PeerChallenge.writeHello(NodeID("one"), nonce))
      try page.send("POST", PeerPath.hello, greeting, ["origin", "http://evil.example"])
      #expect(try !page.answer().isOK)
      let client = try Client(port: two.server.port)
      #expect(try client.get(PeerPath.hello).status == 404)
    }
  }

  @Test func `a stream to a node that stops reading is aborted`() async throws {
    try await withNodes { _, two in
      var raw = try RawNode(two, receiveBufferBytes: 4096)
      let (_, proof) = try raw.greet()
      #expect(try raw.ask(PeerPath.proof, proof).isOK)
      try raw.send("POST", PeerPath.stream, Array("flow 1000000".utf8))
      // The stream may already have ended within milliseconds.
      #expect(await two.until { two.host.opened.load(ordering: .relaxed) == 1 })
      #expect(await two.until { two.host.open.load(ordering: .relaxed) == 0 })
    }
  }

  @Test func `nodes use TLS with their server certificates`() async throws {
    let certificates = try TestCertificates()
    var tls = certificates.tls
    for authority in [nil, certificates.authority] {
      tls.clientAuthorityFile = authority
      try await withNodes(tls: tls) { one, two in
        #expect(await one.call(two, "hello").text == "hello")
        let large = ByteBuffer(repeating: 97, count: 3 << 20)
        #expect(await two.call(one, large) == .success(large))
      }
    }
  }
}
