// Tests the TCP and UDP transports and their limits over loopback.
import Glibc
import NIOCore
import NIOPosix
import Testing

@testable import Membership

private enum PortEvent: Equatable, Sendable {
  case accepted
  case connected
  case frame(String)
  case closed(StreamEnd)
}

/// A `StreamPort` on its own event loop, with its events as an async stream.
private final class LoopbackPort: Sendable {
  let told: AsyncStream<(id: StreamID, event: PortEvent)>
  let address: SocketAddress
  private let group = MultiThreadedEventLoopGroup(numberOfThreads: 1)
  private let loop: any EventLoop
  private let port: NIOLoopBound<StreamPort>

  init(_ chosen: StreamPortLimits = StreamPortLimits()) async throws {
    // Other tests can block the thread pool for seconds, so only the timeouts that a test has chosen may expire.
    var adjusted = chosen
    let defaults = StreamPortLimits()
    if chosen.frameTime == defaults.frameTime { adjusted.frameTime = .seconds(600) }
    if chosen.writeStallTime == defaults.writeStallTime { adjusted.writeStallTime = .seconds(600) }
    let limits = adjusted
    let loop = group.next()
    self.loop = loop
    let (told, continuation) = AsyncStream.makeStream(of: (id: StreamID, event: PortEvent).self)
    self.told = told
    (port, address) = try await loop.submit {
      var sockets = try BoundSockets(try SocketAddress(ipAddress: "127.0.0.1", port: 0))
      let taken = sockets.detach()
      close(taken.datagrams)
      let port = StreamPort(taken.listener, address: sockets.address, limits: limits, on: loop) {
        id, event in
        switch event {
        case .accepted: continuation.yield((id, .accepted))
        case .connected: continuation.yield((id, .connected))
        case .frame(let bytes):
          continuation.yield((id, .frame(String(decoding: bytes, as: UTF8.self))))
        case .closed(let end): continuation.yield((id, .closed(end)))
        }
      }
      return (NIOLoopBound(port, eventLoop: loop), sockets.address)
    }.get()
  }

  var endpoint: Endpoint { Endpoint(address)! }

  func perform<Value: Sendable>(_ body: @escaping @Sendable (StreamPort) -> Value) async throws
    -> Value
  {
    let port = port
    return try await loop.submit { body(port.value) }.get()
  }

  func next() async -> (id: StreamID, event: PortEvent)? {
    for await event in told { return event }
    return nil
  }

  /// Opens a raw connection.
  func connect() async throws -> any Channel {
    try await ClientBootstrap(group: group).connect(to: address).get()
  }

  /// Connects and writes from the event loop, because the test task could resume too late on a busy machine.
  func connect(sending bytes: ByteBuffer) async throws -> any Channel {
    try await ClientBootstrap(group: group).connect(to: address)
      .flatMap { channel in channel.writeAndFlush(bytes).map { channel } }.get()
  }

  func end() async throws {
    _ = try await perform { $0.close() }
    try await group.shutdownGracefully()
  }
}

private let first = StreamID(1)

@Suite(.timeLimit(.minutes(5))) struct StreamSocketsTests {
  private var shortLimits: StreamPortLimits {
    var limits = StreamPortLimits()
    limits.frameTime = .milliseconds(500)
    return limits
  }

  @Test func `frames flow both ways, and writes are flushed before a close`() async throws {
    let here = try await LoopbackPort()
    let there = try await LoopbackPort()
    let target = there.endpoint
    let own = StreamID(2)
    try await here.perform { $0.open(own, to: target) }
    #expect(try #require(await here.next()) == (own, .connected))
    #expect(try #require(await there.next()) == (first, .accepted))
    try await here.perform { $0.write(own, ByteBuffer(string: "question")) }
    #expect(try #require(await there.next()) == (first, .frame("question")))
    try await there.perform {
      for number in 0..<40 {
        $0.write(
          first, ByteBuffer(repeating: UInt8(ascii: "a") + UInt8(number % 26), count: 60_000))
      }
      $0.close(first)
    }
    for number in 0..<40 {
      let told = try #require(await here.next())
      #expect(
        told.event
          == .frame(
            String(repeating: Character(UnicodeScalar(97 + UInt8(number % 26))), count: 60_000)))
    }
    #expect(try #require(await here.next()) == (own, .closed(.ended)))
    #expect(try await here.perform { $0.openCount } == 0)
    // A stream that the owner closed emits no further events.
    #expect(try await there.perform { $0.openCount } == 0)
    try await here.end()
    try await there.end()
  }

  @Test func `a connection to a closed port is refused`() async throws {
    let here = try await LoopbackPort()
    let gone = try await LoopbackPort()
    let target = gone.endpoint
    try await gone.end()
    try await here.perform { $0.open(StreamID(2), to: target) }
    #expect(try #require(await here.next()) == (StreamID(2), .closed(.refused)))
    try await here.end()
  }

  @Test func `a silent peer times out`() async throws {
    let here = try await LoopbackPort(shortLimits)
    let peer = try await here.connect()
    #expect(try #require(await here.next()) == (first, .accepted))
    #expect(try #require(await here.next()) == (first, .closed(.timedOut)))
    try await peer.closeFuture.get()
    #expect(try await here.perform { $0.counters.cutOff } == 1)
    try await here.end()
  }

  @Test func `an incomplete frame times out, even after valid ones`()
    async throws
  {
    let here = try await LoopbackPort(shortLimits)
    var bytes = FrameDecoder.encode(ByteBuffer(string: "good"))
    bytes.writeBytes([0, 0])
    let peer = try await here.connect(sending: bytes)
    #expect(try #require(await here.next()) == (first, .accepted))
    #expect(try #require(await here.next()) == (first, .frame("good")))
    #expect(try #require(await here.next()) == (first, .closed(.timedOut)))
    try await peer.closeFuture.get()
    try await here.end()
  }

  @Test func `an oversized frame is rejected by its length prefix`() async throws {
    let here = try await LoopbackPort()
    let peer = try await here.connect()
    try await peer.writeAndFlush(ByteBuffer(bytes: [0xff, 0xff, 0xff, 0xff])).get()
    #expect(try #require(await here.next()) == (first, .accepted))
    #expect(try #require(await here.next()) == (first, .closed(.reset)))
    try await peer.closeFuture.get()
    try await here.end()
  }

  @Test func `the oldest stream without a frame is evicted at the limit`()
    async throws
  {
    var limits = StreamPortLimits()
    limits.strangersMax = 3
    let here = try await LoopbackPort(limits)
    let known = try await here.connect()
    try await known.writeAndFlush(FrameDecoder.encode(ByteBuffer(string: "hello"))).get()
    #expect(try #require(await here.next()) == (first, .accepted))
    #expect(try #require(await here.next()) == (first, .frame("hello")))
    var outsiders: [any Channel] = []
    for number in 1...5 {
      outsiders.append(try await here.connect())
      // The fourth and fifth connections each evict the oldest.
      if number > 3 {
        let gone = StreamID(UInt64(2 * (number - 3) + 1))
        #expect(try #require(await here.next()) == (gone, .closed(.reset)))
      }
      #expect(try #require(await here.next()).event == .accepted)
    }
    for outsider in outsiders.prefix(2) { try await outsider.closeFuture.get() }
    #expect(try await here.perform { $0.openCount } == 4)
    try await here.end()
  }

  @Test func `a peer that does not read is disconnected at the buffer limit`() async throws {
    var limits = StreamPortLimits()
    limits.unsentBytesMax = 1 << 20
    let here = try await LoopbackPort(limits)
    let peer = try await ClientBootstrap(group: NIOSingletons.posixEventLoopGroup)
      .channelOption(.autoRead, value: false).connect(to: here.address).get()
    #expect(try #require(await here.next()) == (first, .accepted))
    let written = try await here.perform { port in
      var written = 0
      while port.openCount > 0, written < 10_000 {
        port.write(first, ByteBuffer(repeating: 0, count: 60_000))
        written += 1
      }
      return written
    }
    #expect(written < 10_000)
    #expect(try #require(await here.next()) == (first, .closed(.reset)))
    try await peer.close().get()
    try await here.end()
  }
}

@Suite(.timeLimit(.minutes(5))) struct DatagramSocketsTests {
  @Test func `both sockets share a port, and a port conflict names the protocol`() throws {
    let sockets = try BoundSockets(try SocketAddress(ipAddress: "127.0.0.1", port: 0))
    let address = sockets.address
    #expect((address.port ?? 0) > 0)
    let failure = #expect(throws: SocketFailure.self) { _ = try BoundSockets(address) }
    #expect(failure?.code == EADDRINUSE)
    #expect(failure?.kind == .datagrams)
  }

  @Test func `binding a non-local address fails`() throws {
    // TEST-NET-1, RFC 5737
    let address = try SocketAddress(ipAddress: "192.0.2.1", port: 0)
    let failure = #expect(throws: SocketFailure.self) { _ = try BoundSockets(address) }
    #expect(failure?.code == EADDRNOTAVAIL)
  }

  @Test func `a connected socket reports a refusal`() async throws {
    let group = MultiThreadedEventLoopGroup(numberOfThreads: 1)
    let loop = group.next()
    let here = try SocketAddress(ipAddress: "127.0.0.1", port: 0)
    // The port was bound and released, so it is now unused.
    let nobody = Endpoint(try BoundSockets(here).address)!
    let (refusals, continuation) = AsyncStream.makeStream(of: Endpoint.self)
    let ports = try await loop.submit {
      let poller = SocketPoller(on: loop)
      let ports = ProbeSockets(
        from: here, on: loop, poller: poller, received: { _, _ in },
        refused: { continuation.yield($0) })
      #expect(ports.port(to: nobody)?.send(ByteBuffer(string: "anybody?")) == .sent)
      return NIOLoopBound((ports, poller), eventLoop: loop)
    }.get()
    for await refusal in refusals {
      #expect(refusal == nobody)
      break
    }
    try await loop.submit {
      ports.value.0.close()
      ports.value.1.close()
    }.get()
    try await group.shutdownGracefully()
  }

  @Test func `readAll reads pending datagrams immediately`() async throws {
    let group = MultiThreadedEventLoopGroup(numberOfThreads: 1)
    let loop = group.next()
    try await loop.submit {
      var sockets = try BoundSockets(try SocketAddress(ipAddress: "127.0.0.1", port: 0))
      let taken = sockets.detach()
      close(taken.listener)
      let poller = SocketPoller(on: loop)
      var heard: [String] = []
      let port = DatagramPort(
        taken.datagrams, isIPv6: false, poller: poller,
        received: { bytes, _ in heard.append(String(buffer: bytes)) }, refused: {})
      let own = try #require(Endpoint(sockets.address))
      for word in ["anybody?", "", "yes"] {
        #expect(port.send(ByteBuffer(string: word), to: own) == .sent)
      }
      poller.readAll()
      #expect(heard == ["anybody?", "", "yes"])
      port.close()
      poller.close()
    }.get()
    try await group.shutdownGracefully()
  }

  @Test func `an IPv6 socket reaches IPv4 addresses, but not the reverse`() {
    let mapped = Endpoint("127.0.0.1:7000")!.address(onIPv6: true)
    #expect(mapped?.protocol == .inet6)
    #expect(mapped.flatMap { Endpoint($0) } == Endpoint("127.0.0.1:7000"))
    #expect(Endpoint("[2001:db8::7]:7000")!.address(onIPv6: false) == nil)
  }
}
